//! Tells routing mistakes from unroutable messages that are part of normal operation.
//!
//! Healthy applications publish unroutable messages all the time: events that nobody has
//! subscribed to, and replies to clients that have stopped waiting. Celery does both. Only the
//! remaining messages are worth an alert.

use alloc::string::String;
use alloc::sync::Arc;

use warren_topology::{ExchangeKind, ExchangeRecord, PERSISTENT};

use super::properties::CheckedProperties;

/// The address of a message that was meant for a queue but matched none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Misrouted {
    /// Name of the exchange. The default exchange has the name `""`.
    pub exchange: Arc<str>,
    /// The routing key, with invalid UTF-8 replaced.
    pub routing_key: String,
}

/// Returns whether the publisher of an unroutable message expected it to reach a queue.
pub(super) fn is_mistake(
    exchange: &ExchangeRecord,
    content: &CheckedProperties<'_>,
    mandatory: bool,
) -> bool {
    if mandatory {
        return true;
    }
    let is_broadcast = matches!(
        exchange.kind,
        ExchangeKind::Fanout
            | ExchangeKind::Topic
            | ExchangeKind::Headers
            | ExchangeKind::FederationUpstream
    );
    if is_broadcast {
        return false;
    }
    // Not `content.persistent`, which is true for every message in a cluster.
    let properties = content.routing_properties.properties;
    if matches!(properties.delivery_mode(), Ok(Some(PERSISTENT))) {
        return true;
    }
    // RPC replies carry a correlation ID. Celery's remote control replies don't, but they have a
    // transient exchange of their own.
    let is_reply = matches!(properties.correlation_id(), Ok(Some(_))) || !exchange.durable;
    !is_reply
}
