//! Frames (AMQP 0-9-1 §4.2.2, §4.2.3) and the protocol header before them.
//!
//! ```text
//! octet 0    1        3         7          7 + size
//! +------+---------+---------+---------+------+
//! | type | channel |  size   | payload | 0xCE |
//! +------+---------+---------+---------+------+
//! ```
//! Types: 1 method, 2 content header, 3 content body, 8 heartbeat.

use alloc::vec::Vec;

use crate::error::ReplyCode;
use crate::limits::FRAME_OVERHEAD;
use crate::wire::{self, FRAME_BODY, FRAME_END, FRAME_HEADER, FRAME_HEARTBEAT, FRAME_METHOD};

/// The first bytes that a client sends: `AMQP` and version 0-9-1. A server replies with it to
/// reject other versions.
pub const PROTOCOL_HEADER: [u8; 8] = *b"AMQP\x00\x00\x09\x01";

/// Protocol header of AMQP 0-9, which RabbitMQ accepts as 0-9-1.
const PROTOCOL_HEADER_0_9: [u8; 8] = *b"AMQP\x01\x01\x00\x09";

/// A complete heartbeat frame.
pub const HEARTBEAT: [u8; 8] = [FRAME_HEARTBEAT, 0, 0, 0, 0, 0, 0, FRAME_END];

/// A frame. Its payload borrows from the received buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Frame<'a> {
    /// Decode the payload with [`crate::ToServer::decode`] or [`crate::ToClient::decode`].
    Method {
        /// Channel number. Channel 0 is the connection itself.
        channel: u16,
        /// Class ID, method ID and fields.
        payload: &'a [u8],
    },
    /// Decode the payload with [`crate::Header::decode`].
    Header {
        /// Channel number.
        channel: u16,
        /// Class ID, weight, body size and properties.
        payload: &'a [u8],
    },
    /// The next part of a message body.
    Body {
        /// Channel number.
        channel: u16,
        /// Bytes of the body.
        payload: &'a [u8],
    },
    /// A sign that the peer is alive. On a channel other than 0 it is an `UNEXPECTED_FRAME` (505).
    Heartbeat {
        /// Channel number, which should be 0.
        channel: u16,
    },
}

/// Framing errors. They make the rest of the stream unreadable, so the connection must be closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The size in the frame's header exceeds the limit. Detected before the payload arrives.
    #[error("type {kind}, channel {channel}: {{frame_too_large,{size},{limit}}}")]
    TooLarge {
        /// Frame type.
        kind: u8,
        /// Channel number.
        channel: u16,
        /// Size of the payload in the frame's header, in bytes.
        size: u32,
        /// Maximum size of a payload in bytes: `frame_max` minus [`FRAME_OVERHEAD`].
        limit: u32,
    },
    /// The frame type does not exist in AMQP 0-9-1, or a heartbeat has a payload.
    #[error("type {kind}, channel {channel}: unknown_frame")]
    Unknown {
        /// Frame type.
        kind: u8,
        /// Channel number.
        channel: u16,
    },
    /// The byte after the payload is not 0xCE, so the size in the frame header can't be trusted.
    #[error("type {kind}, channel {channel}: {{invalid_frame_end_marker,{found}}}")]
    FrameEnd {
        /// Frame type.
        kind: u8,
        /// Channel number.
        channel: u16,
        /// The received byte.
        found: u8,
    },
}

impl FrameError {
    /// Returns the reply code to close the connection with, which is always 501, as in RabbitMQ.
    /// The error text includes RabbitMQ's Erlang term, but unlike RabbitMQ doesn't quote the
    /// payload.
    pub const fn reply_code(&self) -> ReplyCode {
        ReplyCode::FrameError
    }
}

/// Decodes the first frame in `buffer`. Returns the frame and its length, or `None` if the frame is
/// incomplete.
///
/// `frame_max` is the negotiated frame size in bytes, including [`FRAME_OVERHEAD`]. Here 0 doesn't
/// mean unlimited, and rejects every payload. RabbitMQ applies the limit to the payload alone; add
/// [`FRAME_OVERHEAD`] to match it.
///
/// # Errors
/// Fails if the frame is too large, has an unknown type, or doesn't end with 0xCE. The first two
/// are detected as soon as the 7-byte header has arrived.
#[inline]
pub fn decode_frame(
    buffer: &[u8],
    frame_max: u32,
) -> Result<Option<(Frame<'_>, usize)>, FrameError> {
    let Some((header, rest)) = buffer.split_first_chunk() else {
        return Ok(None);
    };
    let [kind, c1, c0, s3, s2, s1, s0] = *header;
    let channel = u16::from_be_bytes([c1, c0]);
    let size = u32::from_be_bytes([s3, s2, s1, s0]);
    let limit = frame_max.saturating_sub(FRAME_OVERHEAD);
    if size > limit {
        return Err(FrameError::TooLarge {
            kind,
            channel,
            size,
            limit,
        });
    }
    let known = matches!(kind, FRAME_METHOD | FRAME_HEADER | FRAME_BODY)
        || (kind == FRAME_HEARTBEAT && size == 0);
    if !known {
        return Err(FrameError::Unknown { kind, channel });
    }
    let Some((payload, rest)) = rest.split_at_checked(wire::to_usize(size)) else {
        return Ok(None);
    };
    let Some(&end) = rest.first() else {
        return Ok(None);
    };
    if end != FRAME_END {
        return Err(FrameError::FrameEnd {
            kind,
            channel,
            found: end,
        });
    }
    let frame = match kind {
        FRAME_METHOD => Frame::Method { channel, payload },
        FRAME_HEADER => Frame::Header { channel, payload },
        FRAME_BODY => Frame::Body { channel, payload },
        _ => Frame::Heartbeat { channel },
    };
    // Add the 7-byte header and the frame-end byte.
    let len = payload.len().saturating_add(8);
    Ok(Some((frame, len)))
}

/// The peer sent the header of a different protocol or version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the peer does not speak AMQP 0-9-1: wrong protocol header")]
pub struct WrongProtocol;

/// Decodes the protocol header. Returns its length (8), or `None` if it is incomplete.
///
/// # Errors
/// Fails if the bytes don't match a supported header. Reply with [`PROTOCOL_HEADER`] and close the
/// connection.
pub fn decode_protocol_header(buffer: &[u8]) -> Result<Option<usize>, WrongProtocol> {
    let length = PROTOCOL_HEADER.len();
    let received = buffer.get(..length).unwrap_or(buffer);
    let is_valid =
        PROTOCOL_HEADER.starts_with(received) || PROTOCOL_HEADER_0_9.starts_with(received);
    if !is_valid {
        return Err(WrongProtocol);
    }
    let is_complete = received.len() == length;
    Ok(is_complete.then_some(length))
}

impl Frame<'_> {
    /// Returns the channel number. Channel 0 is the connection itself.
    pub const fn channel(&self) -> u16 {
        match *self {
            Self::Method { channel, .. }
            | Self::Header { channel, .. }
            | Self::Body { channel, .. }
            | Self::Heartbeat { channel } => channel,
        }
    }

    /// Appends the frame. Does not check its size against `frame_max`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let (kind, payload) = match *self {
            Self::Method { payload, .. } => (FRAME_METHOD, payload),
            Self::Header { payload, .. } => (FRAME_HEADER, payload),
            Self::Body { payload, .. } => (FRAME_BODY, payload),
            Self::Heartbeat { .. } => (FRAME_HEARTBEAT, &[][..]),
        };
        wire::put_frame(out, kind, self.channel(), payload);
    }
}
