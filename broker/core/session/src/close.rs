//! Closes connections, and detaches them from their queues.

use alloc::collections::BTreeSet;
use core::task::Poll;

use warren_model::{ChannelKey, Instant};
use warren_queue::ShardInput;
use warren_topology::Action;

use crate::client::Waiting;
use crate::confirm::ConfirmWatch;
use crate::{Client, ClientEvent, Phase, SessionOutput, deliver};

/// Queue deletions that must finish before a channel or connection closes.
///
/// As in RabbitMQ, the final frame is held back until the queues are gone, so that the client can
/// redeclare them straight away.
#[derive(Debug)]
pub(super) struct Deletions {
    /// Serial numbers of consumers on auto-delete queues that are still being removed.
    consumers: BTreeSet<u32>,
    /// True until the exclusive queues are deleted.
    has_exclusive: bool,
    /// When to give up waiting, since a full message log can stall deletions. `None` until the next
    /// [`Client::tick`].
    pub(super) deadline: Option<Instant>,
    /// The phase to enter afterwards.
    phase: Phase,
}

/// Why a connection is detaching from its queues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Departure {
    /// The client closed the connection or caused an error.
    Closed,
    /// The socket failed or the node closed the connection. The client may reconnect and resume.
    Failed,
}

impl Client {
    /// Closes the connection from the broker's side, and abandons any pending request. Call [`Self::abort`] when the
    /// client confirms. Otherwise the session gives up after [`CLOSE_MILLIS`](crate::limits::CLOSE_MILLIS).
    ///
    /// Returns [`Poll::Pending`] if queues have to be deleted first. Hold back the last frame until
    /// [`ClientEvent::Closed`] then.
    pub fn close(&mut self, out: &mut SessionOutput) -> Poll<()> {
        self.waiting = None;
        self.phase = Phase::Closing;
        // The current time is unknown here. The next `tick` sets the deadline.
        self.deadline = Instant(0);
        self.end_connection(Phase::Closing, out)
    }

    /// Closes the connection because the client has asked for it. Returns the same as [`Self::close`].
    pub fn leave(&mut self, out: &mut SessionOutput) -> Poll<()> {
        self.end_connection(Phase::Left, out)
    }

    /// Ends the connection without any further exchange with the client.
    pub fn abort(&mut self) {
        self.waiting = None;
        self.phase = Phase::Closed;
    }

    /// Prepares a close that isn't the client's fault. Returns true if the client should be told.
    pub(crate) fn shut_down(&mut self, out: &mut SessionOutput) -> bool {
        match self.phase {
            // The shards may no longer respond, so don't wait for consumers to be removed.
            Phase::Open => self.leave_queues(Departure::Failed, out),
            // A login that is still being checked must not open the connection.
            Phase::Opening => self.abort(),
            Phase::Closing | Phase::Closed | Phase::Left => {}
        }
        self.is_open()
    }

    /// See [`Session::disconnect`](crate::Session::disconnect).
    pub(crate) fn disconnect(&mut self, out: &mut SessionOutput) {
        self.leave_queues(Departure::Failed, out);
        self.abort();
        self.release_exclusive_queues(out);
    }

    /// Detaches from all queues, and enters `phase` once those that end with the connection are deleted.
    fn end_connection(&mut self, phase: Phase, out: &mut SessionOutput) -> Poll<()> {
        let mut consumers = BTreeSet::new();
        for (serial, consumer) in self.consumers.iter() {
            if consumer.is_on_auto_delete {
                consumers.insert(serial);
                out.send_to_shard(consumer.shard, consumer.unsubscribe(self.id, serial));
            }
        }
        self.leave_queues(Departure::Closed, out);
        let has_exclusive = self.release_exclusive_queues(out);
        self.await_deletions(consumers, has_exclusive, phase)
    }

    /// Requests the deletion of the connection's exclusive queues. Returns false if it has none.
    fn release_exclusive_queues(&mut self, out: &mut SessionOutput) -> bool {
        let owns_queues = core::mem::take(&mut self.owns_queues);
        if owns_queues {
            out.request = Some(self.topology_request(Action::ReleaseConnection));
        }
        owns_queues
    }

