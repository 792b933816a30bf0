//! Fairness keys and delivery limits, as queue arguments and as policies.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use warren_amqp::{BasicProperties, Table, TableBuilder};
use warren_testkit::fixtures::broker;
use warren_testkit::{Broker, Connection, DataDirectory, HANG, Message, to_exchange, wait_until};

use crate::dead_letters::publish;

/// The name of the queue, and of the fanout exchange in front of it.
const JOBS: &str = "jobs";

/// Declares the queue and fills it with the given number of jobs for each tenant in turn. A job names its tenant in
/// the routing key and in the header `tenant`.
fn fill(
    broker: &Broker,
    backlog: &[(&str, u64)],
    arguments: impl FnOnce(&mut TableBuilder<'_>),
) -> Result<Connection> {
    let mut connection = Connection::with_channel(broker.address)?;
    connection.declare_queue_with(JOBS, arguments)?;
    connection.declare_fanout(JOBS, &[JOBS])?;
    connection.confirm_select()?;
    for &(tenant, count) in backlog {
        let headers = TableBuilder::build(|headers| {
            headers.put("tenant", tenant);
        });
        let properties = BasicProperties {
            delivery_mode: Some(2),
            headers: Some(Table::new(&headers)),
            ..BasicProperties::default()
        };
        for _ in 0..count {
            publish(&mut connection, to_exchange(JOBS, tenant), &properties)?;
        }
    }
    connection.wait_for_confirms(backlog.iter().map(|(_, count)| count).sum())?;
    Ok(connection)
}

/// Starts a worker with a prefetch count of 1, and returns it with its first job.
fn start_worker(broker: &Broker) -> Result<(Connection, Message)> {
    let mut worker = Connection::with_channel(broker.address)?;
    worker.consume(JOBS, false, 1)?;
    let job = worker.receive_message()?;
    Ok((worker, job))
}

/// Waits until the field at this JSON pointer of the queue's API object has the expected value.
fn wait_for_field(broker: &Broker, pointer: &str, expected: &Value) -> Result<()> {
    let mut queue = Value::Null;
    wait_until(HANG, || {
        queue = broker.api("/api/queues/%2F/jobs")?;
        Ok(queue.pointer(pointer) == Some(expected))
    })
    .with_context(|| format!("{pointer} is not {expected}: {queue}"))
}

#[test]
fn tenants_take_turns() -> Result<()> {
    let (_directory, broker) = broker()?;
    let mut worker = fill(&broker, &[("a", 5), ("b", 2), ("c", 1)], |arguments| {
        arguments.put("x-fairness-key", "header:tenant");
    })?;
    worker.consume(JOBS, false, 1)?;
    let mut order = String::new();
    for _ in 0..8 {
        let job = worker.receive_message()?;
        order += &job.routing_key;
        worker.ack(job.delivery_tag, false)?;
    }
    ensure!(order == "abcabaaa", "{order}");
    Ok(())
}

#[test]
fn policy_makes_an_existing_backlog_fair() -> Result<()> {
    let (_directory, broker) = broker()?;
    fill(&broker, &[("a", 5_000), ("b", 2)], |_| ())?;
    let (_slow_worker, slow_job) = start_worker(&broker)?;
    ensure!(slow_job.routing_key == "a");

    let policy = json!({"pattern": JOBS, "definition": {"fairness-key": "header:tenant"}});
    broker.put("/api/policies/%2F/fair", &policy)?;
    let busiest = json!([
        {"key": "a", "ready": 4_999, "unacked": 1, "limited_by": null},
        {"key": "b", "ready": 2, "unacked": 0, "limited_by": null},
    ]);
    wait_for_field(&broker, "/keys/busiest", &busiest)?;

    // The job from before the policy counts against its tenant, so the other tenant goes twice in a row.
    let (mut worker, job) = start_worker(&broker)?;
    ensure!(job.routing_key == "b");
    worker.ack(job.delivery_tag, false)?;
    ensure!(worker.receive_message()?.routing_key == "b");
    Ok(())
}

#[test]
fn max_unacked_applies_across_consumers() -> Result<()> {
    let (_directory, broker) = broker()?;
    let mut third = fill(&broker, &[("a", 5)], |arguments| {
        arguments.put("x-max-unacked", 2);
    })?;
    let (mut first, job) = start_worker(&broker)?;
    let _second = start_worker(&broker)?;
    ensure!(third.get_to_acknowledge(JOBS)?.is_none());
    wait_for_field(&broker, "/limited_by", &json!("max-unacked"))?;

    first.ack(job.delivery_tag, false)?;
    first.receive_message()?;
    ensure!(third.get_to_acknowledge(JOBS)?.is_none());

    // A worker that disconnects frees its slot too.
    third.consume(JOBS, false, 0)?;
    drop(first);
    ensure!(third.receive_message()?.redelivered);
    Ok(())
}

#[test]
fn key_at_its_max_unacked_does_not_hold_up_other_keys() -> Result<()> {
    let (_directory, broker) = broker()?;
    let mut worker = fill(&broker, &[("a", 5), ("b", 1)], |arguments| {
        arguments
            .put("x-queue-type", "quorum")
            .put("x-fairness-key", "routing-key")
            .put("x-max-unacked-per-key", 2);
    })?;
    worker.consume(JOBS, false, 0)?;
    for tenant in ["a", "b", "a"] {
        ensure!(worker.receive_message()?.routing_key == tenant);
    }
    wait_for_field(&broker, "/limited_by", &json!("max-unacked-per-key"))?;
    wait_for_field(&broker, "/keys/blocked", &json!(3))?;

    let mut publisher = Connection::with_channel(broker.address)?;
    publisher.publish(to_exchange(JOBS, "c"), true, b"job")?;
    ensure!(worker.receive_message()?.routing_key == "c");
    worker.ack(1, false)?;
    ensure!(worker.receive_message()?.routing_key == "a");
    Ok(())
}

#[test]
fn per_key_limit_without_a_key_is_refused_with_the_fix() -> Result<()> {
    let (_directory, broker) = broker()?;
    let declared = fill(&broker, &[], |arguments| {
        arguments.put("x-max-unacked-per-key", 2);
    });
    let policy = json!({"pattern": JOBS, "definition": {"max-unacked-per-key": 2}});
    let created = broker.put("/api/policies/%2F/limit", &policy);
    for (outcome, code) in [(declared.map(drop), "406"), (created, "400")] {
        let error = outcome.err().context("the limit is accepted")?.to_string();
        ensure!(
            error.contains(code) && error.contains("fairness-key"),
            "{error}"
        );
    }
    Ok(())
}

#[test]
fn tenant_behind_a_backlog_gets_the_next_free_worker_after_a_restart() -> Result<()> {
    // Small enough that the restart reads some keys from a checkpoint, and the rest from the log.
    const CONFIG: &str = "[log]\ncheckpoint_bytes = 1048576\n";
    let directory = DataDirectory::new()?;
    let broker = Broker::start_with_config(&directory, CONFIG)?;
    fill(&broker, &[("a", 20_000), ("b", 1)], |arguments| {
        arguments.put("x-fairness-key", "header:tenant");
    })?;
    let checkpoint = directory.path().join("log/checkpoint");
    wait_until(HANG, || Ok(checkpoint.exists()))?;
    broker.kill()?;

    let broker = Broker::start_with_config(&directory, CONFIG)?;
    let (_first_worker, first) = start_worker(&broker)?;
    let (_second_worker, second) = start_worker(&broker)?;
    ensure!([first.routing_key, second.routing_key] == ["a", "b"]);
    Ok(())
}
