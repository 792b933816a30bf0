//! Translates rich authorization requests (RFC 9396) into scopes, as RabbitMQ's OAuth 2 plugin does.
//!
//! ```json
//! {"authorization_details": [
//!   {"type": "rabbitmq", "locations": ["cluster:finance/vhost:shop/queue:orders.*"], "actions": ["read"]}
//! ]}
//! ```

use std::collections::BTreeMap;
use std::slice;

use serde_json::Value;
use warren_config::IssuerConfig;
use warren_topology::ScopePattern;

use crate::jwt::Claims;

/// Actions that grant a permission at each location.
const PERMISSIONS: [&str; 3] = ["configure", "write", "read"];
/// Actions that grant a tag.
const TAGS: [&str; 4] = ["administrator", "monitoring", "management", "policymaker"];

/// Returns the scopes granted by entries of the configured type, each prefixed with the audience and a dot.
pub(super) fn scopes_of(claims: &Claims, config: &IssuerConfig) -> Vec<String> {
    let Some(own_type) = &config.resource_server_type else {
        return Vec::new();
    };
    let Some(Value::Array(entries)) = claims.top_level("authorization_details") else {
        return Vec::new();
    };
    entries
        .iter()
        .filter(|entry| entry["type"].as_str() == Some(own_type))
        .flat_map(|entry| scopes_of_entry(entry, &config.audience))
        .collect()
}

fn scopes_of_entry(entry: &Value, audience: &str) -> Vec<String> {
    let locations: Vec<_> = strings(&entry["locations"])
        .filter_map(|location| patterns_of(location, audience))
        .collect();
    // An entry meant for other brokers must not grant tags either.
    if locations.is_empty() {
        return Vec::new();
    }
    let actions: Vec<_> = strings(&entry["actions"]).collect();
    let mut scopes = Vec::new();
    for tag in TAGS {
        if actions.contains(&tag) {
            scopes.push(format!("{audience}.tag:{tag}"));
        }
    }
    for permission in PERMISSIONS {
        if actions.contains(&permission) {
            for patterns in &locations {
                scopes.push(format!("{audience}.{permission}:{patterns}"));
            }
        }
    }
    scopes
}

/// Converts a location to `<vhost>/<name>/<routing key>`. Returns `None` if it is ambiguous or meant for other brokers.
fn patterns_of(location: &str, audience: &str) -> Option<String> {
    let attributes: BTreeMap<_, _> = location.split('/').filter_map(attribute).collect();
    if !ScopePattern::is_match(attributes.get("cluster")?, audience) {
        return None;
    }
    let name = match (attributes.get("queue"), attributes.get("exchange")) {
        (Some(queue), Some(exchange)) if queue != exchange => return None,
        (Some(name), _) | (None, Some(name)) => name,
        (None, None) => "*",
    };
    let vhost = attributes.get("vhost").unwrap_or(&"*");
    let routing_key = attributes.get("routing-key").unwrap_or(&"*");
    Some(format!("{vhost}/{name}/{routing_key}"))
}

/// Parses `key:value`. As in RabbitMQ, a second colon ends the value.
fn attribute(text: &str) -> Option<(&str, &str)> {
    let mut words = text.split(':').filter(|word| !word.is_empty());
    Some((words.next()?, words.next()?))
}

/// Returns a single string, or the strings of a list.
fn strings(value: &Value) -> impl Iterator<Item = &str> {
    let list = match value {
        Value::Array(list) => list.as_slice(),
        single => slice::from_ref(single),
    };
    list.iter().filter_map(Value::as_str)
}
