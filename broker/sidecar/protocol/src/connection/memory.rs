//! Accounting and backpressure for the message memory that all of a sidecar's connections share.
//!
//! While memory is full, connections don't start reading new messages. To keep partially received
//! messages from deadlocking each other, one connection at a time gets the *turn*: permission to
//! exceed the limit until it has finished a message.

use super::application::ApplicationState;
use super::{Connection, Output};
use crate::channel::Channel;
use crate::content::Assembly;
use crate::declarations::{Declarations, too_many_declarations};
use crate::limits::{CONSUMER_BYTES, TURN_MILLIS};

/// A connection's memory usage in bytes.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct UsedMemory {
    /// Partially received publishes, plus publishes and requests awaiting the broker's reply.
    pub publishes: usize,
    /// Messages that the application hasn't read yet.
    pub deliveries: usize,
    /// Exchanges, queues, bindings and consumers to restore after a reconnect.
    pub declarations: usize,
}

impl Connection {
    /// Returns the size in bytes of the publishes and requests awaiting the broker's reply.
    pub fn buffered(&self) -> usize {
        self.buffered
    }

    /// Returns this connection's memory usage.
    pub fn used_memory(&self, out: &Output) -> UsedMemory {
        let incomplete = |assembly: fn(&Channel) -> Option<&Assembly>| {
            let assemblies = self.channels.values().filter_map(assembly);
            assemblies.map(Assembly::len).sum::<usize>()
        };
        let consumers: usize = self.channels.values().map(|it| it.consumers.len()).sum();
        // Avoid double counting: output for the broker is also in `buffered`, except for
        // transactional publishes.
        let sent = self.buffered.max(out.broker.used_memory());
        UsedMemory {
            publishes: sent + self.application_partial + incomplete(|it| it.publish.as_ref()),
            deliveries: out.application.used_memory()
                + self.broker_partial
                + incomplete(|it| it.delivery.as_ref()),
            declarations: self.declarations.bytes() + consumers * CONSUMER_BYTES,
        }
    }

    /// Closes the application's connection because the shared memory limit for declarations was
    /// exceeded.
    pub fn refuse_declarations(&mut self, out: &mut Output) {
        if self.application == ApplicationState::Running {
            self.refuse_application(&too_many_declarations(), out);
            self.declarations = Declarations::default();
        }
    }

    /// Pauses or resumes reading from the application, depending on whether the shared publish
    /// buffer is full.
    pub fn set_buffer_full(&mut self, is_full: bool, out: &mut Output) {
        self.is_buffer_full = is_full;
        if is_full {
            self.block_if_full(out);
        } else {
            self.unblock(out);
        }
    }

    /// Pauses or resumes deliveries, depending on whether the shared delivery buffer is full.
    pub fn set_deliveries_full(&mut self, is_full: bool) {
        self.are_deliveries_full = is_full;
    }

    /// Returns true if the connection can only make progress by exceeding the memory limit. See
    /// [`Self::begin_turn`].
    pub fn needs_turn(&self, out: &Output) -> bool {
        // An application that is waiting for confirms may not be reading, and the confirms are
        // queued behind deliveries.
        let waits_for_confirms = self.buffered > 0 && !out.application.is_empty();
        let is_running = self.application == ApplicationState::Running;
        self.turn.is_none()
            && (is_running && self.is_buffer_full && self.is_receiving()
                || self.are_deliveries_full && (self.is_delivering() || waits_for_confirms))
    }

    /// Allows the connection to finish a message even though memory is full. Only one connection
    /// may do so at a time.
    pub fn begin_turn(&mut self, now: u64) {
        self.turn = Some(self.messages);
        self.turn_progress = now;
    }

    /// Returns the deadline for the application to send more of its partial message while others
    /// are waiting for memory.
    pub(super) fn turn_deadline(&self) -> Option<u64> {
        let is_awaited = self.turn.is_some() && self.is_buffer_full && self.buffered == 0;
        (is_awaited && self.is_receiving()).then(|| self.turn_progress + TURN_MILLIS)
    }

    /// Gives up permission to exceed the memory limit once memory is available again, or the
    /// message is finished and freed. Returns true if the connection no longer holds that
    /// permission.
    pub fn end_turn(&mut self, out: &Output) -> bool {
        let is_full = self.is_buffer_full || self.are_deliveries_full;
        let is_free = self.buffered == 0 && out.application.is_empty();
        let is_over = self.turn.is_none_or(|messages| {
            let is_finished = self.messages > messages;
            !is_full || is_free && (is_finished || !self.is_receiving() && !self.is_delivering())
        });
        if is_over {
            self.turn = None;
        }
        is_over
    }

    /// Returns true if the application may send publishes and requests.
    pub(super) fn may_publish(&self) -> bool {
        let may_finish = self.turn.is_some() && self.buffered == 0 && self.is_receiving();
        (!self.is_buffer_full || may_finish) && !self.is_channel_full()
    }

    fn is_receiving(&self) -> bool {
        self.application_partial > 0 || self.channels.values().any(|it| it.publish.is_some())
    }

    pub(super) fn is_delivering(&self) -> bool {
        self.broker_partial > 0 || self.channels.values().any(|it| it.delivery.is_some())
    }
}
