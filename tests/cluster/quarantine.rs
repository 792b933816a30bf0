//! A record that no node can replay, and `log.quarantine`, which gets past it.

use std::ffi::OsStr;
use std::fs;
use std::process::Output;

use anyhow::{Result, bail, ensure};
use serde_json::{Value, json};
use warren_testkit::{
    Broker, Cluster, Connection, DataDirectory, request_as, to_exchange, to_queue,
};

use super::connect_publisher;
use super::recovery::recover;

/// Makes the first shard entry that `is_it` accepts undecodable, as a bug in the broker might, and returns its name.
///
/// The entry then announces one command too many, but its checksums are valid.
fn poison(directory: &DataDirectory, is_it: impl Fn(&[u8]) -> bool) -> Result<String> {
    edit_entry(directory, |shard, entry| {
        let is_poisoned = shard != 0 && is_it(entry);
        entry[0] += u8::from(is_poisoned);
        is_poisoned
    })
}

/// Calls `edit` with the shard and the bytes of each entry until it returns true, and returns that entry's name.
///
/// Updates the entry's checksums. See `warren_storage::segment` for the layout.
fn edit_entry(
    directory: &DataDirectory,
    mut edit: impl FnMut(u16, &mut [u8]) -> bool,
) -> Result<String> {
    let path = directory.path().join("log/wal-00000000");
    let mut segment = fs::read(&path)?;
    let epoch = segment[48..56].to_vec();
    let mut offset = 8192;
    while segment[offset..].starts_with(&[0x01, 0x57]) {
        let (header, rest) = segment[offset..].split_at_mut(40);
        let len = u32::from_le_bytes(header[4..8].try_into()?) as usize;
        let payload = &mut rest[..len];
        let shard = u16::from_le_bytes(header[16..18].try_into()?);
        if header[2] == 1 && edit(shard, payload) {
            let checksum = crc32c::crc32c(payload);
            header[8..12].copy_from_slice(&checksum.to_le_bytes());
            let place = [&[0; 4][..], &epoch, &(offset as u32).to_le_bytes()].concat();
            let checked = [&place, &header[..12], &header[16..]].concat();
            header[12..16].copy_from_slice(&crc32c::crc32c(&checked).to_le_bytes());
            let term = u64::from_le_bytes(header[24..32].try_into()?);
            let index = u64::from_le_bytes(header[32..40].try_into()?);
            fs::write(&path, segment)?;
            return Ok(format!("{term}:{index}:{checksum:08x}"));
        }
        offset += 40 + len.next_multiple_of(8);
    }
    bail!("the log has no such entry")
}

fn has_poison_message(entry: &[u8]) -> bool {
    entry.windows(6).any(|bytes| bytes == b"poison")
}

fn setting(record: &str) -> String {
    format!("[log]\nquarantine = [\"{record}\"]\n")
}

/// Publishes each message in a record of its own.
fn publish_three(broker: &Broker) -> Result<()> {
    let mut client = connect_publisher(broker.address, "orders")?;
    for (number, body) in (1..).zip(["before", "poison", "after"]) {
        client.publish(to_queue("orders"), true, body.as_bytes())?;
        client.wait_for_confirms_after(number - 1, number)?;
    }
    Ok(())
}

/// Returns the bodies in the queue, and leaves the messages there.
fn bodies(broker: &Broker) -> Result<Vec<String>> {
    let mut client = Connection::with_channel(broker.address)?;
    let mut bodies = Vec::new();
    while let Some(message) = client.get_to_acknowledge("orders")? {
        bodies.push(String::from_utf8(message.body)?);
    }
    client.close()?;
    Ok(bodies)
}

/// Runs `warren log export` for the record.
fn export(directory: &DataDirectory, record: &str) -> Result<Output> {
    let [term, index, _] = record.split(':').collect::<Vec<_>>()[..] else {
        bail!("{record} is not a record");
    };
    let name = format!("quarantined-{index}-{index}-term-{term}");
    let words = ["log", "export", &name, "--data-dir"].map(OsStr::new);
    Broker::output(&[&words[..], &[directory.path().as_os_str()]].concat())
}

/// Returns the payloads that `warren log export` finds for the record.
fn exported(directory: &DataDirectory, record: &str) -> Result<Vec<Value>> {
    let lines = String::from_utf8(export(directory, record)?.stdout)?;
    let payload = |line| Ok(serde_json::from_str::<Value>(line)?["payload"].take());
    lines.lines().map(payload).collect()
}

/// Returns the data of a single broker that was killed after `publish_three`.
fn data_of_a_single_broker() -> Result<DataDirectory> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    publish_three(&broker)?;
    broker.kill()?;
    Ok(directory)
}

#[test]
fn single_broker_names_the_record_and_loses_only_its_messages() -> Result<()> {
    let directory = data_of_a_single_broker()?;
    let record = poison(&directory, has_poison_message)?;
    let Err(error) = Broker::start(&directory) else {
        bail!("the broker has replayed the record");
    };
    let advice = format!("add {record} to `log.quarantine`");
    let error = format!("{error:#}");
    ensure!(error.contains(&advice), "{error}");

    let broker = Broker::start_with_config(&directory, &setting(&record))?;
    assert_eq!(bodies(&broker)?, ["before", "after"]);
    broker.wait_for_line(|line| line["queue"] == "orders" && line["messages"] == 1)?;
    broker.wait_for_line(|line| line["kind"] == "records_quarantined")?;
    assert_eq!(exported(&directory, &record)?, ["poison"]);

    // The setting can stay, or go.
    broker.kill()?;
    Broker::start_with_config(&directory, &setting(&record))?.kill()?;
    assert_eq!(bodies(&Broker::start(&directory)?)?, ["before", "after"]);
    Ok(())
}

