//! `move --to`: a temporary shovel moves the messages to another broker or virtual host.

use std::path::Path;
use std::thread::sleep;

use hyper::{Method, StatusCode};
use serde_json::{Value, json};
use warren_contract::names::{move_shovel, quarantine_queue};
use warren_contract::queues::DropRules;

use super::{INTERVAL, Move, PURPOSE, print};
use crate::commands::messages::QueueName;
use crate::commands::names::ObjectName;
use crate::error::{self, CommandError};
use crate::management_client::{
    ADMINISTRATOR, Call, ManagementClient, encode, json as response_json,
};
use crate::output::plural;
use crate::progress::Progress;
use crate::stderr;

/// Moves all messages of the queue `source` to the broker at `uri`.
pub(super) fn run(command: &Move, uri: &str, source: &Value) -> Result<(), CommandError> {
    let Move { queue, client, .. } = command;
    if !client.is_administrator(PURPOSE)? {
        let reason = "--to requires the administrator tag";
        let hint = "log in as an administrator with --user and --password-file";
        return Err(CommandError::new(
            PURPOSE,
            error::ACCESS_REFUSED,
            reason,
            hint,
        ));
    }
    check_source(queue, client, source)?;
    let uri = match uri {
        "-" => read_text(Path::new(uri), "only the URI")?,
        uri => uri.to_owned(),
    };
    let destination = command.destination.as_deref().unwrap_or(&queue.queue);
    let local_vhost = local_vhost(&uri)?;
    if let Some(vhost) = local_vhost {
        check_local_destination(queue, client, vhost, destination)?;
    }
    let ca = match &command.to_ca {
        Some(file) => Some(read_text(file, "PEM certificates")?),
        None => None,
    };
    let definition = json!({
        "src-uri": format!("amqp:///{}", encode(&queue.vhost)),
        "src-queue": queue.queue,
        "src-predeclared": true,
        "src-delete-after": "queue-length",
        "reconnect-delay": 0,
        "dest-uri": uri,
        "dest-queue": destination,
        "dest-predeclared": local_vhost.is_some(),
        "dest-ca-certificates": ca,
    });
    for limit in ["max-delivery-rate", "max-delivery-rate-per-key"] {
        if let Some(rate) = source["limits"][limit].as_str() {
            stderr::print_line(&format!(
                "the move is subject to the queue's {limit} of {rate}. To avoid that, move the messages to a queue without limits first"
            ));
        }
    }
    run_shovel(queue, client, &definition)?;
    if let Some(vhost) = local_vhost {
        let hint = "the destination changed during the move, so messages may have been lost. Compare the depths of the two queues";
        check_local_destination(queue, client, vhost, destination)
            .map_err(|error| error.with_hint(hint))?;
    }
    check_none_quarantined(queue, client)?;
    // Publishers may have added messages, or an administrator may have deleted the shovel.
    queue.check_empty(client)?;
    print(
        "the queue is empty: the destination confirmed every message that was not consumed, purged or expired in the meantime\n",
    )?;
    if local_vhost.is_none() {
        // AMQP doesn't expose a queue's limits, and a broker confirms a message even if it displaces an older one.
        stderr::print_line(&format!(
            "check that '{destination}' kept them all: a length limit, a TTL or deduplication there can drop confirmed messages"
        ));
    }
    Ok(())
}

/// Rejects a source queue on which the shovel would hang or could lose messages.
fn check_source(
    queue: &QueueName,
    client: &ManagementClient,
    source: &Value,
) -> Result<(), CommandError> {
    // Without permissions in the virtual host, the user could start the shovel but not watch it.
    queue.check_readable(client, PURPOSE)?;
    if source["auto_delete"] == true {
        let reason = "this is an auto-delete queue, so an interrupted move would delete it along with its messages";
        let hint = "move them to a durable queue in this virtual host first";
        return Err(CommandError::new(PURPOSE, 1, reason, hint));
    }
    // The active consumer may be our own shovel, left over from an interrupted move.
    if let Some(tag) = source["single_active_consumer_tag"].as_str()
        && find(queue, client)?.is_none()
    {
        let reason = format!("the queue only delivers to its single active consumer, {tag:?}");
        let hint = "stop the consumers first";
        return Err(CommandError::new(PURPOSE, 1, reason, hint));
    }
    Ok(())
}

