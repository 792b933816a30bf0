//! The restore of messages from the backup.

use anyhow::{Context, Result, ensure};
use serde_json::json;
use tempfile::TempDir;
use warren_testkit::{HANG, request_as, wait_until};

use super::UiSession;

/// A broker whose queue `orders` has lost three messages in a purge.
struct Accident {
    ui: UiSession,
    /// A moment before the purge.
    moment: String,
    _bucket: TempDir,
}

impl Accident {
    fn cause() -> Result<Self> {
        let bucket = tempfile::tempdir()?;
        let config = format!(
            "[backup]\ndestination = 'file://{}'\ninterval_seconds = 1\n",
            bucket.path().display()
        );
        let mut ui = UiSession::start_with(&config)?;
        ui.client.declare_queue("orders", true, false)?;
        ui.go("#/queues/%2F/orders")?;
        for payload in ["one", "two", "three"] {
            ui.submit("Publish", &[("Payload", payload)])?;
        }
        let mut backup = json!({});
        wait_until(HANG, || {
            backup = ui.broker.api("/api/warren/backup")?["backup"].take();
            Ok(backup["complete"] == true)
        })?;
        ui.pick("Purge messages")?;
        ui.complete(&[])?;
        ensure!(ui.ready("orders")? == 0);
        Ok(Self {
            ui,
            moment: backup["latest"].as_str().context("a moment")?.to_owned(),
            _bucket: bucket,
        })
    }

    fn restore(&self) -> Result<()> {
        self.ui.go("#/backup")?;
        let fields = [("Queue", "orders"), ("Point in time", &self.moment)];
        self.ui.submit("Restore messages", &fields)
    }

    fn limit_length(&self, messages: u32) -> Result<()> {
        let policy = json!({"pattern": "^orders$", "definition": {"max-length": messages}});
        self.ui.broker.put("/api/policies/%2F/short", &policy)?;
        Ok(())
    }
}

#[test]
fn purged_messages_return_from_the_backup() -> Result<()> {
    let mut accident = Accident::cause()?;
    accident.restore()?;
    accident.ui.browser.wait_for("Restore complete.")?;
    assert_eq!(accident.ui.ready("orders")?, 3);
    accident.ui.check_appearance()
}

#[test]
fn failed_restore_continues_without_duplicates() -> Result<()> {
    let mut accident = Accident::cause()?;
    accident.limit_length(2)?;
    accident.restore()?;
    accident.ui.browser.wait_for("reached its length limit")?;
    accident.limit_length(100)?;
    accident.ui.submit("Continue", &[])?;
    accident.ui.browser.wait_for("Restore complete.")?;
    assert_eq!(accident.ui.ready("orders")?, 3);
    Ok(())
}

#[test]
fn refused_continuation_is_refused_again() -> Result<()> {
    const RESTORE: &str = "/api/warren/backup/queue-restore";
    let mut accident = Accident::cause()?;
    let ui = &mut accident.ui;
    let request = json!({"vhost": "/", "time": accident.moment, "skip": 1, "total": 4});
    let (status, first) = request_as(
        "guest:guest",
        ui.broker.management,
        "POST",
        RESTORE,
        Some(&request),
    )?;
    ensure!(status == 200, "{first}");
    ui.go("#/backup")?;
    ui.submit("Continue", &[])?;
    wait_until(HANG, || Ok(ui.broker.api(RESTORE)?["state"] != "running"))?;
    assert_eq!(ui.broker.api(RESTORE)?["state"], "failed");
    assert_eq!(ui.ready("orders")?, 0);
    Ok(())
}
