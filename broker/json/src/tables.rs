//! Field tables as JSON.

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

/// Estimates the bytes that [`of_table`] and its text need.
pub fn cost_of_table(table: Table<'_>) -> usize {
    table
        .iter()
        .map_while(Result::ok)
        .map(|(name, value)| shown_length(name.as_bytes()) + cost(value))
        .sum()
}

fn cost(value: Value<'_>) -> usize {
    // Bytes of a tree node for one value. Nodes are half empty on average.
    const PLACE: usize = 96;
    PLACE
        + match value {
            Value::LongString(text) | Value::Binary(text) => shown_length(text),
            Value::Array(elements) => elements.iter().map_while(Result::ok).map(cost).sum(),
            Value::Table(entries) => NODE_BYTES as usize + cost_of_table(entries),
            _ => 0,
        }
}

/// Estimates the bytes of a text in JSON: 6 for a control character, 3 for invalid UTF-8.
pub fn shown_length(text: &[u8]) -> usize {
    text.iter()
        .map(|byte| match byte {
            _ if byte.is_ascii_control() => 6,
            _ if byte.is_ascii() => 2,
            _ => 3,
        })
        .sum()
}

/// Converts names or tags to a list.
pub fn texts(texts: &[Arc<str>]) -> Json {
    texts.iter().map(|text| Json::from(&**text)).collect()
}