/// Returns the percent-encoded virtual host if the URI has no host, which means this broker.
///
/// # Errors
/// The URI has credentials or TLS but no host. A shovel would accept that, but it usually means an unset shell variable.
fn local_vhost(uri: &str) -> Result<Option<&str>, CommandError> {
    let without_query = uri.split('?').next().unwrap_or_default();
    let Some((scheme, rest)) = without_query.split_once("://") else {
        return Ok(None);
    };
    let (authority, vhost) = rest.split_once('/').unwrap_or((rest, ""));
    if !authority.is_empty() && !authority.ends_with('@') {
        return Ok(None);
    }
    if scheme != "amqp" || !authority.is_empty() {
        let hint = "add the host, or write amqp:///VHOST for a virtual host of this broker";
        return Err(CommandError::new(
            PURPOSE,
            2,
            "the URI in --to is missing a host",
            hint,
        ));
    }
    Ok(Some(if vhost.is_empty() { "%2F" } else { vhost }))
}

/// Checks a destination in this broker. `vhost` is percent-encoded.
fn check_local_destination(
    source: &QueueName,
    client: &ManagementClient,
    vhost: &str,
    name: &str,
) -> Result<(), CommandError> {
    let path = format!("/api/queues/{vhost}/{}", encode(name));
    let call = Call::get(PURPOSE, &path, ADMINISTRATOR);
    let response = client.call_accepting(&call, StatusCode::NOT_FOUND)?;
    // Don't let the shovel create the queue: a policy might give it a limit that we haven't checked.
    if response.status() == StatusCode::NOT_FOUND {
        let reason = format!("the destination virtual host has no queue '{name}'");
        let hint = "create it with `warren create queue`";
        return Err(call.error(error::NOT_FOUND, reason, hint));
    }
    let queue = response_json(&response);
    if queue["vhost"] == source.vhost {
        let reason = "the destination is in the same virtual host";
        return Err(call.error(1, reason, "use --all instead of --to"));
    }
    let path = format!("/api/warren/queues/{vhost}/{}/drop-rules", encode(name));
    let call = Call::get(PURPOSE, &path, ADMINISTRATOR);
    let rules: DropRules = call.decode(&client.call(&call)?)?;
    if let Some(rule) = rules.reasons.first() {
        let reason = format!("queue '{name}' could drop messages, because {rule}");
        let hint =
            "choose another queue. A length limit is fine if overflow is set to reject-publish";
        return Err(call.error(1, reason, hint));
    }
    Ok(())
}

/// Starts the shovel, waits for it to finish, and deletes it.
fn run_shovel(
    queue: &QueueName,
    client: &ManagementClient,
    definition: &Value,
) -> Result<(), CommandError> {
    let name = move_shovel(&queue.queue);
    let path = format!(
        "/api/parameters/shovel/{}/{}",
        encode(&queue.vhost),
        encode(&name)
    );
    let path_of_new_shovel = format!("{path}?no-replace=true");
    let put = Call {
        method: Method::PUT,
        body: json!({ "value": definition }).to_string().into(),
        ..Call::get(PURPOSE, &path_of_new_shovel, ADMINISTRATOR)
    };
    let delete = Call {
        method: Method::DELETE,
        ..Call::get(PURPOSE, &path, ADMINISTRATOR)
    };
    if let Some(earlier) = find(queue, client)? {
        if earlier["state"] == "terminated" {
            // Putting the same definition again would not restart a failed shovel.
            client.call_accepting(&delete, StatusCode::NOT_FOUND)?;
        }
        stderr::print_line(&format!(
            "an earlier move of '{}' did not finish; the messages it moved stay at its destination",
            queue.queue
        ));
    }
    if client.call_accepting(&put, StatusCode::CONFLICT)?.status() == StatusCode::CONFLICT {
        return Err(other_move(queue));
    }
    stderr::print_line(&format!(
        "moving messages with shovel '{name}'; a restart, a failover or a rejected message may duplicate some. If you interrupt this command, run it again or delete the shovel"
    ));
    let hint = "run the command again. The shovel has started and resumes after a restart, which may duplicate messages";
    let unknown = "the result of the move is unknown";
    let failure =
        wait(queue, client).map_err(|error| error.with_failure(unknown).with_hint(hint))?;
    client.call_accepting(&delete, StatusCode::NOT_FOUND)?;
    let hint = "fix the problem and run the command again. Messages stay in the source until the destination confirms them";
    match failure {
        Some(reason) => Err(put.error(1, reason, hint)),
        None => Ok(()),
    }
}

