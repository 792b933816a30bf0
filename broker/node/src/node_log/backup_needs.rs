//! The records that a backup has not copied yet.

use std::sync::Arc;

use tokio::sync::Notify;
use warren_platform::sync::Mutex;

/// The records that checkpoints keep for a backup, up to a limit.
#[derive(Debug, Clone, Copy)]
pub enum Kept {
    /// All of them, because the end of the backup is unknown.
    All,
    /// Those after the record with this index.
    After(u64),
    /// No records.
    None,
}

/// Passes [`Kept`] and requests from the backup to the checkpoints. Clones share it.
#[derive(Debug, Clone)]
pub struct BackupNeeds {
    kept: Arc<Mutex<Kept>>,
    checkpoint: Arc<Notify>,
}

impl BackupNeeds {
    /// `has_backup`: whether one is configured. The first checkpoint can come before the backup has found its end.
    pub(crate) fn new(has_backup: bool) -> Self {
        let kept = if has_backup { Kept::All } else { Kept::None };
        Self {
            kept: Arc::new(Mutex::new(kept)),
            checkpoint: Arc::default(),
        }
    }

    /// Changes the records that later checkpoints keep.
    pub fn keep(&self, kept: Kept) {
        *self.kept.lock() = kept;
    }

    /// Requests a new checkpoint, because the last one is damaged or needs damaged segments.
    pub fn request_checkpoint(&self) {
        self.checkpoint.notify_one();
    }

    /// Waits for a call of [`Self::request_checkpoint`].
    pub(super) async fn checkpoint_requested(&self) {
        self.checkpoint.notified().await;
    }

    /// Returns the index of the record after which the backup needs the log. `oldest`: the index before the log.
    pub(super) fn needed_after(&self, oldest: u64) -> Option<u64> {
        match *self.kept.lock() {
            Kept::All => Some(oldest),
            Kept::After(index) => Some(index),
            Kept::None => None,
        }
    }
}
