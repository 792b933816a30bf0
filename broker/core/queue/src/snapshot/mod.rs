//! Snapshots of a shard and their format.
//!
//! A snapshot contains the logged queues with their ready and unacknowledged logged messages. A
//! restart decodes the latest snapshot and replays later log entries. Compaction uses snapshots to
//! find live records.
//!
//! A snapshot omits settled messages, even if the settlement is not committed. A replay ignores
//! settlements of unknown messages.
//!
//! ```text
//! snapshot  version u8 | epoch varint | publishers | queues varint | queues × queue, ascending by id
//! publishers count varint | count × (id u128 | last number varint | time signed, minus the previous time
//!           | rejections varint | rejections × the last number minus the rejected one, varint)
//! queue     id varint, minus (previous id + 1) | flags u8 | next_sequence varint | redelivered_below varint
//!           | settings | deduplication | delays | claimants | key table | levels varint | levels × level, ascending by priority
//! deduplication count varint | count × (key u128, little-endian | time signed, minus the previous time)
//! delays    count varint | count × (sequence number varint, minus the previous one | end signed, minus the previous end)
//! claimants window varint | count varint | count × (token varint | for a claimant of an earlier epoch its window + 1, or 0, varint
//!           | token of its predecessor, or 0, varint | bound of the predecessor, if it has one, varint)
//! level     priority u8 | messages varint | messages × message, in order
//! message   flags u8 | fields | if there is a key table, the id of the message's key or 0, varint
//! ```
//!
//! The version is 5. Publishers are those of logged messages that number their publishes.
//!
//! Messages with sequence numbers below `redelivered_below` may have been delivered in an earlier
//! epoch. `deduplication` lists the deduplication keys of logged messages, oldest first. For a stream, the
//! format in `stream/snapshot.rs` replaces the levels.
//!
//! | Bit of the queue's flags | Meaning |
//! | --- | --- |
//! | 0 | The log contains an attach command of this epoch. |
//! | 1 | `settings` are present, encoded by [`QueueSettings`]. Otherwise all have default values. |
//! | 2 | `deduplication` is present. |
//! | 3 | `delays` are present: the ends of retry delays, ascending by sequence number. |
//! | 4 | `claimants` are present. |
//! | 5 | The `key table` of fairness keys or ordering keys is present, see `keys/saved.rs`. |
//!
//! A message is encoded relative to the previous message of its level. The fields whose bit is set
//! follow in this order:
//!
//! | Bit | Field | Encoding | Value if the bit is not set |
//! | --- | --- | --- | --- |
//! | 0 | sequence number | varint, the number of skipped ones | previous number + 1 |
//! | 1 | segment | signed difference | same |
//! | 2 | offset | signed, minus the end of the previous message | end of the previous message |
//! | 3 | length | signed difference | same |
//! | 5 | expiry time | signed difference | same |
//! | 7 | bytes that are not part of the body | signed difference | same |
//! | 6 | delivery count | varint | 0 |
//!
//! Bit 4 marks a publish command with several target queues; it has no field. The first message of
//! a level is relative to zeros.
//!
//! Signed numbers are varints with the sign in the lowest bit. Times are in milliseconds since the
//! Unix epoch; 0 means that the message does not expire.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::num::NonZeroU32;

use warren_model::command::{Predecessor, Reference, binary_for_version};
use warren_model::encoding::{
    bit_if, put_marked, put_signed, put_varint, take_marked, take_signed, take_varint,
};
use warren_model::{ClaimToken, Location, QueueId};

use super::claimants::{LoggedClaimant, LoggedClaimants};
use super::compaction::count_live;
use super::keys::{KeyId, KeyLabel, SavedKeys};
use super::publish_once::Publishers;
use super::retry_delays::LoggedDelays;
use super::store::{Extra, LoggedMessage, SharedStore};
use super::stream::{Messages, SharedStream};
use super::{QueueKind, QueueSettings};

