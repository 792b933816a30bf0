//! Finds queues and exchanges to which the two brokers apply different policies.
//!
//! Equal definitions do not guarantee equal settings. RabbitMQ chooses any of the policies with the highest priority, and its
//! releases differ in the keys that a type of queue supports. A lower limit or a missing dead-letter exchange would drop messages.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Result;
use serde::{Deserialize, Deserializer};
use warren_amqp::Value;
use warren_topology::{EffectivePolicy, Policy, Vhost, policy_key_applies};

use crate::names::label;
use crate::snapshot::Snapshot;
use crate::source::Source;

/// The keys that decide whether a queue keeps a message, and where the message goes otherwise.
const QUEUE_KEYS: [&str; 10] = [
    "max-length",
    "max-length-bytes",
    "max-age",
    "overflow",
    "message-ttl",
    "expires",
    "delivery-limit",
    "dead-letter-exchange",
    "dead-letter-routing-key",
    "dead-letter-strategy",
];

const EXCHANGE_KEYS: [&str; 1] = ["alternate-exchange"];

/// A queue or an exchange, with the names of the policies that the source applies.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Listed {
    vhost: String,
    name: String,
    policy: Option<String>,
    /// Empty if there is none. `None`: the source does not report it.
    #[serde(deserialize_with = "null_as_empty")]
    operator_policy: Option<String>,
}

/// Describes each object for which this broker would select other policy values than the source reports.
pub(crate) async fn policy_conflicts(source: &Source, snapshot: &Snapshot) -> Result<Vec<String>> {
    let mut conflicts = Vec::new();
    let topology = &snapshot.topology;
    if snapshot.is_of_warren || topology.vhosts().flat_map(Vhost::policies).next().is_none() {
        return Ok(conflicts);
    }
    for listed in list_queues(source).await? {
        if let Some(queue) = topology.queue(&listed.vhost, &listed.name) {
            let keys = QUEUE_KEYS
                .into_iter()
                .filter(|key| policy_key_applies(key, queue.queue_type()));
            conflicts.extend(listed.conflict("queue", keys, &topology.policy_of(queue), snapshot));
        }
    }
    let path = "/api/exchanges?disable_stats=true&columns=vhost,name,policy";
    for listed in source.list::<Listed>(path).await? {
        if let Some(vhost) = topology.vhost(&listed.vhost)
            && !listed.name.is_empty()
            && vhost.exchange(&listed.name).is_some()
        {
            let here = vhost.policy_of_exchange(&listed.name);
            conflicts.extend(listed.conflict("exchange", EXCHANGE_KEYS, &here, snapshot));
        }
    }
    Ok(conflicts)
}

impl Listed {
    /// Describes the conflict if one of the `keys` has another value `here` than at the source.
    fn conflict(
        &self,
        kind: &str,
        keys: impl IntoIterator<Item = &'static str>,
        here: &EffectivePolicy,
        source: &Snapshot,
    ) -> Option<String> {
        let vhost = source.topology.vhost(source.vhosts.get(&self.vhost)?)?;
        let there = EffectivePolicy {
            policy: self.policy.as_ref().and_then(|it| named(vhost, it, false)),
            operator: match &self.operator_policy {
                Some(name) => named(vhost, name, true),
                None => here.operator.clone(),
            },
        };
        let different: Vec<_> = keys
            .into_iter()
            .filter(|key| here.get(key).map(comparable) != there.get(key).map(comparable))
            .collect();
        if different.is_empty() {
            return None;
        }
        Some(format!(
            "the {kind} {} has {} at the source but would get {} here, with different values for {}. Give the policies distinct \
             priorities, and remove keys that don't apply to this type of {kind}",
            label(&self.vhost, &self.name),
            describe(&there),
            describe(here),
            different.join(", ")
        ))
    }
}

/// Returns the queues of the source. Older releases have some policies only in their statistics, which can be five seconds old.
async fn list_queues(source: &Source) -> Result<Vec<Listed>> {
    let path = "/api/queues?columns=vhost,name,policy,operator_policy";
    let mut current: Vec<Listed> = source.list(&format!("{path}&disable_stats=true")).await?;
    if current.iter().all(|it| it.operator_policy.is_some()) {
        return Ok(current);
    }
    let statistics: Vec<Listed> = source.list(path).await?;
    if current.iter().all(|it| it.policy.is_none()) {
        return Ok(statistics);
    }
    let mut operator_policies: BTreeMap<_, _> = statistics
        .into_iter()
        .filter_map(|it| Some(((it.vhost, it.name), it.operator_policy?)))
        .collect();
    for queue in current.iter_mut().filter(|it| it.operator_policy.is_none()) {
        queue.operator_policy =
            operator_policies.remove(&(queue.vhost.clone(), queue.name.clone()));
    }
    Ok(current)
}

fn named(vhost: &Vhost, name: &str, is_operator: bool) -> Option<Arc<Policy>> {
    vhost
        .policies()
        .find(|it| it.operator == is_operator && *it.name == *name)
        .cloned()
}

/// Returns a value without the width of its number.
fn comparable(value: Value<'_>) -> (Option<i64>, Option<&str>) {
    (value.as_integer(), value.as_str())
}

fn describe(effective: &EffectivePolicy) -> String {
    match (&effective.policy, &effective.operator) {
        (None, None) => "no policy".to_owned(),
        (Some(policy), None) => format!("the policy '{}'", policy.name),
        (None, Some(operator)) => format!("the operator policy '{}'", operator.name),
        (Some(policy), Some(operator)) => format!(
            "the policy '{}' with the operator policy '{}'",
            policy.name, operator.name
        ),
    }
}

fn null_as_empty<'de, D: Deserializer<'de>>(input: D) -> Result<Option<String>, D::Error> {
    Ok(Some(Option::deserialize(input)?.unwrap_or_default()))
}
