//! Delivery of messages to consumers and to `basic.get`.

use alloc::vec::Vec;
use core::task::Poll;

use warren_model::command::Message;
use warren_model::{ConsumerKey, Location};

use super::activity::DeadLetterCounts;
use super::activity::QueueCounters;
use super::claim_window::ClaimWindow;
use super::consumer::DeliveryRoom;
use super::consumers::Consumers;
use super::dead_letter_credit::DeadLetterCredit;
use super::event::{Event, ShardOutput};
use super::message_cache::MessageCache;
use super::read_ahead::LogReads;
use super::settlement_log::SettlementLog;
use super::store::{AckMode, Body, FoundMessage, Recipient};
use super::{Delivery, QueueId};
use crate::body_reader::{BodyReader, MemoryPurpose};
use crate::limits::{CLAIM_TIMEOUT_MILLIS, DELIVERY_CREDIT_MIN_BYTES};

/// Reads messages from the cache or from the log.
pub(super) struct MessageSource<'a> {
    pub(super) message_cache: &'a mut MessageCache,
    pub(super) bodies: &'a mut dyn BodyReader,
    /// The message read by the last [`prepare`](Self::prepare).
    prepared: Option<(Location, Option<Message>)>,
    /// Set if the queue reached a corrupt message that is awaiting repair.
    pub(super) awaits_repair: bool,
    /// Set if the queue reached a message that doesn't fit in the delivery memory budget.
    pub(super) awaits_memory: bool,
    pub(super) reads: LogReads,
}

/// The shard's state and I/O that a queue borrows while it handles an input.
pub(super) struct QueueContext<'a> {
    /// Clock in milliseconds since the Unix epoch.
    pub(super) now_ms: u64,
    /// Start time of this epoch.
    pub(super) started_ms: u64,
    /// See [`Shard::set_claim_timeout`](super::Shard::set_claim_timeout).
    pub(super) claim_timeout: Option<u64>,
    pub(super) memory_alarm: bool,
    /// Number of the shard's queues that are indexing the keys of a backlog.
    pub(super) backfills: u64,
    pub(super) source: MessageSource<'a>,
    pub(super) out: &'a mut ShardOutput,
    /// Settlements to log.
    pub(super) settlements: &'a mut SettlementLog,
    pub(super) credit: &'a mut DeadLetterCredit,
    pub(super) dead_letter_counts: &'a mut DeadLetterCounts,
}

impl QueueContext<'_> {
    /// Returns the resume deadline for a claimant that disappears now.
    pub(super) fn claim_deadline(&self) -> u64 {
        let timeout = self.claim_timeout.unwrap_or(CLAIM_TIMEOUT_MILLIS);
        self.now_ms.saturating_add(timeout)
    }
}

impl<'a> MessageSource<'a> {
    pub(super) fn new(message_cache: &'a mut MessageCache, bodies: &'a mut dyn BodyReader) -> Self {
        Self {
            message_cache,
            bodies,
            prepared: None,
            awaits_repair: false,
            awaits_memory: false,
            reads: LogReads::default(),
        }
    }

    /// Reserves memory for a message of `bytes` and returns whether it may leave its queue now; see
    /// [`BodyReader::reserve`]. Small messages need no reservation, because other limits bound their number.
    #[inline]
    pub(super) fn reserve(&mut self, bytes: u32, purpose: MemoryPurpose) -> bool {
        u64::from(bytes) <= DELIVERY_CREDIT_MIN_BYTES || self.reserve_any(bytes, purpose)
    }

    /// Like [`Self::reserve`], for a delivery to a consumer. Every consumer is guaranteed a minimum of credit, so once
    /// the shard has used its share of the budget, small messages need a reservation too.
    #[inline]
    pub(super) fn reserve_delivery(&mut self, bytes: u32, room: DeliveryRoom) -> bool {
        let purpose = MemoryPurpose::Delivery;
        if room.needs_reservation() {
            return self.reserve_any(bytes, purpose);
        }
        self.reserve(bytes, purpose)
    }

    fn reserve_any(&mut self, bytes: u32, purpose: MemoryPurpose) -> bool {
        let is_granted = self.bodies.reserve(bytes, purpose);
        self.awaits_memory |= !is_granted && purpose == MemoryPurpose::Delivery;
        is_granted
    }

    /// Reads a logged message before it leaves its queue, and keeps it for the next [`message`](Self::message) call.
    /// Returns false if the message is awaiting repair and must stay queued.
    pub(super) fn prepare(&mut self, location: Location) -> bool {
        let message = self.read(location);
        self.keep(location, message)
    }

    /// Like [`prepare`](Self::prepare), but also returns false if the read would wait for the disk.
    pub(super) fn prepare_now(&mut self, location: Location) -> bool {
        if let Some(message) = self.message_cache.message(location) {
            return self.keep(location, Some(message));
        }
        match self.reads.read_now(location, self.bodies) {
            Poll::Ready(message) => self.keep(location, message),
            Poll::Pending => false,
        }
    }

    #[inline]
    fn keep(&mut self, location: Location, message: Option<Message>) -> bool {
        if message.is_none() && self.bodies.awaits_repair(location) {
            self.awaits_repair = true;
            return false;
        }
        self.prepared = Some((location, message));
        true
    }

    fn read(&mut self, location: Location) -> Option<Message> {
        let cached = self.message_cache.message(location);
        cached.or_else(|| self.reads.read(location, self.bodies))
    }

