//! The log of a follower, which becomes equal to the leader's.

use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::{String, ToString};

use warren_consensus::{Accepted, Batch, History, NodeId, OldRecords};
use warren_storage::{CopyError, Disk, Log, LogError, Piece};

use crate::member::{Member, SharedMember};

/// Records from the leader.
#[derive(Debug, Clone)]
pub struct ReceivedPiece {
    /// See [`Batch::term`].
    pub term: u64,
    /// See [`Batch::link`].
    pub link: u64,
    /// The records.
    pub piece: Piece,
}

impl ReceivedPiece {
    /// Returns the description of the records.
    pub fn batch(&self) -> Batch {
        Batch {
            term: self.term,
            link: self.link,
            previous: self.piece.previous,
            last: self.piece.last,
            members: self.piece.members.clone(),
        }
    }
}

/// Copies records to the log of this node. The caller is the only one that changes the log.
pub struct FollowerLog<D: Disk, M> {
    log: Log<D>,
    member: M,
    /// A change that waits for disk space.
    waiting: Option<Waiting>,
    /// The reason why the log did not accept a piece.
    refusal: Option<String>,
    /// The name under which the log has last set records aside.
    set_aside: Option<String>,
}

enum Waiting {
    /// Remove the records that the leader does not have, and then append the received ones.
    Cut(NodeId, ReceivedPiece, OldRecords),
    Append(ReceivedPiece),
}

impl<D: Disk, M: SharedMember> FollowerLog<D, M> {
    /// Takes the log of this node.
    pub fn new(log: Log<D>, member: M) -> Self {
        // During a checkpoint, the leader uses the space of its spare segment. It needs copies of those records.
        log.retention().use_spare_segment(true);
        if let Some(checkpoint) = log.checkpoint() {
            member.step(|member| member.node.note_commit(checkpoint.replay_from.last));
        }
        Self {
            log,
            member,
            waiting: None,
            refusal: None,
            set_aside: None,
        }
    }

    /// Returns the log.
    pub fn log(&self) -> &Log<D> {
        &self.log
    }

    /// Returns the log for other changes than copies.
    pub fn log_mut(&mut self) -> &mut Log<D> {
        &mut self.log
    }

    /// Ends the copies.
    pub fn into_log(self) -> Log<D> {
        self.log
    }

    /// Copies records of `leader`. They are durable after [`Self::sync`].
    ///
    /// If the volume is full, [`Self::waits_for_space`] returns true. Then [`Self::retry`] until it returns false, before the
    /// next call.
    ///
    /// # Errors
    /// The disk fails, and the process has to end.
    pub fn copy(&mut self, leader: NodeId, received: ReceivedPiece) -> Result<(), LogError> {
        let accepted = self
            .member
            .step(|member| member.node.accept(leader, &received.batch()));
        match accepted {
            Accepted::Write => self.append(received),
            Accepted::Known => Ok(()),
            Accepted::Cut(old_records) => self.cut(leader, received, old_records),
            Accepted::Refused => {
                self.refuse("it does not follow the log".to_owned());
                Ok(())
            }
        }
    }

    fn cut(
        &mut self,
        leader: NodeId,
        received: ReceivedPiece,
        old_records: OldRecords,
    ) -> Result<(), LogError> {
        let last = received.piece.previous;
        // The copy comes before the cut, so that a crash between both loses no record.
        if old_records == OldRecords::SetAside {
            match self.log.set_aside(last) {
                Ok(name) => self.set_aside = Some(name),
                Err(error) if error.is_final() => return Err(error),
                Err(_) => {
                    self.waiting = Some(Waiting::Cut(leader, received, old_records));
                    return Ok(());
                }
            }
        }
        match self.log.cut(last) {
            Ok(()) => self.copy(leader, received),
            Err(CopyError::Log(error)) if error.is_final() => Err(error),
            Err(CopyError::Log(_)) => {
                // Records that had to be kept are set aside by now, so the retry only removes them.
                self.waiting = Some(Waiting::Cut(leader, received, OldRecords::Delete));
                Ok(())
            }
            Err(refused) => {
                // Damage hides the place of the cut, or a checkpoint contains the records.
                self.member.step(|member| {
                    member.node.abandon_log(old_records);
                    member.must_copy = true;
                });
                self.refuse(format!(
                    "it cannot remove records that the leader does not have: {refused}"
                ));
                Ok(())
            }
        }
    }

