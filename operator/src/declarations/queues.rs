//! Expands a queue's settings into broker objects: the queue, its policy, its bindings and its dead-letter queue.

use std::collections::HashSet;

use serde_json::{Value, json};

use warren_contract::queue_policy::{
    POLICY_PRIORITY, backoff_keys, dead_letter_keys, policy_pattern,
};
use warren_crds::{
    Arguments, DEAD_LETTERS_SUFFIX, DestinationType, Policy, Queue, QueueBinding, QueueSettings,
    QueueType, Topology,
};

/// Returns `topology` with the objects that follow from the settings of its queues. The queues of the
/// result have only arguments.
pub(crate) fn expanded(topology: &Topology) -> Topology {
    let mut expanded = Topology {
        queues: Vec::new(),
        ..topology.clone()
    };
    let names: HashSet<(&str, &str)> = topology
        .queues
        .iter()
        .map(|queue| (queue.vhost.as_str(), queue.name.as_str()))
        .collect();
    for queue in &topology.queues {
        let type_ = queue
            .settings
            .type_
            .or_else(|| default_type(topology, queue));
        let has_declared_dead_letters = names.contains(&(&queue.vhost, &dead_letter_name(queue)));
        add_queue(&mut expanded, queue, type_, has_declared_dead_letters);
    }
    expanded
}

/// Adds the objects of one queue to `topology`. Without `type_`, the broker chooses it.
/// `has_declared_dead_letters` is true if the queue for its dead letters has a declaration of its own.
pub(crate) fn add_queue(
    topology: &mut Topology,
    queue: &Queue,
    type_: Option<QueueType>,
    has_declared_dead_letters: bool,
) {
    let settings = &queue.settings;
    topology.queues.push(Queue {
        settings: with_arguments(arguments(settings, type_)),
        ..queue.clone()
    });
    if settings.dead_letters.is_some() && !has_declared_dead_letters {
        // A classic queue has no delivery limit, so an inspection never drops a dead letter.
        let classic = arguments(&QueueSettings::default(), Some(QueueType::Classic));
        topology.queues.push(Queue {
            vhost: queue.vhost.clone(),
            name: dead_letter_name(queue),
            durable: true,
            auto_delete: false,
            settings: with_arguments(classic),
        });
    }
    topology.policies.extend(policy(queue, type_));
    for binding in &settings.bindings {
        topology.bindings.push(QueueBinding {
            vhost: queue.vhost.clone(),
            source: binding.exchange.clone(),
            destination: queue.name.clone(),
            destination_type: DestinationType::Queue,
            routing_key: binding.routing_key.clone(),
            arguments: binding.arguments.clone(),
        });
    }
}

/// The virtual host's default queue type. Declaring it explicitly makes a mismatch show up as soon as the default changes.
fn default_type(topology: &Topology, queue: &Queue) -> Option<QueueType> {
    // Quorum queues and streams are always durable and never auto-delete.
    if !queue.durable || queue.auto_delete {
        return None;
    }
    let vhost = topology.vhosts.iter().find(|it| it.name == queue.vhost)?;
    vhost.default_queue_type
}

fn dead_letter_name(queue: &Queue) -> String {
    format!("{}{DEAD_LETTERS_SUFFIX}", queue.name)
}

fn with_arguments(arguments: Arguments) -> QueueSettings {
    QueueSettings {
        arguments,
        ..QueueSettings::default()
    }
}

/// The queue arguments: settings that are immutable once the queue exists.
fn arguments(settings: &QueueSettings, type_: Option<QueueType>) -> Arguments {
    let mut arguments = settings.arguments.clone();
    // The CRD schema only allows integers and strings, so booleans arrive as strings.
    for value in arguments.values_mut() {
        if let Some(boolean) = value.as_str().and_then(|text| text.parse().ok()) {
            *value = Value::Bool(boolean);
        }
    }
    if let Some(type_) = type_ {
        // An expanded queue already has the argument.
        arguments
            .entry("x-queue-type".into())
            .or_insert_with(|| json!(type_));
    }
    if let Some(key) = &settings.ordering_key {
        arguments.insert("x-ordering-key".into(), json!(key.argument()));
    }
    arguments
}

/// The policy that holds the queue's mutable settings, if it has any.
fn policy(queue: &Queue, type_: Option<QueueType>) -> Option<Policy> {
    let mut definition = Arguments::new();
    if let Some(dead_letters) = &queue.settings.dead_letters {
        definition.extend(dead_letter_keys(
            &dead_letter_name(queue),
            type_ == Some(QueueType::Quorum),
            dead_letters.after,
        ));
    }
    if let Some(backoff) = &queue.settings.backoff {
        definition.extend(backoff_keys(backoff.min_millis(), backoff.max_millis()));
    }
    definition.extend(fairness_and_limits(&queue.settings));
    definition.extend(queue.settings.policy.clone());
    if definition.is_empty() {
        return None;
    }
    Some(Policy {
        vhost: queue.vhost.clone(),
        name: queue.name.clone(),
        pattern: policy_pattern(&queue.name),
        apply_to: "queues".into(),
        priority: POLICY_PRIORITY,
        definition,
    })
}

