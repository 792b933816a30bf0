//! Enforces prefetch limits.
//!
//! Queues enforce per-consumer limits. The session enforces the channel-wide (`global`) limit by
//! deferring excess deliveries until the client acknowledges earlier ones. Delivery credit bounds
//! how many can be deferred. Streams cannot take a delivery back, so only the per-consumer limit
//! applies to them.
//!
//! A deferred message is unavailable to other consumers, so it must not be held for long. If it
//! waits too long, the channel stalls or memory runs low, the session returns the deferred messages
//! and pauses the channel's consumers. They are unpaused round-robin: one whenever the channel
//! drops below its limit, and one at each periodic check that sees progress.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::ops::Bound::{Excluded, Unbounded};

use warren_model::spare_capacity::SpareCapacity;
use warren_model::{ConsumerKey, Exception, Instant, ShardId};
use warren_queue::{Delivery, ShardInput};

use super::channel::Channel;
use super::client::Waiting;
use super::consume::ShardRequest;
use super::deliver::return_delivery;
use super::{Client, SessionOutput};
use crate::limits::FULL_CHANNEL_MILLIS;

/// What a prefetch limit applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PrefetchScope {
    /// Each consumer that starts on the channel later.
    Consumer,
    /// All consumers of the channel together.
    Channel,
}

/// Prefetch limits of a channel. 0 is unlimited.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Prefetch {
    /// Limit for each new consumer.
    pub(super) consumer: u16,
    /// Limit for all consumers of the channel together.
    pub(super) channel: u16,
}

/// A delivery that has not been sent to its consumer yet.
#[derive(Debug)]
pub(super) struct DeferredDelivery {
    pub(super) shard: ShardId,
    /// Serial number of the consumer.
    pub(super) serial: u32,
    pub(super) delivery: Delivery,
}

/// The deferred deliveries of a channel, oldest first.
#[derive(Debug, Default)]
pub(super) struct DeferredDeliveries {
    deliveries: VecDeque<DeferredDelivery>,
    /// Total size of the deferred messages.
    bytes: usize,
    /// How many deliveries at the front were already deferred at the last check.
    overdue: usize,
}

impl DeferredDeliveries {
    pub(super) fn is_empty(&self) -> bool {
        self.deliveries.is_empty()
    }

    pub(super) fn push_back(&mut self, deferred: DeferredDelivery) {
        self.bytes += deferred.delivery.message.size();
        self.deliveries.push_back(deferred);
    }

    pub(super) fn pop_front(&mut self) -> Option<DeferredDelivery> {
        let deferred = self.deliveries.pop_front()?;
        self.overdue = self.overdue.saturating_sub(1);
        self.deliveries.release_spare();
        self.bytes -= deferred.delivery.message.size();
        Some(deferred)
    }

    /// Removes the deliveries for which `stays` returns false.
    pub(super) fn retain(&mut self, mut stays: impl FnMut(&DeferredDelivery) -> bool) {
        self.deliveries.retain(|deferred| {
            let stays = stays(deferred);
            if !stays {
                self.bytes -= deferred.delivery.message.size();
            }
            stays
        });
        self.overdue = self.overdue.min(self.deliveries.len());
        self.deliveries.release_spare();
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &DeferredDelivery> {
        self.deliveries.iter()
    }

    /// Removes and returns all deliveries.
    pub(super) fn take(&mut self) -> VecDeque<DeferredDelivery> {
        core::mem::take(self).deliveries
    }
}

/// A channel's consumers whose pause has been acknowledged by their queue, by serial number.
#[derive(Debug, Default)]
pub(super) struct PausedConsumers {
    serials: BTreeSet<u32>,
    last_resumed: u32,
    /// The consumer that got the channel's last message.
    pub(super) last_served: u32,
}

impl PausedConsumers {
    pub(super) fn is_empty(&self) -> bool {
        self.serials.is_empty()
    }

    pub(super) fn remove(&mut self, serial: u32) {
        self.serials.remove(&serial);
    }

