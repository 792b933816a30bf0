//! The steps of a migration, and queues with numbered messages.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::Range;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use warren_amqp::{Header, Table, TableBuilder, ToServer, basic};
use warren_testkit::command::output_of;
use warren_testkit::{Broker, Connection, HANG, Message, request_as, to_queue, wait_until};

pub(super) const MIGRATION: &str = "/api/warren/migration";

const HELD_RATE_LIMIT: &str = "/api/vhost-limits/held/max-published-bytes-per-second";

const RATE_LIMIT: &str = "/api/vhost-limits/%2F/max-published-bytes-per-second";

const RISKS: [&str; 10] = [
    "auto-delete-queues",
    "delivery-limits",
    "expiring-queues",
    "federation",
    "length-limits",
    "message-ttl",
    "static-shovels",
    "stream-offsets",
    "stream-retention",
    "transient-queues",
];

/// The type of a queue, with the name and the value of an argument.
pub(super) type Kind = (&'static str, &'static str, i32);

pub(super) const CLASSIC: Kind = ("classic", "x-message-ttl", 86_400_000);

/// Small segments give RabbitMQ's offsets gaps.
pub(super) const STREAM: Kind = ("stream", "x-stream-max-segment-size-bytes", 50_000);

pub(super) const KINDS: [Kind; 4] = [
    CLASSIC,
    ("classic", "x-max-priority", 5),
    ("quorum", "x-delivery-limit", 20),
    STREAM,
];

/// The ports of Warren or RabbitMQ.
#[derive(Clone, Copy)]
pub(super) struct Addresses {
    pub(super) amqp: SocketAddr,
    pub(super) management: SocketAddr,
}

impl Addresses {
    pub(super) fn of(broker: &Broker) -> Self {
        Self {
            amqp: broker.address,
            management: broker.management,
        }
    }

    pub(super) fn as_source(self) -> Value {
        json!({
            "management_uri": format!("http://{}", self.management),
            "amqp_uri": format!("amqp://{}", self.amqp),
            "username": "guest",
            "password": "guest",
        })
    }

    /// Returns a request that begins a migration from this broker, and accepts the risks of the tests' queues.
    pub(super) fn request(self, step: &str) -> Value {
        json!({"step": step, "source": self.as_source(), "accept": RISKS})
    }

    /// Prepares a migration from this broker.
    pub(super) fn prepare(self, new: &Broker) -> Result<()> {
        new.put(MIGRATION, &self.request("prepare"))
    }

    pub(super) fn call(self, method: &str, path: &str, body: Value) -> Result<Value> {
        let body = (!body.is_null()).then_some(&body);
        let (status, answer) = request_as(
            "guest:guest",
            self.management,
            method,
            &format!("/api/{path}"),
            body,
        )?;
        ensure!(status < 300, "{method} {path}: {status} {answer}");
        Ok(answer)
    }

    pub(super) fn get(self, path: &str) -> Result<Value> {
        self.call("GET", path, Value::Null)
    }

    pub(super) fn put(self, path: &str, body: Value) -> Result<()> {
        self.call("PUT", path, body).map(drop)
    }

    pub(super) fn publish(self, exchange: &str, key: &str, properties: Value) -> Result<()> {
        let body = json!({"routing_key": key, "properties": properties, "payload": "0", "payload_encoding": "string"});
        self.call("POST", &format!("exchanges/%2F/{exchange}/publish"), body)
            .map(drop)
    }
}

/// Requests a step, and waits until it is complete.
pub(super) fn step(new: &Broker, name: &str) -> Result<()> {
    new.put(MIGRATION, &json!({"step": name}))?;
    wait_for(new, |status| status["complete"] == true).map(drop)
}

/// Returns the reason for which a request is refused.
pub(super) fn refusal(new: &Broker, request: &Value) -> Result<String> {
    let (status, answer) = request_as(
        "guest:guest",
        new.management,
        "PUT",
        MIGRATION,
        Some(request),
    )?;
    ensure!(status == 400, "{status} {answer}");
    Ok(answer["reason"].to_string())
}

/// Waits for a status of the migration.
pub(super) fn wait_for(new: &Broker, is_it: impl Fn(&Value) -> bool) -> Result<Value> {
    let mut status = Value::Null;
    wait_until(HANG, || {
        status = new.api(MIGRATION)?;
        Ok(is_it(&status))
    })
    .with_context(|| status.to_string())?;
    Ok(status)
}

