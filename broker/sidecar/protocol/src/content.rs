//! Reassembles messages from their frames, which may be interleaved with frames for other channels.

use alloc::vec::Vec;

use warren_amqp::{Frame, ReplyCode, decode_frame};

use crate::error::Refusal;

/// Frames are coalesced into parts of up to this size.
const PART_BYTES: usize = 64 << 10;

/// The frames of a partially received message.
#[derive(Debug)]
pub(crate) struct Assembly {
    /// Method, header and body frames as received. The first part contains the method and the
    /// header. A single buffer would have to be either allocated up front or copied as it grows.
    parts: Vec<Vec<u8>>,
    len: usize,
    /// Body bytes still to come, or `None` until the header has arrived.
    missing: Option<u64>,
}

impl Assembly {
    /// Starts a message with its method frame.
    pub(crate) fn new(method_frame: &[u8]) -> Self {
        Self {
            parts: Vec::from([method_frame.to_vec()]),
            len: method_frame.len(),
            missing: None,
        }
    }

    /// Adds a header or body frame, whose encoded bytes are `raw`. Returns true once the message is
    /// complete.
    pub(crate) fn push(
        &mut self,
        frame: Frame<'_>,
        raw: &[u8],
        message_bytes: u64,
    ) -> Result<bool, Refusal> {
        let missing = match (frame, self.missing) {
            (Frame::Header { payload, .. }, None) => checked_body_size(payload, message_bytes)?,
            (Frame::Body { payload, .. }, Some(missing)) => {
                let received = u64::try_from(payload.len()).unwrap_or(u64::MAX);
                let text = "content body frame exceeds remaining content size";
                missing
                    .checked_sub(received)
                    .ok_or_else(|| Refusal::new(ReplyCode::FrameError, text))?
            }
            _ => return Err(unexpected_content()),
        };
        let is_header = self.missing.is_none();
        match self.parts.last_mut() {
            Some(part) if is_header || part.len() + raw.len() <= PART_BYTES => {
                part.extend_from_slice(raw);
            }
            _ => self.parts.push(raw.to_vec()),
        }
        self.len += raw.len();
        self.missing = Some(missing);
        Ok(missing == 0)
    }

    /// Total size of the received frames in bytes.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns the frames of the message. The first part contains method and header.
    pub(crate) fn into_parts(self) -> Vec<Vec<u8>> {
        self.parts
    }
}

/// Returns the error for a header or body frame that arrives when a method was expected.
pub(crate) fn unexpected_content() -> Refusal {
    let text = "expected method frame, got non method frame instead";
    Refusal::new(ReplyCode::UnexpectedFrame, text)
}

/// Returns the body size in the payload of a header frame, or an error if it exceeds
/// `message_bytes`.
fn checked_body_size(header: &[u8], message_bytes: u64) -> Result<u64, Refusal> {
    let size = body_size(header)
        .ok_or_else(|| Refusal::new(ReplyCode::FrameError, "the content header is truncated"))?;
    if size > message_bytes {
        let text = alloc::format!("message size {size} is larger than max size {message_bytes}");
        return Err(Refusal::new(ReplyCode::PreconditionFailed, text));
    }
    Ok(size)
}

fn body_size(header: &[u8]) -> Option<u64> {
    // The body size follows the class ID and the weight.
    Some(u64::from_be_bytes(*header.get(4..)?.first_chunk()?))
}

/// Returns the total length of the header and body frames at the start of `buffer`.
///
/// Returns `None` if they are incomplete, invalid, larger than `message_bytes`, or interleaved with
/// other frames. The caller then falls back to [`Assembly`].
pub(crate) fn content_len(
    buffer: &[u8],
    channel: u16,
    frame_max: u32,
    message_bytes: u64,
) -> Option<usize> {
    let (frame, mut len) = decode_frame(buffer, frame_max).ok()??;
    let Frame::Header { payload, .. } = frame else {
        return None;
    };
    let mut missing = body_size(payload).filter(|size| *size <= message_bytes)?;
    if frame.channel() != channel {
        return None;
    }
    while missing > 0 {
        let (frame, frame_len) = decode_frame(buffer.get(len..)?, frame_max).ok()??;
        let Frame::Body { payload, .. } = frame else {
            return None;
        };
        if frame.channel() != channel {
            return None;
        }
        missing = missing.checked_sub(u64::try_from(payload.len()).ok()?)?;
        len += frame_len;
    }
    Some(len)
}
