//! Write errors and stalls of the disk.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::{Context, Result, ensure};
use warren_testkit::sample::sample_size;
use warren_testkit::{Broker, Connection, DataDirectory, HANG, Settings, to_queue};

use crate::shared_state::{Outgoing, STOP, SharedState, in_thread, join};

const QUEUE: &str = "q";
const PUBLISHERS: u64 = 2;

fn outgoing(_number: u64) -> Outgoing {
    Outgoing {
        exchange: "",
        routing_key: QUEUE,
        queues: &[QUEUE],
        persistent: true,
    }
}

#[test]
fn failed_write_ends_the_process_and_loses_no_confirmed_message() -> Result<()> {
    let settings = Settings {
        takes_file_limit: true,
        ..Settings::default()
    };
    let directory = DataDirectory::new()?;
    let shared = Arc::new(SharedState::default());
    let mut broker = Broker::start_with(&directory, settings)?;
    Connection::with_channel(broker.address)?.declare_queue(QUEUE, true, false)?;
    shared.broker_runs(broker.address);
    let publishers = (0..PUBLISHERS).map(|publisher| {
        in_thread(&shared, move |shared| {
            shared.publish_until_stopped(publisher, outgoing)
        })
    });
    let publishers: Vec<_> = publishers.collect();
    let consumer = in_thread(&shared, consume_until_stopped);
    let rounds = sample_size(3, 10);
    for round in 1..=rounds {
        shared.wait_for_confirms(200 * round)?;
        shared.broker_ends();
        broker.limit_file_size(0)?;
        let (status, log) = broker.wait_for_exit_and_log()?;
        ensure!(!status.success(), "the broker exited with 0");
        ensure!(
            log.contains(
                "cannot write the message log; ending the process to avoid confirming unwritten messages"
            ),
            "{log}"
        );
        ensure!(
            log.contains("File too large"),
            "the reason is missing: {log}"
        );
        broker = Broker::start_with(&directory, settings)?;
        shared.broker_runs(broker.address);
    }
    shared.publishers_stop.store(true, Ordering::Relaxed);
    join(publishers)?;
    stop_consumer(&shared, &broker)?;
    join(vec![consumer])?;
    let verdict = shared.history().verdict();
    println!(
        "{rounds} failed disks; {} confirmed, {} redelivered",
        verdict.confirmed, verdict.redeliveries
    );
    ensure!(verdict.is_good(), "{verdict:?}");
    Ok(())
}

fn consume_until_stopped(shared: &SharedState) -> Result<()> {
    shared.work_until(SharedState::consumers_stopped, |connection| {
        connection.consume(QUEUE, false, 100)?;
        loop {
            let message = connection.receive_message()?;
            if message.body == STOP {
                return connection
                    .ack(message.delivery_tag, true)
                    .context("acknowledge");
            }
            shared.delivered(QUEUE, &message)?;
            if message.delivery_tag.is_multiple_of(50) {
                connection.ack(message.delivery_tag, true)?;
            }
        }
    })
}

/// Stops the consumer after it has received every confirmed message.
fn stop_consumer(shared: &SharedState, broker: &Broker) -> Result<()> {
    shared.wait_for_deliveries()?;
    shared.consumers_stop.store(true, Ordering::Relaxed);
    Connection::with_channel(broker.address)?
        .publish(to_queue(QUEUE), true, STOP)
        .context("publish")
}

#[test]
fn purge_without_a_sync_has_an_unknown_outcome() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let mut client = Connection::with_channel(broker.address)?;
    client.declare_queue(QUEUE, true, false)?;
    client.confirm_select()?;
    client.publish(to_queue(QUEUE), true, b"order")?;
    client.wait_for_confirms(1)?;
    let _stall = broker.delay_syncs(2 * HANG)?;
    // The broker's own timeout is shorter.
    let output = Broker::command(&["purge", QUEUE, "--yes", "--timeout=120", "--data-dir"])?
        .arg(directory.path())
        .output()?;
    let errors = String::from_utf8(output.stderr)?;
    ensure!(
        output.status.code() == Some(7) && errors.contains("may or may not have taken effect"),
        "{errors}"
    );
    Ok(())
}

#[test]
fn broker_is_unhealthy_while_its_disk_stalls_and_stops_cleanly_afterwards() -> Result<()> {
    const STALLED: &str = r#"warren_problem{kind="disk_stalled"}"#;
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let check = |command| -> Result<_> {
        let mut command = Broker::command(&[command, "--data-dir"])?;
        Ok(command.arg(directory.path()).output()?)
    };
    let mut client = Connection::with_channel(broker.address)?;
    client.declare_queue(QUEUE, true, false)?;
    client.confirm_select()?;
    let stall = broker.delay_syncs(2 * HANG)?;
    client.publish(to_queue(QUEUE), true, b"order")?;
    broker.wait_for_metric(STALLED, |value| value > 0.0)?;
    let (status, reason) = broker.http("/readyz")?;
    ensure!(
        status.contains("503") && reason.contains("disk"),
        "{reason}"
    );
    ensure!(!check("health")?.status.success());
    let report = String::from_utf8(check("doctor")?.stdout)?;
    ensure!(report.matches("is not responding").count() == 1, "{report}");
    drop(stall);
    client.wait_for_confirms(1)?;
    broker.wait_for_metric(STALLED, |value| value == 0.0)?;
    ensure!(broker.http("/readyz")?.0.contains("200"));
    ensure!(check("health")?.status.success());
    drop(client);
    broker.stop()?;
    Ok(())
}
