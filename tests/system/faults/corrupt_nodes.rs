//! Large corruption in the logs of stopped nodes. The cluster repairs itself as long as one disk has each record.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use warren_replication::Slots;
use warren_testkit::{Broker, Cluster, Connection, DataDirectory, HANG, to_queue, wait_until};

use crate::kills::CONFIG;
use crate::shared_state::{body, next_confirm};

const QUEUE: &str = "corrupt";

/// Messages between two faults.
const MESSAGES: u64 = 300;

/// Corruption in the last segment of a log.
#[derive(Debug, Clone, Copy)]
enum Corruption {
    /// The file lacks its second half.
    Truncated,
    /// Both copies of the header are zeros.
    NoHeader,
    /// There is no file.
    Missing,
}

/// Messages that are published before their confirms arrive. A record of the log has no more.
const BATCH: u64 = 20;

/// Publishes [`MESSAGES`] messages from number `first` on, and waits for their confirms.
fn publish(broker: &Broker, first: u64) -> Result<()> {
    let mut connection = Connection::with_channel(broker.address)?;
    connection.declare_queue(QUEUE, true, false)?;
    connection.confirm_select()?;
    for batch in 1..=MESSAGES / BATCH {
        let numbers = first + (batch - 1) * BATCH..first + batch * BATCH;
        connection.publish_all(numbers.map(|number| (to_queue(QUEUE), true, body(0, number))))?;
        while next_confirm(&mut connection)?.delivery_tag < batch * BATCH {}
    }
    Ok(())
}

/// Returns the segments of a log, oldest first.
fn segments(directory: &DataDirectory) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory.path().join("log"))? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with("wal-") {
            files.push(entry.path());
        }
    }
    files.sort_unstable();
    Ok(files)
}

/// Overwrites the block of 4 KiB in which the body of a message begins. The message has to be in the first segment.
fn zero_block(directory: &DataDirectory, number: u64) -> Result<()> {
    let segment = &segments(directory)?[0];
    let bytes = fs::read(segment)?;
    let body = body(0, number);
    let start = bytes.windows(body.len()).position(|bytes| bytes == body);
    let start = start.context("the message is in another segment")? as u64;
    let file = File::options().write(true).open(segment)?;
    Ok(file.write_all_at(&[0; 4096], start / 4096 * 4096)?)
}

/// A cluster with one queue.
struct ClusterWithQueue {
    cluster: Cluster,
    /// Number of confirmed messages.
    confirmed: u64,
}

impl ClusterWithQueue {
    fn start() -> Result<Self> {
        let cluster = Cluster::start_with(3, CONFIG, "")?;
        let confirmed = 0;
        Ok(Self { cluster, confirmed })
    }

    fn connect(&self) -> Result<Connection> {
        let leader = self.cluster.leader()?;
        let mut connection = Connection::with_channel(self.cluster.node(leader)?.address)?;
        connection.declare_queue(QUEUE, true, false)?;
        Ok(connection)
    }

    fn publish(&mut self) -> Result<()> {
        publish(self.cluster.node(self.cluster.leader()?)?, self.confirmed)?;
        self.confirmed += MESSAGES;
        Ok(())
    }

    /// Waits until all nodes protect the messages, and reads all of them.
    fn check(&self, fault: &str) -> Result<()> {
        self.cluster
            .wait_until_complete()
            .with_context(|| fault.to_owned())?;
        let mut connection = self.connect()?;
        for number in 0..self.confirmed {
            let message = connection.get_to_acknowledge(QUEUE)?;
            let is_next = message.is_some_and(|message| message.body == body(0, number));
            ensure!(is_next, "{fault}: message {number} is lost or changed");
        }
        Ok(())
    }

    /// Reads all messages, and returns the numbers of the confirmed ones that are missing.
    fn lost_messages(&self) -> Result<Vec<u64>> {
        let mut connection = self.connect()?;
        let mut lost = Vec::new();
        let mut next = 0;
        while let Some(message) = connection.get_to_acknowledge(QUEUE)? {
            while message.body != body(0, next) {
                lost.push(next);
                next += 1;
                ensure!(next < self.confirmed, "a message has changed");
            }
            next += 1;
        }
        lost.extend(next..self.confirmed);
        Ok(lost)
    }

