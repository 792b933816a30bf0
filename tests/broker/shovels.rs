//! Shovels lose no message while their destination accepts none, or their source disconnects them.

use anyhow::{Context, Result, ensure};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use warren_testkit::{Broker, Connection, DataDirectory, HANG, request_as, to_queue, wait_until};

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

fn disconnect_consumer(source: &Broker) -> Result<()> {
    let name = &consumer(source, |_| true)?["channel_details"]["connection_name"];
    let name = utf8_percent_encode(name.as_str().context("a name")?, NON_ALPHANUMERIC);
    let path = format!("/api/connections/{name}");
    request_as("guest:guest", source.management, "DELETE", &path, None)?;
    Ok(())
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
    // RabbitMQ disconnects a consumer 30 seconds after it has stopped reading. Warren would wait for 30 minutes.
    source.wait_for_metric("warren_paged_bytes", |bytes| bytes > 0.0)?;
    disconnect_consumer(&source)?;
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
    disconnect_consumer(&source)?;
    consumer(&source, |consumer| {
        consumer["arguments"]["x-stream-offset"] == 10
    })?;
    publish(&source, 5, 1)?;
    wait_for_messages(&destination, 15)
}

#[test]
fn shovel_that_cannot_run_is_a_problem_of_the_node_until_it_is_deleted() -> Result<()> {
    let ((_from, source), (_to, destination)) = (broker()?, broker()?);
    let uri = format!("amqp://guest:wrong@{}", source.address);
    let shovel =
        json!({"src-uri": uri, "src-queue": "from", "dest-uri": "amqp://", "dest-queue": "to"});
    let path = "/api/parameters/shovel/%2F/test";
    destination.put(path, &json!({ "value": shovel }))?;
    let problems = || anyhow::Ok(destination.api("/api/warren/problems")?.to_string());
    wait_until(2 * HANG, || Ok(problems()?.contains("shovel_failed")))?;
    ensure!(!problems()?.contains(":wrong"), "{}", problems()?);
    request_as("guest:guest", destination.management, "DELETE", path, None)?;
    wait_until(HANG, || Ok(problems()? == "[]"))
}

#[test]
fn shovel_that_connects_and_fails_at_each_message_is_a_problem_until_it_runs() -> Result<()> {
    let (_directory, broker) = broker()?;
    broker.put("/api/queues/%2F/from", &json!({"durable": true}))?;
    publish(&broker, 1, 1)?;
    let shovel = json!({"src-uri": "amqp://", "src-queue": "from", "dest-uri": "amqp://", "dest-exchange": "absent"});
    broker.put(
        "/api/parameters/shovel/%2F/test",
        &json!({ "value": shovel }),
    )?;
    let problems = || anyhow::Ok(broker.api("/api/warren/problems")?.to_string());
    wait_until(2 * HANG, || Ok(problems()?.contains("shovel_failed")))?;
    broker.put("/api/exchanges/%2F/absent", &json!({"type": "fanout"}))?;
    wait_until(2 * HANG, || Ok(problems()? == "[]"))
}

#[test]
fn shovel_with_a_full_destination_is_a_problem_until_it_moves_a_message() -> Result<()> {
    let (_directory, broker) = broker()?;
    broker.put("/api/queues/%2F/from", &json!({"durable": true}))?;
    publish(&broker, 2, 1)?;
    let set_length = |length: u32| {
        let definition = json!({"max-length": length, "overflow": "reject-publish"});
        broker.put(
            "/api/policies/%2F/to",
            &json!({"pattern": "^to$", "definition": definition}),
        )
    };
    set_length(1)?;
    let shovel = json!({"src-uri": "amqp://", "src-queue": "from", "dest-uri": "amqp://", "dest-queue": "to"});
    broker.put(
        "/api/parameters/shovel/%2F/test",
        &json!({ "value": shovel }),
    )?;
    let problems = || anyhow::Ok(broker.api("/api/warren/problems")?.to_string());
    wait_until(2 * HANG, || Ok(problems()?.contains("its queue is full")))?;
    set_length(2)?;
    wait_until(2 * HANG, || Ok(problems()? == "[]"))
}

/// Starts two brokers. The source drops a message of its queue when a consumer returns it for the fourth time.
fn with_delivery_limit(messages: u64) -> Result<[(DataDirectory, Broker); 2]> {
    let source = broker()?;
    Connection::with_channel(source.1.address)?.declare_queue_with("from", |arguments| {
        arguments
            .put("x-queue-type", "quorum")
            .put("x-delivery-limit", 3);
    })?;
    publish(&source.1, messages, 10)?;
    Ok([source, broker()?])
}

