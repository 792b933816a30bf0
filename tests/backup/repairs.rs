//! A broker replaces the objects that its bucket has lost or corrupted.

use std::fs;

use anyhow::{Context, Result};
use warren_testkit::{Broker, DataDirectory, HANG, wait_until};

use crate::setup::{
    Node, Publisher, SMALL_LOG, Store, archived, assert_fails, corruption_message, flip_bit,
    numbers, publish, take_messages, text, wait_for, wait_for_problem,
};

/// Starts a broker whose backup has 30 messages in at least three manifests.
fn with_backup(store: &Store, config: &str) -> Result<Node> {
    let node = Node::start(config)?;
    for first in [0, 10, 20] {
        publish(&node.broker, first..first + 10)?;
        archived(&node.broker)?;
    }
    assert_eq!(store.messages("orders")?, numbers(0..30));
    Ok(node)
}

fn wait_for_repair(store: &Store) -> Result<()> {
    wait_until(HANG, || Ok(store.restore(None).is_ok()))?;
    assert_eq!(store.messages("orders")?, numbers(0..30));
    Ok(())
}

#[test]
fn verification_replaces_a_corrupt_part() -> Result<()> {
    let store = Store::in_directory()?;
    let _node = with_backup(&store, &format!("{}verify_seconds = 1", store.backup()))?;
    flip_bit(store.objects("parts")?.last().context("a part")?)?;
    wait_for_repair(&store)
}

#[test]
fn missing_part_is_replaced_without_a_verification() -> Result<()> {
    let store = Store::in_directory()?;
    let _node = with_backup(&store, &format!("{}retention_seconds = 10", store.backup()))?;
    fs::remove_file(store.objects("parts")?.last().context("a part")?)?;
    wait_for_repair(&store)
}

#[test]
fn restarted_broker_continues_after_a_corrupt_manifest() -> Result<()> {
    for from_end in [1, 2] {
        let store = Store::in_directory()?;
        let Node {
            broker, directory, ..
        } = with_backup(&store, &store.backup())?;
        broker.stop()?;
        let manifests = store.objects("manifests")?;
        flip_bit(&manifests[manifests.len() - from_end])?;
        let _node = Node::start_on(directory, &store.backup())?;
        wait_for_repair(&store)?;
    }
    Ok(())
}

#[test]
fn idle_broker_fills_an_emptied_destination_again() -> Result<()> {
    let store = Store::in_directory()?;
    let node = with_backup(&store, &store.backup())?;
    fs::rename(store.path("manifests"), store.path("removed"))?;
    wait_for_repair(&store)?;
    assert_fails(store.run("verify", &[]), "lost all earlier manifests");
    let node = node.restart(&store.backup())?;
    wait_for_problem(&node.broker, "backup_window_broken", true)
}

#[test]
fn lost_last_manifest_is_a_gap() -> Result<()> {
    let store = Store::in_directory()?;
    let node = with_backup(&store, &store.backup())?;
    fs::remove_file(store.objects("manifests")?.last().context("a manifest")?)?;
    node.broker
        .wait_for_metric("warren_backup_gaps_total", |gaps| gaps == 1.0)?;
    wait_for_repair(&store)
}

#[test]
fn moments_after_a_full_backup_need_no_earlier_object() -> Result<()> {
    for schedule in ["", "full_backup_seconds = 1"] {
        let store = Store::in_directory()?;
        let node = with_backup(&store, &format!("{SMALL_LOG}{}{schedule}", store.backup()))?;
        publish(&node.broker, 30..400)?;
        archived(&node.broker)?;
        let earlier = [store.objects("parts")?, store.objects("manifests")?].concat();
        if schedule.is_empty() {
            node.run(&["full-backup"])?;
        } else {
            let now = k8s_openapi::jiff::Timestamp::now();
            wait_for(&node.broker, |state| {
                let copied = state["backup"]["last_full_backup"].as_str();
                copied.and_then(|time| time.parse().ok()) > Some(now)
            })?;
        }
        node.broker.kill()?;
        assert_eq!(store.run("list", &[])?["gaps"], serde_json::json!([]));
        for object in earlier {
            // A listed file with a '#' was an unfinished upload.
            fs::remove_file(object).ok();
        }
        assert_eq!(store.messages("orders")?, numbers(0..400));
    }
    Ok(())
}

