//! A standby that follows a backup, and takes over.

use std::{fs, thread};

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use warren_testkit::machine::process::retry;
use warren_testkit::{Broker, Cluster, Connection, DataDirectory, HANG, request_as};

use crate::setup::{
    Node, Publisher, SMALL_LOG, Store, archived, corruption_message, numbers, publish,
    take_messages, wait_for, wait_for_progress, wait_for_reason,
};

const DEMOTION: &str = "/api/warren/backup/demotion";

/// Publishes messages that stay, and others that cause checkpoints.
fn publish_with_checkpoints(broker: &Broker, first: u64) -> Result<()> {
    let mut publisher = Publisher::connect(broker.address)?;
    for next in (first..first + 100).step_by(10) {
        publisher.publish("orders", next..next + 10, 100)?;
        publisher.publish("consumed", 0..150, 1_000)?;
        publisher.connection.purge_queue("consumed")?;
    }
    Ok(())
}

#[test]
fn standby_takes_over_with_the_current_token_and_all_messages() -> Result<()> {
    let east = Store::in_directory()?;
    let west = Store::in_directory()?;
    let following = format!("{}{}standby = true\n", west.backup(), east.source());
    // It starts before there is a backup.
    let standby = Node::start(&following)?;
    let primary = Node::start(&format!("{SMALL_LOG}{}", east.backup()))?;
    publish_with_checkpoints(&primary.broker, 0)?;
    let old_token = primary.run(&["demote"])?;
    assert!(Connection::open(primary.broker.address).is_err());
    let management = primary.broker.management;
    let (status, _) = request_as(
        "guest:guest",
        management,
        "GET",
        "/api/health/checks/is-in-service",
        None,
    )?;
    assert_eq!(status, 503);
    let queue = "/api/queues/%2F/late";
    let (status, _) = request_as("guest:guest", management, "PUT", queue, Some(&json!({})))?;
    assert_eq!(status, 400);

    primary.run(&["demote", "--end"])?;
    retry(HANG, || Connection::open(primary.broker.address))?;
    publish_with_checkpoints(&primary.broker, 100)?;
    let token = primary.run(&["demote"])?;
    let with_token = |token| format!("{following}promotion_token = {token:?}");
    standby.directory.configure(&with_token(&old_token))?;
    wait_for_reason(&standby, "does not end with the promotion token")?;
    assert!(Connection::open(standby.broker.address).is_err());

    // The demotion and its token outlast a restart.
    let primary = primary.restart(&east.backup())?;
    assert_eq!(primary.run(&["demote"])?, token);
    standby.directory.configure(&with_token(&token))?;
    let state = wait_for(&standby.broker, |state| state["backup"]["complete"] == true)?;
    assert_eq!(state["restored"]["takeover"], "switchover");
    assert_eq!(state["demoted"], false);
    assert_eq!(west.messages("orders")?, numbers(0..200));
    let served = take_messages(standby.broker.address, "orders")?;
    assert_eq!(served, numbers(0..200));
    Ok(())
}

#[test]
fn forced_standby_needs_no_bucket_and_names_its_last_moment() -> Result<()> {
    let store = Store::in_directory()?;
    let following = format!("{}standby = true\n", store.source());
    let primary = Node::start(&format!("{SMALL_LOG}{}", store.backup()))?;
    let mut standby = Node::start(&following)?;
    let shovel = json!({"value": {
        "src-uri": "amqp://", "src-queue": "other", "dest-uri": "amqp://", "dest-queue": "moved",
    }});
    let path = "/api/parameters/shovel/%2F/mover";
    request_as(
        "guest:guest",
        primary.broker.management,
        "PUT",
        path,
        Some(&shovel),
    )?;
    for first in [0, 100] {
        publish_with_checkpoints(&primary.broker, first)?;
        let state = archived(&primary.broker)?;
        wait_for_progress(&standby, |it| {
            it["time"].as_str() >= state["latest"].as_str()
        })?;
        standby = standby.restart(&following)?;
    }
    let segments = fs::read_dir(standby.directory.path().join("restoring"))?.count();
    assert!(segments < 40, "the standby keeps {segments} files");

    primary.broker.kill()?;
    let latest = store.run("list", &[])?["latest"].take();
    wait_for_progress(&standby, |progress| progress["time"] == latest)?;
    fs::remove_dir_all(store.path(""))?;
    let standby = standby.restart(&format!("{following}accept_loss = true"))?;
    let state = wait_for(&standby.broker, |state| state["restored"].is_object())?;
    let expected = json!({"source": store.url, "time": latest, "takeover": "failover"});
    assert_eq!(state["restored"], expected);
    // The old broker may still run its shovel.
    let shovels = standby.broker.api("/api/shovels")?.to_string();
    assert!(shovels.contains("stopped after a restore"), "{shovels}");
    let served = take_messages(standby.broker.address, "orders")?;
    assert_eq!(served, numbers(0..200));
    Ok(())
}

