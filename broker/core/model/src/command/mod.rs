//! Format of a shard's log entries.
//!
//! An entry holds a batch of commands, so that one record, one sync and one Raft round cover all of
//! them. Numbers are little-endian:
//!
//! ```text
//! entry      commands u32 | machine_version u16 | flags u16 | now_ms u64 | epoch u64   24 bytes
//!            then the commands
//! publish    1 u8 | flags u8 | attributes u8 | exchange_len u8 | routing_key_len varint | header_len varint
//!            | body_len varint | queues varint | queues × queue u32 | attributes | message or link | trailer
//! message    extensions | exchange | routing key | content header payload | body
//! link       segment u32 | offset u32 | len u32
//! extensions len varint | len bytes, with any number of (tag varint | value_len varint | value)
//! trailer    time of arrival in milliseconds u48 | checksum u32
//! settle     2 u8 | queue varint | ranges varint | ranges × (gap to the previous range varint | len varint)
//! create     3 u8 | queue u32
//! delete     4 u8 | queue u32
//! attach     5 u8 | queue u32
//! configure  6 u8 | queue u32 | settings, see `queue::QueueSettings`
//! failed     7 u8 | queue varint | ranges varint | ranges × (gap varint | len varint | delivery count varint)
//! forget key 8 u8 | queue u32 | deduplication key u128 | sequence number of the rejected message + 1, or 0, varint
//! refuse     9 u8 | publisher u128 | number u64
//! delayed    10 u8 | as failed, with the end of the retry delay after each delivery count, varint
//! claimant   11 u8 for its beginning, or 12 u8 for its end | queue u32 | token u64
//! successor  14 u8 for the beginning of a claimant with a predecessor | queue u32 | token u64 | its token u64 | its bound u64
//! window     13 u8 | queue u32 | sequence number below which claimants may get messages u64
//! postpone   15 u8 | queue u32 | milliseconds varint
//! ```
//!
//! Each bit of the `attributes` byte flags an optional attribute. They follow in this order:
//!
//! | Bit | Attribute | Encoding |
//! | --- | --- | --- |
//! | 0 | expiration in milliseconds | u64 |
//! | 1 | priority | u8 |
//! | 2 | deduplication key | u128 |
//! | 3 | delay in milliseconds | u64 |
//! | 4 | stream filter value | length u8, bytes |
//! | 5 | dead letter | none |
//! | 6 | binary logarithm of the copies that dead-lettering made | u8 |
//! | 7 | publisher and number of the publish | u128, u64 |
//!
//! | Bit of a publish's `flags` | Meaning |
//! | --- | --- |
//! | 0 | The trailer is present. Each publish in the log has one. |
//! | 1 | The [extensions](Extension) are present. |
//! | 2 | A [link](Link) replaces the message. Of the lengths, only `body_len` is not 0. |
//!
//! Varints are LEB128, at most ten bytes long. Bit 0 of an entry's `flags` marks the first entry of
//! an epoch (one leader's term).
//!
//! # Messages
//!
//! A publish is encoded by the session that receives it. Routing keys can be up to 65,535 bytes
//! long. The content header is always in AMQP 0-9-1 format; properties from other protocols are
//! stored as extensions.
//!
//! A logged message lives only in the message log, and queues just hold its location. A publish
//! with no queues and no number stores a message without enqueuing it. A link then adds that
//! message to queues in any shard. [Messages routed to several queues](SharedMessage) are stored
//! this way unless they are short.
//!
//! # Checksums
//!
//! Messages are read individually, but a record's checksum covers the whole record, so each message
//! also carries its own:
//!
//! 1. The session computes the CRC-32 of all bytes of the command before the trailer.
//! 2. When the entry is appended, [`SealedEntry::place`] sets the arrival time and mixes it into
//!    the CRC, along with the command's [place](crate::Place): its segment, offset and stamp.
//! 3. A reader [verifies](Publish::check_at) the command against the location stored in the queue
//!    and the log's stamp for that location.
//!
//! This verifies messages end to end, from publisher to consumer. An intact message in the wrong
//! place counts as corrupt, as does one that a former leader or another cluster wrote to the same
//! location. Followers, backups and restores all keep the same bytes at the same locations.
//!
//! # Compaction
//!
//! Compaction copies live messages into a dedicated record, either to free their segment or to make
//! them contiguous:
//!
//! ```text
//! compaction messages u32, then the messages
//! message    references u32 | references × (queue u32 | sequence u64) | publish command
//! ```
//!
//! Commands are copied unchanged, except that their checksums are rebound to the new location. The
//! record is tagged as shard 0, which has no queues, but every other shard applies it because the
//! references can belong to any of them.

