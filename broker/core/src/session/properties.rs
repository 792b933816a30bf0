//! Validation of message properties, and the attributes that queues need.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use warren_amqp::content::CLASS_BASIC;
use warren_amqp::{DecodeError, Header, PropertyChanges, ReplyCode, Table, Value};

use super::deduplication_key::deduplication_key;
use super::direct_reply::DIRECT_REPLY_TO;
use super::expiration::parse_expiration;
use super::route_cache::RoutingProperties;
use super::sender_selected::{BCC, SenderSelected};
use crate::command::Attributes;
use crate::error::Exception;
use crate::header;
use crate::limits::{ANNOUNCED_BODY_BYTES, CC_BCC_ROUTING_KEYS, MessageLimits};
use crate::topology::{Identity, Routes, Topology};

/// Properties of a message with a valid content header.
#[derive(Debug, Clone, Copy)]
pub(super) struct CheckedProperties<'a> {
    pub(super) persistent: bool,
    pub(super) routing_properties: RoutingProperties<'a>,
    expiration: Option<u64>,
    priority: Option<u8>,
    copies: Copies,
    /// `reply-to` requests a direct reply.
    pub(super) wants_direct_reply: bool,
    /// The message comes from a queue or a backup, and not from its publisher.
    is_moved: bool,
    /// The counts in the header `x-death` continue.
    is_dead_letter: bool,
}

/// Further routing keys of a message, in the headers `CC` and `BCC`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Copies {
    None,
    Cc,
    Bcc,
}

impl<'a> CheckedProperties<'a> {
    /// Validates the properties that affect the broker, in RabbitMQ's order. `limits` are the
    /// maximum sizes. Without a `publisher`, any `user-id` is valid.
    #[inline]
    pub(super) fn of(
        payload: &'a [u8],
        limits: MessageLimits,
        publisher: Option<&Identity>,
        topology: &Topology,
    ) -> Result<Self, Exception> {
        let header = Header::decode(payload).map_err(malformed)?;
        if header.class_id != CLASS_BASIC || header.body_size > limits.body_bytes {
            check_size(payload, limits.body_bytes)?;
        }
        let properties = header
            .properties
            .inspect(&warren_amqp::limits::headers(limits.header_bytes))
            .map_err(refused_properties)?;
        let expiration = properties.expiration.map(parse_expiration).transpose()?;
        let copies = properties.headers.map_or(Ok(Copies::None), copies)?;
        if let Some(claimed) = properties.user_id
            && let Some(publisher) = publisher
        {
            check_user(claimed, publisher, topology)?;
        }
        let routing_properties = RoutingProperties {
            headers: properties.headers,
            properties: header.properties,
        };
        Ok(Self {
            persistent: topology.logs_delivery_mode(properties.delivery_mode),
            routing_properties,
            expiration,
            priority: properties.priority,
            copies,
            wants_direct_reply: properties
                .reply_to
                .is_some_and(|name| name == DIRECT_REPLY_TO.as_bytes()),
            is_moved: false,
            is_dead_letter: false,
        })
    }

    /// Sets whether the message comes from a queue or a backup.
    pub(super) fn moved(self, is_moved: bool) -> Self {
        Self { is_moved, ..self }
    }

    /// Marks a message from the source of a migration.
    pub(super) fn migrated(self) -> Self {
        Self {
            is_moved: true,
            // The source forgets the message after the confirm, so even a transient one has to survive a restart.
            persistent: true,
            // Retry loops count their attempts in `x-death`. A header without a rejection may be an application's copy, and
            // could let the broker drop the message as a cycle.
            is_dead_letter: self.routing_properties.headers.is_some_and(was_rejected),
            ..self
        }
    }
}

impl<'a> CheckedProperties<'a> {
    /// Returns true if queues store the content header unchanged.
    #[inline]
    pub(super) fn is_unchanged(&self) -> bool {
        !self.wants_direct_reply && !self.has_bcc()
    }

    /// Returns the attributes that the queues in `routes` need.
    #[inline]
    pub(super) fn attributes_for(&self, routes: &Routes) -> Attributes<'a> {
        let attributes = Attributes {
            expiration: self.expiration,
            priority: self.priority,
            dead_letter: self.is_dead_letter,
            ..Attributes::default()
        };
        if routes.need_no_attributes() {
            return attributes;
        }
        attributes_for(
            routes,
            attributes,
            self.routing_properties.headers.unwrap_or_default(),
            self.is_moved,
        )
    }

    /// Returns true if the message has further routing keys.
    #[inline]
    pub(super) fn has_copies(&self) -> bool {
        self.copies != Copies::None
    }

    /// Returns the further routing keys.
    pub(super) fn further_keys(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let selected = match self.routing_properties.headers {
            Some(headers) if self.has_copies() => SenderSelected::of(headers).ok().flatten(),
            _ => None,
        };
        selected.into_iter().flat_map(SenderSelected::keys)
    }

    #[inline]
    fn has_bcc(&self) -> bool {
        self.copies == Copies::Bcc
    }
}

