//! The leader's end of a replication link, which streams records to one follower.

use alloc::boxed::Box;

use bytes::Bytes;

use warren_consensus::{ConnectError, LogTerms, NodeId, ProcessId, RecordId};
use warren_storage::{
    Disk, LogError, LogPoint, LogReader, Piece, PieceReader, ReadError, is_bad_sector,
};

use crate::follower_log::ReceivedPiece;
use crate::member::SharedMember;
use crate::repair::Repaired;

/// A message that the leader sends over a replication link.
#[derive(Debug, Clone)]
pub enum FromLeader {
    /// The next records. The first piece on a link is empty, and prompts the follower to acknowledge what it already has.
    Piece(Box<ReceivedPiece>),
    /// The leader has a new checkpoint whose snapshots cover records up to this one.
    Checkpoint(RecordId),
}

/// Why the leader can't send the next records.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// This node is no longer the leader, or the follower has opened a newer link.
    #[error("this node is no longer the leader, or the follower has reconnected")]
    Ended,
    /// The records after this one have been deleted.
    #[error("the message log no longer contains the records after record {0}")]
    Deleted(RecordId),
    /// This segment contains corrupt records. Repair it, then call [`RecordSender::repaired`].
    #[error("message log segment {0} contains corrupt records")]
    Corrupt(u32),
    /// This segment is corrupt, and no node can currently repair it.
    #[error("message log segment {0} is corrupt, and no node can currently repair it")]
    Unrepaired(u32),
    /// Reading failed, because of a disk error or because the records are still corrupt after a repair.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A disk operation failed.
    #[error(transparent)]
    Log(#[from] LogError),
}

/// The result of an attempt to read the next message.
enum Next {
    Message(FromLeader),
    /// The follower has been sent everything that is currently available.
    UpToDate,
    /// Reading would block on the disk.
    WouldBlock,
}

/// Reads the leader's log and produces the messages for one follower.
pub struct RecordSender<D: Disk, M> {
    member: M,
    log: LogReader<D>,
    link: u64,
    /// The last record sent. Initially, the last record that both logs share.
    last: RecordId,
    has_begun: bool,
    /// `None` until `last` has been located in the log.
    pieces: Option<PieceReader<D>>,
    /// A piece that was read ahead of what the member has counted, and is held back until it catches up.
    next: Option<Piece>,
    /// True if a repair has already been requested for the records after `last`.
    is_repaired: bool,
    /// The checkpoint count as of the follower's last update, or `None` if it missed a checkpoint before connecting.
    checkpoints: Option<u64>,
}

impl<D: Disk, M: SharedMember> RecordSender<D, M> {
    /// Opens a link to `process` on the follower `from`, whose log has the given `terms`. Replication starts after the last
    /// common record.
    ///
    /// # Errors
    /// Fails if the follower can't replicate from this node. See [`ConnectError`].
    pub fn connect(
        member: M,
        log: LogReader<D>,
        from: NodeId,
        process: ProcessId,
        terms: &LogTerms,
    ) -> Result<Self, ConnectError> {
        let (link, last) = member.step(|member| member.connect(from, process, terms))?;
        // Send the current checkpoint to a follower that missed it. Otherwise its volume could fill up, while the next checkpoint
        // may be waiting for that very follower.
        let has_missed_one = terms.oldest() < member.read(|it| it.node.log().oldest());
        let checkpoints = if has_missed_one {
            None
        } else {
            Some(member.read(|it| it.progress().checkpoints))
        };
        Ok(Self {
            checkpoints,
            member,
            log,
            link,
            last,
            has_begun: false,
            pieces: None,
            next: None,
            is_repaired: false,
        })
    }

    /// Returns the next message, or `None` if there is nothing to send until [progress](crate::Member::progress) changes. Blocks
    /// on the disk.
    ///
    /// A piece holds at most `bytes_max` bytes of records, or a single larger record. The caller must also send the piece's
    /// [rest](Piece::rest).
    ///
    /// # Errors
    /// See [`LinkError`].
    pub fn next(&mut self, bytes_max: u32) -> Result<Option<FromLeader>, LinkError> {
        match self.read_next(bytes_max, true)? {
            Next::Message(message) => Ok(Some(message)),
            Next::UpToDate | Next::WouldBlock => Ok(None),
        }
    }