    fn has_problem(&self, kind: &str) -> Result<bool> {
        let leader = self.cluster.node(self.cluster.leader()?)?;
        let problems = leader.api("/api/warren/problems")?;
        Ok(problems.to_string().contains(kind))
    }

    fn stop(&mut self, nodes: &[usize]) -> Result<()> {
        for node in nodes {
            self.cluster.take(*node)?.stop()?;
        }
        Ok(())
    }

    /// Returns the last segment of a node.
    fn last_segment(&self, node: usize) -> Result<PathBuf> {
        let mut segments = segments(self.cluster.directory(node))?;
        segments.pop().context("a log has segments")
    }
}

/// Without the corrupt records, the node must not lead one that has missed them.
#[test]
fn node_without_the_end_of_its_log_loses_no_message() -> Result<()> {
    let mut setup = ClusterWithQueue::start()?;
    for corruption in [
        Corruption::Truncated,
        Corruption::NoHeader,
        Corruption::Missing,
    ] {
        setup.publish()?;
        setup.cluster.wait_until_complete()?;
        let leader = setup.cluster.leader()?;
        let followers = setup.cluster.followers()?;
        let [corrupt, old] = followers[..] else {
            anyhow::bail!("{followers:?} follow");
        };
        setup.stop(&[old])?;
        setup.publish()?;
        setup.stop(&[corrupt, leader])?;

        let segment = setup.last_segment(corrupt)?;
        let file = File::options().write(true).open(&segment)?;
        match corruption {
            Corruption::Truncated => file.set_len(file.metadata()?.len() / 2)?,
            Corruption::NoHeader => file.write_all_at(&[0; 8192], 0)?,
            Corruption::Missing => fs::remove_file(segment)?,
        }
        for node in [corrupt, old, leader] {
            setup.cluster.start_node(node)?;
        }
        setup.check(&format!("{corruption:?}"))?;
    }
    Ok(())
}

/// Without this file, the node cannot know whether its log has lost its end.
#[test]
fn node_without_its_synced_end_counts_as_corrupt_until_it_is_proven() -> Result<()> {
    let mut setup = ClusterWithQueue::start()?;
    setup.publish()?;
    setup.cluster.wait_until_complete()?;
    setup.stop(&[0, 1, 2])?;
    let directory = setup.cluster.directory(0).path().to_owned();
    let is_corrupt = || {
        let (_, content) = Slots::read(&fs::read(directory.join("members"))?)?;
        anyhow::Ok(content.corruption.is_some())
    };
    ensure!(!is_corrupt()?, "the node is corrupt before the fault");
    let synced_end = directory.join("log/synced-end");
    fs::remove_file(&synced_end)?;
    setup.cluster.start_node(0)?;
    wait_until(HANG, || Ok(synced_end.exists()))?;
    ensure!(is_corrupt()?, "the node has not saved its corruption");
    setup.cluster.start_node(1)?;
    setup.cluster.start_node(2)?;
    setup.check("no synced end")?;
    wait_until(HANG, || Ok(!is_corrupt()?))
}

#[test]
fn segment_of_another_cluster_is_replaced() -> Result<()> {
    let other = DataDirectory::new()?;
    Broker::start_with_config(&other, CONFIG)?.stop()?;
    let mut setup = ClusterWithQueue::start()?;
    while segments(setup.cluster.directory(0))?.len() < 2 {
        setup.publish()?;
        setup.cluster.wait_until_complete()?;
    }
    setup.stop(&[0])?;
    fs::copy(
        &segments(&other)?[0],
        &segments(setup.cluster.directory(0))?[0],
    )?;
    setup.cluster.start_node(0)?;
    setup.check("a foreign segment")
}

/// No node has an intact log, and one of them does not notice it at its start.
#[test]
fn nodes_with_different_corruption_repair_each_other() -> Result<()> {
    let mut setup = ClusterWithQueue::start()?;
    // A node does not read the records before its checkpoint.
    while !setup
        .cluster
        .directory(0)
        .path()
        .join("log/checkpoint")
        .exists()
    {
        setup.publish()?;
        setup.cluster.wait_until_complete()?;
    }
    setup.publish()?;
    setup.cluster.wait_until_complete()?;
    setup.stop(&[0, 1, 2])?;
    for node in 0..3 {
        let segment = setup.last_segment(node)?;
        let end = fs::read(&segment)?.iter().rposition(|byte| *byte != 0);
        let end = end.context("the segment is empty")? as u64;
        let place = [30_000, end - 2_000, end - 4_000][node];
        let file = File::options().write(true).open(segment)?;
        file.write_all_at(&[0xa5; 200], place)?;
    }
    for node in 0..3 {
        setup.cluster.start_node(node)?;
    }
    setup.check("a corrupt record on each node")
}