#[test]
fn repeated_shovels_for_a_few_messages_do_not_use_up_the_delivery_limit() -> Result<()> {
    let [(_from, source), (_to, destination)] = with_delivery_limit(100)?;
    for run in 1..=10 {
        put_shovel(&source, &destination, json!({"src-delete-after": 10}))?;
        wait_until(HANG, || Ok(destination.api("/api/shovels")? == json!([])))?;
        wait_for_messages(&destination, run * 10)?;
    }
    Ok(())
}

#[test]
fn shovel_with_a_full_destination_stops_returning_its_messages() -> Result<()> {
    let [(_from, source), (_to, destination)] = with_delivery_limit(20)?;
    let set_limit = |limit: u64| {
        let definition = json!({"max-length": limit, "overflow": "reject-publish"});
        let policy = json!({"pattern": "^to$", "definition": definition});
        destination.put("/api/policies/%2F/full", &policy)
    };
    set_limit(0)?;
    put_shovel(&source, &destination, json!({}))?;
    let mut name = Value::Null;
    for _ in 0..2 {
        let connection = |consumer: &Value| consumer["channel_details"]["connection_name"].clone();
        name = connection(&consumer(&source, |consumer| connection(consumer) != name)?);
        wait_until(HANG, || {
            Ok(destination.api("/api/shovels")?[0]["pending"] == 20)
        })?;
        let encoded = utf8_percent_encode(name.as_str().context("a name")?, NON_ALPHANUMERIC);
        let path = format!("/api/connections/{encoded}");
        request_as("guest:guest", source.management, "DELETE", &path, None)?;
    }
    wait_until(HANG, || Ok(source.api("/api/consumers")? == json!([])))?;
    // The shovel has kept its messages, and the source delivers them once more.
    set_limit(100)?;
    wait_for_messages(&destination, 40)
}

/// Returns a source with 20 small and 2 large messages that must not return, and a destination that refuses the large ones.
fn brokers_with_large_messages() -> Result<[(DataDirectory, Broker); 2]> {
    let (from, source) = broker()?;
    let arguments = json!({"x-queue-type": "quorum", "x-delivery-limit": 0});
    source.put(
        "/api/queues/%2F/from",
        &json!({"durable": true, "arguments": arguments}),
    )?;
    publish(&source, 2, 60_000)?;
    publish(&source, 20, 1)?;
    let to = DataDirectory::new()?;
    let destination = Broker::start_with_config(&to, "max_message_bytes = 1000")?;
    Ok([(from, source), (to, destination)])
}

#[test]
fn shovel_quarantines_refused_messages_and_moves_the_others() -> Result<()> {
    let [(_from, source), (_to, destination)] = brokers_with_large_messages()?;
    put_shovel(&source, &destination, json!({}))?;
    wait_for_messages(&destination, 20)?;
    assert_eq!(
        source.api("/api/queues/%2F/from.quarantine")?["message_bytes"],
        120_000
    );
    assert_eq!(
        destination.api("/api/shovels")?[0]["quarantined"]["messages"],
        2
    );
    wait_until(HANG, || {
        Ok(source.api("/api/queues/%2F/from")?["messages"] == 0)
    })?;
    wait_until(HANG, || {
        Ok(destination
            .api("/api/warren/problems")?
            .to_string()
            .contains("from.quarantine"))
    })
}

#[test]
fn move_fails_for_refused_messages_after_it_has_moved_the_others() -> Result<()> {
    let [(_from, source), (_to, destination)] = brokers_with_large_messages()?;
    let to = format!("--to=amqp://{}", destination.address);
    let url = format!("--url=http://{}", source.management);
    let output = Broker::command(&["move", "from", "to", &to, &url])?.output()?;
    let error = String::from_utf8(output.stderr)?;
    ensure!(
        !output.status.success() && error.contains("'from.quarantine' has 2"),
        "{error}"
    );
    wait_for_messages(&destination, 20)
}