    /// Like [`Self::next`], but never blocks on the disk, so it is safe to call from async tasks. The outer `Option` is `None` if
    /// it would have to block, for example because the records aren't in the page cache.
    ///
    /// # Errors
    /// As for [`Self::next`].
    pub fn next_now(&mut self, bytes_max: u32) -> Result<Option<Option<FromLeader>>, LinkError> {
        match self.read_next(bytes_max, false)? {
            Next::Message(message) => Ok(Some(Some(message))),
            Next::UpToDate => Ok(Some(None)),
            Next::WouldBlock => Ok(None),
        }
    }

    /// Reports the outcome of repairing a corrupt segment.
    ///
    /// If the corrupt records are committed and no node has them any more, they can't be replicated. The follower must then make
    /// a full copy of the log files, as if the leader had deleted the segment.
    ///
    /// # Errors
    /// Fails unless the segment was fully repaired. The caller must then close the link.
    pub fn repaired(&self, segment: u32, repaired: Repaired) -> Result<(), LinkError> {
        match repaired {
            Repaired::Completely => Ok(()),
            Repaired::NotYet => Err(LinkError::Unrepaired(segment)),
            Repaired::Partly => {
                if let Some(end) = self.record_behind_corruption(segment)? {
                    // Don't skip uncommitted records, or every follower could discard its log for one that has lost records. If
                    // commits stay blocked, this node steps down, and the next leader doesn't need them.
                    if end.index > self.member.read(|member| member.node.committed()) {
                        return Err(LinkError::Unrepaired(segment));
                    }
                    self.member.step(|member| member.trimmed(end));
                }
                Err(LinkError::Deleted(self.last))
            }
        }
    }

    /// Returns a record from which followers can resume without needing any of the corrupt records in `segment`.
    fn record_behind_corruption(&self, segment: u32) -> Result<Option<RecordId>, LogError> {
        if let Some(end) = self.log.end_of_segment(segment) {
            return Ok(Some(end));
        }
        let last_part = self.log.corrupt_parts(segment)?.pop();
        Ok(last_part.and_then(|part| part.last.or(part.next)))
    }

    fn read_next(&mut self, bytes_max: u32, can_wait: bool) -> Result<Next, LinkError> {
        let link = self.link;
        // Read all three under one lock, so that the end of the log belongs to the link's term.
        let (term, end, progress) = self.member.read(|member| {
            let node = member.node();
            (node.link_term(link), node.log().end(), member.progress())
        });
        let term = term.ok_or(LinkError::Ended)?;
        if !self.has_begun {
            self.has_begun = true;
            return Ok(Next::Message(received(term, link, empty_piece(self.last))));
        }
        if self.checkpoints != Some(progress.checkpoints) {
            if !can_wait {
                return Ok(Next::WouldBlock);
            }
            self.checkpoints = Some(progress.checkpoints);
            if let Some(last) = self.log.last_in_checkpoint() {
                return Ok(Next::Message(FromLeader::Checkpoint(last)));
            }
        }
        if self.pieces.is_none() && can_wait {
            self.pieces = Some(self.find_last()?);
            // The follower may have missed the checkpoint even though both logs start at the same record, because we retain
            // segments for it.
            if let Some(last) = self.log.last_in_checkpoint()
                && last > self.last
            {
                return Ok(Next::Message(FromLeader::Checkpoint(last)));
            }
        }
        let Some(pieces) = &mut self.pieces else {
            return Ok(Next::WouldBlock);
        };
        let read = match self.next.take() {
            Some(next) => Ok(Some(Some(next))),
            None if can_wait => pieces.next(bytes_max).map(Some),
            None => pieces.next_now(bytes_max),
        };
        let piece = match read {
            Ok(Some(Some(piece))) => piece,
            Ok(Some(None)) => return Ok(Next::UpToDate),
            Ok(None) => return Ok(Next::WouldBlock),
            Err(error) => return Err(self.fail(error)),
        };
        // Hold back records that the member hasn't counted, as happens during a leadership transfer. If the follower received
        // them and then reconnected, they would be resent, and it would first truncate records that it had already acknowledged.
        if piece.last.index > end.index {
            self.next = Some(piece);
            return Ok(Next::UpToDate);
        }
        self.last = piece.last;
        self.is_repaired = false;
        Ok(Next::Message(received(term, link, piece)))
    }

