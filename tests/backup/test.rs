//! Backups of real broker processes in a directory. `tests/system/backup` covers a real S3 server.

mod corruption;
mod corruption_without_writer;
mod histories;
mod lost_cluster;
mod lost_records;
mod migration;
mod moments;
mod queues;
mod repairs;
mod setup;
mod standby;
mod used_volume;

use std::fs;

use anyhow::{Context, Result};
use serde_json::json;
use setup::{
    Node, Publisher, SMALL_LOG, Store, archived, assert_fails, numbers, publish, take_messages,
    text, wait_for, wait_for_problem,
};
use warren_testkit::{Broker, Cluster, DataDirectory, HANG, request_as, wait_until};

#[test]
fn commands_list_verify_and_restore_a_backup() -> Result<()> {
    let store = Store::in_directory()?;
    // With this interval, only the shutdown uploads the messages.
    let config = store.section("backup", "destination") + "interval_seconds = 3600";
    let node = Node::start(&config)?;
    wait_for(&node.broker, |it| {
        it["backup"]["last_checked"].is_string() && it["backup"]["state"] == "archiving"
    })?;
    assert!(node.run(&["status"])?.contains("archiving"));
    // These messages fit into the first segment, whose end would cause an upload, too.
    publish(&node.broker, 900..1_100)?;
    node.broker.stop()?;

    let listed = store.run("list", &[])?;
    let verified = store.run("verify", &[])?;
    assert_eq!(verified["time"], listed["latest"]);
    assert_eq!(verified["queues"], 1);
    assert_eq!(verified["messages"], 200);
    assert_eq!(store.messages("orders")?, numbers(900..1_100));
    let first = store.restore(listed["earliest"].as_str())?.1;
    assert_eq!(first["queues"], 0);

    let too_early = store.restore(Some("2020-01-01T00:00:00Z"));
    assert_fails(too_early, "before the earliest recovery point");
    assert_fails(store.restore(Some("yesterday")), "such as 2026");
    let in_place = store.run("restore", &["--data-dir", text(node.directory.path())]);
    assert_fails(in_place, "never overwrites messages");
    fs::remove_dir_all(store.path("manifests"))?;
    assert_fails(store.run("list", &[]), "there is no backup");
    Ok(())
}

#[test]
fn restored_broker_cannot_write_to_the_backup_of_the_original() -> Result<()> {
    let store = Store::in_directory()?;
    let config = format!("{}retention_seconds = 1", store.backup());
    let original = Node::start(&store.backup())?;
    publish(&original.broker, 0..10)?;
    archived(&original.broker)?;

    let restored = Node::start_on(store.restore(None)?.0, &config)?;
    publish(&restored.broker, 100..110)?;
    let state = wait_for(&restored.broker, |it| it["backup"]["state"] == "refused")?;
    let reason = state["backup"]["last_failure_reason"].to_string();
    assert!(reason.contains("another cluster"), "{reason}");
    assert_eq!(state["restored"]["source"], store.url);
    wait_for_problem(&restored.broker, "backup_failed", true)?;
    assert_fails(restored.run(&["demote"]), "another cluster");

    publish(&original.broker, 10..20)?;
    archived(&original.broker)?;
    assert_eq!(store.messages("orders")?, numbers(0..20));
    Ok(())
}