#[test]
fn corruption_of_earlier_moments_stays_a_problem() -> Result<()> {
    let store = Store::in_directory()?;
    let node = with_backup(&store, &store.backup())?;
    let part = store.objects("parts")?.pop().context("a part")?;
    node.run(&["full-backup"])?;
    flip_bit(&part)?;
    assert_fails(
        store.run("verify", &[]),
        "the latest recovery point is intact, but",
    );

    let node = node.restart(&format!("{}verify_seconds = 3600", store.backup()))?;
    wait_for_problem(&node.broker, "backup_window_broken", true)?;
    wait_for(&node.broker, |state| {
        !state["backup"]["last_verified"].is_null()
    })?;
    // The next leader and `list` know the corruption without a verification.
    let node = node.restart(&store.backup())?;
    wait_for_problem(&node.broker, "backup_window_broken", true)?;
    assert_fails(node.run(&["status"]), "does not match its checksum");
    assert_eq!(store.run("list", &[])?["gaps"][0]["corrupt"], true);
    flip_bit(&part)?;
    assert_ne!(store.run("list", &[])?["gaps"][0]["corrupt"], true);
    node.run(&["full-backup"])?;
    wait_for_problem(&node.broker, "backup_window_broken", false)
}

/// Starts a broker whose backup has 200 messages in several parts.
fn with_several_parts(store: &Store) -> Result<Node> {
    let node = Node::start(&format!("{SMALL_LOG}{}", store.backup()))?;
    let mut publisher = Publisher::connect(node.broker.address)?;
    for first in (0..200).step_by(25) {
        publisher.publish("orders", first..first + 25, 1_000)?;
        archived(&node.broker)?;
    }
    Ok(node)
}

#[test]
fn demotion_replaces_missing_parts_before_it_gives_a_token() -> Result<()> {
    let store = Store::in_directory()?;
    let node = with_several_parts(&store)?;
    store
        .objects("parts")?
        .iter()
        .try_for_each(fs::remove_file)?;
    node.run(&["demote"])?;
    assert_eq!(store.messages("orders")?, numbers(0..200));
    Ok(())
}

#[test]
fn next_backup_does_not_count_messages_whose_loss_was_accepted() -> Result<()> {
    let store = Store::in_directory()?;
    let node = with_several_parts(&store)?;
    // The checkpoint at a restart knows all messages, also those whose part is lost.
    let node = node.restart(&format!("{SMALL_LOG}{}", store.backup()))?;
    archived(&node.broker)?;
    node.broker.stop()?;
    let mut checked = 0;
    for part in &store.objects("parts")?[1..] {
        let intact = fs::read(part)?;
        let directory = DataDirectory::new()?;
        flip_bit(part)?;
        let first = store.run(
            "restore",
            &["--accept-loss", "--data-dir", text(directory.path())],
        )?;
        fs::write(part, intact)?;
        if !first["lost"].to_string().contains("messages of queue") {
            continue;
        }
        let next = Store::in_directory()?;
        archived(&Node::start_on(directory, &next.backup())?.broker)?;
        let directory = DataDirectory::new()?;
        let flags = ["--accept-loss", "--data-dir", text(directory.path())];
        assert_fails(next.run("restore", &flags[1..]), "has corrupt records");
        assert_eq!(next.run("restore", &flags)?["messages"], first["messages"]);
        checked += 1;
    }
    assert!(checked > 0, "no checkpoint knows a lost message");
    Ok(())
}

#[test]
fn restore_continues_without_a_corrupt_object_if_the_loss_is_accepted() -> Result<()> {
    let store = Store::in_directory()?;
    with_several_parts(&store)?.broker.stop()?;
    let mut continued = 0;
    let parts = store.objects("parts")?;
    let manifests = store.objects("manifests")?;
    // The first ones have the start of the only segment, and the only base.
    for object in [&parts[1..], &manifests[1..]].concat() {
        let intact = fs::read(&object)?;
        flip_bit(&object)?;
        let directory = DataDirectory::new()?;
        let result = store.run(
            "restore",
            &["--accept-loss", "--data-dir", text(directory.path())],
        );
        fs::write(&object, intact)?;
        let output = result.with_context(|| object.display().to_string())?;
        let broker = Broker::start(&directory)?;
        let mut connection = warren_testkit::Connection::with_channel(broker.address)?;
        let mut found = Vec::new();
        while let Some(message) = connection.get("orders")? {
            found.push(u64::from_le_bytes(
                *message.body.first_chunk().context("a number")?,
            ));
        }
        assert!(found.is_sorted(), "{found:?}");
        assert_eq!(output["messages"], found.len(), "{output}");
        assert!(
            found.len() == 200 || output["lost"][0].is_string(),
            "{output}"
        );
        continued += usize::from(found.len() < 200 && found.contains(&199));
    }
    assert!(
        continued > 0,
        "no restore has messages from behind the corruption"
    );
    Ok(())
}