    /// Removes and returns the next consumer in round-robin order.
    pub(super) fn pop_next(&mut self) -> Option<u32> {
        let mut later = self.serials.range((Excluded(self.last_resumed), Unbounded));
        self.last_resumed = *later.next().or_else(|| self.serials.first())?;
        self.serials.take(&self.last_resumed)
    }
}

impl Prefetch {
    /// Returns the limit that the queue should enforce for a consumer, capped at the channel-wide
    /// limit.
    pub(super) fn of_consumer(self) -> u16 {
        match (self.consumer, self.channel) {
            (0, limit) | (limit, 0) => limit,
            (consumer, channel) => consumer.min(channel),
        }
    }
}

impl Channel {
    /// Returns true if the prefetch limit of the channel is reached. As in RabbitMQ, messages from
    /// `basic.get` do not count.
    #[inline]
    pub(super) fn is_full(&self) -> bool {
        let limit = u64::from(self.prefetch.channel);
        limit > 0 && self.unacked.consumed() >= limit
    }
}

/// Remembers whether any channel has reached its prefetch limit, so that the session rarely has to scan its channels.
#[derive(Debug)]
pub(super) struct FullChannels {
    /// False if no channel has deferred deliveries.
    may_have_deferred: bool,
    /// False if no channel is at its prefetch limit with an unpaused consumer.
    may_have_full: bool,
    next_check: Instant,
}

impl FullChannels {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            may_have_deferred: false,
            may_have_full: false,
            next_check: now,
        }
    }

    #[inline]
    pub(super) fn note_deferred(&mut self) {
        self.may_have_deferred = true;
    }

    #[inline]
    pub(super) fn note_full(&mut self) {
        self.may_have_full = true;
    }

    /// Returns when [`Client::check_full_channels`] next has work to do.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.may_have_full.then_some(self.next_check)
    }
}

impl Client {
    /// Returns the total size of messages held back by channel-wide prefetch limits.
    pub fn deferred_bytes(&mut self) -> usize {
        if !self.full_channels.may_have_deferred {
            return 0;
        }
        let channels = self.channels.iter();
        let bytes = channels.map(|(_, channel)| channel.deferred.bytes).sum();
        self.full_channels.may_have_deferred = bytes > 0;
        bytes
    }

    /// Takes a channel's oldest deferred delivery, unless the channel is at its prefetch limit.
    pub(crate) fn next_deferred(&mut self, number: u16) -> Option<DeferredDelivery> {
        let channel = self.channels.get_mut(number)?;
        if channel.is_full() {
            return None;
        }
        channel.deferred.pop_front()
    }

    /// Unpauses a channel's next consumer if its deferred deliveries have left room for more.
    pub(crate) fn unpause_next(&mut self, number: u16, out: &mut SessionOutput) {
        let Some(channel) = self.channels.get_mut(number) else {
            return;
        };
        if channel.is_full() {
            self.full_channels.note_full();
        } else if let Some(serial) = channel.paused.pop_next() {
            self.resume_consumer(serial, out);
        }
    }

    /// Returns all deferred messages to their queues to free memory.
    pub fn return_deferred(&mut self, out: &mut SessionOutput) {
        let channels = self.channels.iter();
        let deferring = channels.filter(|(_, channel)| !channel.deferred.is_empty());
        let numbers: Vec<u16> = deferring.map(|(number, _)| number).collect();
        for number in numbers {
            self.pause_consumers(number, out);
        }
    }

    /// Pauses the consumers of each full channel that, since the last check, has sent nothing or
    /// has not caught up on the deliveries deferred at that time.
    pub(super) fn check_full_channels(&mut self, now: Instant, out: &mut SessionOutput) {
        if !self.full_channels.may_have_full || now < self.full_channels.next_check {
            return;
        }
        self.full_channels.may_have_full = false;
        self.full_channels.next_check = now.after_millis(FULL_CHANNEL_MILLIS);
        let full = self
            .channels
            .iter()
            .filter(|(_, channel)| channel.is_full());
        let numbers: Vec<u16> = full.map(|(number, _)| number).collect();
        for number in numbers {
            let Some(channel) = self.channels.get_mut(number) else {
                continue;
            };
            let has_progress = channel.checked_delivery_tag != channel.last_delivery_tag;
            channel.checked_delivery_tag = channel.last_delivery_tag;
            if !has_progress || channel.deferred.overdue > 0 {
                self.pause_consumers(number, out);
                continue;
            }
            channel.deferred.overdue = channel.deferred.deliveries.len();
            self.full_channels.may_have_full = true;
            // Unpause another consumer, or the active ones could keep the channel full and starve
            // it.
            if let Some(serial) = channel.paused.pop_next() {
                self.resume_consumer(serial, out);
            }
        }
    }

