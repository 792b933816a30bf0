//! AMQP's primitive types (AMQP 0-9-1 §4.2.5): big-endian integers, packed bits, and
//! length-prefixed strings and tables.

use alloc::vec::Vec;
use core::str;

use crate::error::{DecodeError, Result};
use crate::limits::SHORT_STRING_MAX;

/// The last byte of every frame.
pub(crate) const FRAME_END: u8 = 0xCE;

/// Type of a method frame.
pub(crate) const FRAME_METHOD: u8 = 1;

/// Type of a content header frame.
pub(crate) const FRAME_HEADER: u8 = 2;

/// Type of a content body frame.
pub(crate) const FRAME_BODY: u8 = 3;

/// Type of a heartbeat frame.
pub(crate) const FRAME_HEARTBEAT: u8 = 8;

/// Name of a method, header or field, for error messages.
type Name = &'static str;

/// Reads the fields of a method or content header in order.
pub(crate) struct Reader<'a> {
    what: Name,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    #[inline]
    pub(crate) fn new(what: Name, fields: &'a [u8]) -> Self {
        Self { what, rest: fields }
    }

    #[cold]
    fn truncated(&self, field: Name) -> DecodeError {
        DecodeError::Truncated {
            what: self.what,
            field,
        }
    }

    #[inline]
    fn array<const N: usize>(&mut self, field: Name) -> Result<[u8; N]> {
        let Some((value, rest)) = self.rest.split_first_chunk() else {
            return Err(self.truncated(field));
        };
        self.rest = rest;
        Ok(*value)
    }

    #[inline]
    fn bytes(&mut self, length: usize, field: Name) -> Result<&'a [u8]> {
        let Some((value, rest)) = self.rest.split_at_checked(length) else {
            return Err(self.truncated(field));
        };
        self.rest = rest;
        Ok(value)
    }

    /// Reads an octet or a group of bits.
    #[inline]
    pub(crate) fn octet(&mut self, field: Name) -> Result<u8> {
        let [octet] = self.array(field)?;
        Ok(octet)
    }

    #[inline]
    pub(crate) fn short(&mut self, field: Name) -> Result<u16> {
        self.array(field).map(u16::from_be_bytes)
    }

    #[inline]
    pub(crate) fn long(&mut self, field: Name) -> Result<u32> {
        self.array(field).map(u32::from_be_bytes)
    }

    #[inline]
    pub(crate) fn longlong(&mut self, field: Name) -> Result<u64> {
        self.array(field).map(u64::from_be_bytes)
    }

    /// Reads the bytes of a short string without checking for UTF-8.
    #[inline]
    pub(crate) fn shortstr_bytes(&mut self, field: Name) -> Result<&'a [u8]> {
        let length = self.octet(field)?;
        self.bytes(length.into(), field)
    }

    #[inline]
    pub(crate) fn shortstr(&mut self, field: Name) -> Result<&'a str> {
        let bytes = self.shortstr_bytes(field)?;
        let Ok(text) = str::from_utf8(bytes) else {
            let what = self.what;
            return Err(DecodeError::NotUtf8 { what, field });
        };
        Ok(text)
    }

    #[inline]
    pub(crate) fn longstr(&mut self, field: Name) -> Result<&'a [u8]> {
        let length = self.long(field)?;
        self.bytes(to_usize(length), field)
    }

    /// Returns the bytes that were not read yet.
    #[inline]
    pub(crate) fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Checks that no bytes follow the last field.
    #[inline]
    pub(crate) fn finish(self) -> Result<()> {
        if self.rest.is_empty() {
            return Ok(());
        }
        Err(DecodeError::TrailingBytes {
            what: self.what,
            count: self.rest.len(),
        })
    }
}

/// Converts a received length, saturating on 16-bit targets. A saturated length still exceeds every
/// buffer.
#[inline]
pub(crate) fn to_usize(length: u32) -> usize {
    usize::try_from(length).unwrap_or(usize::MAX)
}

/// Converts a length for sending, saturating at 4 GiB - 1, which is beyond any `frame-max`.
#[inline]
fn to_u32(length: usize) -> u32 {
    u32::try_from(length).unwrap_or(u32::MAX)
}

/// Returns the first `length` bytes, or all of them if there are fewer.
#[inline]
fn truncate(bytes: &[u8], length: u32) -> &[u8] {
    bytes.get(..to_usize(length)).unwrap_or(bytes)
}

/// Returns the bit at `position` in a group. Position 0 is the lowest bit.
#[inline]
pub(crate) const fn bit(group: u8, position: u8) -> bool {
    let mask = 1_u8 << (position & 7);
    group & mask != 0
}

