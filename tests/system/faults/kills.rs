//! Kills the broker with SIGKILL at random moments under mixed load.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use warren_storage::Random;
use warren_testkit::sample::sample_size;
use warren_testkit::{Broker, Connection, DataDirectory, Settings};

use crate::load::{MixedLoad, QUEUES};
use crate::shared_state::start_seed;

/// Kills with `make test-system` and with `make test-long`.
const KILLS: (u64, u64) = (25, 200);
/// One of this number of kills hits the broker during its start.
const KILLS_PER_EARLY_KILL: u64 = 10;
/// Minimum of confirmed copies between two kills.
const PROGRESS: u64 = 100;

/// Small limits, so that the broker writes many segments and checkpoints between two kills.
pub(crate) const CONFIG: &str = "[log]\nsegment_bytes = 262144\ncheckpoint_bytes = 524288\n";
/// Limit of the data directory: some segments, the same number for a long backlog, and spare ones. All
/// written data would take many times as much.
const DIRECTORY_BYTES: u64 = 64 << 20;

fn settings() -> Settings<'static> {
    Settings {
        config: CONFIG,
        ..Settings::default()
    }
}

#[test]
fn kills_under_mixed_load_lose_no_confirmed_message() -> Result<()> {
    let start = Instant::now();
    let seed = start_seed();
    println!("seed {seed}");
    let directory = DataDirectory::new()?;
    let mut broker = Broker::start_with(&directory, settings())?;
    let load = MixedLoad::start(vec![broker.address])?;

    let mut random = Random(seed);
    let mut most = 0;
    let mut slowest = Duration::ZERO;
    let asked_for = std::env::var("WARREN_KILLS")
        .ok()
        .and_then(|kills| kills.parse().ok());
    let kills = asked_for.unwrap_or_else(|| sample_size(KILLS.0, KILLS.1));
    for kill in 1..=kills {
        thread::sleep(Duration::from_millis(20 + random.below(700) as u64));
        load.wait_for_confirms(PROGRESS)?;
        load.shared.broker_ends();
        broker.kill()?;
        if kill.is_multiple_of(KILLS_PER_EARLY_KILL) {
            let delay = Duration::from_micros(random.below(20_000) as u64);
            Broker::kill_while_it_starts(&directory, settings(), delay)?;
        }
        most = most.max(directory.occupied_bytes()?);
        broker = Broker::start_with(&directory, settings())?;
        slowest = slowest.max(broker.start_duration);
        load.shared.broker_runs(broker.address);
    }

    let verdict = load.stop(broker.address)?;
    ensure!(verdict.is_good(), "{verdict:?}");
    println!(
        "{verdict}; {kills} kills in {:.1} s; directory at most {} KiB, slowest start {slowest:?}",
        start.elapsed().as_secs_f64(),
        most >> 10,
    );
    ensure!(
        most <= DIRECTORY_BYTES,
        "the directory occupied {most} bytes"
    );
    queues_stay_empty(broker, &directory)
}

/// Checks that messages that were acknowledged before a clean stop do not return.
fn queues_stay_empty(broker: Broker, directory: &DataDirectory) -> Result<()> {
    broker.stop()?;
    let broker = Broker::start_with(directory, settings())?;
    let mut connection = Connection::with_channel(broker.address)?;
    for queue in QUEUES {
        let left = connection.declare_queue(queue, true, true)?;
        ensure!(left == (0, 0), "{queue} holds {left:?}");
    }
    Ok(())
}
