//! The cases of RabbitMQ's own tests of dynamic shovels that need only its API, on both brokers.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use warren_amqp::{Header, Table};
use warren_testkit::services::rabbitmq::{Chroot, Server};
use warren_testkit::{Broker, Connection, DataDirectory, HANG, request_as, to_queue, wait_until};

const GUEST: &str = "guest:guest";
const SHOVEL: &str = "/api/parameters/shovel/%2F/test";

/// A broker with its addresses for AMQP and HTTP.
struct Node {
    name: &'static str,
    amqp: SocketAddr,
    management: SocketAddr,
}

impl Node {
    fn put_as(&self, user: &str, path: &str, body: &Value) -> Result<u16> {
        let (status, answer) = request_as(user, self.management, "PUT", path, Some(body))?;
        eprintln!("{}: PUT {path}: {status} {answer}", self.name);
        Ok(status)
    }

    /// Replaces the shovel `test`. Returns the status of the response.
    fn put_shovel(&self, settings: &Value) -> Result<u16> {
        self.put_as(GUEST, SHOVEL, &json!({"value": settings}))
    }

    fn get_as(&self, user: &str, path: &str) -> Result<(u16, Value)> {
        request_as(user, self.management, "GET", path, None)
    }

    fn delete(&self, path: &str) -> Result<u16> {
        Ok(request_as(GUEST, self.management, "DELETE", path, None)?.0)
    }
}

#[test]
fn shovels_behave_as_in_rabbitmq() -> Result<()> {
    let rabbitmq = Server::start_with_management(&Chroot::of_rabbitmq()?)?;
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let nodes = [
        Node {
            name: "RabbitMQ",
            amqp: rabbitmq.address,
            management: rabbitmq.management.context("it has a management API")?,
        },
        Node {
            name: "Warren",
            amqp: broker.address,
            management: broker.management,
        },
    ];
    for node in &nodes {
        for check in [
            check_validations,
            check_transfers,
            check_headers,
            check_visibility,
        ] {
            check(node).context(node.name)?;
        }
    }
    Ok(())
}

/// Returns the settings of a shovel from `from` to `to`, with these changes.
fn settings(changes: &Value) -> Value {
    let mut settings = json!({"src-uri": "amqp://", "dest-uri": "amqp://", "src-queue": "from", "dest-queue": "to"});
    for (name, value) in changes.as_object().into_iter().flatten() {
        settings[name] = value.clone();
    }
    settings
}

/// Messages move from one queue to another one of the same type.
struct Transfer {
    queue_type: &'static str,
    /// The target queue rejects messages beyond this number.
    max_length: Option<i64>,
    messages: u32,
    changes: Value,
    /// Messages in both queues at the end.
    left: [u32; 2],
}

/// All transfers of RabbitMQ's tests with an exact result.
fn transfers(queue_type: &'static str) -> Vec<Transfer> {
    let transfer = |max_length, messages, changes, left| Transfer {
        queue_type,
        max_length,
        messages,
        changes,
        left,
    };
    let mut transfers = Vec::new();
    for ack_mode in ["no-ack", "on-publish", "on-confirm"] {
        transfers.push(transfer(None, 10, json!({"ack-mode": ack_mode}), [0, 10]));
    }
    // RabbitMQ's quorum queues keep more messages with `on-publish`.
    let exact_modes = match queue_type {
        "quorum" => &["on-confirm"][..],
        _ => &["on-publish", "on-confirm"],
    };
    for ack_mode in exact_modes {
        for (last, left) in [(0, [100, 0]), (50, [50, 50])] {
            let changes = json!({"ack-mode": ack_mode, "src-delete-after": last});
            transfers.push(transfer(None, 100, changes, left));
        }
    }
    // A full quorum queue accepts some more messages.
    if queue_type == "classic" {
        for (ack_mode, left) in [("on-publish", [0, 5]), ("on-confirm", [5, 5])] {
            let changes = json!({"ack-mode": ack_mode, "src-delete-after": 10});
            transfers.push(transfer(Some(5), 10, changes, left));
        }
    }
    transfers
}

