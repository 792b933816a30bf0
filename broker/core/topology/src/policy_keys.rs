//! Validation, matching and merging of policy keys.
//!
//! Most keys are queue arguments without the `x-` prefix, and their rules live in
//! `queue_arguments/mod.rs`. The rest are in [`POLICY_ONLY`].

use alloc::format;
use alloc::string::{String, ToString};

use warren_amqp::{Table, Value};
use warren_model::time::interval_millis;

use super::policy::{ApplyTo, PolicyTarget};
use super::queue_arguments::{
    OperatorMerge, PolicyKey, PolicyValue, QUEUE_ARGUMENTS, check_keys, key_source, lower_rate,
    rate,
};
use super::queue_type::{QueueType, QueueTypes};
use super::subscriptions::SUBSCRIBERS;

/// Keys that have no corresponding queue argument, with the queue types they apply to.
static POLICY_ONLY: [(&str, QueueTypes, PolicyKey); 3] = [
    (
        SUBSCRIBERS,
        QueueTypes::ALL,
        PolicyKey {
            value: PolicyValue::Names,
            error: "is not a list of at most 64 virtual hosts",
            matches_all_types: true,
            operator: None,
        },
    ),
    (
        "alternate-exchange",
        QueueTypes::ALL,
        PolicyKey {
            value: PolicyValue::Text,
            error: "is not a valid alternate exchange name",
            matches_all_types: true,
            operator: None,
        },
    ),
    // Has no effect, because replication is configured for the whole cluster.
    (
        "target-group-size",
        QueueTypes::QUORUM,
        PolicyKey {
            value: PolicyValue::AtLeast(1),
            error: "is not a valid qq target count value",
            matches_all_types: false,
            operator: Some(OperatorMerge::Greater),
        },
    ),
];

/// Keys for RabbitMQ features that Warren lacks, such as mirrored queues and plugins, with the
/// queue types they apply to.
///
/// They are accepted so that an imported policy matches the same queues as it did in RabbitMQ.
/// Rejecting the policy would let a lower-priority one take effect instead.
static IGNORED_KEYS: [(&str, QueueTypes); 12] = [
    ("ha-mode", QueueTypes::CLASSIC),
    ("ha-params", QueueTypes::CLASSIC),
    ("ha-sync-mode", QueueTypes::CLASSIC),
    ("ha-sync-batch-size", QueueTypes::CLASSIC),
    ("ha-promote-on-shutdown", QueueTypes::CLASSIC),
    ("ha-promote-on-failure", QueueTypes::CLASSIC),
    ("queue-master-locator", QueueTypes::CLASSIC),
    ("federation-upstream", QueueTypes::ALL),
    ("federation-upstream-set", QueueTypes::ALL),
    ("federation-upstream-pattern", QueueTypes::ALL),
    ("shards-per-node", QueueTypes::ALL),
    ("routing-key", QueueTypes::ALL),
];

/// Returns true if the key belongs to a RabbitMQ feature that Warren lacks. Such keys are accepted
/// but have no effect.
pub fn is_ignored_policy_key(name: &str) -> bool {
    ignored_key_types(name).is_some()
}

fn ignored_key_types(name: &str) -> Option<QueueTypes> {
    let (_, types) = IGNORED_KEYS.iter().find(|(key, _)| *key == name)?;
    Some(*types)
}

/// Returns the rules of a key and the queue types to which it applies.
fn find(name: &str) -> Option<(QueueTypes, &'static PolicyKey)> {
    if let Some(argument) = QUEUE_ARGUMENTS
        .iter()
        .find(|argument| argument.policy_name() == name)
    {
        return Some((argument.types, argument.policy.as_ref()?));
    }
    POLICY_ONLY
        .iter()
        .find(|(key, ..)| *key == name)
        .map(|(_, types, key)| (*types, key))
}

/// Returns true if a policy with this key can match the target.
pub(super) fn applies_to(name: &str, target: PolicyTarget) -> bool {
    let PolicyTarget::Queue(queue_type) = target else {
        return true;
    };
    if let Some(types) = ignored_key_types(name) {
        return types.contains(queue_type);
    }
    find(name).is_none_or(|(types, key)| key.matches_all_types || types.contains(queue_type))
}

/// Returns true if a policy with this key can match a queue with this `x-queue-type`.
pub fn policy_key_applies(key: &str, queue_type: &str) -> bool {
    QueueType::from_name(queue_type)
        .is_some_and(|type_| applies_to(key, PolicyTarget::Queue(type_)))
}

