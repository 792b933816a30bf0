//! Writes a generation of fixtures with this version's broker.
//!
//! The same [content](fill) goes into two virtual hosts. The first ends up in a checkpoint, and the second stays in the
//! records after it. When you add a kind of record, add it to [`fill`], so that the next generation contains it.

use std::fs::{self, File};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::{Value, json};
use tempfile::TempDir;
use warren_amqp::frame::PROTOCOL_HEADER;
use warren_amqp::{
    CLAIM_CAPABILITY, Table, TableBuilder, ToClient, ToServer, basic, channel, connection,
};
use warren_testkit::{
    Broker, Cluster, Connection, DataDirectory, Event, HANG, request_as, to_queue, wait_until,
};
use warren_topology::limits::EXPIRATION_MILLIS;

use crate::{
    check_backup, check_cluster, check_single, contents, crds, member_ids, records, root, unpack,
};

/// The virtual host in the checkpoint, and the one in the records after it.
pub(crate) const VHOSTS: [&str; 2] = ["checkpointed", "logged"];

/// The password of all [`USERS`].
pub(crate) const PASSWORD: &str = "not-a-secret";

/// One user for each hashing algorithm, with RabbitMQ's hash of [`PASSWORD`]. The broker hashes the password itself if there is
/// none.
pub(crate) const USERS: [(&str, Option<&str>); 4] = [
    ("default", None),
    ("md5", Some("c2FsdNOF64DBknwNdVcWVEPeHro=")),
    (
        "sha256",
        Some("c2FsdA7MKShuZqhmS6Ha5OYZwgs8QXbdJFl1otCJ6j84hsnR"),
    ),
    (
        "sha512",
        Some(
            "c2FsdFa2dQr2QispAUwH2CDOOin+wTnHAoFgT9U5RQ6yoBgVrW6XLZLwpy7B7Kz+ZnyDfNxMb1b0V7EEjPJeg+vPDSE=",
        ),
    ),
];

const FREQUENT_CHECKPOINTS: &str = "[log]\nsegment_bytes = 65536\ncheckpoint_bytes = 65536\n";
const NO_CHECKPOINTS: &str = "[log]\nsegment_bytes = 65536\ncheckpoint_bytes = 67108864\n";

/// This always runs, so that the writer still works on the day of a release. It keeps the result only if `WARREN_FIXTURES` names
/// a new generation.
#[test]
fn this_version_writes_fixtures_that_it_can_read() -> Result<()> {
    let scratch = TempDir::with_prefix("warren-fixtures-")?;
    let generation = scratch.path();
    write(generation)?;
    for check in [
        check_single,
        check_cluster,
        check_backup,
        records::check,
        crds::check_schema,
        crds::check_manifests,
    ] {
        check(generation)?;
    }
    if let Some(name) = std::env::var_os("WARREN_FIXTURES") {
        let target = root().join(name);
        fs::create_dir(&target)
            .with_context(|| format!("cannot create the generation {}", target.display()))?;
        for entry in fs::read_dir(generation)? {
            let entry = entry?;
            fs::copy(entry.path(), target.join(entry.file_name()))?;
        }
    }
    Ok(())
}

fn write(generation: &Path) -> Result<()> {
    let written = contents::now()?;
    let backup = DataDirectory::new()?;
    let destination = format!("file://{}", backup.path().display());
    let backup_config = format!("[backup]\ndestination = {destination:?}\ninterval_seconds = 1\n");

    let single = DataDirectory::new()?;
    let config = format!("{FREQUENT_CHECKPOINTS}{backup_config}");
    let broker = Broker::start_with_config(&single, &config)?;
    let _consumer = fill(&broker, VHOSTS[0])?;
    compact_and_checkpoint(&broker)?;
    wait_for_backup(&broker)?;
    broker.kill()?;

    // The cluster grows from a copy, so that its membership changes come after the checkpoint.
    let volumes = vec![single.copy()?, DataDirectory::new()?, DataDirectory::new()?];
    let mut cluster = Cluster::start_on(volumes, NO_CHECKPOINTS, "")?;
    let leader = cluster.node(cluster.leader()?)?;
    let _consumer = fill(leader, VHOSTS[1])?;
    let members = member_ids(&leader.api("/api/warren/members")?);
    fs::write(generation.join("members.txt"), members)?;
    cluster.wait_until_complete()?;
    for node in 0..3 {
        cluster.kill(node)?;
        pack(cluster.directory(node), generation, &format!("node-{node}"))?;
    }

    let broker = Broker::start_with_config(&single, &format!("{NO_CHECKPOINTS}{backup_config}"))?;
    let _consumer = fill(&broker, VHOSTS[1])?;
    wait_for_backup(&broker)?;
    broker.kill()?;
    pack(&single, generation, "single")?;
    pack(&backup, generation, "backup")?;

    let copy = unpack(generation, "single")?;
    let contents = contents::describe(&Broker::start(&copy)?, written)?;
    fs::write(generation.join("contents.json"), contents)?;
    crds::write(generation)
}

