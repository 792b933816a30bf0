//! Header and body frames, which follow content-carrying methods such as `basic.publish` and
//! `basic.deliver`.
//!
//! A header frame's payload consists of the class ID (short), the weight (short, always 0), the
//! body size (longlong), the property flags (short) and the properties. A property is present only
//! if its flag is set, and the highest bit belongs to the first property (AMQP 0-9-1 §4.2.6). The
//! `basic` class doesn't use the two lowest bits, so they must be 0.
//!
//! A broker forwards the payload unchanged and uses [`Properties`] to read the few properties it
//! needs. [`BasicProperties`] decodes all of them.

use alloc::string::String;
use alloc::vec::Vec;

use crate::error::{DecodeError, Result};
use crate::limits::{FRAME_MIN_SIZE, FRAME_OVERHEAD, TableLimits};
use crate::table::Table;
use crate::wire::{self, FRAME_BODY, FRAME_HEADER, Reader, between};

mod changes;

pub use changes::PropertyChanges;

use changes::read;

const NAME: &str = "content header";

/// A decoded header frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header<'a> {
    /// Class ID of the method that this content belongs to. Valid content always uses 60 (`basic`).
    pub class_id: u16,
    /// Total body length in bytes, across all body frames. An empty body has no body frames. Check
    /// this against a limit before receiving the body.
    pub body_size: u64,
    /// The received flags and properties.
    pub properties: Properties<'a>,
}

impl<'a> Header<'a> {
    /// Decodes the payload of a header frame, leaving the properties encoded.
    ///
    /// # Errors
    /// Fails if the payload is truncated or the weight is not 0.
    #[inline]
    pub fn decode(payload: &'a [u8]) -> Result<Self> {
        let mut reader = Reader::new(NAME, payload);
        let class_id = reader.short("class-id")?;
        let weight = reader.short("weight")?;
        let body_size = reader.longlong("body-size")?;
        if weight != 0 {
            return Err(DecodeError::WeightNotZero { weight });
        }
        Ok(Self {
            class_id,
            body_size,
            properties: Properties(reader.rest()),
        })
    }
}

/// The properties of a published message that affect how the broker handles it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct BrokerProperties<'a> {
    /// 1 is transient, 2 is persistent.
    pub delivery_mode: Option<u8>,
    /// The application's headers, already validated against the limits.
    pub headers: Option<Table<'a>>,
    /// 0 to 255.
    pub priority: Option<u8>,
    /// Queue for replies. May be invalid UTF-8.
    pub reply_to: Option<&'a [u8]>,
    /// Time to live in milliseconds as a decimal number. May contain any bytes.
    pub expiration: Option<&'a [u8]>,
    /// Name of the publishing user. May be invalid UTF-8.
    pub user_id: Option<&'a [u8]>,
}

/// The encoded flags and properties of a `basic` message. Each accessor decodes a single property
/// on demand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Properties<'a>(&'a [u8]);

/// Property flags, in wire order.
const CONTENT_TYPE: u16 = 1 << 15;
const CONTENT_ENCODING: u16 = 1 << 14;
pub(crate) const HEADERS: u16 = 1 << 13;
const DELIVERY_MODE: u16 = 1 << 12;
const PRIORITY: u16 = 1 << 11;
const CORRELATION_ID: u16 = 1 << 10;
pub(crate) const REPLY_TO: u16 = 1 << 9;
pub(crate) const EXPIRATION: u16 = 1 << 8;
const MESSAGE_ID: u16 = 1 << 7;
const TIMESTAMP: u16 = 1 << 6;
const TYPE: u16 = 1 << 5;
const USER_ID: u16 = 1 << 4;
const APP_ID: u16 = 1 << 3;
const CLUSTER_ID: u16 = 1 << 2;
const NO_PROPERTY: u16 = 0b11;

