//! The log of a follower: it copies the leader's records, and removes records that the leader does
//! not have.

use bytes::{Bytes, BytesMut};
use warren_consensus::{Members, RecordId};

use super::Log;
use super::staged::STAGED_MAX;
use crate::directory::Place;
use crate::disk::Disk;
use crate::error::{CopyError, LogError, OpenError};
use crate::piece::Piece;
use crate::recovery::{self, Recovered};
use crate::segment::{
    Kind, LogEnd, LogPoint, RECORD_HEADER_LEN, RecordHeader, RecordHeaders, SEGMENT_HEADER_LEN,
    Salt, SegmentHeader, file_name,
};
use crate::synced_end::SyncedEnd;

impl<D: Disk> Log<D> {
    /// Appends records of the leader's log at the same place. They are durable after
    /// [`sync`](Self::sync). Verifies the piece completely, and may write to the disk.
    ///
    /// # Errors
    /// After [`CopyError::Refused`] the log did not change. After [`LogError::NoSpace`] it may have
    /// synced earlier records, and the caller may retry.
    pub fn append_copy(&mut self, piece: Piece) -> Result<(), CopyError> {
        if self.failed {
            return Err(LogError::Stopped.into());
        }
        let header = self.check_place(&piece).map_err(CopyError::refused)?;
        let mut salt = self.segment.salt;
        let mut segment_len = self.segment.len;
        if let Some(header) = &header {
            salt = Salt::new(header.seq, header.epoch);
            segment_len = header.segment_len;
        }
        let records = check_records(&piece, salt, segment_len).map_err(CopyError::refused)?;
        self.unless_failed(|log| {
            if let Some(header) = header {
                log.begin_copied_segment(&header)?;
            }
            log.stage_copies(&records, piece.records);
            if log.staged.len >= STAGED_MAX {
                log.write_staged()?;
            }
            Ok(())
        })?;
        Ok(())
    }

    /// Removes all records after `last` and syncs this. Then no removed record can return after a
    /// power cut. `last` must be in [`terms`](Self::terms), and not before the checkpoint's replay
    /// position.
    ///
    /// # Errors
    /// After [`CopyError::Refused`] the log did not change. After [`LogError::NoSpace`] the log may
    /// have lost some of the records, and the caller may retry.
    pub fn cut(&mut self, last: RecordId) -> Result<(), CopyError> {
        if self.failed {
            return Err(LogError::Stopped.into());
        }
        let directory = self.directory.clone();
        // The lock keeps a new checkpoint from moving the replay position behind `last` during the cut.
        let checkpoints = directory.checkpoints();
        self.sync()?;
        let place = match self.directory.find(last)? {
            Some(place) if self.terms().contains(last) => place,
            _ => {
                let reason =
                    format!("it does not contain record {last}, after which it should end");
                return Err(CopyError::refused(reason));
            }
        };
        if let Some(checkpoint) = checkpoints.last
            && place.point() < checkpoint.replay_from.point
        {
            let reason = format!("its checkpoint contains records after {last}");
            return Err(CopyError::refused(reason));
        }
        Ok(self.unless_failed(|log| log.cut_at(last, place))?)
    }

    /// Ends [`Options::accepts_loss`](crate::Options::accepts_loss) for later replays, because other nodes have copies now.
    pub fn refuse_loss(&mut self) {
        self.options.accepts_loss = false;
    }

    /// Syncs the log and visits its content again, as [`open`](Self::open) does. A follower needs
    /// this when it becomes the leader.
    pub fn replay(&mut self, visit: impl FnMut(Recovered)) -> Result<(), OpenError> {
        self.sync()?;
        let replayed = recovery::replay_open_log(&self.directory, &self.options, visit)?;
        let found = replayed.records.last();
        let last = self.last();
        if found != last {
            return Err(OpenError::Corrupt {
                file: file_name(self.segment.seq),
                offset: u64::from(self.tail),
                reason: format!(
                    "the log contains record {last}, but only record {found} is readable"
                ),
            });
        }
        self.replayed = replayed.len;
        Ok(())
    }

