//! New brokers whose destination has the backup of a lost one.

use anyhow::{Context, Result};
use serde_json::json;
use warren_testkit::{Broker, Cluster, Connection, HANG, request_as, wait_until};

use crate::setup::{
    Node, Store, archived, now, numbers, publish, take_messages, wait_for, wait_for_progress,
    wait_for_reason,
};

fn restoring(store: &Store) -> String {
    format!("{}if_exists = \"restore\"\n", store.backup())
}

#[test]
fn new_broker_waits_beside_a_backup_until_the_destination_is_empty() -> Result<()> {
    let store = Store::in_directory()?;
    let lost = Node::start(&store.backup())?;
    publish(&lost.broker, 0..10)?;
    lost.broker.stop()?;
    let new = Node::start(&store.backup())?;
    wait_for_reason(&new, "set backup.if_exists")?;
    assert!(Connection::open(new.broker.address).is_err());
    std::fs::rename(store.path("manifests"), store.path("removed"))?;
    wait_for_reason(&new, "manifests are missing")?;
    std::fs::remove_file(store.path("heartbeat/writer"))?;
    archived(&new.broker).map(drop)
}

#[test]
fn old_backup_at_the_destination_does_not_replace_the_configured_source() -> Result<()> {
    let east = Store::in_directory()?;
    let west = Store::in_directory()?;
    for store in [&east, &west] {
        archived(&Node::start(&store.backup())?.broker)?;
    }
    for promotion in ["", "standby = true\naccept_loss = true"] {
        let node = Node::start(&format!("{}{}{promotion}", restoring(&east), west.source()))?;
        wait_for_reason(&node, "To restore the configured source")?;
    }
    Ok(())
}

#[test]
fn new_broker_restores_and_continues_the_backup_of_a_silent_one() -> Result<()> {
    let store = Store::in_directory()?;
    let old = Node::start(&restoring(&store))?;
    publish(&old.broker, 0..10)?;
    let before = archived(&old.broker)?;
    let standby = Node::start(&format!("{}standby = true", store.source()))?;
    wait_for_progress(&standby, |progress| progress["time"].is_string())?;
    let new = Node::start(&restoring(&store))?;
    // The old broker writes more heartbeats than a silent one may miss.
    for _ in 0..6 {
        let beat = std::fs::read(store.path("heartbeat/writer")).ok();
        wait_until(HANG, || {
            Ok(std::fs::read(store.path("heartbeat/writer")).ok() != beat)
        })?;
    }
    wait_for_reason(&new, "once its writer has been unresponsive")?;
    old.broker.freeze()?;
    let state = wait_for(&new.broker, |state| state["backup"]["complete"] == true)?;
    assert_eq!(state["restored"]["takeover"], "automatic");
    publish(&new.broker, 10..20)?;
    let new = new.restart(&restoring(&store))?;
    let after = archived(&new.broker)?;
    wait_for_progress(&standby, |it| {
        it["time"].as_str() >= after["latest"].as_str()
    })?;

    old.broker.resume()?;
    wait_for(&old.broker, |state| state["backup"]["state"] == "refused")?;
    assert_eq!(store.messages("orders")?, numbers(0..20));
    assert_eq!(store.restore(before["latest"].as_str())?.1["messages"], 10);
    Ok(())
}

#[test]
fn backup_of_a_demoted_broker_is_not_restored_automatically() -> Result<()> {
    let store = Store::in_directory()?;
    let old = Node::start(&restoring(&store))?;
    old.run(&["demote"])?;
    old.broker.kill()?;
    wait_for_reason(&Node::start(&restoring(&store))?, "was demoted")
}