/// Packs up to eight bits into a byte. The first one becomes the lowest bit.
#[inline]
pub(crate) fn bits<const N: usize>(values: [bool; N]) -> u8 {
    let mut group = 0;
    for value in values.into_iter().rev() {
        group = group << 1 | u8::from(value);
    }
    group
}

/// Returns a short string's length and bytes, truncating overlong text at a character boundary.
#[inline]
pub(crate) fn shortstr_bytes(text: &str) -> (u8, &[u8]) {
    if let Ok(length) = u8::try_from(text.len()) {
        return (length, text.as_bytes());
    }
    let end = text.floor_char_boundary(SHORT_STRING_MAX);
    let bytes = text.as_bytes().get(..end).unwrap_or_default();
    let length = u8::try_from(end).unwrap_or(u8::MAX);
    (length, bytes)
}

#[inline]
pub(crate) fn put_shortstr(out: &mut Vec<u8>, text: &str) {
    let (length, bytes) = shortstr_bytes(text);
    out.push(length);
    out.extend_from_slice(bytes);
}

/// Returns a binary short string's length and bytes, truncated to 255 bytes.
#[inline]
pub(crate) fn binary_shortstr(bytes: &[u8]) -> (u8, &[u8]) {
    let length = u8::try_from(bytes.len()).unwrap_or(u8::MAX);
    (length, truncate(bytes, length.into()))
}

#[inline]
pub(crate) fn put_binary_shortstr(out: &mut Vec<u8>, bytes: &[u8]) {
    let (length, bytes) = binary_shortstr(bytes);
    out.push(length);
    out.extend_from_slice(bytes);
}

/// Appends a long string. It is truncated at 4 GiB - 1, which no frame can contain.
#[inline]
pub(crate) fn put_longstr(out: &mut Vec<u8>, bytes: &[u8]) {
    let length = to_u32(bytes.len());
    out.extend_from_slice(&length.to_be_bytes());
    out.extend_from_slice(truncate(bytes, length));
}

/// Appends whatever `write` produces, prefixed with its length as a `long`.
#[inline]
pub(crate) fn put_with_length(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    out.extend_from_slice(&[0; 4]);
    let start = out.len();
    write(out);
    set_length(out, start);
}

/// Backfills the 4-byte length prefix before `start` with the number of bytes written since.
#[inline]
fn set_length(out: &mut [u8], start: usize) {
    let Some((front, written)) = out.split_at_mut_checked(start) else {
        return;
    };
    if let Some(prefix) = front.last_chunk_mut() {
        *prefix = to_u32(written.len()).to_be_bytes();
    }
}

/// Encodes the class and method ID that begin a method frame's payload.
#[inline]
pub(crate) const fn method_id_bytes(id: (u16, u16)) -> [u8; 4] {
    let (class, method) = id;
    let [class1, class0] = class.to_be_bytes();
    let [method1, method0] = method.to_be_bytes();
    [class1, class0, method1, method0]
}

/// Appends a method frame with the fields that `write` appends.
#[inline]
pub(crate) fn put_method(
    out: &mut Vec<u8>,
    channel: u16,
    id: (u16, u16),
    write: impl FnOnce(&mut Vec<u8>),
) {
    let [c1, c0] = channel.to_be_bytes();
    let [class1, class0, method1, method0] = method_id_bytes(id);
    let payload_start = out.len().saturating_add(7);
    out.extend_from_slice(&[
        FRAME_METHOD,
        c1,
        c0,
        0,
        0,
        0,
        0,
        class1,
        class0,
        method1,
        method0,
    ]);
    write(out);
    set_length(out, payload_start);
    out.push(FRAME_END);
}

/// Appends a frame with this payload. It is truncated at 4 GiB - 1, which no `frame-max` allows.
#[inline]
pub(crate) fn put_frame(out: &mut Vec<u8>, kind: u8, channel: u16, payload: &[u8]) {
    let size = to_u32(payload.len());
    let [c1, c0] = channel.to_be_bytes();
    let [s3, s2, s1, s0] = size.to_be_bytes();
    out.extend_from_slice(&[kind, c1, c0, s3, s2, s1, s0]);
    out.extend_from_slice(truncate(payload, size));
    out.push(FRAME_END);
}

/// Returns the bytes consumed between two reader positions, given the remaining input `before` and
/// `after`.
pub(crate) fn between<'a>(before: &'a [u8], after: &[u8]) -> &'a [u8] {
    let len = before.len().saturating_sub(after.len());
    before.get(..len).unwrap_or_default()
}
