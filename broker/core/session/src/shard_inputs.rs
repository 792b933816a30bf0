//! Collects inputs for shards and combines publishes into batches.

use alloc::vec::Vec;

use bytes::Bytes;
use warren_model::command::{Attributes, Message, PublishHead, SharedMessage, add_checksum};
use warren_model::limits::PRIORITY_BYTES;
use warren_model::{ChannelKey, QueueId, ShardId};
use warren_queue::{BatchKind, PositionRange, PublishBatch, Receipt, Settlement, ShardInput};
use warren_topology::{Logging, Route};

use crate::limits::{COPIED_MESSAGE_BYTES, PUBLISH_BATCH_BYTES, SLOT_BYTES};

/// Enough bytes for the head and trailer of a typical publish command.
const COMMAND_OVERHEAD: usize = 96;

/// Pending inputs, in one ordered list per shard.
#[derive(Debug, Default)]
pub(crate) struct ShardInputs {
    lists: Vec<InputList>,
    /// Size of all pending publishes, including the memory they will need in their queues.
    publish_bytes: usize,
    /// Index of the list that got the last input.
    last: usize,
    /// Expected size of upcoming publishes, used to preallocate batches.
    expected: usize,
    /// Size of the last batch, as an estimate for the next one.
    last_batch_len: usize,
}

/// Inputs for one shard, in order.
#[derive(Debug)]
struct InputList {
    shard: ShardId,
    inputs: Vec<ShardInput>,
    open: Option<OpenBatch>,
}

/// A batch that publishes can still be appended to.
#[derive(Debug)]
struct OpenBatch {
    kind: BatchKind,
    commands: Vec<u8>,
    linked: Vec<SharedMessage>,
    /// Size of the messages in `linked`.
    linked_bytes: usize,
    queue_bytes: usize,
    count: u32,
    receipts: Vec<Receipt>,
    copies: Vec<QueueId>,
}

impl OpenBatch {
    /// See [`PublishBatch::size`].
    fn size(&self) -> usize {
        self.commands.len() + self.linked_bytes + self.queue_bytes
    }

    /// Appends the finished batch to `inputs`.
    #[inline(never)]
    fn close(mut self, inputs: &mut Vec<ShardInput>) {
        if self.commands.len() < self.commands.capacity() / 2 {
            // Transient messages keep the buffer alive, so it must not be much larger than its
            // content.
            self.commands.shrink_to_fit();
        }
        inputs.push(ShardInput::Publish(PublishBatch {
            logged: self.kind == BatchKind::Logged,
            commands: Bytes::from(self.commands),
            linked: self.linked,
            queue_bytes: self.queue_bytes,
            count: self.count,
            receipts: self.receipts,
            copies: self.copies,
        }));
    }
}

/// Returns the kind of batch for a publish to a queue.
#[inline]
pub(crate) fn batch_kind(logging: Logging, persistent: bool) -> BatchKind {
    match logging {
        Logging::Nothing => BatchKind::Transient,
        Logging::Persistent if !persistent => BatchKind::BehindLogged,
        Logging::Persistent | Logging::Everything => BatchKind::Logged,
    }
}

/// Groups `routes` by batch kind, with the queues of each group.
#[inline]
pub(crate) fn split_into_batches(
    routes: &[Route],
    persistent: bool,
) -> impl Iterator<Item = (BatchKind, impl Iterator<Item = QueueId>)> {
    BatchKind::ALL.into_iter().filter_map(move |kind| {
        let queues = routes
            .iter()
            .filter(move |route| batch_kind(route.logging, persistent) == kind);
        let has_queues = queues.clone().next().is_some();
        has_queues.then(|| (kind, queues.map(|route| route.queue)))
    })
}

/// Parts of a message before they are encoded. Pass it by reference: it has over 200 bytes, and
/// copies of it are a measurable part of a publish.
#[derive(Debug, Clone)]
pub(crate) struct Parts<'a> {
    head: PublishHead<'a>,
    pub(crate) exchange: &'a [u8],
    pub(crate) routing_key: &'a [u8],
    pub(crate) header: &'a [u8],
    pub(crate) body: &'a [u8],
}

impl<'a> Parts<'a> {
    #[inline]
    pub(crate) fn new(
        exchange: &'a [u8],
        routing_key: &'a [u8],
        header: &'a [u8],
        body: &'a [u8],
        attributes: Attributes<'a>,
    ) -> Self {
        debug_assert!(exchange.len() <= u8::MAX.into() && routing_key.len() <= u16::MAX.into());
        debug_assert!(str::from_utf8(exchange).is_ok(), "a replay would reject it");
        let head = PublishHead {
            // The casts are lossless: names come from short strings or stored messages, and the
            // header and body are bounded by frame-max and the maximum message size.
            exchange_len: exchange.len() as u8,
            routing_key_len: routing_key.len() as u16,
            header_len: header.len() as u32,
            body_len: body.len() as u32,
            attributes,
        };
        Self {
            head,
            exchange,
            routing_key,
            header,
            body,
        }
    }