#[test]
fn broker_names_the_queues_whose_acknowledgements_are_undone() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    publish_three(&broker)?;
    let mut client = connect_publisher(broker.address, "orders")?;
    client.get("orders")?;
    // The confirm shows that the acknowledgement is on disk too.
    client.publish(to_queue("orders"), true, b"last")?;
    client.wait_for_confirms(1)?;
    broker.kill()?;
    let record = poison(&directory, has_poison_message)?;
    let broker = Broker::start_with_config(&directory, &setting(&record))?;
    assert_eq!(bodies(&broker)?, ["before", "after", "last"]);
    broker.wait_for_line(|line| line["queue"] == "orders" && line["returned"] == 1)?;
    Ok(())
}

#[test]
fn broker_names_a_quarantined_change_to_the_definitions() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    broker.put(
        "/api/users/poison",
        &json!({"password": "secret", "tags": ""}),
    )?;
    broker.kill()?;
    let record = edit_entry(&directory, |shard, entry| {
        shard == 0 && has_poison_message(entry)
    })?;
    let broker = Broker::start_with_config(&directory, &setting(&record))?;
    broker.wait_for_line(|line| {
        let change = line["change"].as_str().unwrap_or_default();
        change.contains("PutUser") && change.contains("poison")
    })?;
    Ok(())
}

#[test]
fn export_fails_if_another_record_holds_the_body() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let mut client = connect_publisher(broker.address, "orders")?;
    client.declare_queue("audit", true, false)?;
    for queue in ["orders", "audit"] {
        let path = format!("/api/bindings/%2F/e/amq.fanout/q/{queue}");
        request_as(
            "guest:guest",
            broker.management,
            "POST",
            &path,
            Some(&json!({})),
        )?;
    }
    let body = b"body".repeat(10_000);
    client.publish(to_exchange("amq.fanout", "poison"), true, &body)?;
    client.wait_for_confirms(1)?;
    broker.kill()?;
    // The entry after the one with the body refers to it.
    let mut has_seen_body = false;
    let record = edit_entry(&directory, |_, entry| {
        std::mem::replace(&mut has_seen_body, entry.len() > body.len())
    })?;
    let _broker = Broker::start_with_config(&directory, &setting(&record))?;
    let output = export(&directory, &record)?;
    let error = String::from_utf8(output.stderr)?;
    assert_eq!(output.status.code(), Some(1));
    ensure!(error.contains("another queue's copy: 1"), "{error}");
    Ok(())
}

#[test]
fn queue_keeps_its_messages_if_the_record_that_created_it_is_quarantined() -> Result<()> {
    const CREATE: u8 = 3;
    let directory = data_of_a_single_broker()?;
    let record = poison(&directory, |entry| entry.get(24) == Some(&CREATE))?;
    let broker = Broker::start_with_config(&directory, &setting(&record))?;
    assert_eq!(bodies(&broker)?, ["before", "poison", "after"]);
    Ok(())
}

#[test]
fn later_messages_are_kept_if_the_record_that_removed_a_ttl_is_quarantined() -> Result<()> {
    const CONFIGURE: u8 = 6;
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let policy =
        |definition| json!({"pattern": "orders", "apply-to": "queues", "definition": definition});
    broker.put(
        "/api/policies/%2F/orders",
        &policy(json!({"message-ttl": 0})),
    )?;
    drop(connect_publisher(broker.address, "orders")?);
    broker.put(
        "/api/policies/%2F/orders",
        &policy(json!({"max-length": 100})),
    )?;
    publish_three(&broker)?;
    broker.kill()?;
    let record = poison(&directory, |entry| entry.get(24) == Some(&CONFIGURE))?;
    let broker = Broker::start_with_config(&directory, &setting(&record))?;
    assert_eq!(bodies(&broker)?, ["before", "poison", "after"]);
    Ok(())
}

#[test]
fn cluster_gets_past_the_record_although_a_node_is_down() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    publish_three(cluster.node(cluster.leader()?)?)?;
    cluster.wait_until_complete()?;
    (0..3).try_for_each(|node| cluster.kill(node))?;
    let mut record = String::new();
    for node in 0..3 {
        record = poison(cluster.directory(node), has_poison_message)?;
    }
    for node in 0..2 {
        cluster.add_sections(node, &setting(&record));
        cluster.start_node(node)?;
    }
    let leader = cluster.leader()?;
    assert_eq!(bodies(cluster.node(leader)?)?, ["before", "after"]);
    assert_eq!(exported(cluster.directory(leader), &record)?, ["poison"]);

    // The third node never gets the setting. A recovery makes it the leader, so that it replays its log.
    cluster.start_node(2)?;
    cluster.wait_until_complete()?;
    (0..3).try_for_each(|node| cluster.kill(node))?;
    cluster.start_node(2)?;
    cluster
        .node(2)?
        .wait_for_line(|line| line["message"] == "this node is a member of a cluster")?;
    let recovered = recover(&cluster, 2, &["--force"])?;
    ensure!(recovered.status.success(), "{recovered:?}");
    assert_eq!(cluster.leader()?, 2);
    assert_eq!(bodies(cluster.node(2)?)?, ["before", "after"]);
    Ok(())
}
