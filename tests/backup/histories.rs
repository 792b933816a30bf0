//! Volumes and buckets that return to a snapshot, so that one cluster has two histories.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use warren_testkit::command::output_of;

use crate::setup::{
    Node, Publisher, SMALL_LOG, Store, archived, assert_fails, numbers, publish, take_messages,
    wait_for, wait_for_progress, wait_for_reason,
};

/// Copies the objects of a backup over those in `to`, and deletes none.
fn copy_objects(from: &Store, to: &Path) -> Result<()> {
    output_of(Command::new("cp").arg("-r").arg(from.path(".")).arg(to))?;
    Ok(())
}

fn wait_until_current(standby: &Node, writer: &Node) -> Result<()> {
    let state = archived(&writer.broker)?;
    wait_for_progress(standby, |it| {
        it["time"].as_str() >= state["latest"].as_str() && it["problem"].is_null()
    })
}

/// Two brokers with the same cluster id and the messages 0 to 99. Each has its own copy of the backup.
fn fork() -> Result<[(Store, Node); 2]> {
    let store = Store::in_directory()?;
    let original = Node::start(&store.backup())?;
    publish(&original.broker, 0..100)?;
    archived(&original.broker)?;
    original.broker.stop()?;
    let snapshot = Store::in_directory()?;
    copy_objects(&store, &snapshot.path(""))?;
    let reverted = Node::start_on(original.directory.copy()?, &snapshot.backup())?;
    let original = Node::start_on(original.directory, &store.backup())?;
    Ok([(store, original), (snapshot, reverted)])
}

#[test]
fn standby_keeps_its_messages_when_the_writer_and_the_bucket_return_to_a_snapshot() -> Result<()> {
    let [(store, original), (snapshot, reverted)] = fork()?;
    let following = format!("{}standby = true\n", store.source());
    let standby = Node::start(&following)?;
    publish(&original.broker, 100..300)?;
    wait_until_current(&standby, &original)?;
    original.broker.kill()?;

    // These records have the places and the indexes of the others.
    publish(&reverted.broker, 300..800)?;
    let token = reverted.run(&["demote"])?;
    reverted.broker.kill()?;
    fs::remove_dir_all(store.path(""))?;
    fs::rename(snapshot.path(""), store.path(""))?;
    wait_for_reason(&standby, "has diverged from this standby")?;
    let standby = standby.restart(&format!("{following}promotion_token = {token:?}"))?;
    wait_for_reason(&standby, "has diverged from this standby")?;

    let standby = standby.restart(&format!("{following}accept_loss = true"))?;
    wait_for(&standby.broker, |state| state["restored"].is_object())?;
    let served = take_messages(standby.broker.address, "orders")?;
    assert_eq!(served, numbers(0..300));
    Ok(())
}

#[test]
fn copy_of_a_bucket_with_manifests_of_two_histories_is_corrupt() -> Result<()> {
    let [(store, original), (snapshot, reverted)] = fork()?;
    publish(&reverted.broker, 900..910)?;
    archived(&reverted.broker)?;
    reverted.broker.kill()?;
    let mut next = 100;
    while store.objects("manifests")?.len() <= snapshot.objects("manifests")?.len() + 1 {
        publish(&original.broker, next..next + 10)?;
        archived(&original.broker)?;
        next += 10;
    }
    original.broker.kill()?;

    // The replication of a bucket usually omits deletions.
    copy_objects(&snapshot, &store.path(""))?;
    assert_fails(store.restore(None), "has diverged from");
    assert_fails(store.run("verify", &[]), "has diverged from");
    let gaps = store.run("list", &[])?["gaps"].to_string();
    assert!(gaps.contains("has diverged from"), "{gaps}");
    let salvaged = Node::start(&format!("{}accept_loss = true", store.source()))?;
    wait_for(&salvaged.broker, |state| state["restored"].is_object())?;
    let served = take_messages(salvaged.broker.address, "orders")?;
    assert_eq!(served, [numbers(0..100), numbers(900..910)].concat());
    Ok(())
}

