//! Estimates the memory used by JSON values, which can be a hundred times the size of their text.

use serde_json::Value as Json;

/// Size of one node of an object's B-tree, in bytes.
pub const NODE_BYTES: u64 = 640;

/// Entries of an object that fit into one node.
const NODE_ENTRIES: u64 = 11;

/// Cost of each entry beyond the first node, assuming half-full nodes.
const ENTRY_BYTES: u64 = 128;

/// Cost of an array element, assuming a half-full `Vec`. A `Vec` allocates at least four slots.
const ELEMENT_BYTES: u64 = 2 * size_of::<Json>() as u64;

/// Allocator overhead for a short string.
const STRING_BYTES: u64 = 16;

/// `serde_json`'s nesting limit.
const DEPTH_MAX: usize = 128;

/// An object or array that hasn't been closed yet.
enum Open {
    Object { entries: u64 },
    Array,
}

/// Estimates how many bytes parsing `text` would allocate. The input doesn't have to be valid JSON.
pub fn parsed_bytes(text: &[u8]) -> u64 {
    let mut bytes = 0;
    let mut open = Vec::new();
    let mut rest = text.iter();
    while let Some(byte) = rest.next()
        && open.len() <= DEPTH_MAX
    {
        match (byte, open.last_mut()) {
            (b'"', _) => bytes += STRING_BYTES + skip_string(&mut rest),
            (b'{', _) => open.push(Open::Object { entries: 0 }),
            (b'[', _) => {
                bytes += 2 * ELEMENT_BYTES;
                open.push(Open::Array);
            }
            (b'}' | b']', _) => {
                open.pop();
            }
            (b',', Some(Open::Array)) => bytes += ELEMENT_BYTES,
            (b':', Some(Open::Object { entries })) => {
                *entries += 1;
                bytes += entry_bytes(*entries);
            }
            _ => {}
        }
    }
    bytes
}

/// Skips the rest of a string, and returns its length.
fn skip_string(rest: &mut std::slice::Iter<'_, u8>) -> u64 {
    let mut length = 0;
    while let Some(byte) = rest.next()
        && *byte != b'"'
    {
        if *byte == b'\\' {
            rest.next();
        }
        length += 1;
    }
    length
}

/// Returns the cost of adding an object's `number`th entry, counting from 1.
fn entry_bytes(number: u64) -> u64 {
    match number {
        1 => NODE_BYTES,
        2..=NODE_ENTRIES => 0,
        _ => ENTRY_BYTES,
    }
}

/// Estimates the memory for a value plus its serialized form, in bytes.
pub fn rendered_bytes(json: &Json) -> u64 {
    match json {
        // These don't allocate, and usually serialize to a few bytes.
        Json::Null | Json::Bool(_) | Json::Number(_) => 8,
        Json::String(text) => string_bytes(text),
        Json::Array(elements) => {
            let places = (elements.capacity() * size_of::<Json>()) as u64;
            places + elements.iter().map(rendered_bytes).sum::<u64>()
        }
        Json::Object(entries) => (1..)
            .zip(entries)
            .map(|(number, (name, value))| {
                entry_bytes(number) + string_bytes(name) + rendered_bytes(value)
            })
            .sum(),
    }
}

/// Estimates the memory for a string plus its escaped form, in bytes.
pub fn string_bytes(text: &str) -> u64 {
    let escaped = text.bytes().map(|byte| match byte {
        b'"' | b'\\' | b'\n' | b'\r' | b'\t' => 2,
        0..0x20 => 6,
        _ => 1,
    });
    STRING_BYTES + text.len() as u64 + escaped.sum::<u64>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_values_cost_more_than_strings_of_the_same_length() {
        let nested = format!("[{}0]", r#"{"":{"":0}},"#.repeat(1_000));
        let tree: Json = serde_json::from_str(&nested).expect("it is valid");
        assert!(parsed_bytes(nested.as_bytes()) > 2_000 * NODE_BYTES);
        assert!(rendered_bytes(&tree) > 2_000 * NODE_BYTES);

        let quoted = Json::from(nested).to_string();
        assert!(parsed_bytes(quoted.as_bytes()) < quoted.len() as u64);
    }

    #[test]
    fn control_characters_cost_their_escapes() {
        let text = Json::from("\u{1}".repeat(1_000));
        assert!(rendered_bytes(&text) >= 1_000 + text.to_string().len() as u64);
    }
}
