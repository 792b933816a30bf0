//! Migrations from a RabbitMQ cluster whose queues are on another node than the one that the movers use.

use anyhow::{Result, ensure};
use serde_json::json;
use warren_testkit::services::RabbitmqCluster;
use warren_testkit::{Broker, Connection, DataDirectory, HANG, wait_until};

use super::steps::{
    Addresses, CLASSIC, MIGRATION, fill_queue, hold_cutover, refusal, release_cutover, step,
    wait_for,
};
use super::with_each_release;

/// The node that has the queue `jobs`. The migration uses node 0.
const HOME: usize = 2;

const MESSAGES: u64 = 10;

/// Prepares a migration, lets `test` cause and end its outage, and then checks that all messages and the binding arrive.
fn migrate_after(test: impl Fn(&mut RabbitmqCluster, &Broker) -> Result<()>) -> Result<()> {
    with_each_release(|chroot| {
        let mut cluster = RabbitmqCluster::start(chroot.clone(), 3)?;
        let old = first_node(&cluster);
        fill_queue(cluster.address(HOME), "jobs", CLASSIC, (MESSAGES, 10))?;
        wait_until(HANG, || Ok(old.get("overview").is_ok()))?;
        old.call("POST", "bindings/%2F/e/amq.fanout/q/jobs", json!({}))?;
        let directory = DataDirectory::new()?;
        let new = Broker::start(&directory)?;
        old.prepare(&new)?;
        test(&mut cluster, &new)?;
        wait_for(&new, |status| status["complete"] == true)?;
        step(&new, "cutover")?;
        assert_eq!(new.api(MIGRATION)?["losses"], json!([]));
        step(&new, "finish")?;
        Addresses::of(&new).publish("amq.fanout", "", json!({}))?;
        assert_eq!(new.api("/api/queues/%2F/jobs")?["messages"], MESSAGES + 1);
        Ok(())
    })
}

fn first_node(cluster: &RabbitmqCluster) -> Addresses {
    Addresses {
        amqp: cluster.address(0),
        management: cluster.management(0),
    }
}

/// Kills the node of the queue, and waits until the others know it.
fn kill_home(cluster: &mut RabbitmqCluster) -> Result<()> {
    cluster.kill(HOME)?;
    wait_until(HANG, || {
        let nodes = first_node(cluster).get("nodes?disable_stats=true&sort=name");
        Ok(nodes.is_ok_and(|nodes| nodes[HOME]["running"] == false))
    })
}

#[test]
fn cutover_does_not_begin_while_a_node_is_down() -> Result<()> {
    migrate_after(|cluster, new| {
        kill_home(cluster)?;
        let reason = refusal(new, &json!({"step": "cutover"}))?;
        ensure!(reason.contains("is down or cut off"), "{reason}");
        cluster.restart(HOME)
    })
}

#[test]
fn queue_of_a_node_that_fails_during_the_cutover_is_neither_empty_nor_lost() -> Result<()> {
    migrate_after(|cluster, new| {
        hold_cutover(new)?;
        kill_home(cluster)?;
        release_cutover(new)?;
        let status = wait_for(new, |status| status["queues"][0]["messages"].is_null())?;
        ensure!(status["queues"][0]["state"] == "failed", "{status}");
        wait_for(new, |status| {
            status["warnings"]
                .to_string()
                .contains("may have lost some")
        })?;
        let reason = refusal(new, &json!({"step": "finish"}))?;
        ensure!(reason.contains("'jobs' in '/' (not counted)"), "{reason}");
        cluster.restart(HOME)
    })
}

#[test]
fn queue_that_has_moved_loses_nothing_with_its_node() -> Result<()> {
    migrate_after(|cluster, new| {
        step(new, "cutover")?;
        kill_home(cluster)?;
        wait_for(new, |status| status["queues"][0]["state"] == "failed")?;
        let reason = refusal(new, &json!({"step": "finish"}))?;
        ensure!(reason.contains("is down or cut off"), "{reason}");
        cluster.forget(HOME)
    })
}

#[test]
fn stream_that_the_movers_cannot_read_is_found_before_clients_lose_their_broker() -> Result<()> {
    with_each_release(|chroot| {
        let cluster = RabbitmqCluster::start(chroot.clone(), 3)?;
        let old = first_node(&cluster);
        let single = ("stream", "x-initial-cluster-size", 1);
        fill_queue(cluster.address(HOME), "events", single, (MESSAGES, 10))?;
        wait_until(HANG, || Ok(old.get("overview").is_ok()))?;
        let directory = DataDirectory::new()?;
        let new = Broker::start(&directory)?;
        let reason = refusal(&new, &old.request("cutover"))?;
        ensure!(
            reason.contains("cannot read the stream 'events'"),
            "{reason}"
        );
        Connection::open(old.amqp)?.close()
    })
}
