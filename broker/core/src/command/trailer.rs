//! The end of a logged publish: its time of arrival, and a checksum that is bound to its place in the log.

use crate::location::Place;

/// Bytes of a trailer.
pub(super) const TRAILER_LEN: usize = 10;

/// Bytes of the time of arrival. They last until the year 10889.
const ARRIVAL_LEN: usize = 6;

/// Time of arrival and checksum of a logged publish.
///
/// The checksum is the XOR of three values: the CRC-32 of the command, a key of the time of arrival,
/// and a key of the place. Only the publisher's session computes the CRC. Later steps add or remove a
/// key, so none of them can give a valid checksum to bytes that have changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Trailer {
    /// Milliseconds since the Unix epoch. 0 until the log writes the command.
    pub(super) arrival_ms: u64,
    checksum: u32,
}

impl Trailer {
    /// Returns the trailer of a command that has no place yet.
    pub(super) fn of(command: &[u8]) -> Self {
        Self {
            arrival_ms: 0,
            checksum: crc32fast::hash(command),
        }
    }

    /// Sets the time of arrival.
    pub(super) fn with_arrival(self, arrival_ms: u64) -> Self {
        let arrival_ms = arrival_ms.min((1 << (8 * ARRIVAL_LEN)) - 1);
        Self {
            arrival_ms,
            checksum: self.checksum ^ time_key(self.arrival_ms) ^ time_key(arrival_ms),
        }
    }

    /// Binds the checksum to the command's place `at`.
    pub(super) fn with_place(self, at: Place) -> Self {
        Self {
            checksum: self.checksum ^ place_key(at),
            ..self
        }
    }

    /// Reverses [`Self::with_place`]. After that, a command from another place than `at` has a wrong checksum.
    pub(super) fn without_place(self, at: Place) -> Self {
        self.with_place(at)
    }

    /// Returns true if this is the trailer of `command`, without a place.
    pub(super) fn matches(self, command: &[u8]) -> bool {
        self == Self::of(command).with_arrival(self.arrival_ms)
    }

    pub(super) fn encode(self) -> [u8; TRAILER_LEN] {
        let mut bytes = [0; TRAILER_LEN];
        bytes[..ARRIVAL_LEN].copy_from_slice(&self.arrival_ms.to_le_bytes()[..ARRIVAL_LEN]);
        bytes[ARRIVAL_LEN..].copy_from_slice(&self.checksum.to_le_bytes());
        bytes
    }

    pub(super) fn decode(bytes: [u8; TRAILER_LEN]) -> Self {
        let [a0, a1, a2, a3, a4, a5, checksum @ ..] = bytes;
        Self {
            arrival_ms: u64::from_le_bytes([a0, a1, a2, a3, a4, a5, 0, 0]),
            checksum: u32::from_le_bytes(checksum),
        }
    }
}

/// Returns 0 for the time 0.
fn time_key(time_ms: u64) -> u32 {
    (time_ms.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as u32
}

/// With the same stamp, two places in one segment never have the same key. The factor is odd, so the same holds for the same
/// offset in two segments, and for any move by whole sectors of 512 bytes within 511 segments.
fn place_key(Place { at, stamp }: Place) -> u32 {
    at.segment.wrapping_mul(0x9e37_79b1).wrapping_add(at.offset) ^ stamp
}