    /// Checks that a piece continues this log. Returns the header if the piece begins a segment,
    /// and the reason if it does not continue the log.
    fn check_place(&self, piece: &Piece) -> Result<Option<SegmentHeader>, String> {
        let last = self.last();
        let previous = piece.previous;
        if previous != last {
            return Err(format!(
                "the records follow record {previous}, but the log ends with record {last}"
            ));
        }
        let end = self.point(self.tail);
        let Some(header) = &piece.header else {
            let is_begun = end.offset > SEGMENT_HEADER_LEN && !self.records.is_sealed();
            if piece.start == end && is_begun {
                return Ok(None);
            }
            return Err(format!(
                "the records begin at {:?}, but the log ends at {end:?}",
                piece.start
            ));
        };
        let header = decode_header(header)?;
        self.check_header(&header)?;
        let start = LogPoint {
            segment: header.seq,
            offset: SEGMENT_HEADER_LEN,
        };
        if piece.start != start {
            return Err(format!(
                "the records begin at {:?}, but their segment at {start:?}",
                piece.start
            ));
        }
        Ok(Some(header))
    }

    /// Checks that a new segment with this header continues the log. Returns the reason if it does
    /// not.
    fn check_header(&self, header: &SegmentHeader) -> Result<(), String> {
        let is_empty = self.tail == SEGMENT_HEADER_LEN;
        let mut expected = SegmentHeader {
            cluster_id: self.options.cluster_id,
            previous: self.last(),
            ..*header
        };
        let seq;
        if self.records.is_sealed() {
            seq = self.segment.seq.checked_add(1);
            expected.prev_epoch = self.segment.epoch;
        } else {
            // Another leader may have begun the same segment.
            seq = is_empty.then_some(self.segment.seq);
            expected.prev_epoch = self.segment.prev_epoch;
        }
        expected.seq = seq.unwrap_or(u32::MAX);
        if *header != expected || seq.is_none() {
            return Err(format!(
                "{} does not continue the log, which ends at {:?}. Found {header:?}, expected {expected:?}",
                file_name(header.seq),
                self.point(self.tail)
            ));
        }
        if is_empty && !self.is_current_segment(header) && self.is_replayed_from(header.seq) {
            return Err("its checkpoint begins in a different segment".to_owned());
        }
        Ok(())
    }

    fn begin_copied_segment(&mut self, header: &SegmentHeader) -> Result<(), LogError> {
        if self.is_current_segment(header) {
            return Ok(());
        }
        self.begin_segment(header)
    }

    fn is_current_segment(&self, header: &SegmentHeader) -> bool {
        let own = &self.segment;
        own.seq == header.seq && own.epoch == header.epoch && own.len == header.segment_len
    }

    fn is_replayed_from(&self, seq: u32) -> bool {
        self.checkpoint()
            .is_some_and(|checkpoint| checkpoint.replay_from.point.segment == seq)
    }

    /// Stages verified records. Their headers get the synced end of this log. The leader's one
    /// would be wrong after a power cut on this node.
    fn stage_copies(&mut self, headers: &[RecordHeader], records: Bytes) {
        let len = records.len() as u32;
        let mut records = BytesMut::from(records);
        let mut at = 0;
        for header in headers {
            let own = RecordHeader {
                synced_upto: self.synced,
                ..*header
            };
            let encoded = own.encode(self.segment.salt, self.tail);
            records[at..at + encoded.len()].copy_from_slice(&encoded);
            self.records
                .add(header.id, header.tag.kind, self.point(self.tail));
            self.term = header.id.term;
            at += header.record_len() as usize;
            let end = self.tail + header.record_len() as u32;
            self.segment.note_term(self.tail..end, header.id.term);
            self.tail = end;
        }
        self.staged.push(&[], &[records.freeze()], len);
    }

