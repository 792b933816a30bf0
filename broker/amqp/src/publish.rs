//! Decodes a whole message from a client in one step: method, header and body frames. This is the
//! hot path for publishes.

use crate::basic;
use crate::frame::{Frame, decode_frame};
use crate::wire::{self, FRAME_METHOD, Reader};

/// A `basic.publish` and its content, decoded from consecutive frames.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WholePublish<'a> {
    /// Channel number.
    pub channel: u16,
    /// Name of the exchange. May be invalid UTF-8.
    pub exchange: &'a [u8],
    /// The routing key. May be invalid UTF-8.
    pub routing_key: &'a [u8],
    /// Whether to return the message if it can't be routed to any queue.
    pub mandatory: bool,
    /// Payload of the header frame, for [`crate::Header::decode`].
    pub header_payload: &'a [u8],
    /// The body. Its length is the `body-size` in the header.
    pub body: &'a [u8],
}

const PUBLISH_ID: [u8; 4] = wire::method_id_bytes(basic::Publish::ID);

/// Decodes a publish at the start of `buffer`, and returns it with the total length of its frames.
///
/// Returns `None` for anything else: another method, an incomplete or invalid frame, a body split
/// across frames, or the `immediate` flag. The caller must then fall back to [`decode_frame`],
/// which also documents `frame_max`.
#[inline]
pub fn decode_whole_publish(buffer: &[u8], frame_max: u32) -> Option<(WholePublish<'_>, usize)> {
    // Bail out cheaply, so that trying this fast path first costs other frames almost nothing.
    let [kind, _, _, _, _, _, _, id @ ..] = buffer.first_chunk::<11>()?;
    if *kind != FRAME_METHOD || *id != PUBLISH_ID {
        return None;
    }
    let (frame, method_len) = decode_frame(buffer, frame_max).ok()??;
    let method = decode_method(frame)?;
    let rest = buffer.get(method_len..)?;
    let (frame, header_len) = decode_frame(rest, frame_max).ok()??;
    let Frame::Header { channel, payload } = frame else {
        return None;
    };
    if channel != method.channel {
        return None;
    }
    let rest = rest.get(header_len..)?;
    let (body, body_len) = decode_body(channel, payload, rest, frame_max)?;
    let publish = WholePublish {
        header_payload: payload,
        body,
        ..method
    };
    let len = method_len.checked_add(header_len)?.checked_add(body_len)?;
    Some((publish, len))
}

/// Decodes the method frame, leaving the result's header and body empty.
#[inline]
fn decode_method(frame: Frame<'_>) -> Option<WholePublish<'_>> {
    let Frame::Method { channel, payload } = frame else {
        return None;
    };
    let fields = payload.get(PUBLISH_ID.len()..)?;
    let mut reader = Reader::new(basic::Publish::NAME, fields);
    reader.short("reserved").ok()?;
    let exchange = reader.shortstr_bytes("exchange").ok()?;
    let routing_key = reader.shortstr_bytes("routing-key").ok()?;
    let bits = reader.octet("mandatory, immediate").ok()?;
    reader.finish().ok()?;
    let immediate = wire::bit(bits, 1);
    if immediate {
        return None;
    }
    Some(WholePublish {
        channel,
        exchange,
        routing_key,
        mandatory: wire::bit(bits, 0),
        header_payload: &[],
        body: &[],
    })
}

/// Returns the body and the length of its frame, if the body is complete and in a single frame.
#[inline]
fn decode_body<'a>(
    channel: u16,
    header: &[u8],
    buffer: &'a [u8],
    frame_max: u32,
) -> Option<(&'a [u8], usize)> {
    // The body size follows the class ID and the weight, which `Header::decode` checks.
    let size = header.get(4..)?.first_chunk()?;
    let size = u64::from_be_bytes(*size);
    if size == 0 {
        return Some((&[], 0));
    }
    let (frame, len) = decode_frame(buffer, frame_max).ok()??;
    let Frame::Body { payload, .. } = frame else {
        return None;
    };
    let is_complete = u64::try_from(payload.len()) == Ok(size);
    if frame.channel() != channel || !is_complete {
        return None;
    }
    Some((payload, len))
}