const VERSION: u8 = 5;
const ATTACHED: u8 = 1;
const CONFIGURED: u8 = 1 << 1;
const DEDUPLICATION: u8 = 1 << 2;
const DELAYS: u8 = 1 << 3;
const CLAIMANTS: u8 = 1 << 4;
const KEY_TABLE: u8 = 1 << 5;

/// Limit of sequence numbers. The decoder rejects larger ones, so that additions cannot overflow.
const SEQUENCE_MAX: u64 = u64::MAX >> 1;

const SKIPS: u8 = 1;
const SEGMENT: u8 = 1 << 1;
const OFFSET: u8 = 1 << 2;
const LEN: u8 = 1 << 3;
const SHARED: u8 = 1 << 4;
const TIME: u8 = 1 << 5;
const COUNT: u8 = 1 << 6;
const OVERHEAD: u8 = 1 << 7;

/// A snapshot could not be decoded. Its checksum was valid, so either another version wrote it or the broker has a bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// Another version wrote the snapshot.
    #[error("snapshot has version {0}, this binary reads {VERSION}; run {binary}", binary = binary_for_version(*.0, VERSION))]
    Version(u8),
    /// The snapshot ends early, or a varint is too long.
    #[error("snapshot ends within a field")]
    Truncated,
    /// Bytes follow the last queue.
    #[error("snapshot has bytes after its last queue")]
    Trailing,
    /// A field has an invalid value.
    #[error("snapshot has an invalid value: {0}")]
    Invalid(&'static str),
}

/// A publish command in the log whose message is still in a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LiveRecord {
    /// Location of the publish command.
    pub location: Location,
    /// References from queues to the message, ascending. Contains at least one.
    pub references: Vec<Reference>,
}

/// The logged state of a shard between two entries. It shares memory with the shard, copy-on-write.
#[derive(Debug, Clone)]
pub struct Snapshot {
    pub(super) epoch: u64,
    /// Publishers of logged messages.
    pub(super) publishers: Publishers,
    pub(super) queues: Vec<QueueSnapshot>,
}

/// A queue in a snapshot.
#[derive(Debug, Clone)]
pub(super) struct QueueSnapshot {
    pub(super) id: QueueId,
    pub(super) attached: bool,
    pub(super) next_sequence: u64,
    pub(super) redelivered_below: u64,
    pub(super) settings: QueueSettings,
    /// Deduplication keys of logged messages with their times, oldest first.
    pub(super) keys: Vec<(u128, u64)>,
    /// Ends of retry delays by sequence number.
    pub(super) delays: LoggedDelays,
    pub(super) claimants: LoggedClaimants,
    /// The encoded table of a queue with a key index.
    pub(super) key_table: Option<Vec<u8>>,
    /// Messages by priority.
    pub(super) levels: Vec<(u8, SharedStore)>,
    /// Messages of a stream, which has no `levels`.
    pub(super) stream: Option<SharedStream>,
}

impl Snapshot {
    /// Returns the encoded snapshot. Encoding takes a few nanoseconds per message.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::from([VERSION]);
        put_varint(self.epoch, &mut out);
        self.publishers.encode(&mut out);
        put_varint(self.queues.len() as u64, &mut out);
        let mut least = 0;
        for queue in &self.queues {
            put_varint(u64::from(queue.id.0) - least, &mut out);
            least = u64::from(queue.id.0) + 1;
            queue.encode(&mut out);
        }
        out
    }

    /// Returns the bytes of live records by segment. A record that several queues reference counts
    /// once. For several shards, use [`live_bytes`](super::live_bytes).
    pub fn live(&self) -> BTreeMap<u32, u64> {
        count_live([self], 0)
    }

    /// Returns the live records in `segments`, in log order.
    pub fn live_records(&self, segments: &BTreeSet<u32>) -> Vec<LiveRecord> {
        let mut all = Vec::new();
        for queue in &self.queues {
            let wanted = queue
                .logged()
                .filter(|message| segments.contains(&message.location.segment));
            all.extend(wanted.map(|message| {
                (
                    message.location,
                    Reference {
                        queue: queue.id,
                        sequence: message.sequence,
                    },
                )
            }));
        }
        all.sort_unstable();
        let mut live_records: Vec<LiveRecord> = Vec::new();
        for (location, reference) in all {
            match live_records.last_mut() {
                Some(last) if last.location == location => last.references.push(reference),
                _ => live_records.push(LiveRecord {
                    location,
                    references: Vec::from([reference]),
                }),
            }
        }
        live_records
    }
}

