//! Extracts and compares the keys of messages.
//!
//! Client libraries encode the same ID with different field types, so keys are compared as text. Snapshots store the
//! hashes, so the hash of a value must never change.

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use core::hash::Hasher;

use warren_amqp::{Header, Value};
use warren_model::queue_settings::KeySource;
use warren_model::stable_hash::{hash_name, name_hasher};
use warren_model::value_text::printable;

/// Nesting depth up to which array and table elements are compared as text. Deeper levels are compared as bytes, to
/// bound the recursion.
const NESTED_LEVELS: u8 = 16;

/// Tag that is hashed with each value, so that values of different kinds hash differently.
enum Kind {
    Text,
    Array,
    Table,
    Void,
}

/// The key of a message. [`Value::Void`] stands for a message without the key.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KeyValue<'a>(Value<'a>);

/// What the index remembers about a key's value.
#[derive(Debug, Clone)]
pub(crate) struct KeyLabel {
    pub(crate) hash: u64,
    /// The value as a short text for statistics, or `None` for messages without the key.
    pub(crate) name: Option<Box<str>>,
}

impl<'a> KeyValue<'a> {
    /// The key that all messages without one share.
    pub(crate) const NONE: Self = Self(Value::Void);

    /// Returns the key of a message with this routing key and content header payload.
    pub(crate) fn of(source: KeySource, routing_key: &'a [u8], header: &'a [u8]) -> Self {
        if source == KeySource::ROUTING_KEY {
            return Self(Value::LongString(routing_key));
        }
        let Ok(header) = Header::decode(header) else {
            return Self::NONE;
        };
        let Ok(Some(headers)) = header.properties.headers() else {
            return Self::NONE;
        };
        for (name, value) in headers.iter().map_while(Result::ok) {
            // The settings contain only a hash of the header's name.
            if KeySource::header(name) == source {
                return Self(value);
            }
        }
        Self::NONE
    }

    /// Returns a hash that is the same for equal keys.
    pub(crate) fn hash(self) -> u64 {
        hash(self.0, NESTED_LEVELS)
    }

    pub(crate) fn label(self) -> KeyLabel {
        let name = match (self.0, text(self.0)) {
            (Value::Void, _) => None,
            (_, Some(text)) => Some(printable(&text).into()),
            (_, None) => Some("...".into()),
        };
        KeyLabel {
            hash: self.hash(),
            name,
        }
    }
}

fn hash(value: Value<'_>, levels: u8) -> u64 {
    let mut hasher = name_hasher();
    hasher.write_u8(kind(value) as u8);
    match value {
        Value::Array(array) if levels == 0 => hasher.write(array.as_bytes()),
        Value::Table(table) if levels == 0 => hasher.write(table.as_bytes()),
        Value::Array(array) => {
            for element in array.iter().map_while(Result::ok) {
                hasher.write_u64(hash(element, levels - 1));
            }
        }
        Value::Table(table) => {
            // Summing makes the hash independent of entry order, which differs between Java, Go and Python maps.
            let mut sum = 0_u64;
            for (name, value) in table.iter().map_while(Result::ok) {
                let mut entry = name_hasher();
                entry.write_u64(hash_name(name));
                entry.write_u64(hash(value, levels - 1));
                sum = sum.wrapping_add(entry.finish());
            }
            hasher.write_u64(sum);
        }
        scalar => hasher.write(&text(scalar).unwrap_or_default()),
    }
    hasher.finish()
}

fn kind(value: Value<'_>) -> Kind {
    match value {
        Value::Array(_) => Kind::Array,
        Value::Table(_) => Kind::Table,
        Value::Void => Kind::Void,
        _ => Kind::Text,
    }
}

/// Returns the text of a value. `None` for arrays, tables and void.
fn text(value: Value<'_>) -> Option<Cow<'_, [u8]>> {
    let text = match value {
        Value::LongString(bytes) | Value::Binary(bytes) => return Some(Cow::Borrowed(bytes)),
        Value::Bool(value) => value.to_string(),
        Value::Timestamp(seconds) => seconds.to_string(),
        Value::F32(float) => whole_number(float.into()).unwrap_or_else(|| float.to_string()),
        Value::F64(float) => whole_number(float).unwrap_or_else(|| float.to_string()),
        // The specification has no negative decimals, but clients such as pika send them in two's complement.
        Value::Decimal { scale, unscaled } => decimal(unscaled.cast_signed(), scale),
        other => other.as_integer()?.to_string(),
    };
    Some(Cow::Owned(text.into_bytes()))
}

/// Formats a whole-number float with its exact digits. The default formatting would round values above 2⁵³.
fn whole_number(float: f64) -> Option<String> {
    if float == 0.0 {
        // Also matches -0.0, which would be printed with a sign.
        return Some("0".into());
    }
    (float % 1.0 == 0.0).then(|| format!("{float:.0}"))
}

/// Formats a decimal without trailing zeros in its fraction.
fn decimal(unscaled: i32, scale: u8) -> String {
    let sign = if unscaled < 0 { "-" } else { "" };
    let scale = usize::from(scale);
    let digits = format!("{:0width$}", unscaled.unsigned_abs(), width = scale + 1);
    let (whole, fraction) = digits.split_at(digits.len() - scale);
    match fraction.trim_end_matches('0') {
        "" => format!("{sign}{whole}"),
        fraction => format!("{sign}{whole}.{fraction}"),
    }
}
