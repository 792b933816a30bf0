//! A standby on a small volume of its own.

use std::fs;

use anyhow::Result;
use warren_testkit::DataDirectory;

use crate::setup::{
    Node, Publisher, SMALL_LOG, Store, archived, take_messages, wait_for, wait_for_progress,
    wait_for_reason,
};

#[test]
fn forced_standby_waits_for_space_on_its_volume() -> Result<()> {
    let store = Store::in_directory()?;
    let following = format!("{}standby = true\n", store.source());
    let primary = Node::start(&format!("{SMALL_LOG}{}", store.backup()))?;
    let standby = Node::start_on(DataDirectory::on_volume(64)?, &following)?;
    wait_for_progress(&standby, |it| it["time"].is_string())?;
    standby.broker.kill()?;
    let ballast = standby.directory.path().join("ballast");
    fs::write(&ballast, vec![1; 60 << 20])?;
    Publisher::connect(primary.broker.address)?.publish("orders", 0..1, 8 << 20)?;
    archived(&primary.broker)?;

    let standby = Node::start_on(standby.directory, &format!("{following}accept_loss = true"))?;
    wait_for_reason(&standby, "the promotion is waiting for a larger volume")?;
    fs::remove_file(ballast)?;
    wait_for(&standby.broker, |it| {
        it["restored"]["takeover"] == "failover"
    })?;
    assert_eq!(take_messages(standby.broker.address, "orders")?, [0]);
    Ok(())
}