/// A single broker has continued without a block of its log, or without its last segment.
#[test]
fn broker_that_has_lost_messages_becomes_a_cluster() -> Result<()> {
    for loses_segment in [false, true] {
        let directory = DataDirectory::new()?;
        let broker = Broker::start_with_config(&directory, CONFIG)?;
        let mut confirmed = 0;
        while confirmed == 0 || (loses_segment && segments(&directory)?.len() < 2) {
            publish(&broker, confirmed)?;
            confirmed += MESSAGES;
        }
        broker.kill()?;
        if loses_segment {
            fs::remove_file(segments(&directory)?.pop().context("a segment")?)?;
        } else {
            zero_block(&directory, 150)?;
        }
        let broker = Broker::start_with_config(&directory, CONFIG)?;
        ensure!(broker.metric("warren_log_lost_parts_total")? > 0.0);
        broker.stop()?;

        let directories = vec![directory, DataDirectory::new()?, DataDirectory::new()?];
        let cluster = Cluster::start_on(directories, CONFIG, "")?;
        let mut setup = ClusterWithQueue { cluster, confirmed };
        setup.cluster.wait_until_complete()?;
        setup.publish()?;
        let leader = setup.cluster.leader()?;
        setup.cluster.kill(leader)?;
        setup.cluster.leader_after(leader)?;
        let lost = setup.lost_messages()?;
        ensure!(!lost.is_empty() && !lost.contains(&0), "{lost:?}");
        ensure!(lost.iter().all(|number| *number < confirmed), "{lost:?}");
    }
    Ok(())
}

#[test]
fn first_block_of_another_segment_on_each_node_costs_nothing() -> Result<()> {
    let mut setup = ClusterWithQueue::start()?;
    while segments(setup.cluster.directory(0))?.len() < 3 {
        setup.publish()?;
    }
    setup.cluster.wait_until_complete()?;
    setup.stop(&[0, 1, 2])?;
    for node in 0..3 {
        let segment = &segments(setup.cluster.directory(node))?[node];
        let file = File::options().write(true).open(segment)?;
        file.write_all_at(&[0; 4096], 0)?;
    }
    for node in 0..3 {
        setup.cluster.start_node(node)?;
    }
    setup.check("a zeroed first block on each node")
}

#[test]
fn same_block_on_all_nodes_costs_only_its_records() -> Result<()> {
    for restarts_all in [true, false] {
        let mut setup = ClusterWithQueue::start()?;
        setup.publish()?;
        setup.cluster.wait_until_complete()?;
        let mut restarted = vec![setup.cluster.leader()?];
        if restarts_all {
            restarted.extend(setup.cluster.followers()?);
        }
        for node in 0..3 {
            zero_block(setup.cluster.directory(node), 150)?;
        }
        for node in &restarted {
            setup.cluster.kill(*node)?;
        }
        for node in restarted {
            setup.cluster.start_node(node)?;
        }
        setup.cluster.wait_until_complete()?;
        setup.publish()?;
        let lost = setup.lost_messages()?;
        // The block is in at most two batches.
        let is_near = |number: &u64| number.abs_diff(150) < 2 * BATCH;
        ensure!(lost.contains(&150) && lost.iter().all(is_near), "{lost:?}");
        ensure!(setup.has_problem("messages_corrupt")?);
    }
    Ok(())
}

