//! Volumes that are old, shortened, or copies of another node's.

use std::ffi::OsStr;
use std::fs;

use anyhow::{Context, Result, bail, ensure};
use warren_testkit::{Broker, Cluster, DataDirectory, HANG, HTTP_OK, wait_until};

use crate::{check_all_nodes, publish, wait_for_words};

/// A cluster in which only two nodes have the last ten of twenty messages. The first of them is stopped.
struct Accident {
    cluster: Cluster,
    /// The former leader.
    first: usize,
    /// The volume of that node, from a time at which it had ten messages.
    old_volume: DataDirectory,
    /// The stopped node that lacks the last messages.
    late: usize,
    /// The node with all messages. It is frozen.
    current: usize,
}

impl Accident {
    fn prepare() -> Result<Self> {
        Self::prepare_with("")
    }

    /// `settings`: additional lines of the `[cluster]` section.
    fn prepare_with(settings: &str) -> Result<Self> {
        let mut cluster = Cluster::start_with(3, "", settings)?;
        let first = cluster.leader()?;
        let [late, current] = cluster.followers()?[..] else {
            bail!("two nodes follow");
        };
        drop(publish(cluster.node(first)?, "orders", 10)?);
        cluster.wait_until_complete()?;
        cluster.kill(late)?;
        let old_volume = cluster.directory(first).copy()?;
        drop(publish(cluster.node(first)?, "orders", 10)?);
        cluster.kill(first)?;
        cluster.node(current)?.freeze()?;
        Ok(Self {
            cluster,
            first,
            old_volume,
            late,
            current,
        })
    }
}

/// Waits until the leader reports a problem of this kind for any member, and returns its message.
fn wait_for_problem(cluster: &Cluster, kinds: &[&str]) -> Result<String> {
    let mut message = None;
    wait_until(HANG, || {
        let members = cluster
            .node(cluster.leader()?)?
            .api("/api/warren/members")?;
        for member in members.as_array().into_iter().flatten() {
            for problem in member["problems"].as_array().into_iter().flatten() {
                if kinds.iter().any(|kind| problem["kind"] == *kind) {
                    message = problem["message"].as_str().map(str::to_owned);
                }
            }
        }
        Ok(message.is_some())
    })
    .with_context(|| format!("no member reports {kinds:?}\n{}", cluster.last_lines()))?;
    message.context("a member has the problem")
}

/// Returns whether a file of a node's log contains these bytes.
fn has_bytes(directory: &DataDirectory, bytes: &[u8]) -> Result<bool> {
    for entry in fs::read_dir(directory.path().join("log"))? {
        let content = fs::read(entry?.path())?;
        if content.windows(bytes.len()).any(|window| window == bytes) {
            return Ok(true);
        }
    }
    Ok(false)
}

#[test]
fn node_without_its_log_and_a_late_node_wait_for_the_third() -> Result<()> {
    let Accident {
        mut cluster,
        first,
        late,
        current,
        ..
    } = Accident::prepare()?;
    fs::remove_dir_all(cluster.directory(first).path().join("log"))?;
    cluster.start_node(first)?;
    cluster.start_node(late)?;
    // The report comes later than an election after the wait would.
    let address = cluster.node_address(current).to_string();
    wait_until(HANG, || {
        let (_, reason) = cluster.node(first)?.http("/readyz")?;
        Ok(reason.contains("corrupt") && reason.contains(&address))
    })
    .context("the node does not say what it waits for")?;
    cluster.node(current)?.resume()?;
    ensure!(cluster.leader()? == current);
    check_all_nodes(&cluster, 20)
}

/// The node that was away either knows that its records are committed, or quarantines them.
#[test]
fn loss_through_an_old_volume_and_a_long_absence_is_reported() -> Result<()> {
    let Accident {
        mut cluster,
        first,
        old_volume,
        late,
        current,
    } = Accident::prepare()?;
    cluster.replace_directory(first, old_volume);
    cluster.start_node(first)?;
    cluster.start_node(late)?;
    let leader = cluster.leader()?;
    ensure!(
        cluster
            .node(leader)?
            .has_logged("after timing out waiting for the other nodes")
    );
    cluster.node(current)?.resume()?;
    let message = wait_for_problem(&cluster, &["node_stopped", "records_quarantined"])?;
    ensure!(message.contains("lost"), "{message}");
    ensure!(has_bytes(cluster.directory(current), b"message")?);
    Ok(())
}