/// Returns a property's name in the specification, for error messages.
#[inline]
const fn property_name(flag: u16) -> &'static str {
    match flag {
        CONTENT_TYPE => "content-type",
        CONTENT_ENCODING => "content-encoding",
        HEADERS => "headers",
        DELIVERY_MODE => "delivery-mode",
        PRIORITY => "priority",
        CORRELATION_ID => "correlation-id",
        REPLY_TO => "reply-to",
        EXPIRATION => "expiration",
        MESSAGE_ID => "message-id",
        TIMESTAMP => "timestamp",
        TYPE => "type",
        USER_ID => "user-id",
        APP_ID => "app-id",
        _ => "cluster-id",
    }
}

impl<'a> Properties<'a> {
    /// No properties.
    pub const NONE: Self = Self(&[0, 0]);

    /// Wraps the flags and properties from the end of a header frame's payload.
    #[inline]
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// Returns the received flags and properties.
    #[inline]
    pub const fn as_bytes(self) -> &'a [u8] {
        self.0
    }

    /// Returns `delivery-mode`: 2 is persistent, 1 and `None` are transient.
    ///
    /// # Errors
    /// Fails if this property or an earlier one is malformed, as do the other accessors.
    pub fn delivery_mode(self) -> Result<Option<u8>> {
        self.find(DELIVERY_MODE, Reader::octet)
    }

    /// Returns `priority`, 0 to 255.
    pub fn priority(self) -> Result<Option<u8>> {
        self.find(PRIORITY, Reader::octet)
    }

    /// Returns `headers`, the application's field table, without validating it.
    pub fn headers(self) -> Result<Option<Table<'a>>> {
        self.find(HEADERS, Reader::table)
    }

    /// Returns `correlation-id`, which may be invalid UTF-8.
    pub fn correlation_id(self) -> Result<Option<&'a [u8]>> {
        self.find(CORRELATION_ID, Reader::shortstr_bytes)
    }

    /// Returns `message-id`, which may be invalid UTF-8.
    pub fn message_id(self) -> Result<Option<&'a [u8]>> {
        self.find(MESSAGE_ID, Reader::shortstr_bytes)
    }

    /// Returns `reply-to`, the queue for replies.
    pub fn reply_to(self) -> Result<Option<&'a str>> {
        self.find(REPLY_TO, Reader::shortstr)
    }

    /// Returns `expiration`, which should be a decimal number of milliseconds.
    pub fn expiration(self) -> Result<Option<&'a str>> {
        self.find(EXPIRATION, Reader::shortstr)
    }

    /// Returns `timestamp` in seconds since 1970-01-01 UTC.
    pub fn timestamp(self) -> Result<Option<u64>> {
        self.find(TIMESTAMP, Reader::longlong)
    }

    /// Returns `user-id`. RabbitMQ requires it to match the connection's user.
    pub fn user_id(self) -> Result<Option<&'a str>> {
        self.find(USER_ID, Reader::shortstr)
    }

    /// Re-encodes the properties with invalid UTF-8 replaced by U+FFFD, so that
    /// [`BasicProperties::decode`] accepts them.
    pub fn to_utf8_lossy(self) -> Result<Vec<u8>> {
        let (mut flags, mut reader) = self.split()?;
        let mut out = flags.to_be_bytes().to_vec();
        while let Some(property) = take_first(&mut flags) {
            if matches!(property, HEADERS | DELIVERY_MODE | PRIORITY | TIMESTAMP) {
                out.extend_from_slice(read(&mut reader, property)?);
            } else {
                let text = reader.shortstr_bytes(property_name(property))?;
                wire::put_shortstr(&mut out, &String::from_utf8_lossy(text));
            }
        }
        Ok(out)
    }

    /// Validates the properties of a publish as RabbitMQ does, and returns the ones that the broker
    /// acts on.
    ///
    /// Every property must be complete, there must be no trailing bytes, and `headers` must be a
    /// valid table within `limits`. Strings may be invalid UTF-8.
    ///
    /// # Errors
    /// Fails on the first malformed property.
    #[inline]
    pub fn inspect(self, limits: &TableLimits) -> Result<BrokerProperties<'a>> {
        let (mut flags, mut reader) = self.split()?;
        let mut inspected = BrokerProperties::default();
        while let Some(property) = take_first(&mut flags) {
            match property {
                HEADERS => {
                    let headers = reader.table("headers")?;
                    headers.validate_headers(limits)?;
                    inspected.headers = Some(headers);
                }
                DELIVERY_MODE => inspected.delivery_mode = Some(reader.octet("delivery-mode")?),
                PRIORITY => inspected.priority = Some(reader.octet("priority")?),
                REPLY_TO => inspected.reply_to = Some(reader.shortstr_bytes("reply-to")?),
                EXPIRATION => inspected.expiration = Some(reader.shortstr_bytes("expiration")?),
                USER_ID => inspected.user_id = Some(reader.shortstr_bytes("user-id")?),
                other => skip(&mut reader, other)?,
            }
        }
        reader.finish()?;
        Ok(inspected)
    }

    #[inline]
    pub(crate) fn split(self) -> Result<(u16, Reader<'a>)> {
        let mut reader = Reader::new(NAME, self.0);
        let flags = reader.short("property flags")?;
        if flags & NO_PROPERTY != 0 {
            return Err(DecodeError::UnknownProperty { flags });
        }
        Ok((flags, reader))
    }

    #[inline]
    fn find<T>(
        self,
        property: u16,
        read: impl FnOnce(&mut Reader<'a>, &'static str) -> Result<T>,
    ) -> Result<Option<T>> {
        let (flags, mut reader) = self.split()?;
        if flags & property == 0 {
            return Ok(None);
        }
        // Earlier properties have higher bits.
        let this_and_later = property | property.wrapping_sub(1);
        let earlier = flags & !this_and_later;
        skip(&mut reader, earlier)?;
        let value = read(&mut reader, property_name(property))?;
        Ok(Some(value))
    }
}

