//! `warren create queue --attempts`: a quorum queue that retries failed messages and then dead-letters them.
//!
//! The settings go into a policy, as the operator's do. Unlike arguments, a policy can be added to an existing queue, and
//! applications that declare the queue don't have to repeat it.

use clap::Args;
use serde_json::{Map, Value, json};
use warren_contract::queue_policy::{
    POLICY_PRIORITY, backoff_keys, dead_letter_keys, policy_pattern,
};

use super::create::{Arguments, PURPOSE, Target, declare, exists, put};
use super::names::ObjectName;
use crate::error::{CONFLICT, CommandError};
use crate::management_client::ManagementClient;
use crate::stdout;

/// The prefix of the policy keys that `--backoff` sets.
const DELAY_KEYS: &str = "delayed-retry-";

/// The flags for retries and dead-lettering.
#[derive(Debug, Args)]
pub struct Retries {
    /// Move a message to the queue NAME.dead-letters after N failed deliveries. Creates a quorum queue, its dead-letter
    /// queue and a policy called NAME. Also works on an existing quorum queue; run it again to change the settings.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..=1_000_000))]
    pub(super) attempts: Option<i32>,
    /// Wait between attempts, such as 1s..5m. The delay doubles from MIN up to MAX, with jitter. Default: no delay.
    #[arg(long, value_name = "MIN..MAX", requires = "attempts", value_parser = backoff)]
    backoff: Option<(u64, u64)>,
}

impl Retries {
    /// Creates whichever of the queue, its dead-letter queue and its policy are missing, and prints a line for each.
    pub(super) fn create_queue(
        &self,
        client: &ManagementClient,
        target: &Target,
        kind: Option<&str>,
        arguments: &Arguments,
    ) -> anyhow::Result<()> {
        let Target { name, vhost } = target;
        let dead_letter_name = format!("{name}.dead-letters");
        let queue = ObjectName::queue(vhost, name);
        let dead_letters = ObjectName::queue(vhost, &dead_letter_name);
        let policy = ObjectName::policy(vhost, name);

        let mut keys = Map::from_iter(dead_letter_keys(&dead_letter_name, true, self.attempts));
        if let Some((min_millis, max_millis)) = self.backoff {
            keys.extend(backoff_keys(min_millis, max_millis));
        }

        // Check as much as possible before the first change.
        let mut arguments = arguments.to_json();
        check_flags(kind, &arguments, &keys)?;
        let old_queue = read_if_exists(client, queue)?;
        if let Some(old_queue) = &old_queue {
            check_existing_queue(queue, name, old_queue, &keys)?;
        }
        let old_policy = read_if_exists(client, policy)?;
        let new_policy = json!({
            "vhost": vhost,
            "name": name,
            "pattern": policy_pattern(name),
            "apply-to": "queues",
            "priority": POLICY_PRIORITY,
            "definition": merged_definition(policy, name, old_policy.as_ref(), keys)?,
        });

        if old_queue.is_some() && arguments == json!({}) {
            print(&format!("{queue} already exists"))?;
        } else {
            arguments["x-queue-type"] = json!("quorum");
            let body = json!({"durable": true, "arguments": arguments});
            print(&declare(client, queue, &body)?)?;
        }

        check_no_other_policy(client, queue, name)?;

        if exists(client, dead_letters)? {
            print(&format!("{dead_letters} already exists"))?;
        } else {
            // A classic queue has no delivery limit, so an inspection never drops a dead letter.
            let body = json!({"durable": true, "arguments": {"x-queue-type": "classic"}});
            print(&declare(client, dead_letters, &body)?)?;
        }

        if old_policy.as_ref() == Some(&new_policy) {
            print(&format!("{policy} already exists"))?;
        } else {
            put(client, &policy.path(), &new_policy, policy.tags())?;
            let verb = match old_policy {
                Some(_) => "updated",
                None => "created",
            };
            print(&format!("{verb} {policy}"))?;
        }

        let applied = queue.read(client, PURPOSE)?;
        if applied["policy"] != **name {
            let reason =
                format!("{policy} does not apply to the queue, so --attempts has no effect");
            let hint = "remove the keys that quorum queues don't support from that policy";
            return Err(CommandError::new(PURPOSE, CONFLICT, reason, hint).into());
        }
        Ok(())
    }
}

/// Parses `MIN..MAX` into milliseconds.
fn backoff(text: &str) -> Result<(u64, u64), &'static str> {
    let millis = |text: &str| {
        let millis = warren_platform::duration::parse(text)?.as_millis();
        u64::try_from(millis).ok()
    };
    let (min, max) = text
        .split_once("..")
        .and_then(|(min, max)| millis(min).zip(millis(max)))
        .ok_or("expected two durations, such as 1s..5m")?;
    if min == 0 || min > max {
        return Err("MIN must be at least 1ms and must not exceed MAX");
    }
    Ok((min, max))
}

