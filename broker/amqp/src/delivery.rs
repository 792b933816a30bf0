//! Encodes complete messages for a client: method, header and body frames. Deliveries are the most
//! frequent operation, so this code is optimised.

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
    /// The complete body. `header_payload` must contain its length as `body-size`.
    pub body: &'a [u8],
}

/// Appends `basic.deliver`, the header frame and the body frames. For `frame_max`, see
/// [`crate::content::encode_body_frames`].
///
/// The result is the same as with [`basic::Deliver::encode`]. This function writes a few large
/// pieces instead of single fields, which reduces the time for a small delivery by a third.
#[inline]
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
    // IDs, three string lengths, the delivery tag, the `redelivered` bit, and the strings.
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

/// Reserves memory for the whole message, so that a growing buffer does not copy a large body.
#[inline]
fn reserve(content: Content<'_>, frame_max: u32, out: &mut Vec<u8>) {
    let overhead = wire::to_usize(FRAME_OVERHEAD);
    let payload = body_frame_payload(frame_max);
    // Avoid the division for small bodies, where it would take a noticeable part of the time.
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

/// Upper limit for the length of these method frames: three short strings of 256 bytes, and the
/// other fields.
const METHOD_FRAME_MAX: usize = 3 * 256 + 32;
