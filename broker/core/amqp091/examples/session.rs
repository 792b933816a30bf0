//! Measures a session without sockets: `cargo run --release -p warren-amqp091 --example session`.
//!
//! The example prints the session's time for each message in the fastest round, which other programs
//! disturbed least. It does not include the work of the queue.

#![expect(clippy::print_stdout, reason = "a measurement is for reading")]

#[path = "../tests/session/mod.rs"]
mod session;

use std::time::Instant;

use session::{BATCH, batch, open, sent};

const BATCHES: u64 = 2_000;
const ROUNDS: usize = 9;

fn main() {
    for body_len in [16, 1_024] {
        let body = vec![7; body_len];
        let best = (0..ROUNDS)
            .map(|_| round(&body))
            .fold(f64::INFINITY, f64::min);
        println!("{body_len} bytes: publish, confirm, delivery and acknowledgement {best:.1} ns");
    }
}

/// Returns the mean time for a message in nanoseconds.
fn round(body: &[u8]) -> f64 {
    let mut broker = open(nanos);
    broker.cost = 0;
    for number in 0..BATCHES {
        broker.receive(&batch(number * BATCH, body));
        assert_eq!(sent(&mut broker), (BATCH, (number + 1) * BATCH));
    }
    broker.cost as f64 / (BATCHES * BATCH) as f64
}

fn nanos(work: &mut dyn FnMut()) -> u64 {
    let started = Instant::now();
    work();
    u64::try_from(started.elapsed().as_nanos()).unwrap_or(u64::MAX)
}