/// The node with the intact checkpoint lacks the last records, so it cannot lead.
#[test]
fn one_intact_checkpoint_is_sufficient() -> Result<()> {
    let mut setup = ClusterWithQueue::start()?;
    let checkpoint = |setup: &ClusterWithQueue, node| {
        setup.cluster.directory(node).path().join("log/checkpoint")
    };
    while !checkpoint(&setup, setup.cluster.leader()?).exists() {
        setup.publish()?;
    }
    wait_until(HANG, || {
        Ok((0..3).all(|node| checkpoint(&setup, node).exists()))
    })?;
    let leader = setup.cluster.leader()?;
    let [intact, follower] = setup.cluster.followers()?[..] else {
        anyhow::bail!("a cluster of three has two followers");
    };
    setup.stop(&[intact])?;
    setup.publish()?;
    setup.stop(&[follower, leader])?;
    for node in [follower, leader] {
        let file = File::options().write(true).open(checkpoint(&setup, node))?;
        file.write_all_at(&[0xa5; 200], 300)?;
    }
    for node in 0..3 {
        setup.cluster.start_node(node)?;
    }
    setup.check("two corrupt checkpoints")
}

#[test]
fn only_the_queue_of_a_corrupt_message_waits_for_the_node_that_has_it() -> Result<()> {
    let mut setup = ClusterWithQueue::start()?;
    // A node reads the messages before its checkpoint only for their delivery.
    let checkpoint = |setup: &ClusterWithQueue, node| {
        setup.cluster.directory(node).path().join("log/checkpoint")
    };
    while !checkpoint(&setup, setup.cluster.leader()?).exists() {
        setup.publish()?;
    }
    wait_until(HANG, || {
        Ok((0..3).all(|node| checkpoint(&setup, node).exists()))
    })?;
    setup.cluster.wait_until_complete()?;
    setup.stop(&[0, 1, 2])?;
    for node in 0..3 {
        setup.cluster.start_node(node)?;
    }
    setup.cluster.wait_until_complete()?;
    let leader = setup.cluster.leader()?;
    let [intact, follower] = setup.cluster.followers()?[..] else {
        anyhow::bail!("a cluster of three has two followers");
    };
    setup.stop(&[intact])?;
    for node in [leader, follower] {
        zero_block(setup.cluster.directory(node), 150)?;
    }

    let mut connection = setup.connect()?;
    let mut received = 0;
    while connection.get_to_acknowledge(QUEUE)?.is_some() {
        received += 1;
    }
    ensure!(received <= 150, "{received} messages");
    wait_until(HANG, || setup.has_problem("message_unavailable"))?;
    setup.publish()?;

    setup.cluster.start_node(intact)?;
    wait_until(HANG, || Ok(!setup.has_problem("message_unavailable")?))?;
    for number in received..setup.confirmed {
        let message = connection.get_to_acknowledge(QUEUE)?;
        let is_next = message.is_some_and(|message| message.body == body(0, number));
        ensure!(is_next, "message {number} is lost or changed");
    }
    Ok(())
}

#[test]
fn segments_that_are_replaced_under_running_nodes_lose_no_message() -> Result<()> {
    let mut queue = ClusterWithQueue::start()?;
    queue.publish()?;
    queue.cluster.wait_until_complete()?;
    let leader = queue.cluster.leader()?;
    let followers = queue.cluster.followers()?;
    let directory = queue.cluster.directory(followers[0]);
    // A tool such as rsync replaces files in this way.
    let copy = directory.path().join("copy");
    for segment in segments(directory)? {
        fs::copy(&segment, &copy)?;
        fs::rename(&copy, &segment)?;
    }
    let replaced = queue.cluster.node(followers[0])?;
    wait_until(HANG, || {
        Ok(replaced.http("/readyz")?.1.contains("deleted or replaced"))
    })?;

    // Without the other follower, this one takes over.
    queue.cluster.kill(followers[1])?;
    queue.publish()?;
    queue.cluster.command(&["cluster", "transfer-leadership"])?;
    queue.cluster.leader_after(leader)?;
    queue.cluster.wait_until_follows(leader)?;
    queue.cluster.start_node(followers[1])?;
    queue.check("the node with the replaced files leads")?;
    queue.cluster.kill(followers[0])?;
    queue.cluster.start_node(followers[0])?;
    queue.cluster.wait_until_ready(followers[0])?;
    queue.check("the node has restarted")
}

