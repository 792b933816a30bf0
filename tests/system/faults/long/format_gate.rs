//! A new kind of record stays out of the message log until every node can read it. The example is the quarantine record, which
//! the frozen commit doesn't know.

use std::fs;

use anyhow::{Context, Result, ensure};
use warren_storage::{FileDisk, Log, Options, Recovered, owner_of_log};
use warren_testkit::{Broker, Cluster, Connection, DataDirectory, HANG, to_queue, wait_until};

use super::upgrade::Version;

const QUEUE: &str = "orders";

/// Part of the line that a leader logs after it has written a quarantine record.
const WROTE_RECORD: &str = "run `warren log export";

/// The node that is upgraded first, and that becomes the leader.
const FIRST: usize = 0;
const SECOND: usize = 1;
/// The node that is upgraded last.
const LAST: usize = 2;

#[test]
fn quarantine_record_waits_for_the_upgrade_of_the_last_node() -> Result<()> {
    let mut cluster = Cluster::start_program(3, &Version::Frozen.program()?, "")?;
    publish(&cluster, "unwanted")?;
    cluster.wait_until_complete()?;
    cluster.kill(LAST)?;
    let record = record_with(cluster.directory(LAST), b"unwanted")?;
    let setting = format!("[log]\nquarantine = [\"{record}\"]\n");

    // Until the gate opens, the frozen commit can take over the same volumes, with all their messages.
    elect_new_node(&mut cluster, &setting)?;
    cluster.kill(FIRST)?;
    cluster.remove_sections(FIRST, &setting);
    start(&mut cluster, FIRST, Version::Frozen)?;
    assert_eq!(bodies(&cluster)?, ["unwanted", "kept"]);
    start(&mut cluster, SECOND, Version::Frozen)?;
    cluster.wait_until_complete()?;
    cluster.kill(LAST)?;

    // Upgrading the last node opens the gate.
    elect_new_node(&mut cluster, &setting)?;
    for node in [SECOND, LAST] {
        cluster.add_sections(node, &setting);
    }
    cluster.kill(LAST)?;
    start(&mut cluster, LAST, Version::Current)?;
    start(&mut cluster, SECOND, Version::Current)?;
    assert_eq!(bodies(&cluster)?, ["kept", "kept"]);
    wait_for_log(&cluster, &[FIRST, SECOND, LAST], WROTE_RECORD)?;
    cluster.wait_until_complete()?;

    // Now the frozen commit refuses the log, unless a checkpoint already covers the new record.
    for node in [FIRST, SECOND, LAST] {
        cluster.kill(node)?;
        cluster.remove_sections(node, &setting);
        fs::remove_file(cluster.directory(node).path().join("log/checkpoint")).ok();
    }
    start(&mut cluster, FIRST, Version::Frozen)?;
    start(&mut cluster, SECOND, Version::Frozen)?;
    wait_for_log(
        &cluster,
        &[FIRST, SECOND],
        "unknown kind of topology change",
    )
}

/// Makes [`FIRST`] the leader, with the current version and `setting`, and checks that it waits for [`LAST`], which stays on the
/// frozen commit. Only [`LAST`] must be stopped before the call, and only [`SECOND`] is stopped after it.
fn elect_new_node(cluster: &mut Cluster, setting: &str) -> Result<()> {
    // The old node misses this message, so it can't win the election.
    publish(cluster, "kept")?;
    cluster.kill(FIRST)?;
    cluster.kill(SECOND)?;
    start(cluster, LAST, Version::Frozen)?;
    cluster.add_sections(FIRST, setting);
    start(cluster, FIRST, Version::Current)?;
    wait_for_log(cluster, &[FIRST], "doesn't support format version 2")?;
    let leader = cluster.node(FIRST)?;
    leader.wait_for_line(|line| line["kind"] == "commits_stalled")?;
    ensure!(!has_served(leader), "{}", cluster.last_lines());
    ensure!(!leader.has_logged(WROTE_RECORD));
    Ok(())
}

fn has_served(broker: &Broker) -> bool {
    let lines = broker.log_lines();
    lines.iter().any(|line| line["message"] == "ready")
}

fn start(cluster: &mut Cluster, node: usize, version: Version) -> Result<()> {
    cluster.set_program(node, &version.program()?);
    cluster.start_node(node)
}

/// Waits until one of `nodes` logs `words`.
fn wait_for_log(cluster: &Cluster, nodes: &[usize], words: &str) -> Result<()> {
    let has_logged = |node: &usize| cluster.node(*node).is_ok_and(|it| it.has_logged(words));
    wait_until(HANG, || Ok(nodes.iter().any(has_logged)))
        .with_context(|| format!("no node logs {words:?}\n{}", cluster.last_lines()))
}

fn publish(cluster: &Cluster, body: &str) -> Result<()> {
    let mut client = Connection::with_channel(cluster.node(cluster.leader()?)?.address)?;
    client.declare_queue(QUEUE, true, false)?;
    client.confirm_select()?;
    client.publish(to_queue(QUEUE), true, body.as_bytes())?;
    client.wait_for_confirms(1).map(drop)
}

/// Returns the bodies in the queue, and leaves the messages there.
fn bodies(cluster: &Cluster) -> Result<Vec<String>> {
    let mut client = Connection::with_channel(cluster.node(cluster.leader()?)?.address)?;
    let mut bodies = Vec::new();
    while let Some(message) = client.get_to_acknowledge(QUEUE)? {
        bodies.push(String::from_utf8(message.body)?);
    }
    client.close()?;
    Ok(bodies)
}

/// Finds the record that contains `body` in the log of a stopped node, and returns its name for `log.quarantine`.
fn record_with(directory: &DataDirectory, body: &[u8]) -> Result<String> {
    // Opening a log can change it.
    let copy = directory.copy()?;
    let mut name = None;
    let disk = FileDisk::open(copy.path().join("log"))?;
    let options = Options {
        cluster_id: owner_of_log(&disk)?.context("the node has no log")?,
        ..Options::default()
    };
    Log::open(disk, options, |found| {
        if let Recovered::Record { id, payload, .. } = found
            && payload.windows(body.len()).any(|bytes| bytes == body)
        {
            let checksum = crc32c::crc32c(&payload);
            name = Some(format!("{}:{}:{checksum:08x}", id.term, id.index));
        }
    })?;
    name.context("the log has no such record")
}