mod compaction;
mod entry;
mod extensions;
#[cfg(test)]
mod format_tests;
mod message;
mod placement;
mod publish;
mod shared;
#[cfg(test)]
mod tests;
mod trailer;

use alloc::vec::Vec;

use crate::encoding::{put_varint, take_varint};
use crate::identity::{ClaimToken, QueueId};
use crate::queue_settings::QueueSettings;
pub use compaction::{
    MovedMessage, Moves, REFERENCE_LEN, Reference, decode_compaction, encode_compaction,
};
pub use entry::{Entry, SealedEntry};
pub use extensions::{Extension, Extensions};
pub use message::Message;
pub use message::{routing_text, short_key};
pub use placement::{intact_publishes, place_compaction};
pub use publish::{Attributes, Link, Publish, PublishHead, PublishNumber, add_checksum};
pub use shared::{PendingLinks, SharedMessage};

/// Version of the entry format and of its semantics. A node refuses entries of other versions.
pub const MACHINE_VERSION: u16 = 10;

/// Size of the entry header in bytes.
pub const ENTRY_HEADER_LEN: usize = 24;
const FLAG_EPOCH_START: u16 = 1;
const PUBLISH: u8 = 1;
const SETTLE: u8 = 2;
const CREATE: u8 = 3;
const DELETE: u8 = 4;
const ATTACH: u8 = 5;
const CONFIGURE: u8 = 6;
const FAILED: u8 = 7;
const FORGET_KEY: u8 = 8;
const REFUSE: u8 = 9;
const DELAYED: u8 = 10;
const BEGIN_CLAIMANT: u8 = 11;
const END_CLAIMANT: u8 = 12;
const CLAIM_WINDOW: u8 = 13;
const CONTINUE_CLAIMANT: u8 = 14;
const POSTPONE_EXPIRY: u8 = 15;

/// Describes, for error messages, which binary can read version `written`, given that this one
/// reads version `read`.
pub fn binary_for_version<V: Ord>(written: V, read: V) -> &'static str {
    if written > read {
        "a newer warren"
    } else {
        "the older warren that wrote it"
    }
}

/// Why a log entry could not be decoded. The record's checksum has already passed, so this points
/// to a version mismatch or a bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum EntryError {
    /// The entry ends within a header or command.
    #[error("entry ends within a command")]
    Truncated,
    /// Another version wrote the entry.
    #[error(
        "entry has machine version {0}, this binary applies {MACHINE_VERSION}; run {binary}",
        binary = binary_for_version(*.0, MACHINE_VERSION)
    )]
    Version(u16),
    /// The kind of a command is unknown.
    #[error("entry has a command of unknown kind {0}")]
    Kind(u8),
    /// The message changed after the publisher's session encoded it, or was written for a different
    /// location.
    #[error("a message does not match its checksum")]
    Checksum,
    /// A length or flag of a message is invalid, or a name is not UTF-8.
    #[error("entry has a malformed message")]
    Message,
    /// The settings of a queue are truncated or invalid.
    #[error("entry has invalid queue settings")]
    Settings,
    /// Bytes follow the last command.
    #[error("entry has bytes after its last command")]
    Trailing,
}

/// Header of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryHeader {
    /// Number of commands in the entry.
    pub commands: u32,
    /// Marks the first entry of an epoch.
    pub epoch_start: bool,
    /// Time of the leader, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// The leader's term.
    pub epoch: u64,
}

impl EntryHeader {
    /// Returns the encoded header.
    pub fn encode(&self) -> [u8; ENTRY_HEADER_LEN] {
        let mut bytes = [0; ENTRY_HEADER_LEN];
        let flags = if self.epoch_start {
            FLAG_EPOCH_START
        } else {
            0
        };
        bytes[0..4].copy_from_slice(&self.commands.to_le_bytes());
        bytes[4..6].copy_from_slice(&MACHINE_VERSION.to_le_bytes());
        bytes[6..8].copy_from_slice(&flags.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.now_ms.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.epoch.to_le_bytes());
        bytes
    }