#[test]
fn only_one_of_two_copies_of_a_volume_continues_the_backup() -> Result<()> {
    let store = Store::in_directory()?;
    let config = format!("{SMALL_LOG}{}", store.backup());
    let Node {
        broker, directory, ..
    } = Node::start(&config)?;
    publish(&broker, 0..10)?;
    broker.stop()?;
    // Both have the same cluster, terms and places of records.
    let copy = Node::start_on(directory.copy()?, &config)?;
    let mut nodes = vec![Node::start_on(directory, &config)?, copy];
    publish(&nodes[0].broker, 100..110)?;
    publish(&nodes[1].broker, 200..210)?;

    let mut refused = None;
    wait_until(HANG, || {
        for (index, node) in nodes.iter().enumerate() {
            if node.broker.api("/api/warren/backup")?["backup"]["state"] == "refused" {
                refused = Some(index);
            }
        }
        Ok(refused.is_some())
    })?;
    let refused = refused.context("one is refused")?;
    let loser = nodes.remove(refused);
    let winner = nodes.remove(0);
    archived(&winner.broker)?;

    // The log has the refusal, so the next leader of a cluster has it, too.
    let marker = loser
        .broker
        .api("/api/global-parameters/warren_backup_diverged")?;
    assert_eq!(marker["value"]["destination"], store.url);

    // The refusal outlasts the segment in which both logs differ.
    let mut publisher = Publisher::connect(loser.broker.address)?;
    wait_until(HANG, || {
        publisher.publish("orders", 0..100, 1_000)?;
        publisher.connection.purge_queue("orders")?;
        Ok(!loser.directory.path().join("log/wal-00000000").exists())
    })?;
    let loser = loser.restart(&config)?;
    wait_for(&loser.broker, |it| it["backup"]["state"] == "refused")?;

    let first = if refused == 0 { 200 } else { 100 };
    let expected = [numbers(0..10), numbers(first..first + 10)].concat();
    assert_eq!(store.messages("orders")?, expected);
    Ok(())
}

#[test]
fn old_objects_are_deleted_unless_the_window_needs_them() -> Result<()> {
    let store = Store::in_directory()?;
    let node = Node::start(&format!(
        "{SMALL_LOG}{}retention_seconds = 1",
        store.backup()
    ))?;
    let mut publisher = Publisher::connect(node.broker.address)?;
    publisher.publish("old", 0..3, 100)?;
    archived(&node.broker)?;
    for _ in 0..30 {
        publisher.publish("orders", 0..100, 1_000)?;
        publisher.connection.purge_queue("orders")?;
    }
    archived(&node.broker)?;
    let manifests = store.objects("manifests")?;
    let parts = store.objects("parts")?;
    wait_until(HANG, || {
        publisher.publish("orders", 0..100, 1_000)?;
        publisher.connection.purge_queue("orders")?;
        let remaining = parts.iter().filter(|part| part.exists()).count();
        Ok(remaining < parts.len() / 2 && !manifests.iter().any(|old| old.exists()))
    })?;
    node.broker.kill()?;

    let listed = store.run("list", &[])?;
    for moment in ["earliest", "latest"] {
        let (directory, _) = store.restore(listed[moment].as_str())?;
        let broker = Broker::start(&directory)?;
        assert_eq!(take_messages(broker.address, "old")?, numbers(0..3));
    }
    Ok(())
}

#[test]
fn corrupt_or_missing_object_fails_verification_and_restore() -> Result<()> {
    let store = Store::in_directory()?;
    let node = Node::start(&store.backup())?;
    publish(&node.broker, 0..100)?;
    archived(&node.broker)?;
    node.broker.stop()?;

    let part = store.objects("parts")?.pop().context("a part")?;
    let intact = fs::read(&part)?;
    let mut corrupt = intact.clone();
    corrupt[intact.len() / 2] ^= 1;
    fs::write(&part, corrupt)?;
    assert_fails(store.run("verify", &[]), "does not match its checksum");
    assert_fails(store.restore(None), "does not match its checksum");
    fs::remove_file(&part)?;
    assert_fails(store.run("verify", &[]), "is missing");

    // No broker starts with half a log, and the restore can be repeated.
    let directory = DataDirectory::new()?;
    let flags = ["--data-dir", text(directory.path())];
    assert_fails(store.run("restore", &flags), "is missing");
    assert!(Broker::start(&directory).is_err());
    fs::write(&part, intact)?;
    assert_eq!(store.run("restore", &flags)?["messages"], 100);
    Ok(())
}

