//! Advances a shard's clock and runs the timers of its queues.

use alloc::vec::Vec;

use warren_model::QueueId;

use super::{Shard, ShardContext};
use crate::body_reader::BodyReader;
use crate::event::ShardOutput;
use crate::limits::CLOCK_JUMP_MILLIS;

impl Shard {
    /// Sets the clock and runs all deadlines that have passed.
    ///
    /// `now_ms` is in milliseconds since the Unix epoch; an earlier time than before is ignored.
    /// Call this method before inputs and commits.
    pub fn tick(&mut self, now_ms: u64, bodies: &mut dyn BodyReader, out: &mut ShardOutput) {
        let started = self.now_ms == 0;
        // The caller ticks at least once a minute while a deadline is pending, so a large gap is a clock jump.
        let jumped = self.next_deadline().is_some()
            && now_ms.saturating_sub(self.now_ms) > CLOCK_JUMP_MILLIS;
        self.now_ms = self.now_ms.max(now_ms);
        if started {
            self.started_ms = now_ms;
        }
        let mut shard_context = ShardContext { bodies, out };
        if started || jumped {
            self.start_clock(&mut shard_context);
        }
        if self.next_deadline().is_none_or(|at| at > self.now_ms) {
            return;
        }
        if self.gets_due_ms <= self.now_ms {
            for get in core::mem::take(&mut self.waiting_gets) {
                self.get(get.queue, get.holder, get.no_ack, &mut shard_context);
            }
        }
        let later = self
            .deadlines
            .split_off(&(self.now_ms.saturating_add(1), QueueId(0)));
        for (_, id) in core::mem::replace(&mut self.deadlines, later) {
            self.update(id, &mut shard_context, |queue, context| {
                queue.deadline = None;
                queue.expire(context);
                queue.remove_timed_out(context);
                queue.end_absent_claimants(context);
                queue.resume_readers();
            });
        }
    }

    /// Gives clients an extra `millis` milliseconds to resume, acknowledge a message or use an expiring queue.
    ///
    /// Call this before [`Self::tick`] whenever clients could not reach the node, so that the stall isn't held against
    /// them. Message TTLs and delays keep running. This visits every queue.
    pub fn postpone_client_timeouts(&mut self, millis: u64) {
        // The entries in `deadlines` are now early. That is harmless, because each one is recomputed when it is due.
        for queue in self.queues.values_mut() {
            queue.consumers.postpone_timeouts(millis);
            if let Some(features) = &mut queue.features {
                features.idle.postpone(millis);
            }
            if let Some(claimants) = &mut queue.claimants {
                claimants.postpone_timeouts(millis);
            }
        }
    }

    /// Restarts queue expiry, consumer timeouts and resume timeouts after the first tick or a clock jump.
    fn start_clock(&mut self, shard_context: &mut ShardContext<'_>) {
        let timed: Vec<QueueId> = self
            .queues
            .values()
            .filter(|queue| {
                queue.features.is_some() || queue.stream.is_some() || queue.claimants.is_some()
            })
            .map(|queue| queue.id)
            .collect();
        for id in timed {
            self.visit::<false, _>(id, shard_context, |queue, context| {
                queue.record_use(context.now_ms);
                queue.consumers.extend_all(context.now_ms);
                if let Some(claimants) = &mut queue.claimants {
                    claimants.await_lost(context.claim_deadline());
                }
            });
        }
    }

    /// Returns when [`Self::tick`] next has work to do.
    pub fn next_deadline(&self) -> Option<u64> {
        let gets = (!self.waiting_gets.is_empty()).then_some(self.gets_due_ms);
        let queues = self.deadlines.first().map(|(at, _)| *at);
        queues.into_iter().chain(gets).min()
    }
}