    /// Decodes the header and advances `entry` past it.
    pub fn decode(entry: &mut &[u8]) -> Result<Self, EntryError> {
        let commands = take_u32(entry)?;
        let version = u16::from_le_bytes(take(entry)?);
        let flags = u16::from_le_bytes(take(entry)?);
        if version != MACHINE_VERSION {
            return Err(EntryError::Version(version));
        }
        let epoch_start = flags & FLAG_EPOCH_START != 0;
        Ok(Self {
            commands,
            epoch_start,
            now_ms: take_u64(entry)?,
            epoch: take_u64(entry)?,
        })
    }
}

/// Consecutive sequence numbers of one queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SequenceRange {
    /// First sequence number.
    pub first: u64,
    /// Number of messages, at least 1.
    pub len: u64,
}

/// A run of returned messages that share a failed-delivery count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FailedRange {
    /// Sequence numbers of the messages.
    pub range: SequenceRange,
    /// Total number of failed deliveries.
    pub count: u32,
    /// When the retry delay ends, in milliseconds since the Unix epoch, or 0 for no delay.
    pub ready_at: u64,
}

/// A decoded command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command<'a> {
    /// Appends a message to its queues. Queues that no longer exist are skipped.
    Publish(Publish<'a>),
    /// Removes acknowledged, dropped or purged messages.
    Settle {
        /// The queue.
        queue: QueueId,
        /// Sequence numbers, ascending.
        ranges: Vec<SequenceRange>,
    },
    /// Creates a queue with default settings.
    Create(QueueId),
    /// Deletes a queue and its messages.
    Delete(QueueId),
    /// Logged before a queue's first delivery in an epoch, so that replay marks the queue's
    /// messages as redelivered.
    Attach(QueueId),
    /// Updates delivery counts and retry delays of returned messages.
    Failed {
        /// The queue.
        queue: QueueId,
        /// The messages, ascending.
        ranges: Vec<FailedRange>,
    },
    /// Replaces the settings of a queue.
    Configure(QueueId, QueueSettings),
    /// Removes the deduplication key of a rejected message, so that the client can publish it
    /// again.
    ForgetKey {
        /// The queue.
        queue: QueueId,
        /// The deduplication key.
        key: u128,
        /// Sequence number of the message to remove. `None` if the message stays as a dead letter.
        sequence: Option<u64>,
    },
    /// Records that a queue rejected a numbered publish, so that a retry of it is rejected too.
    Refuse(PublishNumber),
    /// Records which of a queue's consumers can resume after a restart.
    Claimant(QueueId, ClaimantChange),
    /// Postpones the expiry of every message in a queue by this many milliseconds. Used after a
    /// restore.
    PostponeExpiry(QueueId, u64),
}

/// A change to a queue's claimants: the consumers that can resume after a reconnect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClaimantChange {
    /// Registers a claimant. Logged before the first delivery to it.
    Begin(ClaimToken, Option<Predecessor>),
    /// The claimant no longer holds any messages.
    End(ClaimToken),
    /// Claimants in this epoch may receive messages with sequence numbers below this bound.
    Window(u64),
}

/// The claimant that a new one resumes from. It is recorded because a client that never saw the
/// reply to its resume request will retry with the old token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Predecessor {
    /// The token that the client presented.
    pub token: ClaimToken,
    /// Only messages with sequence numbers below this bound can be resumed. After a restore from
    /// backup, higher numbers refer to different messages than the ones the client saw.
    pub below: u64,
}

/// Encodes a settle command. `ranges` must ascend without overlap.
pub fn encode_settle(queue: QueueId, ranges: &[SequenceRange], out: &mut Vec<u8>) {
    out.push(SETTLE);
    put_varint(u64::from(queue.0), out);
    put_varint(ranges.len() as u64, out);
    let mut end = 0;
    for range in ranges {
        put_varint(range.first - end, out);
        put_varint(range.len, out);
        end = range.first + range.len;
    }
}