impl QueueSnapshot {
    /// Logged messages of the queue, in order.
    pub(super) fn logged(&self) -> impl Iterator<Item = LoggedMessage> {
        self.levels
            .iter()
            .flat_map(|(_, messages)| messages.logged())
            .chain(self.stream.iter().flat_map(SharedStream::logged))
    }

    fn encode(&self, out: &mut Vec<u8>) {
        let plain = self.settings.is_plain();
        let has_claimants = self.claimants != LoggedClaimants::default();
        out.push(
            bit_if(ATTACHED, self.attached)
                | bit_if(CONFIGURED, !plain)
                | bit_if(DEDUPLICATION, !self.keys.is_empty())
                | bit_if(DELAYS, !self.delays.is_empty())
                | bit_if(CLAIMANTS, has_claimants)
                | bit_if(KEY_TABLE, self.key_table.is_some()),
        );
        put_varint(self.next_sequence, out);
        put_varint(self.redelivered_below, out);
        if !plain {
            self.settings.encode(out);
        }
        if !self.keys.is_empty() {
            self.encode_keys(out);
        }
        if !self.delays.is_empty() {
            self.encode_delays(out);
        }
        if has_claimants {
            self.encode_claimants(out);
        }
        if let Some(table) = &self.key_table {
            out.extend_from_slice(table);
        }
        if let Some(stream) = &self.stream {
            return stream.encode(out);
        }
        put_varint(self.levels.len() as u64, out);
        for (priority, messages) in &self.levels {
            out.push(*priority);
            put_varint(messages.logged().count() as u64, out);
            let mut base = DeltaBase::new(self.key_table.is_some());
            messages
                .logged()
                .for_each(|message| base.encode(message, out));
        }
    }

    fn encode_delays(&self, out: &mut Vec<u8>) {
        put_varint(self.delays.count(), out);
        let mut before = (0, 0);
        for (sequence, end) in self.delays.iter() {
            put_varint(sequence - before.0, out);
            put_signed(end.wrapping_sub(before.1) as i64, out);
            before = (sequence, end);
        }
    }

    fn encode_claimants(&self, out: &mut Vec<u8>) {
        put_varint(self.claimants.window, out);
        put_varint(self.claimants.all.len() as u64, out);
        for claimant in &self.claimants.all {
            put_varint(claimant.token.0, out);
            put_varint(claimant.lost_below.map_or(0, |below| below + 1), out);
            put_varint(claimant.predecessor.map_or(0, |it| it.token.0), out);
            if let Some(predecessor) = claimant.predecessor {
                put_varint(predecessor.below, out);
            }
        }
    }

    fn encode_keys(&self, out: &mut Vec<u8>) {
        put_varint(self.keys.len() as u64, out);
        let mut before = 0;
        for (key, time_ms) in &self.keys {
            out.extend_from_slice(&key.to_le_bytes());
            put_signed(time_ms.wrapping_sub(before) as i64, out);
            before = *time_ms;
        }
    }
}

/// Fields of the previous message, which the next message is encoded relative to.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct DeltaBase {
    sequence: u64,
    segment: u32,
    offset: u64,
    len: u32,
    time_ms: u64,
    overhead: u32,
    /// Set if each message is followed by its key.
    has_keys: bool,
}

impl DeltaBase {
    pub(super) fn new(has_keys: bool) -> Self {
        Self {
            has_keys,
            ..Self::default()
        }
    }

