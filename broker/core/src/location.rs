//! Locations in the log.

/// A byte range in a segment of the node's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Location {
    /// Sequence number of the segment.
    pub segment: u32,
    /// Offset in the segment.
    pub offset: u32,
    /// Length in bytes.
    pub len: u32,
}

/// All that the checksum of a logged message is bound to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Place {
    /// The bytes in the log.
    pub at: Location,
    /// A number from the log, which differs if another leader or another log has written to the same location. A reader must
    /// not take it from the bytes that it checks.
    pub stamp: u32,
}

/// The place in a log whose locations are written only once, such as one in memory.
impl From<Location> for Place {
    fn from(at: Location) -> Self {
        at.stamped(0)
    }
}

impl Location {
    /// Returns the place of this location with the log's `stamp` for it.
    pub fn stamped(self, stamp: u32) -> Place {
        Place { at: self, stamp }
    }

    /// Returns the range of `len` bytes at offset `from` of this one. Returns `None` if it exceeds
    /// this range.
    pub fn part(self, from: u32, len: u32) -> Option<Self> {
        let end = from.checked_add(len)?;
        let offset = self.offset.checked_add(from)?;
        (end <= self.len).then_some(Self {
            segment: self.segment,
            offset,
            len,
        })
    }

    /// End offset in the segment.
    pub(crate) fn end(self) -> u64 {
        u64::from(self.offset) + u64::from(self.len)
    }

    /// Returns the offset of `other` in this range. Returns `None` if this range does not contain
    /// it.
    pub(crate) fn offset_of(self, other: Self) -> Option<u32> {
        if self.segment != other.segment || other.end() > self.end() {
            return None;
        }
        other.offset.checked_sub(self.offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WHOLE: Location = Location {
        segment: 3,
        offset: 100,
        len: 50,
    };

    #[test]
    fn part_must_be_inside_its_location() {
        assert_eq!(
            WHOLE.part(10, 40),
            Some(Location {
                segment: 3,
                offset: 110,
                len: 40
            })
        );
        assert_eq!(
            WHOLE.part(50, 0),
            Some(Location {
                segment: 3,
                offset: 150,
                len: 0
            })
        );
        assert_eq!(WHOLE.part(10, 41), None);
        assert_eq!(WHOLE.part(u32::MAX, 2), None);
    }

    #[test]
    fn offset_of_a_part_is_found() {
        let part = Location {
            segment: 3,
            offset: 110,
            len: 40,
        };
        assert_eq!(WHOLE.offset_of(part), Some(10));
        assert_eq!(WHOLE.offset_of(Location { segment: 4, ..part }), None);
        assert_eq!(WHOLE.offset_of(Location { len: 41, ..part }), None);
        assert_eq!(WHOLE.offset_of(Location { offset: 99, ..part }), None);
    }
}
