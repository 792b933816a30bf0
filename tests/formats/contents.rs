//! Reads everything that [`writer`](crate::writer) stored back from a broker, through AMQP and the management API.

use std::fs;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use serde_json::{Map, Value, json};
use warren_amqp::{Table, TableBuilder, ToClient, ToServer, basic};
use warren_testkit::{Broker, Connection, request_as};
use warren_topology::limits::EXPIRATION_MILLIS;

use crate::remove_new_fields;
use crate::writer::{PASSWORD, USERS, VHOSTS, publish, request};

/// Checks that a broker holds what the generation's `contents.json` says. This consumes the messages.
pub(crate) fn check(broker: &Broker, generation: &Path) -> Result<()> {
    let mut expected: Map<String, Value> =
        serde_json::from_slice(&fs::read(generation.join("contents.json"))?)?;
    let written = expected.remove("written").and_then(|time| time.as_u64());
    // No TTL or delay can be longer than ten years, so one day these messages will rightly be gone.
    let are_timers_due = now()? >= written.context("a time")? + EXPIRATION_MILLIS;
    let actual = read(broker)?;
    for (key, expected) in expected {
        if are_timers_due && key.contains("timer") {
            continue;
        }
        let mut actual = actual.get(&key).cloned().unwrap_or_default();
        remove_new_fields(&mut actual, &expected);
        ensure!(
            actual == expected,
            "{key} differs\nexpected: {expected}\n  actual: {actual}"
        );
    }
    Ok(())
}

/// Returns the text of `contents.json` for this broker, with one line for each definition or message.
pub(crate) fn describe(broker: &Broker, written: u64) -> Result<String> {
    let mut text = format!("{{\n\"written\": {written}");
    for (key, value) in read(broker)? {
        let value = match value {
            Value::Array(items) if !items.is_empty() => {
                let lines: Vec<_> = items.iter().map(Value::to_string).collect();
                format!("[\n  {}\n]", lines.join(",\n  "))
            }
            other => other.to_string(),
        };
        text += &format!(",\n{key:?}: {value}");
    }
    Ok(text + "\n}\n")
}

/// Returns the Unix time in milliseconds.
pub(crate) fn now() -> Result<u64> {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH)?;
    Ok(elapsed.as_millis().try_into()?)
}

fn read(broker: &Broker) -> Result<Map<String, Value>> {
    let mut contents = definitions(broker)?;
    for vhost in VHOSTS {
        check_logins(broker, vhost)?;
        let mut connection = Connection::open_as(broker.address, "guest", "guest", vhost)?;
        // These two depend on stored hashes: the broker must drop the duplicate, and hold back the late message of key `a`.
        let duplicate = json!({"headers": {"x-deduplication-header": "first"}});
        publish(broker, vhost, "", "deduplicated", "duplicate", duplicate)?;
        let late = json!({"headers": {"customer": "a"}});
        publish(broker, vhost, "", "ordered", "a3", late)?;
        let heads = take_available(&mut connection, "ordered")?;
        contents.insert(format!("{vhost}/ordered, first of each key"), heads);

        let queues = broker.api(&format!("/api/queues/{vhost}"))?;
        for queue in queues.as_array().context("a list of queues")? {
            let name = queue["name"].as_str().context("a name")?;
            let messages = if queue["type"] == "stream" {
                read_stream(broker, vhost, name)?
            } else if name.starts_with("amq.delayed.") {
                json!({"messages": queue["messages"]})
            } else if name.contains("timer") || name == "paused" {
                json!({"messages": queue["messages"], "available": take_available(&mut connection, name)?})
            } else {
                drain(broker, vhost, name)?
            };
            contents.insert(format!("{vhost}/{name}"), messages);
        }
    }
    Ok(contents)
}