    pub(super) fn encode(&mut self, message: LoggedMessage, out: &mut Vec<u8>) {
        let LoggedMessage {
            sequence,
            location,
            body_len,
            shared,
            extra,
            key,
        } = message;
        let mark = out.len();
        out.push(if shared { SHARED } else { 0 });
        if sequence != self.sequence {
            out[mark] |= SKIPS;
            put_varint(sequence - self.sequence, out);
        }
        let segment = i64::from(location.segment) - i64::from(self.segment);
        let offset = i64::from(location.offset) - self.offset as i64;
        let len = i64::from(location.len) - i64::from(self.len);
        let time = extra.time_ms.wrapping_sub(self.time_ms) as i64;
        let overhead = i64::from(location.len - body_len) - i64::from(self.overhead);
        put_marked(segment, SEGMENT, mark, out);
        put_marked(offset, OFFSET, mark, out);
        put_marked(len, LEN, mark, out);
        put_marked(time, TIME, mark, out);
        put_marked(overhead, OVERHEAD, mark, out);
        if extra.count > 0 {
            out[mark] |= COUNT;
            put_varint(extra.count.into(), out);
        }
        if self.has_keys {
            put_varint(key.map_or(0, |key| key.0.get().into()), out);
        }
        self.set_previous(message);
    }

    pub(super) fn decode(&mut self, bytes: &mut &[u8]) -> Result<LoggedMessage, SnapshotError> {
        let mark = take_byte(bytes)?;
        let skipped = if mark & SKIPS == 0 {
            0
        } else {
            take_varint(bytes).ok_or(SnapshotError::Truncated)?
        };
        let sequence = self
            .sequence
            .checked_add(skipped)
            .filter(|sequence| *sequence < SEQUENCE_MAX);
        let segment = add_difference(self.segment.into(), take_difference(SEGMENT, mark, bytes)?)?;
        let offset = add_difference(self.offset, take_difference(OFFSET, mark, bytes)?)?;
        let len = add_difference(self.len.into(), take_difference(LEN, mark, bytes)?)?;
        let time_difference = take_difference(TIME, mark, bytes)?;
        let time_ms = self.time_ms.wrapping_add(time_difference as u64);
        let overhead = add_difference(
            self.overhead.into(),
            take_difference(OVERHEAD, mark, bytes)?,
        )?;
        let count = if mark & COUNT == 0 {
            0
        } else {
            take_varint(bytes).ok_or(SnapshotError::Truncated)?
        };
        let count = u32::try_from(count).map_err(|_| SnapshotError::Invalid("delivery count"))?;
        let key = if self.has_keys {
            take_varint(bytes).ok_or(SnapshotError::Truncated)?
        } else {
            0
        };
        let key = u32::try_from(key).map_err(|_| SnapshotError::Invalid("key"))?;
        let body_len = len.checked_sub(overhead);
        let message = LoggedMessage {
            sequence: sequence.ok_or(SnapshotError::Invalid("sequence number"))?,
            location: Location {
                segment,
                offset,
                len,
            },
            body_len: body_len.ok_or(SnapshotError::Invalid("body size"))?,
            shared: mark & SHARED != 0,
            extra: Extra { time_ms, count },
            key: NonZeroU32::new(key).map(KeyId),
        };
        self.set_previous(message);
        Ok(message)
    }

    fn set_previous(&mut self, message: LoggedMessage) {
        let LoggedMessage {
            location, extra, ..
        } = message;
        let sequence = message.sequence + 1;
        let offset = location.end();
        let time_ms = extra.time_ms;
        let overhead = location.len - message.body_len;
        *self = Self {
            sequence,
            segment: location.segment,
            offset,
            len: location.len,
            time_ms,
            overhead,
            has_keys: self.has_keys,
        };
    }
}

/// Decodes a snapshot queue by queue. The caller must decode the messages of each queue before the
/// next queue.
#[derive(Debug)]
pub(super) struct Reader<'a> {
    bytes: &'a [u8],
    epoch: u64,
    publishers: Publishers,
    queues: u64,
    /// Smallest valid id of the next queue.
    least: u64,
}

