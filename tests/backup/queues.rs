//! Queues come back from the backup into the running broker.

use anyhow::{Context, Result};
use serde_json::{Value, json};
use warren_testkit::{Broker, Connection, HANG, request_as, wait_until};

use crate::setup::{
    Node, Publisher, SMALL_LOG, Store, archived, assert_fails, now, numbers, publish,
    take_messages, wait_for,
};

const RESTORE: &str = "/api/warren/backup/queue-restore";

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
        json!([{"name": "orders", "restored": 2_500, "corrupt": 0}])
    );
    assert_fails(restore(&node, &before, &command), "Use --append");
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
    assert_fails(
        restore(&node, &before, &too_many),
        "the recovery point has only 2500",
    );
    assert_fails(
        restore(&node, &before, &["restore-queue", "order"]),
        "durable queue 'order' did not exist",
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

#[test]
fn restore_does_not_push_messages_out_of_a_stream() -> Result<()> {
    let store = Store::in_directory()?;
    let node = Node::start(&store.backup())?;
    let arguments = json!({"x-queue-type": "stream", "x-max-length-bytes": 14_400});
    let stream = json!({"durable": true, "arguments": arguments});
    call(&node.broker, "PUT", "/api/queues/%2F/history", &stream)?;
    for _ in 0..10 {
        publish_to(&node.broker, "amq.default", "history", &json!({}))?;
    }
    let before = archived(&node.broker)?;
    assert_fails(
        restore(&node, &before, &["restore-queue", "history", "--append"]),
        "--skip 3 --total 10,",
    );
    let dropping = ["restore-queue", "history", "--skip", "3", "--accept-loss"];
    assert_eq!(
        restore(&node, &before, &dropping)?["queues"][0]["restored"],
        7
    );
    Ok(())
}

/// Publishes a persistent message of 1,000 bytes.
fn publish_to(broker: &Broker, exchange: &str, key: &str, headers: &Value) -> Result<()> {
    let properties = json!({"delivery_mode": 2, "headers": headers});
    let message = json!({"routing_key": key, "payload": "x".repeat(1_000), "payload_encoding": "string", "properties": properties});
    call(
        broker,
        "POST",
        &format!("/api/exchanges/%2F/{exchange}/publish"),
        &message,
    )
    .map(drop)
}

#[test]
fn queue_that_has_lost_its_dead_letter_route_is_refused() -> Result<()> {
    let store = Store::in_directory()?;
    let node = Node::start(&store.backup())?;
    let broker = &node.broker;
    let route = json!({"dead-letter-exchange": "", "dead-letter-routing-key": "failed"});
    let objects = [
        (
            "/api/policies/%2F/route",
            json!({"pattern": "orders", "definition": route}),
        ),
        ("/api/queues/%2F/failed", json!({"durable": true})),
    ];
    for (path, object) in &objects {
        call(broker, "PUT", path, object)?;
    }
    publish(broker, 0..10)?;
    let before = archived(broker)?;
    call(broker, "DELETE", "/api/queues/%2F/orders", &json!({}))?;
    let command = ["restore-queue", "orders"];
    for (path, object) in &objects {
        call(broker, "DELETE", path, &json!({}))?;
        assert_fails(restore(&node, &before, &command), "no longer dead-letters");
        call(broker, "PUT", path, object)?;
    }
    restore(&node, &before, &command)?;
    assert_eq!(take_messages(broker.address, "orders")?, numbers(0..10));
    Ok(())
}

#[test]
fn messages_of_a_deleted_delayed_exchange_wait_again() -> Result<()> {
    let store = Store::in_directory()?;
    let node = Node::start(&store.backup())?;
    let broker = &node.broker;
    let exchange = json!({"type": "x-delayed-message", "durable": true, "arguments": {"x-delayed-type": "fanout"}});
    call(broker, "PUT", "/api/exchanges/%2F/later", &exchange)?;
    call(
        broker,
        "PUT",
        "/api/queues/%2F/orders",
        &json!({"durable": true}),
    )?;
    call(
        broker,
        "POST",
        "/api/bindings/%2F/e/later/q/orders",
        &json!({}),
    )?;
    publish_to(broker, "later", "", &json!({"x-delay": 3_600_000}))?;
    let before = archived(broker)?;
    let command = ["restore-vhost", "/"];
    call(broker, "DELETE", "/api/exchanges/%2F/later", &json!({}))?;
    assert_eq!(
        restore(&node, &before, &command)?["queues"][0]["restored"],
        1
    );
    assert_fails(
        restore(&node, &before, &command),
        "'amq.delayed.later' already has 1 messages",
    );
    assert_eq!(take_messages(broker.address, "orders")?, numbers(0..0));
    Ok(())
}

#[test]
fn virtual_host_of_a_team_is_not_created() -> Result<()> {
    let store = Store::in_directory()?;
    let node = Node::start(&store.backup())?;
    call(
        &node.broker,
        "PUT",
        "/api/vhosts/shop",
        &json!({"tags": ["predeclared"]}),
    )?;
    let before = archived(&node.broker)?;
    call(&node.broker, "DELETE", "/api/vhosts/shop", &json!({}))?;
    assert_fails(
        restore(&node, &before, &["restore-vhost", "shop"]),
        "Apply the tenant's Queues",
    );
    Ok(())
}

#[test]
fn restore_uploads_its_moment_and_lists_the_bindings_that_it_omits() -> Result<()> {
    let store = Store::in_directory()?;
    let node = Node::start(&(store.section("backup", "destination") + "interval_seconds = 3600"))?;
    let broker = &node.broker;
    wait_for(broker, |it| it["backup"]["state"] == "archiving")?;
    publish(broker, 0..10)?;
    call(
        broker,
        "POST",
        "/api/bindings/%2F/e/amq.fanout/q/orders",
        &json!({}),
    )?;
    // The lag shows that the broker has noted the moment.
    let bound = broker.metric("warren_backup_lag_seconds")?;
    broker.wait_for_metric("warren_backup_lag_seconds", |lag| lag >= bound + 2.0)?;
    let time = k8s_openapi::jiff::Timestamp::from_millisecond(now() as i64 - 1)?.to_string();
    call(broker, "DELETE", "/api/queues/%2F/orders", &json!({}))?;
    call(
        broker,
        "PUT",
        "/api/queues/%2F/orders",
        &json!({"durable": true}),
    )?;

    let report: Value = serde_json::from_str(&node.run(&[
        "restore-queue",
        "orders",
        "--time",
        &time,
        "--json",
    ])?)?;
    assert_eq!(report["omitted_bindings"][0]["source"], "amq.fanout");
    assert_eq!(take_messages(broker.address, "orders")?, numbers(0..10));
    Ok(())
}

#[test]
fn dead_letter_queue_of_another_queue_does_not_replace_a_lost_one() -> Result<()> {
    let store = Store::in_directory()?;
    let node = Node::start(&store.backup())?;
    let broker = &node.broker;
    let policy =
        json!({"pattern": "^orders$", "definition": {"dead-letter-exchange": "amq.direct"}});
    call(broker, "PUT", "/api/policies/%2F/route", &policy)?;
    for key in ["orders", "billing"] {
        call(
            broker,
            "PUT",
            &format!("/api/queues/%2F/{key}.failed"),
            &json!({"durable": true}),
        )?;
        let binding = format!("/api/bindings/%2F/e/amq.direct/q/{key}.failed");
        call(broker, "POST", &binding, &json!({"routing_key": key}))?;
    }
    publish(broker, 0..10)?;
    let before = archived(broker)?;
    for queue in ["orders", "orders.failed"] {
        call(
            broker,
            "DELETE",
            &format!("/api/queues/%2F/{queue}"),
            &json!({}),
        )?;
    }
    let command = ["restore-queue", "orders"];
    assert_fails(
        restore(&node, &before, &command),
        "dead-letters to 'orders.failed'",
    );
    restore(&node, &before, &["restore-queue", "orders.failed"])?;
    restore(&node, &before, &command)?;
    assert_eq!(take_messages(broker.address, "orders")?, numbers(0..10));
    Ok(())
}

#[test]
fn message_that_a_consumer_held_beyond_its_ttl_needs_a_new_one() -> Result<()> {
    let store = Store::in_directory()?;
    let node = Node::start(&store.backup())?;
    let broker = &node.broker;
    let policy = "/api/policies/%2F/short";
    call(
        broker,
        "PUT",
        policy,
        &json!({"pattern": "orders", "definition": {"message-ttl": 200}}),
    )?;
    let mut consumer = Connection::with_channel(broker.address)?;
    consumer.declare_queue("orders", true, false)?;
    consumer.consume("orders", false, 0)?;
    publish(broker, 0..1)?;
    consumer.receive_message()?;
    let deadline = now() + 1_000;
    wait_until(HANG, || Ok(now() > deadline))?;
    Publisher::connect(broker.address)?.publish("other", 0..1, 100)?;
    let before = archived(broker)?;
    for path in ["/api/queues/%2F/orders", policy] {
        call(broker, "DELETE", path, &json!({}))?;
    }

    let command = ["restore-queue", "orders", "--renew-ttl"];
    assert_fails(restore(&node, &before, &command[..2]), "Add --renew-ttl");
    // A dead-letter queue can be full, or lead back to this one.
    let route = json!({"dead-letter-exchange": "", "dead-letter-routing-key": "other"});
    call(
        broker,
        "PUT",
        policy,
        &json!({"pattern": "orders", "definition": route}),
    )?;
    assert_fails(restore(&node, &before, &command[..2]), "Add --renew-ttl");
    restore(&node, &before, &command)?;
    assert_eq!(take_messages(broker.address, "orders")?, numbers(0..1));
    let report = restore(
        &node,
        &before,
        &["restore-queue", "orders", "--accept-loss"],
    )?;
    assert!(
        report["lost"].to_string().contains("no TTL left"),
        "{report}"
    );
    Ok(())
}

#[test]
fn restore_ends_in_a_long_memory_alarm() -> Result<()> {
    let store = Store::in_directory()?;
    let node = Node::start(&store.backup())?;
    Publisher::connect(node.broker.address)?.publish("orders", 0..8, 2 << 20)?;
    let before = archived(&node.broker)?;
    let memory = "[memory]\nlimit_bytes = 536870912\nhigh_watermark = 0.01\n";
    let node = node.restart(&format!("{memory}{}", store.backup()))?;
    node.broker
        .wait_for_metric("rabbitmq_alarms_memory_used_watermark", |it| it == 1.0)?;
    let command = ["restore-queue", "orders", "--append"];
    assert_fails(
        restore(&node, &before, &command),
        "aborted to free its memory",
    );
    Ok(())
}

#[test]
fn running_broker_restores_any_past_time_after_its_last_record() -> Result<()> {
    let store = Store::in_directory()?;
    let node = Node::start(&store.backup())?;
    publish(&node.broker, 0..2)?;
    archived(&node.broker)?;
    let restore = |time: &str| node.run(&["restore-queue", "orders", "--append", "--time", time]);
    assert_fails(
        restore("2200-01-01T00:00:00Z"),
        "after the latest recovery point",
    );
    restore(&k8s_openapi::jiff::Timestamp::now().to_string())?;
    assert_eq!(take_messages(node.broker.address, "orders")?, [0, 1, 0, 1]);
    Ok(())
}

#[test]
fn restore_continues_only_with_the_same_messages_and_their_queue() -> Result<()> {
    let store = Store::in_directory()?;
    let node = Node::start(&store.backup())?;
    publish(&node.broker, 0..10)?;
    let before = archived(&node.broker)?;
    let resume = |total| {
        restore(
            &node,
            &before,
            &["restore-vhost", "/", "--skip", "4", "--total", total],
        )
    };
    assert_fails(resume("12"), "10 messages instead of 12");
    assert_eq!(resume("10")?["queues"][0]["restored"], 6);
    call(&node.broker, "DELETE", "/api/queues/%2F/orders", &json!({}))?;
    assert_fails(resume("10"), "was deleted or expired");
    Ok(())
}

/// Restores 10 messages of `invoices` and 3,000 of `orders`, and skips the first 20. Meanwhile, an application deletes this queue
/// and declares it again. Returns the report.
fn replace_during_a_restore(queue: &str) -> Result<Value> {
    const LIMIT: &str = "/api/vhost-limits/%2F/max-stored-bytes";
    let store = Store::in_directory()?;
    let node = Node::start(&store.backup())?;
    let broker = &node.broker;
    let mut publisher = Publisher::connect(broker.address)?;
    publisher.publish("invoices", 0..10, 200)?;
    publisher.publish("orders", 0..3_000, 200)?;
    let before = archived(broker)?;
    // The full virtual host pauses the restore.
    broker.put(LIMIT, &json!({"value": 1}))?;
    wait_until(HANG, || {
        Ok(broker.api("/api/vhosts/%2F")?["publishers_blocked"] == true)
    })?;
    let request = json!({"vhost": "/", "time": before["latest"], "skip": 20});
    call(broker, "POST", RESTORE, &request)?;
    wait_until(HANG, || Ok(broker.api(RESTORE)?["queues"] != json!([])))?;

    let path = format!("/api/queues/%2F/{queue}");
    call(broker, "DELETE", &path, &json!({}))?;
    broker.put(&path, &json!({"durable": true}))?;
    broker.put(LIMIT, &json!({"value": 1 << 30}))?;
    wait_until(HANG, || Ok(broker.api(RESTORE)?["state"] != "running"))?;
    broker.api(RESTORE)
}

#[test]
fn messages_of_a_queue_that_is_declared_again_do_not_count_as_handled() -> Result<()> {
    let report = replace_during_a_restore("orders")?;
    assert_eq!(report["state"], "failed", "{report}");
    assert_eq!(report["handled"], 10, "{report}");
    Ok(())
}

#[test]
fn restore_fails_if_an_earlier_queue_was_deleted_meanwhile() -> Result<()> {
    let report = replace_during_a_restore("invoices")?;
    let reason = report["reason"].as_str().unwrap_or_default();
    assert!(reason.contains("restored messages: 'invoices'"), "{report}");
    Ok(())
}

#[test]
fn deleted_exchanges_come_back_with_the_bindings_that_lead_to_the_queue() -> Result<()> {
    let store = Store::in_directory()?;
    let node = Node::start(&store.backup())?;
    let broker = &node.broker;
    publish(broker, 0..1)?;
    let exchanges = ["/api/exchanges/%2F/outer", "/api/exchanges/%2F/inner"];
    for path in exchanges {
        call(
            broker,
            "PUT",
            path,
            &json!({"type": "fanout", "durable": true}),
        )?;
    }
    for route in [
        "amq.direct/e/amq.fanout",
        "amq.fanout/e/outer",
        "outer/e/inner",
        "inner/e/outer",
        "inner/q/orders",
    ] {
        call(
            broker,
            "POST",
            &format!("/api/bindings/%2F/e/{route}"),
            &json!({}),
        )?;
    }
    let before = archived(broker)?;
    let others = [
        "/api/queues/%2F/orders",
        "/api/bindings/%2F/e/amq.direct/e/amq.fanout/~",
    ];
    for path in exchanges.into_iter().chain(others) {
        call(broker, "DELETE", path, &json!({}))?;
    }

    let report = restore(&node, &before, &["restore-queue", "orders"])?;
    let omitted = report["omitted_bindings"].as_array().context("a list")?;
    assert!(
        omitted.len() == 1 && omitted[0]["source"] == "amq.direct",
        "{report}"
    );
    publish_to(broker, "amq.fanout", "", &json!({}))?;
    let (messages, _) =
        Connection::with_channel(broker.address)?.declare_queue("orders", true, true)?;
    assert_eq!(messages, 2);
    Ok(())
}
