//! Opens the log of a node when its process starts.

use warren_consensus::{Damage, MemberFile, Membership, RecordId};
use warren_storage::{Disk, LogError, last_readable_record, synced_end};

/// Notes damage in `content` if the log has [lost the file](synced_end::is_lost) that shows a loss of its last records.
/// Returns true if it has. Save `content` before the log is opened, because that writes the file again.
///
/// # Errors
/// The disk fails.
pub fn note_lost_synced_end(content: &mut MemberFile, disk: &impl Disk) -> Result<bool, LogError> {
    // A copy has no such file yet, and no other node has the records of an only voter.
    let is_only_voter = content.membership.current.voters == [content.node];
    if content.pending_copy.is_some() || is_only_voter || !synced_end::is_lost(disk)? {
        return Ok(false);
    }
    content.add_damage(last_readable_record(disk)?);
    Ok(true)
}

/// The log of a node at its start.
#[derive(Debug)]
pub enum LogAtStart<L> {
    /// The node follows with this log.
    Opened(L),
    /// Records are damaged, and this one is the last readable. Other nodes [repair](crate::DamagedLog) the log.
    Damaged(RecordId),
    /// The end of the log is lost. The node has to copy the leader's log.
    Unreadable,
    /// The node has to copy the leader's log, because it is new or an earlier process has decided so.
    Replaced,
}

impl<L> LogAtStart<L> {
    /// Returns the log, if the node follows with it.
    pub fn opened(&self) -> Option<&L> {
        match self {
            Self::Opened(log) => Some(log),
            Self::Damaged(_) | Self::Unreadable | Self::Replaced => None,
        }
    }

    /// Returns the value for [`Start::damage`](warren_consensus::Start::damage).
    pub fn damage(&self) -> Option<Damage> {
        match self {
            Self::Opened(_) | Self::Replaced => None,
            Self::Damaged(last) => Some(Damage { last: Some(*last) }),
            Self::Unreadable => Some(Damage { last: None }),
        }
    }

    /// Opens the log with `open`, which updates the members with the last change in the log.
    ///
    /// `damaged_end` returns the last record of a log that `open` has refused, `None` if its end is lost, or the error if the
    /// reason was no damage.
    ///
    /// # Errors
    /// The disk fails or is full, so the process has to end.
    pub fn find<E>(
        content: &mut MemberFile,
        open: impl FnOnce(&mut Membership) -> Result<L, E>,
        damaged_end: impl FnOnce(E) -> Result<Option<RecordId>, E>,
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
            Err(error) => match damaged_end(error)? {
                Some(last) => Ok(Self::Damaged(last)),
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
    fn log_that_does_not_open_is_damage() {
        assert_eq!(find(None, Ok(())).damage(), None);
        for last in [Some(RecordId { term: 2, index: 7 }), None] {
            assert_eq!(find(None, Err(last)).damage(), Some(Damage { last }));
        }
    }

    #[test]
    fn part_of_a_copy_is_not_used() {
        let found = find(Some(OldRecords::Delete), Ok(()));
        assert!(matches!(found, LogAtStart::Replaced));
    }
}
