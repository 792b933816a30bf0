//! Reads messages that are no longer in memory back from the log.

use std::cmp::Ordering::{Equal, Greater, Less};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;

use bytes::Bytes;
use tokio::sync::mpsc::WeakUnboundedSender;
use tokio::task::block_in_place;
use tracing::error;
use warren_budget::Budget;
use warren_model::{Location, Message, Place, QueueId};
use warren_platform::logging;
use warren_queue::{BodyReader, MemoryPurpose};
use warren_storage::{FileDisk, LogPoint, LogReader, ReadError, StampedRange};

use crate::limits::{READ_AHEAD_BYTES, READ_AHEAD_GAP, READ_AHEADS, SHARED_READS_SHARE};
use crate::mailbox::signal::ShardSignal;
use crate::node_log::loader::Loader;
use crate::node_log::log::position;
use crate::node_log::repair::{LogRepair, StoredCommand};
use crate::overload::large_messages::Reservations;

/// The smallest unit that the kernel reads from disk.
const KERNEL_PAGE_BYTES: u32 = 4 << 10;

/// The end of the synced part of the log, as last reported by the log thread. Bytes past it may still change.
#[derive(Debug, Clone, Default)]
pub(crate) struct SyncedEnd(Arc<AtomicU64>);

impl SyncedEnd {
    pub(crate) fn set(&self, end: LogPoint) {
        self.0.store(
            u64::from(end.segment) << 32 | u64::from(end.offset),
            Ordering::Release,
        );
    }

    fn get(&self) -> LogPoint {
        let end = self.0.load(Ordering::Acquire);
        LogPoint {
            segment: (end >> 32) as u32,
            offset: end as u32,
        }
    }
}

/// Reads message bodies for one shard.
///
/// A backlog is mostly stored in delivery order, so a sequential read triggers read-ahead and later messages are served as slices
/// of that buffer. The last few buffers are cached, because a shard delivers from several backlogs at once.
///
/// Speculative read-ahead should not hit the disk. A cold queue instead tells the [`Loader`] exactly which messages it needs
/// next, and its reads stop at the end of the message's page.
///
/// A slice pins its whole buffer until the message is sent. Every client that stops reading could pin a different one, so the
/// number of shared buffers is limited across all shards.
pub struct LogBodyReader {
    reader: LogReader<FileDisk>,
    repair: LogRepair,
    synced: SyncedEnd,
    /// Up to [`READ_AHEADS`] buffers, most recently used first.
    reads: Vec<CachedRead>,
    shared_reads: SharedReads,
    /// Cached stamp of the records around the last message read. It stays valid because a leader never truncates its log.
    stamped: Option<StampedRange>,
    /// The last corrupt message, if another node may still be able to supply it.
    awaited: Option<Location>,
    /// The loader and this shard's signal channel. If `None`, all reads block on the disk.
    loader: Option<(Loader, WeakUnboundedSender<ShardSignal>)>,
    /// `None` during recovery, which sends no messages.
    reservations: Option<Reservations>,
}

/// How to read a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReadMode {
    /// From the page cache, with read-ahead if access is sequential.
    Warm,
    /// From the page cache, up to the end of the page.
    Cold,
    /// Like [`Self::Cold`], but from the disk if necessary.
    Waiting,
}

/// Counts the read buffers that are kept alive by a cache or by message slices. Clones share the count.
#[derive(Debug, Clone)]
pub(crate) struct SharedReads(Arc<ReadLimit>);

#[derive(Debug)]
struct ReadLimit {
    /// The strong count is the number of buffers plus one.
    reads: Arc<()>,
    budget: Arc<Budget>,
}

/// A read buffer that counts towards [`SharedReads`] until it is dropped.
struct CountedRead {
    bytes: Bytes,
    _counted: Arc<()>,
}

impl AsRef<[u8]> for CountedRead {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl SharedReads {
    /// Creates a counter whose limit follows the node's memory limit.
    pub(crate) fn new(budget: Arc<Budget>) -> Self {
        Self(Arc::new(ReadLimit {
            reads: Arc::default(),
            budget,
        }))
    }

    fn count(&self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(CountedRead {
            bytes,
            _counted: Arc::clone(&self.0.reads),
        })
    }

    /// Returns whether the buffer limit has been reached.
    fn is_full(&self) -> bool {
        let limit = self.0.budget.level().limit / SHARED_READS_SHARE / u64::from(READ_AHEAD_BYTES);
        Arc::strong_count(&self.0.reads) as u64 > limit
    }

    /// Returns `part` as is, or a copy if the limit has been reached, so that it doesn't pin its buffer.
    fn message(&self, part: Bytes) -> Bytes {
        if self.is_full() {
            Bytes::copy_from_slice(&part)
        } else {
            part
        }
    }
}

/// The bytes of an earlier read.
struct CachedRead {
    at: Location,
    bytes: Bytes,
    /// False if [`SharedReads`] doesn't count this buffer, in which case messages must be copied out of it.
    is_shared: bool,
}

impl CachedRead {
    /// Returns the bytes at `at` if this read contains them.
    fn slice(&self, at: Location) -> Option<Bytes> {
        let start = at.offset.checked_sub(self.at.offset)? as usize;
        let inside = at.segment == self.at.segment && start + at.len as usize <= self.bytes.len();
        inside.then(|| self.bytes.slice(start..start + at.len as usize))
    }

