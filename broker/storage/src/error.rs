//! The errors from opening, changing and copying a log.

use std::io;

/// Errors of the log. After `NoSpace` and `Plan` the log continues. After any other error it
/// accepts no more records, because the content of the disk is unknown after a failed write or
/// sync. A retry could report success for lost data.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// A disk operation failed.
    #[error(
        "cannot {action} {file}: {source}. The log stops, because the content of the disk is now unknown"
    )]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The file of the operation.
        file: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// The volume is full, or has only the space that is reserved for the next checkpoint
    /// ([`Options::reserve`](crate::Options::reserve)). The log did not change, and the caller may retry.
    #[error(
        "cannot {action} {file}: no space ({source}). No messages are lost, and the log continues when the volume has \
         free space. Consume or delete messages, or enlarge the volume"
    )]
    NoSpace {
        /// The operation that failed.
        action: &'static str,
        /// The file of the operation.
        file: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// The requested checkpoint does not match this log. The log did not change.
    #[error("this checkpoint would lose records: {reason}")]
    Plan {
        /// The mismatch.
        reason: String,
    },
    /// The log has used all 2^32 segment numbers.
    #[error(
        "the log has used all 2^32 segment numbers. Start the broker with a new, empty data directory and republish the messages"
    )]
    NumbersUsedUp,
    /// An earlier call failed and returned the cause.
    #[error("the log failed earlier and accepts no more records")]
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
    /// Synced data is damaged or missing.
    #[error(
        "the log is damaged: {file} at byte {offset}: {reason}. This data was synced, so a crash cannot explain the \
         damage, and starting without it would lose confirmed messages. Copy the data directory, then restore a backup. \
         With an empty directory the broker starts without messages"
    )]
    Corrupt {
        /// The damaged file.
        file: String,
        /// Bytes from the start of the file.
        offset: u64,
        /// Description of the damage.
        reason: String,
    },
    /// The directory belongs to another cluster.
    #[error(
        "{file} belongs to cluster {found:032x}, and this node to cluster {expected:032x}: either the wrong volume is \
         mounted, or the member file beside the log was replaced"
    )]
    Foreign {
        /// The first file with a different owner.
        file: String,
        /// Owner of the file.
        found: u128,
        /// Owner in the options.
        expected: u128,
    },
    /// Another version of this binary wrote the directory.
    #[error("{file} was written by another version of Warren ({reason}): start that version")]
    Version {
        /// The unsupported file.
        file: String,
        /// The unsupported part.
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

/// Errors from changing a log into a copy of the leader's log.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// The leader's data does not fit this log, which did not change. A new link compares both logs
    /// again.
    #[error("this node's log cannot copy the leader's log: {reason}")]
    Refused {
        /// The mismatch.
        reason: String,
    },
    /// The leader's data could not be read. The log did not change.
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
