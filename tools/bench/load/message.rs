//! Messages of a load, encoded once and stamped with a number and a time before each send.
//!
//! A body begins with two big-endian numbers of eight bytes: the message's number and the time at which it was due.

use anyhow::{Context, Result, ensure};
use warren_amqp::content::{encode_body_frames, encode_header};
use warren_amqp::{BasicProperties, ToServer};
use warren_testkit::connection::to_queue;

use super::QUEUE;
use super::frames::number_at;

/// Length of a stamp, and minimum length of a body.
const SIZE_MIN: usize = 16;
/// Maximum length of one write to the socket, unless a single message is longer.
const BATCH_LEN: usize = 64 << 10;
const FRAME_MAX: u32 = 131_072;

/// Number and time of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stamp {
    /// Number of the message, from 1.
    pub(crate) number: u64,
    /// Time at which the message was due, in nanoseconds of the monotonic clock.
    pub(crate) due: u64,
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
    pub(crate) fn read(body: &[u8]) -> Result<Self> {
        let (number, due) = number_at(body, 0)
            .zip(number_at(body, 8))
            .context("a body without a stamp")?;
        Ok(Self { number, due })
    }

    /// Writes the stamp at the beginning of a body, which must be long enough.
    pub(crate) fn write(self, body: &mut [u8]) {
        body[..8].copy_from_slice(&self.number.to_be_bytes());
        body[8..16].copy_from_slice(&self.due.to_be_bytes());
    }
}

impl Batch {
    /// Encodes persistent publishes with bodies of `size` bytes.
    ///
    /// # Errors
    /// The body is too short for a stamp.
    pub(super) fn new(size: usize) -> Result<Self> {
        ensure!(
            size >= SIZE_MIN,
            "a body has at least {SIZE_MIN} bytes, for its number and the time it was sent"
        );
        let mut message = Vec::new();
        ToServer::BasicPublish(to_queue(QUEUE)).encode(1, &mut message);
        encode_header(
            1,
            size as u64,
            &BasicProperties {
                delivery_mode: Some(2),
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
        stamp.write(&mut self.bytes[at..]);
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
        let mut batch = Batch::new(20).unwrap();
        let stamps = [5, 6].map(|number| Stamp {
            number,
            due: number * 1000,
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
        assert!(Batch::new(15).is_err());
        assert!(Stamp::read(&[0; 15]).is_err());
    }
}