    /// Enters `phase` once `consumers` have left their auto-delete queues and any exclusive queues are deleted.
    pub(crate) fn await_deletions(
        &mut self,
        consumers: BTreeSet<u32>,
        has_exclusive: bool,
        phase: Phase,
    ) -> Poll<()> {
        self.poll_deletions(Deletions {
            consumers,
            has_exclusive,
            deadline: None,
            phase,
        })
    }

    fn poll_deletions(&mut self, deletions: Deletions) -> Poll<()> {
        if deletions.has_exclusive || !deletions.consumers.is_empty() {
            self.waiting = Some(Waiting::Deletions(deletions));
            return Poll::Pending;
        }
        self.phase = deletions.phase;
        Poll::Ready(())
    }

    fn finish_deletions(&mut self, deletions: Deletions, out: &mut SessionOutput) {
        if self.poll_deletions(deletions).is_ready() {
            out.emit(ClientEvent::Closed);
        }
    }

    /// Gives up waiting for queue deletions.
    pub(super) fn skip_deletions(&mut self, out: &mut SessionOutput) {
        if let Some(Waiting::Deletions(deletions)) = self.waiting.take() {
            self.phase = deletions.phase;
            if self.phase == Phase::Closing {
                self.deadline = Instant(0);
            }
            out.emit(ClientEvent::Closed);
        }
    }

    /// Returns whether closing a channel or the connection is waiting for this consumer's removal.
    pub(super) fn awaits_removal(&self, serial: u32) -> bool {
        matches!(&self.waiting, Some(Waiting::Deletions(deletions)) if deletions.consumers.contains(&serial))
    }

    /// Continues closing after a shard has removed a consumer and reported its auto-delete queue as
    /// unused.
    pub(super) fn consumer_removed(&mut self, serial: u32, out: &mut SessionOutput) {
        if let Some(Waiting::Deletions(mut deletions)) = self.waiting.take() {
            deletions.consumers.remove(&serial);
            self.finish_deletions(deletions, out);
        }
    }

    /// Continues closing after the connection's exclusive queues have been deleted.
    pub(super) fn exclusive_queues_deleted(
        &mut self,
        mut deletions: Deletions,
        out: &mut SessionOutput,
    ) {
        deletions.has_exclusive = false;
        self.finish_deletions(deletions, out);
    }

    /// Cancels the connection's consumers and releases its unacknowledged messages, in every queue
    /// it has used.
    pub(super) fn leave_queues(&mut self, departure: Departure, out: &mut SessionOutput) {
        let consumers = &self.consumers;
        for deferred in self
            .channels
            .values_mut()
            .flat_map(|channel| channel.deferred.take())
        {
            if let Some(consumer) = consumers.get(deferred.serial) {
                let holder = ChannelKey {
                    connection: self.id,
                    channel: consumer.channel,
                };
                deliver::return_delivery(deferred.shard, holder, &deferred.delivery, out);
            }
        }
        let connection = self.id;
        let may_claim = self.can_resume && departure == Departure::Failed;
        for (shard, queue) in core::mem::take(&mut self.used_queues).into_parts() {
            let input = if may_claim {
                ShardInput::Disconnect { connection, queue }
            } else if self.options.is_internal {
                ShardInput::DetachInternal { connection, queue }
            } else {
                ShardInput::Detach { connection, queue }
            };
            out.send_to_shard(shard, input);
        }
        out.counts.channels_closed += self
            .channels
            .iter()
            .filter(|(_, channel)| channel.is_open())
            .count() as u64;
        if let Some(tracing) = &mut self.tracing {
            tracing.abandon(None, out);
        }
        self.channels.clear();
        self.publishers = 0;
        self.confirm_watch = ConfirmWatch::Off;
        self.unfinished_bytes = 0;
        self.unconfirmed = 0;
        self.uncommitted_bytes = 0;
        self.consumers.clear();
        self.client_table_bytes = self.client_properties.len();
        out.emit(ClientEvent::Detached);
    }
}
