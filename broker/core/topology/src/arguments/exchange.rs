//! Arguments of `exchange.declare` that have an effect.
//!
//! | argument | exchanges | values |
//! |---|---|---|
//! | `alternate-exchange` | all | name of an exchange |
//! | `hash-header` | `x-consistent-hash` | name of the header to hash |
//! | `hash-property` | `x-consistent-hash` | property to hash: `message_id`, `correlation_id` or `timestamp`; excludes `hash-header` |
//! | `x-delayed-type` | `x-delayed-message` | exchange type that routes the message after its delay |
//! | `x-max-hops`, `x-downstream-name`, `x-downstream-vhost` | `x-federation-upstream` | number of links that a message may pass; cluster and virtual host that receive it |
//! | `x-source-vhost` | subscription exchanges | virtual host of the source exchange |
//! | `x-managed-by` | all | name of the tool that declares the exchange |

use alloc::format;
use alloc::string::String;

use warren_amqp::Value;
use warren_model::Exception;
use warren_model::value_text::printable;

use super::super::federation::MAX_HOPS;
use super::super::hash_exchange::HashInput;
use super::super::predeclared::MANAGED_BY;
use super::super::records::{DELAYED_TYPE, ExchangeKind};
use super::super::subscriptions::SOURCE_VHOST;
use super::{check_same, check_size, lookup, precondition, wrong_type};

/// Names of the arguments of `exchange.declare` that have an effect.
pub const EXCHANGE_ARGUMENTS: [&str; 6] = [
    "alternate-exchange",
    "hash-header",
    "hash-property",
    "x-delayed-type",
    SOURCE_VHOST,
    MANAGED_BY,
];

/// Validates the arguments of a new exchange. `exchange` names it in error messages.
pub(in super::super) fn check(
    exchange: &str,
    kind: ExchangeKind,
    arguments: &[u8],
) -> Result<(), Exception> {
    check_size(exchange, arguments)?;
    if let Some(value) = lookup(arguments, "alternate-exchange")
        && value.as_str().is_none()
    {
        return Err(wrong_type(value, "alternate-exchange", exchange));
    }
    match kind {
        ExchangeKind::ConsistentHash => check_hash(exchange, arguments),
        ExchangeKind::FederationUpstream => check_max_hops(exchange, arguments),
        _ => Ok(()),
    }
}

fn check_max_hops(exchange: &str, arguments: &[u8]) -> Result<(), Exception> {
    match lookup(arguments, MAX_HOPS) {
        Some(value) if value.as_integer().is_some() => Ok(()),
        Some(value) => Err(wrong_type(value, MAX_HOPS, exchange)),
        None => Err(precondition(format!(
            "{exchange} needs the argument {MAX_HOPS}"
        ))),
    }
}

fn check_hash(exchange: &str, arguments: &[u8]) -> Result<(), Exception> {
    let header = lookup(arguments, "hash-header");
    let property = lookup(arguments, "hash-property");
    for (name, value) in [("hash-header", header), ("hash-property", property)] {
        if let Some(value) = value.filter(|value| value.as_str().is_none()) {
            return Err(wrong_type(value, name, exchange));
        }
    }
    if header.is_some() && property.is_some() {
        return Err(precondition(String::from(
            "hash-header and hash-property are mutually exclusive",
        )));
    }
    match property {
        Some(Value::LongString(name)) if HashInput::property(name).is_none() => Err(precondition(
            format!("Unsupported property: {}", printable(name)),
        )),
        _ => Ok(()),
    }
}

/// Parses the type of a declared exchange. Call this before validating the name, so that errors
/// come in RabbitMQ's order.
pub(in super::super) fn kind_of(name: &str, arguments: &[u8]) -> Result<ExchangeKind, Exception> {
    if name == DELAYED_TYPE {
        return delayed_kind(arguments);
    }
    plain_kind(name)
}

fn plain_kind(name: &str) -> Result<ExchangeKind, Exception> {
    ExchangeKind::from_name(name).ok_or_else(|| {
        let known = if name.is_empty() {
            "invalid"
        } else {
            "unknown"
        };
        precondition(format!("{known} exchange type '{}'", name.escape_debug()))
    })
}

fn delayed_kind(arguments: &[u8]) -> Result<ExchangeKind, Exception> {
    let Some(inner) = lookup(arguments, "x-delayed-type").and_then(|value| value.as_str()) else {
        let text = "Invalid argument, 'x-delayed-type' must be an existing exchange type";
        return Err(precondition(String::from(text)));
    };
    if inner == DELAYED_TYPE {
        let text = "Invalid argument, 'x-delayed-message' can't be used for 'x-delayed-type'";
        return Err(precondition(String::from(text)));
    }
    plain_kind(inner)
}

/// Checks that a redeclaration doesn't change the arguments.
pub(in super::super) fn check_same_arguments(
    exchange: &str,
    received: &[u8],
    current: &[u8],
) -> Result<(), Exception> {
    check_same("alternate-exchange", exchange, received, current)?;
    check_same("x-delayed-type", exchange, received, current)
}
