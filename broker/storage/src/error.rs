//! Errors from opening, writing and replicating a log.

use std::io;

/// An error from writing to the log. `NoSpace` and `Plan` are recoverable. After any other error
/// the log accepts no more records: the state of the disk is unknown after a failed write or sync,
/// and a retry could report success for data that was lost.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// A disk operation failed.
    #[error(
        "cannot {action} {file}: {source}. The message log has stopped, because the state of the disk is now unknown"
    )]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The file being accessed.
        file: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// The volume is full, or has only the space that is reserved for the next checkpoint
    /// ([`Options::reserve`](crate::Options::reserve)). The log is unchanged, and the caller may
    /// retry.
    #[error(
        "cannot {action} {file}: no space ({source}). No messages were lost, and writes will resume once the \
         volume has free space. Consume or delete messages, or enlarge the volume"
    )]
    NoSpace {
        /// The operation that failed.
        action: &'static str,
        /// The file being accessed.
        file: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// The requested checkpoint does not match this log. The log is unchanged.
    #[error("refusing to write a checkpoint that would lose records: {reason}")]
    Plan {
        /// Why the checkpoint was rejected.
        reason: String,
    },
    /// The log has used all 2^32 segment numbers.
    #[error(
        "the message log has used all 2^32 segment numbers. Start the broker with a new, empty data directory and republish the messages"
    )]
    NumbersUsedUp,
    /// The log has stopped after an earlier error, which was returned by the call that failed.
    #[error("the message log has stopped accepting records after an earlier error")]
    Stopped,
}

impl LogError {
    pub(crate) fn io(action: &'static str, file: &str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io {
            action,
            file: file.to_owned(),
            source,
        }
    }

    /// Returns whether the log accepts no more records after this error.
    pub fn is_final(&self) -> bool {
        !matches!(self, Self::NoSpace { .. } | Self::Plan { .. })
    }
}

/// Errors from opening a log.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Synced data is corrupt or missing.
    #[error(
        "the message log is corrupt: {file} at byte {offset}: {reason}. This data had been synced, so a crash \
         is not the cause, and starting without it would lose confirmed messages. Save a copy of the data \
         directory, then restore a backup. To start with no messages instead, use an empty data directory"
    )]
    Corrupt {
        /// The corrupt file.
        file: String,
        /// Bytes from the start of the file.
        offset: u64,
        /// Description of the corruption.
        reason: String,
    },
    /// The directory belongs to another cluster.
    #[error(
        "{file} belongs to cluster {found:032x}, but this node belongs to cluster {expected:032x}. Check that \
         the right volume is mounted and that the member file in the \
         data directory has not been replaced"
    )]
    Foreign {
        /// The first file found with a different cluster ID.
        file: String,
        /// The cluster ID in the file.
        found: u128,
        /// The cluster ID in the options.
        expected: u128,
    },
    /// The directory was written by an incompatible version of Warren.
    #[error(
        "{file} was written by another version of Warren ({reason}). Run the version that wrote it"
    )]
    Version {
        /// The unsupported file.
        file: String,
        /// What this version doesn't support.
        reason: String,
    },
    /// The options contain an invalid segment length.
    #[error(
        "a segment length of {len} bytes is invalid: it must be a multiple of 4096 bytes, above 8192 and at most 1 GiB"
    )]
    SegmentLen {
        /// The length in the options, in bytes.
        len: u32,
    },
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] LogError),
}

/// Errors from replicating the leader's log on a follower.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// The leader's data is invalid or doesn't match this log, which is unchanged. The logs are
    /// compared again when the leader reconnects.
    #[error("cannot replicate the leader's message log: {reason}")]
    Refused {
        /// Why the data was rejected.
        reason: String,
    },
    /// The leader's data could not be read. The log is unchanged.
    #[error("cannot read the leader's data: {0}")]
    Read(#[source] io::Error),
    /// The log failed, or the volume is full.
    #[error(transparent)]
    Log(#[from] LogError),
}

impl CopyError {
    pub(crate) fn refused(reason: impl Into<String>) -> Self {
        Self::Refused {
            reason: reason.into(),
        }
    }
}
