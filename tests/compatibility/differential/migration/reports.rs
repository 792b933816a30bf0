//! The status reports messages that RabbitMQ itself loses or reorders during a migration.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use warren_testkit::{Broker, Connection, DataDirectory, HANG, wait_until};

use super::steps::{
    Addresses, MIGRATION, check_backlog, fill_queue, hold_cutover, publish_numbers,
    release_cutover, step, wait_for,
};
use super::{addresses, with_each_rabbitmq, with_each_source};

/// Declares the queue `jobs` with 20 persistent messages, and 3 transient ones behind them.
fn fill_jobs(broker: Addresses) -> Result<()> {
    broker.put("queues/%2F/jobs", json!({"durable": true}))?;
    publish_numbers(broker.amqp, "jobs", 0..20, 10)?;
    (0..3).try_for_each(|_| broker.publish("amq.default", "jobs", json!({})))
}

fn check_transient_jobs_are_lost(status: &Value) -> Result<()> {
    let losses = status["losses"].to_string();
    ensure!(
        losses.contains("at least 3 messages of 'jobs' in '/'"),
        "{status}"
    );
    Ok(())
}

#[test]
fn transient_messages_that_a_restart_deletes_during_a_cutover_are_a_loss() -> Result<()> {
    with_each_rabbitmq(|mut server| {
        let old = addresses(&server)?;
        let directory = DataDirectory::new()?;
        let new = Broker::start(&directory)?;
        fill_jobs(old)?;
        old.prepare(&new)?;
        hold_cutover(&new)?;
        server.kill_and_restart()?;
        release_cutover(&new)?;
        check_transient_jobs_are_lost(&wait_for(&new, |status| status["complete"] == true)?)
    })
}

#[test]
fn quorum_queue_with_messages_that_have_returned_twice_gets_a_warning() -> Result<()> {
    with_each_source(|old| {
        for (queue, windows) in [("once", &[6][..]), ("twice", &[6, 2])] {
            fill_queue(
                old.amqp,
                queue,
                ("quorum", "x-delivery-limit", 20),
                (10, 10),
            )?;
            for window in windows {
                take_and_return(old, queue, *window)?;
            }
        }
        let directory = DataDirectory::new()?;
        let new = Broker::start(&directory)?;
        old.prepare(&new)?;
        step(&new, "cutover")?;
        let warnings = new.api(MIGRATION)?["warnings"].to_string();
        ensure!(warnings.matches("out of order").count() == 1, "{warnings}");
        check_backlog(&new, "once", 10, "")?;
        check_backlog(&new, "twice", 10, &warnings)
    })
}

/// Closes a consumer that holds messages, as a mover does when it fails.
fn take_and_return(broker: Addresses, queue: &str, messages: u16) -> Result<()> {
    let mut client = Connection::with_channel(broker.amqp)?;
    let before = client.declare_queue(queue, true, true)?;
    let mut consumer = Connection::with_channel(broker.amqp)?;
    consumer.consume(queue, false, messages)?;
    for _ in 0..messages {
        consumer.receive_message()?;
    }
    consumer.close()?;
    wait_until(HANG, || {
        Ok(client.declare_queue(queue, true, true)? == before)
    })
}