/// Declares a queue, and publishes `count` numbered messages of `size` bytes.
pub(super) fn fill_queue(
    broker: SocketAddr,
    queue: &str,
    (kind, argument, value): (&str, &str, i32),
    (count, size): (u64, usize),
) -> Result<()> {
    let mut connection = Connection::with_channel(broker)?;
    connection.declare_queue_with(queue, |arguments| {
        arguments.put("x-queue-type", kind).put(argument, value);
    })?;
    connection.close()?;
    publish_numbers(broker, queue, 0..count, size)
}

pub(super) fn publish_numbers(
    broker: SocketAddr,
    queue: &str,
    numbers: Range<u64>,
    size: usize,
) -> Result<()> {
    let mut connection = Connection::with_channel(broker)?;
    connection.confirm_select()?;
    let body = |number: u64| format!("{number:0size$}").into_bytes();
    for first in numbers.clone().step_by(1_000) {
        let end = numbers.end.min(first + 1_000);
        connection.publish_all((first..end).map(|number| (to_queue(queue), true, body(number))))?;
        connection.wait_for_confirms_after(first - numbers.start, end - numbers.start)?;
    }
    connection.close()
}

/// Checks that a stream has each number below `count` once, in order.
pub(super) fn check_stream(broker: &Broker, queue: &str, count: u64) -> Result<()> {
    let state = broker.api(&format!("/api/queues/%2F/{queue}"))?;
    ensure!(
        state["messages"] == count,
        "{} of {count} messages",
        state["messages"]
    );
    let mut connection = Connection::with_channel(broker.address)?;
    connection.call(
        1,
        ToServer::BasicQos(basic::Qos {
            prefetch_size: 0,
            prefetch_count: u16::MAX,
            global: false,
        }),
    )?;
    let arguments = TableBuilder::build(|table| {
        table.put("x-stream-offset", "first");
    });
    let consume = basic::Consume {
        queue,
        consumer_tag: "",
        no_local: false,
        no_ack: false,
        exclusive: false,
        no_wait: false,
        arguments: Table::new(&arguments),
    };
    connection.call(1, ToServer::BasicConsume(consume))?;
    for expected in 0..count {
        let number: u64 = str::from_utf8(&connection.receive_message()?.body)?.parse()?;
        ensure!(number == expected, "{number} instead of {expected}");
    }
    Ok(())
}

/// Consumes all messages of a queue, and returns their numbers with their flags.
pub(super) fn take_numbers(broker: SocketAddr, queue: &str) -> Result<Vec<(u64, bool)>> {
    let mut connection = Connection::with_channel(broker)?;
    let (count, _) = connection.declare_queue(queue, true, true)?;
    connection.consume(queue, true, 0)?;
    let next = |_| {
        let message = connection.receive_message()?;
        Ok((
            str::from_utf8(&message.body)?.parse()?,
            is_flagged(&message)?,
        ))
    };
    (0..count).map(next).collect()
}

fn is_flagged(message: &Message) -> Result<bool> {
    let headers = Header::decode(&message.header)?.properties.headers()?;
    let flag = headers.map(|headers| headers.get("x-redelivered"));
    Ok(message.redelivered || flag.transpose()?.flatten().is_some())
}

/// Checks that there are `expected` different numbers, in order, and that all repetitions are flagged. Returns their count.
pub(super) fn check_numbers(numbers: &[(u64, bool)], expected: usize) -> Result<usize> {
    let mut seen = BTreeSet::new();
    for (number, is_flagged) in numbers {
        let last = seen.last().copied();
        if seen.insert(*number) {
            ensure!(last < Some(*number), "{number} comes after {last:?}");
        } else {
            ensure!(*is_flagged, "{number} comes again without a flag");
        }
    }
    ensure!(
        seen.len() == expected,
        "{} of {expected} messages",
        seen.len()
    );
    Ok(numbers.len() - expected)
}

/// Like [`check_numbers`] for the messages of a queue. If one of the `warnings` reports that RabbitMQ has reordered this queue,
/// only messages with a flag may come late.
pub(super) fn check_backlog(
    broker: &Broker,
    queue: &str,
    expected: u64,
    warnings: &str,
) -> Result<()> {
    let mut numbers = take_numbers(broker.address, queue)?;
    if warnings.contains(&format!("'{queue}' in '/' may be out of order")) {
        let mut highest = None;
        for &(number, is_flagged) in &numbers {
            ensure!(
                is_flagged || highest < Some(number),
                "{queue}: {number} comes after {highest:?} without a flag"
            );
            highest = highest.max(Some(number));
        }
        numbers.sort_by_key(|(number, _)| *number);
    }
    check_numbers(&numbers, expected as usize).context(queue.to_owned())?;
    Ok(())
}

