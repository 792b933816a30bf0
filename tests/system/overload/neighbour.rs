//! A tenant with ordinary use, who publishes persistent messages and waits for each confirm.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use warren_amqp::basic;
use warren_testkit::{Connection, HANG, to_queue, wait_until};

const QUEUE: &str = "orders";

/// Deletes the tenant's messages, so that they don't count as a memory leak.
pub(crate) fn purge(address: SocketAddr) -> Result<()> {
    connect(address)?.purge_queue(QUEUE).map(drop)
}

fn connect(address: SocketAddr) -> Result<Connection> {
    Connection::open_as(address, "other", "other", "other")
}

/// What the tenant experienced.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Report {
    /// Number of confirmed messages. Their bodies count up from 0.
    confirmed: u64,
    /// The longest time from a publish to its confirm.
    pub(crate) longest_wait: Duration,
}

impl Report {
    /// Checks that the broker has every confirmed message, in order.
    pub(crate) fn check_messages(self, address: SocketAddr) -> Result<()> {
        let mut connection = connect(address)?;
        let (stored, _) = connection.declare_queue(QUEUE, true, true)?;
        let confirmed = self.confirmed;
        ensure!(
            u64::from(stored) == confirmed,
            "{confirmed} messages were confirmed, but the queue has {stored}"
        );
        connection.consume(QUEUE, true, 0)?;
        for number in 0..confirmed {
            let body = connection.receive_message()?.body;
            ensure!(body == number.to_be_bytes(), "message {number} is {body:?}");
        }
        Ok(())
    }
}

/// The publisher of this tenant.
pub(crate) struct Neighbour {
    stopping: Arc<AtomicBool>,
    /// Number of confirms so far.
    confirms: Arc<AtomicU64>,
    publisher: JoinHandle<Result<Report>>,
}

impl Neighbour {
    pub(crate) fn start(address: SocketAddr) -> Result<Self> {
        let mut connection = connect(address)?;
        connection.declare_queue(QUEUE, true, false)?;
        connection.confirm_select()?;
        let stopping = Arc::new(AtomicBool::new(false));
        let stops = Arc::clone(&stopping);
        let confirms = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&confirms);
        let publisher = std::thread::spawn(move || {
            let mut longest = Duration::ZERO;
            let mut number = 0_u64;
            while !stops.load(Ordering::Relaxed) {
                let begin = Instant::now();
                let order = basic::Publish {
                    mandatory: true,
                    ..to_queue(QUEUE)
                };
                connection.publish(order, true, &number.to_be_bytes())?;
                number = connection.wait_for_confirms_after(number, number + 1)?;
                longest = longest.max(begin.elapsed());
                counter.fetch_add(1, Ordering::Relaxed);
            }
            Ok(Report {
                confirmed: number,
                longest_wait: longest,
            })
        });
        Ok(Self {
            stopping,
            confirms,
            publisher,
        })
    }

    /// Waits for ten more confirms. Returns early if the publisher has failed, which [`Self::stop`] reports.
    pub(crate) fn wait_for_progress(&self) -> Result<()> {
        let wanted = self.confirms.load(Ordering::Relaxed) + 10;
        wait_until(HANG, || {
            Ok(self.confirms.load(Ordering::Relaxed) >= wanted || self.publisher.is_finished())
        })
    }

    /// Waits for the last confirm.
    pub(crate) fn stop(self) -> Result<Report> {
        self.stopping.store(true, Ordering::Relaxed);
        let result = self.publisher.join();
        result.map_err(|_| anyhow!("the publisher panicked"))?
    }
}
