//! Messages of a load, encoded once and stamped with a number and a time before each send.
//!
//! A body begins with two big-endian numbers of eight bytes: the message's number and the time of
//! sending.

use anyhow::{Context, Result, ensure};
use warren_amqp::content::{encode_body_frames, encode_header};
use warren_amqp::{BasicProperties, ToServer};
use warren_testkit::connection::to_exchange;

use super::frames::number_at;

/// Length of a stamp, and minimum length of a body.
pub(crate) const SIZE_MIN: usize = 16;
/// Maximum length of one write to the socket, unless a single message is longer.
const BATCH_LEN: usize = 64 << 10;
const FRAME_MAX: u32 = 131_072;
/// Position of the producer's number in a message's number, in bits.
const PRODUCER_SHIFT: u32 = 40;

/// Number and time of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Stamp {
    /// Number of the producer, below 2^24 and unique in the process.
    pub(super) producer: u64,
    /// Number of the message, from 1 for each producer.
    pub(super) number: u64,
    /// Time of sending in nanoseconds of the monotonic clock.
    pub(super) sent: u64,
}

/// Consecutive encoded publishes.
#[derive(Debug)]
pub(super) struct Batch {
    bytes: Vec<u8>,
    message_len: usize,
    /// Offset of the body in a message.
    body_at: usize,
}

impl Stamp {
    /// Reads the stamp at the beginning of a body.
    ///
    /// # Errors
    /// The body is too short.
    pub(super) fn read(body: &[u8]) -> Result<Self> {
        let (number, sent) = number_at(body, 0)
            .zip(number_at(body, 8))
            .context("a body without a stamp")?;
        Ok(Self {
            producer: number >> PRODUCER_SHIFT,
            number: number & ((1 << PRODUCER_SHIFT) - 1),
            sent,
        })
    }

    /// A number for the checksums of publishers and consumers, which must be equal at the end.
    pub(super) fn identity(self) -> u64 {
        self.producer << PRODUCER_SHIFT | self.number
    }
}

impl Batch {
    /// Encodes publishes with bodies of `size` bytes.
    ///
    /// # Errors
    /// The body is too short for a stamp.
    pub(super) fn new(
        exchange: &str,
        routing_key: &str,
        size: usize,
        persistent: bool,
    ) -> Result<Self> {
        ensure!(
            size >= SIZE_MIN,
            "a body has at least {SIZE_MIN} bytes, for its number and the time it was sent"
        );
        let mut message = Vec::new();
        let publish = to_exchange(exchange, routing_key);
        ToServer::BasicPublish(publish).encode(1, &mut message);
        let delivery_mode = Some(if persistent { 2 } else { 1 });
        encode_header(
            1,
            size as u64,
            &BasicProperties {
                delivery_mode,
                ..BasicProperties::default()
            },
            &mut message,
        );
        let body_at = message.len() + 7;
        encode_body_frames(1, &vec![b'x'; size], FRAME_MAX, &mut message);
        let bytes = message.repeat((BATCH_LEN / message.len()).max(1));
        Ok(Self {
            bytes,
            message_len: message.len(),
            body_at,
        })
    }

    /// Number of messages.
    pub(super) fn capacity(&self) -> u64 {
        (self.bytes.len() / self.message_len) as u64
    }

    /// Writes the stamp of the message at `position`.
    pub(super) fn stamp(&mut self, position: u64, stamp: Stamp) {
        let at = position as usize * self.message_len + self.body_at;
        self.bytes[at..at + 8].copy_from_slice(&stamp.identity().to_be_bytes());
        self.bytes[at + 8..at + 16].copy_from_slice(&stamp.sent.to_be_bytes());
    }

    /// Bytes of the first `count` messages.
    pub(super) fn bytes(&self, count: u64) -> &[u8] {
        &self.bytes[..count as usize * self.message_len]
    }
}

#[cfg(test)]
mod tests {
    use warren_amqp::{Frame, decode_frame};

    use super::*;

    #[test]
    fn each_message_of_a_batch_has_its_stamp() {
        let mut batch = Batch::new("", "queue", 20, true).unwrap();
        let stamps = [5, 6].map(|number| Stamp {
            producer: 3,
            number,
            sent: number * 1000,
        });
        for (position, stamp) in (0..).zip(stamps) {
            batch.stamp(position, stamp);
        }
        let mut bytes = batch.bytes(2);
        let mut bodies = Vec::new();
        while let Some((frame, len)) = decode_frame(bytes, FRAME_MAX).unwrap() {
            if let Frame::Body { payload, .. } = frame {
                assert_eq!(payload.len(), 20);
                bodies.push(Stamp::read(payload).unwrap());
            }
            bytes = &bytes[len..];
        }
        assert_eq!(bodies, stamps);
    }

    #[test]
    fn body_too_short_for_a_stamp_is_rejected() {
        assert!(Batch::new("", "queue", 15, false).is_err());
        assert!(Stamp::read(&[0; 15]).is_err());
    }
}
