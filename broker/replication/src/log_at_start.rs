//! Opens the log of a node when its process starts.

use warren_consensus::{MemberFile, Membership, RecordId, UNKNOWN_END};

/// The log of a node at its start.
#[derive(Debug)]
pub enum LogAtStart<L> {
    /// The node follows with this log.
    Opened(L),
    /// Records are damaged, and this one is the last readable. Other nodes [repair](crate::DamagedLog) the log.
    Damaged(RecordId),
    /// The node has to copy the leader's log, because a copy was interrupted or too many records are damaged.
    Unusable,
}

impl<L> LogAtStart<L> {
    /// Returns the log, if the node follows with it.
    pub fn opened(&self) -> Option<&L> {
        match self {
            Self::Opened(log) => Some(log),
            Self::Damaged(_) | Self::Unusable => None,
        }
    }

    /// Opens the log with `open`, which updates the members with the last change in the log.
    ///
    /// `damaged_end` returns the last readable record of a log that `open` has refused, or the error if the reason was no
    /// damage. The node then votes by this record, which `content` stores until the log is repaired or copied.
    ///
    /// # Errors
    /// The disk fails or is full, so the process has to end.
    pub fn find<E>(
        content: &mut MemberFile,
        open: impl FnOnce(&mut Membership) -> Result<L, E>,
        damaged_end: impl FnOnce(E) -> Result<Option<RecordId>, E>,
    ) -> Result<Self, E> {
        let mut membership = content.membership.clone();
        match open(&mut membership) {
            // A copy was interrupted, or the leader had deleted records that this log lacks.
            Ok(_) if content.stored_end.is_some() => Ok(Self::Unusable),
            Ok(log) => {
                content.membership = membership;
                Ok(Self::Opened(log))
            }
            // Also if the node was about to copy another log. The others may need the intact records of this one.
            Err(error) => {
                let last = damaged_end(error)?;
                let end = last.unwrap_or(UNKNOWN_END);
                content.is_repairing = content.stored_end.is_none() && last.is_some();
                content.stored_end.get_or_insert(end);
                Ok(last.map_or(Self::Unusable, Self::Damaged))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use warren_consensus::NodeId;

    use super::*;

    /// Returns the log at the start of a node whose member file has this end, and the new end.
    fn find(
        stored_end: Option<RecordId>,
        opened: Result<(), Option<RecordId>>,
    ) -> (LogAtStart<()>, Option<RecordId>) {
        let mut content = MemberFile::new(NodeId(1));
        content.stored_end = stored_end;
        let found = LogAtStart::find(&mut content, |_| opened, Ok);
        (found.expect("the disk works"), content.stored_end)
    }

    #[test]
    fn damaged_log_is_repaired_also_if_a_copy_was_planned() {
        let [end, readable] = [9, 7].map(|index| RecordId { term: 2, index });
        for (stored, expected) in [(None, readable), (Some(end), end)] {
            let (log, stored) = find(stored, Err(Some(readable)));
            assert!(matches!(log, LogAtStart::Damaged(last) if last == readable));
            assert_eq!(stored, Some(expected));
        }
        assert!(find(None, Ok(())).0.opened().is_some());
        assert!(matches!(find(Some(end), Ok(())).0, LogAtStart::Unusable));
    }
}
