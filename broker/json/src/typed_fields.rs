//! Lossless JSON rendering of field tables.
//!
//! RabbitMQ's rendering loses field types, decimals, non-UTF-8 bytes and duplicate names.

use serde_json::{Value as Json, json};
use warren_amqp::{Table, Value};

/// Returns `[name, type, value]` for each field of a valid table, in wire order.
///
/// Nested tables and arrays use the same form. All other values are strings, with raw bytes in hexadecimal.
pub fn typed_fields(table: Table<'_>) -> Json {
    table
        .iter()
        .map_while(Result::ok)
        .map(|(name, value)| typed_field(name, value))
        .collect()
}

fn typed_field(name: &str, value: Value<'_>) -> Json {
    let (kind, shown) = match value {
        Value::Bool(value) => ("boolean", text(value)),
        Value::I8(value) => ("int8", text(value)),
        Value::U8(value) => ("uint8", text(value)),
        Value::I16(value) => ("int16", text(value)),
        Value::U16(value) => ("uint16", text(value)),
        Value::I32(value) => ("int32", text(value)),
        Value::U32(value) => ("uint32", text(value)),
        Value::I64(value) => ("int64", text(value)),
        // `Debug` writes an exponent instead of hundreds of zeros.
        Value::F32(value) => ("float", format!("{value:?}").into()),
        Value::F64(value) => ("double", format!("{value:?}").into()),
        Value::Decimal { scale, unscaled } => ("decimal", decimal(scale, unscaled).into()),
        Value::Timestamp(seconds) => ("timestamp", text(seconds)),
        Value::LongString(bytes) => match std::str::from_utf8(bytes) {
            Ok(string) => ("string", string.into()),
            Err(_) => ("binary string", hexadecimal(bytes).into()),
        },
        Value::Binary(bytes) => ("bytes", hexadecimal(bytes).into()),
        Value::Array(elements) => {
            let numbered = elements.iter().map_while(Result::ok).enumerate();
            let fields = numbered.map(|(index, value)| typed_field(&index.to_string(), value));
            ("array", fields.collect())
        }
        Value::Table(table) => ("table", typed_fields(table)),
        Value::Void => ("void", json!("")),
    };
    Json::Array(vec![name.into(), kind.into(), shown])
}

fn text(value: impl ToString) -> Json {
    value.to_string().into()
}

/// Formats a decimal. The AMQP 0-9-1 grammar says the value is unsigned, but section 4.2.5.5, pika and the Java client
/// treat it as signed.
fn decimal(scale: u8, unscaled: u32) -> String {
    let value = unscaled.cast_signed();
    let scale = usize::from(scale);
    let mut text = format!("{:01$}", value.unsigned_abs(), scale + 1);
    if scale > 0 {
        text.insert(text.len() - scale, '.');
    }
    if value < 0 {
        text.insert(0, '-');
    }
    text
}

fn hexadecimal(bytes: &[u8]) -> String {
    bytes
        .iter()
        .flat_map(|byte| [byte >> 4, byte & 0xf])
        .filter_map(|digit| char::from_digit(digit.into(), 16))
        .collect()
}

#[cfg(test)]
mod tests {
    use warren_amqp::TableBuilder;

    use super::*;

    #[test]
    fn values_keep_their_types_digits_and_bytes() {
        let mut bytes = Vec::new();
        TableBuilder::new(&mut bytes)
            .put("id", Value::I64(9_007_199_254_740_993))
            .put("id", Value::LongString(b"\xff\x01"))
            .put("ratio", Value::F32(0.1))
            .array("list", |list| {
                list.push(Value::F64(1e300));
            });
        assert_eq!(
            typed_fields(Table::new(&bytes)),
            json!([
                ["id", "int64", "9007199254740993"],
                ["id", "binary string", "ff01"],
                ["ratio", "float", "0.1"],
                ["list", "array", [["0", "double", "1e300"]]],
            ])
        );
    }

    #[test]
    fn decimal_keeps_its_zeros_and_its_sign() {
        assert_eq!(decimal(2, 110), "1.10");
        assert_eq!(decimal(3, (-5_i32).cast_unsigned()), "-0.005");
        assert_eq!(decimal(0, 7), "7");
    }
}
