//! Submits a shard's entries to the message log and tracks them until they commit.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use warren_model::ShardId;
use warren_model::command::{Entry, PendingLinks};
use warren_replication::RecordId;
use warren_storage::{Kind, LogHandle, Record, RecordError, Tag};

use crate::node_log::log::{NodeLog, location};

/// Maximum number of uncommitted entries per shard. Further commands accumulate for the next entry,
/// so batches form without a timer. With large messages, this also bounds what one queue can write per sync.
const IN_FLIGHT_ENTRIES: u64 = 12;

/// Errors from sending an entry to the log.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SendError {
    /// The entry can't be encoded as a log record.
    #[error("cannot write the entry to the message log: {0}")]
    Unfit(#[from] RecordError),
    /// The log has failed, or the node is stopping.
    #[error("the message log is no longer accepting entries")]
    Stopped,
}

/// An entry that the log has not accepted yet.
pub(crate) enum WaitingEntry {
    /// Changes of the topology.
    Metadata(Bytes),
    /// Commands for queues.
    Queues(Entry),
}

/// Sends the entries of a shard to the log, and counts those that are not committed.
pub struct Entries {
    shard: ShardId,
    log: LogHandle,
    pending_links: Arc<Mutex<PendingLinks>>,
    in_flight: u64,
    /// Entries that the log had no space for, oldest first.
    waiting: VecDeque<WaitingEntry>,
    /// The last committed record of the shard.
    committed: RecordId,
}

impl Entries {
    /// `committed`: the shard's last record in the log.
    pub fn new(shard: ShardId, committed: RecordId, log: &NodeLog) -> Self {
        Self {
            shard,
            log: log.writer.handle(),
            pending_links: Arc::clone(&log.pending_links),
            in_flight: 0,
            waiting: VecDeque::new(),
            committed,
        }
    }

    /// Returns the last committed record of the shard.
    pub(crate) fn committed(&self) -> RecordId {
        self.committed
    }

    /// Returns whether another entry may be sent.
    pub(crate) fn has_room(&self) -> bool {
        self.waiting.is_empty() && self.in_flight < IN_FLIGHT_ENTRIES
    }

    /// Sends an entry. If the log has no space, the entry waits for [`retry`](Self::retry).
    ///
    /// # Errors
    /// The entry is too long, or the log has stopped.
    pub(crate) fn send(&mut self, entry: WaitingEntry) -> Result<(), SendError> {
        self.in_flight += 1;
        self.waiting.push_back(entry);
        self.retry()
    }

    /// Sends the entries that the log had no space for, in order.
    ///
    /// # Errors
    /// An entry is too long, or the log has stopped.
    pub(crate) fn retry(&mut self) -> Result<(), SendError> {
        while let Some(entry) = self.waiting.pop_front() {
            let len = match &entry {
                WaitingEntry::Metadata(bytes) => bytes.len(),
                WaitingEntry::Queues(entry) => entry.max_len(),
            };
            let Some(place) = self.log.try_reserve(len).map_err(|_| SendError::Stopped)? else {
                self.waiting.push_front(entry);
                break;
            };
            // No other shard can append while we hold the reservation, so a message is always
            // stored before any link to it.
            place.append(self.record(entry)?);
        }
        Ok(())
    }

    /// Reports that the oldest entry is committed as the record `id`.
    pub(crate) fn commit(&mut self, id: RecordId) {
        self.in_flight -= 1;
        self.committed = id;
    }

    /// Reports that the shard has applied the compaction record `id`. Its next snapshot depends on that record.
    pub(crate) fn note_applied(&mut self, id: RecordId) {
        self.committed = id;
    }

    /// Builds the record for the entry that is about to be appended.
    fn record(&self, entry: WaitingEntry) -> Result<Record, RecordError> {
        let tag = Tag {
            kind: Kind::Entry,
            shard: self.shard.0,
        };
        let entry = match entry {
            WaitingEntry::Metadata(bytes) => return Record::new(tag, vec![bytes]),
            WaitingEntry::Queues(entry) => entry.seal(),
        };
        if !entry.stored().is_empty() {
            self.pending_links.lock().add(&entry);
        }
        Record::placed(tag, entry.len(), move |at, stamp| {
            entry.place(location(at).stamped(stamp))
        })
    }
}