/// Clears and returns the highest set flag, which belongs to the next property on the wire.
#[inline]
pub(crate) fn take_first(flags: &mut u16) -> Option<u16> {
    if *flags == 0 {
        return None;
    }
    let first = 1 << 15 >> flags.leading_zeros();
    *flags &= !first;
    Some(first)
}

/// Skips the properties with these flags.
#[inline]
pub(crate) fn skip(reader: &mut Reader<'_>, mut flags: u16) -> Result<()> {
    while let Some(property) = take_first(&mut flags) {
        match property {
            HEADERS => {
                reader.longstr("headers")?;
            }
            DELIVERY_MODE | PRIORITY => {
                reader.octet("delivery-mode or priority")?;
            }
            TIMESTAMP => {
                reader.longlong("timestamp")?;
            }
            _ => {
                reader.shortstr_bytes("properties")?;
            }
        }
    }
    Ok(())
}

/// All properties of a `basic` message. `None` means that the property is absent, which is not the
/// same as empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct BasicProperties<'a> {
    /// MIME type of the body.
    pub content_type: Option<&'a str>,
    /// MIME encoding of the body.
    pub content_encoding: Option<&'a str>,
    /// The application's headers.
    pub headers: Option<Table<'a>>,
    /// 1 is transient, 2 is persistent.
    pub delivery_mode: Option<u8>,
    /// 0 to 255, capped by the queue's `x-max-priority`.
    pub priority: Option<u8>,
    /// Identifier that applications use to match replies to requests.
    pub correlation_id: Option<&'a str>,
    /// Queue for replies.
    pub reply_to: Option<&'a str>,
    /// Time to live in milliseconds as a decimal number.
    pub expiration: Option<&'a str>,
    /// Application-defined message identifier.
    pub message_id: Option<&'a str>,
    /// Seconds since 1970-01-01 UTC.
    pub timestamp: Option<u64>,
    /// Application-defined message type (`type` on the wire).
    pub kind: Option<&'a str>,
    /// Name of the publishing user.
    pub user_id: Option<&'a str>,
    /// Name of the publishing application.
    pub app_id: Option<&'a str>,
    /// Deprecated. Forwarded unchanged.
    pub cluster_id: Option<&'a str>,
}

