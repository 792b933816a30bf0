//! The first record of a leader. With its commit, all earlier records are committed (Raft §5.4.2).

use warren_storage::{Disk, Log, LogError, Record};

use crate::member::{Member, SharedMember};

/// The state of the first record of a term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FirstRecord {
    /// The log has not appended the record yet, or has no space for it.
    Missing,
    /// Followers can copy the record.
    Written,
    /// The node waits for [`View::has_committed`](crate::View::has_committed).
    Synced,
}

impl FirstRecord {
    /// Begins the term of this node in its log, which has synced all copied records. Returns `None` if the leadership has
    /// ended while the log waited for the disk.
    pub fn begin<D: Disk>(log: &mut Log<D>, member: &impl SharedMember) -> Option<Self> {
        let view = member.read(Member::view);
        if !view.leads || view.must_restart {
            return None;
        }
        log.begin_term(view.term);
        Some(Self::Missing)
    }

    /// Writes the record, or syncs it.
    ///
    /// # Errors
    /// The disk fails, or the volume is full. Call it again unless the error [is final](LogError::is_final).
    pub fn advance<D: Disk>(
        &mut self,
        log: &mut Log<D>,
        member: &impl SharedMember,
    ) -> Result<(), LogError> {
        match self {
            Self::Missing => {
                log.append(&Record::first_of_term())?;
                log.write()?;
                // The followers can copy the record while this node syncs it.
                member.step(|member| member.written(log.last()));
                *self = Self::Written;
            }
            Self::Written => {
                log.sync()?;
                member.step(|member| member.synced(&[], log.end()));
                *self = Self::Synced;
            }
            Self::Synced => {}
        }
        Ok(())
    }
}