/// Archives a directory, without the files that only matter to the running process and describe this machine.
fn pack(directory: &DataDirectory, generation: &Path, name: &str) -> Result<()> {
    for name in ["warren.toml", "control", "local-access.json"] {
        // Not every directory has all of them.
        fs::remove_file(directory.path().join(name)).ok();
    }
    let file = File::create(generation.join(format!("{name}.tar.gz")))?;
    let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::best()));
    archive.mode(tar::HeaderMode::Deterministic);
    archive.sparse(false);
    archive.append_dir_all("", directory.path())?;
    archive.into_inner()?.finish()?;
    Ok(())
}

/// Scatters a queue's messages between garbage, which fills several segments and makes compaction gather them. Returns once a
/// checkpoint refers to their new locations.
fn compact_and_checkpoint(broker: &Broker) -> Result<()> {
    let vhost = VHOSTS[0];
    let host = Vhost { broker, vhost };
    host.declare("scattered", json!({}))?;
    host.declare("garbage", json!({}))?;
    let add_garbage = || {
        host.enqueue("garbage", &"x".repeat(50_000), json!({}))?;
        host.send("DELETE queues/$/garbage/contents", Value::Null)
    };
    for number in 0..24 {
        host.enqueue("scattered", &number.to_string(), json!({}))?;
        add_garbage()?;
    }
    let write_until = |metric: &str, above: f64| {
        wait_until(HANG, || {
            add_garbage()?;
            Ok(broker.metric(metric)? > above)
        })
        .with_context(|| format!("{metric} doesn't grow"))
    };
    write_until("warren_log_compacted_bytes_total", 0.0)?;
    // A checkpoint that is already under way may have taken its snapshots before the compaction.
    let checkpoints = broker.metric("warren_checkpoints_total")?;
    write_until("warren_checkpoints_total", checkpoints + 1.0)?;
    host.send("DELETE queues/$/garbage", Value::Null)
}

fn wait_for_backup(broker: &Broker) -> Result<()> {
    wait_until(HANG, || {
        Ok(broker.api("/api/warren/backup")?["backup"]["complete"] == true)
    })
}

/// Creates a virtual host with as many kinds of definitions and messages as possible. Returns a resumable consumer, which the
/// caller keeps open so that it is still registered when the broker is killed.
///
/// Settlements have no confirms, so each one is followed by a confirmed publish to the same queue.
fn fill(broker: &Broker, vhost: &str) -> Result<Connection> {
    let host = Vhost { broker, vhost };
    host.add_access()?;
    host.add_topology()?;
    host.add_and_delete_definitions()?;
    host.add_settled_messages()?;
    host.add_rejected_publish()?;
    host.add_messages()?;
    host.add_timers()?;
    host.add_resumable_consumer()?.close()?;
    host.add_resumable_consumer()
}

/// Sends a request to the management API, and returns the body of the response.
pub(crate) fn request(broker: &Broker, method: &str, path: &str, body: &Value) -> Result<Value> {
    let body = Some(body).filter(|body| !body.is_null());
    let (status, answer) = request_as("guest:guest", broker.management, method, path, body)?;
    ensure!(status < 300, "{method} {path}: {status} {answer}");
    Ok(answer)
}

