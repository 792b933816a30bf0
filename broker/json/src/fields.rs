//! Lenient deserializers for fields that RabbitMQ accepts in several forms, both in definitions and in API requests.

use std::collections::BTreeMap;

use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value as Json};

/// Deserializes an object, treating `null` fields as absent.
///
/// # Errors
/// Returns a message naming the missing or invalid field.
pub fn read<T: DeserializeOwned>(mut object: Map<String, Json>) -> Result<T, String> {
    object.retain(|_, value| !value.is_null());
    serde_path_to_error::deserialize(Json::Object(object)).map_err(|error| {
        let path = error.path().to_string();
        if path == "." {
            error.inner().to_string()
        } else {
            format!("{path}: {}", error.inner())
        }
    })
}

/// Deserializes a boolean, or the string `"true"` or `"false"`.
pub fn flag<'de, D: Deserializer<'de>>(from: D) -> Result<bool, D::Error> {
    match Json::deserialize(from)? {
        Json::Bool(value) => Ok(value),
        Json::String(text) if text == "true" => Ok(true),
        Json::String(text) if text == "false" => Ok(false),
        _ => Err(Error::custom("not_boolean: write true or false")),
    }
}

/// Deserializes an integer from a number (truncating any fraction) or a numeric string.
pub fn integer<'de, D: Deserializer<'de>>(from: D) -> Result<i64, D::Error> {
    integer_of(&Json::deserialize(from)?)
        .ok_or_else(|| Error::custom("not_integer: write a whole number"))
}

/// Like [`integer`], for a field that may be missing.
pub fn optional_integer<'de, D: Deserializer<'de>>(from: D) -> Result<Option<i64>, D::Error> {
    integer(from).map(Some)
}

/// Converts a value by the rules of [`integer`].
pub fn integer_of(value: &Json) -> Option<i64> {
    match value {
        Json::Number(number) => number.as_i64().or_else(|| {
            // The cast truncates and saturates.
            #[expect(clippy::cast_possible_truncation, reason = "as RabbitMQ does")]
            number.as_f64().map(|float| float as i64)
        }),
        Json::String(text) => text.parse().ok(),
        _ => None,
    }
}

/// Deserializes an object. Also accepts `[]`, which is how PHP and Erlang encode an empty object.
pub fn object<'de, D: Deserializer<'de>, T: DeserializeOwned + Default>(
    from: D,
) -> Result<T, D::Error> {
    match Json::deserialize(from)? {
        Json::Array(list) if list.is_empty() => Ok(T::default()),
        Json::Object(fields) => read(fields).map_err(Error::custom),
        _ => Err(Error::custom("not an object")),
    }
}

/// Deserializes arguments. Unlike [`object`], this keeps arguments that are `null`.
pub fn arguments<'de, D: Deserializer<'de>>(from: D) -> Result<BTreeMap<String, Json>, D::Error> {
    match Json::deserialize(from)? {
        Json::Array(list) if list.is_empty() => Ok(BTreeMap::new()),
        Json::Object(fields) => Ok(fields.into_iter().collect()),
        _ => Err(Error::custom("not an object")),
    }
}

/// Deserializes tags from a list, or from a comma-separated string as in exports before RabbitMQ 3.9.
pub fn tags<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Tags {
        List(Vec<String>),
        Text(String),
    }
    let tags = match Tags::deserialize(from) {
        Ok(Tags::List(tags)) => tags,
        Ok(Tags::Text(text)) => text.split(',').map(String::from).collect(),
        Err(_) => return Err(Error::custom("write a list of tags")),
    };
    let trimmed = tags.iter().map(|tag| tag.trim());
    Ok(trimmed
        .filter(|tag| !tag.is_empty())
        .map(String::from)
        .collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[derive(Debug, Default, PartialEq, Deserialize)]
    struct Fields {
        #[serde(default, deserialize_with = "flag")]
        durable: bool,
        #[serde(default, deserialize_with = "integer")]
        count: i64,
        #[serde(default, deserialize_with = "arguments")]
        arguments: BTreeMap<String, Json>,
        #[serde(default, deserialize_with = "tags")]
        tags: Vec<String>,
    }

    fn fields(object: Json) -> Result<Fields, String> {
        let Json::Object(object) = object else {
            panic!("{object} is not an object");
        };
        read(object)
    }

    #[test]
    fn each_form_of_a_field_is_accepted() {
        let expected = Fields {
            durable: true,
            count: 5,
            arguments: BTreeMap::new(),
            tags: vec!["a".into(), "b".into()],
        };
        for object in [
            json!({"durable": true, "count": 5, "arguments": {}, "tags": ["a", "b"]}),
            json!({"durable": "true", "count": "5", "arguments": [], "tags": "a, b,"}),
            json!({"durable": true, "count": 5.9, "arguments": null, "tags": [" a", "b "], "unknown": 1}),
        ] {
            assert_eq!(fields(object.clone()).as_ref(), Ok(&expected), "{object}");
        }
        assert_eq!(fields(json!({"durable": null})), Ok(Fields::default()));
    }

    #[test]
    fn an_error_names_the_field() {
        for (object, expected) in [
            (
                json!({"durable": 1}),
                "durable: not_boolean: write true or false",
            ),
            (
                json!({"count": "many"}),
                "count: not_integer: write a whole number",
            ),
            (json!({"arguments": "x"}), "arguments: not an object"),
            (json!({"tags": 5}), "tags: write a list of tags"),
        ] {
            assert_eq!(fields(object), Err(expected.to_owned()));
        }
    }
}
