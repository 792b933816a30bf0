//! The publish command and the attributes of its message.

use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;

use super::{EntryError, PUBLISH, take, take_u32, take_u64};
use crate::encoding::bit_if;
use crate::identity::QueueId;

const PUBLISH_HEADER_LEN: usize = 16;

/// Bytes of the checksum at the end of a logged publish.
const CHECKSUM_LEN: usize = 4;

/// Bit of the number of queues that marks a publish with a checksum.
const HAS_CHECKSUM: u32 = 1 << 31;

/// Offset of the byte with this bit.
const HAS_CHECKSUM_AT: usize = 7;

/// Offset of the byte that marks the attributes.
const ATTRIBUTES_AT: usize = 3;

/// Number by which a shard recognises a repeated publish.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PublishNumber {
    /// Hashes of the publisher's virtual host and of the random id that it has chosen.
    pub publisher: u128,
    /// Number of the publish, at least 1. Each publish has a higher number than the previous one.
    pub number: u64,
}

impl PublishNumber {
    const LEN: usize = 24;

    /// Returns the id of a publisher. The upper half is a hash of its virtual host, and the lower half
    /// comes from the random id that the client has chosen.
    pub(crate) fn publisher(vhost: &str, chosen: u128) -> u128 {
        // 64-bit FNV-1a. The log contains the ids, so the hash must not change.
        let vhost = vhost.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        });
        u128::from(vhost) << 64 | u128::from(chosen as u64 ^ (chosen >> 64) as u64)
    }

    /// Returns the command that makes a shard forget all publishers of the virtual host of `publisher`: a
    /// numbered publish without queues.
    pub(crate) fn forget_vhost(publisher: u128) -> Bytes {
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

    pub(super) fn decode(bytes: &mut &[u8]) -> Result<Self, EntryError> {
        Ok(Self {
            publisher: take(bytes).map(u128::from_le_bytes)?,
            number: take_u64(bytes)?,
        })
    }
}

/// Properties and headers that queues evaluate, so that no queue decodes the content header.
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
    /// Marks a dead letter, whose header `x-death` the broker wrote. The broker ignores an
    /// `x-death` header of a client, like RabbitMQ since 4.0.
    pub dead_letter: bool,
    /// Binary logarithm of the number of copies that dead-lettering has made of the message since a
    /// client rejected or published it. See [`crate::limits::DEAD_LETTER_DOUBLINGS`].
    pub doublings: u8,
    /// Number of the publish, if its publisher wants repeated publishes to be ignored. Only the
    /// shard evaluates it.
    pub number: Option<PublishNumber>,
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
    /// Bits of the attributes that are present.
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
        out.extend((self.doublings > 0).then_some(self.doublings));
        // The number is last, so that the shard finds it without decoding the other attributes.
        if let Some(number) = self.number {
            number.encode(out);
        }
    }

    /// Decodes the attributes that `flags` marks, and advances `bytes` past them.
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
    /// Bytes of the exchange name.
    pub exchange_len: u8,
    /// Bytes of the routing key.
    pub routing_key_len: u8,
    /// Bytes of the content header's payload.
    pub header_len: u32,
    /// Bytes of the body.
    pub body_len: u32,
    /// The attributes that the target queues need.
    pub attributes: Attributes<'a>,
}

impl PublishHead<'_> {
    /// Appends the head of a publish to `queues`.
    pub fn encode(&self, queues: impl Iterator<Item = QueueId>, out: &mut Vec<u8>) {
        out.extend_from_slice(&[
            PUBLISH,
            self.exchange_len,
            self.routing_key_len,
            self.attributes.flags(),
        ]);
        let count_at = out.len();
        out.extend_from_slice(&[0; 4]);
        out.extend_from_slice(&self.header_len.to_le_bytes());
        out.extend_from_slice(&self.body_len.to_le_bytes());
        let mut count = 0_u32;
        for queue in queues {
            out.extend_from_slice(&queue.0.to_le_bytes());
            count += 1;
        }
        out[count_at..count_at + 4].copy_from_slice(&count.to_le_bytes());
        self.attributes.encode(out);
    }
}

/// Adds a checksum to the publish command that begins at offset `start` of `out` and ends it. The
/// log needs it: a message can be read alone, while the checksum of a record covers all its
/// messages.
///
/// This is the CRC-32 of zlib. It differs from the CRC-32C of the records, so it can confirm that a
/// record was repaired correctly.
pub fn add_checksum(out: &mut Vec<u8>, start: usize) {
    out[start + HAS_CHECKSUM_AT] |= (HAS_CHECKSUM >> 24) as u8;
    let checksum = crc32fast::hash(&out[start..]);
    out.extend_from_slice(&checksum.to_le_bytes());
}

/// A publish command whose lengths have been checked. It borrows the encoded bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Publish<'a> {
    /// The whole command.
    bytes: &'a [u8],
    queue_count: usize,
    /// Offset of the exchange name in the command.
    message_start: usize,
    /// Offset of the end of the body in the command.
    message_end: usize,
    pub(crate) exchange_len: u8,
    pub(crate) routing_key_len: u8,
    pub(crate) header_len: u32,
}

