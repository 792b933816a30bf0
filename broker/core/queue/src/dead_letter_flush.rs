//! Waits until a queue's dead letters have reached their target queues.
//!
//! RabbitMQ routes a dead letter at once. Here it stays in its queue for a while, and the router uses the topology of that
//! later time. A change that deletes the queue or the route therefore *flushes* the queue first.
//!
//! Unless the router returns one, dead letters leave in order, so a flush only has to count departures. It ends even if
//! the queue keeps producing new dead letters.

use alloc::vec::Vec;

use super::dispatch::QueueContext;
use super::{DeadLettering, Flushed, Queue};
use crate::limits::DEAD_LETTER_STALL_MILLIS;

/// The flushes of a queue, and the progress of its dead letters.
#[derive(Debug, Default)]
pub(super) struct Flushes {
    pending: Vec<Flush>,
    /// Number of dead letters that the router has acknowledged.
    departed: u64,
    /// Time of the last departure, or at which the queue began to send. `None` while it has no dead letters.
    progress_at: Option<u64>,
}

#[derive(Debug)]
struct Flush {
    /// The number of the [request](super::ShardInput::FlushDeadLetters).
    request: u64,
    /// The value of [`Flushes::departed`] at which the flush is complete.
    until: u64,
    /// The time at which the flush gives up, even if dead letters keep leaving.
    deadline_ms: Option<u64>,
}

impl Flushes {
    /// Records that a dead letter has left the queue.
    pub(super) fn record_departure(&mut self, now_ms: u64) {
        self.departed += 1;
        self.progress_at = Some(now_ms);
    }

    /// Returns the numbers of the requests that wait.
    pub(super) fn requests(&self) -> impl Iterator<Item = u64> {
        self.pending.iter().map(|flush| flush.request)
    }
}

impl Queue {
    /// Returns true if the queue has dead letters that haven't reached their target queues.
    pub(super) fn is_sending_dead_letters(&self) -> bool {
        self.features
            .as_ref()
            .is_some_and(|features| features.dead_letters.count() > 0)
    }

    /// Returns true if the queue waits for something that no input announces: free memory or a flush timeout.
    pub(super) fn polls_dead_letters(&self) -> bool {
        self.features
            .as_ref()
            .is_some_and(|it| it.dead_letters.is_head_blocked || !it.flushes.pending.is_empty())
    }

    /// Starts a flush, which [`Self::advance_flushes`] ends.
    pub(super) fn start_flush(&mut self, request: u64, deadline_ms: Option<u64>) {
        let features = self.features.get_or_insert_default();
        features.flushes.pending.push(Flush {
            request,
            until: features.flushes.departed + features.dead_letters.count(),
            deadline_ms,
        });
    }

    /// Ends the flushes that are complete, or that cannot complete. Call it after each dispatch.
    pub(super) fn advance_flushes(&mut self, context: &mut QueueContext<'_>) {
        self.track_progress(context.now_ms);
        if self
            .features
            .as_ref()
            .is_none_or(|it| it.flushes.pending.is_empty())
        {
            return;
        }
        let is_stalled = self.are_dead_letters_stalled(context.now_ms);
        let is_parked = self.has_unroutable_at_least_once();
        let Some(features) = &mut self.features else {
            return;
        };
        let dead_letters = features.dead_letters.count();
        let has_returned = features.dead_letters.are_undeliverable(context.now_ms);
        let flushes = &mut features.flushes;
        let all_present = flushes.departed + dead_letters;
        flushes.pending.retain_mut(|flush| {
            // Later dead letters can overtake a returned one, so wait for them too. A change of settings can leave fewer.
            if has_returned || flush.until > all_present {
                flush.until = all_present;
            }
            let is_late = flush.deadline_ms.is_some_and(|at| context.now_ms >= at);
            let result = if flushes.departed >= flush.until || is_parked {
                Flushed::Completely
            } else if is_stalled || is_late {
                Flushed::Partly
            } else {
                return true;
            };
            context.out.flushed.push((flush.request, result));
            false
        });
    }

    /// Returns true if at-least-once dead letters wait for a queue that accepts them. RabbitMQ keeps such messages in their
    /// queue, too, and applies a change to them at once.
    fn has_unroutable_at_least_once(&self) -> bool {
        self.settings.dead_lettering == DeadLettering::AtLeastOnce
            && self
                .features
                .as_ref()
                .is_some_and(|features| features.dead_letters.has_unroutable())
    }

    fn track_progress(&mut self, now_ms: u64) {
        let is_sending = self.is_sending_dead_letters();
        let Some(features) = &mut self.features else {
            return;
        };
        if is_sending {
            features.flushes.progress_at.get_or_insert(now_ms);
        } else {
            features.flushes.progress_at = None;
        }
    }

    /// Returns true if the dead letters have found no room for [`DEAD_LETTER_STALL_MILLIS`].
    fn are_dead_letters_stalled(&self, now_ms: u64) -> bool {
        let Some(features) = &self.features else {
            return false;
        };
        let Some(progress_at) = features.flushes.progress_at else {
            return false;
        };
        let has_failed =
            features.dead_letters.retry_at().is_some() || features.dead_letters.is_head_blocked;
        // A slow disk or a busy router alone is no reason to give up.
        has_failed && now_ms.saturating_sub(progress_at) >= DEAD_LETTER_STALL_MILLIS
    }
}