    fn cut_at(&mut self, last: RecordId, place: Place<D::File>) -> Result<(), LogError> {
        // The synced end moves first. After a crash during the cut, recovery would otherwise report the removed records as lost.
        if let Some(file) = &self.synced_end {
            let end = SyncedEnd {
                end: LogEnd {
                    point: place.point(),
                    last,
                },
                is_sealed: place.kind == Some(Kind::Seal),
            };
            file.lower(&self.directory.disk, end)?;
        }
        if place.segment.seq < self.segment.seq {
            self.directory.delete_segments_after(place.segment.seq)?;
            let end = self.directory.end_of_segment(&place.segment)?;
            self.end_with(end)?;
        }
        if place.end < self.tail {
            let segment = self.directory.shorten_segment(&place.segment, place.end)?;
            self.end_with(Place { segment, ..place })?;
        }
        debug_assert_eq!(self.last(), last);
        Ok(())
    }

    /// Continues after this record, which is the last one on the disk.
    fn end_with(&mut self, place: Place<D::File>) -> Result<(), LogError> {
        let before_seal = self.directory.before_seal(&place)?;
        self.records.cut(place.id, place.kind, before_seal);
        self.term = self.last().term.max(1);
        self.segment = place.segment;
        // The file may be a copy with reserved space.
        self.filled = place.end;
        self.tail = place.end;
        self.written = place.end;
        self.synced = place.end;
        self.publish_written();
        self.publish_synced();
        Ok(())
    }
}

fn decode_header(bytes: &[u8]) -> Result<SegmentHeader, String> {
    let Some(copy) = bytes.first_chunk() else {
        return Err(format!("a segment's header has {} bytes", bytes.len()));
    };
    match SegmentHeader::decode(copy) {
        Ok(header) if header.encode() == bytes => Ok(header),
        Ok(_) => Err("a segment is invalid: the copies of its header differ".to_owned()),
        Err(error) => Err(format!("a segment is invalid: {error}")),
    }
}

/// Verifies the records of a piece in a segment of `segment_len` bytes. Returns their headers, or
/// the reason why they are invalid.
fn check_records(piece: &Piece, salt: Salt, segment_len: u32) -> Result<Vec<RecordHeader>, String> {
    let mut headers: Vec<RecordHeader> = Vec::new();
    let mut last = piece.previous;
    let mut len = 0;
    let mut members = None;
    for (header, payload) in RecordHeaders::new(&piece.records, salt, piece.start.offset) {
        check_record(&header, payload, last, headers.last())?;
        if header.tag.kind == Kind::Members {
            members = Members::decode(payload);
        }
        last = header.id;
        len += header.record_len();
        headers.push(header);
    }
    if len != piece.records.len() as u64 || headers.is_empty() {
        return Err(format!("the record after {last} is damaged or incomplete"));
    }
    if last != piece.last || members != piece.members {
        return Err(format!(
            "the records up to {last} differ from their description"
        ));
    }
    let mut end = u64::from(piece.start.offset) + len;
    let is_sealed = headers
        .last()
        .is_some_and(|last| last.tag.kind == Kind::Seal);
    if !is_sealed {
        // The segment still needs a seal at its end.
        end += u64::from(RECORD_HEADER_LEN);
    }
    if end > segment_len.into() {
        return Err(format!("record {last} exceeds its segment"));
    }
    Ok(headers)
}

/// Verifies a record. `last` is the record before it, and `before` its header if both are in one
/// piece.
fn check_record(
    header: &RecordHeader,
    payload: &[u8],
    last: RecordId,
    before: Option<&RecordHeader>,
) -> Result<(), String> {
    header.check_order(last)?;
    if crc32c::crc32c(payload) != header.crc_payload {
        return Err(format!("record {} does not match its checksum", header.id));
    }
    let Some(before) = before else {
        return Ok(());
    };
    let ends_piece = matches!(before.tag.kind, Kind::Seal | Kind::Members);
    if ends_piece || before.id.term != header.id.term {
        return Err(format!("records {last} and {} are in one piece", header.id));
    }
    Ok(())
}
