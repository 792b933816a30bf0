//! Formats field table values as short strings for error replies and statistics.

use alloc::borrow::Cow;
use alloc::string::{String, ToString};

use warren_amqp::Value;

/// Formats a value for an error message.
pub fn shown(value: Value<'_>) -> String {
    match value {
        Value::LongString(bytes) | Value::Binary(bytes) => printable(bytes).into_owned(),
        Value::Bool(value) => value.to_string(),
        Value::F32(value) => value.to_string(),
        Value::F64(value) => value.to_string(),
        Value::Timestamp(seconds) => seconds.to_string(),
        other => other
            .as_integer()
            .map_or_else(|| String::from("..."), |integer| integer.to_string()),
    }
}

/// Makes bytes safe to quote in a reply: truncates to 64 characters and replaces control characters
/// with `?`.
pub fn printable(bytes: &[u8]) -> Cow<'_, str> {
    let text = String::from_utf8_lossy(bytes);
    if text.len() <= 64 && !text.contains(char::is_control) {
        return text;
    }
    Cow::Owned(
        text.chars()
            .take(64)
            .map(|c| if c.is_control() { '?' } else { c })
            .collect(),
    )
}