/// Publishes a persistent message and waits for its confirm.
pub(crate) fn publish(
    broker: &Broker,
    vhost: &str,
    exchange: &str,
    key: &str,
    body: &str,
    mut properties: Value,
) -> Result<()> {
    let exchange = match exchange {
        "" => "amq.default",
        name => name,
    };
    properties["delivery_mode"] = json!(2);
    let message = json!({"routing_key": key, "payload": body, "payload_encoding": "string", "properties": properties});
    let path = format!("/api/exchanges/{vhost}/{exchange}/publish");
    let answer = request(broker, "POST", &path, &message)?;
    ensure!(answer["routed"] == true, "{body} was not routed");
    Ok(())
}

/// The virtual host that is being filled.
struct Vhost<'a> {
    broker: &'a Broker,
    vhost: &'a str,
}

impl Vhost<'_> {
    /// Sends a request such as `PUT queues/$/orders`, where `$` stands for the virtual host's name.
    fn send(&self, line: &str, body: Value) -> Result<()> {
        let line = line.replace('$', self.vhost);
        let (method, path) = line.split_once(' ').context("a method and a path")?;
        request(self.broker, method, &format!("/api/{path}"), &body).map(drop)
    }

    fn declare(&self, queue: &str, arguments: Value) -> Result<()> {
        let body = json!({"durable": true, "arguments": arguments});
        self.send(&format!("PUT queues/$/{queue}"), body)
    }

    fn bind(&self, exchange: &str, queue: &str, key: &str) -> Result<()> {
        let line = format!("POST bindings/$/e/{exchange}/q/{queue}");
        self.send(&line, json!({"routing_key": key}))
    }

    fn enqueue(&self, queue: &str, body: &str, properties: Value) -> Result<()> {
        publish(self.broker, self.vhost, "", queue, body, properties)
    }

    fn connect(&self) -> Result<Connection> {
        Connection::open_as(self.broker.address, "guest", "guest", self.vhost)
    }

    fn add_access(&self) -> Result<()> {
        let vhost = json!({"description": "A fixture", "tags": ["a", "b"], "default_queue_type": "classic"});
        self.send("PUT vhosts/$", vhost)?;
        self.send("POST vhosts/$/deletion/protection", Value::Null)?;
        for limit in ["max-connections", "max-queues"] {
            self.send(&format!("PUT vhost-limits/$/{limit}"), json!({"value": 99}))?;
        }
        let all = json!({"configure": ".*", "write": ".*", "read": ".*"});
        self.send("PUT permissions/$/guest", all)?;
        for (name, hash) in USERS {
            let user = match hash {
                None => json!({"password": PASSWORD, "tags": "monitoring,policymaker"}),
                Some(hash) => {
                    let algorithm = format!("rabbit_password_hashing_{name}");
                    json!({"password_hash": hash, "hashing_algorithm": algorithm, "tags": ""})
                }
            };
            self.send(&format!("PUT users/$-{name}"), user)?;
            let rights = json!({"configure": "^c", "write": "^w", "read": "^r"});
            self.send(&format!("PUT permissions/$/$-{name}"), rights)?;
        }
        self.send(
            "PUT user-limits/$-default/max-channels",
            json!({"value": 7}),
        )?;
        let topic = json!({"exchange": "amq.topic", "write": "^w", "read": "^r"});
        self.send("PUT topic-permissions/$/$-default", topic)
    }

    fn add_topology(&self) -> Result<()> {
        for kind in [
            "direct",
            "fanout",
            "topic",
            "headers",
            "x-consistent-hash",
            "x-modulus-hash",
            "x-random",
            "x-local-random",
        ] {
            let exchange = json!({"type": kind, "durable": true});
            self.send(&format!("PUT exchanges/$/{kind}"), exchange)?;
        }
        let flags = json!({"type": "direct", "durable": true, "internal": true, "auto_delete": true,
            "arguments": {"alternate-exchange": "fanout"}});
        self.send("PUT exchanges/$/internal", flags)?;
        let binding = json!({"routing_key": "", "arguments": {"x-match": "any", "kind": 1}});
        self.send("POST bindings/$/e/headers/e/internal", binding)?;

        self.send(
            "PUT queues/$/auto-delete",
            json!({"durable": true, "auto_delete": true}),
        )?;
        let limits = json!({
            "x-queue-type": "quorum", "x-expires": EXPIRATION_MILLIS, "x-max-length-bytes": 1_000_000,
            "x-consumer-timeout": 600_000, "x-single-active-consumer": true, "x-delivery-limit": 9,
            "x-overflow": "reject-publish", "x-dead-letter-exchange": "direct", "x-dead-letter-strategy": "at-least-once",
            "x-fairness-key": "routing-key", "x-max-unacked": 50, "x-max-delivery-rate": "90/s",
            "x-max-unacked-per-key": 5, "x-max-delivery-rate-per-key": "30/m",
        });
        self.declare("settings", limits)?;
        self.declare("replaced", json!({}))?;
        let replace = json!({"arguments": {"x-queue-type": "quorum"}});
        self.send("POST warren/queues/$/replaced/replace", replace)?;

        let policy = json!({"pattern": "^capped$", "apply-to": "queues", "priority": 3, "definition": {"max-length": 2}});
        self.send("PUT policies/$/cap", policy)?;
        let policy = json!({"pattern": "^capped$", "apply-to": "classic_queues", "definition": {"max-length-bytes": 9_000}});
        self.send("PUT operator-policies/$/cap", policy)?;
        self.send("PUT global-parameters/$", json!({"value": {"a": [1]}}))?;
        self.add_shovel("kept")
    }

    fn add_shovel(&self, name: &str) -> Result<()> {
        self.declare("shovelled", json!({}))?;
        let uri = format!("amqp:///{}", self.vhost);
        let shovel = json!({"src-uri": uri, "src-queue": "shovelled", "dest-uri": uri, "dest-queue": "settings"});
        self.send(
            &format!("PUT parameters/shovel/$/{name}"),
            json!({"value": shovel}),
        )
    }

    fn add_and_delete_definitions(&self) -> Result<()> {
        let all = json!({"configure": ".*", "write": ".*", "read": ".*"});
        let objects = [
            ("vhosts/$-deleted", json!({})),
            (
                "users/$-deleted",
                json!({"password": PASSWORD, "tags": "management"}),
            ),
            ("permissions/$/$-deleted", all),
            (
                "topic-permissions/$/$-deleted",
                json!({"exchange": "topic", "write": "", "read": ""}),
            ),
            (
                "policies/$/deleted",
                json!({"pattern": "^none$", "definition": {"max-length": 1}}),
            ),
            ("global-parameters/$-deleted", json!({"value": 1})),
            ("exchanges/$/deleted", json!({"type": "direct"})),
            ("queues/$/deleted", json!({"durable": true})),
        ];
        for (path, body) in &objects {
            self.send(&format!("PUT {path}"), body.clone())?;
        }
        self.enqueue("deleted", "deleted", json!({}))?;
        self.bind("direct", "settings", "unbound")?;
        self.send("DELETE bindings/$/e/direct/q/settings/unbound", Value::Null)?;
        self.add_shovel("deleted")?;
        self.send("DELETE parameters/shovel/$/deleted", Value::Null)?;
        for (path, _) in objects.iter().rev() {
            self.send(&format!("DELETE {path}"), Value::Null)?;
        }
        Ok(())
    }

    /// Leaves a dead letter, a gap from an ack, and a message with two failed deliveries.
    fn add_settled_messages(&self) -> Result<()> {
        self.declare("dead-letters", json!({}))?;
        let arguments = json!({"x-queue-type": "quorum", "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead-letters"});
        self.declare("work", arguments)?;
        for body in ["rejected", "failed twice", "acknowledged"] {
            self.enqueue("work", body, json!({}))?;
        }
        let mut connection = self.connect()?;
        let rejected = get(&mut connection, "work")?;
        let failed = get(&mut connection, "work")?;
        let acknowledged = get(&mut connection, "work")?;
        reject(&mut connection, rejected, false)?;
        connection.ack(acknowledged, false)?;
        reject(&mut connection, failed, true)?;
        let failed = get(&mut connection, "work")?;
        reject(&mut connection, failed, true)?;
        wait_until(HANG, || {
            Ok(connection.declare_queue("dead-letters", true, true)?.0 == 1)
        })?;
        connection.close()?;
        self.enqueue("work", "never delivered", json!({}))
    }

    /// Has a full queue reject a publish that carries both a publish number and a deduplication key.
    fn add_rejected_publish(&self) -> Result<()> {
        let arguments = json!({"x-max-length": 1, "x-overflow": "reject-publish", "x-message-deduplication": true});
        self.declare("full", arguments)?;
        let mut connection = self.connect()?;
        let settings = format!("warren-publisher={:032x};next=1", 0xabc);
        let close = channel::Close {
            reply_code: 200,
            reply_text: "",
            class_id: 0,
            method_id: 0,
        };
        connection.call(1, ToServer::ChannelClose(close))?;
        let open = channel::Open {
            out_of_band: &settings,
        };
        connection.call(1, ToServer::ChannelOpen(open))?;
        connection.confirm_select()?;
        for (body, is_accepted) in [("accepted", true), ("refused", false)] {
            let headers = TableBuilder::build(|table| {
                table.put("x-deduplication-header", body);
            });
            let properties = warren_amqp::BasicProperties {
                delivery_mode: Some(2),
                headers: Some(Table::new(&headers)),
                ..Default::default()
            };
            let mut frames = Vec::new();
            ToServer::BasicPublish(to_queue("full")).encode(1, &mut frames);
            warren_amqp::content::encode_header(1, body.len() as u64, &properties, &mut frames);
            warren_amqp::content::encode_body_frames(1, body.as_bytes(), 4_096, &mut frames);
            connection.send_bytes(&frames)?;
            connection.expect(1, |method| {
                matches!(method, ToClient::BasicAck(_)) == is_accepted
            })?;
        }
        connection.close()
    }

    fn add_messages(&self) -> Result<()> {
        let properties = json!({
            "content_type": "text/plain", "content_encoding": "utf-8", "priority": 1, "correlation_id": "c", "reply_to": "r",
            "message_id": "m", "timestamp": 1_000_000_000, "type": "t", "user_id": "guest", "app_id": "a", "cluster_id": "i",
            "headers": {"text": "é", "number": -7, "flag": true, "list": [1, "two"], "table": {"nested": 1.5}},
        });
        self.declare("plain", json!({}))?;
        self.bind("topic", "plain", "order.#")?;
        let Self { broker, vhost } = self;
        publish(broker, vhost, "topic", "order.paid", "all", properties)?;
        self.enqueue("plain", "", json!({}))?;

        self.declare("priorities", json!({"x-max-priority": 5}))?;
        for priority in [1, 5, 0, 3] {
            let body = format!("priority {priority}");
            self.enqueue("priorities", &body, json!({"priority": priority}))?;
        }
        self.declare("capped", json!({}))?;
        for body in ["dropped", "second", "third"] {
            self.enqueue("capped", body, json!({}))?;
        }
        let arguments = json!({"x-message-deduplication": true, "x-cache-size": 10});
        self.declare("deduplicated", arguments)?;
        let key = json!({"headers": {"x-deduplication-header": "first"}});
        self.enqueue("deduplicated", "original", key)?;

        self.declare("ordered", json!({"x-ordering-key": "header:customer"}))?;
        self.declare("fair", json!({"x-fairness-key": "header:customer"}))?;
        for body in ["a1", "a2", "b1", "b2"] {
            for queue in ["ordered", "fair"] {
                self.enqueue(queue, body, json!({"headers": {"customer": &body[..1]}}))?;
            }
        }
        self.declare("paused", json!({}))?;
        self.enqueue("paused", "waiting", json!({}))?;
        self.send("PUT queues/$/paused/pause", Value::Null)?;

        let arguments = json!({"x-queue-type": "stream", "x-max-age": "100Y"});
        self.declare("stream", arguments)?;
        let filter = json!({"headers": {"x-stream-filter-value": "eu"}});
        self.enqueue("stream", "filtered", filter)?;
        // A short message is copied to each queue, while a longer one is stored once and linked.
        for queue in ["plain", "work", "stream"] {
            self.bind("fanout", queue, "")?;
        }
        publish(broker, vhost, "fanout", "", "copied", json!({}))?;
        let shared = "shared ".repeat(40);
        publish(broker, vhost, "fanout", "", &shared, json!({}))
    }

    /// Adds messages that wait for a TTL or a delay. [`contents::check`] recognizes them by "timer" in the queue's name.
    fn add_timers(&self) -> Result<()> {
        self.declare("timer-ttl", json!({"x-message-ttl": EXPIRATION_MILLIS}))?;
        self.enqueue("timer-ttl", "queue TTL", json!({}))?;
        let expiration = json!({"expiration": EXPIRATION_MILLIS.to_string()});
        self.enqueue("timer-ttl", "message TTL", expiration)?;

        let exchange = json!({"type": "x-delayed-message", "durable": true, "arguments": {"x-delayed-type": "direct"}});
        self.send("PUT exchanges/$/timer", exchange)?;
        self.declare("timer-released", json!({}))?;
        self.bind("timer", "timer-released", "")?;
        let delay = json!({"headers": {"x-delay": EXPIRATION_MILLIS}});
        publish(self.broker, self.vhost, "timer", "", "delayed", delay)?;

        let arguments = json!({"x-queue-type": "quorum", "x-delayed-retry-type": "all", "x-delayed-retry-min": EXPIRATION_MILLIS,
            "x-delayed-retry-max": EXPIRATION_MILLIS, "x-delayed-retry-backoff": "exponential"});
        self.declare("timer-retry", arguments)?;
        self.enqueue("timer-retry", "backing off", json!({}))?;
        let mut connection = self.connect()?;
        let tag = get(&mut connection, "timer-retry")?;
        reject(&mut connection, tag, true)?;
        connection.close()?;
        self.enqueue("timer-retry", "ready", json!({}))
    }

    /// Consumes one message as a sidecar would, which registers the consumer in the message log.
    fn add_resumable_consumer(&self) -> Result<Connection> {
        self.declare("resumable", json!({}))?;
        self.enqueue("resumable", "acknowledged", json!({}))?;
        let mut connection = Connection::raw(self.broker.address)?;
        connection.send_bytes(&PROTOCOL_HEADER)?;
        connection.receive()?;
        let properties = TableBuilder::build(|table| {
            table.table("capabilities", |table| {
                table.put(CLAIM_CAPABILITY, true);
            });
        });
        let start_ok = connection::StartOk {
            client_properties: Table::new(&properties),
            mechanism: "PLAIN",
            response: b"\0guest\0guest",
            locale: "en_US",
        };
        connection.call(0, ToServer::ConnectionStartOk(start_ok))?;
        let tune_ok = connection::TuneOk {
            channel_max: 1,
            frame_max: 16_384,
            heartbeat: 0,
        };
        connection.send(0, ToServer::ConnectionTuneOk(tune_ok))?;
        let virtual_host = self.vhost;
        let open = connection::Open { virtual_host };
        connection.call(0, ToServer::ConnectionOpen(open))?;
        connection.open_channel(1)?;
        let consume = basic::Consume {
            queue: "resumable",
            consumer_tag: "resumable",
            no_local: false,
            no_ack: false,
            exclusive: false,
            no_wait: false,
            arguments: Table::new(&[]),
        };
        connection.send(1, ToServer::BasicConsume(consume))?;
        let message = loop {
            match connection.receive()? {
                Event::Message(message) => break message,
                event => ensure!(event != Event::End, "the broker closed the connection"),
            }
        };
        connection.ack(message.delivery_tag, false)?;
        connection.call(0, ToServer::ClaimSync(warren_amqp::claim::Sync))?;
        Ok(connection)
    }
}

/// Gets a message, and returns its delivery tag.
fn get(connection: &mut Connection, queue: &str) -> Result<u64> {
    let message = connection.get_to_acknowledge(queue)?;
    Ok(message.context("the queue is empty")?.delivery_tag)
}

fn reject(connection: &mut Connection, delivery_tag: u64, requeue: bool) -> Result<()> {
    let reject = basic::Reject {
        delivery_tag,
        requeue,
    };
    Ok(connection.send(1, ToServer::BasicReject(reject))?)
}