/// Returns the lists in the definitions export, without the parts that differ between two runs of the writer.
fn definitions(broker: &Broker) -> Result<Map<String, Value>> {
    let mut lists: Map<String, Value> = serde_json::from_value(broker.api("/api/definitions")?)?;
    lists.retain(|_, list| list.is_array());
    for list in lists.values_mut().filter_map(Value::as_array_mut) {
        // A restore adds parameters of its own, and the cluster id is random.
        list.retain(|item| {
            let name = item["name"].as_str().unwrap_or_default();
            !name.starts_with("warren_") && name != "internal_cluster_id"
        });
        // Salts are random too. The logins show that the hashes are intact.
        remove_key(list, "password_hash");
        list.sort_by_cached_key(|item| {
            [
                "vhost",
                "name",
                "user",
                "source",
                "destination",
                "routing_key",
            ]
            .map(|key| item[key].to_string())
        });
    }
    Ok(lists)
}

fn remove_key(objects: &mut [Value], key: &str) {
    for object in objects.iter_mut().filter_map(Value::as_object_mut) {
        object.remove(key);
    }
}

fn check_logins(broker: &Broker, vhost: &str) -> Result<()> {
    for (user, _) in USERS {
        let user = format!("{vhost}-{user}");
        Connection::open_as(broker.address, &user, PASSWORD, vhost).context(user)?;
    }
    let deleted = format!("{vhost}-deleted:{PASSWORD}");
    let (status, _) = request_as(&deleted, broker.management, "GET", "/api/whoami", None)?;
    ensure!(status == 401, "a deleted user got status {status}");
    Ok(())
}

/// Gets messages until the queue hands out no more, then acknowledges them all. Returns their bodies.
fn take_available(connection: &mut Connection, queue: &str) -> Result<Value> {
    let mut bodies = Vec::new();
    let mut last = None;
    while let Some(message) = connection.get_to_acknowledge(queue)? {
        last = Some(message.delivery_tag);
        bodies.push(String::from_utf8(message.body)?);
    }
    if let Some(tag) = last {
        connection.ack(tag, true)?;
        // The response shows that the queue has handled the ack.
        connection.declare_queue(queue, true, true)?;
    }
    Ok(json!(bodies))
}

/// Removes all messages from a queue, and returns them with their properties.
fn drain(broker: &Broker, vhost: &str, queue: &str) -> Result<Value> {
    let path = format!("/api/queues/{vhost}/{queue}/get");
    let get = json!({"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"});
    let mut messages = Vec::new();
    // One at a time, because an ordering key holds back the next message until this one is acknowledged.
    while let Some(mut message) = request(broker, "POST", &path, &get)?.get(0).cloned() {
        let deaths = message.pointer_mut("/properties/headers/x-death");
        if let Some(deaths) = deaths.and_then(Value::as_array_mut) {
            remove_key(deaths, "time");
        }
        messages.push(message);
    }
    for key in ["message_count", "payload_bytes", "payload_encoding"] {
        remove_key(&mut messages, key);
    }
    Ok(json!(messages))
}

/// Returns the bodies of a stream's messages.
fn read_stream(broker: &Broker, vhost: &str, queue: &str) -> Result<Value> {
    let mut connection = Connection::open_as(broker.address, "guest", "guest", vhost)?;
    let (count, _) = connection.declare_queue(queue, true, true)?;
    let qos = basic::Qos {
        prefetch_size: 0,
        prefetch_count: 100,
        global: false,
    };
    connection.call(1, ToServer::BasicQos(qos))?;
    let arguments = TableBuilder::build(|table| {
        table.put("x-stream-offset", "first");
    });
    let consume = basic::Consume {
        queue,
        consumer_tag: queue,
        no_local: false,
        no_ack: false,
        exclusive: false,
        no_wait: false,
        arguments: Table::new(&arguments),
    };
    connection.send(1, ToServer::BasicConsume(consume))?;
    connection.expect(1, |method| matches!(method, ToClient::BasicConsumeOk(_)))?;
    let mut bodies = Vec::new();
    for _ in 0..count {
        bodies.push(String::from_utf8(connection.receive_message()?.body)?);
    }
    Ok(json!(bodies))
}
