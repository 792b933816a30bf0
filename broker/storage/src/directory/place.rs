//! Locates records by term and index.

use std::sync::Arc;

use warren_consensus::{LogTerms, RecordId};

use crate::directory::Directory;
use crate::disk::Disk;
use crate::error::{LogError, OpenError};
use crate::segment::{Kind, LogEnd, LogPoint, SEGMENT_HEADER_LEN, Segment, SegmentReader};

/// Where a record is stored.
pub(crate) struct Place<F> {
    pub(crate) id: RecordId,
    pub(crate) segment: Arc<Segment<F>>,
    /// Start and end of the record in the segment.
    pub(crate) start: u32,
    pub(crate) end: u32,
    /// `None` if the record is corrupt, or if it precedes `segment` and this place marks the
    /// segment's start.
    pub(crate) kind: Option<Kind>,
    /// The record before this one.
    pub(crate) previous: RecordId,
}

impl<F> Place<F> {
    fn start_of(segment: Arc<Segment<F>>) -> Self {
        Self {
            id: segment.previous,
            start: SEGMENT_HEADER_LEN,
            end: SEGMENT_HEADER_LEN,
            kind: None,
            previous: segment.previous,
            segment,
        }
    }

    /// Returns the location just after the record.
    pub(crate) fn point(&self) -> LogPoint {
        LogPoint {
            segment: self.segment.seq,
            offset: self.end,
        }
    }
}

impl<D: Disk> Directory<D> {
    /// Returns the newest gap-free run of segments, oldest first. Followers can catch up from
    /// these.
    pub(crate) fn continuous_segments(&self) -> Vec<Arc<Segment<D::File>>> {
        let mut segments = self.segments();
        let gap = segments
            .windows(2)
            .rposition(|pair| !pair[1].continues(&pair[0]));
        if let Some(gap) = gap {
            segments.drain(..=gap);
        }
        segments
    }

    /// Returns the terms of the records in the newest gap-free run of segments, up to `last`. Only
    /// segments in which the term changes are read.
    pub(crate) fn terms_until(&self, last: RecordId) -> Result<LogTerms, LogError> {
        let mut segments = self.continuous_segments();
        segments.retain(|segment| segment.previous.index <= last.index);
        let oldest = segments.first().map_or(last, |first| first.previous);
        let mut terms = LogTerms::new(oldest);
        for (number, segment) in segments.iter().enumerate() {
            let next = segments.get(number + 1);
            let end = next.map_or(last, |next| next.previous);
            if end.term > terms.end().term {
                let place = self.last_until(Place::start_of(Arc::clone(segment)), |place| {
                    terms.extend(place.id);
                    place.id.index >= end.index
                })?;
                // The search stops at a seal without passing it to the callback.
                terms.extend(place.id);
            } else {
                terms.extend(end);
            }
            // A corrupt record before the checkpoint hides where the next term starts. Forget the
            // earlier terms rather than fail to start.
            if terms.end() != end {
                terms = LogTerms::new(end);
            }
        }
        Ok(terms)
    }

    /// Finds `record` in the newest gap-free run of segments. If it is the record just before that
    /// run, returns the start of the first segment.
    pub(crate) fn find(&self, record: RecordId) -> Result<Option<Place<D::File>>, LogError> {
        let segments = self.continuous_segments();
        let containing = segments
            .iter()
            .rfind(|segment| segment.previous.index < record.index);
        if let Some(segment) = containing
            && let Some(place) = self.find_in(segment, record)?
        {
            return Ok(Some(place));
        }
        match segments.first() {
            Some(first) if first.previous == record => Ok(Some(Place::start_of(Arc::clone(first)))),
            _ => Ok(None),
        }
    }

    fn find_in(
        &self,
        segment: &Arc<Segment<D::File>>,
        record: RecordId,
    ) -> Result<Option<Place<D::File>>, LogError> {
        let place = self.search(segment, record)?;
        if place.id != record {
            return Ok(None);
        }
        Ok(Some(place))
    }

    /// Returns the last record of a segment.
    pub(crate) fn end_of_segment(
        &self,
        segment: &Arc<Segment<D::File>>,
    ) -> Result<Place<D::File>, LogError> {
        let behind_all = RecordId {
            term: u64::MAX,
            index: u64::MAX,
        };
        self.search(segment, behind_all)
    }

    /// Returns the first record whose index is at least that of `record`, or else the segment's
    /// last record. Skips corrupt records, because a log that has lost some must still replicate
    /// the later ones.
    fn search(
        &self,
        segment: &Arc<Segment<D::File>>,
        record: RecordId,
    ) -> Result<Place<D::File>, LogError> {
        let written = self.ends().written;
        let mut place = Place::start_of(Arc::clone(segment));
        loop {
            place = self.last_until(place, |place| place.id.index >= record.index)?;
            let is_last = place.kind == Some(Kind::Seal) || place.point() >= written.point;
            if place.id.index >= record.index || is_last {
                return Ok(place);
            }
            let mut segment_reader = SegmentReader::new(&self.disk, segment);
            let (end, id) = match readable(segment_reader.next_header(place.end + 8))? {
                Some((offset, next)) => {
                    // A corrupt record's term is unknown. We can assume that of `record`, which
                    // callers have checked against the log's terms.
                    let id = RecordId {
                        term: record.term.min(next.id.term),
                        index: next.id.index.saturating_sub(1),
                    };
                    (offset, id)
                }
                None if written.point.segment == segment.seq => {
                    (written.point.offset, written.last)
                }
                None => return Ok(place),
            };
            place = Place {
                id,
                start: place.end,
                end,
                kind: None,
                previous: place.id,
                ..place
            };
        }
    }

    /// Scans forward from `place` until `is_found` returns true. Stops early at a seal or at the
    /// last readable record.
    fn last_until(
        &self,
        mut place: Place<D::File>,
        mut is_found: impl FnMut(&Place<D::File>) -> bool,
    ) -> Result<Place<D::File>, LogError> {
        let segment = Arc::clone(&place.segment);
        let mut segment_reader = SegmentReader::new(&self.disk, &segment);
        while place.kind != Some(Kind::Seal)
            && !is_found(&place)
            && let Some(header) = readable(segment_reader.header(place.end))?
        {
            place = Place {
                id: header.id,
                start: place.end,
                end: place.end + header.record_len() as u32,
                kind: Some(header.tag.kind),
                previous: place.id,
                ..place
            };
        }
        Ok(place)
    }

    /// If `place` is a seal, returns the end of the log before it and before any seals that
    /// directly precede it.
    pub(crate) fn before_seal(&self, place: &Place<D::File>) -> Result<Option<LogEnd>, LogError> {
        let mut before = None;
        let mut earlier;
        let mut place = place;
        while place.kind == Some(Kind::Seal) {
            let point = LogPoint {
                segment: place.segment.seq,
                offset: place.start,
            };
            let last = place.previous;
            before = Some(LogEnd { point, last });
            if place.start > SEGMENT_HEADER_LEN {
                break;
            }
            earlier = self.find(last)?;
            match &earlier {
                Some(found) => place = found,
                None => break,
            }
        }
        Ok(before)
    }
}

fn readable<T>(header: Result<Option<T>, OpenError>) -> Result<Option<T>, LogError> {
    match header {
        Ok(header) => Ok(header),
        Err(OpenError::Disk(error)) => Err(error),
        // Treat a record of an unknown kind as unreadable.
        Err(_) => Ok(None),
    }
}
