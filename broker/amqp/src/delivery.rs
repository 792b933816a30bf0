//! Encodes a whole message for a client: method, header and body frames. This is the hot path for
//! deliveries.

use alloc::vec::Vec;

use crate::basic;
use crate::content::{body_frame_payload, encode_body_frames, encode_header_raw};
use crate::limits::FRAME_OVERHEAD;
use crate::wire::{self, FRAME_END, FRAME_METHOD};

/// Header and body of a message.
#[derive(Debug, Clone, Copy)]
pub struct Content<'a> {
    /// Payload of the header frame, as received or from [`crate::content::encode_header_payload`].
    pub header_payload: &'a [u8],
    /// The complete body. Its length must match the `body-size` in `header_payload`.
    pub body: &'a [u8],
}

/// Appends `basic.deliver`, the header frame and the body frames. For `frame_max`, see
/// [`crate::content::encode_body_frames`].
///
/// The method frame is identical to that of [`basic::Deliver::encode`], but is written in a few
/// large chunks instead of field by field, which cuts the time for a small delivery by a third.
#[inline(always)]
pub fn encode_deliver(
    channel: u16,
    method: &basic::Deliver<'_>,
    content: Content<'_>,
    frame_max: u32,
    out: &mut Vec<u8>,
) {
    reserve(content, frame_max, out);
    let (tag_length, consumer_tag) = wire::shortstr_bytes(method.consumer_tag);
    let (exchange_length, exchange) = wire::shortstr_bytes(method.exchange);
    let (key_length, routing_key) = wire::binary_shortstr(method.routing_key);
    // The 16 fixed bytes are the IDs, three string lengths, the delivery tag and the `redelivered`
    // bit.
    let lengths = [
        16,
        tag_length.into(),
        exchange_length.into(),
        key_length.into(),
    ];
    let size: u32 = lengths.into_iter().sum();
    let [c1, c0] = channel.to_be_bytes();
    let [s3, s2, s1, s0] = size.to_be_bytes();
    let [class1, class0, method1, method0] = wire::method_id_bytes(basic::Deliver::ID);
    let [t7, t6, t5, t4, t3, t2, t1, t0] = method.delivery_tag.to_be_bytes();

    out.extend_from_slice(&[
        FRAME_METHOD,
        c1,
        c0,
        s3,
        s2,
        s1,
        s0,
        class1,
        class0,
        method1,
        method0,
        tag_length,
    ]);
    out.extend_from_slice(consumer_tag);
    let redelivered = u8::from(method.redelivered);
    out.extend_from_slice(&[t7, t6, t5, t4, t3, t2, t1, t0, redelivered, exchange_length]);
    out.extend_from_slice(exchange);
    out.push(key_length);
    out.extend_from_slice(routing_key);
    out.push(FRAME_END);
    encode_content(channel, content, frame_max, out);
}

/// Appends `basic.get-ok`, the header frame and the body frames.
pub fn encode_get_ok(
    channel: u16,
    method: &basic::GetOk<'_>,
    content: Content<'_>,
    frame_max: u32,
    out: &mut Vec<u8>,
) {
    reserve(content, frame_max, out);
    method.encode(channel, out);
    encode_content(channel, content, frame_max, out);
}

/// Appends `basic.return`, the header frame and the body frames.
pub fn encode_return(
    channel: u16,
    method: &basic::Return<'_>,
    content: Content<'_>,
    frame_max: u32,
    out: &mut Vec<u8>,
) {
    reserve(content, frame_max, out);
    method.encode(channel, out);
    encode_content(channel, content, frame_max, out);
}

/// Appends the header frame and the body frames.
#[inline]
pub fn encode_content(channel: u16, content: Content<'_>, frame_max: u32, out: &mut Vec<u8>) {
    encode_header_raw(channel, content.header_payload, out);
    encode_body_frames(channel, content.body, frame_max, out);
}

/// Reserves space for the whole message, so that a large body isn't copied again when the buffer
/// grows.
#[inline]
fn reserve(content: Content<'_>, frame_max: u32, out: &mut Vec<u8>) {
    let overhead = wire::to_usize(FRAME_OVERHEAD);
    let payload = body_frame_payload(frame_max);
    // Skip the division for small bodies, where its cost is measurable.
    let frames = if content.body.len() <= payload {
        1
    } else {
        content.body.len().div_ceil(payload)
    };
    let body_overhead = frames.saturating_mul(overhead);
    let body = content.body.len().saturating_add(body_overhead);
    let header = content.header_payload.len().saturating_add(overhead);
    out.reserve(METHOD_FRAME_MAX.saturating_add(header).saturating_add(body));
}

/// Upper bound on the size of a deliver, get-ok or return frame: three 256-byte short strings plus
/// the fixed fields.
const METHOD_FRAME_MAX: usize = 3 * 256 + 32;
