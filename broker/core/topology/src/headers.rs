//! Matching rules for headers exchanges. They follow RabbitMQ, which extends AMQP 0-9-1 §3.1.3.4.
//!
//! A binding's `x-match` argument says whether `all` (the default) or `any` of its other arguments
//! must match the message's headers. Arguments starting with `x-` are ignored unless the mode is
//! `all-with-x` or `any-with-x`. A void argument matches any value of the header. Integers are
//! compared regardless of width, and strings equal binaries with the same bytes. With no arguments,
//! `all` matches every message and `any` matches none.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use warren_amqp::{Table, Value};
use warren_model::value_text::{printable, shown};

/// The value of `x-match`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MatchMode {
    All,
    Any,
    AllWithX,
    AnyWithX,
}

impl MatchMode {
    fn from_name(name: &str) -> Option<Self> {
        Some(match name {
            "all" => Self::All,
            "any" => Self::Any,
            "all-with-x" => Self::AllWithX,
            "any-with-x" => Self::AnyWithX,
            _ => return None,
        })
    }

    /// Returns the mode of a binding. The default is `all`.
    pub(super) fn of(arguments: Table<'_>) -> Self {
        arguments
            .get("x-match")
            .ok()
            .flatten()
            .and_then(|value| Self::from_name(value.as_str()?))
            .unwrap_or(Self::All)
    }

    /// Returns true if the mode compares arguments with this name.
    pub(super) fn counts(self, name: &str) -> bool {
        match self {
            Self::All | Self::Any => !name.starts_with("x-"),
            Self::AllWithX | Self::AnyWithX => name != "x-match",
        }
    }
}

/// Checks the arguments of a binding. The error is the reply text.
pub(super) fn validate(arguments: Table<'_>) -> Result<(), String> {
    match arguments.get("x-match").ok().flatten() {
        None => Ok(()),
        Some(Value::LongString(bytes)) => {
            let name = String::from_utf8_lossy(bytes);
            if MatchMode::from_name(&name).is_some() {
                return Ok(());
            }
            let shown = erlang_binary(bytes);
            Err(format!(
                "Invalid x-match field value {shown}; expected all, any, all-with-x, or any-with-x"
            ))
        }
        Some(value) => {
            let shown = match value {
                Value::Binary(bytes) => erlang_binary(bytes),
                Value::Void => "undefined".into(),
                other => shown(other),
            };
            Err(format!(
                "Invalid x-match field type {} (value {shown}); expected longstr",
                value.type_name()
            ))
        }
    }
}

/// Formats bytes as an Erlang binary (`<<"text">>`), as RabbitMQ's error messages do.
pub(super) fn erlang_binary(bytes: &[u8]) -> String {
    let text = printable(bytes);
    match text.as_ref() {
        "" => "<<>>".into(),
        ascii if ascii.is_ascii() => format!("<<\"{ascii}\">>"),
        other => format!("<<\"{other}\"/utf8>>"),
    }
}

/// Headers of a message, sorted by name for comparison with many bindings.
#[derive(Debug, Default)]
pub(super) struct MessageHeaders<'m> {
    entries: Vec<(&'m str, Value<'m>)>,
}

impl<'m> MessageHeaders<'m> {
    /// Sorts the headers. If a name occurs more than once, the first entry applies.
    pub(super) fn new(headers: Table<'m>) -> Self {
        Self {
            entries: sorted_entries(headers),
        }
    }

    /// Headers, sorted by name.
    pub(super) fn entries(&self) -> impl Iterator<Item = (&'m str, Value<'m>)> {
        self.entries.iter().copied()
    }

    /// Returns true if the headers match a binding with these arguments and mode.
    pub(super) fn match_binding(&self, mode: MatchMode, arguments: Table<'_>) -> bool {
        let wanted = arguments
            .iter()
            .map_while(Result::ok)
            .filter(|(name, _)| mode.counts(name));
        let mut met = wanted.map(|(name, value)| self.satisfies(name, value));
        match mode {
            MatchMode::All | MatchMode::AllWithX => met.all(|met| met),
            MatchMode::Any | MatchMode::AnyWithX => met.any(|met| met),
        }
    }

    fn satisfies(&self, name: &str, wanted: Value<'_>) -> bool {
        let Ok(index) = self.entries.binary_search_by_key(&name, |(name, _)| name) else {
            return false;
        };
        let Some((_, value)) = self.entries.get(index) else {
            return false;
        };
        wanted == Value::Void || same_value(wanted, *value)
    }
}

/// Returns the entries of a table sorted by name. If a name occurs more than once, only the first
/// entry remains. Stops at an invalid entry; decoded frames have none.
pub(super) fn sorted_entries(table: Table<'_>) -> Vec<(&str, Value<'_>)> {
    let mut entries: Vec<_> = table.iter().map_while(Result::ok).collect();
    entries.sort_by_key(|(name, _)| *name);
    entries.dedup_by_key(|(name, _)| *name);
    entries
}

/// Compares two values like RabbitMQ, independent of the width of numbers. An integer never equals a float.
pub(super) fn same_value(a: Value<'_>, b: Value<'_>) -> bool {
    Comparable::from(a) == Comparable::from(b)
}

#[derive(PartialEq)]
enum Comparable<'a> {
    Integer(i128),
    Float(f64),
    RawBytes(&'a [u8]),
    Other(Value<'a>),
}

impl<'a> From<Value<'a>> for Comparable<'a> {
    fn from(value: Value<'a>) -> Self {
        match value {
            Value::F32(float) => Self::Float(float.into()),
            Value::F64(float) => Self::Float(float),
            Value::LongString(bytes) | Value::Binary(bytes) => Self::RawBytes(bytes),
            Value::Timestamp(seconds) => Self::Integer(seconds.into()),
            other => other
                .as_integer()
                .map_or(Self::Other(other), |integer| Self::Integer(integer.into())),
        }
    }
}
