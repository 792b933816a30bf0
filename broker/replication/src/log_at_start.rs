//! Opens a node's log at startup, and classifies what went wrong if that fails.

use warren_consensus::{Corruption, MemberFile, Membership, RecordId};
use warren_storage::{Disk, LogError, last_readable_record, synced_end};

/// Marks the log as corrupt in `content` if its synced-end file [is missing](synced_end::is_lost), because a lost tail can't be
/// detected without that file. Returns whether it did so. Save `content` before opening the log, which recreates the file.
///
/// # Errors
/// Fails on a disk error.
pub fn note_lost_synced_end(content: &mut MemberFile, disk: &impl Disk) -> Result<bool, LogError> {
    // A copy in progress doesn't have the file yet, and a sole voter has no other node to recover records from.
    let is_only_voter = content.membership.current.voters == [content.node];
    if content.pending_copy.is_some() || is_only_voter || !synced_end::is_lost(disk)? {
        return Ok(false);
    }
    content.add_corruption(last_readable_record(disk)?);
    Ok(true)
}

/// The state in which a node found its log at startup.
#[derive(Debug)]
pub enum LogAtStart<L> {
    /// The log opened normally.
    Opened(L),
    /// Some records are corrupt and need [repair](crate::CorruptLog) from other nodes. Holds the last readable record.
    Corrupt(RecordId),
    /// The end of the log is lost, so the node must copy the leader's log.
    Unreadable,
    /// The node must copy the leader's log, because it is new or decided to before restarting.
    Replaced,
}

impl<L> LogAtStart<L> {
    /// Returns the log, if it opened normally.
    pub fn opened(&self) -> Option<&L> {
        match self {
            Self::Opened(log) => Some(log),
            Self::Corrupt(_) | Self::Unreadable | Self::Replaced => None,
        }
    }

    /// Returns the value for [`Start::corruption`](warren_consensus::Start::corruption).
    pub fn corruption(&self) -> Option<Corruption> {
        match self {
            Self::Opened(_) | Self::Replaced => None,
            Self::Corrupt(last) => Some(Corruption { last: Some(*last) }),
            Self::Unreadable => Some(Corruption { last: None }),
        }
    }

    /// Opens the log by calling `open`, which must also apply the log's latest membership change to its argument.
    ///
    /// If `open` fails, `corrupt_end` receives the error. It returns the last record of the corrupt log, `None` if the end is
    /// lost, or the error itself if corruption wasn't the cause.
    ///
    /// # Errors
    /// Fails on a disk error or a full volume, after which the process must exit.
    pub fn find<E>(
        content: &mut MemberFile,
        open: impl FnOnce(&mut Membership) -> Result<L, E>,
        corrupt_end: impl FnOnce(E) -> Result<Option<RecordId>, E>,
    ) -> Result<Self, E> {
        if content.pending_copy.is_some() {
            return Ok(Self::Replaced);
        }
        let mut membership = content.membership.clone();
        match open(&mut membership) {
            Ok(log) => {
                content.membership = membership;
                Ok(Self::Opened(log))
            }
            Err(error) => match corrupt_end(error)? {
                Some(last) => Ok(Self::Corrupt(last)),
                None => Ok(Self::Unreadable),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use warren_consensus::{NodeId, OldRecords};

    use super::*;

    fn find(
        pending_copy: Option<OldRecords>,
        opened: Result<(), Option<RecordId>>,
    ) -> LogAtStart<()> {
        let mut content = MemberFile::new(NodeId(1));
        content.pending_copy = pending_copy;
        LogAtStart::find(&mut content, |_| opened, Ok).expect("the disk works")
    }

    #[test]
    fn log_that_does_not_open_is_corruption() {
        assert_eq!(find(None, Ok(())).corruption(), None);
        for last in [Some(RecordId { term: 2, index: 7 }), None] {
            assert_eq!(
                find(None, Err(last)).corruption(),
                Some(Corruption { last })
            );
        }
    }

    #[test]
    fn part_of_a_copy_is_not_used() {
        let found = find(Some(OldRecords::Delete), Ok(()));
        assert!(matches!(found, LogAtStart::Replaced));
    }
}