impl<'a> Publish<'a> {
    /// Decodes the publish at the start of `bytes`.
    ///
    /// # Errors
    /// Returns an error if `bytes` starts with another command or ends early.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, EntryError> {
        let (head, rest) = bytes
            .split_first_chunk::<PUBLISH_HEADER_LEN>()
            .ok_or(EntryError::Truncated)?;
        let [
            kind,
            exchange_len,
            routing_key_len,
            flags,
            q0,
            q1,
            q2,
            q3,
            h0,
            h1,
            h2,
            h3,
            b0,
            b1,
            b2,
            b3,
        ] = *head;
        if kind != PUBLISH {
            return Err(EntryError::Kind(kind));
        }
        let count = u32::from_le_bytes([q0, q1, q2, q3]);
        let queue_count = count & !HAS_CHECKSUM;
        let checksum_len = if count == queue_count {
            0
        } else {
            CHECKSUM_LEN
        };
        let header_len = u32::from_le_bytes([h0, h1, h2, h3]);
        let body_len = u32::from_le_bytes([b0, b1, b2, b3]);
        let queues_len = 4 * u64::from(queue_count);
        if (rest.len() as u64) < queues_len {
            return Err(EntryError::Truncated);
        }
        let mut behind = &rest[queues_len as usize..];
        if flags != 0 {
            Attributes::decode(flags, &mut behind)?;
        }
        let message_start = bytes.len() - behind.len();
        let names = u64::from(exchange_len) + u64::from(routing_key_len);
        let len = names + u64::from(header_len) + u64::from(body_len);
        if (behind.len() as u64) < len + checksum_len as u64 {
            return Err(EntryError::Truncated);
        }
        let message_end = message_start + len as usize;
        let bytes = &bytes[..message_end + checksum_len];
        let queue_count = queue_count as usize;
        Ok(Self {
            bytes,
            queue_count,
            message_start,
            message_end,
            exchange_len,
            routing_key_len,
            header_len,
        })
    }

    /// Length of the command in bytes.
    #[expect(clippy::len_without_is_empty, reason = "a command is never empty")]
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Target queues in this shard.
    pub fn queues(&self) -> impl ExactSizeIterator<Item = QueueId> + use<'a> {
        let end = PUBLISH_HEADER_LEN + 4 * self.queue_count;
        let (queues, _) = self.bytes[PUBLISH_HEADER_LEN..end].as_chunks();
        queues
            .iter()
            .map(|queue| QueueId(u32::from_le_bytes(*queue)))
    }

    /// Returns true if the message has no attributes that a queue evaluates.
    pub(crate) fn is_plain(&self) -> bool {
        self.bytes[ATTRIBUTES_AT] & !HAS_NUMBER == 0
    }

    /// Returns true if [`Self::number`] returns a number.
    pub(crate) fn is_numbered(&self) -> bool {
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

    /// Checks that the command has not changed since its publisher's session encoded it. Commands
    /// that were not written to the log have no checksum.
    ///
    /// # Errors
    /// The checksum does not match.
    pub fn check(&self) -> Result<(), EntryError> {
        let (command, mut checksum) = self.bytes.split_at(self.message_end);
        if checksum.is_empty() || take_u32(&mut checksum)? == crc32fast::hash(command) {
            return Ok(());
        }
        Err(EntryError::Checksum)
    }

    /// Returns whether the command has a checksum.
    pub(crate) fn has_checksum(&self) -> bool {
        self.message_end < self.bytes.len()
    }

    /// Bytes of the command without the body.
    pub(crate) fn overhead(&self) -> u32 {
        let names = u32::from(self.exchange_len) + u32::from(self.routing_key_len);
        let checksum = self.bytes.len() - self.message_end;
        (self.message_start + checksum) as u32 + names + self.header_len
    }

    /// Returns the target queue if there is exactly one.
    pub(crate) fn only_queue(&self) -> Option<QueueId> {
        let mut queues = self.queues();
        queues.next().filter(|_| queues.len() == 0)
    }

    /// Returns the range of the command that contains exchange name, routing key, content header and
    /// body.
    pub(crate) fn message(&self) -> Range<usize> {
        self.message_start..self.message_end
    }

    /// Decodes the attributes. Few messages have any, so the command does not store them.
    pub fn attributes(&self) -> Attributes<'a> {
        let mut bytes = &self.bytes[PUBLISH_HEADER_LEN + 4 * self.queue_count..self.message_start];
        // `decode` has checked the attributes.
        Attributes::decode(self.bytes[ATTRIBUTES_AT], &mut bytes).unwrap_or_default()
    }

    /// Returns true for a dead letter.
    pub(crate) fn is_dead_letter(&self) -> bool {
        self.bytes[ATTRIBUTES_AT] & IS_DEAD_LETTER != 0
    }

    /// See [`Attributes::doublings`].
    pub(crate) fn doublings(&self) -> u8 {
        if self.bytes[ATTRIBUTES_AT] & HAS_DOUBLINGS == 0 {
            return 0;
        }
        self.attributes().doublings
    }

    /// Checks that the name of the exchange is UTF-8. Sessions have checked their own publishes.
    pub(crate) fn check_exchange(&self) -> Result<(), EntryError> {
        let exchange = &self.bytes[self.message()][..usize::from(self.exchange_len)];
        if core::str::from_utf8(exchange).is_ok() {
            Ok(())
        } else {
            Err(EntryError::Message)
        }
    }
}
