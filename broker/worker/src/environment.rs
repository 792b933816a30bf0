//! The environment variables that describe a message to a command.
//!
//! Publishers control these names and values. The fixed prefix keeps them from setting `PATH` or
//! `LD_PRELOAD`.

use crate::message::{Message, TRACE_CONTEXT};

const PREFIX: &str = "WARREN_MESSAGE_";

/// Returns whether `name` describes a message, and so must not be inherited from the worker.
pub(crate) fn is_reserved(name: &str) -> bool {
    name.starts_with(PREFIX) || TRACE_CONTEXT.iter().any(|it| it.to_uppercase() == name)
}

/// Returns the variables for `message`. Absent properties have none.
pub(crate) fn variables(queue: &str, message: &Message) -> Vec<(String, String)> {
    let properties = message.properties();
    let attempt = message.attempt().to_string();
    let redelivered = message.redelivered.to_string();
    let priority = properties.priority.map(|it| it.to_string());
    let timestamp = properties.timestamp.map(|it| it.to_string());
    let values = [
        ("QUEUE", Some(queue)),
        ("ATTEMPT", Some(&attempt)),
        ("REDELIVERED", Some(&redelivered)),
        ("EXCHANGE", Some(&message.exchange)),
        ("ROUTING_KEY", Some(&message.routing_key)),
        ("ID", properties.message_id),
        ("CORRELATION_ID", properties.correlation_id),
        ("REPLY_TO", properties.reply_to),
        ("CONTENT_TYPE", properties.content_type),
        ("CONTENT_ENCODING", properties.content_encoding),
        ("TYPE", properties.kind),
        ("APP_ID", properties.app_id),
        ("USER_ID", properties.user_id),
        ("PRIORITY", priority.as_deref()),
        ("TIMESTAMP", timestamp.as_deref()),
    ];
    let mut variables = Vec::new();
    for (name, value) in values {
        if let Some(value) = value {
            variables.push((format!("{PREFIX}{name}"), without_nul(value)));
        }
    }
    for (name, value) in message.headers() {
        let name = if TRACE_CONTEXT.contains(&name) {
            name.to_uppercase()
        } else {
            let name = name.replace(|it: char| !it.is_ascii_alphanumeric(), "_");
            format!("{PREFIX}HEADER_{}", name.to_uppercase())
        };
        variables.push((name, without_nul(&value)));
    }
    variables
}

/// Replaces NUL, which an environment variable can't contain.
fn without_nul(value: &str) -> String {
    value.replace('\0', "\u{fffd}")
}

#[cfg(test)]
mod tests {
    use warren_amqp::{BasicProperties, Table, TableBuilder};

    use super::*;

    #[test]
    fn publisher_can_set_only_reserved_variables() {
        let headers = TableBuilder::build(|table| {
            table.put("LD_PRELOAD", "/evil.so");
            table.put("a=b c\0é", "x\0y");
            table.put("traceparent", "00-abc");
            table.put("x-delivery-count", 7_i64);
            table.table("nested", |table| {
                table.put("yes", true);
            });
        });
        let message = Message::with(BasicProperties {
            headers: Some(Table::new(&headers)),
            ..BasicProperties::default()
        });
        let variables = variables("jobs", &message);
        assert!(variables.iter().all(|(name, _)| is_reserved(name)));
        for (name, value) in [
            ("WARREN_MESSAGE_ATTEMPT", "1"),
            ("WARREN_MESSAGE_HEADER_LD_PRELOAD", "/evil.so"),
            ("WARREN_MESSAGE_HEADER_A_B_C__", "x\u{fffd}y"),
            ("WARREN_MESSAGE_HEADER_NESTED", r#"{"yes":true}"#),
            ("TRACEPARENT", "00-abc"),
        ] {
            let variable = (name.to_owned(), value.to_owned());
            assert!(variables.contains(&variable), "{name} in {variables:?}");
        }
    }
}