#[test]
fn small_parts_of_a_quiet_broker_are_merged() -> Result<()> {
    let store = Store::in_directory()?;
    let following = format!("{}standby = true\n", store.source());
    let primary = Node::start(&format!(
        "[log]\ncheckpoint_bytes = 131072\n{}",
        store.backup()
    ))?;
    let standby = Node::start(&following)?;
    let mut publisher = Publisher::connect(primary.broker.address)?;
    for number in 0..66 {
        publisher.publish("orders", number..number + 1, 100)?;
        archived(&primary.broker)?;
    }
    // A checkpoint causes a base, which the standby applies to its files.
    let mut next = 66;
    retry(HANG, || {
        publisher.publish("orders", next..next + 20, 1_000)?;
        next += 20;
        archived(&primary.broker)?;
        let base = last_base(&store)?;
        let parts = base["contents"]["segments"]["0"]["parts"].as_array();
        let is_merged = base["number"] != 1 && parts.is_some_and(|parts| parts.len() < 5);
        ensure!(is_merged, "{base}");
        Ok(())
    })?;
    assert_eq!(store.messages("orders")?, numbers(0..next));
    let standby = standby.restart(&format!("{following}accept_loss = true"))?;
    wait_for(&standby.broker, |state| state["restored"].is_object())?;
    let served = take_messages(standby.broker.address, "orders")?;
    assert_eq!(served, numbers(0..next));
    Ok(())
}

fn last_base(store: &Store) -> Result<Value> {
    for path in store.objects("manifests")?.into_iter().rev() {
        let text = fs::read_to_string(path)?;
        let manifest: Value = serde_json::from_str(text.lines().next().context("JSON")?)?;
        if manifest["contents"].is_object() {
            return Ok(manifest);
        }
    }
    bail!("the backup has no base")
}

#[test]
fn demoted_cluster_serves_no_client_after_a_failover() -> Result<()> {
    let store = Store::in_directory()?;
    let mut cluster = Cluster::start_with(3, &store.backup(), "")?;
    let first = cluster.node(cluster.leader()?)?;
    publish(first, 0..100)?;
    request_as("guest:guest", first.management, "PUT", DEMOTION, None)?;
    let token_of = |broker| {
        let state = wait_for(broker, |it| it["backup"]["demotion_token"].is_string())?;
        anyhow::Ok(state["backup"]["demotion_token"].clone())
    };
    let token = token_of(first)?;

    let killed = cluster.leader()?;
    cluster.kill(killed)?;
    let next = cluster.node(cluster.leader_after(killed)?)?;
    let state = wait_for(next, |it| it["backup"]["demotion_token"].is_string())?;
    assert_eq!(state["backup"]["demotion_token"], token);
    for address in cluster.addresses() {
        assert!(Connection::open(address).is_err());
    }
    let listed = store.run("list", &[]).context("list")?;
    assert_eq!(listed["demotion_token"], token);
    assert_eq!(store.messages("orders")?, numbers(0..100));
    Ok(())
}

#[test]
fn standby_reports_a_silent_writer() -> Result<()> {
    let store = Store::in_directory()?;
    let primary = Node::start(&store.backup())?;
    archived(&primary.broker)?;
    let standby = Node::start(&format!("{}standby = true", store.source()))?;
    primary.broker.freeze()?;
    wait_for_reason(&standby, "has been unresponsive")?;
    primary.broker.resume()?;
    wait_for_progress(&standby, |progress| progress["problem"].is_null())
}

#[test]
fn standby_repairs_its_volume_before_it_takes_over() -> Result<()> {
    let store = Store::in_directory()?;
    let following = format!("{}standby = true\n", store.source());
    let primary = Node::start(&format!("{SMALL_LOG}{}", store.backup()))?;
    publish(&primary.broker, 0..2_000)?;
    let token = primary.run(&["demote"])?;
    let standby = Node::start(&following)?;
    wait_for_reason(&standby, "has been demoted for more than")?;
    let files = standby.directory.path().join("restoring");
    corruption_message(&files, 30)?;
    fs::remove_file(files.join("wal-00000001"))?;

    let standby = standby.restart(&format!("{following}promotion_token = {token:?}"))?;
    wait_for(&standby.broker, |state| state["restored"].is_object())?;
    assert_eq!(
        take_messages(standby.broker.address, "orders")?,
        numbers(0..2_000)
    );
    Ok(())
}

#[test]
fn standby_reports_a_copy_of_the_bucket_that_gets_only_heartbeats() -> Result<()> {
    let store = Store::in_directory()?;
    let copy = Store::in_directory()?;
    let primary = Node::start(&store.backup())?;
    archived(&primary.broker)?;
    fs::create_dir_all(copy.path("manifests"))?;
    let first = "manifests/00000000000000000001";
    fs::copy(store.path(first), copy.path(first))?;
    for directory in ["parts", "heartbeat"] {
        std::os::unix::fs::symlink(store.path(directory), copy.path(directory))?;
    }
    publish(&primary.broker, 0..10)?;
    let standby = Node::start(&format!("{}standby = true", copy.source()))?;
    wait_for_reason(&standby, "have not arrived")
}