/// Returns the effective value of a key that both a policy and an operator policy set.
pub(super) fn merge<'v>(name: &str, policy: Value<'v>, operator: Value<'v>) -> Value<'v> {
    let rule = find(name).and_then(|(_, key)| key.operator);
    if rule == Some(OperatorMerge::LowerRate) {
        return lower_rate([operator, policy]).unwrap_or(operator);
    }
    let (Some(own), Some(limit)) = (policy.as_integer(), operator.as_integer()) else {
        return operator;
    };
    let takes_policy = match rule {
        Some(OperatorMerge::Smaller) => own < limit,
        Some(OperatorMerge::SmallerLimit) => own >= 0 && (limit < 0 || own < limit),
        Some(OperatorMerge::Greater) => own > limit,
        Some(OperatorMerge::Operator | OperatorMerge::LowerRate) | None => false,
    };
    if takes_policy { policy } else { operator }
}

impl PolicyValue {
    fn accepts(self, value: Value<'_>) -> bool {
        match self {
            Self::AtLeast(least) => value.as_integer().is_some_and(|number| number >= least),
            Self::Between(least, most) => value
                .as_integer()
                .is_some_and(|number| (least..=most).contains(&number)),
            Self::Integer => value.as_integer().is_some(),
            Self::Text => value.as_str().is_some(),
            Self::OneOf(texts) => value.as_str().is_some_and(|text| texts.contains(&text)),
            Self::Names => value.as_array().is_some_and(is_list_of_names),
            Self::Age => value.as_str().is_some_and(is_age),
            Self::KeySource => value.as_str().and_then(key_source).is_some(),
            Self::Rate => rate(value).is_some(),
        }
    }
}

/// Returns true for a list of at most 64 strings.
fn is_list_of_names(list: warren_amqp::Array<'_>) -> bool {
    let mut names = list.iter();
    list.iter().count() <= 64 && names.all(|name| name.is_ok_and(|name| name.as_str().is_some()))
}

/// Returns true for a number followed by a time unit. Unlike declarations, policies accept an age
/// of 0.
fn is_age(text: &str) -> bool {
    interval_millis(text.as_bytes()).is_some()
}

/// Checks the definition of a policy.
///
/// # Errors
/// Returns RabbitMQ's error text for the first invalid key or value.
pub(super) fn check_definition(
    definition: &[u8],
    apply_to: ApplyTo,
    operator: bool,
) -> Result<(), String> {
    let table = Table::new(definition);
    if table.iter().next().is_none() {
        return Err(String::from("no policy provided"));
    }
    for entry in table.iter() {
        let (name, value) = entry.map_err(|error| error.to_string())?;
        if is_ignored_policy_key(name) {
            continue;
        }
        let known = find(name).filter(|(_, key)| !operator || key.operator.is_some());
        let Some((_, key)) = known else {
            let kind = if operator {
                "operator policy"
            } else {
                "policy"
            };
            return Err(format!(
                "'{}' is not a recognised {kind} setting",
                name.escape_debug()
            ));
        };
        if !key.value.accepts(value) {
            return Err(format!("{} {}", shown(value), key.error));
        }
    }
    check_keys(definition, "")
        .map_err(|conflict| format!("{} {}", conflict.name, conflict.reason))?;
    check_retry(table, apply_to)
}

fn lookup<'a>(table: Table<'a>, name: &str) -> Option<Value<'a>> {
    table.get(name).ok().flatten()
}

/// Checks that the retry delay keys are consistent with each other and with the policy's targets.
fn check_retry(table: Table<'_>, apply_to: ApplyTo) -> Result<(), String> {
    if lookup(table, "delayed-retry-backoff").is_some()
        && !matches!(
            apply_to,
            ApplyTo::All | ApplyTo::Queues | ApplyTo::QuorumQueues
        )
    {
        return Err(String::from(
            "delayed-retry-backoff applies only to quorum queues: set apply-to to quorum_queues, or remove the key",
        ));
    }
    let min = lookup(table, "delayed-retry-min").and_then(|value| value.as_integer());
    let max = lookup(table, "delayed-retry-max").and_then(|value| value.as_integer());
    if let (Some(min), Some(max)) = (min, max)
        && max < min
    {
        return Err(format!(
            "delayed-retry-max ({max}) must not be smaller than delayed-retry-min ({min})"
        ));
    }
    match lookup(table, "delayed-retry-type").and_then(|value| value.as_str()) {
        Some(kind) if kind != "disabled" && min.is_none() => Err(format!(
            "delayed-retry-min is required when delayed-retry-type is {kind}"
        )),
        _ => Ok(()),
    }
}

fn shown(value: Value<'_>) -> String {
    match (value.as_integer(), value.as_str()) {
        (Some(number), _) => number.to_string(),
        (_, Some(text)) => format!(
            "'{}'",
            text.chars().take(64).collect::<String>().escape_debug()
        ),
        _ => format!("a value of type {}", value.type_name()),
    }
}
