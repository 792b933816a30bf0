//! The trailer of a logged publish: an arrival time, and a checksum tied to the command's place in
//! the message log.

use crate::location::Place;

/// Size of a trailer in bytes.
pub(super) const TRAILER_LEN: usize = 10;

/// Size of the arrival time in bytes. 48 bits of milliseconds last until the year 10889.
const ARRIVAL_LEN: usize = 6;

/// The arrival time and checksum of a logged publish.
///
/// The checksum XORs together the command's CRC-32, a key derived from the arrival time and a key
/// derived from the place. Only the publisher's session computes the CRC. Later steps just XOR keys
/// in or out, so they can never give corrupt bytes a valid checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Trailer {
    /// Milliseconds since the Unix epoch. 0 until the log writes the command.
    pub(super) arrival_ms: u64,
    checksum: u32,
}

impl Trailer {
    /// Computes the trailer for a command that hasn't been placed yet.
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

    /// Undoes [`Self::with_place`]. If the command was written anywhere other than `at`, the
    /// resulting checksum won't match.
    pub(super) fn without_place(self, at: Place) -> Self {
        self.with_place(at)
    }

    /// Returns true if the checksum matches `command`. The place must have been removed first.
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

/// Derives the checksum key for an arrival time. Time 0 maps to 0.
fn time_key(time_ms: u64) -> u32 {
    (time_ms.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as u32
}

/// Derives the checksum key for a place. For a given stamp, two offsets in one segment never share
/// a key. Because the multiplier is odd, neither does the same offset in two segments, nor do
/// places a whole number of 512-byte sectors apart within 511 segments.
fn place_key(Place { at, stamp }: Place) -> u32 {
    at.segment.wrapping_mul(0x9e37_79b1).wrapping_add(at.offset) ^ stamp
}