/// Encodes a failed or delayed command. `ranges` must ascend without overlap.
pub fn encode_failed(queue: QueueId, ranges: &[FailedRange], out: &mut Vec<u8>) {
    let has_delays = ranges.iter().any(|failed| failed.ready_at > 0);
    out.push(if has_delays { DELAYED } else { FAILED });
    put_varint(u64::from(queue.0), out);
    put_varint(ranges.len() as u64, out);
    let mut end = 0;
    for FailedRange {
        range,
        count,
        ready_at,
    } in ranges
    {
        put_varint(range.first - end, out);
        put_varint(range.len, out);
        put_varint(u64::from(*count), out);
        if has_delays {
            put_varint(*ready_at, out);
        }
        end = range.first + range.len;
    }
}

/// Encodes a create command.
pub fn encode_create(queue: QueueId, out: &mut Vec<u8>) {
    put_queue(CREATE, queue, out);
}

/// Encodes a delete command.
pub fn encode_delete(queue: QueueId, out: &mut Vec<u8>) {
    put_queue(DELETE, queue, out);
}

/// Encodes an attach command.
pub fn encode_attach(queue: QueueId, out: &mut Vec<u8>) {
    put_queue(ATTACH, queue, out);
}

/// Encodes a postpone command.
pub fn encode_postpone_expiry(queue: QueueId, millis: u64, out: &mut Vec<u8>) {
    put_queue(POSTPONE_EXPIRY, queue, out);
    put_varint(millis, out);
}

/// Encodes a configure command.
pub fn encode_configure(queue: QueueId, settings: &QueueSettings, out: &mut Vec<u8>) {
    put_queue(CONFIGURE, queue, out);
    settings.encode(out);
}

/// Encodes a forget-key command.
pub fn encode_forget_key(queue: QueueId, key: u128, sequence: Option<u64>, out: &mut Vec<u8>) {
    put_queue(FORGET_KEY, queue, out);
    out.extend_from_slice(&key.to_le_bytes());
    put_varint(sequence.map_or(0, |sequence| sequence + 1), out);
}

/// Encodes a refuse command.
pub fn encode_refuse(number: PublishNumber, out: &mut Vec<u8>) {
    out.push(REFUSE);
    number.encode(out);
}

/// Encodes a claimant or window command.
pub fn encode_claimant(queue: QueueId, change: ClaimantChange, out: &mut Vec<u8>) {
    let (kind, number) = match change {
        ClaimantChange::Begin(token, None) => (BEGIN_CLAIMANT, token.0),
        ClaimantChange::Begin(token, Some(_)) => (CONTINUE_CLAIMANT, token.0),
        ClaimantChange::End(token) => (END_CLAIMANT, token.0),
        ClaimantChange::Window(below) => (CLAIM_WINDOW, below),
    };
    put_queue(kind, queue, out);
    out.extend_from_slice(&number.to_le_bytes());
    if let ClaimantChange::Begin(_, Some(Predecessor { token, below })) = change {
        out.extend_from_slice(&token.0.to_le_bytes());
        out.extend_from_slice(&below.to_le_bytes());
    }
}

/// Decodes the next command and advances `bytes` past it.
pub fn decode_command<'a>(bytes: &mut &'a [u8]) -> Result<Command<'a>, EntryError> {
    let (kind, rest) = bytes.split_first().ok_or(EntryError::Truncated)?;
    if *kind == PUBLISH {
        let publish = Publish::decode(bytes)?;
        *bytes = &bytes[publish.len()..];
        return Ok(Command::Publish(publish));
    }
    *bytes = rest;
    match *kind {
        SETTLE => decode_settle(bytes),
        FAILED | DELAYED => decode_failed(bytes, *kind == DELAYED),
        CREATE => take_u32(bytes).map(|queue| Command::Create(QueueId(queue))),
        DELETE => take_u32(bytes).map(|queue| Command::Delete(QueueId(queue))),
        ATTACH => take_u32(bytes).map(|queue| Command::Attach(QueueId(queue))),
        FORGET_KEY => {
            let queue = QueueId(take_u32(bytes)?);
            let key = take(bytes).map(u128::from_le_bytes)?;
            let sequence = take_varint(bytes)
                .ok_or(EntryError::Truncated)?
                .checked_sub(1);
            Ok(Command::ForgetKey {
                queue,
                key,
                sequence,
            })
        }
        POSTPONE_EXPIRY => {
            let queue = QueueId(take_u32(bytes)?);
            let millis = take_varint(bytes).ok_or(EntryError::Truncated)?;
            Ok(Command::PostponeExpiry(queue, millis))
        }
        REFUSE => PublishNumber::decode(bytes).map(Command::Refuse),
        BEGIN_CLAIMANT => decode_claimant(bytes, |token| {
            ClaimantChange::Begin(ClaimToken(token), None)
        }),
        CONTINUE_CLAIMANT => decode_successor(bytes),
        END_CLAIMANT => decode_claimant(bytes, |token| ClaimantChange::End(ClaimToken(token))),
        CLAIM_WINDOW => decode_claimant(bytes, ClaimantChange::Window),
        CONFIGURE => {
            let queue = QueueId(take_u32(bytes)?);
            QueueSettings::decode(bytes)
                .map(|settings| Command::Configure(queue, settings))
                .ok_or(EntryError::Settings)
        }
        other => Err(EntryError::Kind(other)),
    }
}

