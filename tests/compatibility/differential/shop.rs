//! Runs the example shop of `deploy/shop` on RabbitMQ, to show that the shop does not depend on Warren.

use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use warren_testkit::HANG;
use warren_testkit::applications::shop::build;
use warren_testkit::command::tail;
use warren_testkit::services::rabbitmq::{Chroot, Server};

#[test]
fn shop_runs_on_rabbitmq() -> Result<()> {
    let shop = tempfile::tempdir()?;
    let python = build(shop.path())?;
    let rabbitmq = Server::start(&Chroot::of_rabbitmq()?, "")?;
    let output = Command::new(python)
        .arg(shop.path().join("run.py"))
        .arg(format!("amqp://{}", rabbitmq.address))
        .arg(format!("--timeout={}", HANG.as_secs()))
        // Without input, the shop closes as soon as it has opened.
        .stdin(Stdio::null())
        .output()
        .context("run the shop")?;
    ensure!(
        output.status.success(),
        "{}{}worker:{}\nwarehouse:{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr),
        tail(&shop.path().join("logs/worker.log")),
        tail(&shop.path().join("logs/warehouse.log"))
    );
    Ok(())
}
