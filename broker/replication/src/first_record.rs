//! Writes the empty record with which a new leader starts its term. Committing it also commits all earlier records (Raft §5.4.2).

use warren_storage::{Disk, Log, LogError, Record};

use crate::member::{Member, SharedMember};

/// The progress of a new leader's first record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FirstRecord {
    /// Not appended yet, possibly for lack of disk space.
    Missing,
    /// Written but not synced. Followers can already replicate it.
    Written,
    /// Synced locally. Wait for [`View::has_committed`](crate::View::has_committed).
    Synced,
}

impl FirstRecord {
    /// Starts this node's term in `log`, which must have synced all replicated records. Returns `None` if the node has lost
    /// leadership in the meantime.
    pub fn begin<D: Disk>(log: &mut Log<D>, member: &impl SharedMember) -> Option<Self> {
        let view = member.read(Member::view);
        if !view.leads || view.must_restart {
            return None;
        }
        log.begin_term(view.term);
        Some(Self::Missing)
    }

    /// Takes the next step: writes the record, or syncs it if it is already written.
    ///
    /// # Errors
    /// Fails on a disk error or a full volume. Retry unless the error [is final](LogError::is_final).
    pub fn advance<D: Disk>(
        &mut self,
        log: &mut Log<D>,
        member: &impl SharedMember,
    ) -> Result<(), LogError> {
        match self {
            Self::Missing => {
                log.append(&Record::first_of_term())?;
                log.write()?;
                // Let the followers replicate the record while we sync it.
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
