//! Restores of a broker to a point during its migration.

use anyhow::{Context, Result};
use serde_json::{Value, json};
use warren_testkit::{Connection, HANG, wait_until};

use super::setup::{self, Node, Store, archived, numbers, publish, take_messages};

const MIGRATION: &str = "/api/warren/migration";
const RATE_LIMIT: &str = "/api/vhost-limits/%2F/max-published-bytes-per-second";

/// Starts a broker that writes to `store`, and prepares its migration from `source`.
fn prepare(source: &Node, store: &Store) -> Result<Node> {
    publish(&source.broker, 0..10)?;
    let node = Node::start(&store.backup())?;
    let settings = json!({
        "management_uri": format!("http://{}", source.broker.management),
        "username": "guest",
        "password": "guest",
    });
    node.broker
        .put(MIGRATION, &json!({"step": "prepare", "source": settings}))?;
    Ok(node)
}

fn step(node: &Node, name: &str) -> Result<()> {
    node.broker.put(MIGRATION, &json!({"step": name}))?;
    wait_for(node, "complete", "true")
}

/// Waits until a field of the migration's status contains these words.
fn wait_for(node: &Node, field: &str, words: &str) -> Result<()> {
    let mut status = Value::Null;
    wait_until(HANG, || {
        status = node.broker.api(MIGRATION)?;
        Ok(status[field].to_string().contains(words))
    })
    .with_context(|| status.to_string())
}

/// Returns a broker that is restored to the moment between the `steps` and the `last_step`.
fn restore_between(steps: &[&str], last_step: &str, source: &Node) -> Result<Node> {
    let store = Store::in_directory()?;
    let original = prepare(source, &store)?;
    for name in steps {
        step(&original, name)?;
    }
    archived(&original.broker)?;
    let restored = Node::start_on(store.restore(None)?.0, "")?;
    step(&original, last_step)?;
    Ok(restored)
}

#[test]
fn broker_from_before_the_cutover_reports_the_lockout() -> Result<()> {
    let source = Node::start("")?;
    let restored = restore_between(&[], "cutover", &source)?;
    restored.run(&["start-shovels"])?;
    wait_for(&restored, "problem", "this broker has forgotten")
}

#[test]
fn broker_from_before_the_finish_keeps_its_clients() -> Result<()> {
    let source = Node::start("")?;
    let restored = restore_between(&["cutover"], "finish", &source)?;
    restored.run(&["start-shovels"])?;
    wait_for(&restored, "access_revoked", "true")?;
    restored
        .broker
        .put(MIGRATION, &json!({"step": "finish", "force": true}))?;
    Connection::with_channel(restored.broker.address)?.close()
}

/// Begins a cutover that moves no message until [`RATE_LIMIT`] is removed.
fn hold_cutover(node: &Node) -> Result<()> {
    node.broker.put(RATE_LIMIT, &json!({"value": 0}))?;
    node.broker.put(MIGRATION, &json!({"step": "cutover"}))?;
    wait_for(node, "queues", "failed")
}

/// Returns a broker that is restored to the phase `moving`, after the original has completed the `last_step`.
fn restore_during_cutover(last_step: &str, source: &Node) -> Result<Node> {
    let store = Store::in_directory()?;
    let original = prepare(source, &store)?;
    hold_cutover(&original)?;
    archived(&original.broker)?;
    let restored = Node::start_on(store.restore(None)?.0, "")?;
    if last_step == "cutover" {
        original.broker.put(RATE_LIMIT, &json!({"value": -1}))?;
    }
    step(&original, last_step)?;
    // The abort deletes its temporary user last.
    if last_step == "abort" {
        wait_until(HANG, || {
            Ok(!source
                .broker
                .api("/api/users")?
                .to_string()
                .contains("warren-migration"))
        })?;
    }
    drop(original);
    restored.run(&["start-shovels"])?;
    Ok(restored)
}

#[test]
fn restore_to_a_point_during_the_cutover_is_a_loss() -> Result<()> {
    let source = Node::start("")?;
    let restored = restore_during_cutover("cutover", &source)?;
    wait_for(&restored, "losses", "a point during the cutover")
}

#[test]
fn broker_from_a_cutover_that_was_aborted_leaves_the_source_open() -> Result<()> {
    let source = Node::start("")?;
    let restored = restore_during_cutover("abort", &source)?;
    wait_for(&restored, "access_revoked", "true")?;
    wait_for(&restored, "serving", "neither")?;
    assert_eq!(
        take_messages(source.broker.address, "orders")?,
        numbers(0..10)
    );
    Ok(())
}

#[test]
fn standby_that_replaces_a_demoted_broker_completes_its_cutover_without_a_loss() -> Result<()> {
    let source = Node::start("")?;
    let store = Store::in_directory()?;
    let original = prepare(&source, &store)?;
    hold_cutover(&original)?;
    let token = original.run(&["demote"])?;
    let standby = Node::promoted(&store, &format!("promotion_token = {token:?}"))?;
    setup::wait_for(&standby.broker, |state| state["restored"].is_object())?;
    standby.broker.put(RATE_LIMIT, &json!({"value": -1}))?;
    step(&standby, "cutover")?;
    assert_eq!(standby.broker.api(MIGRATION)?["losses"], json!([]));
    assert_eq!(
        take_messages(standby.broker.address, "orders")?,
        numbers(0..10)
    );
    Ok(())
}
