//! The throughput of the sidecar's HTTP delivery, under the memory limit of its container.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use warren_testkit::services::HttpSink;
use warren_testkit::{
    Broker, Connection, DataDirectory, HANG, MemoryGroup, PodFiles, to_queue, wait_until,
};

/// Prints the rates. The broker, the sidecar and the HTTP server share the machine.
#[test]
fn sidecar_delivers_a_backlog_over_http() -> Result<()> {
    const MESSAGES: usize = 100_000;
    const BATCH: u64 = 1_000;
    let files = PodFiles::new()?;
    let directory = DataDirectory::new()?;
    let config = files.broker_config((Ipv4Addr::LOCALHOST, 0).into());
    let broker = Broker::start_with_config(&directory, &config)?;
    let upstream = broker.tls_address.context("the broker has no TLS port")?;
    for concurrency in [1, 8, 64] {
        let mut publisher = Connection::with_channel(broker.address)?;
        publisher.declare_queue("dead", true, false)?;
        publisher.declare_queue_with("jobs", |arguments| {
            arguments.put("x-queue-type", "quorum");
            arguments.put("x-dead-letter-exchange", "");
            arguments.put("x-dead-letter-routing-key", "dead");
        })?;
        publisher.confirm_select()?;
        let mut confirmed = 0;
        while confirmed < MESSAGES as u64 {
            publisher.publish_all((0..BATCH).map(|_| (to_queue("jobs"), true, vec![7; 1024])))?;
            confirmed = publisher.wait_for_confirms_after(confirmed, confirmed + BATCH)?;
        }

        let application = HttpSink::start()?;
        let group = MemoryGroup::new(64 << 20)?;
        let port = format!("--port={}", application.port);
        let concurrency = format!("--concurrency={concurrency}");
        let start = Instant::now();
        let flags = ["--queue=jobs", &port, &concurrency];
        let sidecar = files.start_sidecar_with(upstream.port(), &flags)?;
        let pid = sidecar.process.id();
        group.add(pid)?;
        wait_until(HANG, || Ok(application.requests() >= MESSAGES))?;
        let elapsed = start.elapsed();
        ensure!(application.requests() == MESSAGES && group.kills()? == 0);

        let schedstat = std::fs::read_to_string(format!("/proc/{pid}/schedstat"))?;
        let cpu = Duration::from_nanos(schedstat.split(' ').next().unwrap_or_default().parse()?);
        let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
        let peak = status.lines().find_map(|it| it.strip_prefix("VmHWM:"));
        println!(
            "{concurrency}: {:.0} messages/s, {:.0} per second of the sidecar's CPU time, peak memory {}",
            MESSAGES as f64 / elapsed.as_secs_f64(),
            MESSAGES as f64 / cpu.as_secs_f64(),
            peak.unwrap_or_default().trim(),
        );
        publisher.delete_queue("jobs")?;
    }
    Ok(())
}