impl ClusterWithQueue {
    /// Lets a new leader take over, which has to read messages from an old segment. Returns that leader.
    fn start_cold_leader(&mut self) -> Result<usize> {
        // A leader that cannot read its newest segment sends no records, and resigns.
        while segments(self.cluster.directory(0))?.len() < 2 {
            self.publish()?;
        }
        let cluster = &self.cluster;
        cluster.wait_until_complete()?;
        let last = cluster.leader()?;
        cluster.command(&["cluster", "transfer-leadership"])?;
        let leader = cluster.leader_after(last)?;
        cluster.wait_until_follows(last)?;
        cluster.wait_until_complete()?;
        Ok(leader)
    }
}

#[test]
fn leader_whose_reads_stall_hands_over() -> Result<()> {
    let mut queue = ClusterWithQueue::start()?;
    let leader = queue.start_cold_leader()?;
    let cluster = &queue.cluster;
    let segment = &segments(cluster.directory(leader))?[0];
    let fault = cluster.node(leader)?.stall_reads(segment)?;
    let mut consumer = queue.connect()?;
    consumer.consume(QUEUE, false, 1)?;
    cluster.leader_after(leader)?;
    drop(fault);
    cluster.wait_until_follows(leader)?;
    queue.check("the reads of the last leader have stalled")
}

#[test]
fn leader_whose_reads_fail_delivers_the_copies_of_its_followers() -> Result<()> {
    let mut queue = ClusterWithQueue::start()?;
    for interval in [2, 1] {
        let leader = queue.start_cold_leader()?;
        let cluster = &queue.cluster;
        let segment = &segments(cluster.directory(leader))?[0];
        let _fault = cluster.node(leader)?.fail_reads(segment, interval)?;
        queue.check(&format!("one of {interval} reads fails"))?;
    }
    let leader = queue.cluster.node(queue.cluster.leader()?)?;
    leader.wait_for_line(|line| line["kind"] == "repair_failed")?;
    Ok(())
}

#[test]
fn node_that_has_lost_its_id_repairs_the_only_other_copy() -> Result<()> {
    let mut queue = ClusterWithQueue::start()?;
    let leader = queue.cluster.leader()?;
    let followers = queue.cluster.followers()?;
    queue.cluster.kill(followers[0])?;
    queue.publish()?;
    queue.cluster.kill(leader)?;
    queue.cluster.kill(followers[1])?;
    zero_block(queue.cluster.directory(leader), 150)?;
    fs::write(
        queue.cluster.directory(followers[1]).path().join("members"),
        [],
    )?;
    (0..3).try_for_each(|node| queue.cluster.start_node(node))?;
    queue.check("only a node without an id has the intact records")
}

#[test]
fn new_node_is_not_ready_with_a_corrupt_copy() -> Result<()> {
    let mut cluster = Cluster::start_with_network(3, CONFIG, "")?;
    let leader = cluster.leader()?;
    let mut client = Connection::with_channel(cluster.node(leader)?.address)?;
    // The first segment is larger than the others, and would not pass the connections below.
    while segments(cluster.directory(leader))?[0].ends_with("wal-00000000") {
        publish(cluster.node(leader)?, 0)?;
        client.purge_queue(QUEUE)?;
    }
    client.confirm_select()?;
    // These messages fill their segments, so that compaction leaves them there.
    for number in 1..=100 {
        client.publish(to_queue(QUEUE), true, &vec![7; 40_000])?;
        client.wait_for_confirms_after(number - 1, number)?;
    }
    // The copy waits at this message while connections end early.
    client.publish(to_queue(QUEUE), true, &vec![7; 2 << 20])?;
    client.wait_for_confirms_after(100, 101)?;
    cluster.wait_until_complete()?;
    let new = cluster.followers()?[0];
    cluster.kill(new)?;
    cluster.empty_directory(new)?;
    cluster.network()?.end_connections_after(900_000);
    cluster.start_node(new)?;

    let directory = cluster.directory(new);
    wait_until(HANG, || {
        Ok(segments(directory).is_ok_and(|all| all.len() > 12))
    })?;
    let copied = segments(directory)?.remove(11);
    // This block follows the two copies of the header.
    let block = 8192..12_288;
    let intact = fs::read(&copied)?;
    File::options()
        .write(true)
        .open(&copied)?
        .write_all_at(&[9; 4096], block.start as u64)?;
    cluster.network()?.end_connections_after(usize::MAX);
    cluster.wait_until_ready(new)?;
    ensure!(
        fs::read(&copied)?[block.clone()] == intact[block],
        "the copy is still corrupt"
    );
    Ok(())
}
