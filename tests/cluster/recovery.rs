//! A cluster loses most of its volumes or member files, and an administrator recovers it.

use std::ffi::OsStr;
use std::fs;
use std::process::Output;

use anyhow::{Context, Result, ensure};
use warren_testkit::{Broker, Cluster, DataDirectory};

use super::{check_all_nodes, publish};

/// The exit code of a refused recovery.
const CONFLICT: i32 = 4;

/// Runs `cluster recover` for a running or stopped node.
pub(crate) fn recover(cluster: &Cluster, node: usize, flags: &[&str]) -> Result<Output> {
    let words = [
        &["cluster", "recover", "--accept-loss"],
        flags,
        &["--data-dir"],
    ]
    .concat();
    let mut arguments: Vec<_> = words.iter().map(OsStr::new).collect();
    arguments.push(cluster.directory(node).path().as_os_str());
    Broker::output(&arguments)
}

fn check_refused(output: &Output, reason: &str) -> Result<()> {
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.code() == Some(CONFLICT) && error.contains(reason),
        "{output:?}"
    );
    Ok(())
}

/// Waits until a node reports a problem, and returns its message.
fn problem(cluster: &Cluster, node: usize, kind: &str) -> Result<String> {
    let is_problem = |line: &serde_json::Value| line["kind"] == kind && line["level"] == "WARN";
    let line = cluster.node(node)?.wait_for_line(is_problem);
    let line = line.with_context(|| cluster.last_lines())?;
    Ok(line["message"].as_str().unwrap_or_default().to_owned())
}

/// Starts three nodes that all have ten messages.
fn cluster_with_messages() -> Result<Cluster> {
    let cluster = Cluster::start(3)?;
    drop(publish(cluster.node(cluster.leader()?)?, "orders", 10)?);
    cluster.wait_until_complete()?;
    Ok(cluster)
}

#[test]
fn running_survivor_reports_the_lost_quorum_and_recovers() -> Result<()> {
    let mut cluster = cluster_with_messages()?;
    for node in 0..3 {
        check_refused(&recover(&cluster, node, &["--force"])?, "has a leader")?;
        ensure!(!cluster.node(node)?.has_logged("quorum_lost"));
        ensure!(!cluster.node(node)?.has_logged("no_cluster"));
    }
    // After a restart, the survivor remembers no leader.
    (0..3).try_for_each(|node| cluster.kill(node))?;
    cluster.start_node(2)?;
    cluster.empty_directory(0)?;
    cluster.start_node(0)?;
    cluster
        .node(2)?
        .wait_for_line(|line| line["message"] == "this node is a member of a cluster")?;
    // Node 1 may still have its volume.
    check_refused(&recover(&cluster, 2, &[])?, "may still elect a leader")?;
    ensure!(!cluster.node(2)?.has_logged("quorum_lost"));

    cluster.empty_directory(1)?;
    cluster.start_node(1)?;
    let remedy = format!(
        "the message log of {}, run `warren cluster recover",
        cluster.node_address(2)
    );
    for node in 0..3 {
        let message = problem(&cluster, node, "quorum_lost")?;
        ensure!(message.contains(&remedy), "{message}");
    }
    check_refused(
        &recover(&cluster, 0, &["--force"])?,
        "no complete message log",
    )?;
    let recovered = recover(&cluster, 2, &[])?;
    ensure!(recovered.status.success(), "{recovered:?}");
    check_refused(&recover(&cluster, 2, &[])?, "has a leader")?;
    check_all_nodes(&cluster, 10)?;

    // The restart after a leadership transfer must not recover again.
    cluster.command(&["cluster", "transfer-leadership"])?;
    cluster.leader_after(2)?;
    cluster.wait_until_follows(2)?;
    check_all_nodes(&cluster, 13)?;
    (0..3).try_for_each(|node| cluster.wait_until_ready(node))
}

#[test]
fn silent_nodes_are_given_up_by_force() -> Result<()> {
    let mut cluster = cluster_with_messages()?;
    (0..3).try_for_each(|node| cluster.kill(node))?;
    cluster.start_node(1)?;
    cluster
        .node(1)?
        .wait_for_line(|line| line["message"] == "this node is a member of a cluster")?;
    let recovered = recover(&cluster, 1, &["--force"])?;
    ensure!(recovered.status.success(), "{recovered:?}");
    let mut client = publish(cluster.node(cluster.leader()?)?, "orders", 1)?;
    let count = client.declare_queue("orders", true, true)?.0;
    ensure!(count == 11, "{count} messages");
    Ok(())
}

#[test]
fn cluster_is_recovered_without_any_member_file() -> Result<()> {
    let mut cluster = cluster_with_messages()?;
    (0..3).try_for_each(|node| cluster.kill(node))?;
    let members = |node| cluster.directory(node).path().join("members");
    fs::write(members(0), [7; 8192])?;
    fs::write(members(1), [])?;
    fs::remove_file(members(2))?;
    (0..3).try_for_each(|node| cluster.start_node(node))?;
    let message = problem(&cluster, 1, "quorum_lost")?;
    ensure!(message.contains("has lost its member file"), "{message}");

    cluster.kill(2)?;
    fs::write(cluster.directory(2).path().join("members"), [7; 8192])?;
    let recovered = recover(&cluster, 2, &[])?;
    ensure!(recovered.status.success(), "{recovered:?}");
    cluster.start_node(2)?;
    check_all_nodes(&cluster, 10)
}

#[test]
fn empty_nodes_report_that_there_is_no_cluster() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    (0..3).try_for_each(|node| cluster.kill(node))?;
    for node in 0..3 {
        cluster.empty_directory(node)?;
        cluster.start_node(node)?;
    }
    let message = problem(&cluster, 0, "no_cluster")?;
    ensure!(message.contains("restore a backup"), "{message}");
    ensure!(cluster.node(0)?.http("/readyz")?.1.contains(&message));
    Ok(())
}

#[test]
fn bootstrapping_node_joins_a_running_cluster_and_reports_one_that_starts_later() -> Result<()> {
    let mut cluster = cluster_with_messages()?;
    (0..3).try_for_each(|node| cluster.kill(node))?;
    // Unlike `empty_directory`, this keeps `cluster.bootstrap`.
    cluster.replace_directory(0, DataDirectory::new()?);
    cluster.start_node(0)?;
    cluster.leader()?;
    (1..3).try_for_each(|node| cluster.start_node(node))?;
    for node in 0..3 {
        problem(&cluster, node, "second_cluster")?;
    }

    cluster.kill(0)?;
    cluster.replace_directory(0, DataDirectory::new()?);
    cluster.start_node(0)?;
    cluster.wait_until_ready(0)?;
    ensure!(cluster.node(0)?.has_logged("another node has data"));
    let is_solved =
        |line: &serde_json::Value| line["kind"] == "second_cluster" && line["level"] == "INFO";
    cluster.node(1)?.wait_for_line(is_solved)?;
    check_all_nodes(&cluster, 10)
}