/// Rejects other flags that contradict `--attempts` or `--backoff`.
fn check_flags(
    kind: Option<&str>,
    arguments: &Value,
    keys: &Map<String, Value>,
) -> Result<(), CommandError> {
    let mut kinds = [kind, arguments["x-queue-type"].as_str()]
        .into_iter()
        .flatten();
    if let Some(kind) = kinds.find(|kind| *kind != "quorum") {
        let reason = format!(
            "--attempts needs a quorum queue, because {kind} queues don't count deliveries"
        );
        return Err(CommandError::new(PURPOSE, 2, reason, "leave out the type"));
    }
    if let Some(argument) = conflicting_argument(arguments, keys) {
        let reason = format!("the argument {argument} conflicts with --attempts or --backoff");
        return Err(CommandError::new(PURPOSE, 2, reason, "remove the argument"));
    }
    Ok(())
}

/// Rejects an existing queue on which the policy wouldn't take full effect.
fn check_existing_queue(
    queue: ObjectName<'_>,
    name: &str,
    found: &Value,
    keys: &Map<String, Value>,
) -> Result<(), CommandError> {
    let kind = found["type"].as_str().unwrap_or_default();
    let (reason, hint) = if kind != "quorum" {
        let hint = match kind {
            "classic" => format!(
                "convert it with `warren move {name} --type quorum`, then run this command again"
            ),
            _ => "choose another name".to_owned(),
        };
        let reason = format!("{queue} is a {kind} queue, and only quorum queues count deliveries");
        (reason, hint)
    } else if let Some(argument) = conflicting_argument(&found["arguments"], keys) {
        let reason = format!(
            "{queue} has the argument {argument}, which conflicts with --attempts or --backoff"
        );
        let hint = "recreate the queue without that argument, or choose another name";
        (reason, hint.to_owned())
    } else {
        return Ok(());
    };
    Err(CommandError::new(PURPOSE, CONFLICT, reason, &hint))
}

/// Returns a queue argument that sets one of the policy's `keys` to another value.
fn conflicting_argument(arguments: &Value, keys: &Map<String, Value>) -> Option<String> {
    keys.iter().find_map(|(key, value)| {
        let argument = format!("x-{key}");
        (arguments.get(&argument)? != value).then_some(argument)
    })
}

/// Adds `keys` to the definition of the existing policy, so that settings such as a length limit survive.
fn merged_definition(
    policy: ObjectName<'_>,
    name: &str,
    old_policy: Option<&Value>,
    keys: Map<String, Value>,
) -> Result<Map<String, Value>, CommandError> {
    let Some(old_policy) = old_policy else {
        return Ok(keys);
    };
    let hint = "rename or delete that policy, then run this command again";
    if old_policy["pattern"] != policy_pattern(name) || old_policy["apply-to"] == "exchanges" {
        let reason = format!("{policy} already exists and applies to other objects");
        return Err(CommandError::new(PURPOSE, CONFLICT, reason, hint));
    }
    let mut definition = old_policy["definition"]
        .as_object()
        .cloned()
        .unwrap_or_default();
    for key in ["dead-letter-exchange", "dead-letter-routing-key"] {
        if definition.contains_key(key) && definition.get(key) != keys.get(key) {
            let reason = format!("{policy} already sends dead letters elsewhere");
            return Err(CommandError::new(PURPOSE, CONFLICT, reason, hint));
        }
    }
    definition.retain(|key, _| !key.starts_with(DELAY_KEYS));
    definition.extend(keys);
    Ok(definition)
}

/// Refuses to displace another policy, whose keys would stop applying to the queue.
fn check_no_other_policy(
    client: &ManagementClient,
    queue: ObjectName<'_>,
    name: &str,
) -> Result<(), CommandError> {
    let found = queue.read(client, PURPOSE)?;
    let other = found["policy"].as_str().unwrap_or_default();
    if other.is_empty() || other == name {
        return Ok(());
    }
    let reason =
        format!("policy '{other}' applies to {queue}, and a queue can have only one policy");
    let hint = format!(
        "copy the keys that you need with `warren create policy {name} --pattern '{}' --priority {POLICY_PRIORITY} --set \
         KEY=VALUE`, then run this command again",
        policy_pattern(name)
    );
    Err(CommandError::new(PURPOSE, CONFLICT, reason, &hint))
}

fn read_if_exists(
    client: &ManagementClient,
    object: ObjectName<'_>,
) -> Result<Option<Value>, CommandError> {
    if !exists(client, object)? {
        return Ok(None);
    }
    object.read(client, PURPOSE).map(Some)
}

fn print(line: &str) -> Result<(), CommandError> {
    stdout::print(format!("{line}\n").as_bytes())
}