/// Fields of a queue before its messages.
#[derive(Debug)]
pub(super) struct QueueHead {
    pub(super) id: QueueId,
    pub(super) attached: bool,
    pub(super) next_sequence: u64,
    pub(super) redelivered_below: u64,
    pub(super) settings: QueueSettings,
    pub(super) keys: Vec<(u128, u64)>,
    pub(super) delays: LoggedDelays,
    pub(super) claimants: LoggedClaimants,
    key_table: Option<SavedKeys>,
    levels: u64,
}

impl<'a> Reader<'a> {
    pub(super) fn new(mut bytes: &'a [u8]) -> Result<Self, SnapshotError> {
        let version = take_byte(&mut bytes)?;
        if version != VERSION {
            return Err(SnapshotError::Version(version));
        }
        let epoch = take_varint(&mut bytes).ok_or(SnapshotError::Truncated)?;
        let publishers = Publishers::decode(&mut bytes).ok_or(SnapshotError::Truncated)?;
        let queues = take_varint(&mut bytes).ok_or(SnapshotError::Truncated)?;
        Ok(Self {
            bytes,
            epoch,
            publishers,
            queues,
            least: 0,
        })
    }

    pub(super) fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Takes the publishers of logged messages.
    pub(super) fn take_publishers(&mut self) -> Publishers {
        core::mem::take(&mut self.publishers)
    }

    /// Decodes the next queue. Returns `None` at the end of the snapshot.
    pub(super) fn queue(&mut self) -> Result<Option<QueueHead>, SnapshotError> {
        if self.queues == 0 {
            return if self.bytes.is_empty() {
                Ok(None)
            } else {
                Err(SnapshotError::Trailing)
            };
        }
        self.queues -= 1;
        let id = self
            .least
            .checked_add(self.number()?)
            .and_then(|id| u32::try_from(id).ok())
            .ok_or(SnapshotError::Invalid("queue id"))?;
        self.least = u64::from(id) + 1;
        let flags = take_byte(&mut self.bytes)?;
        let next_sequence = self.number()?;
        let redelivered_below = self.number()?;
        if flags & !(ATTACHED | CONFIGURED | DEDUPLICATION | DELAYS | CLAIMANTS | KEY_TABLE) != 0 {
            return Err(SnapshotError::Invalid("queue flags"));
        }
        if redelivered_below > next_sequence || next_sequence > SEQUENCE_MAX {
            return Err(SnapshotError::Invalid("sequence number"));
        }
        let settings = match flags & CONFIGURED {
            0 => QueueSettings {
                logged: true,
                ..QueueSettings::default()
            },
            _ => QueueSettings::decode(&mut self.bytes)
                .ok_or(SnapshotError::Invalid("queue settings"))?,
        };
        let id = QueueId(id);
        let attached = flags & ATTACHED != 0;
        let keys = if flags & DEDUPLICATION == 0 {
            Vec::new()
        } else {
            self.keys()?
        };
        let delays = if flags & DELAYS == 0 {
            LoggedDelays::default()
        } else {
            self.delays()?
        };
        let claimants = if flags & CLAIMANTS == 0 {
            LoggedClaimants::default()
        } else {
            self.claimants()?
        };
        let key_table = if flags & KEY_TABLE == 0 {
            None
        } else {
            Some(SavedKeys::decode(&mut self.bytes).ok_or(SnapshotError::Invalid("key table"))?)
        };
        let levels = if settings.kind == QueueKind::Stream {
            0
        } else {
            self.number()?
        };
        Ok(Some(QueueHead {
            id,
            attached,
            next_sequence,
            redelivered_below,
            settings,
            keys,
            delays,
            claimants,
            key_table,
            levels,
        }))
    }

    /// Decodes the messages of a stream. `queue` is the result of the last [`Self::queue`].
    pub(super) fn stream(&mut self, queue: &QueueHead) -> Result<Messages, SnapshotError> {
        let messages = SharedStream::decode(&mut self.bytes, queue.next_sequence);
        messages.ok_or(SnapshotError::Invalid("stream"))
    }

