//! Encodes JSON arguments as AMQP field tables.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::{Map, Value as Json};
use warren_amqp::{ArrayBuilder, Table, TableBuilder, TableLimits, Value};

/// Encodes arguments as a field table, choosing the same field types as RabbitMQ.
///
/// # Errors
/// Fails if a number is too large, a name too long, or the nesting too deep.
pub fn table(arguments: &BTreeMap<String, Json>) -> Result<Bytes, String> {
    table_within(arguments, &warren_amqp::limits::TABLE)
}

/// Like [`table`], but validates against custom `limits`.
pub fn table_within(
    arguments: &BTreeMap<String, Json>,
    limits: &TableLimits,
) -> Result<Bytes, String> {
    let mut bytes = Vec::new();
    let mut builder = TableBuilder::new(&mut bytes);
    for (name, value) in arguments {
        put(&mut builder, name, value)?;
    }
    Table::new(&bytes)
        .validate(limits)
        .map_err(|error| error.to_string())?;
    Ok(bytes.into())
}

// The recursion is bounded because serde_json rejects more than 128 levels of nesting.

fn put(out: &mut TableBuilder<'_>, name: &str, value: &Json) -> Result<(), String> {
    if name.len() > usize::from(u8::MAX) {
        return Err(format!(
            "the name of an argument is longer than 255 bytes: '{name:.32}…'"
        ));
    }
    let mut result = Ok(());
    match value {
        Json::Array(elements) => {
            out.array(name, |array| result = push_all(array, elements));
        }
        Json::Object(fields) => {
            out.table(name, |table| result = put_all(table, fields));
        }
        plain => {
            out.put(name, scalar(plain)?);
        }
    }
    result
}

fn put_all(out: &mut TableBuilder<'_>, fields: &Map<String, Json>) -> Result<(), String> {
    fields
        .iter()
        .try_for_each(|(name, value)| put(out, name, value))
}

fn push_all(out: &mut ArrayBuilder<'_>, elements: &[Json]) -> Result<(), String> {
    elements.iter().try_for_each(|element| push(out, element))
}

fn push(out: &mut ArrayBuilder<'_>, value: &Json) -> Result<(), String> {
    let mut result = Ok(());
    match value {
        Json::Array(elements) => {
            out.array(|array| result = push_all(array, elements));
        }
        Json::Object(fields) => {
            out.table(|table| result = put_all(table, fields));
        }
        plain => {
            out.push(scalar(plain)?);
        }
    }
    result
}

fn scalar(value: &Json) -> Result<Value<'_>, String> {
    Ok(match value {
        Json::Bool(value) => Value::Bool(*value),
        Json::String(text) => Value::LongString(text.as_bytes()),
        Json::Number(number) => match (number.as_i64(), number.as_f64()) {
            (Some(integer), _) => Value::I64(integer),
            (None, Some(float)) if !number.is_u64() => Value::F64(float),
            _ => return Err(format!("the number {number} is too large")),
        },
        Json::Null | Json::Array(_) | Json::Object(_) => Value::Void,
    })
}
