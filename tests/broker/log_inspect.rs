//! `warren log inspect` with logs of stopped, killed and running brokers, and with corrupt
//! logs.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use warren_storage::{FileDisk, quarantine_log};
use warren_testkit::{Broker, Connection, DataDirectory, HANG, Settings, to_queue, wait_until};

use super::cli::{CommandOutput, run};

const BODY: &[u8] = b"canary-body-77";

/// Inspects the log in the directory. Returns the output and its JSON.
fn inspect(directory: &DataDirectory) -> Result<(CommandOutput, Value)> {
    let path = directory.path().display().to_string();
    let arguments = ["log", "inspect", "--data-dir", &path, "--format", "json"];
    let result = run(&arguments, &[])?;
    let json = serde_json::from_str(&result.output)
        .with_context(|| format!("{}\n{}", result.output, result.errors))?;
    Ok((result, json))
}

/// Publishes `messages` persistent messages to the durable queue `orders` and waits for their
/// confirms.
fn publish_orders(broker: &Broker, messages: u64) -> Result<Connection> {
    let mut connection = Connection::with_channel(broker.address)?;
    connection.declare_queue("orders", true, false)?;
    connection.confirm_select()?;
    for _ in 0..messages {
        connection.publish(to_queue("orders"), true, BODY)?;
    }
    connection.wait_for_confirms(messages)?;
    Ok(connection)
}

fn directory_with_orders(messages: u64) -> Result<DataDirectory> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    publish_orders(&broker, messages)?;
    broker.stop()?;
    Ok(directory)
}

/// Names and contents of the log's files.
fn files(directory: &DataDirectory) -> Result<Vec<(String, Vec<u8>)>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory.path().join("log"))? {
        let path = entry?.path();
        files.push((path.display().to_string(), fs::read(&path)?));
    }
    files.sort();
    Ok(files)
}

#[test]
fn log_of_a_stopped_node_is_sound_and_stays_unchanged() -> Result<()> {
    let directory = directory_with_orders(5)?;
    let before = files(&directory)?;
    let (result, json) = inspect(&directory)?;
    ensure!(
        result.code == Some(0) && json["log"]["sound"] == true,
        "{} {}",
        result.output,
        result.errors
    );
    let end = &json["log"]["tail"];
    ensure!(
        json["apiVersion"] == "warren/v1" && end["torn_records"] == 0,
        "{json:#}"
    );
    let path = directory.path().display().to_string();
    let text = run(&["log", "inspect", "--data-dir", &path], &[])?;
    let last = format!(
        "wal-00000000 at {}, after record {} of term {}\ncorruption none\n",
        end["offset"], end["index"], end["term"]
    );
    ensure!(
        text.code == Some(0) && text.output.ends_with(&last),
        "{}",
        text.output
    );
    ensure!(
        files(&directory)? == before,
        "the inspection changed the log"
    );
    Ok(())
}

#[test]
fn single_broker_does_not_start_empty_after_the_loss_of_its_log() -> Result<()> {
    let directory = directory_with_orders(5)?;
    let log = directory.path().join("log");
    let elsewhere = directory.path().join("elsewhere");
    let check_refusal = || {
        let error = Broker::start(&directory).err().context("it has started")?;
        ensure!(
            format!("{error:#}").contains("log is missing or empty"),
            "{error:#}"
        );
        Ok(())
    };
    fs::rename(&log, &elsewhere)?;
    check_refusal()?;
    fs::create_dir(&log)?;
    check_refusal()?;
    fs::rename(&elsewhere, &log)?;
    let broker = Broker::start(&directory)?;
    assert_eq!(broker.api("/api/queues/%2F/orders")?["messages"], 5);
    Ok(())
}

#[test]
fn log_of_a_running_node_can_be_inspected() -> Result<()> {
    let directory = DataDirectory::new()?;
    let settings = Settings {
        config: "[log]\nsegment_bytes = 65536\ncheckpoint_bytes = 65536\n",
        ..Settings::default()
    };
    let broker = Broker::start_with(&directory, settings)?;
    let mut connection = publish_orders(&broker, 1)?;
    let sender = connection.sender()?;
    let publisher = std::thread::spawn(move || -> Result<()> {
        let mut sender = sender;
        for _ in 0..4_000 {
            sender.publish(to_queue("orders"), true, &[7; 500])?;
        }
        Ok(())
    });
    for _ in 0..5 {
        let (result, json) = inspect(&directory)?;
        ensure!(
            result.code == Some(0) && json["log"]["sound"] == true,
            "{:#} {}",
            json["log"],
            result.errors
        );
    }
    publisher
        .join()
        .map_err(|_| anyhow::anyhow!("the publisher panicked"))??;
    connection.wait_for_confirms_after(1, 4_001)?;
    broker.kill()?;
    let (result, _) = inspect(&directory)?;
    ensure!(result.code == Some(0), "{}", result.errors);
    Broker::start_with(&directory, settings)?;
    Ok(())
}