    fn append(&mut self, received: ReceivedPiece) -> Result<(), LogError> {
        match self.log.append_copy(received.piece.clone()) {
            Ok(()) => Ok(()),
            Err(CopyError::Log(error)) if error.is_final() => Err(error),
            Err(CopyError::Log(_)) => {
                self.waiting = Some(Waiting::Append(received));
                Ok(())
            }
            Err(refused) => {
                // The consensus has counted these records when it accepted them, and has to forget them again.
                self.member
                    .step(|member| member.node.cut(received.piece.previous));
                self.refuse(refused.to_string());
                Ok(())
            }
        }
    }

    /// Returns whether a piece waits for disk space.
    pub fn waits_for_space(&self) -> bool {
        self.waiting.is_some()
    }

    /// Repeats the change that waits for disk space, and reports the full volume to the member. [Sync](Self::sync) first, because
    /// the checkpoint that frees space may need the earlier records.
    ///
    /// # Errors
    /// As for [`Self::copy`].
    pub fn retry(&mut self) -> Result<(), LogError> {
        match self.waiting.take() {
            None => {}
            Some(Waiting::Cut(leader, received, old)) => self.cut(leader, received, old)?,
            Some(Waiting::Append(received)) => self.append(received)?,
        }
        self.member.step(|member| {
            if self.waiting.is_some() {
                member.full_since.get_or_insert(member.now);
            } else {
                member.full_since = None;
            }
        });
        Ok(())
    }

    fn refuse(&mut self, reason: String) {
        // The log then refuses the next pieces, too, because one is missing.
        self.refusal.get_or_insert(reason);
    }

    /// Returns the reason why the log has refused a piece since the last call. The link has to end then, because the next
    /// pieces do not follow the log.
    pub fn take_refusal(&mut self) -> Option<String> {
        self.refusal.take()
    }

    /// Returns the name of records that the log has set aside since the last call. They may contain confirmed messages
    /// that the cluster has lost, which the caller has to report.
    pub fn take_set_aside(&mut self) -> Option<String> {
        self.set_aside.take()
    }

    /// Syncs the copied records, and acknowledges them.
    ///
    /// # Errors
    /// As for [`Self::copy`].
    pub fn sync(&mut self) -> Result<(), LogError> {
        self.log.sync()?;
        let last = self.log.last();
        self.member.step(|member| member.copied(last));
        Ok(())
    }
}

impl Member {
    /// Returns whether a copied record has waited for disk space for longer than a checkpoint needs to free some.
    pub fn stays_full(&self) -> bool {
        let Some(since) = self.full_since else {
            return false;
        };
        self.now.saturating_sub(since) >= self.newcomers.timeouts.full
    }

    /// Decides to copy the log of the `leader`, because the volume of this node is full and that log is not longer
    /// than `own_bytes`. `leader_bytes`: the length of the leader's log. Returns whether the process has to start again.
    ///
    /// This log can keep segments that the leader has deleted. To delete them, the node needs all records before the
    /// leader's checkpoint, but there is no space for them. The node then lacks committed records, which a majority
    /// without it has. So it may delete its own log.
    pub fn copy_without_space(
        &mut self,
        leader: &History,
        leader_bytes: Option<u64>,
        own_bytes: u64,
    ) -> bool {
        let Some(leader_bytes) = leader_bytes else {
            return false;
        };
        // A longer log would not fit either, and the node would copy it again and again.
        if leader_bytes > own_bytes {
            return false;
        }
        // Only synced records count, because the log can end with records that have no space on the disk yet.
        let lacks_records = self.node.last_synced() < self.node.known_commit().index;
        if !lacks_records || !self.stays_full() {
            return false;
        }
        // The records of a waiting cut are only on the disk, and may have to be set aside.
        if self.node.is_cutting() {
            return false;
        }
        self.begin_copy(leader)
    }
}