#[test]
fn full_backup_keeps_the_messages_that_the_disk_has_corrupt_since_their_upload() -> Result<()> {
    let store = Store::in_directory()?;
    let node = with_several_parts(&store)?;
    corruption_message(&node.directory.path().join("log"), 30)?;
    node.run(&["full-backup"])?;
    assert_eq!(store.messages("orders")?, numbers(0..200));
    Ok(())
}

#[test]
fn restore_of_a_queue_continues_past_corruption_and_reports_it() -> Result<()> {
    let store = Store::in_directory()?;
    let node = with_several_parts(&store)?;
    let mut publisher = Publisher::connect(node.broker.address)?;
    wait_until(HANG, || {
        Ok(node.directory.path().join("log/checkpoint").exists())
    })?;
    publisher.publish("other", 0..1, 100)?;
    let before = archived(&node.broker)?;
    publisher.connection.purge_queue("orders")?;
    corruption_message(&store.path("parts"), 30)?;

    let time = before["latest"].as_str().context("a time")?;
    let command = ["restore-queue", "orders", "--time", time, "--accept-loss"];
    assert_fails(node.run(&command[..4]), "does not match its checksum");
    wait_for_problem(&node.broker, "backup_window_broken", true)?;
    publisher.connection.purge_queue("orders")?;
    let report = node.run(&command)?;
    assert!(report.contains("parts/"), "{report}");
    let found = take_messages(node.broker.address, "orders")?;
    assert!(!found.contains(&30) && found.contains(&199), "{found:?}");
    Ok(())
}

#[test]
fn records_that_are_corrupt_before_their_upload_are_reported() -> Result<()> {
    let store = Store::in_directory()?;
    let node = Node::start(&(store.section("backup", "destination") + "interval_seconds = 3600"))?;
    wait_for(&node.broker, |it| it["backup"]["state"] == "archiving")?;
    publish(&node.broker, 0..50)?;
    publish(&node.broker, 50..51)?;
    corruption_message(&node.directory.path().join("log"), 30)?;
    assert_fails(node.run(&["full-backup"]), "corrupt records");
    assert_fails(node.run(&["demote"]), "corrupt records");
    wait_for_problem(&node.broker, "backup_failed", true)?;
    let gaps = store.run("list", &[])?["gaps"].to_string();
    assert!(gaps.contains("on the writer's disk"), "{gaps}");
    assert_fails(store.restore(None), "corrupt records");

    let before = archived(&node.broker)?;
    let time = before["latest"].as_str().context("a time")?;
    Publisher::connect(node.broker.address)?
        .connection
        .purge_queue("orders")?;
    node.run(&["restore-queue", "orders", "--time", time, "--accept-loss"])?;
    let found = take_messages(node.broker.address, "orders")?;
    assert!(!found.contains(&30) && found.contains(&50), "{found:?}");
    Ok(())
}

#[test]
fn demoted_broker_fills_an_emptied_destination_again() -> Result<()> {
    let store = Store::in_directory()?;
    let node = with_backup(&store, &store.backup())?;
    let token = node.run(&["demote"])?;
    fs::rename(store.path("manifests"), store.path("removed"))?;
    wait_for_repair(&store)?;
    let standby = Node::promoted(&store, &format!("promotion_token = {token:?}"))?;
    wait_for(&standby.broker, |it| {
        it["restored"]["takeover"] == "switchover"
    })
    .map(drop)
}