#[test]
fn standby_follows_a_writer_that_rebuilds_its_backup() -> Result<()> {
    let store = Store::in_directory()?;
    let trash = tempfile::tempdir()?;
    let following = format!("{}standby = true\n", store.source());
    let writing = format!("{SMALL_LOG}{}", store.backup());
    let writer = Node::start(&writing)?;
    let standby = Node::start(&following)?;
    publish(&writer.broker, 0..10)?;
    wait_until_current(&standby, &writer)?;

    // Another process writes the new backup, which has the last segment of the standby.
    writer.broker.kill()?;
    fs::remove_dir_all(store.path(""))?;
    let writer = Node::start_on(writer.directory, &writing)?;
    publish(&writer.broker, 10..20)?;
    let mut publisher = Publisher::connect(writer.broker.address)?;
    let mut pass_segments = || {
        for _ in 0..15 {
            publisher.publish("consumed", 0..150, 1_000)?;
            publisher.connection.purge_queue("consumed")?;
        }
        anyhow::Ok(())
    };
    wait_until_current(&standby, &writer)?;

    // The same process writes the next one, which lacks that segment.
    pass_segments()?;
    wait_until_current(&standby, &writer)?;
    standby.broker.freeze()?;
    pass_segments()?;
    archived(&writer.broker)?;
    fs::rename(store.path(""), trash.path().join("backup"))?;
    publish(&writer.broker, 20..30)?;
    standby.broker.resume()?;
    wait_until_current(&standby, &writer)?;

    let token = writer.run(&["demote"])?;
    let standby = standby.restart(&format!("{following}promotion_token = {token:?}"))?;
    wait_for(&standby.broker, |state| state["restored"].is_object())?;
    let served = take_messages(standby.broker.address, "orders")?;
    assert_eq!(served, numbers(0..30));
    Ok(())
}

#[test]
fn standby_follows_several_successors_of_its_writer_but_no_other_cluster() -> Result<()> {
    let store = Store::in_directory()?;
    let writing = format!("{}if_exists = \"restore\"", store.backup());
    let following = format!("{}standby = true\n", store.source());
    let mut writer = Node::start(&writing)?;
    let standby = Node::start(&following)?;
    publish(&writer.broker, 0..10)?;
    wait_until_current(&standby, &writer)?;
    standby.broker.kill()?;
    for first in [10, 20] {
        writer.broker.stop()?;
        writer = Node::start(&writing)?;
        archived(&writer.broker)?;
        publish(&writer.broker, first..first + 10)?;
    }
    let standby = Node::start_on(standby.directory, &following)?;
    wait_until_current(&standby, &writer)?;

    writer.broker.kill()?;
    fs::remove_dir_all(store.path(""))?;
    let other = Node::start(&writing)?;
    for number in 100..200 {
        publish(&other.broker, number..number + 1)?;
    }
    archived(&other.broker)?;
    wait_for_reason(&standby, "another cluster")?;
    let standby = standby.restart(&format!("{following}accept_loss = true"))?;
    wait_for(&standby.broker, |state| state["restored"].is_object())?;
    assert_eq!(
        take_messages(standby.broker.address, "orders")?,
        numbers(0..30)
    );
    Ok(())
}

#[test]
fn standby_follows_a_restarted_writer_despite_corruption_of_a_part_that_it_has() -> Result<()> {
    let store = Store::in_directory()?;
    let following = format!("{}standby = true\n", store.source());
    let writer = Node::start(&store.backup())?;
    let standby = Node::start(&following)?;
    publish(&writer.broker, 0..10)?;
    wait_until_current(&standby, &writer)?;
    standby.broker.kill()?;
    let writer = writer.restart(&store.backup())?;
    for first in [10, 20] {
        publish(&writer.broker, first..first + 10)?;
        archived(&writer.broker)?;
    }
    writer.broker.kill()?;
    fs::remove_file(&store.objects("parts")?[0])?;

    let standby = Node::start_on(standby.directory, &format!("{following}accept_loss = true"))?;
    wait_for(&standby.broker, |state| state["restored"].is_object())?;
    assert_eq!(
        take_messages(standby.broker.address, "orders")?,
        numbers(0..30)
    );
    Ok(())
}