#[test]
fn old_volume_and_a_long_absence_lose_nothing_with_wait_for_all_nodes() -> Result<()> {
    let Accident {
        mut cluster,
        first,
        old_volume,
        late,
        current,
    } = Accident::prepare_with("wait_for_all_nodes = true")?;
    cluster.replace_directory(first, old_volume);
    cluster.start_node(first)?;
    cluster.start_node(late)?;
    // Nodes report the missing leader only after the default wait would have ended.
    wait_until(HANG, || {
        let (_, one) = cluster.node(first)?.http("/readyz")?;
        let (_, other) = cluster.node(late)?.http("/readyz")?;
        Ok((one + &other).contains("wait_for_all_nodes"))
    })?;
    cluster.node(current)?.resume()?;
    ensure!(cluster.leader()? == current);
    check_all_nodes(&cluster, 20)
}

#[test]
fn restarted_majority_continues_without_the_third_node_and_loses_nothing() -> Result<()> {
    let Accident {
        mut cluster,
        first,
        late,
        current,
        ..
    } = Accident::prepare()?;
    cluster.start_node(first)?;
    cluster.start_node(late)?;
    ensure!(cluster.leader()? == first);
    cluster.node(current)?.resume()?;
    check_all_nodes(&cluster, 20)
}

#[test]
fn leader_hands_over_without_a_wait_while_a_node_is_down() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    let leader = cluster.leader()?;
    cluster.kill(cluster.followers()?[0])?;
    run_command(&cluster, leader, &["cluster", "transfer-leadership"])?;
    let next = cluster.leader_after(leader)?;
    publish(cluster.node(next)?, "orders", 10)?;
    for node in [leader, next] {
        ensure!(
            !cluster
                .node(node)?
                .has_logged("after timing out waiting for the other nodes")
        );
    }
    Ok(())
}

#[test]
fn copy_of_another_nodes_volume_joins_with_a_new_id() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    let leader = cluster.leader()?;
    let [original, twin] = cluster.followers()?[..] else {
        bail!("two nodes follow");
    };
    let mut client = publish(cluster.node(leader)?, "orders", 10)?;
    cluster.wait_until_complete()?;
    cluster.kill(twin)?;
    cluster.replace_directory(twin, cluster.directory(original).copy()?);
    drop(publish(cluster.node(leader)?, "orders", 10)?);
    cluster.start_node(twin)?;
    wait_for_words(cluster.node(twin)?, "joins with a new id")?;
    check_all_nodes(&cluster, 20)?;
    let declared = client.declare_queue("orders", true, true);
    declared.context("the leader has closed its clients")?;
    Ok(())
}

#[test]
fn nodes_that_return_after_a_recovery_serve_no_clients() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    drop(publish(cluster.node(cluster.leader()?)?, "orders", 10)?);
    cluster.wait_until_complete()?;
    (0..3).try_for_each(|node| cluster.kill(node))?;
    run_command(&cluster, 2, &["cluster", "recover", "--accept-loss"])?;
    cluster.start_node(2)?;
    // A snapshot of the stopped node must not lead alone when it is restored later.
    wait_for_words(
        cluster.node(2)?,
        "is the only voter according to its volume",
    )?;
    for node in [0, 1] {
        cluster.start_node(node)?;
        wait_for_words(cluster.node(node)?, "has continued without this node")?;
    }
    ensure!(cluster.leader()? == 2);
    // The nodes remember it, also without the recovered one.
    (0..3).try_for_each(|node| cluster.kill(node))?;
    for node in [0, 1] {
        cluster.start_node(node)?;
        wait_for_words(cluster.node(node)?, "has continued without this node")?;
        let (status, reason) = cluster.node(node)?.http("/readyz")?;
        ensure!(status != HTTP_OK && reason.contains("empty"), "{reason}");
    }
    let recovery = run_command(&cluster, 0, &["cluster", "recover", "--accept-loss"]);
    let refusal = recovery
        .err()
        .context("an old node replaces the recovered one")?;
    ensure!(refusal.to_string().contains("may still elect"), "{refusal}");
    cluster.start_node(2)?;
    ensure!(cluster.leader()? == 2);
    Ok(())
}

/// Runs a command with the data directory of a node.
fn run_command(cluster: &Cluster, node: usize, words: &[&str]) -> Result<()> {
    let mut arguments: Vec<&OsStr> = words.iter().map(OsStr::new).collect();
    arguments.push(OsStr::new("--data-dir"));
    arguments.push(cluster.directory(node).path().as_os_str());
    let output = Broker::output(&arguments)?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}
