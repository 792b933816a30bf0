//! A single broker drops corrupt records that its backup still has.

use std::fs;

use anyhow::{Context, Result};
use warren_testkit::machine::process::retry;
use warren_testkit::{Connection, DataDirectory, HANG, wait_until};

use crate::setup::{
    Node, Publisher, SMALL_LOG, Store, archived, assert_fails, corruption_message, numbers,
    publish, take_messages, text, wait_for, wait_for_problem, wait_for_reason,
};

/// Publishes and purges messages until the node has written two checkpoints. The second one knows all earlier messages, and
/// records follow the first one, so that even an idle backup uploads it.
fn write_two_checkpoints(node: &Node) -> Result<()> {
    let checkpoint = node.directory.path().join("log/checkpoint");
    let mut publisher = Publisher::connect(node.broker.address)?;
    for _ in 0..2 {
        let last = fs::read(&checkpoint).ok();
        wait_until(HANG, || {
            publisher.publish("consumed", 0..40, 1_000)?;
            publisher.connection.purge_queue("consumed")?;
            Ok(fs::read(&checkpoint).ok() != last)
        })?;
    }
    // A kill could undo the last purge.
    publisher.connection.delete_queue("consumed").map(drop)
}

#[test]
fn lost_segment_with_queued_messages_fails_each_check() -> Result<()> {
    let store = Store::in_directory()?;
    let config = format!("{SMALL_LOG}{}", store.backup());
    let node = Node::start(&config)?;
    for first in (0..2_000).step_by(40) {
        publish(&node.broker, first..first + 40)?;
    }
    write_two_checkpoints(&node)?;
    let before = archived(&node.broker)?;
    node.broker.stop()?;
    fs::remove_file(node.directory.path().join("log/wal-00000002"))?;
    let node = Node::start_on(node.directory, &config)?;
    // Until the backup has a checkpoint without the segment, it reports the loss only as a gap.
    write_two_checkpoints(&node)?;
    wait_for(&node.broker, |it| it["backup"]["corrupt_records"] == true)?;

    // The next process finds no corruption on its disk.
    let node = node.restart(&config)?;
    let after = archived(&node.broker)?;
    let after = after["latest"].as_str().context("a time")?;
    assert_fails(node.run(&["demote"]), "corrupt records");
    assert_fails(
        store.run("verify", &["--time", after]),
        "the writer has lost",
    );
    assert_fails(store.restore(None), "the writer has lost");
    wait_for_reason(
        &Node::start(&format!("{}standby = true", store.source()))?,
        "the writer has lost",
    )?;
    let directory = DataDirectory::new()?;
    let salvaged = store.run(
        "restore",
        &["--accept-loss", "--data-dir", text(directory.path())],
    )?;

    Connection::with_channel(node.broker.address)?.purge_queue("orders")?;
    node.run(&["restore-queue", "orders", "--time", after, "--accept-loss"])?;
    let rest = take_messages(node.broker.address, "orders")?;
    assert!(rest.len() < 2_000 && rest.contains(&1_999));
    assert_eq!(salvaged["messages"], rest.len());
    node.run(&[
        "restore-queue",
        "orders",
        "--time",
        before["latest"].as_str().context("a time")?,
    ])?;
    assert_eq!(
        take_messages(node.broker.address, "orders")?,
        numbers(0..2_000)
    );
    wait_until(HANG, || Ok(node.run(&["full-backup"]).is_ok()))
}

#[test]
fn start_without_a_corrupt_record_names_the_last_moment_that_has_it() -> Result<()> {
    let store = Store::in_directory()?;
    let node = Node::start(&store.backup())?;
    for messages in [0..50, 50..51] {
        publish(&node.broker, messages)?;
    }
    archived(&node.broker)?;
    node.broker.kill()?;
    corruption_message(&node.directory.path().join("log"), 30)?;
    // This process cannot upload, and the next one finds no corruption.
    let node = Node::start_on(
        node.directory,
        "[backup]\ndestination = \"file:///dev/null/backup\"",
    )?;
    wait_until(HANG, || {
        let is_recorded = node
            .broker
            .api("/api/global-parameters/warren_backup_loss")
            .is_ok();
        Ok(is_recorded && node.directory.path().join("log/checkpoint").exists())
    })?;
    let node = node.restart(&store.backup())?;
    wait_for_problem(&node.broker, "backup_window_broken", true)?;
    assert_fails(node.run(&["status"]), "that were corrupt on its disk");
    let gap = store.run("list", &[])?["gaps"][0].take();
    let before = gap["after"].as_str().context("a time")?;
    let (_, whole) = store.restore(Some(before))?;
    assert!(
        whole["messages"] == 51 && whole["lost"].is_null(),
        "{whole}"
    );

    // Each kind of restore of a later moment names the loss.
    publish(&node.broker, 51..52)?;
    let later = archived(&node.broker)?;
    let later = later["latest"].as_str().context("a time")?;
    let restored = Node::start(&store.source())?;
    for report in [
        store.restore(None)?.1["lost"].to_string(),
        wait_for(&restored.broker, |it| it["restored"].is_object())?["restored"]["corruption"]
            .to_string(),
        node.run(&["restore-queue", "orders", "--time", later, "--append"])?,
    ] {
        assert!(report.contains("were corrupt on its disk"), "{report}");
    }
    Ok(())
}

