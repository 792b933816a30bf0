//! Encoding and decoding of the publish command and its message attributes.

use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;

use super::trailer::{TRAILER_LEN, Trailer};
use super::{EntryError, Extensions, PUBLISH, take, take_u32, take_u64};
use crate::encoding::{bit_if, put_varint, take_varint};
use crate::identity::QueueId;
use crate::location::{Location, Place};

/// Offset of the `flags` byte.
const FLAGS_AT: usize = 1;

/// Offset of the byte that flags which attributes are present.
const ATTRIBUTES_AT: usize = 2;

const HAS_TRAILER: u8 = 1;
const HAS_EXTENSIONS: u8 = 1 << 1;
const IS_LINK: u8 = 1 << 2;

/// Encoded size of a link's location in bytes.
const LINK_LEN: usize = 12;

/// Identifies a publish so that the shard can detect retries of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PublishNumber {
    /// Publisher id, derived from the virtual host and a random id chosen by the client.
    pub publisher: u128,
    /// Sequence number of the publish: at least 1 and strictly increasing.
    pub number: u64,
}

impl PublishNumber {
    const LEN: usize = 24;

    /// Returns the id of a publisher. The upper half is a hash of its virtual host, and the lower half
    /// comes from the random id that the client has chosen.
    pub fn publisher(vhost: &str, chosen: u128) -> u128 {
        // 64-bit FNV-1a. These ids are persisted in the log, so the hash must never change.
        let vhost = vhost.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        });
        u128::from(vhost) << 64 | u128::from(chosen as u64 ^ (chosen >> 64) as u64)
    }

    /// Returns a command that makes a shard forget every publisher in `publisher`'s virtual host.
    /// It is encoded as a publish with number 0 and no queues.
    pub fn forget_vhost(publisher: u128) -> Bytes {
        let number = Self {
            publisher,
            number: 0,
        };
        let head = PublishHead {
            exchange_len: 0,
            routing_key_len: 0,
            header_len: 0,
            body_len: 0,
            attributes: Attributes {
                number: Some(number),
                ..Attributes::default()
            },
        };
        let mut command = Vec::new();
        head.encode(core::iter::empty(), &mut command);
        add_checksum(&mut command, 0);
        Bytes::from(command)
    }

    pub(super) fn encode(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.publisher.to_le_bytes());
        out.extend_from_slice(&self.number.to_le_bytes());
    }

    #[inline]
    pub(super) fn decode(bytes: &mut &[u8]) -> Result<Self, EntryError> {
        Ok(Self {
            publisher: take(bytes).map(u128::from_le_bytes)?,
            number: take_u64(bytes)?,
        })
    }
}

/// The properties and headers that queues act on, extracted up front so that queues don't have to
/// decode the content header.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Attributes<'a> {
    /// Property `expiration`, in milliseconds.
    pub expiration: Option<u64>,
    /// Property `priority`. Its default depends on the queue type.
    pub priority: Option<u8>,
    /// Hash of the header `x-deduplication-header`.
    pub deduplication: Option<u128>,
    /// Header `x-delay`, in milliseconds.
    pub delay: Option<u64>,
    /// Header `x-stream-filter-value`, at most 255 bytes.
    pub filter: Option<&'a [u8]>,
    /// Whether the broker dead-lettered the message and wrote its `x-death` header. As in RabbitMQ
    /// 4.0 and later, an `x-death` header set by a client is ignored.
    pub dead_letter: bool,
    /// Base-2 logarithm of the number of copies that dead-lettering has made since a client last
    /// published or rejected the message. See [`crate::limits::DEAD_LETTER_DOUBLINGS`].
    pub doublings: u8,
    /// Set if the publisher wants retries to be deduplicated. Used by the shard, not by queues.
    pub number: Option<PublishNumber>,
    /// Extra data that queues store without interpreting.
    pub extensions: Extensions<'a>,
}