#[test]
fn leader_whose_followers_have_stopped_completes_the_backup() -> Result<()> {
    let store = Store::in_directory()?;
    let settings = store.section("backup", "destination") + "interval_seconds = 3600\n";
    let mut cluster = Cluster::start_with(3, &settings, "")?;
    let leader = cluster.node(cluster.leader()?)?;
    wait_for(leader, |state| state["backup"]["state"] == "archiving")?;
    publish(leader, 0..100)?;
    for follower in cluster.followers()? {
        cluster.take(follower)?.stop()?;
    }
    wait_until(HANG, || Ok(store.run("verify", &[])?["messages"] == 100))
}

#[test]
fn stopped_cluster_has_all_messages_in_its_backup_and_returns_from_it() -> Result<()> {
    let store = Store::in_directory()?;
    // With this interval, only the stop uploads the messages.
    let settings = store.section("backup", "destination") + "interval_seconds = 3600\n";
    let mut cluster = Cluster::start_with(3, &settings, "")?;
    let leader = cluster.node(cluster.leader()?)?;
    wait_for(leader, |state| state["backup"]["state"] == "archiving")?;
    publish(leader, 0..100)?;
    let nodes: Vec<Broker> = (0..3)
        .map(|node| cluster.take(node))
        .collect::<Result<_>>()?;
    nodes.iter().try_for_each(Broker::terminate)?;
    nodes
        .into_iter()
        .try_for_each(|node| node.wait().map(drop))?;
    assert_eq!(store.messages("orders")?, numbers(0..100));

    // A new cluster would wait for the heartbeats of that interval.
    let heartbeat = json!({"id": 1, "period_seconds": 1});
    std::fs::write(store.path("heartbeat/writer"), heartbeat.to_string())?;
    let cluster = Cluster::start_with(3, &restoring(&store), "")?;
    let leader = cluster.node(cluster.leader()?)?;
    archived(leader)?;
    assert_eq!(take_messages(leader.address, "orders")?, numbers(0..100));
    Ok(())
}

#[test]
fn restored_messages_have_the_time_to_live_that_was_left() -> Result<()> {
    const TTL: u64 = 10_000;
    let store = Store::in_directory()?;
    let old = Node::start(&store.backup())?;
    let policy = json!({"pattern": "orders", "definition": {"message-ttl": TTL}});
    request_as(
        "guest:guest",
        old.broker.management,
        "PUT",
        "/api/policies/%2F/ttl",
        Some(&policy),
    )?;
    publish(&old.broker, 0..10)?;
    let moment = archived(&old.broker)?;
    let expired = now() + TTL;
    old.broker.kill()?;
    wait_until(HANG, || Ok(now() > expired))?;

    let (directory, _) = store.restore(Some(moment["latest"].as_str().context("a time")?))?;
    let restored = Node::start_on(directory, "")?;
    let mut connection = Connection::with_channel(restored.broker.address)?;
    assert!(connection.get("orders")?.is_some());
    wait_until(HANG, || {
        Ok(connection.declare_queue("orders", true, true)?.0 == 0)
    })
}

#[test]
fn restored_node_does_not_lead_beside_the_original_cluster() -> Result<()> {
    let store = Store::in_directory()?;
    let mut cluster = Cluster::start_with(3, &store.backup(), "")?;
    cluster.wait_until_complete()?;
    archived(cluster.node(cluster.leader()?)?)?;
    cluster.kill(0)?;
    cluster.replace_directory(0, store.restore(None)?.0);
    cluster.start_node(0)?;
    let node = cluster.node(0)?;
    crate::setup::wait_for_problem(node, "no_leader", true)?;
    assert!(!node.http("/readyz")?.0.contains("200"));
    Ok(())
}

#[test]
fn silence_in_a_store_that_refuses_writes_causes_no_restore() -> Result<()> {
    let store = Store::in_directory()?;
    archived(&Node::start(&store.backup())?.broker)?;
    std::fs::remove_dir_all(store.path("heartbeat"))?;
    std::fs::write(store.path("heartbeat"), "a file in place of the directory")?;
    wait_for_reason(&Node::start(&restoring(&store))?, "refuses writes")
}
