//! The top level of a definitions document, and which virtual host its entries belong to.

use serde::de::Error;
use serde_json::{Map, Value as Json};
use warren_topology::DEFAULT_VHOST;

/// In a single-vhost export, the key naming the exported virtual host.
const ORIGINAL_VHOST: &str = "original_vhost_name";

/// A definitions document.
pub(crate) struct Document {
    keys: Map<String, Json>,
    /// Default for entries that don't name a virtual host.
    pub(crate) vhost: String,
    /// Whether all entries go into `vhost`, overriding the virtual host they name.
    pub(crate) has_target: bool,
    /// Whether the document was exported from a different virtual host than the target.
    pub(crate) is_copy: bool,
    /// Whether to declare server-named queues too.
    pub(crate) has_generated_names: bool,
}

impl Document {
    /// Parses a document. Blank input counts as an empty document.
    ///
    /// # Errors
    /// Fails if the input is not a JSON object.
    pub(crate) fn parse(bytes: &[u8], target: Option<&str>) -> Result<Self, serde_json::Error> {
        // Windows editors may add a byte order mark.
        let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
        let keys = match serde_json::from_slice(bytes) {
            Ok(Json::Object(keys)) => keys,
            Ok(_) => return Err(Error::custom("the document is not a JSON object")),
            Err(_) if bytes.trim_ascii().is_empty() => Map::new(),
            // RabbitMQ 3 accepts trailing commas, so existing files may contain them.
            Err(error) if error.to_string().starts_with("trailing comma") => {
                serde_json::from_slice(&without_trailing_commas(bytes))?
            }
            Err(error) => return Err(error),
        };
        let original = keys.get(ORIGINAL_VHOST).and_then(Json::as_str);
        Ok(Self {
            vhost: target.or(original).unwrap_or(DEFAULT_VHOST).to_owned(),
            has_target: target.is_some(),
            is_copy: target.is_some() && original.is_some() && target != original,
            has_generated_names: false,
            keys,
        })
    }

    /// Removes a key and returns its value. `null` is returned for a missing key.
    pub(crate) fn take(&mut self, key: &str) -> Json {
        self.keys.remove(key).unwrap_or_default()
    }
}

/// Replaces each comma before a closing bracket with a space.
fn without_trailing_commas(text: &[u8]) -> Vec<u8> {
    let mut out = text.to_vec();
    let mut in_string = false;
    let mut is_escaped = false;
    let mut comma = None;
    for (index, byte) in text.iter().enumerate() {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' if in_string => is_escaped = true,
            b'"' => {
                in_string = !in_string;
                comma = None;
            }
            _ if in_string || byte.is_ascii_whitespace() => {}
            b',' => comma = Some(index),
            b']' | b'}' => {
                if let Some(comma) = comma.take() {
                    out[comma] = b' ';
                }
            }
            _ => comma = None,
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trailing_commas_and_a_byte_order_mark_are_accepted() {
        for (text, expected) in [
            ("\u{feff}{\"queues\": []}", "[]"),
            ("{\"queues\": [1, 2, ], \n}", "[1,2]"),
            (r#"{"queues": ["a,]", "\",}",],}"#, r#"["a,]","\",}"]"#),
        ] {
            let mut document = Document::parse(text.as_bytes(), None).expect(text);
            assert_eq!(document.take("queues").to_string(), expected);
        }
        assert!(Document::parse(b" \n", None).is_ok());
        for text in ["{", "[]", "{\"queues\": [1,,]}", "{} x"] {
            assert!(Document::parse(text.as_bytes(), None).is_err(), "{text}");
        }
    }
}
