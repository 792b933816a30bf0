//! The policy that holds the settings of a single queue. It is named after the queue.
//!
//! The operator builds it from a queue's spec, and `warren create queue --attempts` from its flags, so that a queue behaves
//! the same on a laptop and on Kubernetes.

use serde_json::Value;

/// Priority of per-queue and per-exchange policies. Only one policy applies to an object, so this is set high enough that an
/// administrator's catch-all policy doesn't disable dead-lettering.
pub const POLICY_PRIORITY: i32 = 1_000_000;

/// Returns the pattern of a policy that matches only the object `name`.
pub fn policy_pattern(name: &str) -> String {
    format!("^{}$", escaped(name))
}

/// Returns a regular expression that matches `name` literally.
pub fn escaped(name: &str) -> String {
    let mut pattern = String::with_capacity(name.len());
    for character in name.chars() {
        if r"\.+*?()|[]{}^$".contains(character) {
            pattern.push('\\');
        }
        pattern.push(character);
    }
    pattern
}

/// Returns the policy keys that send dead letters to the queue `target`. A quorum queue keeps each one until `target` has
/// accepted it, and gives up on a message after `attempts` failed deliveries.
pub fn dead_letter_keys(
    target: &str,
    is_quorum: bool,
    attempts: Option<i32>,
) -> Vec<(String, Value)> {
    let mut keys = vec![
        key("dead-letter-exchange", ""),
        key("dead-letter-routing-key", target),
    ];
    if is_quorum {
        keys.push(key("dead-letter-strategy", "at-least-once"));
        // At-least-once dead-lettering requires this overflow mode.
        keys.push(key("overflow", "reject-publish"));
    }
    if let Some(attempts) = attempts {
        // The limit is the number of failures that a message survives.
        keys.push(key("delivery-limit", attempts.saturating_sub(1)));
    }
    keys
}

/// Returns the policy keys for exponential back-off. Only failed deliveries are delayed, so a message that a worker merely
/// hands back is ready again at once.
pub fn backoff_keys(min_millis: u64, max_millis: u64) -> [(String, Value); 4] {
    [
        key("delayed-retry-type", "failed"),
        key("delayed-retry-backoff", "exponential"),
        key("delayed-retry-min", min_millis),
        key("delayed-retry-max", max_millis),
    ]
}

fn key(name: &str, value: impl Into<Value>) -> (String, Value) {
    (name.to_owned(), value.into())
}