impl Transfer {
    fn check(&self, node: &Node) -> Result<()> {
        let mut connection = Connection::with_channel(node.amqp)?;
        for (queue, max_length) in [("from", None), ("to", self.max_length)] {
            connection.declare_queue_with(queue, |arguments| {
                arguments.put("x-queue-type", self.queue_type);
                if let Some(max_length) = max_length {
                    arguments
                        .put("x-max-length", max_length)
                        .put("x-overflow", "reject-publish");
                }
            })?;
        }
        publish(&mut connection, self.messages)?;
        let status = node.put_shovel(&settings(&self.changes))?;
        ensure!(status == 201, "{}: status {status}", self.changes);
        let mut left = [0; 2];
        let complete = wait_until(HANG, || {
            for (queue, count) in ["from", "to"].into_iter().zip(&mut left) {
                *count = connection.declare_queue(queue, true, true)?.0;
            }
            let deletes_itself = self.changes.get("src-delete-after").is_some();
            let is_gone = !deletes_itself || node.get_as(GUEST, SHOVEL)?.0 == 404;
            Ok(left == self.left && is_gone)
        });
        complete.with_context(|| format!("{}: {left:?}", self.changes))?;
        node.clean_up()
    }
}

impl Node {
    /// Deletes the shovel and its queues.
    fn clean_up(&self) -> Result<()> {
        self.delete(SHOVEL)?;
        for queue in ["from", "to"] {
            self.delete(&format!("/api/queues/%2F/{queue}"))?;
        }
        Ok(())
    }
}

fn publish(connection: &mut Connection, count: u32) -> Result<()> {
    connection.confirm_select()?;
    let messages = (0..count).map(|_| (to_queue("from"), true, b"hello".to_vec()));
    connection.publish_all(messages)?;
    connection.wait_for_confirms(count.into()).map(drop)
}

fn check_transfers(node: &Node) -> Result<()> {
    ["classic", "quorum"]
        .into_iter()
        .flat_map(transfers)
        .try_for_each(|transfer| transfer.check(node).context(transfer.queue_type))
}

/// Settings, and whether a broker accepts them.
fn validations() -> Vec<(Value, bool)> {
    let exchange = |name: &str, value: Value| json!({"src-uri": "amqp://", "dest-uri": "amqp://", "src-exchange": "test", name: value});
    let queue = |name: &str, value: Value| settings(&json!({name: value}));
    vec![
        (json!({}), false),
        (queue("src-uri", json!("derp")), false),
        (queue("src-uri", json!(["derp"])), false),
        (json!({"src-queue": "test", "dest-uri": "amqp://"}), false),
        (json!({"src-uri": "amqp://", "dest-uri": "amqp://"}), false),
        (exchange("dest-queue", json!("to")), true),
        (queue("src-exchange", json!("test")), false),
        (queue("prefetch-count", json!("three")), false),
        (queue("reconnect-delay", json!("three")), false),
        (queue("ack-mode", json!("whenever")), false),
        (queue("src-delete-after", json!("whenever")), false),
        (
            exchange(
                "publish-properties",
                json!({"cluster_id": "rabbit@localhost", "delivery_mode": 2}),
            ),
            true,
        ),
        (
            exchange("publish-properties", json!({"nonexistent": ""})),
            false,
        ),
        (
            exchange("publish-properties", json!({"cluster_id": 2})),
            false,
        ),
        (exchange("publish-properties", json!("something")), false),
        (
            settings(&json!({"src-delete-after": 1, "ack-mode": "no-ack"})),
            false,
        ),
        (
            settings(&json!({"delete-after": 1, "ack-mode": "no-ack"})),
            false,
        ),
        (queue("unknown", json!(1)), false),
    ]
}

fn check_validations(node: &Node) -> Result<()> {
    for (settings, is_valid) in validations() {
        let status = node.put_shovel(&settings)?;
        let expected = if is_valid { 201 } else { 400 };
        ensure!(status == expected, "{settings}: status {status}");
        node.clean_up()?;
    }
    Ok(())
}