#[test]
fn unfinished_write_of_a_killed_node_is_no_corruption() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start_with_config(&directory, "[log]\nsegment_bytes = 1048576\n")?;
    let mut connection = publish_orders(&broker, 3)?;
    // Only the log itself may grow when the limit of the file size applies.
    let mut end = 0;
    wait_until(HANG, || {
        end = inspect(&directory)?.1["log"]["tail"]["offset"]
            .as_u64()
            .context("the end")?;
        let mut files = fs::read_dir(directory.path().join("log"))?.flatten();
        Ok(files.any(|file| file.file_name().as_encoded_bytes().starts_with(b"spare-")))
    })?;
    broker.limit_file_size(end + 8_192)?;
    // The signal for exceeding the limit kills the broker.
    connection.publish(to_queue("orders"), true, &[7; 60_000])?;
    broker.wait()?;
    let (result, json) = inspect(&directory)?;
    ensure!(result.code == Some(0), "{}", result.errors);
    ensure!(
        json["log"]["tail"]["torn_records"] == 1 && json["log"]["sound"] == true,
        "{:#}",
        json["log"]["tail"]
    );
    Ok(())
}

/// Flips a bit of a file.
fn flip(file: &Path, offset: u64) -> Result<()> {
    let mut bytes = fs::read(file)?;
    bytes[usize::try_from(offset)?] ^= 1;
    Ok(fs::write(file, bytes)?)
}

#[test]
fn flipped_bit_is_reported_and_costs_one_message() -> Result<()> {
    let directory = directory_with_orders(5)?;
    let log = directory.path().join("log/wal-00000000");
    let bytes = fs::read(&log)?;
    let mut places = bytes.windows(BODY.len());
    let body = places.position(|bytes| bytes == BODY).context("a body")? as u64;
    flip(&log, body)?;
    let (result, json) = inspect(&directory)?;
    ensure!(
        result.code == Some(1) && json["log"]["sound"] == false && json["log"]["fault_count"] == 1,
        "{:?} {}",
        result.code,
        result.output
    );
    let fault = &json["log"]["faults"][0];
    let offset = fault["offset"].as_u64().context("a place")?;
    ensure!(
        fault["file"] == "wal-00000000" && (body - 500..body).contains(&offset),
        "{fault} for a body at {body}"
    );
    ensure!(
        result
            .errors
            .starts_with("error: the message log is corrupt: ")
            && result.errors.contains("\nhint: "),
        "{}",
        result.errors
    );
    let broker = Broker::start(&directory)?;
    let mut connection = Connection::with_channel(broker.address)?;
    let mut received = 0;
    while let Some(message) = connection.get_to_acknowledge("orders")? {
        ensure!(message.body == BODY, "a changed message was delivered");
        received += 1;
    }
    ensure!(received == 4, "{received} of 5 messages");
    broker.wait_for_metric("warren_log_lost_parts_total", |value| value == 1.0)?;
    Ok(())
}

#[test]
fn corrupt_checkpoint_is_reported() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start_with_config(
        &directory,
        "[log]\nsegment_bytes = 65536\ncheckpoint_bytes = 4096\n",
    )?;
    let _connection = publish_orders(&broker, 200)?;
    let checkpoint = directory.path().join("log/checkpoint");
    wait_until(HANG, || Ok(checkpoint.exists()))?;
    broker.kill()?;
    ensure!(
        inspect(&directory)?.0.code == Some(0),
        "the log is corrupt too early"
    );
    let len = fs::metadata(&checkpoint)?.len();
    flip(&checkpoint, len / 2)?;
    let (result, json) = inspect(&directory)?;
    ensure!(
        result.code == Some(1) && json["log"]["faults"][0]["file"] == "checkpoint",
        "{json:#}"
    );
    Ok(())
}

#[test]
fn messages_that_were_quarantined_are_listed_and_exported() -> Result<()> {
    let directory = directory_with_orders(5)?;
    let name = quarantine_log(&FileDisk::open(directory.path().join("log"))?)?.context("a log")?;
    let (_, json) = inspect(&directory)?;
    ensure!(json["log"]["quarantined"][0] == name, "{json:#}");
    let path = directory.path().display().to_string();
    let exported = run(&["log", "export", &name, "--data-dir", &path], &[])?;
    ensure!(exported.code == Some(0), "{}", exported.errors);
    ensure!(exported.output.lines().count() == 5, "{}", exported.output);
    for line in exported.output.lines() {
        let message: Value = serde_json::from_str(line)?;
        ensure!(
            message["routing_key"] == "orders"
                && message["payload"] == str::from_utf8(BODY)?
                && message["properties"]["delivery_mode"] == 2,
            "{message}"
        );
    }
    let unknown = run(
        &["log", "export", "quarantined-1", "--data-dir", &path],
        &[],
    )?;
    ensure!(unknown.code == Some(3), "{}", unknown.errors);
    Ok(())
}

#[test]
fn missing_log_has_its_own_exit_code() -> Result<()> {
    let directory = DataDirectory::new()?;
    let path = directory.path().display().to_string();
    let result = run(&["log", "inspect", "--data-dir", &path], &[])?;
    ensure!(
        result.code == Some(3)
            && result
                .errors
                .contains("set --data-dir to the node's data directory"),
        "{:?} {}",
        result.code,
        result.errors
    );
    fs::create_dir(directory.path().join("log"))?;
    let result = run(&["log", "inspect"], &[("WARREN_DATA_DIR", &path)])?;
    ensure!(
        result.code == Some(0) && result.output.contains(&path),
        "the directory from the settings is not used, or an empty log is reported as corrupt: {}",
        result.errors
    );
    Ok(())
}