/// The policy keys for `fairnessKey` and `limits`. As arguments, they could neither change nor be left out by applications
/// that declare the queue.
fn fairness_and_limits(settings: &QueueSettings) -> Arguments {
    let mut keys = Arguments::new();
    if let Some(key) = &settings.fairness_key {
        keys.insert("fairness-key".into(), json!(key.argument()));
    }
    let Some(limits) = &settings.limits else {
        return keys;
    };
    for (key, value) in [
        ("max-unacked", json!(limits.max_unacked)),
        ("max-delivery-rate", json!(limits.max_delivery_rate)),
        ("max-unacked-per-key", json!(limits.max_unacked_per_key)),
        (
            "max-delivery-rate-per-key",
            json!(limits.max_delivery_rate_per_key),
        ),
    ] {
        if !value.is_null() {
            keys.insert(key.into(), value);
        }
    }
    // The broker accepts a limit per key only in a policy that also names the key.
    if limits.max_delivery_rate_per_key.is_some()
        && let Some(key) = &settings.ordering_key
    {
        keys.insert("ordering-key".into(), json!(key.argument()));
    }
    keys
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expand(topology: Value) -> Value {
        let once = expanded(&serde_json::from_value(topology).unwrap());
        assert_eq!(expanded(&once), once);
        json!(once)
    }

    #[test]
    fn settings_become_arguments_a_policy_bindings_and_a_queue_for_dead_letters() {
        let topology = expand(json!({"queues": [{
            "name": "a.b", "type": "quorum", "orderingKey": {"type": "Header", "header": "customer"},
            "arguments": {"x-single-active-consumer": "true"}, "policy": {"max-length": 9},
            "bindings": [{"exchange": "x", "routingKey": "k"}], "deadLetters": {"after": 5},
        }]}));
        let arguments = json!({"x-queue-type": "quorum", "x-ordering-key": "header:customer", "x-single-active-consumer": true});
        assert_eq!(topology["queues"][0]["arguments"], arguments);
        assert_eq!(topology["queues"][1]["name"], "a.b.dead-letters");
        assert_eq!(
            topology["queues"][1]["arguments"],
            json!({"x-queue-type": "classic"})
        );
        assert_eq!(topology["policies"][0]["pattern"], r"^a\.b$");
        let definition = json!({
            "dead-letter-exchange": "", "dead-letter-routing-key": "a.b.dead-letters", "dead-letter-strategy": "at-least-once",
            "overflow": "reject-publish", "delivery-limit": 4, "max-length": 9,
        });
        assert_eq!(topology["policies"][0]["definition"], definition);
        let binding = json!({"vhost": "/", "source": "x", "destination": "a.b", "destinationType": "queue", "routingKey": "k"});
        assert_eq!(topology["bindings"], json!([binding]));
    }

    #[test]
    fn backoff_becomes_a_policy_with_defaults() {
        let topology = expand(json!({"queues": [
            {"name": "a", "type": "quorum", "backoff": {}},
            {"name": "b", "type": "quorum", "backoff": {"min": "1m30s", "max": "1h"}},
        ]}));
        for (index, min, max) in [(0, 1_000, 300_000), (1, 90_000, 3_600_000)] {
            let definition = json!({
                "delayed-retry-type": "failed", "delayed-retry-backoff": "exponential",
                "delayed-retry-min": min, "delayed-retry-max": max,
            });
            assert_eq!(topology["policies"][index]["definition"], definition);
        }
    }

    #[test]
    fn fairness_and_limits_become_a_policy_and_no_arguments() {
        let topology = expand(json!({"queues": [{
            "name": "q", "fairnessKey": {"type": "Header", "header": "tenant"},
            "limits": {"maxUnacked": 20, "maxDeliveryRate": "90/s", "maxUnackedPerKey": 2, "maxDeliveryRatePerKey": "30/m"},
        }]}));
        assert_eq!(topology["queues"][0].get("arguments"), None);
        let definition = json!({
            "fairness-key": "header:tenant", "max-unacked": 20, "max-delivery-rate": "90/s",
            "max-unacked-per-key": 2, "max-delivery-rate-per-key": "30/m",
        });
        assert_eq!(topology["policies"][0]["definition"], definition);
    }

    #[test]
    fn rate_per_ordering_key_repeats_the_key_in_the_policy() {
        let topology = expand(json!({"queues": [
            {"name": "q", "orderingKey": {"type": "RoutingKey"}, "limits": {"maxDeliveryRatePerKey": "30/m"}},
        ]}));
        let definition =
            json!({"ordering-key": "routing-key", "max-delivery-rate-per-key": "30/m"});
        assert_eq!(topology["policies"][0]["definition"], definition);
    }

    #[test]
    fn declared_queue_for_dead_letters_keeps_its_settings() {
        let topology = expand(json!({"queues": [
            {"name": "q", "deadLetters": {}},
            {"name": "q.dead-letters", "type": "stream"},
        ]}));
        assert_eq!(topology["queues"].as_array().unwrap().len(), 2);
        assert_eq!(
            topology["queues"][1]["arguments"],
            json!({"x-queue-type": "stream"})
        );
    }
}
