//! Queues come back from the backup into the running broker.

use anyhow::{Context, Result};
use serde_json::{Value, json};
use warren_testkit::{Broker, Connection, HANG, request_as, wait_until};

use crate::setup::{
    Node, Publisher, SMALL_LOG, Store, archived, assert_fails, now, numbers, publish, take_messages,
};

fn call(broker: &Broker, method: &str, path: &str, body: &Value) -> Result<Value> {
    let (status, answer) = request_as("guest:guest", broker.management, method, path, Some(body))?;
    anyhow::ensure!(status < 300, "{method} {path}: {status} {answer}");
    Ok(answer)
}

/// Runs a command that restores the moment `before`, after the backup has got the accident, too.
fn restore(node: &Node, before: &Value, arguments: &[&str]) -> Result<Value> {
    archived(&node.broker)?;
    let time = before["latest"].as_str().context("a time")?;
    let output = node.run(&[arguments, &["--time", time, "--json"]].concat())?;
    Ok(serde_json::from_str(&output)?)
}

#[test]
fn purged_queue_comes_back_and_no_other_one_changes() -> Result<()> {
    let store = Store::in_directory()?;
    let node = Node::start(&format!("{SMALL_LOG}{}", store.backup()))?;
    let mut publisher = Publisher::connect(node.broker.address)?;
    for first in (0..2_500).step_by(500) {
        publisher.publish("orders", first..first + 500, 200)?;
        publisher.publish("other", first..first + 5, 200)?;
    }
    // One message is acknowledged, and another one is with its consumer.
    let mut consumer = Connection::with_channel(node.broker.address)?;
    consumer.get("orders")?;
    consumer.get_to_acknowledge("orders")?;
    publisher.publish("orders", 2_500..2_501, 5 << 20)?;
    let before = archived(&node.broker)?;
    consumer.close()?;
    publisher.connection.purge_queue("other")?;
    wait_until(HANG, || {
        Ok(publisher.connection.declare_queue("orders", true, true)?.0 == 2_500)
    })?;
    publisher.connection.purge_queue("orders")?;

    let command = ["restore-queue", "orders"];
    let report = restore(&node, &before, &command)?;
    assert_eq!(
        report["queues"],
        json!([{"name": "orders", "restored": 2_500, "damaged": 0}])
    );
    assert_fails(restore(&node, &before, &command), "use --append");
    assert_eq!(
        take_messages(node.broker.address, "orders")?,
        numbers(1..2_501)
    );
    assert_eq!(take_messages(node.broker.address, "other")?, numbers(0..0));

    publish(&node.broker, 9_000..9_001)?;
    restore(
        &node,
        &before,
        &["restore-queue", "orders", "--skip", "2498"],
    )?;
    assert_eq!(
        take_messages(node.broker.address, "orders")?,
        [9_000, 2_499, 2_500]
    );
    let too_many = ["restore-queue", "orders", "--skip", "2501"];
    assert_fails(restore(&node, &before, &too_many), "the moment has 2500");
    assert_fails(
        restore(&node, &before, &["restore-queue", "order"]),
        "no durable queue 'order'",
    );
    Ok(())
}

#[test]
fn deleted_virtual_host_comes_back_with_the_time_to_live_that_was_left() -> Result<()> {
    let store = Store::in_directory()?;
    let node = Node::start(&store.backup())?;
    let broker = &node.broker;
    let definitions = json!({
        "vhosts": [{"name": "shop"}],
        "users": [
            {"name": "guest", "password": "guest", "tags": ["administrator"]},
        ],
        "permissions": [
            {"vhost": "/", "user": "guest", "configure": ".*", "write": ".*", "read": ".*"},
            {"vhost": "shop", "user": "guest", "configure": ".*", "write": ".*", "read": ".*"},
        ],
        "policies": [{"vhost": "shop", "name": "all", "pattern": "", "definition": {"max-length": 9}}],
        "exchanges": [{"vhost": "shop", "name": "events", "type": "topic", "durable": true}],
        "queues": [
            {"vhost": "shop", "name": "short", "durable": true, "arguments": {"x-message-ttl": 3_600_000}},
            {"vhost": "shop", "name": "history", "durable": true, "arguments": {"x-queue-type": "stream"}},
        ],
        "bindings": [
            {"vhost": "shop", "source": "events", "destination": "short", "destination_type": "queue", "routing_key": "#"},
            {"vhost": "shop", "source": "events", "destination": "history", "destination_type": "queue", "routing_key": "#"},
        ],
    });
    call(broker, "POST", "/api/definitions", &definitions)?;
    let properties = json!({"delivery_mode": 2, "user_id": "guest", "headers": {"CC": ["other"], "kind": "paid"}});
    let message = json!({"routing_key": "order.paid", "payload": "7", "payload_encoding": "string", "properties": properties});
    call(
        broker,
        "POST",
        "/api/exchanges/shop/events/publish",
        &message,
    )?;
    // The message is older than the moment.
    let aged = now() + 500;
    wait_until(HANG, || Ok(now() > aged))?;
    publish(broker, 0..1)?;
    let exported = broker.api("/api/definitions/shop")?;
    let before = archived(broker)?;
    call(broker, "DELETE", "/api/vhosts/shop", &json!({}))?;

    let report = restore(&node, &before, &["restore-vhost", "shop"])?;
    assert_eq!(
        report["queues"].as_array().map(Vec::len),
        Some(2),
        "{report}"
    );
    assert_eq!(broker.api("/api/definitions/shop")?, exported);
    let get = json!({"count": 5, "ackmode": "ack_requeue_false", "encoding": "auto"});
    let mut got = call(broker, "POST", "/api/queues/shop/short/get", &get)?;
    assert_eq!(got.as_array().map(Vec::len), Some(1), "{got}");
    assert_eq!(
        [&got[0]["exchange"], &got[0]["routing_key"]],
        ["events", "order.paid"]
    );
    assert_eq!(got[0]["redelivered"], true);
    let restored = got[0]["properties"].as_object_mut().context("properties")?;
    let expiration = restored.remove("expiration").context("an expiration")?;
    let left: u64 = expiration.as_str().context("a text")?.parse()?;
    assert!((3_000_000..=3_599_600).contains(&left), "{left}");
    assert_eq!(got[0]["properties"], properties);
    Ok(())
}

#[test]
fn restore_stops_at_the_length_limit_and_drops_no_message() -> Result<()> {
    let store = Store::in_directory()?;
    let node = Node::start(&store.backup())?;
    publish(&node.broker, 0..10)?;
    let before = archived(&node.broker)?;
    Connection::with_channel(node.broker.address)?.purge_queue("orders")?;
    let limits = [("max-length", 4), ("max-length-bytes", 4_500)];
    for ((key, limit), overflow) in limits
        .into_iter()
        .flat_map(|it| [(it, "reject-publish"), (it, "drop-head")])
    {
        let limit = json!({"pattern": "orders", "definition": {key: limit, "overflow": overflow}});
        call(&node.broker, "PUT", "/api/policies/%2F/limit", &limit)?;
        assert_fails(
            restore(&node, &before, &["restore-queue", "orders"]),
            "--skip 4",
        );
        let result = restore(&node, &before, &["restore-queue", "orders", "--skip", "4"]);
        assert_fails(result, "length limit");
        assert_eq!(take_messages(node.broker.address, "orders")?, numbers(0..4));
    }
    Ok(())
}