#[test]
fn standby_does_not_take_over_beside_a_backup_at_its_own_destination() -> Result<()> {
    let east = Store::in_directory()?;
    let west = Store::in_directory()?;
    let primary = Node::start(&east.backup())?;
    archived(&primary.broker)?;
    archived(&Node::start(&west.backup())?.broker)?;
    let following = format!("{}{}standby = true\n", west.backup(), east.source());
    let standby = Node::start(&following)?;
    wait_for_reason(&standby, "own destination")?;
    let token = primary.run(&["demote"])?;
    let standby = standby.restart(&format!("{following}promotion_token = {token:?}"))?;
    wait_for_reason(&standby, "own destination")
}

#[test]
fn forced_standby_without_a_bucket_reports_the_corruption_of_its_volume() -> Result<()> {
    let store = Store::in_directory()?;
    let following = format!("{}standby = true\n", store.source());
    let primary = Node::start(&store.backup())?;
    publish(&primary.broker, 0..1_500)?;
    primary.broker.stop()?;
    let latest = store.run("list", &[])?["latest"].take();
    let standby = Node::start(&following)?;
    wait_for_progress(&standby, |progress| progress["time"] == latest)?;
    fs::remove_dir_all(store.path(""))?;
    fs::remove_file(standby.directory.path().join("restoring/wal-00000001"))?;

    let standby = standby.restart(&format!("{following}accept_loss = true"))?;
    let state = wait_for(&standby.broker, |state| state["restored"].is_object())?;
    let corruption = state["restored"]["corruption"].to_string();
    assert!(corruption.contains("wal-00000001"), "{state}");
    assert!(
        Connection::with_channel(standby.broker.address)?
            .get("orders")?
            .is_some()
    );
    Ok(())
}

#[test]
fn forced_standby_gets_the_moments_before_a_corrupt_object() -> Result<()> {
    let store = Store::in_directory()?;
    let following = format!("{}standby = true\n", store.source());
    let primary = Node::start(&store.backup())?;
    let standby = Node::start(&following)?;
    wait_for_progress(&standby, |progress| progress["time"].is_string())?;
    standby.broker.freeze()?;
    for messages in [0..10, 10..11] {
        publish(&primary.broker, messages)?;
        archived(&primary.broker)?;
    }
    primary.broker.kill()?;
    corruption_message(&store.path("parts"), 10)?;

    let standby = standby.restart(&format!("{following}accept_loss = true"))?;
    wait_for(&standby.broker, |state| state["restored"].is_object())?;
    assert_eq!(
        take_messages(standby.broker.address, "orders")?,
        numbers(0..10)
    );
    Ok(())
}

#[test]
fn forced_standby_does_not_take_over_beside_a_later_backup_at_its_own_destination() -> Result<()> {
    let east = Store::in_directory()?;
    let west = Store::in_directory()?;
    let primary = Node::start(&east.backup())?;
    let following = format!("{}{}standby = true\n", west.backup(), east.source());
    let unusable = west.url.trim_start_matches("file://");
    fs::write(unusable, "not a directory")?;
    let standby = Node::start(&following)?;
    wait_for_reason(&standby, "would have no backup after promotion")?;
    primary.broker.kill()?;
    fs::remove_file(unusable)?;
    archived(&Node::start(&west.backup())?.broker)?;
    let standby = standby.restart(&format!("{following}accept_loss = true"))?;
    wait_for_reason(&standby, "has a backup up to")
}

#[test]
fn other_nodes_of_a_promoted_standby_restart_without_the_token() -> Result<()> {
    let store = Store::in_directory()?;
    let primary = Node::start(&store.backup())?;
    publish(&primary.broker, 0..10)?;
    let token = primary.run(&["demote"])?;
    let directories = vec![
        DataDirectory::new()?,
        DataDirectory::new()?,
        DataDirectory::new()?,
    ];
    let first = directories[0].path().to_owned();
    let promotion = thread::spawn(move || {
        retry(HANG, || Ok(fs::metadata(first.join("standby.url"))?))?;
        let config = fs::read_to_string(first.join("warren.toml"))?;
        let keys = format!("standby = true\npromotion_token = {token:?}");
        fs::write(
            first.join("promoted.toml"),
            config.replace("standby = true", &keys),
        )?;
        anyhow::Ok(fs::rename(
            first.join("promoted.toml"),
            first.join("warren.toml"),
        )?)
    });
    let following = format!("{}standby = true\n", store.source());
    let mut cluster = Cluster::start_on(directories, &following, "")?;
    promotion.join().expect("the thread does not panic")?;
    for node in 0..3 {
        cluster.kill(node)?;
    }
    for node in 1..3 {
        cluster.start_node(node)?;
    }
    let leader = cluster.node(cluster.leader()?)?;
    assert_eq!(take_messages(leader.address, "orders")?, numbers(0..10));
    Ok(())
}
