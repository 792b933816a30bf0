//! Prefetch limits of `basic.qos`.
//!
//! The queue enforces the limit of each consumer. The session enforces the limit of the channel
//! (`global`): it defers deliveries above the limit until the client acknowledges earlier ones. The
//! delivery credit of the consumers bounds the number of deferred deliveries. Streams cannot take a
//! delivery back, so only the limit of the consumer applies to them.
//!
//! No other consumer can get a deferred message, so it must not wait long. If it does, if the channel makes no progress, or
//! if others need the memory, the session returns the deferred messages and pauses the consumers in their queues. They
//! resume in turn: one whenever the channel is below its limit, and one at each check that finds progress.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::format;
use alloc::vec::Vec;
use core::ops::Bound::{Excluded, Unbounded};

use warren_amqp::{ReplyCode, ToClient, basic};

use super::channel::Channel;
use super::consume::Reply;
use super::deliver::return_delivery;
use super::{Origin, Session, SessionOutput, Waiting};
use crate::error::Exception;
use crate::identity::{ConsumerKey, ShardId};
use crate::limits::FULL_CHANNEL_MILLIS;
use crate::queue::{Delivery, ShardInput};
use crate::spare_capacity::SpareCapacity;
use crate::time::Instant;

/// Prefetch limits of a channel. 0 is unlimited.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Prefetch {
    /// Limit for each new consumer.
    pub(super) consumer: u16,
    /// Limit for all consumers of the channel together.
    pub(super) channel: u16,
}

/// A delivery for a consumer.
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
    /// Size of their messages.
    bytes: usize,
    /// Number of the oldest deliveries that were already deferred at the last check.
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

/// Serial numbers of the consumers of a channel whose queues have confirmed their pause.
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

    /// Removes and returns the consumer whose turn it is.
    pub(super) fn pop_next(&mut self) -> Option<u32> {
        let mut later = self.serials.range((Excluded(self.last_resumed), Unbounded));
        self.last_resumed = *later.next().or_else(|| self.serials.first())?;
        self.serials.take(&self.last_resumed)
    }
}

impl Prefetch {
    /// Returns the limit for the queue of a new consumer. It does not exceed the limit of the
    /// channel.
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

impl Session {
    /// Returns the size of the messages that wait for the prefetch limits of their channels, in bytes.
    pub fn deferred_bytes(&mut self) -> usize {
        if !self.may_have_deferred {
            return 0;
        }
        let channels = self.channels.iter();
        let bytes = channels.map(|(_, channel)| channel.deferred.bytes).sum();
        self.may_have_deferred = bytes > 0;
        bytes
    }

    /// Returns these messages to their queues, because others need their memory.
    pub fn return_deferred(&mut self, out: &mut SessionOutput) {
        let channels = self.channels.iter();
        let deferring = channels.filter(|(_, channel)| !channel.deferred.is_empty());
        let numbers: Vec<u16> = deferring.map(|(number, _)| number).collect();
        for number in numbers {
            self.pause_consumers(number, out);
        }
    }

    /// Pauses the consumers of full channels that have sent no message since the last check, or not all deferred ones.
    pub(super) fn check_full_channels(&mut self, now: Instant, out: &mut SessionOutput) {
        if !self.may_have_full_channel || now < self.next_channel_check {
            return;
        }
        self.may_have_full_channel = false;
        self.next_channel_check = now.after_millis(FULL_CHANNEL_MILLIS);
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
            self.may_have_full_channel = true;
            // The resumed consumers may keep the channel at its limit for ever.
            if let Some(serial) = channel.paused.pop_next() {
                self.resume_consumer(serial, out);
            }
        }
    }

    /// Pauses the consumers that share the limit of a channel, and returns their deferred deliveries.
    fn pause_consumers(&mut self, number: u16, out: &mut SessionOutput) {
        let holder = self.key_of(number);
        // A queue would not answer for a consumer that it does not know yet.
        let subscribing = match &self.waiting {
            Some(Waiting::Shard {
                reply: Reply::ConsumeOk { serial, .. },
                ..
            }) => Some(*serial),
            _ => None,
        };
        let Some(channel) = self.channels.get_mut(number) else {
            return;
        };
        // A consumer that was resumed in vain keeps its turn.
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

    /// Handles the answer to a pause. The consumer may resume now, because no earlier delivery is on its way.
    pub(super) fn consumer_paused(&mut self, key: ConsumerKey, out: &mut SessionOutput) {
        if self.consumers.get(key.serial).is_none() {
            return;
        }
        if let Some(channel) = self.channels.get_mut(key.channel) {
            channel.paused.serials.insert(key.serial);
            if !channel.is_full() {
                self.resume_deliveries(key.channel, out);
            }
        }
    }

    /// Resumes a paused consumer, with the delivery credit of the messages that have returned to the queue.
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

    /// Handles `basic.qos`, which also restarts the consumer timeouts of the channel.
    pub(super) fn basic_qos(
        &mut self,
        origin: Origin,
        qos: basic::Qos,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        if qos.prefetch_size != 0 {
            let text = format!("prefetch_size!=0 ({})", qos.prefetch_size);
            return Err(Exception::connection(ReplyCode::NotImplemented, text));
        }
        let key = self.key_of(origin.channel);
        let channel = self.open_channel(origin)?;
        // RabbitMQ 4.3 applies the global limit to each consumer. Clients of earlier versions
        // expect one limit for the channel.
        let limit = if qos.global {
            &mut channel.prefetch.channel
        } else {
            &mut channel.prefetch.consumer
        };
        *limit = qos.prefetch_count;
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
        if qos.global {
            self.update_consumers(origin.channel, prefetch, out);
        }
        out.send(origin.channel, &ToClient::BasicQosOk(basic::QosOk));
        self.resume_deliveries(origin.channel, out);
        Ok(())
    }

    /// Sends the changed limit of a channel to the queues of its consumers.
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