    pub(crate) fn attributes(&self) -> &Attributes<'a> {
        &self.head.attributes
    }

    /// Total length in bytes without the attributes.
    pub(crate) fn len(&self) -> usize {
        self.exchange.len() + self.routing_key.len() + self.header.len() + self.body.len()
    }

    /// Appends a publish command addressed to `queues`.
    #[inline]
    pub(crate) fn encode(&self, queues: impl Iterator<Item = QueueId>, out: &mut Vec<u8>) {
        self.head.encode(queues, out);
        out.extend_from_slice(self.exchange);
        out.extend_from_slice(self.routing_key);
        out.extend_from_slice(self.header);
        out.extend_from_slice(self.body);
    }

    /// Copies the parts into a message that doesn't go to a queue.
    pub(crate) fn to_message(&self) -> Message {
        let mut command = Vec::with_capacity(self.len() + COMMAND_OVERHEAD);
        self.encode(core::iter::empty(), &mut command);
        Message::from_publish(Bytes::from(command)).expect("the command was just encoded")
    }
}

/// A message ready to be added to the publish batch of each target shard.
#[derive(Debug)]
pub(crate) struct Payload<'a> {
    parts: &'a Parts<'a>,
    /// Set if the shards get links instead of copies.
    shared: Option<SharedMessage>,
    /// See [`bytes_per_queue`].
    bytes_per_queue: usize,
}

/// Returns whether a message of `len` bytes routed to `queues` queues is stored once and linked,
/// rather than copied to each shard.
pub(crate) fn is_shared(len: usize, queues: usize) -> bool {
    queues > 1 && len + queues * size_of::<QueueId>() > COPIED_MESSAGE_BYTES
}

/// Estimates the memory that a message will need in each of its `queues` target queues.
///
/// Fan-out to thousands of queues can turn a few bytes from a client into megabytes, so every limit
/// on in-flight messages includes this overhead. With a single target queue, the message's own size
/// is a good enough estimate.
pub(crate) fn bytes_per_queue(priority: Option<u8>, queues: usize) -> usize {
    match priority {
        _ if queues < 2 => 0,
        Some(_) => PRIORITY_BYTES,
        None => SLOT_BYTES,
    }
}

impl ShardInputs {
    /// Prepares a message routed to `queues` queues in total. Pass the result to [`Self::publish`]
    /// for each target shard.
    #[inline]
    pub(crate) fn payload<'a>(&mut self, parts: &'a Parts<'a>, queues: usize) -> Payload<'a> {
        let shared = if is_shared(parts.len(), queues) {
            self.share(parts)
        } else {
            None
        };
        Payload {
            parts,
            shared,
            bytes_per_queue: bytes_per_queue(parts.attributes().priority, queues),
        }
    }

    #[inline(never)]
    fn share(&mut self, parts: &Parts<'_>) -> Option<SharedMessage> {
        // The publish number goes in the links, not in the stored message.
        let mut parts = parts.clone();
        parts.head.attributes.number = None;
        let mut command = Vec::with_capacity(parts.len() + COMMAND_OVERHEAD);
        parts.encode(core::iter::empty(), &mut command);
        add_checksum(&mut command, 0);
        self.publish_bytes += command.len();
        SharedMessage::new(Bytes::from(command)).ok()
    }

    /// Takes the inputs for one shard, in order. Returns `None` if there are no more.
    pub(crate) fn take_next(&mut self) -> Option<(ShardId, Vec<ShardInput>)> {
        let next = self.lists.pop();
        if self.lists.is_empty() {
            self.publish_bytes = 0;
        }
        next.map(InputList::finish)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lists.is_empty()
    }

    /// Returns the size of the publishes not yet taken (see [`PublishBatch::size`]).
    #[inline]
    pub(crate) fn publish_bytes(&self) -> usize {
        self.publish_bytes
    }

    /// Hints that `bytes` of publishes are coming, so that batches can be preallocated.
    pub(crate) fn reserve(&mut self, bytes: usize) {
        self.expected = bytes;
    }

    pub(crate) fn send(&mut self, shard: ShardId, input: ShardInput) {
        let list = self.list(shard);
        list.close_batch();
        list.inputs.push(input);
    }

