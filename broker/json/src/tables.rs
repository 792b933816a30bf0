//! Converts AMQP field tables to JSON.

use std::sync::Arc;

use serde_json::{Map, Value as Json};
use warren_amqp::{Array, Table, Value};

use crate::size::NODE_BYTES;

/// Converts a valid field table to JSON.
pub fn of_table(octets: &[u8]) -> Json {
    table(Table::new(octets))
}

fn table(table: Table<'_>) -> Json {
    let entries = table.iter().map_while(Result::ok);
    Json::Object(
        entries
            .map(|(name, value)| (name.to_owned(), of_value(value)))
            .collect::<Map<_, _>>(),
    )
}

fn array(array: Array<'_>) -> Json {
    array.iter().map_while(Result::ok).map(of_value).collect()
}

/// Converts a value of a field table to JSON. Invalid UTF-8 becomes the replacement character, and a decimal becomes
/// null.
pub fn of_value(value: Value<'_>) -> Json {
    match value {
        Value::Bool(value) => value.into(),
        Value::F32(value) => f64::from(value).into(),
        Value::F64(value) => value.into(),
        Value::Timestamp(seconds) => seconds.into(),
        Value::LongString(text) | Value::Binary(text) => String::from_utf8_lossy(text).into(),
        Value::Array(elements) => array(elements),
        Value::Table(entries) => table(entries),
        other => other.as_integer().map_or(Json::Null, Json::from),
    }
}

/// Estimates the memory for the result of [`of_table`] plus its serialized form, in bytes.
pub fn cost_of_table(table: Table<'_>) -> usize {
    table
        .iter()
        .map_while(Result::ok)
        .map(|(name, value)| shown_length(name.as_bytes()) + cost(value))
        .sum()
}

fn cost(value: Value<'_>) -> usize {
    // Per-value cost in the tree, assuming half-full nodes.
    const PLACE: usize = 96;
    PLACE
        + match value {
            Value::LongString(text) | Value::Binary(text) => shown_length(text),
            Value::Array(elements) => elements.iter().map_while(Result::ok).map(cost).sum(),
            Value::Table(entries) => NODE_BYTES as usize + cost_of_table(entries),
            _ => 0,
        }
}

/// Estimates the size of a byte string in JSON, allowing for escapes and replacement characters.
pub fn shown_length(text: &[u8]) -> usize {
    text.iter()
        .map(|byte| match byte {
            _ if byte.is_ascii_control() => 6,
            _ if byte.is_ascii() => 2,
            _ => 3,
        })
        .sum()
}

/// Converts a list of strings to a JSON array.
pub fn texts(texts: &[Arc<str>]) -> Json {
    texts.iter().map(|text| Json::from(&**text)).collect()
}
