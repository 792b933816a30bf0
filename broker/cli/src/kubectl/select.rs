//! Picks the MessageQueue for a command that has no `--message-queue` flag.

use std::collections::BTreeSet;

use anyhow::Context;
use serde_json::Value;

use super::Kubectl;
use crate::error::{CommandError, NOT_FOUND};

const PURPOSE: &str = "cannot choose a MessageQueue";

/// Returns the name of the only MessageQueue in the namespace.
///
/// A tenant's namespace has none of its own, so fall back to the shared broker that its QueueAccesses refer to, as
/// `NAME.NAMESPACE`.
pub(super) fn default_message_queue(kubectl: &Kubectl) -> anyhow::Result<String> {
    let list = |kind| {
        kubectl
            .get(&[kind])
            .context("cannot choose a MessageQueue, so name one with --message-queue")
    };
    let mut names = own_names(&list("messagequeues.warrenmq.dev")?);
    if names.is_empty() {
        names = shared_names(&list("queueaccesses.warrenmq.dev")?);
    }
    Ok(only(names)?)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list["items"].as_array().into_iter().flatten()
}

fn own_names(message_queues: &Value) -> BTreeSet<String> {
    items(message_queues)
        .filter_map(|item| item["metadata"]["name"].as_str())
        .map(str::to_owned)
        .collect()
}

fn shared_names(accesses: &Value) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for access in items(accesses) {
        let broker = &access["spec"]["messageQueue"];
        if let Some(name) = broker["name"].as_str()
            && let Some(namespace) = broker["namespace"].as_str()
        {
            names.insert(format!("{name}.{namespace}"));
        }
    }
    names
}

fn only(names: BTreeSet<String>) -> Result<String, CommandError> {
    match Vec::from_iter(names).as_slice() {
        [name] => Ok(name.clone()),
        [] => Err(CommandError::new(
            PURPOSE,
            NOT_FOUND,
            "no MessageQueue was found in this namespace",
            "select another namespace with --namespace, or a shared broker with --message-queue NAME.NAMESPACE",
        )),
        names @ [first, ..] => Err(CommandError::new(
            PURPOSE,
            2,
            format!(
                "this namespace uses several MessageQueues: {}",
                names.join(", ")
            ),
            &format!("name the one you mean, for example --message-queue {first}"),
        )),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn choose(names: &[&str]) -> Result<String, CommandError> {
        let items = names.iter().map(|name| json!({"metadata": {"name": name}}));
        only(own_names(&json!({"items": Vec::from_iter(items)})))
    }

    #[test]
    fn only_message_queue_is_the_default() {
        assert_eq!(choose(&["orders"]).unwrap(), "orders");
    }

    #[test]
    fn error_lists_the_candidates_and_shows_the_flag() {
        let several = choose(&["orders", "billing"]).unwrap_err().to_string();
        assert!(several.contains("billing, orders"), "{several}");
        assert!(several.contains("--message-queue billing"), "{several}");
        let none = choose(&[]).unwrap_err().to_string();
        assert!(none.contains("--message-queue"), "{none}");
    }

    #[test]
    fn accesses_to_the_same_shared_broker_count_once() {
        let access = json!({"spec": {"messageQueue": {"name": "shared", "namespace": "platform"}}});
        let names = shared_names(&json!({"items": [access, access]}));
        assert_eq!(only(names).unwrap(), "shared.platform");
    }
}
