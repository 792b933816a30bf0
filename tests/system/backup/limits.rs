//! The loss after a disaster, the speed of a restore, and the cost of a backup. Only `make limits` runs these measurements.

use std::net::Ipv4Addr;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use warren_testkit::services::seaweedfs::SeaweedFs;
use warren_testkit::{Broker, Cluster, Connection, S3Proxy};

use crate::setup::{Node, Publisher, Store, archived};

/// The variable with the size of the backlog in MB. The test needs three times as much disk space. Default: 2,000.
const MEGABYTES: &str = "BACKLOG_MEGABYTES";

/// Messages per second.
const RATE: u64 = 20_000;

/// Kills three nodes at five different times, and counts the confirmed messages that their backup lacks.
#[test]
fn measure_loss_after_a_disaster() -> Result<()> {
    let server = SeaweedFs::start()?;
    let proxy = S3Proxy::start(&server, Ipv4Addr::LOCALHOST.into())?;
    for seconds in 11..=15 {
        let store = Store::behind(&proxy, &format!("disaster-{seconds}"))?;
        let cluster = Cluster::start_with(3, &store.section("backup", "destination"), "")?;
        let mut publisher = Publisher::connect(cluster.node(cluster.leader()?)?.address)?;
        let begin = Instant::now();
        let mut confirmed = 0;
        while begin.elapsed().as_secs() < seconds {
            publisher.publish("orders", confirmed..confirmed + 1_000, 200)?;
            confirmed += 1_000;
            sleep(Duration::from_millis(confirmed * 1_000 / RATE).saturating_sub(begin.elapsed()));
        }
        let rate = confirmed as f64 / begin.elapsed().as_secs_f64();
        drop(cluster);
        let verified = store.run("verify", &[])?;
        let lost = confirmed - verified["messages"].as_u64().unwrap_or_default();
        let lost_seconds = lost as f64 / rate;
        eprintln!("{rate:.0} messages/s: {lost} of {confirmed} are lost, or {lost_seconds:.1} s");
        ensure!(lost_seconds <= 10.0, "more than the interval is lost");
    }
    Ok(())
}

/// Starts the backup of a backlog, so that the broker has no other work, and restores it.
#[test]
fn measure_cost_and_restore() -> Result<()> {
    let megabytes: u64 = std::env::var(MEGABYTES).map_or(Ok(2_000), |text| text.parse())?;
    let server = SeaweedFs::start()?;
    let proxy = S3Proxy::start(&server, Ipv4Addr::LOCALHOST.into())?;
    let store = Store::behind(&proxy, "backlog")?;
    let node = Node::start("")?;
    let mut publisher = Publisher::connect(node.broker.address)?;
    for _ in 0..megabytes {
        publisher.publish("orders", 0..100, 10_000)?;
    }
    let begin = Instant::now();
    let gigabytes = megabytes as f64 / 1_000.0;
    let node = node.restart(&store.section("backup", "destination"))?;
    let processor = node.broker.processor_time()?;
    while node.broker.api("/api/warren/backup")?["backup"]["complete"] != true {
        sleep(Duration::from_millis(500));
    }
    let processor = (node.broker.processor_time()? - processor).as_secs_f64();
    eprintln!(
        "backup of {gigabytes} GB: {:.1?}; for each GB {:.2} s of CPU time and {:.0} requests; {} MB of memory; {}",
        begin.elapsed(),
        processor / gigabytes,
        proxy.requests() as f64 / gigabytes,
        node.broker.resident_bytes()? / 1_000_000,
        archived(&node.broker)?["bytes"],
    );
    drop(node);

    let begin = Instant::now();
    let (directory, _) = store.restore(None)?;
    let broker = Broker::start(&directory)?;
    let mut consumer = Connection::with_channel(broker.address)?;
    let (messages, _) = consumer.declare_queue("orders", true, true)?;
    ensure!(u64::from(messages) == 100 * megabytes && consumer.get("orders")?.is_some());
    eprintln!("restored and served after {:.1?}", begin.elapsed());
    Ok(())
}
