//! The example shop of `deploy/shop`, with Celery, Spring Boot and pika behind a sidecar, while its broker fails.

use std::net::Ipv4Addr;
use std::process::Command;

use anyhow::{Context, Result};
use warren_testkit::applications::shop::Shop;
use warren_testkit::command::output_of;
use warren_testkit::release::workspace;
use warren_testkit::sample::sample_size;
use warren_testkit::{Cluster, HANG, PodFiles, Service, wait_until};

const NODES: usize = 3;
const CONSUMERS: &str = "rabbitmq_consumers";

#[test]
fn shop_runs_each_job_once_through_killed_leaders_and_a_rolling_restart() -> Result<()> {
    let files = PodFiles::new()?;
    // A busy machine must not make a claim late.
    let claim_timeout = (HANG / 3).as_millis();
    let tls = files.broker_config((Ipv4Addr::LOCALHOST, 0).into());
    let config = format!("claim_timeout_ms = {claim_timeout}\n{tls}");
    let mut cluster = Cluster::start_with(NODES, &config, "")?;
    let service = Service::start()?;
    service.set_endpoints(cluster.tls_addresses());
    let sidecar = files.start_sidecar(service.address.port())?;
    let shop = Shop::open(sidecar.address)?;
    let verdict = disturb(&mut cluster, &service).and_then(|()| shop.close());
    verdict.with_context(|| cluster.last_lines()).map(drop)
}

#[test]
fn ledger_finds_each_kind_of_problem() -> Result<()> {
    output_of(
        Command::new("python3")
            .args(["-m", "unittest", "test_ledger"])
            .current_dir(workspace().join("deploy/shop"))
            .env("PYTHONDONTWRITEBYTECODE", "1"),
    )?;
    Ok(())
}

/// Kills leaders, and then restarts each node as an upgrade does, the leader last.
fn disturb(cluster: &mut Cluster, service: &Service) -> Result<()> {
    let consumers = cluster.node(cluster.leader()?)?.metric(CONSUMERS)?;
    let restart = |cluster: &mut Cluster, node: usize| {
        cluster.start_node(node)?;
        service.set_endpoints(cluster.tls_addresses());
        cluster.wait_until_repaired()?;
        // Each outage must meet running jobs.
        wait_until(HANG, || {
            let leader = cluster.node(cluster.leader()?)?;
            Ok(leader.metric(CONSUMERS).is_ok_and(|now| now >= consumers))
        })
        .context("the consumers have not returned")
    };
    for _ in 0..sample_size(1, 10) {
        let leader = cluster.leader()?;
        cluster.kill(leader)?;
        cluster.leader_after(leader)?;
        restart(cluster, leader)?;
    }
    let mut nodes = cluster.followers()?;
    nodes.push(cluster.leader()?);
    for node in nodes {
        cluster.take(node)?.stop()?;
        restart(cluster, node)?;
    }
    Ok(())
}
