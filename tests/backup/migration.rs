//! Restores of a broker to a moment of its migration.

use anyhow::{Context, Result};
use serde_json::{Value, json};
use warren_testkit::{Connection, HANG, wait_until};

use super::setup::{self, Node, Store, archived, assert_fails, numbers, publish, take_messages};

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
fn broker_from_before_an_undo_closes_no_client_of_the_source() -> Result<()> {
    let source = Node::start("")?;
    let restored = restore_between(&["switch"], "undo", &source)?;
    let mut client = Connection::with_channel(source.broker.address)?;
    restored.run(&["start-shovels"])?;
    wait_for(&restored, "problem", "has ended its lockout")?;
    step(&restored, "undo")?;
    // The restored broker cannot know which of its messages have returned already.
    assert_eq!(client.declare_queue("orders", true, true)?.0, 20);
    Ok(())
}

#[test]
fn broker_from_before_the_finish_keeps_its_clients() -> Result<()> {
    let source = Node::start("")?;
    let restored = restore_between(&["switch"], "finish", &source)?;
    restored.run(&["start-shovels"])?;
    assert_fails(step(&restored, "undo"), "as after a finished migration");
    restored
        .broker
        .put(MIGRATION, &json!({"step": "finish", "force": true}))?;
    Connection::with_channel(restored.broker.address)?.close()
}

#[test]
fn broker_from_before_a_second_switch_reports_the_lockout() -> Result<()> {
    let source = Node::start("")?;
    let restored = restore_between(&["switch", "undo"], "switch", &source)?;
    restored.run(&["start-shovels"])?;
    wait_for(&restored, "problem", "this broker has forgotten")
}

/// Begins a switch that moves no message until [`RATE_LIMIT`] is removed.
fn hold_switch(node: &Node) -> Result<()> {
    node.broker.put(RATE_LIMIT, &json!({"value": 0}))?;
    node.broker.put(MIGRATION, &json!({"step": "switch"}))?;
    wait_for(node, "queues", "failed")
}

/// Returns a broker that is restored to the phase `moving`, after the original has completed the `last_step`.
fn restore_during_switch(last_step: &str, source: &Node) -> Result<Node> {
    let store = Store::in_directory()?;
    let original = prepare(source, &store)?;
    hold_switch(&original)?;
    archived(&original.broker)?;
    let restored = Node::start_on(store.restore(None)?.0, "")?;
    original.broker.put(RATE_LIMIT, &json!({"value": -1}))?;
    step(&original, last_step)?;
    drop(original);
    restored.run(&["start-shovels"])?;
    Ok(restored)
}

#[test]
fn restore_to_a_moment_during_the_switch_is_a_loss() -> Result<()> {
    let source = Node::start("")?;
    let restored = restore_during_switch("switch", &source)?;
    wait_for(&restored, "losses", "a moment during the switch")
}

#[test]
fn broker_from_a_switch_that_was_undone_locks_the_source_only_on_request() -> Result<()> {
    let source = Node::start("")?;
    let restored = restore_during_switch("undo", &source)?;
    wait_for(&restored, "problem", "has ended its lockout")?;
    Connection::with_channel(source.broker.address)?.close()?;
    restored.broker.put(RATE_LIMIT, &json!({"value": -1}))?;
    step(&restored, "switch")?;
    assert!(Connection::with_channel(source.broker.address).is_err());
    Ok(())
}

#[test]
fn standby_that_replaces_a_demoted_broker_completes_its_switch_without_a_loss() -> Result<()> {
    let source = Node::start("")?;
    let store = Store::in_directory()?;
    let original = prepare(&source, &store)?;
    hold_switch(&original)?;
    let token = original.run(&["demote"])?;
    let standby = Node::promoted(&store, &format!("promotion_token = {token:?}"))?;
    setup::wait_for(&standby.broker, |state| state["restored"].is_object())?;
    standby.broker.put(RATE_LIMIT, &json!({"value": -1}))?;
    step(&standby, "switch")?;
    assert_eq!(standby.broker.api(MIGRATION)?["losses"], json!([]));
    assert_eq!(
        take_messages(standby.broker.address, "orders")?,
        numbers(0..10)
    );
    Ok(())
}
