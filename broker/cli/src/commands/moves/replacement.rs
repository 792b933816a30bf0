//! `move --type` and `--argument`: replaces a queue with a new one of the same name, then moves the messages over.

use std::thread::sleep;

use hyper::{Method, StatusCode};
use serde_json::{Map, Value, json};
use warren_contract::queues::{ReplaceRequest, Replaced};

use super::{INTERVAL, Move, PURPOSE, print, shovel};
use crate::commands::messages::{QueueName, REQUEST_MESSAGES, describe_remaining};
use crate::error::CommandError;
use crate::management_client::{Call, MANAGEMENT, ManagementClient};
use crate::progress::Progress;
use crate::stderr;

const QUEUE_TYPE: &str = "x-queue-type";

/// Replaces the queue `current`, or continues an interrupted replacement.
pub(super) fn run(command: &Move, current: &Value) -> Result<(), CommandError> {
    let Move { queue, client, .. } = command;
    if shovel::find(queue, client)?.is_some() {
        return Err(shovel::other_move(queue));
    }
    let arguments = changed_arguments(command, &current["arguments"])?;
    if current["arguments"].as_object() != Some(&arguments) {
        let body = json!(ReplaceRequest {
            arguments: arguments.into_iter().collect(),
            publishers_are_stopped: command.publishers_are_stopped
        });
        queue.change::<Replaced>(client, "replace", &body)?;
        stderr::print_line(
            "update applications that declare this queue to use its new type and arguments, or their declarations will fail with 406",
        );
    }
    let hint = "the queue already has its new arguments. Fix the problem, then run the command again to move the remaining messages";
    finish(queue, client, current).map_err(|error| error.with_hint(hint))?;
    print(&format!("updated queue '{}'\n", queue.queue))
}

fn changed_arguments(command: &Move, current: &Value) -> Result<Map<String, Value>, CommandError> {
    let mut arguments = current.as_object().cloned().unwrap_or_default();
    if let Some(queue_type) = &command.queue_type {
        arguments.insert(QUEUE_TYPE.to_owned(), queue_type.as_str().into());
    }
    for argument in &command.arguments {
        let (name, value) = argument.split_once('=').ok_or_else(|| {
            let reason = format!("'{argument}' has no value");
            CommandError::new(PURPOSE, 2, reason, "write --argument NAME=VALUE")
        })?;
        if name == QUEUE_TYPE && command.queue_type.is_some() {
            let reason = format!("--type and {QUEUE_TYPE} both set the queue type");
            return Err(CommandError::new(PURPOSE, 2, reason, "remove one of them"));
        }
        let value: Value = serde_json::from_str(value).unwrap_or_else(|_| value.into());
        // Not an error: an interrupted run may have removed it already.
        if value.is_null() && !arguments.contains_key(name) {
            stderr::print_line(&format!("the queue has no argument {name} to remove"));
        }
        arguments.insert(name.to_owned(), value);
    }
    arguments.retain(|_, value| !value.is_null());
    Ok(arguments)
}

/// Completes the replacement. `before` is the queue as it was when the command started.
fn finish(
    queue: &QueueName,
    client: &ManagementClient,
    before: &Value,
) -> Result<(), CommandError> {
    let new = queue.name().read(client, PURPOSE)?;
    if let Some(policy) = before["policy"].as_str()
        && new["policy"] != policy
    {
        stderr::print_line(&format!(
            "the policy {policy:?} does not apply to the new queue"
        ));
    }
    let Some(name) = new["replaces"].as_str() else {
        return Ok(());
    };
    stderr::print_line(&format!(
        "new messages now go to the new queue; older ones stay in '{name}' until they are consumed or moved"
    ));
    let old = QueueName {
        queue: name.to_owned(),
        vhost: queue.vhost.clone(),
    };
    move_and_delete(&old, &queue.queue, client)
}

/// Deletes the old queue once it is empty. Its consumers drain it; while it has none, this function moves the messages.
fn move_and_delete(
    old: &QueueName,
    destination: &str,
    client: &ManagementClient,
) -> Result<(), CommandError> {
    let progress = Progress::start("moving");
    let mut has_explained_wait = false;
    while !delete_if_empty(old, client)? {
        let state = old.name().read(client, PURPOSE)?;
        progress.set_remaining(state["messages"].as_u64().unwrap_or_default());
        let has_consumers = state["consumers"] != 0;
        if !has_consumers && old.move_to(client, destination, REQUEST_MESSAGES)? > 0 {
            continue;
        }
        if !has_explained_wait && state["messages"] != 0 {
            progress.print_line(&format!("waiting: {}", describe_remaining(&state)));
            if has_consumers {
                progress.print_line(
                    "the old queue's consumers get no new messages until it is empty. If they keep requeueing the same \
                     messages, close their connections",
                );
            }
            has_explained_wait = true;
        }
        sleep(INTERVAL);
    }
    Ok(())
}

/// Deletes the queue if it is empty, and returns whether it did.
fn delete_if_empty(queue: &QueueName, client: &ManagementClient) -> Result<bool, CommandError> {
    let path = queue.name().path() + "?if-no-messages=true";
    let call = Call {
        method: Method::DELETE,
        ..Call::get(PURPOSE, &path, MANAGEMENT)
    };
    let response = client.call_accepting(&call, StatusCode::BAD_REQUEST)?;
    Ok(response.status().is_success())
}
