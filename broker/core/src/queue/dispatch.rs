//! Delivery of messages to consumers and to `basic.get`.

use alloc::vec::Vec;

use super::activity::QueueCounters;
use super::consumers::Consumers;
use super::dead_letter_budget::DeadLetterBudget;
use super::event::{Event, ShardOutput};
use super::key_order::{KeyOrder, OrderingKey};
use super::message_cache::MessageCache;
use super::settlement_log::SettlementLog;
use super::store::{AckMode, Body, FoundMessage, Recipient};
use super::{Delivery, QueueId};
use crate::identity::ConsumerKey;
use crate::location::BodyReader;
use crate::message::Message;

/// Reads messages from the cache or from the log.
pub(super) struct MessageSource<'a> {
    pub(super) message_cache: &'a mut MessageCache,
    pub(super) bodies: &'a mut dyn BodyReader,
}

/// Dependencies of a queue while it handles an input.
pub(super) struct QueueContext<'a> {
    /// Clock in milliseconds since the Unix epoch.
    pub(super) now_ms: u64,
    pub(super) source: MessageSource<'a>,
    pub(super) out: &'a mut ShardOutput,
    /// Settlements to log.
    pub(super) settlements: &'a mut SettlementLog,
    pub(super) budget: &'a mut DeadLetterBudget,
}

impl MessageSource<'_> {
    /// Returns the message of `body`, or `None` if it was damaged in the log.
    pub(super) fn message(&mut self, body: Body) -> Option<Message> {
        match body {
            Body::Memory(message) => Some(message),
            Body::Log { location, .. } => {
                let cached = self.message_cache.message(location);
                cached.or_else(|| self.bodies.read(location))
            }
        }
    }

    /// Returns the delivery of a message, or `None` if it was damaged in the log.
    pub(super) fn delivery(&mut self, queue: QueueId, found: FoundMessage) -> Option<Delivery> {
        let FoundMessage {
            position,
            redelivered,
            delivery_count,
            body,
            ..
        } = found;
        Some(Delivery {
            queue,
            position,
            redelivered,
            delivery_count,
            offset: None,
            message: self.message(body)?,
        })
    }
}

/// Delivers messages to the consumers of a queue in turn.
pub(super) struct RoundRobinRecipient<'a, 's> {
    pub(super) queue: QueueId,
    pub(super) consumers: &'a mut Consumers,
    pub(super) source: &'a mut MessageSource<'s>,
    pub(super) out: &'a mut ShardOutput,
    /// Clock in milliseconds since the Unix epoch.
    pub(super) now_ms: u64,
    /// The current consumer.
    pub(super) number: u32,
    /// Set if the current consumer needs no acknowledgements.
    pub(super) no_ack: bool,
    pub(super) delivered: DeliveredCounts,
    /// Set if the queue has an ordering key.
    pub(super) order: Option<(&'a mut KeyOrder, OrderingKey)>,
    pub(super) skipped: &'a mut Vec<SkippedMessage>,
}

/// A message that a consumer should get, but that it cannot get.
#[derive(Debug, Clone, Copy)]
pub(super) struct SkippedMessage {
    pub(super) position: u64,
    pub(super) consumer: ConsumerKey,
    pub(super) reason: SkipReason,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum SkipReason {
    /// It was damaged in the log.
    Damaged,
    /// An earlier message with the same ordering key is not settled.
    BehindKey { redelivered: bool },
}

/// Deliveries of one dispatch, for the statistics.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct DeliveredCounts {
    messages: u64,
    no_ack: u64,
    redelivered: u64,
}

impl DeliveredCounts {
    pub(super) fn count(self, counters: &mut QueueCounters) {
        counters.delivered += self.messages - self.no_ack;
        counters.delivered_no_ack += self.no_ack;
        counters.redelivered += self.redelivered;
    }
}

impl Recipient for RoundRobinRecipient<'_, '_> {
    fn next(&mut self, bytes: u32) -> Option<AckMode> {
        let (number, no_ack) = self.consumers.next()?;
        if !self.consumers.has_room(bytes) {
            return None;
        }
        (self.number, self.no_ack) = (number, no_ack);
        Some(if no_ack {
            AckMode::Automatic
        } else {
            AckMode::Hold(self.consumers.start_holding(number, self.now_ms))
        })
    }

    fn take(&mut self, found: FoundMessage) {
        let (position, redelivered) = (found.position, found.redelivered);
        let delivery = match self.source.delivery(self.queue, found) {
            Some(delivery) if self.admits(&delivery) => delivery,
            other => {
                let consumer = self.consumers.record_delivery(self.number, 0);
                return self.skipped.push(SkippedMessage {
                    position,
                    consumer,
                    reason: match other {
                        Some(_) => SkipReason::BehindKey { redelivered },
                        None => SkipReason::Damaged,
                    },
                });
            }
        };
        self.delivered.messages += 1;
        self.delivered.no_ack += u64::from(self.no_ack);
        self.delivered.redelivered += u64::from(redelivered);
        let key = self
            .consumers
            .record_delivery(self.number, delivery.message.size());
        self.out.send(key.connection, Event::Deliver(key, delivery));
    }
}

impl RoundRobinRecipient<'_, '_> {
    /// Returns the position of the next message to deliver before those in line.
    pub(super) fn next_due(&self) -> Option<u64> {
        self.order.as_ref().and_then(|(order, _)| order.next_due())
    }

    /// Returns whether messages may leave the line, see [`KeyOrder::may_scan`].
    pub(super) fn may_scan(&self) -> bool {
        self.order
            .as_ref()
            .is_none_or(|(order, _)| order.may_scan())
    }

    /// Forgets a message from [`Self::next_due`] that the store does not have.
    pub(super) fn forget_due(&mut self, position: u64) {
        if let Some((order, _)) = &mut self.order {
            order.forget_due(position);
        }
    }

    /// Returns false if the message has to wait for its ordering key.
    fn admits(&mut self, delivery: &Delivery) -> bool {
        let order = self.order.as_mut();
        order.is_none_or(|(order, by)| order.admit(delivery.position, &delivery.message, *by))
    }
}

/// Delivers one message to `basic.get`.
pub(super) struct GetRecipient<'a, 's> {
    pub(super) queue: QueueId,
    /// Acknowledgement mode of the message. `None` after the first message.
    pub(super) ack_mode: Option<AckMode>,
    pub(super) source: &'a mut MessageSource<'s>,
    pub(super) got: Option<Delivery>,
    /// Position of the message if it was damaged in the log.
    pub(super) damaged: Option<u64>,
}

impl Recipient for GetRecipient<'_, '_> {
    fn next(&mut self, _: u32) -> Option<AckMode> {
        self.ack_mode.take()
    }

    fn take(&mut self, found: FoundMessage) {
        let position = found.position;
        self.got = self.source.delivery(self.queue, found);
        self.damaged = self.got.is_none().then_some(position);
    }
}
