//! The memory for messages, which all connections of a sidecar share.
//!
//! While it is full, connections begin no further messages. One connection at a time has the *turn*: it may finish a
//! message, so that incomplete messages cannot block each other.

use super::application::ApplicationState;
use super::{Connection, Output};
use crate::channel::Channel;
use crate::content::Assembly;
use crate::declarations::{Declarations, too_many_declarations};
use crate::limits::{CONSUMER_BYTES, TURN_MILLIS};

/// Memory of a connection in bytes.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct UsedMemory {
    /// Incomplete publishes, and publishes and requests without an answer.
    pub publishes: usize,
    /// Messages that the application has not read.
    pub deliveries: usize,
    /// Exchanges, queues, bindings and consumers that a reconnect restores.
    pub declarations: usize,
}

impl Connection {
    /// Bytes of publishes and requests without an answer.
    pub fn buffered(&self) -> usize {
        self.buffered
    }

    /// Returns the memory of this connection.
    pub fn used_memory(&self, out: &Output) -> UsedMemory {
        let incomplete = |assembly: fn(&Channel) -> Option<&Assembly>| {
            let assemblies = self.channels.values().filter_map(assembly);
            assemblies.map(Assembly::len).sum::<usize>()
        };
        let consumers: usize = self.channels.values().map(|it| it.consumers.len()).sum();
        // Most output for the broker also is in `buffered`. Only transactions do not keep their publishes.
        let sent = self.buffered.max(out.broker.used_memory());
        UsedMemory {
            publishes: sent + self.application_partial + incomplete(|it| it.publish.as_ref()),
            deliveries: out.application.used_memory()
                + self.broker_partial
                + incomplete(|it| it.delivery.as_ref()),
            declarations: self.declarations.bytes() + consumers * CONSUMER_BYTES,
        }
    }

    /// Closes the connection of an application, because the declarations of all connections need too much memory.
    pub fn refuse_declarations(&mut self, out: &mut Output) {
        if self.application == ApplicationState::Running {
            self.refuse_application(&too_many_declarations(), out);
            self.declarations = Declarations::default();
        }
    }

    /// Stops reading from the application while the publishes of all connections need too much memory.
    pub fn set_buffer_full(&mut self, is_full: bool, out: &mut Output) {
        self.is_buffer_full = is_full;
        if is_full {
            self.block_if_full(out);
        } else {
            self.unblock(out);
        }
    }

    /// Stops deliveries while those of all connections need too much memory.
    pub fn set_deliveries_full(&mut self, is_full: bool) {
        self.are_deliveries_full = is_full;
    }

    /// Returns true if the connection waits for its turn.
    pub fn needs_turn(&self, out: &Output) -> bool {
        // An application that waits for confirms may not read deliveries, and the confirms are behind them.
        let waits_for_confirms = self.buffered > 0 && !out.application.is_empty();
        let is_running = self.application == ApplicationState::Running;
        self.turn.is_none()
            && (is_running && self.is_buffer_full && self.is_receiving()
                || self.are_deliveries_full && (self.is_delivering() || waits_for_confirms))
    }

    /// Lets the connection finish a message although the memory is full.
    pub fn begin_turn(&mut self, now: u64) {
        self.turn = Some(self.messages);
        self.turn_progress = now;
    }

    /// Returns the time until which the application has to send more of its message, because others wait for the memory.
    pub(super) fn turn_deadline(&self) -> Option<u64> {
        let is_awaited = self.turn.is_some() && self.is_buffer_full && self.buffered == 0;
        (is_awaited && self.is_receiving()).then(|| self.turn_progress + TURN_MILLIS)
    }

    /// Ends the turn if the message was finished and its memory is free. Returns true if the connection has no turn.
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
