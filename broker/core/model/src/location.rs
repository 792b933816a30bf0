//! Addresses of data in the message log.

/// A byte range within one segment of the message log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Location {
    /// Sequence number of the segment.
    pub segment: u32,
    /// Offset in the segment.
    pub offset: u32,
    /// Length in bytes.
    pub len: u32,
}

/// A location plus a stamp, which together are mixed into a logged message's checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Place {
    /// Where the message is stored.
    pub at: Location,
    /// Distinguishes writes to the same location by different leaders or different logs. Readers
    /// must get it from the log, never from the bytes they are verifying.
    pub stamp: u32,
}

/// Uses stamp 0, which is enough for logs that never rewrite a location, such as in-memory ones.
impl From<Location> for Place {
    fn from(at: Location) -> Self {
        at.stamped(0)
    }
}

impl Location {
    /// Combines this location with the `stamp` that the log assigned to it.
    pub fn stamped(self, stamp: u32) -> Place {
        Place { at: self, stamp }
    }

    /// Returns the subrange of `len` bytes starting at offset `from`, or `None` if out of bounds.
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
    pub fn end(self) -> u64 {
        u64::from(self.offset) + u64::from(self.len)
    }

    /// Returns the offset of `other` within this range, or `None` if it isn't fully contained.
    pub fn offset_of(self, other: Self) -> Option<u32> {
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
