//! A node is ready when it has the log and a vote.

use std::ffi::OsStr;
use std::fs;

use anyhow::{Context, Result, bail, ensure};
use warren_testkit::{Broker, Cluster, HANG, HTTP_OK, to_queue, wait_until};

use super::{connect_publisher, publish_in_any_case};

/// An administrator replaces one volume after the other, as soon as all nodes are ready.
#[test]
fn node_with_a_new_volume_is_ready_when_another_volume_can_be_replaced() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    let leader = cluster.leader()?;
    let mut client = connect_publisher(cluster.node(leader)?.address, "orders")?;
    client.publish_all((0..200).map(|_| (to_queue("orders"), true, vec![0; 100_000])))?;
    client.wait_for_confirms(200)?;
    let followers = cluster.followers()?;
    cluster.kill(followers[0])?;
    cluster.empty_directory(followers[0])?;
    cluster.start_node(followers[0])?;
    let mut reasons = Vec::new();
    wait_until(HANG, || {
        let (status, reason) = cluster.node(followers[0])?.http("/readyz")?;
        if reasons.last() != Some(&reason) {
            reasons.push(reason);
        }
        Ok(status == HTTP_OK)
    })?;
    // The node first waits for the place of the lost one.
    let has_waited = reasons
        .iter()
        .any(|reason| reason.contains("already has all 3 members"));
    ensure!(has_waited, "{reasons:?}");
    cluster.kill(followers[1])?;
    publish_in_any_case(cluster.node(leader)?.address)?;
    ensure!(cluster.leader()? == leader, "{}", cluster.last_lines());
    Ok(())
}

/// The leader answers the requests of the command on each node.
#[test]
fn health_command_checks_the_follower_on_which_it_runs() -> Result<()> {
    let cluster = Cluster::start(3)?;
    let [corrupt, intact] = cluster.followers()?[..] else {
        bail!("two nodes follow");
    };
    let is_healthy = |node| {
        let directory = cluster.directory(node).path().as_os_str();
        let arguments = [OsStr::new("health"), OsStr::new("--data-dir"), directory];
        Ok(Broker::output(&arguments)?.status.success())
    };
    wait_until(HANG, || is_healthy(corrupt))?;
    fs::remove_dir_all(cluster.directory(corrupt).path().join("log"))?;
    wait_until(HANG, || Ok(!is_healthy(corrupt)?)).context("a node without a log is healthy")?;
    wait_until(HANG, || is_healthy(intact))
}

/// A restart of the other follower would stop all confirms until this one has caught up.
#[test]
fn follower_that_stays_behind_is_not_ready() -> Result<()> {
    let cluster = Cluster::start_with_network(3, "", "")?;
    let leader = cluster.node(cluster.leader()?)?;
    let slow = cluster.followers()?[0];
    let is_ready = || Ok(cluster.node(slow)?.http("/readyz")?.0 == HTTP_OK);
    wait_until(HANG, is_ready)?;
    cluster.network()?.set_slow_receiver(Some(slow));
    let mut client = connect_publisher(leader.address, "orders")?;
    client.publish_all((0..200).map(|_| (to_queue("orders"), true, vec![0; 100_000])))?;
    client.wait_for_confirms(200)?;
    wait_until(HANG, || {
        let problems = leader.api("/api/warren/problems")?;
        Ok(problems.to_string().contains("follower_lags"))
    })?;
    ensure!(!is_ready()?);
    cluster.network()?.set_slow_receiver(None);
    wait_until(HANG, is_ready)
}

#[test]
fn doctor_reports_missing_voters() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    let directory = cluster.directory(cluster.leader()?).path().to_owned();
    let wait_for_report = |expected: &str| {
        let arguments = [
            OsStr::new("doctor"),
            OsStr::new("--data-dir"),
            directory.as_os_str(),
        ];
        let mut report = String::new();
        wait_until(HANG, || {
            report = String::from_utf8(Broker::output(&arguments)?.stdout)?;
            Ok(report.contains(expected))
        })?;
        anyhow::Ok(report)
    };
    wait_for_report("no problems found")?;
    let lost = cluster.followers()?[0];
    cluster.kill(lost)?;
    let silent = format!("{}: this node is unresponsive", cluster.node_address(lost));
    let report = wait_for_report(&silent)?;
    let line = report.lines().find(|line| line.contains(&silent));
    let remedy = line.and_then(|line| line.split('`').nth(1));
    let words: Vec<_> = remedy.context("a command")?.split(' ').skip(1).collect();
    cluster.command(&words)?;
    wait_for_report("only 2 of the 3 nodes").map(drop)
}
