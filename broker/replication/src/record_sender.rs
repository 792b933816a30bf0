//! The leader's end of the link on which a follower receives records.

use alloc::boxed::Box;

use bytes::Bytes;

use warren_consensus::{ConnectError, LogTerms, NodeId, ProcessId, RecordId};
use warren_storage::{
    Disk, LogError, LogPoint, LogReader, Piece, PieceReader, ReadError, is_bad_sector,
};

use crate::follower_log::ReceivedPiece;
use crate::member::SharedMember;
use crate::repair::Repaired;

/// A message of the leader on a link.
#[derive(Debug, Clone)]
pub enum FromLeader {
    /// The next records. The first piece has none, and the follower acknowledges the records that it has.
    Piece(Box<ReceivedPiece>),
    /// The leader has a new checkpoint, whose snapshots contain records up to this one.
    Checkpoint(RecordId),
}

/// The reason why a leader cannot send the next records.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// Another node leads, or the follower has begun another link.
    #[error("this node does not lead any more, or the follower has a newer link")]
    Ended,
    /// The log has deleted the records behind this one.
    #[error("the log does not contain the records after {0} any more")]
    Deleted(RecordId),
    /// This segment has damaged records. Repair them, and call [`RecordSender::repaired`].
    #[error("segment {0} of the log has damaged records")]
    Damaged(u32),
    /// No node can repair this segment now.
    #[error("segment {0} of the log is damaged, and no node can repair it now")]
    Unrepaired(u32),
    /// The disk fails, or the records are still damaged.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The disk fails.
    #[error(transparent)]
    Log(#[from] LogError),
}

/// The result of an attempt to read the next message.
enum Next {
    Message(FromLeader),
    /// The follower has all records that it may get now.
    UpToDate,
    /// The attempt would have to wait for the disk.
    WouldBlock,
}

/// Reads the log for a follower.
pub struct RecordSender<D: Disk, M> {
    member: M,
    log: LogReader<D>,
    link: u64,
    /// The last sent record. At the begin of the link, the last one that the follower has.
    last: RecordId,
    has_begun: bool,
    /// Absent until the log has found `last`.
    pieces: Option<PieceReader<D>>,
    /// A piece that the member does not know yet.
    next: Option<Piece>,
    /// True after the repair of the records behind `last`.
    is_repaired: bool,
    /// Number of checkpoints that the follower knows. `None`: the follower has missed one before this link.
    checkpoints: Option<u64>,
}

impl<D: Disk, M: SharedMember> RecordSender<D, M> {
    /// Starts a link to the `process` of the follower `from`, whose log has the `terms`. It begins behind the last common record.
    ///
    /// # Errors
    /// The follower cannot copy records from this node.
    pub fn connect(
        member: M,
        log: LogReader<D>,
        from: NodeId,
        process: ProcessId,
        terms: &LogTerms,
    ) -> Result<Self, ConnectError> {
        let (link, last) = member.step(|member| member.connect(from, process, terms))?;
        // Without the present checkpoint, the follower's volume can become full, and the next checkpoint may wait for this follower.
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

    /// Returns the next message, or `None` until there is [progress](crate::Member::progress). Waits for the disk.
    ///
    /// A piece has at most `bytes_max` bytes of records, or one longer record. The caller also sends its [rest](Piece::rest).
    ///
    /// # Errors
    /// See [`LinkError`].
    pub fn next(&mut self, bytes_max: u32) -> Result<Option<FromLeader>, LinkError> {
        match self.read_next(bytes_max, true)? {
            Next::Message(message) => Ok(Some(message)),
            Next::UpToDate | Next::WouldBlock => Ok(None),
        }
    }

    /// As [`Self::next`], but never waits for the disk, so that async tasks can call it. Returns `None` if the records are not
    /// in the page cache.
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

    /// Continues after the repair of a damaged segment.
    ///
    /// If no node has the damaged records any more, and they are committed, the follower cannot copy them. It then has to copy the files of the log, as
    /// if the leader had deleted the segment.
    ///
    /// # Errors
    /// The link has to end.
    pub fn repaired(&self, segment: u32, repaired: Repaired) -> Result<(), LinkError> {
        match repaired {
            Repaired::Completely => Ok(()),
            Repaired::NotYet => Err(LinkError::Unrepaired(segment)),
            Repaired::Partly => {
                if let Some(end) = self.record_behind_damage(segment)? {
                    // Otherwise all followers could give up their logs for one that has lost records. Without commits, this
                    // node resigns, and the next leader does not need the records.
                    if end.index > self.member.read(|member| member.node.committed()) {
                        return Err(LinkError::Unrepaired(segment));
                    }
                    self.member.step(|member| member.trimmed(end));
                }
                Err(LinkError::Deleted(self.last))
            }
        }
    }

    /// Returns a record from which on followers need none of the damaged records of a segment.
    fn record_behind_damage(&self, segment: u32) -> Result<Option<RecordId>, LogError> {
        if let Some(end) = self.log.end_of_segment(segment) {
            return Ok(Some(end));
        }
        let last_part = self.log.damaged_parts(segment)?.pop();
        Ok(last_part.and_then(|part| part.last.or(part.next)))
    }

    fn read_next(&mut self, bytes_max: u32, can_wait: bool) -> Result<Next, LinkError> {
        let link = self.link;
        // One read returns all three, so that the end of the log belongs to the term of the link.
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
            // Both logs can begin with the same record, because this one keeps segments for the follower.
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
        // During a hand-over, the member does not count new records. A follower that had them and connected again would
        // get them twice, and first cut its log before them, although it has acknowledged them.
        if piece.last.index > end.index {
            self.next = Some(piece);
            return Ok(Next::UpToDate);
        }
        self.last = piece.last;
        self.is_repaired = false;
        Ok(Next::Message(received(term, link, piece)))
    }

    /// Returns a reader for the records after the last one that the follower has. The log does not find a damaged one.
    fn find_last(&mut self) -> Result<PieceReader<D>, LinkError> {
        if let Some(pieces) = self.log.pieces_after(self.last)? {
            return Ok(pieces);
        }
        match self.log.segment_with(self.last) {
            Some(segment) if !self.is_repaired => Err(self.request_repair(segment)),
            _ => Err(LinkError::Deleted(self.last)),
        }
    }

    /// Returns the reason why the log could not read the next records.
    ///
    /// The next call searches the log again, because the segment may have got another header. When its first followers connect,
    /// a new leader may still have to write the first records of a segment that it has copied.
    fn fail(&mut self, error: ReadError) -> LinkError {
        self.pieces = None;
        let damaged = match &error {
            ReadError::Corrupt { position } => Some(position.segment),
            ReadError::Io { position, source } if is_bad_sector(source) => Some(position.segment),
            _ => None,
        };
        match damaged {
            Some(segment) if !self.is_repaired => self.request_repair(segment),
            _ => error.into(),
        }
    }

    /// Returns the error that asks the caller to repair a segment. The sender asks once for the same records, because it would
    /// loop if the repair did not help.
    fn request_repair(&mut self, segment: u32) -> LinkError {
        self.is_repaired = true;
        LinkError::Damaged(segment)
    }
}

/// Returns the record that a follower needs before it installs the checkpoint of `log`. Open the file first, because a newer
/// checkpoint can replace it. Waits for the disk.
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

    /// Starts a link to the learner 2.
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
        assert!(matches!(error, LinkError::Damaged(0)), "{error}");
        let next = sender.next(1_000).expect("the log is intact");
        assert!(matches!(next, Some(FromLeader::Piece(next)) if next.piece == copied));
    }
}