/// Publishes a message to `from`, and returns its headers when it is in `to`.
fn moved_headers(connection: &mut Connection) -> Result<Vec<String>> {
    publish(connection, 1)?;
    let mut message = None;
    wait_until(HANG, || {
        message = connection.get("to")?;
        Ok(message.is_some())
    })?;
    let header = message.context("it was there")?.header;
    let headers: Option<Table<'_>> = Header::decode(&header)?.properties.headers()?;
    let names = headers
        .into_iter()
        .flat_map(|headers| headers.iter().collect::<Vec<_>>());
    names
        .map(|field| Ok(field?.0.to_owned()))
        .collect::<Result<_>>()
}

fn check_headers(node: &Node) -> Result<()> {
    let [forward, timestamp] = ["x-shovelled", "x-shovelled-timestamp"];
    let cases = [
        (json!({}), vec![]),
        (json!({"publish-properties": {}}), vec![]),
        (
            json!({"add-forward-headers": true, "add-timestamp-header": true}),
            vec![forward, timestamp],
        ),
        (json!({"add-timestamp-header": true}), vec![timestamp]),
        (json!({"add-forward-headers": true}), vec![forward]),
    ];
    for (changes, expected) in &cases {
        ensure!(node.put_shovel(&settings(changes))? == 201);
        let mut connection = Connection::with_channel(node.amqp)?;
        connection.declare_queue("from", true, false)?;
        connection.declare_queue("to", true, false)?;
        let headers = moved_headers(&mut connection)?;
        ensure!(headers == *expected, "{changes}: {headers:?}");
        node.clean_up()?;
    }
    Ok(())
}

/// Names and virtual hosts of the shovels that a user sees.
fn seen_by(node: &Node, user: &str, path: &str) -> Result<Vec<String>> {
    let (status, shovels) = node.get_as(user, path)?;
    let shovels = shovels.as_array().with_context(|| format!("{status}"))?;
    let mut names: Vec<_> = shovels
        .iter()
        .map(|shovel| format!("{} in {}", shovel["name"], shovel["vhost"]))
        .collect();
    names.sort();
    Ok(names)
}

fn check_visibility(node: &Node) -> Result<()> {
    let all = json!({"configure": ".*", "write": ".*", "read": ".*"});
    let put = |path: &str, body: &Value| node.put_as(GUEST, path, body);
    put(
        "/api/users/admin",
        &json!({"password": "admin", "tags": "administrator"}),
    )?;
    put(
        "/api/users/mon",
        &json!({"password": "mon", "tags": "monitoring"}),
    )?;
    put("/api/vhosts/v", &json!({}))?;
    for user in ["guest", "admin", "mon"] {
        put(&format!("/api/permissions/v/{user}"), &all)?;
    }
    for vhost in ["%2F", "v"] {
        let path = format!("/api/parameters/shovel/{vhost}/dynamic");
        ensure!(put(&path, &json!({"value": settings(&json!({}))}))? == 201);
    }
    let [first, second] = [r#""dynamic" in "/""#, r#""dynamic" in "v""#];
    wait_until(
        HANG,
        || Ok(seen_by(node, GUEST, "/api/shovels")?.len() == 2),
    )?;
    for (user, path, expected) in [
        (GUEST, "/api/shovels", vec![first, second]),
        (GUEST, "/api/shovels/%2F", vec![first]),
        (GUEST, "/api/shovels/v", vec![second]),
        ("admin:admin", "/api/shovels", vec![second]),
        ("admin:admin", "/api/shovels/v", vec![second]),
        ("mon:mon", "/api/shovels", vec![second]),
        ("mon:mon", "/api/shovels/v", vec![second]),
    ] {
        let seen = seen_by(node, user, path)?;
        ensure!(seen == expected, "{user} {path}: {seen:?}");
    }
    Ok(())
}
