//! Checks that a redeclaration matches the existing queue or exchange, using RabbitMQ's error
//! messages.

use alloc::format;
use alloc::string::{String, ToString};

use warren_amqp::Value;
use warren_model::Exception;
use warren_model::value_text::shown;

use super::super::headers::same_value;
use super::{lookup, precondition};

/// Checks that a property is unchanged. `of` names the queue or exchange in error messages.
pub(in super::super) fn check_property<T: PartialEq + ToString>(
    property: &str,
    of: &str,
    received: T,
    current: T,
) -> Result<(), Exception> {
    if received == current {
        return Ok(());
    }
    Err(inequivalent(
        property,
        of,
        &format!("'{}'", received.to_string()),
        &format!("'{}'", current.to_string()),
    ))
}

/// Checks that an argument has the same value in both tables.
pub(in super::super) fn check_same(
    name: &str,
    of: &str,
    received: &[u8],
    current: &[u8],
) -> Result<(), Exception> {
    check_same_value(
        name,
        of,
        lookup(received, name),
        lookup(current, name),
        shown,
    )
}

/// Checks that two values of an argument are equal. `show` formats them for error messages.
pub(super) fn check_same_value<'v>(
    name: &str,
    of: &str,
    received: Option<Value<'v>>,
    current: Option<Value<'v>>,
    show: fn(Value<'v>) -> String,
) -> Result<(), Exception> {
    let (received, current) = match (received, current) {
        (None, None) => return Ok(()),
        (Some(received), Some(current)) if equivalent(received, current) => return Ok(()),
        (Some(received), Some(current)) => (quoted(received, show), quoted(current, show)),
        (Some(received), None) => (typed(received, show), String::from("none")),
        (None, Some(current)) => (String::from("none"), typed(current, show)),
    };
    Err(inequivalent(name, of, &received, &current))
}

fn quoted<'v>(value: Value<'v>, show: fn(Value<'v>) -> String) -> String {
    match value {
        Value::Void => String::from("none"),
        value => format!("'{}'", show(value)),
    }
}

fn typed<'v>(value: Value<'v>, show: fn(Value<'v>) -> String) -> String {
    let value_type = value.type_name();
    format!("the value {} of type '{value_type}'", quoted(value, show))
}

/// Prefix of RabbitMQ's reply text. AMQP has no dedicated reply code for this error.
const INEQUIVALENT: &str = "inequivalent arg";

/// Returns whether a declaration was refused because it differs from the existing object.
pub fn is_inequivalent_declaration(exception: &Exception) -> bool {
    matches!(exception, Exception::Channel { text, .. } if text.starts_with(INEQUIVALENT))
}

/// Builds the error for a declaration that differs from the existing object. `received` and
/// `current` must already be quoted.
pub(super) fn inequivalent(property: &str, of: &str, received: &str, current: &str) -> Exception {
    precondition(format!(
        "{INEQUIVALENT} '{property}' for {of}: received {received} but current is {current}"
    ))
}

fn equivalent(received: Value<'_>, current: Value<'_>) -> bool {
    type_class(received) == type_class(current) && same_value(received, current)
}

/// Groups value types for comparison: only values in the same class can be equal. All integer types
/// share a class, as do strings and binaries.
fn type_class(value: Value<'_>) -> &'static str {
    match value {
        Value::F32(_) | Value::F64(_) => "float",
        Value::LongString(_) | Value::Binary(_) => "bytes",
        other if other.as_integer().is_some() => "integer",
        other => other.type_name(),
    }
}
