//! HTTP/1.1 for the metrics and management ports.

pub mod host;
pub mod server;
mod slots;
mod timeouts;

use percent_encoding::percent_decode_str;

/// Decodes the pairs of a query string, in order. Invalid UTF-8 becomes the replacement character.
pub fn query_pairs(text: &str) -> Vec<(String, String)> {
    text.split('&')
        .filter(|pair| !pair.is_empty())
        .map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            (decode(name), decode(value))
        })
        .collect()
}

fn decode(text: &str) -> String {
    percent_decode_str(&text.replace('+', " "))
        .decode_utf8_lossy()
        .into_owned()
}