const HAS_EXPIRATION: u8 = 1;
const HAS_PRIORITY: u8 = 1 << 1;
const HAS_DEDUPLICATION: u8 = 1 << 2;
const HAS_DELAY: u8 = 1 << 3;
const HAS_FILTER: u8 = 1 << 4;
const IS_DEAD_LETTER: u8 = 1 << 5;
const HAS_DOUBLINGS: u8 = 1 << 6;
const HAS_NUMBER: u8 = 1 << 7;

impl<'a> Attributes<'a> {
    /// Returns a bitmask of the attributes that are present.
    #[inline]
    fn flags(&self) -> u8 {
        bit_if(HAS_EXPIRATION, self.expiration.is_some())
            | bit_if(HAS_PRIORITY, self.priority.is_some())
            | bit_if(HAS_DEDUPLICATION, self.deduplication.is_some())
            | bit_if(HAS_DELAY, self.delay.is_some())
            | bit_if(HAS_FILTER, self.filter.is_some())
            | bit_if(IS_DEAD_LETTER, self.dead_letter)
            | bit_if(HAS_DOUBLINGS, self.doublings > 0)
            | bit_if(HAS_NUMBER, self.number.is_some())
    }

    fn encode(&self, out: &mut Vec<u8>) {
        if let Some(millis) = self.expiration {
            out.extend_from_slice(&millis.to_le_bytes());
        }
        out.extend(self.priority);
        if let Some(key) = self.deduplication {
            out.extend_from_slice(&key.to_le_bytes());
        }
        if let Some(millis) = self.delay {
            out.extend_from_slice(&millis.to_le_bytes());
        }
        if let Some(filter) = self.filter {
            let filter = &filter[..filter.len().min(255)];
            out.push(filter.len() as u8);
            out.extend_from_slice(filter);
        }
        if self.doublings > 0 {
            out.push(self.doublings);
        }
        // The number is last, so that the shard finds it without decoding the other attributes.
        if let Some(number) = self.number {
            number.encode(out);
        }
    }

    /// Decodes the attributes selected by `flags` and advances `bytes` past them. Does not decode
    /// the extensions that follow.
    #[inline]
    fn decode(flags: u8, bytes: &mut &'a [u8]) -> Result<Self, EntryError> {
        let has = |bit: u8| flags & bit != 0;
        Ok(Self {
            expiration: has(HAS_EXPIRATION).then(|| take_u64(bytes)).transpose()?,
            priority: has(HAS_PRIORITY)
                .then(|| take(bytes).map(|[priority]| priority))
                .transpose()?,
            deduplication: has(HAS_DEDUPLICATION)
                .then(|| take(bytes).map(u128::from_le_bytes))
                .transpose()?,
            delay: has(HAS_DELAY).then(|| take_u64(bytes)).transpose()?,
            filter: has(HAS_FILTER).then(|| take_filter(bytes)).transpose()?,
            dead_letter: has(IS_DEAD_LETTER),
            doublings: if has(HAS_DOUBLINGS) {
                take(bytes).map(|[doublings]| doublings)?
            } else {
                0
            },
            number: has(HAS_NUMBER)
                .then(|| PublishNumber::decode(bytes))
                .transpose()?,
            extensions: Extensions::default(),
        })
    }
}

fn take_filter<'a>(bytes: &mut &'a [u8]) -> Result<&'a [u8], EntryError> {
    let [len] = take(bytes)?;
    let (filter, rest) = bytes
        .split_at_checked(len.into())
        .ok_or(EntryError::Truncated)?;
    *bytes = rest;
    Ok(filter)
}

/// Head of a publish command. The exchange name, routing key, header and body follow it in this
/// order.
#[derive(Debug, Clone, Copy)]
pub struct PublishHead<'a> {
    /// Length of the exchange name in bytes.
    pub exchange_len: u8,
    /// Length of the routing key in bytes.
    pub routing_key_len: u16,
    /// Length of the content header payload in bytes.
    pub header_len: u32,
    /// Length of the body in bytes.
    pub body_len: u32,
    /// The attributes that the target queues need.
    pub attributes: Attributes<'a>,
}

