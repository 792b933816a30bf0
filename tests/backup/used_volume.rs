//! Settings and volumes that are left over from an earlier restore or promotion.

use anyhow::{Context, Result};
use serde_json::json;
use warren_testkit::{Connection, request_as};

use crate::setup::{
    Node, Store, archived, assert_fails, publish, wait_for, wait_for_problem, wait_for_reason,
};

#[test]
fn promotion_does_not_serve_the_messages_of_an_old_volume() -> Result<()> {
    let store = Store::in_directory()?;
    for promotion in ["accept_loss = true", "promotion_token = \"1-00\""] {
        let old = Node::start("")?;
        publish(&old.broker, 0..1)?;
        let started = old
            .restart(&format!("{}standby = true\n{promotion}", store.source()))
            .and_then(|node| {
                assert!(Connection::open(node.broker.address).is_err());
                node.broker.wait_for_exit_and_log()
            });
        // The broker may end before or after it opens its ports.
        let log = format!("{started:?}");
        assert!(log.contains("has no effect"), "{log}");
    }
    Ok(())
}

#[test]
fn leftover_setting_does_not_promote_a_new_standby() -> Result<()> {
    let store = Store::in_directory()?;
    let writer = Node::start(&store.backup())?;
    publish(&writer.broker, 0..1)?;
    let token = writer.run(&["demote"])?;
    for promotion in [
        "accept_loss = true",
        &format!("promotion_token = {token:?}"),
    ] {
        let config = format!("{}standby = true\n{promotion}", store.source());
        let standby = Node::start(&config)?.restart(&config)?;
        wait_for_reason(&standby, "from an earlier promotion")?;
        assert!(Connection::open(standby.broker.address).is_err());
    }
    Ok(())
}

#[test]
fn volume_of_a_drill_reports_that_its_source_has_newer_data() -> Result<()> {
    let store = Store::in_directory()?;
    let writer = Node::start(&store.backup())?;
    publish(&writer.broker, 0..1)?;
    archived(&writer.broker)?;
    let drill = Node::start(&store.source())?;
    wait_for(&drill.broker, |it| it["restored"].is_object())?;
    publish(&writer.broker, 1..2)?;
    archived(&writer.broker)?;
    writer.broker.kill()?;

    let reused = drill.restart(&store.source())?;
    wait_for_problem(&reused.broker, "restore_failed", true)
}

#[test]
fn other_time_for_a_finished_restore_is_a_problem() -> Result<()> {
    let store = Store::in_directory()?;
    let writer = Node::start(&store.backup())?;
    let first = archived(&writer.broker)?;
    let first = first["latest"].as_str().context("a time")?;
    publish(&writer.broker, 0..1)?;
    archived(&writer.broker)?;
    let next = Store::in_directory()?;
    let config = format!("{}{}", next.backup(), store.source());
    let node = Node::start(&config)?;
    wait_for(&node.broker, |it| it["restored"].is_object())?;
    wait_for_problem(&node.broker, "restore_failed", false)?;

    let node = node.restart(&format!("{config}time = {first:?}"))?;
    archived(&node.broker)?;
    assert_fails(node.run(&["status"]), "has no effect");
    Ok(())
}

#[test]
fn import_of_definitions_keeps_the_origin_of_a_broker() -> Result<()> {
    let store = Store::in_directory()?;
    let writer = Node::start(&store.backup())?;
    archived(&writer.broker)?;
    let node = Node::start(&store.source())?;
    let before = wait_for(&node.broker, |it| it["restored"].is_object())?;
    let other =
        json!({"global_parameters": [{"name": "warren_restored", "value": {"cluster": "0"}}]});
    let (status, answer) = request_as(
        "guest:guest",
        node.broker.management,
        "POST",
        "/api/definitions",
        Some(&other),
    )?;
    assert!(status < 300, "{answer}");
    assert_eq!(node.broker.api("/api/warren/backup")?, before);
    Ok(())
}