impl<'a> BasicProperties<'a> {
    /// Decodes all properties, without validating the headers table.
    ///
    /// # Errors
    /// Fails on a truncated or non-UTF-8 property, trailing bytes or an unknown flag. RabbitMQ
    /// doesn't require UTF-8 here, so use [`Properties`] to forward messages.
    pub fn decode(properties: Properties<'a>) -> Result<Self> {
        let (flags, reader) = properties.split()?;
        let mut reader = PropertyReader { flags, reader };
        let decoded = Self {
            content_type: reader.text(CONTENT_TYPE)?,
            content_encoding: reader.text(CONTENT_ENCODING)?,
            headers: reader.headers()?,
            delivery_mode: reader.octet(DELIVERY_MODE)?,
            priority: reader.octet(PRIORITY)?,
            correlation_id: reader.text(CORRELATION_ID)?,
            reply_to: reader.text(REPLY_TO)?,
            expiration: reader.text(EXPIRATION)?,
            message_id: reader.text(MESSAGE_ID)?,
            timestamp: reader.timestamp()?,
            kind: reader.text(TYPE)?,
            user_id: reader.text(USER_ID)?,
            app_id: reader.text(APP_ID)?,
            cluster_id: reader.text(CLUSTER_ID)?,
        };
        reader.reader.finish()?;
        Ok(decoded)
    }

    /// Appends the flags and properties.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.flags().to_be_bytes());
        put_text(self.content_type, out);
        put_text(self.content_encoding, out);
        if let Some(headers) = self.headers {
            wire::put_longstr(out, headers.as_bytes());
        }
        out.extend(self.delivery_mode);
        out.extend(self.priority);
        put_text(self.correlation_id, out);
        put_text(self.reply_to, out);
        put_text(self.expiration, out);
        put_text(self.message_id, out);
        if let Some(timestamp) = self.timestamp {
            out.extend_from_slice(&timestamp.to_be_bytes());
        }
        put_text(self.kind, out);
        put_text(self.user_id, out);
        put_text(self.app_id, out);
        put_text(self.cluster_id, out);
    }

    fn flags(&self) -> u16 {
        flag(CONTENT_TYPE, self.content_type)
            | flag(CONTENT_ENCODING, self.content_encoding)
            | flag(HEADERS, self.headers)
            | flag(DELIVERY_MODE, self.delivery_mode)
            | flag(PRIORITY, self.priority)
            | flag(CORRELATION_ID, self.correlation_id)
            | flag(REPLY_TO, self.reply_to)
            | flag(EXPIRATION, self.expiration)
            | flag(MESSAGE_ID, self.message_id)
            | flag(TIMESTAMP, self.timestamp)
            | flag(TYPE, self.kind)
            | flag(USER_ID, self.user_id)
            | flag(APP_ID, self.app_id)
            | flag(CLUSTER_ID, self.cluster_id)
    }
}

fn flag<T>(property: u16, value: Option<T>) -> u16 {
    match value {
        Some(_) => property,
        None => 0,
    }
}

fn put_text(text: Option<&str>, out: &mut Vec<u8>) {
    if let Some(text) = text {
        wire::put_shortstr(out, text);
    }
}

/// Decodes properties whose flags are set.
struct PropertyReader<'a> {
    flags: u16,
    reader: Reader<'a>,
}

impl<'a> PropertyReader<'a> {
    fn has(&self, property: u16) -> bool {
        self.flags & property != 0
    }