impl PublishHead<'_> {
    /// Appends the head of a publish addressed to `queues`.
    #[inline(always)]
    pub fn encode(&self, queues: impl Iterator<Item = QueueId>, out: &mut Vec<u8>) {
        let extensions = self.attributes.extensions;
        let attribute_flags = self.attributes.flags();
        out.extend_from_slice(&[
            PUBLISH,
            bit_if(HAS_EXTENSIONS, !extensions.is_empty()),
            attribute_flags,
            self.exchange_len,
        ]);
        put_varint(self.routing_key_len.into(), out);
        put_varint(self.header_len.into(), out);
        put_varint(self.body_len.into(), out);
        encode_queues(queues, out);
        if attribute_flags != 0 {
            self.attributes.encode(out);
        }
        if !extensions.is_empty() {
            extensions.encode(out);
        }
    }
}

/// Appends the number of `queues`, and their ids.
#[inline]
fn encode_queues(queues: impl Iterator<Item = QueueId>, out: &mut Vec<u8>) {
    let count_at = out.len();
    out.push(0);
    let mut count = 0;
    for queue in queues {
        out.extend_from_slice(&queue.0.to_le_bytes());
        count += 1;
    }
    if count < 0x80 {
        out[count_at] = count as u8;
    } else {
        let mut varint = Vec::new();
        put_varint(count, &mut varint);
        out.splice(count_at..=count_at, varint);
    }
}

/// Appends a checksum trailer to the publish command in `out[start..]`. Logged messages need their
/// own checksum because they are read individually, whereas a record's checksum covers the whole
/// record.
pub fn add_checksum(out: &mut Vec<u8>, start: usize) {
    out[start + FLAGS_AT] |= HAS_TRAILER;
    let trailer = Trailer::of(&out[start..]);
    out.extend_from_slice(&trailer.encode());
}

/// A publish that refers to a message stored elsewhere in the message log, possibly by another
/// shard.
#[derive(Debug, Clone, Copy)]
pub struct Link<'a> {
    /// Location of the publish command that contains the message.
    pub stored: Location,
    /// Length of the stored message's body in bytes.
    pub body_len: u32,
    /// The attributes that the target queues need. Extensions come from the stored message instead.
    pub attributes: Attributes<'a>,
}

impl Link<'_> {
    /// Appends the whole command for `queues`, with its trailer.
    pub fn encode(&self, queues: impl Iterator<Item = QueueId>, out: &mut Vec<u8>) {
        let start = out.len();
        let head = PublishHead {
            exchange_len: 0,
            routing_key_len: 0,
            header_len: 0,
            body_len: self.body_len,
            attributes: Attributes {
                extensions: Extensions::default(),
                ..self.attributes
            },
        };
        head.encode(queues, out);
        out[start + FLAGS_AT] |= IS_LINK;
        put_link(self.stored, out);
        add_checksum(out, start);
    }
}

fn put_link(stored: Location, out: &mut Vec<u8>) {
    for field in [stored.segment, stored.offset, stored.len] {
        out.extend_from_slice(&field.to_le_bytes());
    }
}

/// Decodes the location in a link to a message with a body of `body_len` bytes.
fn take_link(bytes: &mut &[u8], body_len: u32) -> Result<Location, EntryError> {
    let stored = Location {
        segment: take_u32(bytes)?,
        offset: take_u32(bytes)?,
        len: take_u32(bytes)?,
    };
    if stored.len <= body_len || stored.offset.checked_add(stored.len).is_none() {
        return Err(EntryError::Message);
    }
    Ok(stored)
}