    /// Returns the message for `body`, or `None` if it is corrupt on disk.
    #[inline]
    pub(super) fn message(&mut self, body: Body) -> Option<Message> {
        match body {
            Body::Memory(message) => Some(message),
            Body::Paged(paged) => paged.read(),
            Body::Log { location, .. } => match self.prepared.take() {
                Some((prepared, message)) if prepared == location => message,
                _ => self.read(location),
            },
        }
    }

    /// Builds the delivery for a message, or returns `None` if the message is corrupt.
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
            sequence: None,
            message: self.message(body)?,
        })
    }
}

/// Delivers messages round-robin to a queue's consumers.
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
    /// Set if the queue has claimants.
    pub(super) window: Option<&'a mut ClaimWindow>,
    /// Set if messages might be dropped while waiting for the resume window. They are then sent without waiting, at the
    /// risk that they can't be resumed after an immediate restart.
    pub(super) is_urgent: bool,
    /// Sequence number of the current message, if its consumer can resume.
    pub(super) sequence: Option<u64>,
    pub(super) delivered: DeliveredCounts,
    /// How many messages the queue's rate limit allows in this dispatch.
    pub(super) allowance: u64,
    /// The queue's limit on unacknowledged messages, or `u64::MAX`.
    pub(super) max_unacked: u64,
    pub(super) corrupt: &'a mut Vec<CorruptMessage>,
}

/// A message that was taken for a consumer but turned out to be corrupt.
#[derive(Debug, Clone, Copy)]
pub(super) struct CorruptMessage {
    pub(super) position: u64,
    pub(super) consumer: ConsumerKey,
}

/// Deliveries of one dispatch, for the statistics.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct DeliveredCounts {
    pub(super) messages: u64,
    no_ack: u64,
    redelivered: u64,
    /// Position of the first redelivered message.
    pub(super) first_redelivered: Option<u64>,
}

impl DeliveredCounts {
    pub(super) fn count(self, counters: &mut QueueCounters) {
        counters.delivered += self.messages - self.no_ack;
        counters.delivered_no_ack += self.no_ack;
        counters.redelivered += self.redelivered;
    }
}

impl Recipient for RoundRobinRecipient<'_, '_> {
    #[inline]
    fn next(&mut self, bytes: u32, logged: Option<(Location, u64)>) -> Option<AckMode> {
        if self.delivered.messages >= self.allowance || self.consumers.held() >= self.max_unacked {
            return None;
        }
        let (number, no_ack) = self.consumers.next()?;
        self.number = number;
        self.no_ack = no_ack;
        let sequence = logged.map(|(_, sequence)| sequence);
        if !self.reserve(bytes, sequence) {
            return None;
        }
        if logged.is_some_and(|(location, _)| !self.source.prepare_now(location)) {
            return None;
        }
        Some(if no_ack {
            AckMode::Automatic
        } else {
            AckMode::Hold(self.consumers.start_holding(number, self.now_ms))
        })
    }

    fn take(&mut self, found: FoundMessage) {
        let position = found.position;
        let Some(delivery) = self.source.delivery(self.queue, found) else {
            let consumer = self.consumers.record_delivery(self.number, 0);
            return self.corrupt.push(CorruptMessage { position, consumer });
        };
        let key = self
            .consumers
            .record_delivery(self.number, delivery.message.size());
        self.send(key, delivery);
    }
}

impl RoundRobinRecipient<'_, '_> {
    /// Reserves memory to send a message of `bytes` to the current consumer. Returns false if the message must wait for
    /// memory or for the resume window. `sequence` is `None` for transient messages.
    #[inline]
    pub(super) fn reserve(&mut self, bytes: u32, sequence: Option<u64>) -> bool {
        self.sequence = None;
        if let (Some(window), Some(sequence)) = (&mut self.window, sequence)
            && self.consumers.has_token(self.number)
        {
            window.want(sequence);
            if !window.contains(sequence) && !self.is_urgent {
                return false;
            }
            self.sequence = Some(sequence);
        }
        self.source.reserve_delivery(bytes, self.consumers.room())
    }

    /// Counts a delivery, and sends it to the session of the current consumer.
    #[inline]
    pub(super) fn send(&mut self, key: ConsumerKey, mut delivery: Delivery) {
        delivery.sequence = self.sequence;
        self.delivered.messages += 1;
        self.delivered.no_ack += u64::from(self.no_ack);
        if delivery.redelivered {
            self.delivered.redelivered += 1;
            self.delivered
                .first_redelivered
                .get_or_insert(delivery.position);
        }
        self.out.send(key.connection, Event::Deliver(key, delivery));
    }
}

/// Delivers one message to `basic.get`.
pub(super) struct GetRecipient<'a, 's> {
    pub(super) queue: QueueId,
    /// Acknowledgement mode of the message. `None` after the first message.
    pub(super) ack_mode: Option<AckMode>,
    pub(super) source: &'a mut MessageSource<'s>,
    pub(super) got: Option<Delivery>,
    /// Position of the message if it turned out to be corrupt.
    pub(super) corrupt: Option<u64>,
}

impl Recipient for GetRecipient<'_, '_> {
    #[inline]
    fn next(&mut self, bytes: u32, logged: Option<(Location, u64)>) -> Option<AckMode> {
        let ack_mode = self.ack_mode.take()?;
        if !self.source.reserve(bytes, MemoryPurpose::Delivery) {
            return None;
        }
        if logged.is_some_and(|(location, _)| !self.source.prepare(location)) {
            return None;
        }
        Some(ack_mode)
    }

    fn take(&mut self, found: FoundMessage) {
        let position = found.position;
        self.got = self.source.delivery(self.queue, found);
        self.corrupt = self.got.is_none().then_some(position);
    }
}
