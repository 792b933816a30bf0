//! The follower side of replication: appending the leader's records, and truncating conflicting
//! ones.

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
    /// Verifies a piece of the leader's log and appends its records at the same offsets. May write
    /// to disk, but the records are durable only after [`sync`](Self::sync).
    ///
    /// # Errors
    /// After [`CopyError::Refused`] the log is unchanged. After [`LogError::NoSpace`] it may have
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

    /// Durably truncates the log after `last`, so that no removed record can reappear after a power
    /// cut. `last` must be in [`terms`](Self::terms), and not before the checkpoint's replay
    /// position.
    ///
    /// # Errors
    /// After [`CopyError::Refused`] the log is unchanged. After [`LogError::NoSpace`] it may be
    /// partly truncated, and the caller may retry.
    pub fn cut(&mut self, last: RecordId) -> Result<(), CopyError> {
        if self.failed {
            return Err(LogError::Stopped.into());
        }
        let directory = self.directory.clone();
        // Hold the lock so that no checkpoint moves the replay position past `last` while we
        // truncate.
        let checkpoints = directory.checkpoints();
        self.sync()?;
        let place = match self.directory.find(last)? {
            Some(place) if self.terms().contains(last) => place,
            _ => {
                let reason =
                    format!("cannot truncate after record {last}, which is not in this node's log");
                return Err(CopyError::refused(reason));
            }
        };
        if let Some(checkpoint) = checkpoints.last
            && place.point() < checkpoint.replay_from.point
        {
            let reason = format!(
                "cannot truncate after record {last}, because this node's checkpoint covers later records"
            );
            return Err(CopyError::refused(reason));
        }
        Ok(self.unless_failed(|log| log.cut_at(last, place))?)
    }

    /// Turns off [`Options::accepts_loss`](crate::Options::accepts_loss) for future replays. Call
    /// this once the log has replicas to repair from.
    pub fn refuse_loss(&mut self) {
        self.options.accepts_loss = false;
    }

    /// Syncs the log and replays its snapshots and records, as [`open`](Self::open) does. Used when
    /// a follower becomes the leader.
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
                    "the log should end with record {last}, but is only readable up to record {found}"
                ),
            });
        }
        self.replayed = replayed.len;
        Ok(())
    }

    /// Checks that `piece` continues this log. Returns the segment header if the piece starts a
    /// segment.
    fn check_place(&self, piece: &Piece) -> Result<Option<SegmentHeader>, String> {
        let last = self.last();
        let previous = piece.previous;
        if previous != last {
            return Err(format!(
                "the received records follow record {previous}, but this node's log ends with record {last}"
            ));
        }
        let end = self.point(self.tail);
        let Some(header) = &piece.header else {
            let is_begun = end.offset > SEGMENT_HEADER_LEN && !self.records.is_sealed();
            if piece.start == end && is_begun {
                return Ok(None);
            }
            return Err(format!(
                "the received records start at {:?}, but this node's log ends at {end:?}",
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
                "the received records start at {:?}, but their segment starts at {start:?}",
                piece.start
            ));
        }
        Ok(Some(header))
    }

    /// Checks that a segment with this header would continue the log.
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
            // Our empty last segment may come from another leader, in which case it can be
            // replaced.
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
            return Err("the received segment would replace the one that this node's checkpoint replays from".to_owned());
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

    /// Stages verified records, rewriting `synced_upto` in each header. The leader's value would
    /// mislead recovery after a power cut on this node.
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
        // Lower the synced end first. Otherwise, after a crash during truncation, recovery would
        // report the removed records as lost.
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

    /// Resumes appending after `place`, which must be the last record on disk.
    fn end_with(&mut self, place: Place<D::File>) -> Result<(), LogError> {
        let before_seal = self.directory.before_seal(&place)?;
        self.records.cut(place.id, place.kind, before_seal);
        self.term = self.last().term.max(1);
        self.segment = place.segment;
        // The file may be a truncated copy whose remainder is not zero-filled.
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
        return Err(format!(
            "the received segment header is too short ({} bytes)",
            bytes.len()
        ));
    };
    match SegmentHeader::decode(copy) {
        Ok(header) if header.encode() == bytes => Ok(header),
        Ok(_) => Err("the two copies of the received segment header differ".to_owned()),
        Err(error) => Err(format!("the received segment is invalid: {error}")),
    }
}

/// Verifies the records of a piece for a segment of `segment_len` bytes, and returns their headers.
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
        return Err(format!("the record after {last} is corrupt or incomplete"));
    }
    if last != piece.last || members != piece.members {
        return Err(format!(
            "the records up to {last} do not match the metadata sent with them"
        ));
    }
    let mut end = u64::from(piece.start.offset) + len;
    let is_sealed = headers
        .last()
        .is_some_and(|last| last.tag.kind == Kind::Seal);
    if !is_sealed {
        // Leave room for the seal.
        end += u64::from(RECORD_HEADER_LEN);
    }
    if end > segment_len.into() {
        return Err(format!("record {last} does not fit in its segment"));
    }
    Ok(headers)
}

/// Verifies one record. `last` is the preceding record's ID, and `before` is that record's header
/// if it is in the same piece.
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
        return Err(format!(
            "records {last} and {} must not be sent in the same batch",
            header.id
        ));
    }
    Ok(())
}