    /// Returns a reader positioned after the follower's last record. That record can't be located if it is corrupt, so this may
    /// request a repair.
    fn find_last(&mut self) -> Result<PieceReader<D>, LinkError> {
        if let Some(pieces) = self.log.pieces_after(self.last)? {
            return Ok(pieces);
        }
        match self.log.segment_with(self.last) {
            Some(segment) if !self.is_repaired => Err(self.request_repair(segment)),
            _ => Err(LinkError::Deleted(self.last)),
        }
    }

    /// Converts a read error into a link error, requesting a repair if the records are corrupt.
    ///
    /// The reader is dropped so that the next call seeks again, because the segment's header may have changed. That happens when
    /// a follower connects before a new leader has written the first replicated records of a segment.
    fn fail(&mut self, error: ReadError) -> LinkError {
        self.pieces = None;
        let corrupt = match &error {
            ReadError::Corrupt { position } => Some(position.segment),
            ReadError::Io { position, source } if is_bad_sector(source) => Some(position.segment),
            _ => None,
        };
        match corrupt {
            Some(segment) if !self.is_repaired => self.request_repair(segment),
            _ => error.into(),
        }
    }

    /// Returns the error that asks the caller to repair `segment`. The sender only asks once for the same records, so that a
    /// failed repair doesn't cause a loop.
    fn request_repair(&mut self, segment: u32) -> LinkError {
        self.is_repaired = true;
        LinkError::Corrupt(segment)
    }
}

/// Returns the record that a follower must have before it installs `log`'s checkpoint. Open the checkpoint file before calling
/// this, because a newer checkpoint can replace it. Blocks on the disk.
pub fn last_for_checkpoint<D: Disk>(
    member: &impl SharedMember,
    log: &LogReader<D>,
) -> Option<RecordId> {
    let released = member.read(crate::Member::last_released);
    log.last_in_checkpoint().map(|last| last.max(released))
}

fn received(term: u64, link: u64, piece: Piece) -> FromLeader {
    FromLeader::Piece(Box::new(ReceivedPiece { term, link, piece }))
}