#[test]
fn full_backup_does_not_upload_a_corrupt_checkpoint() -> Result<()> {
    let store = Store::in_directory()?;
    let node = with_several_parts(&store)?;
    let log = node.directory.path().join("log");
    wait_until(HANG, || {
        Ok(log.join("checkpoint").exists() && log.join("checkpoint.copy").exists())
    })?;
    for names in [&["checkpoint"][..], &["checkpoint", "checkpoint.copy"]] {
        for name in names {
            flip_bit(&log.join(name))?;
        }
        // Without an intact copy, the command fails until the node has written a new checkpoint.
        wait_until(HANG, || Ok(node.run(&["full-backup"]).is_ok()))?;
        assert_eq!(store.messages("orders")?, numbers(0..200));
    }
    Ok(())
}

#[test]
fn verification_marks_each_corrupt_part_despite_a_time_in_the_future() -> Result<()> {
    let store = Store::in_directory()?;
    let node = with_backup(&store, &store.backup())?;
    let parts = store.objects("parts")?;
    node.run(&["full-backup"])?;
    flip_bit(&parts[0])?;
    flip_bit(&parts[1])?;
    fs::create_dir(store.path("verified"))?;
    fs::write(store.path("verified/00000099000000000000"), "")?;
    let node = node.restart(&format!("{}verify_seconds = 3600", store.backup()))?;
    wait_for(&node.broker, |it| it["backup"]["last_verified"].is_string())?;
    flip_bit(&parts[0])?;
    let gaps = store.run("list", &[])?["gaps"].to_string();
    assert!(gaps.contains("does not match its checksum"), "{gaps}");
    Ok(())
}

#[test]
fn manifests_that_are_lost_while_the_broker_is_stopped_are_a_gap() -> Result<()> {
    for kept in [0, 1] {
        let store = Store::in_directory()?;
        let node = with_backup(&store, &store.backup())?;
        // Only the heartbeat shows the loss, and it follows the manifests with a delay.
        let latest = archived(&node.broker)?["latest"].take();
        wait_until(HANG, || {
            Ok(store.run("list", &[])?["last_heartbeat"].as_str() > latest.as_str())
        })?;
        node.broker.stop()?;
        assert!(store.run("list", &[])?["missing_until"].is_null());
        store.objects("manifests")?[kept..]
            .iter()
            .try_for_each(fs::remove_file)?;
        if kept > 0 {
            assert!(store.run("list", &[])?["missing_until"].is_string());
        }
        let node = Node::start_on(node.directory, &store.backup())?;
        node.broker
            .wait_for_metric("warren_backup_gaps_total", |gaps| gaps == 1.0)?;
        wait_for_repair(&store)?;
    }
    Ok(())
}

#[test]
fn heartbeat_names_the_changes_whose_parts_the_store_refuses() -> Result<()> {
    let store = Store::in_directory()?;
    let node = with_backup(&store, &store.backup())?;
    fs::rename(store.path("parts"), store.path("removed"))?;
    fs::write(store.path("parts"), "not a directory")?;
    publish(&node.broker, 30..40)?;
    wait_until(HANG, || {
        Ok(store.run("list", &[])?["missing_until"].is_string())
    })?;
    node.broker.kill()?;
    fs::remove_file(store.path("parts"))?;
    fs::rename(store.path("removed"), store.path("parts"))?;
    let expected = store.run("list", &[])?["missing_until"].take();
    assert_eq!(store.run("verify", &[])?["missing_until"], expected);
    assert_eq!(store.restore(None)?.1["missing_until"], expected);
    for restored in [
        Node::start(&store.source())?,
        Node::promoted(&store, "accept_loss = true")?,
    ] {
        wait_for(&restored.broker, |it| {
            it["restored"]["missing_until"] == expected
        })?;
    }
    Ok(())
}

#[test]
fn truncated_part_is_listed_and_replaced_without_a_verification() -> Result<()> {
    let store = Store::in_directory()?;
    let node = with_backup(&store, &store.backup())?;
    node.broker.stop()?;
    let parts = store.objects("parts")?;
    for part in &parts {
        let intact = fs::read(part)?;
        fs::write(part, &intact[1..])?;
        assert_eq!(store.run("list", &[])?["gaps"][0]["corrupt"], true);
        fs::write(part, intact)?;
    }
    fs::write(&parts[0], "")?;
    let _node = Node::start_on(node.directory, &store.backup())?;
    wait_for_repair(&store)
}
