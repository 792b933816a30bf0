//! Shovels lose no message while their destination accepts none, or their source disconnects them.

use anyhow::{Context, Result, ensure};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use warren_tests::harness::{Broker, Connection, HANG, request_as, to_queue, wait_until};

use super::broker;

/// Creates a shovel from the queue `from` of `source` to the queue `to` of `destination`, with further settings.
fn put_shovel(source: &Broker, destination: &Broker, mut settings: Value) -> Result<()> {
    settings["src-uri"] = format!("amqp://{}", source.address).into();
    (settings["src-queue"], settings["dest-queue"]) = ("from".into(), "to".into());
    (settings["dest-uri"], settings["reconnect-delay"]) = ("amqp://".into(), 1.into());
    destination.put(
        "/api/parameters/shovel/%2F/test",
        &json!({ "value": settings }),
    )
}

fn publish(broker: &Broker, count: u64, size: usize) -> Result<()> {
    let mut connection = Connection::with_channel(broker.address)?;
    connection.confirm_select()?;
    connection.publish_all((0..count).map(|_| (to_queue("from"), true, vec![0; size])))?;
    connection.wait_for_confirms(count)?;
    connection.close()
}

fn wait_for_messages(broker: &Broker, count: u64) -> Result<()> {
    let mut queue = Value::Null;
    wait_until(HANG, || {
        queue = broker.api("/api/queues/%2F/to")?;
        Ok(queue["messages"] == count)
    })
    .with_context(|| format!("{} messages instead of {count}", queue["messages"]))
}

/// Waits for the shovel's consumer at the source, until `is_it` accepts it.
fn consumer(source: &Broker, is_it: impl Fn(&Value) -> bool) -> Result<Value> {
    let mut consumer = Value::Null;
    wait_until(HANG, || {
        consumer = source.api("/api/consumers")?[0].clone();
        Ok(!consumer.is_null() && is_it(&consumer))
    })?;
    Ok(consumer)
}

#[test]
fn shovel_that_was_disconnected_for_not_reading_takes_only_what_it_can_read() -> Result<()> {
    let ((_from, source), (_to, destination)) = (broker()?, broker()?);
    let mut connection = Connection::with_channel(source.address)?;
    connection.declare_queue_with("from", |arguments| {
        arguments
            .put("x-queue-type", "quorum")
            .put("x-delivery-limit", 1);
    })?;
    publish(&source, 500, 64 << 10)?;
    let limit = "/api/vhost-limits/%2F/max-stored-bytes";
    destination.put(limit, &json!({"value": 0}))?;
    put_shovel(&source, &destination, json!({}))?;
    let second = consumer(&source, |consumer| consumer["prefetch_count"] != 1_000)?;
    ensure!(second["prefetch_count"] == 31, "{second}");
    // The shovel has read all deliveries, so the source has no reason to disconnect it again.
    wait_until(HANG, || {
        Ok(destination.api("/api/shovels")?[0]["pending"] == 31)
    })?;
    // The first connection to the destination has ended with its unread publishes.
    wait_until(HANG, || {
        let connections = destination.api("/api/connections")?;
        Ok(connections.as_array().map(Vec::len) == Some(1))
    })?;
    destination.put(limit, &json!({"value": -1}))?;
    wait_for_messages(&destination, 500)
}

#[test]
fn shovel_continues_a_stream_behind_its_last_message() -> Result<()> {
    let ((_from, source), (_to, destination)) = (broker()?, broker()?);
    let mut connection = Connection::with_channel(source.address)?;
    connection.declare_queue_with("from", |arguments| {
        arguments.put("x-queue-type", "stream");
    })?;
    publish(&source, 10, 1)?;
    let first = json!({"src-consumer-args": {"x-stream-offset": "first"}});
    put_shovel(&source, &destination, first)?;
    wait_until(HANG, || {
        let shovel = &destination.api("/api/shovels")?[0];
        Ok(shovel["forwarded"] == 10 && shovel["pending"] == 0)
    })?;
    let name = &consumer(&source, |_| true)?["channel_details"]["connection_name"];
    let name = utf8_percent_encode(name.as_str().context("a name")?, NON_ALPHANUMERIC);
    let path = format!("/api/connections/{name}");
    request_as("guest:guest", source.management, "DELETE", &path, None)?;
    consumer(&source, |consumer| {
        consumer["arguments"]["x-stream-offset"] == 10
    })?;
    publish(&source, 5, 1)?;
    wait_for_messages(&destination, 15)
}
