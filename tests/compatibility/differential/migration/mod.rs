//! Migrations from RabbitMQ: the scenarios of `tests/broker`, and applications that work meanwhile.

mod applications;
mod cluster;
mod definitions;
mod federation;
mod limits;
mod programs;
mod reports;
#[path = "../../../broker/migration/scenarios.rs"]
mod scenarios;
#[path = "../../../broker/migration/steps.rs"]
mod steps;
mod two_sites;

use anyhow::{Context, Result};
use warren_testkit::sample::is_full;
use warren_testkit::services::rabbitmq::{Chroot, Server};
use warren_testkit::{HANG, wait_until};

use steps::Addresses;

/// Runs a test with RabbitMQ 4, and in a full sample also with RabbitMQ 3.
fn with_each_release(test: impl Fn(&Chroot) -> Result<()>) -> Result<()> {
    let mut chroots = vec![Chroot::of_rabbitmq()?];
    if is_full() {
        chroots.push(Chroot::of_rabbitmq_3()?);
    }
    for chroot in chroots {
        test(&chroot).context(chroot.version)?;
    }
    Ok(())
}

fn with_each_rabbitmq(test: impl Fn(Server) -> Result<()>) -> Result<()> {
    with_each_release(|chroot| test(Server::start_with_management(chroot)?))
}

fn with_each_source(test: impl Fn(Addresses) -> Result<()>) -> Result<()> {
    with_each_rabbitmq(|server| test(addresses(&server)?))
}

/// Waits for the management API of a server, and returns its ports.
fn addresses(server: &Server) -> Result<Addresses> {
    let addresses = Addresses {
        amqp: server.address,
        management: server.management.context("it has a management API")?,
    };
    // RabbitMQ accepts clients before it has its first statistics.
    wait_until(HANG, || Ok(addresses.get("overview").is_ok()))?;
    Ok(addresses)
}
