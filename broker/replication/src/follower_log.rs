//! Applies replicated records to a follower's log, so that it converges on the leader's.

use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::{String, ToString};

use warren_consensus::{Accepted, Batch, History, NodeId, OldRecords};
use warren_storage::{CopyError, Disk, Log, LogError, Piece};

use crate::member::{Member, SharedMember};

/// A run of records received from the leader.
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
    /// Returns the metadata that the consensus state machine needs to accept these records.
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

/// Writes replicated records to this node's log. Nothing else may write to the log in the meantime.
pub struct FollowerLog<D: Disk, M> {
    log: Log<D>,
    member: M,
    /// An operation to retry once disk space is available.
    waiting: Option<Waiting>,
    /// Why the log rejected a piece.
    refusal: Option<String>,
    /// The name under which records were last quarantined.
    quarantined: Option<String>,
}

enum Waiting {
    /// Truncate the records that conflict with the leader's, then append the received ones.
    Cut(NodeId, ReceivedPiece, OldRecords),
    Append(ReceivedPiece),
}

impl<D: Disk, M: SharedMember> FollowerLog<D, M> {
    /// Takes ownership of this node's log.
    pub fn new(log: Log<D>, member: M) -> Self {
        // The leader writes into its spare segment during a checkpoint, and we must be able to replicate those records.
        log.retention().use_spare_segment(true);
        if let Some(checkpoint) = log.checkpoint() {
            member.step(|member| member.node.note_commit(checkpoint.replay_from.last));
        }
        Self {
            log,
            member,
            waiting: None,
            refusal: None,
            quarantined: None,
        }
    }

    /// Returns the log.
    pub fn log(&self) -> &Log<D> {
        &self.log
    }

    /// Returns the log, for changes other than replication.
    pub fn log_mut(&mut self) -> &mut Log<D> {
        &mut self.log
    }

    /// Stops replicating and gives the log back.
    pub fn into_log(self) -> Log<D> {
        self.log
    }

    /// Writes records received from `leader`. They aren't durable until [`Self::sync`].
    ///
    /// If the volume is full, [`Self::waits_for_space`] becomes true. Call [`Self::retry`] until it is false again before passing
    /// in more records.
    ///
    /// # Errors
    /// Fails on a fatal disk error, after which the process must exit.
    pub fn copy(&mut self, leader: NodeId, received: ReceivedPiece) -> Result<(), LogError> {
        let accepted = self
            .member
            .step(|member| member.node.accept(leader, &received.batch()));
        match accepted {
            Accepted::Write => self.append(received),
            Accepted::Known => Ok(()),
            Accepted::Cut(old_records) => self.cut(leader, received, old_records),
            Accepted::Refused => {
                self.refuse("the records come from a former leader or do not continue this node's message log".to_owned());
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
        // Quarantine before truncating, so that a crash in between loses nothing.
        if old_records == OldRecords::Quarantine {
            match self.log.quarantine(last) {
                Ok(name) => self.quarantined = Some(name),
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
                // Anything worth keeping is quarantined by now, so the retry only has to truncate.
                self.waiting = Some(Waiting::Cut(leader, received, OldRecords::Delete));
                Ok(())
            }
            Err(refused) => {
                // The truncation point is corrupt or already covered by a checkpoint, so copy the leader's whole log instead.
                self.member.step(|member| {
                    member.node.abandon_log(old_records);
                    member.must_copy = true;
                });
                self.refuse(format!(
                    "failed to truncate records that conflict with the leader's: {refused}"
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
                // The state machine counted these records when it accepted them, so roll that back.
                self.member
                    .step(|member| member.node.cut(received.piece.previous));
                self.refuse(refused.to_string());
                Ok(())
            }
        }
    }

    /// Returns whether a piece is waiting for disk space.
    pub fn waits_for_space(&self) -> bool {
        self.waiting.is_some()
    }

    /// Retries the operation that is waiting for disk space, and tells the member whether the volume is still full. Call
    /// [`sync`](Self::sync) first, because the checkpoint that frees space may depend on the earlier records.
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
        // Keep the first reason. Later pieces are only rejected because of the gap that it left.
        self.refusal.get_or_insert(reason);
    }

    /// Returns why a piece was rejected, if one has been since the last call. The caller must then close the link, because the
    /// following pieces can't be appended either.
    pub fn take_refusal(&mut self) -> Option<String> {
        self.refusal.take()
    }

    /// Returns the name of any records quarantined since the last call. The caller must report them, because they may hold
    /// confirmed messages that the cluster has lost.
    pub fn take_quarantined(&mut self) -> Option<String> {
        self.quarantined.take()
    }

    /// Syncs the replicated records and acknowledges them to the leader.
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
    /// Returns whether replication has been blocked on disk space for longer than a checkpoint should take to free some.
    pub fn stays_full(&self) -> bool {
        let Some(since) = self.full_since else {
            return false;
        };
        self.now.saturating_sub(since) >= self.newcomers.timeouts.full
    }

    /// Recovers from a full volume by replacing the log with a copy of the leader's, provided that the leader's (`leader_bytes`)
    /// is no larger than ours (`own_bytes`). Returns true if the process must restart to make the copy.
    ///
    /// This breaks a deadlock. A follower may hold segments that the leader has already deleted, but can't delete them until it
    /// has every record before the leader's checkpoint, for which it has no space. Since a majority has committed records without
    /// this node, discarding its log is safe.
    pub fn copy_without_space(
        &mut self,
        leader: &History,
        leader_bytes: Option<u64>,
        own_bytes: u64,
    ) -> bool {
        let Some(leader_bytes) = leader_bytes else {
            return false;
        };
        // A larger log wouldn't fit either, and we would copy it over and over.
        if leader_bytes > own_bytes {
            return false;
        }
        // Only count synced records, because the last ones accepted may not have fit on the disk.
        let lacks_records = self.node.last_synced() < self.node.known_commit().index;
        if !lacks_records || !self.stays_full() {
            return false;
        }
        // Records awaiting truncation exist only on disk, and may still need to be quarantined.
        if self.node.is_cutting() {
            return false;
        }
        self.begin_copy(leader)
    }
}