    fn delays(&mut self) -> Result<LoggedDelays, SnapshotError> {
        let mut delays = LoggedDelays::default();
        let mut before = (0_u64, 0_u64);
        for _ in 0..self.number()? {
            let sequence = before.0.checked_add(self.number()?);
            let end = take_signed(&mut self.bytes).ok_or(SnapshotError::Truncated)?;
            before = (
                sequence.ok_or(SnapshotError::Invalid("sequence number"))?,
                before.1.wrapping_add(end as u64),
            );
            let (sequence, end) = before;
            // The format allows a sequence number to repeat. The last entry wins.
            delays.remove(sequence..sequence.saturating_add(1));
            delays.insert(sequence, end);
        }
        Ok(delays)
    }

    fn claimants(&mut self) -> Result<LoggedClaimants, SnapshotError> {
        let window = self.number()?;
        let mut all = Vec::new();
        for _ in 0..self.number()? {
            all.push(LoggedClaimant {
                token: ClaimToken(self.number()?),
                lost_below: self.number()?.checked_sub(1),
                predecessor: match self.number()? {
                    0 => None,
                    token => Some(Predecessor {
                        token: ClaimToken(token),
                        below: self.number()?,
                    }),
                },
            });
        }
        Ok(LoggedClaimants { window, all })
    }

    fn keys(&mut self) -> Result<Vec<(u128, u64)>, SnapshotError> {
        let mut keys = Vec::new();
        let mut before = 0_u64;
        for _ in 0..self.number()? {
            let (key, rest) = self
                .bytes
                .split_first_chunk()
                .ok_or(SnapshotError::Truncated)?;
            self.bytes = rest;
            let time = take_signed(&mut self.bytes).ok_or(SnapshotError::Truncated)?;
            before = before.wrapping_add(time as u64);
            keys.push((u128::from_le_bytes(*key), before));
        }
        Ok(keys)
    }

    /// Decodes the messages of a queue and passes them to `each` with their priorities and keys, in order.
    /// `queue` is the result of the last [`Self::queue`].
    pub(super) fn messages(
        &mut self,
        queue: &QueueHead,
        mut each: impl FnMut(u8, LoggedMessage, Option<&KeyLabel>),
    ) -> Result<(), SnapshotError> {
        let mut least = 0;
        for _ in 0..queue.levels {
            let priority = take_byte(&mut self.bytes)?;
            if u16::from(priority) < least {
                return Err(SnapshotError::Invalid("priority"));
            }
            least = u16::from(priority) + 1;
            let mut base = DeltaBase::new(queue.key_table.is_some());
            let mut key_table = queue.key_table.as_ref();
            for _ in 0..self.number()? {
                let message = base.decode(&mut self.bytes)?;
                if message.sequence >= queue.next_sequence {
                    return Err(SnapshotError::Invalid("sequence number"));
                }
                let label = match (message.key, key_table) {
                    (Some(key), Some(table)) => table.get(key),
                    _ => None,
                };
                if label.is_none() {
                    // Indexed messages come first. The backfill will read the keys of the rest.
                    key_table = None;
                }
                each(priority, message, label);
            }
        }
        Ok(())
    }

    fn number(&mut self) -> Result<u64, SnapshotError> {
        take_varint(&mut self.bytes).ok_or(SnapshotError::Truncated)
    }
}

fn take_difference(bit: u8, mark: u8, bytes: &mut &[u8]) -> Result<i64, SnapshotError> {
    take_marked(bit, mark, bytes).ok_or(SnapshotError::Truncated)
}

/// Adds a difference to a field of the previous message.
fn add_difference(before: u64, difference: i64) -> Result<u32, SnapshotError> {
    before
        .checked_add_signed(difference)
        .and_then(|value| u32::try_from(value).ok())
        .ok_or(SnapshotError::Invalid("location"))
}

fn take_byte(bytes: &mut &[u8]) -> Result<u8, SnapshotError> {
    let (byte, rest) = bytes.split_first().ok_or(SnapshotError::Truncated)?;
    *bytes = rest;
    Ok(*byte)
}

#[cfg(test)]
mod tests;
