//! Validates message properties and extracts the attributes that queues need.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use warren_amqp::content::CLASS_BASIC;
use warren_amqp::{DecodeError, Header, PropertyChanges, ReplyCode, Table, Value};
use warren_model::command::Attributes;
use warren_model::{Exception, header};
use warren_topology::{Identity, Routes, Topology};

use super::deduplication_key::deduplication_key;
use super::direct_reply::DIRECT_REPLY_TO;
use super::expiration::parse_expiration;
use super::route_cache::RoutingProperties;
use super::sender_selected::{BCC, SenderSelected};
use crate::limits::{ANNOUNCED_BODY_BYTES, CC_BCC_ROUTING_KEYS, MessageLimits};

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
    /// The message was moved from a queue or a backup rather than freshly published.
    is_moved: bool,
    /// The counts in the existing `x-death` header should carry on.
    is_dead_letter: bool,
}

/// Whether a message has extra routing keys in its `CC` or `BCC` header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Copies {
    None,
    Cc,
    Bcc,
}

impl<'a> CheckedProperties<'a> {
    /// Validates the properties that the broker acts on, in the same order as RabbitMQ. If
    /// `publisher` is `None`, any `user-id` is accepted.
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

    /// Marks the message as coming from the source broker of a migration.
    pub(super) fn migrated(self) -> Self {
        Self {
            is_moved: true,
            // The source deletes the message once it is confirmed, so even a transient one must
            // survive a restart.
            persistent: true,
            // Preserve `x-death` counts, which retry loops rely on. Do so only if there was a
            // rejection: otherwise an application may have copied the header, and the message could
            // be dropped as a cycle.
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
    #[inline(always)]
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

    /// Returns true if the message has a `CC` or `BCC` header.
    #[inline]
    pub(super) fn has_copies(&self) -> bool {
        self.copies != Copies::None
    }

    /// Returns the routing keys from the `CC` and `BCC` headers.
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

/// Adds the header-derived attributes that the queues in `routes` need.
///
/// A message that has been in a queue before (`is_moved`) gets no deduplication key. Otherwise,
/// moving it back to that queue would drop the only copy as a duplicate.
#[inline(always)]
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

/// Rewrites the content header for storage: strips `BCC` and substitutes the direct reply address.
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

/// Maps a property decoding error to an exception. Oversized headers close only the channel, like
/// an oversized body, so that shovels and migrations can tell them apart from memory exhaustion
/// (506).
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