#[inline(always)]
fn take_len(bytes: &mut &[u8]) -> Result<u32, EntryError> {
    // Each message has four lengths, and nearly all of them fit into one or two bytes.
    let (len, rest) = match *bytes {
        [len @ ..0x80, rest @ ..] => (u32::from(*len), rest),
        [low, high @ ..0x80, rest @ ..] => (u32::from(low & 0x7f) | u32::from(*high) << 7, rest),
        _ => split_long_len(bytes)?,
    };
    *bytes = rest;
    Ok(len)
}

#[cold]
fn split_long_len(mut bytes: &[u8]) -> Result<(u32, &[u8]), EntryError> {
    let len = take_varint(&mut bytes).ok_or(EntryError::Truncated)?;
    let len = u32::try_from(len).map_err(|_| EntryError::Message)?;
    Ok((len, bytes))
}

/// Returns the bytes after the attributes selected by `flags`.
#[inline(never)]
fn after_attributes(flags: u8, mut bytes: &[u8]) -> Result<&[u8], EntryError> {
    Attributes::decode(flags, &mut bytes)?;
    Ok(bytes)
}

/// Returns the bytes after the extensions.
#[inline(never)]
fn after_extensions(mut bytes: &[u8]) -> Result<&[u8], EntryError> {
    Extensions::decode(&mut bytes).ok_or(EntryError::Truncated)?;
    Ok(bytes)
}

/// Returns the bytes after a link to a message with a body of `body_len` bytes.
#[inline(never)]
fn after_link(mut bytes: &[u8], body_len: u32) -> Result<&[u8], EntryError> {
    take_link(&mut bytes, body_len)?;
    Ok(bytes)
}

/// Advances `bytes` by `len`.
#[inline]
fn skip(bytes: &mut &[u8], len: u64) -> Result<(), EntryError> {
    let len = usize::try_from(len).map_err(|_| EntryError::Truncated)?;
    *bytes = bytes.get(len..).ok_or(EntryError::Truncated)?;
    Ok(())
}

/// A borrowed view of an encoded publish command whose lengths have been validated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Publish<'a> {
    /// The whole command.
    bytes: &'a [u8],
    /// Offset at which the attributes end and the message or link begins.
    message_start: usize,
    queue_count: u32,
    /// Offset of the first queue in the command.
    queues_start: u8,
    pub(crate) exchange_len: u8,
    pub(crate) routing_key_len: u16,
    pub(crate) header_len: u32,
    /// Length of the body in bytes. For a link, this is the stored message's body.
    pub body_len: u32,
}

impl<'a> Publish<'a> {
    /// Decodes the publish at the start of `bytes`.
    ///
    /// # Errors
    /// Returns an error if `bytes` starts with another command, is invalid or ends early.
    #[inline(always)]
    pub fn decode(bytes: &'a [u8]) -> Result<Self, EntryError> {
        // A persistent message is decoded three times on its way to a consumer. The optional parts
        // have functions of their own, which take `rest` by value so that it stays in registers.
        let mut rest = bytes;
        let [kind, flags, attributes, exchange_len] = take(&mut rest)?;
        if kind != PUBLISH {
            return Err(EntryError::Kind(kind));
        }
        let routing_key_len =
            u16::try_from(take_len(&mut rest)?).map_err(|_| EntryError::Message)?;
        let header_len = take_len(&mut rest)?;
        let body_len = take_len(&mut rest)?;
        let queue_count = take_len(&mut rest)?;
        // Fits in a `u8`: four bytes plus four varints take at most 44 bytes.
        let queues_start = (bytes.len() - rest.len()) as u8;
        skip(&mut rest, 4 * u64::from(queue_count))?;
        if attributes != 0 {
            rest = after_attributes(attributes, rest)?;
        }
        let message_start = bytes.len() - rest.len();
        let before_body =
            u64::from(exchange_len) + u64::from(routing_key_len) + u64::from(header_len);
        match flags & !HAS_TRAILER {
            0 => skip(&mut rest, before_body + u64::from(body_len))?,
            HAS_EXTENSIONS => {
                rest = after_extensions(rest)?;
                skip(&mut rest, before_body + u64::from(body_len))?;
            }
            IS_LINK if before_body == 0 => rest = after_link(rest, body_len)?,
            _ => return Err(EntryError::Message),
        }
        if flags & HAS_TRAILER != 0 {
            skip(&mut rest, TRAILER_LEN as u64)?;
        }
        Ok(Self {
            bytes: &bytes[..bytes.len() - rest.len()],
            message_start,
            queue_count,
            queues_start,
            exchange_len,
            routing_key_len,
            header_len,
            body_len,
        })
    }

