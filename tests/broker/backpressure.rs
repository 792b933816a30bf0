//! The management API says why a client is being held back, and who is using the memory.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use warren_testkit::{Broker, Connection, DataDirectory, HANG, to_queue, wait_until};

const QUEUE: &str = "jobs";

/// Waits until the only connection is held back for `reason`, which is null if the broker reads from it.
fn wait_for_reason(broker: &Broker, reason: impl Into<Value>) -> Result<()> {
    let reason = reason.into();
    let mut connections = Value::Null;
    wait_until(HANG, || {
        connections = broker.api("/api/connections?columns=hold_reason")?;
        Ok(connections == json!([{ "hold_reason": reason }]))
    })
    .with_context(|| format!("expected {reason}, found {connections}"))
}

fn connect(broker: &Broker) -> Result<Connection> {
    let mut client = Connection::with_small_window(broker.address)?;
    client.declare_queue(QUEUE, true, false)?;
    Ok(client)
}

#[test]
fn memory_alarm_is_named() -> Result<()> {
    let directory = DataDirectory::new()?;
    let config = "[memory]\nhigh_watermark = 0.001\nlimit_bytes = 1073741824";
    let broker = Broker::start_with_config(&directory, config)?;
    let mut client = connect(&broker)?;
    wait_for_reason(&broker, Value::Null)?;
    // The first message uses up the allowance of a low-volume publisher.
    client.confirm_select()?;
    client.publish(to_queue(QUEUE), true, &vec![0; 15 << 20])?;
    client.wait_for_confirms(1)?;
    client.publish(to_queue(QUEUE), true, b"blocked")?;
    wait_for_reason(&broker, "memory_alarm")
}

#[test]
fn full_virtual_host_is_named_until_the_quota_is_raised() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let set_quota = |bytes: u64| {
        broker.put(
            "/api/vhost-limits/%2F/max-stored-bytes",
            &json!({ "value": bytes }),
        )
    };
    let mut client = connect(&broker)?;
    client.publish(to_queue(QUEUE), true, &vec![0; 1 << 20])?;
    client.declare_queue(QUEUE, true, true)?;
    set_quota(100_000)?;
    wait_until(HANG, || {
        Ok(broker.api("/api/vhosts/%2F")?["publishers_blocked"] == true)
    })?;
    client.publish(to_queue(QUEUE), true, b"blocked")?;
    wait_for_reason(&broker, "vhost_full")?;
    set_quota(1 << 30)?;
    wait_for_reason(&broker, Value::Null)
}

#[test]
fn client_that_does_not_read_is_named_and_charged_for_its_output() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let mut client = connect(&broker)?;
    client.publish(to_queue(QUEUE), false, &vec![0; 8 << 20])?;
    let get = warren_amqp::basic::Get {
        queue: QUEUE,
        no_ack: true,
    };
    client.send(1, warren_amqp::ToServer::BasicGet(get))?;
    wait_for_reason(&broker, "unread_output")?;

    let is_large = |bytes: &Value| bytes.as_u64() >= Some(8 << 20);
    let memory = broker.api("/api/warren/memory")?;
    let classes = memory["classes"].as_array().context("a list")?;
    let output = classes.iter().find(|class| class["name"] == "output");
    ensure!(
        is_large(&output.context("a class")?["used"])
            && is_large(&memory["vhosts"][0]["clients"])
            && is_large(&memory["connections"][0]["used"]),
        "{memory}"
    );

    drop(client);
    wait_until(HANG, || {
        Ok(broker.api("/api/warren/memory")?["vhosts"][0]["clients"] == 0)
    })
}