/// Checks the payload of a content header as a session does, except for `user-id`.
///
/// # Errors
/// The exception with which a session would answer the publish.
pub fn check_content_header(
    payload: &[u8],
    limits: MessageLimits,
    topology: &Topology,
) -> Result<(), Exception> {
    CheckedProperties::of(payload, limits, None, topology).map(drop)
}

/// Returns whether the header `x-death` records that a consumer has rejected the message.
fn was_rejected(headers: Table<'_>) -> bool {
    let Ok(Some(Value::Array(deaths))) = headers.get("x-death") else {
        return false;
    };
    deaths.iter().any(|death| match death {
        Ok(Value::Table(death)) => death.get("reason") == Ok(Some(Value::LongString(b"rejected"))),
        _ => false,
    })
}

/// Adds the attributes that the queues in `routes` need from the headers.
///
/// `is_moved`: the message was in a queue before. It gets no deduplication key, because this queue would take the only copy for a
/// duplicate when it returns.
#[cold]
pub(crate) fn attributes_for<'a>(
    routes: &Routes,
    attributes: Attributes<'a>,
    headers: Table<'a>,
    is_moved: bool,
) -> Attributes<'a> {
    Attributes {
        delay: routes.delay(),
        deduplication: if routes.deduplicates() && !is_moved {
            deduplication_key(headers)
        } else {
            None
        },
        filter: if routes.has_stream() {
            filter_value(headers)
        } else {
            None
        },
        ..attributes
    }
}

/// Returns the content header to store: without `BCC`, and with the address for direct replies.
#[cold]
pub(super) fn stored_header(
    payload: &[u8],
    content: &CheckedProperties<'_>,
    reply_to: Option<&str>,
) -> Vec<u8> {
    let without: &[&str] = if content.has_bcc() { &[BCC] } else { &[] };
    header::with_changes(
        payload,
        &PropertyChanges {
            without,
            reply_to,
            ..PropertyChanges::default()
        },
    )
}

/// Returns the size of the body, or an error if it exceeds a limit.
pub(super) fn check_size(payload: &[u8], message_bytes: u64) -> Result<u64, Exception> {
    let header = Header::decode(payload).map_err(malformed)?;
    if header.class_id != CLASS_BASIC {
        let text = format!(
            "expected content header for class {CLASS_BASIC}, got one for class {} instead",
            header.class_id
        );
        return Err(Exception::connection(ReplyCode::UnexpectedFrame, text));
    }
    if header.body_size > ANNOUNCED_BODY_BYTES {
        let text = format!(
            "content body size {} exceeds maximum allowed size {ANNOUNCED_BODY_BYTES}",
            header.body_size
        );
        return Err(Exception::connection(ReplyCode::FrameError, text));
    }
    if header.body_size > message_bytes {
        // The body frames follow and are ignored, because the channel is closing.
        let text = format!(
            "message size {} is larger than configured max size {message_bytes}",
            header.body_size
        );
        return Err(Exception::channel(ReplyCode::PreconditionFailed, text));
    }
    Ok(header.body_size)
}

fn copies(headers: Table<'_>) -> Result<Copies, Exception> {
    let Some(selected) = SenderSelected::of(headers)? else {
        return Ok(Copies::None);
    };
    if selected.keys().nth(CC_BCC_ROUTING_KEYS).is_some() {
        let text = format!(
            "the headers CC and BCC have more than {CC_BCC_ROUTING_KEYS} routing keys; publish several messages"
        );
        return Err(Exception::channel(ReplyCode::PreconditionFailed, text));
    }
    Ok(if selected.has_bcc {
        Copies::Bcc
    } else {
        Copies::Cc
    })
}

/// Returns the header `x-stream-filter-value`.
fn filter_value(headers: Table<'_>) -> Option<&[u8]> {
    match headers.get("x-stream-filter-value") {
        Ok(Some(Value::LongString(value))) => Some(value),
        _ => None,
    }
}

/// Headers beyond a limit close only the channel, like a large body. Shovels and migrations can then distinguish such a
/// message from a lack of memory, which has the code 506.
#[cold]
fn refused_properties(error: DecodeError) -> Exception {
    if error.reply_code() != ReplyCode::ResourceError {
        return malformed(error);
    }
    let text = format!("message headers exceed a limit: {error}");
    Exception::channel(ReplyCode::PreconditionFailed, text)
}

#[cold]
fn malformed(error: DecodeError) -> Exception {
    Exception::connection(error.reply_code(), format!("{error}"))
}

/// Checks the property `user-id`. Only users with the tag `impersonator` may set another user name.
fn check_user(claimed: &[u8], identity: &Identity, topology: &Topology) -> Result<(), Exception> {
    let user = identity.name();
    if claimed == user.as_bytes() || topology.may_impersonate(identity) {
        return Ok(());
    }
    let claimed = String::from_utf8_lossy(claimed);
    let text = format!("user_id property set to '{claimed}' but authenticated user was '{user}'");
    Err(Exception::channel(ReplyCode::PreconditionFailed, text))
}