    /// Adds a publish to `queues` of `shard`.
    #[inline(always)]
    pub(crate) fn publish(
        &mut self,
        shard: ShardId,
        kind: BatchKind,
        queues: impl Iterator<Item = QueueId>,
        payload: &Payload<'_>,
        receipt: Option<Receipt>,
    ) {
        let capacity = self.last_batch_len.min(self.expected);
        let batch = self.list(shard).batch(kind, capacity);
        let len_before = batch.commands.len();
        let Payload { parts, shared, .. } = payload;
        let mut queue_bytes = 0;
        // The encoder consumes the iterator, so count the queues as it goes.
        let queues = queues.inspect(|_| queue_bytes += payload.bytes_per_queue);
        if let Some(shared) = shared {
            shared.encode_link(*parts.attributes(), queues, &mut batch.commands);
            batch.linked.push(shared.clone());
            batch.linked_bytes += shared.size();
        } else {
            if parts.len() > PUBLISH_BATCH_BYTES {
                // Reserve up front, or appending the trailer would double the buffer.
                batch.commands.reserve(parts.len() + COMMAND_OVERHEAD);
            }
            parts.encode(queues, &mut batch.commands);
            if kind == BatchKind::Logged {
                add_checksum(&mut batch.commands, len_before);
            }
        }
        batch.count += 1;
        batch.queue_bytes += queue_bytes;
        let len = batch.commands.len();
        if let Some(receipt) = receipt.map(|receipt| Receipt {
            index: batch.count - 1,
            ..receipt
        }) && !batch
            .receipts
            .last_mut()
            .is_some_and(|last| last.extend(receipt))
        {
            batch.receipts.push(receipt);
        }
        self.publish_bytes += len - len_before + queue_bytes;
        self.last_batch_len = len;
    }

    /// Records which of `routes` lead to subscribers' queues, in the batch that received the last
    /// publish for `shard`.
    #[cold]
    pub(crate) fn mark_copies(&mut self, shard: ShardId, routes: &[Route]) {
        let Some(batch) = &mut self.list(shard).open else {
            return;
        };
        for route in routes.iter().filter(|route| route.is_copy) {
            if let Err(at) = batch.copies.binary_search(&route.queue) {
                batch.copies.insert(at, route.queue);
            }
        }
    }

    /// Adds a settlement, merging it into the previous input where possible.
    pub(crate) fn settle(
        &mut self,
        shard: ShardId,
        queue: QueueId,
        holder: ChannelKey,
        range: PositionRange,
        settlement: Settlement,
    ) {
        let list = self.list(shard);
        list.close_batch();
        match list.inputs.last_mut() {
            Some(ShardInput::Settle {
                queue: last,
                holder: whose,
                ranges,
                settlement: same,
            }) if (*last, *whose, *same) == (queue, holder, settlement) => {
                match ranges.last_mut() {
                    Some(last) if last.first + last.len == range.first => last.len += range.len,
                    _ => ranges.push(range),
                }
            }
            _ => list.inputs.push(ShardInput::Settle {
                queue,
                holder,
                ranges: Vec::from([range]),
                settlement,
            }),
        }
    }

    /// Appends the inputs of `other`.
    pub(crate) fn absorb(&mut self, other: Self) {
        self.publish_bytes += other.publish_bytes;
        for list in other.lists {
            let (shard, inputs) = list.finish();
            let list = self.list(shard);
            list.close_batch();
            list.inputs.extend(inputs);
        }
    }

    #[inline]
    fn list(&mut self, shard: ShardId) -> &mut InputList {
        if self
            .lists
            .get(self.last)
            .is_none_or(|list| list.shard != shard)
        {
            self.last = self.find_or_add_list(shard);
        }
        &mut self.lists[self.last]
    }

    #[inline(never)]
    fn find_or_add_list(&mut self, shard: ShardId) -> usize {
        if let Some(index) = self.lists.iter().position(|list| list.shard == shard) {
            return index;
        }
        self.lists.push(InputList {
            shard,
            inputs: Vec::new(),
            open: None,
        });
        self.lists.len() - 1
    }
}

impl InputList {
    /// Returns the open batch, or a new one if the kind differs or the batch is full.
    #[inline(always)]
    fn batch(&mut self, kind: BatchKind, capacity: usize) -> &mut OpenBatch {
        if self
            .open
            .as_ref()
            .is_some_and(|batch| batch.kind != kind || batch.size() >= PUBLISH_BATCH_BYTES)
        {
            self.close_batch();
        }
        self.open.get_or_insert_with(|| OpenBatch {
            kind,
            commands: Vec::with_capacity(capacity),
            linked: Vec::new(),
            linked_bytes: 0,
            queue_bytes: 0,
            count: 0,
            receipts: Vec::new(),
            copies: Vec::new(),
        })
    }

    #[inline]
    fn close_batch(&mut self) {
        if let Some(batch) = self.open.take() {
            batch.close(&mut self.inputs);
        }
    }

    fn finish(mut self) -> (ShardId, Vec<ShardInput>) {
        self.close_batch();
        (self.shard, self.inputs)
    }
}