    /// Pauses the consumers that share the limit of a channel, and returns their deferred deliveries.
    fn pause_consumers(&mut self, number: u16, out: &mut SessionOutput) {
        let holder = self.key_of(number);
        // Skip a consumer that is still subscribing: its queue wouldn't acknowledge the pause.
        let subscribing = match &self.waiting {
            Some(Waiting::Shard {
                request: ShardRequest::Subscribe { serial, .. },
                ..
            }) => Some(*serial),
            _ => None,
        };
        let Some(channel) = self.channels.get_mut(number) else {
            return;
        };
        // A consumer that was unpaused but received nothing keeps its place in the rotation.
        channel.paused.last_resumed = channel.paused.last_served;
        for serial in channel.consumer_tags.values() {
            if let Some(consumer) = self.consumers.get_mut(*serial)
                && consumer.shares_prefetch
                && !consumer.is_paused
                && subscribing != Some(*serial)
            {
                consumer.is_paused = true;
                let pause = ShardInput::PauseConsumer {
                    queue: consumer.queue,
                    consumer: consumer.key(self.id, *serial),
                };
                out.send_to_shard(consumer.shard, pause);
            }
        }
        for deferred in channel.deferred.take() {
            if let Some(consumer) = self.consumers.get_mut(deferred.serial) {
                consumer.sent(deferred.delivery.message.size());
                return_delivery(deferred.shard, holder, &deferred.delivery, out);
            }
        }
    }

    /// Handles a queue's acknowledgement of a pause. No earlier deliveries are in flight, so the
    /// consumer can now be unpaused safely.
    pub(super) fn consumer_paused(&mut self, key: ConsumerKey, out: &mut SessionOutput) {
        if self.consumers.get(key.serial).is_none() {
            return;
        }
        if let Some(channel) = self.channels.get_mut(key.channel) {
            channel.paused.serials.insert(key.serial);
            if !channel.is_full() {
                out.send_deferred(key.channel);
            }
        }
    }

    /// Unpauses a consumer and refunds the delivery credit for messages that went back to the
    /// queue.
    pub(super) fn resume_consumer(&mut self, serial: u32, out: &mut SessionOutput) {
        let Some(consumer) = self.consumers.get_mut(serial) else {
            return;
        };
        consumer.is_paused = false;
        let (shard, grant) = consumer.grant(self.id, serial);
        out.send_to_shard(shard, grant);
        let resume = ShardInput::ResumeConsumer {
            queue: consumer.queue,
            consumer: consumer.key(self.id, serial),
        };
        out.send_to_shard(shard, resume);
    }

    /// Limits the number of unacknowledged messages, where 0 means no limit. This also restarts the channel's consumer
    /// timeouts.
    ///
    /// # Errors
    /// The channel isn't open.
    pub fn set_prefetch(
        &mut self,
        number: u16,
        scope: PrefetchScope,
        count: u16,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        let key = self.key_of(number);
        let channel = self.checked_channel(number)?;
        match scope {
            PrefetchScope::Consumer => channel.prefetch.consumer = count,
            PrefetchScope::Channel => channel.prefetch.channel = count,
        }
        let prefetch = channel.prefetch;
        for (shard, queue) in channel.unacked.queues() {
            out.send_to_shard(
                shard,
                ShardInput::ExtendAckTimeout {
                    queue,
                    channel: key,
                },
            );
        }
        if scope == PrefetchScope::Channel {
            self.update_consumers(number, prefetch, out);
        }
        out.send_deferred(number);
        Ok(())
    }

    /// Propagates a new channel-wide limit to the queues of the channel's consumers.
    fn update_consumers(&self, channel: u16, prefetch: Prefetch, out: &mut SessionOutput) {
        for (serial, consumer) in self.consumers.iter() {
            if consumer.channel != channel {
                continue;
            }
            let prefetch = Prefetch {
                consumer: consumer.prefetch,
                ..prefetch
            };
            out.send_to_shard(
                consumer.shard,
                ShardInput::SetPrefetch {
                    queue: consumer.queue,
                    consumer: consumer.key(self.id, serial),
                    prefetch_count: prefetch.of_consumer().into(),
                },
            );
        }
    }
}