    fn text(&mut self, property: u16) -> Result<Option<&'a str>> {
        if !self.has(property) {
            return Ok(None);
        }
        let name = property_name(property);
        self.reader.shortstr(name).map(Some)
    }

    fn octet(&mut self, property: u16) -> Result<Option<u8>> {
        if !self.has(property) {
            return Ok(None);
        }
        let name = property_name(property);
        self.reader.octet(name).map(Some)
    }

    fn headers(&mut self) -> Result<Option<Table<'a>>> {
        if !self.has(HEADERS) {
            return Ok(None);
        }
        self.reader.table("headers").map(Some)
    }

    fn timestamp(&mut self) -> Result<Option<u64>> {
        if !self.has(TIMESTAMP) {
            return Ok(None);
        }
        self.reader.longlong("timestamp").map(Some)
    }
}

/// Appends a header frame with these properties, for a body of `body_size` bytes.
pub fn encode_header(
    channel: u16,
    body_size: u64,
    properties: &BasicProperties<'_>,
    out: &mut Vec<u8>,
) {
    let [c1, c0] = channel.to_be_bytes();
    out.extend_from_slice(&[FRAME_HEADER, c1, c0]);
    wire::put_with_length(out, |out| encode_header_payload(body_size, properties, out));
    out.push(wire::FRAME_END);
}

/// Builds the header frame payload for republishing a message with changed properties.
///
/// `headers` always comes from `changed`. Any other property missing from `changed` keeps its
/// original bytes, which may be invalid UTF-8. `drops_user` removes the original `user-id`.
///
/// # Errors
/// Fails if the original properties are malformed.
pub fn changed_header_payload(
    original: &Header<'_>,
    changed: &BasicProperties<'_>,
    drops_user: bool,
) -> Result<Vec<u8>> {
    let mut payload = Vec::new();
    encode_header_payload(original.body_size, changed, &mut payload);
    let changed = Header::decode(&payload)?.properties;
    let mut merged = between(&payload, changed.as_bytes()).to_vec();
    let dropped = if drops_user {
        HEADERS | USER_ID
    } else {
        HEADERS
    };
    original.properties.merge(changed, dropped, &mut merged)?;
    Ok(merged)
}

/// Appends the payload of a header frame of class `basic`, which can be stored and sent later.
pub fn encode_header_payload(body_size: u64, properties: &BasicProperties<'_>, out: &mut Vec<u8>) {
    let [class1, class0] = CLASS_BASIC.to_be_bytes();
    out.extend_from_slice(&[class1, class0, 0, 0]);
    out.extend_from_slice(&body_size.to_be_bytes());
    properties.encode(out);
}

/// Class ID of `basic`, the only class with content.
pub const CLASS_BASIC: u16 = crate::basic::Publish::ID.0;

/// Appends a header frame with a received or stored payload.
#[inline]
pub fn encode_header_raw(channel: u16, payload: &[u8], out: &mut Vec<u8>) {
    wire::put_frame(out, FRAME_HEADER, channel, payload);
}

/// Appends the body as frames of at most `frame_max` bytes, including [`FRAME_OVERHEAD`]. An empty
/// body produces no frames. A `frame_max` below [`FRAME_MIN_SIZE`] is raised to that minimum.
#[inline]
pub fn encode_body_frames(channel: u16, body: &[u8], frame_max: u32, out: &mut Vec<u8>) {
    let payload = body_frame_payload(frame_max);
    if !body.is_empty() && body.len() <= payload {
        return wire::put_frame(out, FRAME_BODY, channel, body);
    }
    for part in body.chunks(payload) {
        wire::put_frame(out, FRAME_BODY, channel, part);
    }
}

/// Returns the maximum number of body bytes in a frame.
#[inline]
pub(crate) fn body_frame_payload(frame_max: u32) -> usize {
    let frame_max = frame_max.max(FRAME_MIN_SIZE);
    wire::to_usize(frame_max.saturating_sub(FRAME_OVERHEAD))
}