    /// Extracts the content header payload from a prefix of a publish command, without verifying
    /// the checksum. Returns `None` if the prefix doesn't contain the whole header.
    pub fn header_in(start: &'a [u8]) -> Option<&'a [u8]> {
        let mut rest = start;
        let [kind, flags, attributes, exchange_len] = take(&mut rest).ok()?;
        if kind != PUBLISH {
            return None;
        }
        let routing_key_len = take_len(&mut rest).ok()?;
        let header_len = take_len(&mut rest).ok()?;
        let _body_len = take_len(&mut rest).ok()?;
        let queue_count = take_len(&mut rest).ok()?;
        skip(&mut rest, 4 * u64::from(queue_count)).ok()?;
        Attributes::decode(attributes, &mut rest).ok()?;
        if flags & HAS_EXTENSIONS != 0 {
            Extensions::decode(&mut rest)?;
        }
        skip(
            &mut rest,
            u64::from(exchange_len) + u64::from(routing_key_len),
        )
        .ok()?;
        rest.get(..header_len as usize)
    }

    /// Length of the command in bytes.
    #[expect(clippy::len_without_is_empty, reason = "a command is never empty")]
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Target queues in this shard.
    pub fn queues(&self) -> impl ExactSizeIterator<Item = QueueId> + use<'a> {
        let (queues, _) = self.bytes[usize::from(self.queues_start)..self.queues_end()].as_chunks();
        queues
            .iter()
            .map(|queue| QueueId(u32::from_le_bytes(*queue)))
    }

    /// Returns true if the message has no attributes that a queue evaluates.
    pub fn is_plain(&self) -> bool {
        self.bytes[ATTRIBUTES_AT] & !HAS_NUMBER == 0
    }

    /// Returns true if [`Self::number`] returns a number.
    pub fn is_numbered(&self) -> bool {
        self.bytes[ATTRIBUTES_AT] & HAS_NUMBER != 0
    }

    /// See [`Attributes::number`].
    pub fn number(&self) -> Option<PublishNumber> {
        if !self.is_numbered() {
            return None;
        }
        let start = self.message_start - PublishNumber::LEN;
        PublishNumber::decode(&mut &self.bytes[start..]).ok()
    }

    /// Returns the time at which the log received the message, in milliseconds since the Unix epoch. Returns 0 for a
    /// command that is not from the log.
    pub fn arrival_ms(&self) -> u64 {
        self.trailer().map_or(0, |trailer| trailer.arrival_ms)
    }

    /// Verifies that the command was written at `at` and hasn't changed since the publisher's
    /// session encoded it.
    ///
    /// # Errors
    /// The checksum is missing or does not match.
    pub fn check_at(&self, at: impl Into<Place>) -> Result<(), EntryError> {
        let trailer = self.trailer().ok_or(EntryError::Checksum)?;
        self.check_with(trailer.without_place(at.into()))
    }

    /// Verifies a command that hasn't been written to the log. The checksum is optional here.
    pub(crate) fn check_unplaced(&self) -> Result<(), EntryError> {
        self.trailer()
            .map_or(Ok(()), |trailer| self.check_with(trailer))
    }

    fn check_with(&self, trailer: Trailer) -> Result<(), EntryError> {
        if trailer.matches(&self.bytes[..self.message_end()]) {
            Ok(())
        } else {
            Err(EntryError::Checksum)
        }
    }