#[test]
fn failed_verification_is_a_problem_and_prevents_a_demotion() -> Result<()> {
    let store = Store::in_directory()?;
    fs::create_dir_all(store.path(""))?;
    fs::write(store.path("verified"), "a file in place of the directory")?;
    let node = Node::start(&format!("{}verify_seconds = 1", store.backup()))?;
    wait_for_problem(&node.broker, "backup_unverified", true)?;
    assert_fails(node.run(&["status"]), "verification of the backup");
    assert_fails(node.run(&["demote"]), "verification of the backup");
    fs::remove_file(store.path("verified"))?;
    wait_for_problem(&node.broker, "backup_unverified", false)
}

#[test]
fn backup_of_a_cluster_becomes_a_new_cluster() -> Result<()> {
    let store = Store::in_directory()?;
    let next = Store::in_directory()?;
    let original = Cluster::start_with(3, &store.backup(), "")?;
    let leader = original.node(original.leader()?)?;
    publish(leader, 0..100)?;
    archived(leader)?;
    drop(original);

    // The restored log has the records that made the old nodes members.
    let mut restored = Cluster::start_with(3, &(store.source() + &next.backup()), "")?;
    let first = restored.leader()?;
    publish(restored.node(first)?, 100..200)?;
    restored.kill(first)?;
    let second = restored.node(restored.leader_after(first)?)?;
    assert_eq!(archived(second)?["state"], "archiving");
    assert_eq!(next.messages("orders")?, numbers(0..200));
    assert_eq!(take_messages(second.address, "orders")?, numbers(0..200));
    Ok(())
}

#[test]
fn shovels_of_a_restored_broker_wait_for_an_administrator() -> Result<()> {
    let store = Store::in_directory()?;
    let original = Node::start(&store.backup())?;
    let shovel = json!({"value": {
        "src-uri": "amqp://", "src-queue": "orders", "dest-uri": "amqp://", "dest-queue": "moved",
    }});
    let path = "/api/parameters/shovel/%2F/mover";
    let management = original.broker.management;
    let (status, _) = request_as("guest:guest", management, "PUT", path, Some(&shovel))?;
    assert_eq!(status, 201);
    archived(&original.broker)?;

    let next = Store::in_directory()?;
    let copy = Node::start_on(store.restore(None)?.0, "")?.restart(&next.backup())?;
    let mut publisher = Publisher::connect(copy.broker.address)?;
    publisher.publish("rescued", 0..5, 100)?;
    publisher.publish("target", 5..6, 100)?;
    let to = format!("--to=amqp://{}", copy.broker.address);
    let mut command = Broker::command(&["move", "rescued", "target", &to, "--data-dir"])?;
    let moved = command.arg(copy.directory.path()).output()?;
    assert!(moved.status.success(), "{moved:?}");
    let shovels = copy.broker.api("/api/shovels")?.to_string();
    assert!(shovels.contains("stopped after a restore"), "{shovels}");

    // A planned swap does not start them either.
    let token = copy.run(&["demote"])?;
    let restored = Node::promoted(&next, &format!("promotion_token = {token:?}"))?;
    wait_for(&restored.broker, |it| {
        it["restored"]["takeover"] == "switchover"
    })?;
    let broker = &restored.broker;
    let shovels = broker.api("/api/shovels")?;
    let reason = shovels[0]["reason"].to_string();
    assert!(reason.contains("stopped after a restore"), "{shovels}");
    restored.run(&["start-shovels"])?;
    wait_until(HANG, || {
        Ok(broker.api("/api/shovels")?[0]["state"] == "running")
    })
}

#[test]
fn backup_on_only_one_node_is_a_problem() -> Result<()> {
    let store = Store::in_directory()?;
    let mut cluster = Cluster::start(3)?;
    let follower = cluster.followers()?[0];
    cluster.kill(follower)?;
    cluster.add_sections(follower, &store.backup());
    cluster.start_node(follower)?;
    wait_until(HANG, || {
        let problems = cluster.node(follower)?.api("/api/warren/problems");
        Ok(problems.is_ok_and(|it| it.to_string().contains("backup_differs")))
    })
}