/// Waits until the shovel finishes or the queue is empty. Returns the reason if the shovel failed.
fn wait(queue: &QueueName, client: &ManagementClient) -> Result<Option<String>, CommandError> {
    let progress = Progress::start("moving");
    let mut was_blocked = false;
    while let Some(shovel) = find(queue, client)? {
        let reason = shovel["reason"].as_str().unwrap_or_default();
        match shovel["state"].as_str().unwrap_or_default() {
            "terminated" => return Ok(Some(reason.to_owned())),
            // The shovel would wait forever for messages that expired or went to another consumer.
            "running" => match deliverable_messages(queue, client)? {
                0 => break,
                remaining => progress.set_remaining(remaining),
            },
            "blocked" if !was_blocked => {
                progress.print_line(&format!("the move is blocked: {reason}"));
                was_blocked = true;
            }
            _ => {}
        }
        sleep(INTERVAL);
    }
    Ok(None)
}

/// Returns the number of messages in the queue, not counting dead letters in transit.
fn deliverable_messages(queue: &QueueName, client: &ManagementClient) -> Result<u64, CommandError> {
    let state = queue.read_with_counts(client)?;
    let count = |field: &str| state[field].as_u64().unwrap_or_default();
    Ok(count("messages").saturating_sub(count("messages_dlx")))
}

/// Fails if the shovel quarantined messages that the destination rejected.
fn check_none_quarantined(
    queue: &QueueName,
    client: &ManagementClient,
) -> Result<(), CommandError> {
    let name = quarantine_queue(&queue.queue);
    let path = ObjectName::queue(&queue.vhost, &name).path();
    let call = Call::get("some messages were not moved", &path, ADMINISTRATOR);
    let state = response_json(&client.call_accepting(&call, StatusCode::NOT_FOUND)?);
    let Some(messages @ 1..) = state["messages"].as_u64() else {
        return Ok(());
    };
    let reason = format!(
        "queue '{name}' has {} that the destination rejected",
        plural(messages, "message")
    );
    let hint = "see the x-quarantine header for the reason, then move or delete them";
    Err(call.error(1, reason, hint))
}

/// Returns the status of the shovel that moves a queue.
pub(super) fn find(
    queue: &QueueName,
    client: &ManagementClient,
) -> Result<Option<Value>, CommandError> {
    let vhost = encode(&queue.vhost);
    let path = format!("/api/shovels/{vhost}?columns=name,state,reason");
    let answer = response_json(&client.call(&Call::get(PURPOSE, &path, ADMINISTRATOR))?);
    let name = move_shovel(&queue.queue);
    let mut shovels = answer.as_array().into_iter().flatten();
    Ok(shovels.find(|shovel| shovel["name"] == name).cloned())
}

/// The error for a queue that is already being moved elsewhere.
pub(super) fn other_move(queue: &QueueName) -> CommandError {
    let reason = format!("another move of '{}' is still in progress", queue.queue);
    let hint = format!(
        "wait for it, or run `rabbitmqctl delete_shovel '{}'` in its virtual host",
        move_shovel(&queue.queue)
    );
    CommandError::new(PURPOSE, error::CONFLICT, reason, &hint)
}

fn read_text(file: &Path, content: &str) -> Result<String, CommandError> {
    let bytes = error::read(PURPOSE, file, content)?;
    Ok(String::from_utf8_lossy(&bytes).trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plain_uri_without_a_host_names_this_broker() {
        for (uri, vhost) in [
            ("amqp://", Some("%2F")),
            ("amqp:///shop?heartbeat=5", Some("shop")),
            ("amqps://app:secret@other/shop", None),
        ] {
            assert_eq!(local_vhost(uri).unwrap(), vhost);
        }
        for uri in ["amqp://app:secret@/shop", "amqps:///shop", "amqp://app@"] {
            assert_eq!(local_vhost(uri).unwrap_err().code, 2, "{uri}");
        }
    }
}