/// Begins a cutover that counts the messages of the source, and moves none until [`release_cutover`].
pub(super) fn hold_cutover(new: &Broker) -> Result<()> {
    hold_transfer(new)?;
    new.put(
        MIGRATION,
        &json!({"step": "cutover", "max_pause_seconds": 0}),
    )?;
    wait_for(new, |status| {
        status["phase"] == "draining" && status["queues"][0]["state"] == "failed"
    })
    .map(drop)
}

/// Keeps the messages of the virtual host `/` from moving until [`release_cutover`].
pub(super) fn hold_transfer(new: &Broker) -> Result<()> {
    new.put(RATE_LIMIT, &json!({"value": 0}))
}

pub(super) fn release_cutover(new: &Broker) -> Result<()> {
    new.put(RATE_LIMIT, &json!({"value": -1}))
}

/// Prepares a migration whose cutover keeps clients waiting, because one message in the virtual host `held` can't move.
pub(super) fn prepare_blocked(old: Addresses, new: &Broker) -> Result<()> {
    old.put("vhosts/held", json!({}))?;
    old.put(
        "permissions/held/guest",
        json!({"configure": ".*", "write": ".*", "read": ".*"}),
    )?;
    old.put("queues/held/blocker", json!({"durable": true}))?;
    let message = json!({"routing_key": "blocker", "properties": {"delivery_mode": 2}, "payload": "0", "payload_encoding": "string"});
    old.call("POST", "exchanges/held/amq.default/publish", message)?;
    old.prepare(new)?;
    new.put(HELD_RATE_LIMIT, &json!({"value": 0}))
}

/// Lets the message of [`prepare_blocked`] move.
pub(super) fn unblock(new: &Broker) -> Result<()> {
    new.put(HELD_RATE_LIMIT, &json!({"value": -1}))
}

/// Starts a step that never admits clients early.
pub(super) fn start(new: &Broker, name: &str) -> Result<()> {
    new.put(
        MIGRATION,
        &json!({"step": name, "max_pause_seconds": 3_600}),
    )
}

/// Waits until only the message of [`prepare_blocked`] is left to move.
pub(super) fn wait_until_blocked(new: &Broker) -> Result<Value> {
    wait_for(new, |status| {
        let queues = status["queues"].as_array().into_iter().flatten();
        let open = queues.filter(|it| it["state"] != "moved" && it["state"] != "quarantined");
        open.map(|it| (&it["name"], &it["state"]))
            .eq([(&json!("blocker"), &json!("failed"))])
    })
}

/// Moves the whole backlog of a migration, but stops before clients are admitted.
pub(super) fn move_without_admitting(old: Addresses, new: &Broker) -> Result<()> {
    prepare_blocked(old, new)?;
    start(new, "cutover")?;
    wait_until_blocked(new).map(drop)
}

/// Follows "Going back" in the migration guide for the virtual host `/`, once its applications have left `new`.
pub(super) fn go_back(old: Addresses, new: &Broker) -> Result<()> {
    let warren = |arguments: &[&str]| -> Result<String> {
        let url = format!("--url=http://{}", new.management);
        output_of(Broker::command(arguments)?.arg(url))
    };
    warren(&["migration", "finish", "--force"])?;
    old.call("DELETE", "vhost-limits/%2F/max-connections", Value::Null)?;
    let mut definitions = new.api("/api/definitions/%2F")?;
    let lists = definitions.as_object_mut().context("an object")?;
    lists
        .retain(|name, _| ["exchanges", "queues", "bindings", "policies"].contains(&name.as_str()));
    old.call("POST", "definitions/%2F", definitions)?;
    let queues = new.api("/api/queues/%2F?columns=name,type,messages,exclusive")?;
    for queue in queues.as_array().into_iter().flatten() {
        if queue["messages"] != 0 && queue["type"] != "stream" && queue["exclusive"] != true {
            let name = queue["name"].as_str().context("a queue has a name")?;
            warren(&[
                "move",
                name,
                "--to",
                &format!("amqp://guest:guest@{}", old.amqp),
            ])?;
        }
    }
    Ok(())
}
