//! Describes a message in HTTP headers, as a CloudEvent in binary mode.
//!
//! See sections 3.1 of the HTTP binding and 3.1.3 of the AMQP binding of CloudEvents 1.0.2.

use http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue};
use jiff::Timestamp;
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, utf8_percent_encode};
use warren_platform::random::random;

use crate::message::{Message, TRACE_CONTEXT};

/// The ASCII characters that the HTTP binding percent-encodes in attribute values.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'%');

/// The ASCII characters to percent-encode in a segment of a URI.
const ESCAPED_IN_URI: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// Returns the request headers for `message`.
///
/// A publisher controls only the content type and encoding, the trace context, and headers that
/// start with `ce-` or `warren-`. It can't forge `Authorization`, for example.
pub(crate) fn headers(queue: &str, message: &Message) -> HeaderMap {
    let properties = message.properties();
    let mut headers = HeaderMap::new();
    let mut set = |name: &str, value: &str| {
        set_raw(
            &mut headers,
            name,
            &utf8_percent_encode(value, ESCAPED).to_string(),
        );
    };
    // Receivers may drop an event whose ID they have seen, so equal bodies must not share one.
    match properties.message_id {
        Some(id) if !id.is_empty() => set("ce-id", id),
        _ => set("ce-id", &format!("{:032x}", random())),
    }
    let queue = utf8_percent_encode(queue, ESCAPED_IN_URI);
    set("ce-source", &format!("/queues/{queue}"));
    let kind = properties.kind.filter(|it| !it.is_empty());
    set("ce-type", kind.unwrap_or("dev.warrenmq.message"));
    if !message.routing_key.is_empty() {
        set("ce-subject", &message.routing_key);
    }
    // A timestamp in milliseconds, which some publishers send, is out of range.
    if let Some(Ok(seconds)) = properties.timestamp.map(i64::try_from)
        && let Ok(time) = Timestamp::from_second(seconds)
    {
        set("ce-time", &time.to_string());
    }
    for (name, value) in [
        ("warren-correlation-id", properties.correlation_id),
        ("warren-reply-to", properties.reply_to),
        ("warren-app-id", properties.app_id),
        ("warren-user-id", properties.user_id),
    ] {
        if let Some(value) = value {
            set(name, value);
        }
    }
    let mut trace_context = Vec::new();
    for (name, value) in message.headers() {
        let attribute = name
            .strip_prefix("cloudEvents_")
            .or_else(|| name.strip_prefix("cloudEvents:"));
        if let Some(attribute) = attribute {
            set(&format!("ce-{attribute}"), &value);
        } else if TRACE_CONTEXT.contains(&name) {
            trace_context.push((name, value));
        } else {
            let name = name.replace(|it: char| !it.is_ascii_alphanumeric(), "-");
            set(&format!("warren-header-{name}"), &value);
        }
    }
    // These come last, so that a publisher can't override them.
    set("ce-specversion", "1.0");
    set("ce-attempt", &message.attempt().to_string());
    for (name, value) in trace_context {
        set_raw(&mut headers, name, &value);
    }
    if let Some(content_type) = properties.content_type {
        set_raw(&mut headers, CONTENT_TYPE.as_str(), content_type);
    }
    if let Some(encoding) = properties.content_encoding.filter(|it| is_compression(it)) {
        set_raw(&mut headers, CONTENT_ENCODING.as_str(), encoding);
    }
    headers
}

/// AMQP clients often put a character set such as `utf-8` into `content_encoding`, which HTTP
/// servers reject.
fn is_compression(encoding: &str) -> bool {
    matches!(encoding, "gzip" | "deflate" | "br" | "zstd")
}

/// Sets a header, unless HTTP can't carry its name or value.
fn set_raw(headers: &mut HeaderMap, name: &str, value: &str) {
    if let (Ok(name), Ok(value)) = (HeaderName::try_from(name), HeaderValue::try_from(value)) {
        // `insert` would panic on a message with tens of thousands of headers.
        let _ = headers.try_insert(name, value);
    }
}

#[cfg(test)]
mod tests {
    use warren_amqp::{BasicProperties, Table, TableBuilder};

    use super::*;

    #[test]
    fn bare_message_has_the_required_attributes() {
        let message = Message::with(BasicProperties::default());
        let first = headers("my queue", &message);
        assert_eq!(first["ce-specversion"], "1.0");
        assert_eq!(first["ce-source"], "/queues/my%2520queue");
        assert_eq!(first["ce-type"], "dev.warrenmq.message");
        assert_ne!(first["ce-id"], headers("my queue", &message)["ce-id"]);
    }

    #[test]
    fn publisher_sets_attributes_but_no_other_http_headers() {
        let table = TableBuilder::build(|table| {
            table.put("Authorization", "Bearer x\r\nHost: é");
            table.put("cloudEvents_source", "/shop");
            table.put("cloudEvents:attempt", "99");
            table.put("tracestate", "a=1, b=2");
        });
        let message = Message::with(BasicProperties {
            headers: Some(Table::new(&table)),
            content_type: Some("text/plain\r\nHost: x"),
            content_encoding: Some("utf-8"),
            timestamp: Some(1_800_000_000_000),
            ..BasicProperties::default()
        });
        let headers = headers("jobs", &message);
        let escaped = "Bearer%20x%0D%0AHost:%20%C3%A9";
        assert_eq!(headers["warren-header-authorization"], escaped);
        assert_eq!(headers["ce-source"], "/shop");
        assert_eq!(headers["ce-attempt"], "1");
        assert_eq!(headers["tracestate"], "a=1, b=2");
        for absent in [
            "authorization",
            "content-type",
            "content-encoding",
            "ce-time",
        ] {
            assert!(!headers.contains_key(absent), "{absent}");
        }
    }
}
