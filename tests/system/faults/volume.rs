//! Full volumes: publishers wait, other clients work, and the broker recovers without help.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::{Result, bail, ensure};
use warren_testkit::{Broker, Connection, DataDirectory};

use crate::flood::{BODY_BYTES, Flood, MESSAGES, QUEUE, start_consumer, stop_consumer};
use crate::shared_state::{SharedState, join};

const VOLUME_MIB: u32 = 64;

/// Starts a broker with a queue on a volume of 64 MiB.
fn small_broker() -> Result<(DataDirectory, Broker, Arc<SharedState>)> {
    let directory = DataDirectory::on_volume(VOLUME_MIB)?;
    let broker = Broker::start(&directory)?;
    Connection::with_channel(broker.address)?.declare_queue(QUEUE, true, false)?;
    Ok((directory, broker, Arc::default()))
}

#[test]
fn full_volume_blocks_publishers_until_messages_are_consumed() -> Result<()> {
    let (_directory, mut broker, shared) = small_broker()?;
    let flood = Flood::start(&shared, &broker, true)?;
    flood.wait_until_blocked(u64::from(VOLUME_MIB) << 20)?;
    let sent = flood.sent.load(Ordering::Relaxed);
    println!(
        "blocked after {} MiB; resident: {} KiB",
        (sent * BODY_BYTES) >> 20,
        broker.resident_bytes()? >> 10
    );
    // New connections work, and consuming frees space.
    let consumer = start_consumer(&shared, &broker)?;
    println!("{}", flood.wait_for_all_confirms(&shared, &mut broker)?);
    flood.join()?;
    stop_consumer(&shared, &broker, consumer)?;
    ensure!(
        shared.history().verdict().redeliveries == 0,
        "a message was delivered twice"
    );
    Ok(())
}

#[test]
fn broker_restarts_on_a_full_volume_without_loss() -> Result<()> {
    let (directory, broker, shared) = small_broker()?;
    let flood = Flood::start(&shared, &broker, true)?;
    flood.wait_until_blocked(u64::from(VOLUME_MIB) << 20)?;
    broker.kill()?;
    // Both threads have lost their socket and may return an error.
    let Ok(_) = flood.sending.join() else {
        bail!("the sending thread panicked")
    };
    let Ok(_) = flood.reading.join() else {
        bail!("the reading thread panicked")
    };
    let broker = Broker::start(&directory)?;
    let consumer = start_consumer(&shared, &broker)?;
    stop_consumer(&shared, &broker, consumer)
}

#[test]
fn volume_full_of_other_files_blocks_publishers() -> Result<()> {
    let (directory, mut broker, shared) = small_broker()?;
    let filler = directory.path().join("filler");
    // The copy fails when the volume is full, as intended.
    ensure!(
        std::io::copy(
            &mut std::io::repeat(0),
            &mut std::fs::File::create(&filler)?
        )
        .is_err()
    );
    let flood = Flood::start(&shared, &broker, true)?;
    flood.wait_until_blocked(u64::from(VOLUME_MIB) << 20)?;
    let consumer = start_consumer(&shared, &broker)?;
    ensure!(broker.is_running()?, "the broker has ended");
    ensure!(shared.history().confirmed_count() < MESSAGES);
    std::fs::remove_file(&filler)?;
    shared.wait_until_confirmed(MESSAGES)?;
    join(vec![flood.sending, flood.reading])?;
    stop_consumer(&shared, &broker, consumer)
}