fn decode_claimant<'a>(
    bytes: &mut &[u8],
    change: fn(u64) -> ClaimantChange,
) -> Result<Command<'a>, EntryError> {
    let queue = QueueId(take_u32(bytes)?);
    Ok(Command::Claimant(queue, change(take_u64(bytes)?)))
}

fn decode_successor<'a>(bytes: &mut &[u8]) -> Result<Command<'a>, EntryError> {
    let queue = QueueId(take_u32(bytes)?);
    let token = ClaimToken(take_u64(bytes)?);
    let predecessor = Predecessor {
        token: ClaimToken(take_u64(bytes)?),
        below: take_u64(bytes)?,
    };
    let begin = ClaimantChange::Begin(token, Some(predecessor));
    Ok(Command::Claimant(queue, begin))
}

fn decode_settle<'a>(bytes: &mut &[u8]) -> Result<Command<'a>, EntryError> {
    let mut ranges = Vec::new();
    let queue = decode_ranges(bytes, |range, _| {
        ranges.push(range);
        Ok(())
    })?;
    Ok(Command::Settle { queue, ranges })
}

fn decode_failed<'a>(bytes: &mut &[u8], has_delays: bool) -> Result<Command<'a>, EntryError> {
    let mut ranges = Vec::new();
    let queue = decode_ranges(bytes, |range, bytes| {
        let count = take_varint(bytes)
            .and_then(|count| u32::try_from(count).ok())
            .ok_or(EntryError::Truncated)?;
        let ready_at = if has_delays {
            take_varint(bytes)
        } else {
            Some(0)
        };
        ranges.push(FailedRange {
            range,
            count,
            ready_at: ready_at.ok_or(EntryError::Truncated)?,
        });
        Ok(())
    })?;
    Ok(Command::Failed { queue, ranges })
}

/// Decodes a queue and its ranges. `each` receives a range and decodes the fields that follow it.
fn decode_ranges(
    bytes: &mut &[u8],
    mut each: impl FnMut(SequenceRange, &mut &[u8]) -> Result<(), EntryError>,
) -> Result<QueueId, EntryError> {
    let queue = QueueId(u32::try_from(take_number(bytes)?).map_err(|_| EntryError::Truncated)?);
    let count = take_number(bytes)?;
    let mut end = 0_u64;
    for _ in 0..count {
        let gap = take_number(bytes)?;
        let first = end.checked_add(gap).ok_or(EntryError::Truncated)?;
        let len = take_number(bytes)?;
        end = first.checked_add(len).ok_or(EntryError::Truncated)?;
        each(SequenceRange { first, len }, bytes)?;
    }
    Ok(queue)
}

fn take_number(bytes: &mut &[u8]) -> Result<u64, EntryError> {
    take_varint(bytes).ok_or(EntryError::Truncated)
}

fn put_queue(kind: u8, queue: QueueId, out: &mut Vec<u8>) {
    out.push(kind);
    out.extend_from_slice(&queue.0.to_le_bytes());
}

fn take_u32(bytes: &mut &[u8]) -> Result<u32, EntryError> {
    take(bytes).map(u32::from_le_bytes)
}

fn take_u64(bytes: &mut &[u8]) -> Result<u64, EntryError> {
    take(bytes).map(u64::from_le_bytes)
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Result<[u8; N], EntryError> {
    let (taken, rest) = bytes.split_first_chunk().ok_or(EntryError::Truncated)?;
    *bytes = rest;
    Ok(*taken)
}