    /// Returns whether `at` starts shortly after the end of this read.
    fn is_continued_by(&self, at: Location) -> bool {
        let behind = at
            .offset
            .checked_sub(self.at.offset)
            .and_then(|gap| gap.checked_sub(self.at.len));
        at.segment == self.at.segment && behind.is_some_and(|gap| gap < READ_AHEAD_GAP)
    }
}

impl LogBodyReader {
    pub(crate) fn new(repair: LogRepair, synced: SyncedEnd, shared_reads: SharedReads) -> Self {
        Self {
            reader: repair.reader().clone(),
            repair,
            synced,
            reads: Vec::new(),
            shared_reads,
            stamped: None,
            awaited: None,
            loader: None,
            reservations: None,
        }
    }

    /// Lets consumers wait for the disk without blocking their shard. `signals` is the shard's channel.
    pub(crate) fn with_loader(
        self,
        loader: Loader,
        signals: WeakUnboundedSender<ShardSignal>,
    ) -> Self {
        Self {
            loader: Some((loader, signals)),
            ..self
        }
    }

    /// Makes large messages wait for a memory reservation.
    pub(crate) fn with_reservations(self, reservations: Reservations) -> Self {
        Self {
            reservations: Some(reservations),
            ..self
        }
    }

    /// Loads messages into the page cache in the background, then sends `signal` to the shard. Needs a loader.
    pub(crate) fn load_then(&self, messages: Vec<Location>, signal: ShardSignal) {
        if let Some((loader, signals)) = &self.loader {
            loader.load(messages, signal, signals.clone());
        }
    }

    /// Frees the cached buffers, which are otherwise only evicted by later reads.
    pub(crate) fn forget_reads(&mut self) {
        self.reads.clear();
    }

    /// See [`Reservations::end_turn`].
    pub(crate) fn end_turn(&mut self, in_flight: u64) {
        if let Some(reservations) = &mut self.reservations {
            reservations.end_turn(in_flight);
        }
    }

    /// Returns the stamped location of the message at `at`, or `None` if the log has lost its record.
    fn place(&mut self, at: Location) -> Option<Place> {
        let part = position(at);
        if !self.stamped.is_some_and(|range| range.contains(part)) {
            self.stamped = self.reader.stamp(part);
        }
        Some(at.stamped(self.stamped?.stamp))
    }

    /// Returns how many bytes to read at `at`: up to `wanted`, always covering the message, but never reading ahead past the
    /// synced end of the log.
    fn read_len(&self, at: Location, wanted: u32) -> Result<u32, ReadError> {
        if wanted <= at.len {
            return Ok(at.len);
        }
        let synced = self.synced.get();
        let end = match synced.segment.cmp(&at.segment) {
            // The log thread has reported `at`, but not yet the end of the synced log.
            Less => return Ok(at.len),
            Equal => synced.offset,
            Greater => self.reader.segment_len(at.segment)?,
        };
        Ok(at.len.max(wanted.min(end.saturating_sub(at.offset))))
    }

    /// Returns a message's bytes from a cached buffer.
    fn cached(&mut self, at: Location) -> Option<Bytes> {
        let mut reads = self.reads.iter().enumerate();
        let (index, bytes) = reads.find_map(|(index, read)| Some((index, read.slice(at)?)))?;
        self.reads[..=index].rotate_right(1);
        if self.reads[0].is_shared {
            Some(self.shared_reads.message(bytes))
        } else {
            Some(Bytes::copy_from_slice(&bytes))
        }
    }

    /// Returns a message's bytes, or `None` if they aren't in the page cache and `mode` doesn't allow blocking.
    fn bytes(&mut self, at: Location, mode: ReadMode) -> Result<Option<Bytes>, ReadError> {
        if let Some(bytes) = self.cached(at) {
            return Ok(Some(bytes));
        }
        let continued = self.reads.iter().position(|read| read.is_continued_by(at));
        let wanted = match mode {
            // No read-ahead for random access, where it would only pin unrelated messages in memory.
            _ if continued.is_none() => at.len,
            ReadMode::Warm => READ_AHEAD_BYTES,
            ReadMode::Cold | ReadMode::Waiting => len_with_rest_of_page(at),
        };
        let len = self.read_len(at, wanted)?;
        let range = Location { len, ..at };
        let mut bytes = match self.reader.read_part_now(position(range))? {
            Some(bytes) => bytes,
            // The runtime moves other tasks off this thread while it waits.
            None if mode == ReadMode::Waiting => {
                block_in_place(|| self.reader.read_part(position(range)))?
            }
            // Perhaps only the read-ahead range is uncached, for example the unused end of a segment.
            None if mode == ReadMode::Warm && len > at.len => {
                return self.bytes(at, ReadMode::Cold);
            }
            None => return Ok(None),
        };
        let is_shared = mode == ReadMode::Warm;
        let requested = if len == at.len {
            bytes.clone()
        } else if is_shared {
            bytes = self.shared_reads.count(bytes);
            self.shared_reads.message(bytes.slice(..at.len as usize))
        } else {
            Bytes::copy_from_slice(&bytes[..at.len as usize])
        };
        match continued {
            Some(index) => {
                self.reads.remove(index);
            }
            None if self.shared_reads.is_full() => self.reads.clear(),
            None => self.reads.truncate(READ_AHEADS - 1),
        }
        // A large message is not cached, because its neighbours may never be requested.
        if len > READ_AHEAD_BYTES {
            bytes = Bytes::new();
        }
        let read = CachedRead {
            at: range,
            bytes,
            is_shared,
        };
        self.reads.insert(0, read);
        Ok(Some(requested))
    }