#[test]
fn repeated_move_replaces_the_failed_shovel_of_an_interrupted_one() -> Result<()> {
    let [(_from, source), (_to, destination)] = with_delivery_limit(20)?;
    let limit = "/api/vhost-limits/%2F/max-connections";
    destination.put(limit, &json!({"value": 0}))?;
    let to = format!("--to=amqp://{}", destination.address);
    let url = format!("--url=http://{}", source.management);
    let mut command = Broker::command(&["move", "from", "to", &to, &url])?;
    destination.freeze()?;
    let mut interrupted = command.spawn()?;
    wait_until(HANG, || Ok(source.api("/api/shovels")? != json!([])))?;
    interrupted.kill()?;
    interrupted.wait()?;
    destination.resume()?;
    wait_until(HANG, || {
        Ok(source.api("/api/shovels")?[0]["state"] == "terminated")
    })?;
    destination.put(limit, &json!({"value": -1}))?;
    let output = command.output()?;
    ensure!(output.status.success(), "{output:?}");
    ensure!(String::from_utf8(output.stderr)?.contains("an earlier move of 'from' did not finish"));
    wait_for_messages(&destination, 20)
}

#[test]
fn end_of_a_shovel_is_no_failed_delivery_in_its_own_broker() -> Result<()> {
    let (directory, mut broker) = broker()?;
    let source = json!({"x-queue-type": "quorum", "x-delivery-limit": 0});
    let destination = json!({"x-max-length": 0, "x-overflow": "reject-publish"});
    for (name, arguments) in [("from", source), ("to", destination)] {
        let queue = json!({"durable": true, "arguments": arguments});
        broker.put(&format!("/api/queues/%2F/{name}"), &queue)?;
    }
    publish(&broker, 5, 1)?;
    let url = format!("--url=http://{}", broker.management);
    let moved = Broker::command(&["move", "from", "to", "--all", &url])?.output()?;
    ensure!(!moved.status.success(), "{moved:?}");
    let wait_for_all = |broker: &Broker, state: &str| {
        wait_until(HANG, || Ok(broker.api("/api/queues/%2F/from")?[state] == 5))
    };
    wait_for_all(&broker, "messages_ready").context("after a move")?;

    let shovel = json!({"src-uri": "amqp://", "src-queue": "from", "dest-uri": "amqp://", "dest-queue": "to"});
    let path = "/api/parameters/shovel/%2F/test";
    broker.put(path, &json!({ "value": shovel }))?;
    wait_for_all(&broker, "messages_unacknowledged")?;
    broker.stop()?;
    broker = Broker::start(&directory)?;
    wait_for_all(&broker, "messages_unacknowledged").context("after a stop")?;
    broker.kill()?;
    broker = Broker::start(&directory)?;
    wait_for_all(&broker, "messages_unacknowledged").context("after a kill")?;
    request_as("guest:guest", broker.management, "DELETE", path, None)?;
    wait_for_all(&broker, "messages_ready").context("after a deletion")
}

#[test]
fn problem_counts_the_further_shovels_that_fail() -> Result<()> {
    let (_directory, broker) = broker()?;
    let shovel = json!({"src-uri": "amqp://", "src-queue": "absent", "src-predeclared": true, "dest-uri": "amqp://", "dest-queue": "to"});
    for name in ["one", "two"] {
        let path = format!("/api/parameters/shovel/%2F/{name}");
        broker.put(&path, &json!({ "value": shovel }))?;
    }
    wait_until(2 * HANG, || {
        let problems = broker.api("/api/warren/problems")?.to_string();
        Ok(problems.contains("Other failing shovels: 1."))
    })
}

#[test]
fn shovel_for_the_queue_length_ends_when_others_have_taken_its_messages() -> Result<()> {
    let (_directory, broker) = broker()?;
    broker.put("/api/queues/%2F/from", &json!({"durable": true}))?;
    broker.put("/api/queues/%2F/to", &json!({"durable": true}))?;
    let policy =
        json!({"pattern": "^to$", "definition": {"max-length": 0, "overflow": "reject-publish"}});
    broker.put("/api/policies/%2F/full", &policy)?;
    publish(&broker, 5, 1)?;
    let settings = json!({"src-delete-after": "queue-length", "src-prefetch-count": 1});
    put_shovel(&broker, &broker, settings)?;
    wait_until(HANG, || {
        Ok(broker.api("/api/queues/%2F/from")?["messages_ready"] == 4)
    })?;
    for path in ["/api/queues/%2F/from/contents", "/api/policies/%2F/full"] {
        request_as("guest:guest", broker.management, "DELETE", path, None)?;
    }
    wait_until(HANG, || Ok(broker.api("/api/shovels")? == json!([])))?;
    wait_for_messages(&broker, 1)
}
