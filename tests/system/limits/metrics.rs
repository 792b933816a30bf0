//! The metrics pages of a broker with very many queues.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use warren_testkit::fixtures::metrics::{page, value};
use warren_testkit::fixtures::{MIB, declare_all};
use warren_testkit::{Broker, DataDirectory, Settings};

/// Number of queues whose samples together exceed one page.
const QUEUES: usize = 100_000;

#[test]
fn pages_of_100_000_queues_are_short_or_streamed() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start_with(&directory, Settings::default())?;
    let started = Instant::now();
    let names: Vec<String> = (0..QUEUES)
        .map(|number| format!("queue-{number:06}"))
        .collect();
    declare_all(&broker, &names)?;
    println!("{QUEUES} queues are declared in {:?}", started.elapsed());
    let resident = broker.resident_bytes()?;
    let (sums, elapsed) = timed(|| page(&broker, "/metrics"))?;
    println!("/metrics: {} bytes in {elapsed:?}", sums.len());
    ensure!(value(&sums, "rabbitmq_queues") == Some(QUEUES as f64));
    ensure!(sums.len() < MIB as usize, "{} bytes", sums.len());
    let (each, elapsed) = timed(|| {
        page(
            &broker,
            "/metrics/detailed?family=queue_coarse_metrics&family=queue_metrics",
        )
    })?;
    let grown = broker.resident_bytes()?.saturating_sub(resident);
    println!(
        "detailed: {} bytes in {elapsed:?}, {} KiB more resident",
        each.len(),
        grown >> 10
    );
    for name in [&names[0], &names[QUEUES / 2], &names[QUEUES - 1]] {
        let sample =
            format!("rabbitmq_detailed_queue_messages_ready{{vhost=\"/\",queue=\"{name}\"}}");
        ensure!(value(&each, &sample) == Some(0.0), "{sample} is missing");
    }
    ensure!(
        each.lines()
            .filter(|line| line.starts_with("rabbitmq_detailed_queue_consumers{"))
            .count()
            == QUEUES
    );
    ensure!(grown < 16 * MIB, "the page took {grown} bytes of memory");
    Ok(())
}

fn timed<T>(work: impl FnOnce() -> Result<T>) -> Result<(T, Duration)> {
    let started = Instant::now();
    Ok((work()?, started.elapsed()))
}