#[test]
fn demotion_that_drops_a_record_has_no_token() -> Result<()> {
    let store = Store::in_directory()?;
    let following = format!("{}standby = true\n", store.source());
    let standby = Node::start(&following)?;
    let node = Node::start(&store.backup())?;
    for messages in [0..50, 50..51] {
        publish(&node.broker, messages)?;
    }
    archived(&node.broker)?;
    corruption_message(&node.directory.path().join("log"), 30)?;
    assert_fails(node.run(&["demote"]), "the demotion has no token");
    wait_for_reason(&standby, "the demotion has no token")?;
    // A start with this checkpoint does not read the corrupt record.
    wait_until(HANG, || {
        Ok(node.directory.path().join("log/checkpoint").exists())
    })?;
    let node = node.restart(&store.backup())?;
    assert!(archived(&node.broker)?["demotion_token"].is_null());
    wait_for_problem(&node.broker, "backup_failed", true)?;
    assert!(store.run("list", &[])?["demotion_token"].is_null());

    let gap = store.run("list", &[])?["gaps"][0].take();
    let before = gap["after"].as_str().context("a time")?;
    node.run(&["demote", "--end"])?;
    retry(HANG, || Connection::with_channel(node.broker.address))?.purge_queue("orders")?;
    node.run(&["restore-queue", "orders", "--time", before])?;
    let token = node.run(&["demote"])?;
    let standby = standby.restart(&format!("{following}promotion_token = {token:?}"))?;
    let state = wait_for(&standby.broker, |it| {
        it["restored"]["takeover"] == "switchover"
    })?;
    assert!(
        state["restored"]["corruption"]
            .to_string()
            .contains("were corrupt on its disk"),
        "{state}"
    );
    assert_eq!(
        take_messages(standby.broker.address, "orders")?,
        numbers(0..51)
    );
    Ok(())
}

#[test]
fn broker_with_a_deleted_segment_is_not_demoted() -> Result<()> {
    let store = Store::in_directory()?;
    let node = Node::start(&store.backup())?;
    publish(&node.broker, 0..2)?;
    fs::remove_file(node.directory.path().join("log/wal-00000000"))?;
    wait_for_problem(&node.broker, "files_missing", true)?;
    assert_fails(node.run(&["demote", "--seconds", "10"]), "wal-00000000");
    assert_eq!(take_messages(node.broker.address, "orders")?, numbers(0..2));
    Ok(())
}

#[test]
fn message_that_is_dropped_at_its_delivery_is_reported() -> Result<()> {
    let store = Store::in_directory()?;
    let node = Node::start(&store.backup())?;
    publish(&node.broker, 0..2)?;
    // The new process has no message in its memory.
    let node = node.restart(&store.backup())?;
    archived(&node.broker)?;
    corruption_message(&node.directory.path().join("log"), 0)?;
    Connection::with_channel(node.broker.address)?.get("orders")?;
    wait_for_problem(&node.broker, "backup_window_broken", true)?;
    let listed = store.run("list", &[])?;
    let gap = listed["gaps"]
        .as_array()
        .and_then(|gaps| gaps.iter().find(|gap| gap["corrupt"] == true));
    assert_eq!(
        store.restore(gap.context("a gap")?["after"].as_str())?.1["messages"],
        2
    );
    Ok(())
}

#[test]
fn moment_that_ends_with_a_corrupt_record_needs_an_accepted_loss() -> Result<()> {
    let store = Store::in_directory()?;
    let config = store.section("backup", "destination") + "interval_seconds = 3600";
    let node = Node::start(&config)?;
    wait_for(&node.broker, |it| it["backup"]["state"] == "archiving")?;
    for messages in [0..5, 5..6] {
        publish(&node.broker, messages)?;
    }
    corruption_message(&node.directory.path().join("log"), 5)?;
    // The first command has the broker upload its records.
    let restore_queue =
        |time: &str| node.run(&["restore-queue", "orders", "--append", "--time", time]);
    assert_fails(
        restore_queue("2200-01-01T00:00:00Z"),
        "after the latest recovery point",
    );
    let state = archived(&node.broker)?;
    assert_fails(
        restore_queue(state["latest"].as_str().context("a time")?),
        "already corrupt on the writer's disk",
    );

    assert_fails(store.restore(None), "--accept-loss");
    let directory = DataDirectory::new()?;
    store.run(
        "restore",
        &["--accept-loss", "--data-dir", text(directory.path())],
    )?;
    let restored = Node::start_on(directory, "")?;
    publish(&restored.broker, 6..7)?;
    assert_eq!(
        take_messages(restored.broker.address, "orders")?,
        [0, 1, 2, 3, 4, 6]
    );
    Ok(())
}
