//! Discovers the keys and types of all settings by probing the config structs' `Deserialize` implementations.

use std::fmt;

use serde::de::value::StrDeserializer;
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, forward_to_deserialize_any};

/// A setting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Setting {
    /// The key with its section, such as `listeners.amqp`.
    pub(crate) key: String,
    /// The type of its value.
    pub(crate) kind: Kind,
}

impl Setting {
    /// Returns the environment variable for the setting, such as `WARREN_LISTENERS_AMQP`.
    pub(crate) fn variable(&self) -> String {
        format!(
            "{VARIABLE_PREFIX}{}",
            self.key.replace('.', "_").to_uppercase()
        )
    }
}

/// The prefix of the environment variables.
pub(crate) const VARIABLE_PREFIX: &str = "WARREN_";

/// A setting's type, in just enough detail to parse it from a variable or flag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A string, address or path.
    Text,
    /// An integer.
    Integer,
    /// A floating-point number.
    Float,
    /// `true` or `false`.
    Boolean,
    /// One of these words.
    Words(&'static [&'static str]),
    /// A list of values of one type.
    List(Box<Self>),
    /// A number or string, or a structured value that only a file can express.
    Any,
}

/// Returns all settings of `T` in the order of its fields.
pub(crate) fn settings<'de, T: Deserialize<'de>>() -> Vec<Setting> {
    let mut all = Vec::new();
    collect::<T>(&mut Vec::new(), &mut all);
    all
}

fn collect<'de, T: Deserialize<'de>>(path: &mut Vec<&'static str>, all: &mut Vec<Setting>) {
    let mut found = None;
    // Probing always ends in an error. The actual result is in `found`.
    let _ = T::deserialize(Probe {
        path,
        found: &mut found,
    });
    match found {
        Some(Found::Section(fields)) => {
            for field in fields {
                path.push(field);
                collect::<T>(path, all);
                path.pop();
            }
        }
        Some(Found::Setting(kind)) => all.push(Setting {
            key: path.join("."),
            kind,
        }),
        None => all.push(Setting {
            key: path.join("."),
            kind: Kind::Any,
        }),
    }
}

enum Found {
    Section(&'static [&'static str]),
    Setting(Kind),
}

/// A deserializer with no data. It follows a path of fields, records which type the `Deserialize` implementation asks
/// for at the end, and bails out with an error.
struct Probe<'p> {
    path: &'p [&'static str],
    found: &'p mut Option<Found>,
}

impl Probe<'_> {
    fn end<T>(self, kind: Kind) -> Result<T, Known> {
        *self.found = Some(Found::Setting(kind));
        Err(Known)
    }
}

macro_rules! kinds {
    ($($method:ident => $kind:expr),* $(,)?) => {
        $(fn $method<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Known> {
            self.end($kind)
        })*
    };
}

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = Known;

    kinds! {
        deserialize_any => Kind::Any,
        deserialize_bool => Kind::Boolean,
        deserialize_u8 => Kind::Integer,
        deserialize_u16 => Kind::Integer,
        deserialize_u32 => Kind::Integer,
        deserialize_u64 => Kind::Integer,
        deserialize_i32 => Kind::Integer,
        deserialize_i64 => Kind::Integer,
        deserialize_f32 => Kind::Float,
        deserialize_f64 => Kind::Float,
        deserialize_str => Kind::Text,
        deserialize_string => Kind::Text,
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Known> {
        let Some((field, path)) = self.path.split_first() else {
            *self.found = Some(Found::Section(fields));
            return Err(Known);
        };
        visitor.visit_map(OneField {
            field: Some(field),
            value: Probe {
                path,
                found: self.found,
            },
        })
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Known> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Known> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        words: &'static [&'static str],
        _: V,
    ) -> Result<V::Value, Known> {
        self.end(Kind::Words(words))
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Known> {
        let mut element = None;
        // The error is expected, see `collect`.
        let _ = visitor.visit_seq(OneElement(Probe {
            path: &[],
            found: &mut element,
        }));
        let kind = match element {
            Some(Found::Setting(kind)) => kind,
            Some(Found::Section(_)) | None => Kind::Any,
        };
        self.end(Kind::List(Box::new(kind)))
    }

    forward_to_deserialize_any! {
        i8 i16 i128 u128 char bytes byte_buf unit unit_struct tuple tuple_struct map identifier ignored_any
    }
}

/// A table with one field, whose type is probed.
struct OneField<'p> {
    field: Option<&'static str>,
    value: Probe<'p>,
}

impl<'de> MapAccess<'de> for OneField<'_> {
    type Error = Known;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Known> {
        self.field
            .take()
            .map(|field| seed.deserialize(StrDeserializer::new(field)))
            .transpose()
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Known> {
        seed.deserialize(Probe {
            path: self.value.path,
            found: self.value.found,
        })
    }
}

/// A list with one element, whose type is probed.
struct OneElement<'p>(Probe<'p>);

impl<'de> SeqAccess<'de> for OneElement<'_> {
    type Error = Known;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Known> {
        seed.deserialize(Probe {
            path: self.0.path,
            found: self.0.found,
        })
        .map(Some)
    }
}

/// The error that ends a probe.
#[derive(Debug)]
struct Known;

impl fmt::Display for Known {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("known")
    }
}

impl std::error::Error for Known {}

impl Error for Known {
    fn custom<T: fmt::Display>(_: T) -> Self {
        Self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sections::Config;

    #[test]
    fn settings_have_the_types_of_their_fields() {
        let settings = settings::<Config>();
        let kind = |key: &str| {
            settings
                .iter()
                .find(|setting| setting.key == key)
                .map(|setting| setting.kind.clone())
        };
        assert_eq!(kind("data_dir"), Some(Kind::Text));
        assert_eq!(kind("max_message_bytes"), Some(Kind::Integer));
        assert_eq!(
            kind("listeners.amqp"),
            Some(Kind::List(Box::new(Kind::Text)))
        );
        assert_eq!(
            kind("listeners.amqps"),
            Some(Kind::List(Box::new(Kind::Text)))
        );
        assert_eq!(
            kind("tls.client_certificates"),
            Some(Kind::Words(&["none", "optional", "required"]))
        );
        assert_eq!(kind("log.segment_bytes"), Some(Kind::Integer));
        assert_eq!(kind("log"), None, "a section is not a setting");
    }

    #[test]
    fn each_setting_has_its_own_variable() {
        let mut variables: Vec<_> = settings::<Config>().iter().map(Setting::variable).collect();
        assert!(
            variables.contains(&"WARREN_LISTENERS_AMQP".to_owned()) && variables.len() > 10,
            "{variables:?}"
        );
        // These variables are not settings.
        variables.extend(
            [
                "CONFIG",
                "DEFAULTS",
                "DEFAULT_USER",
                "DEFAULT_PASS",
                "DEFAULT_VHOST",
            ]
            .map(|name| format!("{VARIABLE_PREFIX}{name}")),
        );
        variables.sort();
        let count = variables.len();
        variables.dedup();
        assert_eq!(variables.len(), count);
    }
}