fn empty_piece(last: RecordId) -> Piece {
    Piece {
        start: LogPoint::default(),
        previous: last,
        last,
        header: None,
        records: Bytes::new(),
        rest: None,
        members: None,
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;
    use core::cell::RefCell;

    use warren_storage::{CheckpointPlan, FaultyDisk, Log, Options, Record};

    use super::*;
    use crate::Member;
    use crate::member::tests::{member, sync};

    impl SharedMember for &RefCell<Member> {
        fn step<T>(&self, change: impl FnOnce(&mut Member) -> T) -> T {
            change(&mut self.borrow_mut())
        }

        fn read<T>(&self, read: impl FnOnce(&Member) -> T) -> T {
            read(&self.borrow())
        }
    }

    /// Opens a link to node 2, a learner.
    fn connect<'a>(
        leader: &'a RefCell<Member>,
        log: &Log<FaultyDisk>,
        terms: &LogTerms,
    ) -> Result<RecordSender<FaultyDisk, &'a RefCell<Member>>, ConnectError> {
        RecordSender::connect(leader, log.reader(), NodeId(2), ProcessId(2), terms)
    }

    fn log(epoch_seed: u64) -> Log<FaultyDisk> {
        let options = Options {
            segment_len: 12_288,
            first_segment_len: 12_288,
            epoch_seed,
            ..Options::default()
        };
        Log::open(FaultyDisk::new(512), options, |_| {}).expect("an empty log")
    }

    /// Returns the first piece of another leader's log.
    fn first_copied_piece() -> Piece {
        let mut log = log(1);
        log.begin_term(1);
        log.append(&Record::first_of_term()).expect("it has space");
        log.write().expect("the disk works");
        let pieces = log.reader().pieces_after(RecordId::default());
        let mut pieces = pieces.expect("the disk works").expect("a whole log");
        pieces.next(1_000).expect("readable").expect("a record")
    }

    #[test]
    fn follower_copies_the_files_if_no_node_has_its_next_records() {
        let mut log = log(1);
        log.begin_term(1);
        let member = RefCell::new(member(&[], &[2]));
        while log.end().point.segment < 2 {
            let record = Record::new(Record::first_of_term().tag(), vec![vec![0; 500].into()]);
            log.append(&record.expect("it is short"))
                .expect("it has space");
            log.sync().expect("the disk works");
        }
        member.borrow_mut().written(log.last());
        let mut terms = LogTerms::default();
        terms.extend(RecordId { term: 1, index: 1 });
        let sender = connect(&member, &log, &terms).expect("it leads");
        let uncommitted = sender.repaired(0, Repaired::Partly);
        assert!(matches!(uncommitted, Err(LinkError::Unrepaired(0))));
        assert!(
            connect(&member, &log, &terms).is_ok(),
            "the follower keeps its log"
        );

        sync(&mut member.borrow_mut(), log.last().index);
        let error = sender
            .repaired(0, Repaired::Partly)
            .expect_err("records are missing");
        assert!(matches!(error, LinkError::Deleted(_)), "{error}");
        let refused = connect(&member, &log, &terms).err();
        assert_eq!(refused, Some(ConnectError::NoCommonRecord));
    }

    #[test]
    fn late_follower_gets_the_checkpoint_although_no_segment_is_deleted() {
        let mut log = log(1);
        log.begin_term(1);
        log.append(&Record::first_of_term()).expect("it has space");
        log.sync().expect("the disk works");
        let plan = CheckpointPlan {
            replay_from: log.end(),
            snapshots: Vec::new(),
            live: BTreeMap::new(),
        };
        log.retention().checkpoint(plan).expect("it has space");
        let member = RefCell::new(member(&[], &[2]));
        member.borrow_mut().written(log.last());
        let mut sender = connect(&member, &log, &LogTerms::default()).expect("it leads");
        assert!(sender.next(1_000).expect("it begins").is_some());
        let next = sender.next(1_000).expect("readable");
        assert!(matches!(next, Some(FromLeader::Checkpoint(last)) if last == log.last()));
    }

    #[test]
    fn follower_gets_no_records_that_the_member_does_not_know() {
        let mut log = log(1);
        log.begin_term(1);
        let member = RefCell::new(member(&[], &[2]));
        let mut sender = connect(&member, &log, &LogTerms::default()).expect("it leads");
        assert!(sender.next(1_000).expect("it begins").is_some());
        log.append(&Record::first_of_term()).expect("it has space");
        log.write().expect("the disk works");
        assert!(sender.next(1_000).expect("readable").is_none());
        member.borrow_mut().written(log.last());
        assert!(sender.next(1_000).expect("readable").is_some());
    }

    #[test]
    fn link_begins_before_the_leader_has_written_copied_records() {
        let mut log = log(2);
        let member = RefCell::new(member(&[], &[2]));
        let mut sender = connect(&member, &log, &LogTerms::default()).expect("it leads");
        let first = sender.next(1_000).expect("it begins");
        let last = RecordId::default();
        assert!(matches!(first, Some(FromLeader::Piece(piece)) if piece.piece.last == last));
        assert!(sender.next(1_000).expect("the log is empty").is_none());
        let copied = first_copied_piece();
        log.append_copy(copied.clone()).expect("it has space");
        log.write().expect("the disk works");
        member.borrow_mut().written(log.last());
        let error = sender
            .next(1_000)
            .expect_err("the segment has another header");
        assert!(matches!(error, LinkError::Corrupt(0)), "{error}");
        let next = sender.next(1_000).expect("the log is intact");
        assert!(matches!(next, Some(FromLeader::Piece(next)) if next.piece == copied));
    }
}