    /// Tries to repair the message at `at` after a failed read. Returns `None` if no node supplied an intact copy.
    fn repaired(&mut self, at: Location) -> Option<Message> {
        self.reads.clear();
        self.awaited = None;
        match block_in_place(|| self.repair.publish_command(at)) {
            // If parsing still fails, the message was corrupted before it was checksummed.
            Ok(StoredCommand::Intact(command)) => {
                Message::from_log(&command.bytes, command.place).ok()
            }
            Ok(StoredCommand::Awaited) => {
                self.awaited = Some(at);
                None
            }
            Ok(StoredCommand::Lost) => None,
            Err(error) => {
                error!(
                    error = format!("{error:#}"),
                    ?at,
                    "cannot read a queued message from the message log; ending the process"
                );
                logging::abort();
            }
        }
    }
}

impl BodyReader for LogBodyReader {
    fn read(&mut self, at: Location) -> Option<Message> {
        if let Some(place) = self.place(at)
            && let Ok(Some(bytes)) = self.bytes(at, ReadMode::Waiting)
            && let Ok(message) = Message::from_log(&bytes, place)
        {
            return Some(message);
        }
        self.repaired(at)
    }

    fn awaits_repair(&self, at: Location) -> bool {
        self.awaited == Some(at)
    }

    fn read_now(&mut self, at: Location, is_cold: bool) -> Poll<Option<Message>> {
        let mode = if is_cold {
            ReadMode::Cold
        } else {
            ReadMode::Warm
        };
        let (Some(place), Ok(bytes)) = (self.place(at), self.bytes(at, mode)) else {
            return Poll::Ready(self.repaired(at));
        };
        if let Some(bytes) = bytes {
            let message = Message::from_log(&bytes, place).ok();
            return Poll::Ready(message.or_else(|| self.repaired(at)));
        }
        let Some((loader, _)) = &self.loader else {
            return Poll::Ready(self.read(at));
        };
        loader.count_miss();
        Poll::Pending
    }

    fn read_start(&mut self, part: Location, may_wait: bool) -> Option<Bytes> {
        // Bypass `self.reads`, so that statistics don't evict the buffers that consumers are using.
        if may_wait {
            return block_in_place(|| self.reader.read_part(position(part))).ok();
        }
        self.reader.read_part_now(position(part)).ok()?
    }

    fn reserve(&mut self, bytes: u32, purpose: MemoryPurpose) -> bool {
        let reservations = self.reservations.as_mut();
        reservations.is_none_or(|reservations| reservations.reserve(bytes, purpose))
    }

    fn load(&mut self, queue: QueueId, at: Location) {
        self.load_then(vec![at], ShardSignal::Loaded(queue));
    }

    fn read_ahead(&mut self, messages: Vec<Location>) {
        if let Some((loader, _)) = &self.loader {
            loader.read_ahead(messages);
        }
    }
}

/// Extends a small read to the end of its page, which picks up neighbouring messages at no extra I/O cost.
fn len_with_rest_of_page(at: Location) -> u32 {
    if at.len >= KERNEL_PAGE_BYTES {
        return at.len;
    }
    (at.offset % KERNEL_PAGE_BYTES + at.len).next_multiple_of(KERNEL_PAGE_BYTES)
        - at.offset % KERNEL_PAGE_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_of_all_shards_keep_only_a_few_reads_in_memory() {
        let budget = Arc::<Budget>::default();
        budget.set_level(warren_budget::MemoryLevel::empty(128 << 20));
        let reads = SharedReads::new(budget);
        let shards = vec![reads.clone(); 32];
        let messages: Vec<_> = (0..1_000)
            .map(|number| &shards[number % shards.len()])
            .map(|reads| reads.message(reads.count(Bytes::from(vec![7; 1_000])).slice(..10)))
            .collect();
        assert!(messages.iter().all(|message| **message == [7; 10]));
        let kept = Arc::strong_count(&reads.0.reads) * READ_AHEAD_BYTES as usize;
        assert!(kept <= 16 << 20, "{kept}");
        drop((messages, shards));
        assert_eq!(Arc::strong_count(&reads.0.reads), 1);
    }
}
