//! Reads messages without delivering them.

use alloc::boxed::Box;
use alloc::vec::Vec;

use warren_model::{Location, QueueId};

use super::dispatch::MessageSource;
use super::message_id::{Cursor, MessageId};
use super::store::{Body, FoundMessage};
use super::stream::Stream;
use super::{Delivery, Queue, Shard};
use crate::body_reader::BodyReader;

/// The part of a queue that [`Shard::peek`] returns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeekRange {
    /// Which ready messages to read.
    pub selection: Selection,
    /// Maximum number of messages.
    pub count: usize,
    /// Maximum size of all messages in bytes. The last message may exceed it.
    pub bytes: usize,
}

/// A sequence of ready messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Selection {
    /// All but the first few, in delivery order. The cost grows with the number skipped.
    Skip(u64),
    /// Those after [`Peeked::next`], in delivery order.
    After(Cursor),
    /// Those of these messages that are still ready, in the given order.
    Ids(Vec<MessageId>),
}

/// The result of [`Shard::peek`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Peeked {
    /// The messages. Corrupt ones are left out.
    pub messages: Vec<(MessageId, Delivery)>,
    /// Where to continue, if the limits of the range cut the selection short.
    pub next: Option<Cursor>,
    /// The number of ready messages in the whole queue.
    pub ready: u64,
}

/// Why [`Shard::peek`] failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeekError {
    /// The queue doesn't exist.
    QueueGone,
    /// The cursor is from another queue, or from before a restart.
    StaleCursor,
}

impl Shard {
    /// Returns ready messages. The queue, its counters and the redelivered flags do not change.
    ///
    /// This blocks on the disk, unless the caller has loaded the [`peek_locations`](Self::peek_locations) first.
    ///
    /// # Errors
    /// See [`PeekError`].
    pub fn peek(
        &mut self,
        queue: QueueId,
        range: &PeekRange,
        bodies: &mut dyn BodyReader,
    ) -> Result<Peeked, PeekError> {
        let queue = self.queues.get(&queue).ok_or(PeekError::QueueGone)?;
        let mut source = MessageSource::new(&mut self.message_cache, bodies);
        let (found, next) = queue.find(range, self.started_ms)?;
        let mut messages = Vec::with_capacity(found.len());
        for found in found {
            let id = queue.message_id(found.position, self.started_ms);
            if let Some(mut delivery) = source.delivery(queue.id, found) {
                delivery.offset = queue.stream.as_ref().map(|_| delivery.position);
                messages.push((id, delivery));
            }
        }
        Ok(Peeked {
            messages,
            next,
            ready: queue.messages().ready,
        })
    }

    /// Returns the parts of the log that [`Self::peek`] would read.
    pub fn peek_locations(&self, queue: QueueId, range: &PeekRange) -> Vec<Location> {
        let queue = self.queues.get(&queue);
        let Some(Ok((found, _))) = queue.map(|queue| queue.find(range, self.started_ms)) else {
            return Vec::new();
        };
        found.iter().filter_map(|it| it.body.location()).collect()
    }
}

impl Queue {
    /// Returns the messages in `range`, and [`Peeked::next`].
    fn find(
        &self,
        range: &PeekRange,
        started_ms: u64,
    ) -> Result<(Vec<FoundMessage>, Option<Cursor>), PeekError> {
        let mut messages: Vec<FoundMessage> = Vec::new();
        let mut bytes = 0;
        for found in self.select(&range.selection, started_ms)? {
            if messages.len() >= range.count || bytes >= range.bytes {
                let last = messages.last();
                let next = last.map(|last| self.cursor(last.position, started_ms));
                return Ok((messages, next));
            }
            bytes += found.body.size() as usize;
            messages.push(found);
        }
        Ok((messages, None))
    }

    fn select<'a>(
        &'a self,
        selection: &'a Selection,
        started_ms: u64,
    ) -> Result<Box<dyn Iterator<Item = FoundMessage> + 'a>, PeekError> {
        Ok(match (selection, &self.stream) {
            (Selection::Skip(skip), None) => Box::new(self.store.peek(*skip)),
            (Selection::Skip(skip), Some(stream)) => Box::new(stream.peek(*skip)),
            (Selection::After(cursor), _) if !self.has_issued(*cursor, started_ms) => {
                return Err(PeekError::StaleCursor);
            }
            (Selection::After(cursor), None) => Box::new(self.store.peek_after(cursor.position)),
            (Selection::After(cursor), Some(stream)) => {
                Box::new(stream.peek_from(cursor.position.saturating_add(1)))
            }
            (Selection::Ids(ids), _) => Box::new(
                ids.iter()
                    .filter_map(move |id| self.ready_message(*id, started_ms)),
            ),
        })
    }

    /// Returns the message with this ID, if it is ready.
    pub(super) fn ready_message(&self, id: MessageId, started_ms: u64) -> Option<FoundMessage> {
        let position = self.position_of_id(id, started_ms)?;
        match &self.stream {
            Some(stream) => {
                let first = stream.peek_from(position).next();
                first.filter(|found| found.position == position)
            }
            // After a failover, a sidecar that hasn't resumed yet may still be processing the message.
            None if matches!(id, MessageId::Logged { sequence, .. } if sequence < self.held_back_below()) => {
                None
            }
            None => self.store.peek_ready(position),
        }
    }
}

impl Stream {
    /// Messages in order, without the first `skip`. Their positions are their offsets.
    pub(super) fn peek(&self, skip: u64) -> impl Iterator<Item = FoundMessage> {
        self.peek_from(self.messages.first_offset().saturating_add(skip))
    }

    fn peek_from(&self, offset: u64) -> impl Iterator<Item = FoundMessage> {
        // A chunk can still hold messages that retention has removed.
        self.messages
            .starting_at(offset.max(self.messages.first_offset()))
            .map(|(offset, record)| FoundMessage {
                position: offset,
                redelivered: false,
                delivery_count: 0,
                bytes: record.location.len,
                body: Body::Log {
                    location: record.location,
                    shared: record.shared,
                },
            })
    }
}
