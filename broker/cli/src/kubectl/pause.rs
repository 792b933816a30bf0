//! `kubectl warren pause` and `resume`: set `paused` in an entry of `spec.consumers`.

use std::process::ExitCode;

use anyhow::{Context, bail};
use clap::Args;
use serde_json::{Value, json};

use super::{Kubectl, MISSING, exit_code};
use crate::stdout;

#[derive(Debug, Args)]
pub(super) struct Pause {
    /// Name of the entry in spec.consumers. In a shared broker, use QUEUE/NAME, or QUEUE for all of a Queue's consumers.
    consumer: String,
}

impl Pause {
    pub(super) fn run(
        &self,
        kubectl: &Kubectl,
        message_queue: &str,
        paused: bool,
    ) -> anyhow::Result<ExitCode> {
        let (kind, name, entry) = if !message_queue.contains('.') {
            ("messagequeue", message_queue, Some(&*self.consumer))
        } else if let Some((queue, entry)) = self.consumer.split_once('/') {
            ("queue.warrenmq.dev", queue, Some(entry))
        } else {
            ("queue.warrenmq.dev", &*self.consumer, None)
        };
        kubectl.with_object((kind, name), |object| {
            let patch = patch(object, entry, paused)?.to_string();
            let mut process = kubectl.process();
            process.args(["patch", kind, name, "--type=json", "--patch", &patch]);
            let status = process.stdout(std::process::Stdio::null()).status();
            let status = status.context(MISSING)?;
            if status.success() {
                let consumer = &self.consumer;
                let text = if paused && starts_only_jobs(object, entry) {
                    format!("Paused '{consumer}'. No more Jobs start, but existing ones still process their message.\n")
                } else if paused {
                    format!("Paused '{consumer}'. Its pods get no new messages, and stop once their jobs are done.\n")
                } else {
                    format!("Resumed '{consumer}'.\n")
                };
                stdout::print(text.as_bytes())?;
            }
            Ok(exit_code(status))
        })
    }
}

/// Returns whether the consumer called `entry`, or every consumer, starts a Job per message.
fn starts_only_jobs(object: &Value, entry: Option<&str>) -> bool {
    let consumers = object["spec"]["consumers"].as_array().into_iter().flatten();
    consumers
        .filter(|consumer| entry.is_none_or(|name| consumer["name"] == name))
        .all(|consumer| consumer["target"]["kind"] == "CronJob")
}

/// Returns the JSON patch that sets `paused` in the consumer called `entry`, or in all consumers.
fn patch(object: &Value, entry: Option<&str>, paused: bool) -> anyhow::Result<Value> {
    let consumers = object["spec"]["consumers"].as_array().into_iter().flatten();
    let names: Vec<&str> = consumers.filter_map(|it| it["name"].as_str()).collect();
    let mut operations = Vec::new();
    for (index, name) in names.iter().enumerate() {
        if entry.is_none_or(|entry| entry == *name) {
            // The test makes the patch fail if somebody has reordered the list in the meantime.
            let path = format!("/spec/consumers/{index}");
            operations.push(json!({"op": "test", "path": format!("{path}/name"), "value": name}));
            operations
                .push(json!({"op": "add", "path": format!("{path}/paused"), "value": paused}));
        }
    }
    let [kind, owner] =
        [&object["kind"], &object["metadata"]["name"]].map(|it| it.as_str().unwrap_or_default());
    if names.is_empty() {
        bail!("{kind} '{owner}' has no spec.consumers, so the operator scales no workers for it.");
    }
    if operations.is_empty() {
        bail!(
            "{kind} '{owner}' has no such consumer. Choose one of: {}.",
            names.join(", ")
        );
    }
    Ok(operations.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_named_consumer_is_patched() {
        let object = json!({"spec": {"consumers": [{"name": "mail"}, {"name": "pdf"}]}});
        let operations = patch(&object, Some("pdf"), true).unwrap();
        let expected = json!([
            {"op": "test", "path": "/spec/consumers/1/name", "value": "pdf"},
            {"op": "add", "path": "/spec/consumers/1/paused", "value": true},
        ]);
        assert_eq!(operations, expected);
        let error = patch(&object, Some("typo"), true).unwrap_err().to_string();
        assert!(error.ends_with("Choose one of: mail, pdf."), "{error}");
    }
}
