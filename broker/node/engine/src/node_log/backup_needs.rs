//! Tells the checkpointer which records the backup still needs.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// Which records checkpoints retain for the backup, subject to a size limit.
#[derive(Debug, Clone, Copy)]
pub enum Kept {
    /// All records, because it isn't known yet how far the backup has got.
    All,
    /// The records after this index.
    After(u64),
    /// No records.
    None,
}

/// Passes [`Kept`] and checkpoint requests from the backup to the checkpointer. Clones share their state.
#[derive(Debug, Clone)]
pub struct BackupNeeds {
    kept: Arc<Mutex<Kept>>,
    checkpoint: Arc<Notify>,
}

impl BackupNeeds {
    /// Starts by retaining everything if a backup is configured, because the first checkpoint can happen before the backup knows
    /// where to resume.
    pub fn new(has_backup: bool) -> Self {
        let kept = if has_backup { Kept::All } else { Kept::None };
        Self {
            kept: Arc::new(Mutex::new(kept)),
            checkpoint: Arc::default(),
        }
    }

    /// Sets which records future checkpoints retain.
    pub fn keep(&self, kept: Kept) {
        *self.kept.lock() = kept;
    }

    /// Requests a new checkpoint, because the latest one is corrupt or refers to corrupt segments.
    pub fn request_checkpoint(&self) {
        self.checkpoint.notify_one();
    }

    /// Waits for a call of [`Self::request_checkpoint`].
    pub(super) async fn checkpoint_requested(&self) {
        self.checkpoint.notified().await;
    }

    /// Returns the index after which the backup needs records. `oldest` is the index just before the log's first record.
    pub(super) fn needed_after(&self, oldest: u64) -> Option<u64> {
        match *self.kept.lock() {
            Kept::All => Some(oldest),
            Kept::After(index) => Some(index),
            Kept::None => None,
        }
    }
}