    pub(super) fn trailer(&self) -> Option<Trailer> {
        if !self.has_flag(HAS_TRAILER) {
            return None;
        }
        self.bytes.last_chunk().copied().map(Trailer::decode)
    }

    /// Returns the location of the command that contains the message, if this one is a [`Link`].
    #[inline]
    pub fn link(&self) -> Option<Location> {
        if !self.has_flag(IS_LINK) {
            return None;
        }
        take_link(
            &mut &self.bytes[self.message_start..][..LINK_LEN],
            self.body_len,
        )
        .ok()
    }

    /// Appends a copy of this link that points to `stored`.
    pub(super) fn encode_link_to(&self, stored: Location, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(&self.bytes[..self.message_start]);
        put_link(stored, out);
        add_checksum(out, start);
    }

    /// Returns true if [`Self::message`] begins with extensions.
    #[inline]
    pub(crate) fn has_extensions(&self) -> bool {
        self.has_flag(HAS_EXTENSIONS)
    }

    fn has_flag(&self, flag: u8) -> bool {
        self.bytes[FLAGS_AT] & flag != 0
    }

    fn queues_end(&self) -> usize {
        usize::from(self.queues_start) + 4 * self.queue_count as usize
    }

    fn message_end(&self) -> usize {
        if self.has_flag(HAS_TRAILER) {
            self.bytes.len() - TRAILER_LEN
        } else {
            self.bytes.len()
        }
    }

    /// Returns the target queue if there is exactly one.
    #[inline]
    pub fn only_queue(&self) -> Option<QueueId> {
        let mut queues = self.queues();
        let first = queues.next()?;
        if queues.len() > 0 {
            return None;
        }
        Some(first)
    }

    /// Returns the range of the command that contains extensions, exchange name, routing key, content
    /// header and body.
    #[inline]
    pub(crate) fn message(&self) -> Range<usize> {
        self.message_start..self.message_end()
    }

    /// Returns the message's routing key and content header payload, or `None` for a [`Link`].
    pub fn routing_key_and_header(&self) -> Option<(&'a [u8], &'a [u8])> {
        if self.has_flag(IS_LINK) {
            return None;
        }
        let mut message = &self.bytes[self.message()];
        if self.has_extensions() {
            Extensions::decode(&mut message);
        }
        let after_exchange = &message[usize::from(self.exchange_len)..];
        let (routing_key, rest) = after_exchange.split_at(self.routing_key_len.into());
        Some((routing_key, &rest[..self.header_len as usize]))
    }

    /// Decodes the attributes on demand. Few messages have any, so they aren't cached.
    pub fn attributes(&self) -> Attributes<'a> {
        let mut bytes = &self.bytes[self.queues_end()..];
        // `decode` has checked the attributes and the extensions.
        let mut attributes =
            Attributes::decode(self.bytes[ATTRIBUTES_AT], &mut bytes).unwrap_or_default();
        if self.has_extensions() {
            attributes.extensions = Extensions::decode(&mut bytes).unwrap_or_default();
        }
        attributes
    }

    /// Returns true for a dead letter.
    #[inline]
    pub(crate) fn is_dead_letter(&self) -> bool {
        self.bytes[ATTRIBUTES_AT] & IS_DEAD_LETTER != 0
    }

    /// See [`Attributes::doublings`].
    #[inline]
    pub(crate) fn doublings(&self) -> u8 {
        if self.bytes[ATTRIBUTES_AT] & HAS_DOUBLINGS == 0 {
            return 0;
        }
        self.attributes().doublings
    }

    /// Checks that the exchange name is UTF-8. Not needed for publishes that come straight from a
    /// session, which has already checked.
    pub fn check_exchange(&self) -> Result<(), EntryError> {
        let mut message = &self.bytes[self.message()];
        if self.has_extensions() {
            Extensions::decode(&mut message);
        }
        let exchange = &message[..usize::from(self.exchange_len)];
        if core::str::from_utf8(exchange).is_ok() {
            Ok(())
        } else {
            Err(EntryError::Message)
        }
    }
}
