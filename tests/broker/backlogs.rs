//! A backlog under a later policy, and messages that are neither ready nor unacknowledged.

use anyhow::{Context, Result, ensure};
use serde_json::json;
use warren_amqp::{BasicProperties, Table, TableBuilder, ToClient};
use warren_testkit::{Broker, Connection, DataDirectory, HANG, to_queue, wait_until};

use crate::dead_letters::{confirmed, publish};

fn confirming(broker: &Broker) -> Result<Connection> {
    let mut connection = Connection::with_channel(broker.address)?;
    connection.confirm_select()?;
    Ok(connection)
}

#[test]
fn later_byte_limit_keeps_a_backlog_whose_bodies_fit() -> Result<()> {
    const QUEUES: [&str; 2] = ["classic", "quorum"];
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let mut connection = confirming(&broker)?;
    let headers = TableBuilder::build(|table| {
        table.put("context", "h".repeat(600).as_str());
    });
    let properties = BasicProperties {
        delivery_mode: Some(2),
        headers: Some(Table::new(&headers)),
        ..BasicProperties::default()
    };
    for queue in QUEUES {
        connection.declare_queue_with(queue, |arguments| {
            arguments.put("x-queue-type", queue);
        })?;
    }
    for queue in QUEUES {
        for _ in 0..500 {
            publish(&mut connection, to_queue(queue), &properties)?;
        }
    }
    connection.wait_for_confirms(1_000)?;
    // Each body has 4 bytes.
    let policy = json!({"pattern": "", "definition": {"max-length-bytes": 2_004}});
    broker.put("/api/policies/%2F/limit", &policy)?;
    for queue in QUEUES {
        publish(&mut connection, to_queue(queue), &properties)?;
        confirmed(&mut connection)?;
    }
    drop(connection);
    broker.stop()?;
    let broker = Broker::start(&directory)?;
    for queue in QUEUES {
        let shown = broker.api(&format!("/api/queues/%2F/{queue}"))?;
        ensure!(
            shown["messages"] == 501 && shown["message_bytes"] == 2_004,
            "{shown}"
        );
    }
    Ok(())
}

#[test]
fn dead_letters_without_a_binding_are_counted_diagnosed_and_not_purged() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let mut connection = confirming(&broker)?;
    connection.declare_queue_with("orders", |arguments| {
        arguments
            .put("x-queue-type", "quorum")
            .put("x-max-length", 50)
            .put("x-overflow", "reject-publish")
            .put("x-dead-letter-exchange", "amq.direct")
            .put("x-dead-letter-strategy", "at-least-once");
    })?;
    let expiring = BasicProperties {
        expiration: Some("0"),
        ..BasicProperties::default()
    };
    for _ in 0..50 {
        publish(&mut connection, to_queue("orders"), &expiring)?;
    }
    connection.wait_for_confirms(50)?;
    wait_until(HANG, || {
        let queue = &broker.api("/api/warren/queues")?["items"][0];
        Ok(queue["diagnosis"]["condition"] == "undeliverable_dead_letters")
    })?;
    let queue = broker.api("/api/queues/%2F/orders")?;
    ensure!(
        queue["messages"] == 50 && queue["messages_dlx"] == 50 && queue["messages_ready"] == 0,
        "{queue}"
    );
    ensure!(broker.api("/api/overview")?["queue_totals"]["messages"] == 50);
    broker.wait_for_metric("rabbitmq_queue_messages", |count| count == 50.0)?;
    let warning = || anyhow::Ok(broker.api("/api/vhosts/%2F")?["warnings"][0].clone());
    wait_until(HANG, || {
        let warning = warning()?;
        Ok(warning["kind"] == "undeliverable_dead_letters" && warning["queue"] == "orders")
    })?;
    let metric = r#"warren_vhost_queues_with_undeliverable_dead_letters{vhost="/"} 1"#;
    wait_until(HANG, || Ok(broker.http("/metrics")?.1.contains(metric)))?;
    connection.publish(to_queue("orders"), true, b"more")?;
    connection.expect(1, |method| matches!(method, ToClient::BasicNack(_)))?;

    ensure!(connection.purge_queue("orders")? == 0);
    connection.declare_queue("dead", true, false)?;
    let binding = Some(&serde_json::json!({"routing_key": "orders"}));
    let path = "/api/bindings/%2F/e/amq.direct/q/dead";
    warren_testkit::request_as("guest:guest", broker.management, "POST", path, binding)?;
    wait_until(HANG, || {
        Ok(connection.declare_queue("dead", true, true)?.0 == 50)
    })?;
    wait_until(HANG, || Ok(warning()?.is_null()))?;
    connection.publish(to_queue("orders"), true, b"more")?;
    confirmed(&mut connection)
}

#[test]
fn messages_in_a_retry_delay_are_counted_and_purged() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let mut connection = confirming(&broker)?;
    connection.declare_queue_with("retries", |arguments| {
        arguments
            .put("x-queue-type", "quorum")
            .put("x-delayed-retry-type", "all")
            .put("x-delayed-retry-min", 3_600_000);
    })?;
    connection.publish(to_queue("retries"), true, b"job")?;
    confirmed(&mut connection)?;
    let job = connection.get_to_acknowledge("retries")?;
    connection.requeue(job.context("the job is ready")?.delivery_tag, false)?;
    wait_until(HANG, || {
        let queue = broker.api("/api/queues/%2F/retries")?;
        Ok(queue["messages_delayed"] == 1 && queue["messages"] == 1)
    })?;
    ensure!(connection.purge_queue("retries")? == 1);
    ensure!(broker.api("/api/queues/%2F/retries")?["messages"] == 0);
    Ok(())
}

#[test]
fn graceful_shutdown_writes_a_checkpoint_only_if_it_shortens_the_restart() -> Result<()> {
    for (mebibytes, has_checkpoint) in [(1, false), (8, true)] {
        let directory = DataDirectory::new()?;
        let config = "[log]\ncheckpoint_bytes = 67108864";
        let broker = Broker::start_with_config(&directory, config)?;
        let mut connection = confirming(&broker)?;
        connection.declare_queue("jobs", true, false)?;
        let message = |_| (to_queue("jobs"), true, vec![0; 1 << 20]);
        connection.publish_all((0..mebibytes).map(message))?;
        connection.wait_for_confirms(mebibytes)?;
        drop(connection);
        broker.stop()?;
        let checkpoint = directory.path().join("log/checkpoint");
        ensure!(checkpoint.exists() == has_checkpoint, "{mebibytes} MiB");

        let broker = Broker::start_with_config(&directory, config)?;
        ensure!(broker.api("/api/queues/%2F/jobs")?["messages"] == mebibytes);
    }
    Ok(())
}
