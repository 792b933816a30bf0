//! A tenant with ordinary use, who publishes persistent messages and waits for each confirm.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use warren_amqp::basic;
use warren_testkit::{Connection, HANG, to_queue, wait_until};

/// The publisher of this tenant.
pub(crate) struct Neighbour {
    stopping: Arc<AtomicBool>,
    /// Number of confirms so far.
    confirms: Arc<AtomicU64>,
    /// Returns the longest time from a publish to its confirm.
    publisher: JoinHandle<Result<Duration>>,
}

impl Neighbour {
    pub(crate) fn start(address: SocketAddr) -> Result<Self> {
        let mut connection = Connection::open_as(address, "other", "other", "other")?;
        connection.declare_queue_with("orders", |table| {
            table.put("x-max-length", 10);
        })?;
        connection.confirm_select()?;
        let stopping = Arc::new(AtomicBool::new(false));
        let stops = Arc::clone(&stopping);
        let confirms = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&confirms);
        let publisher = std::thread::spawn(move || {
            let mut longest = Duration::ZERO;
            let mut number = 0;
            while !stops.load(Ordering::Relaxed) {
                let begin = Instant::now();
                let order = basic::Publish {
                    mandatory: true,
                    ..to_queue("orders")
                };
                connection.publish(order, true, b"order")?;
                number = connection.wait_for_confirms_after(number, number + 1)?;
                longest = longest.max(begin.elapsed());
                counter.fetch_add(1, Ordering::Relaxed);
            }
            Ok(longest)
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

    /// Waits for the last confirm. Returns the longest time that a publish has waited.
    pub(crate) fn stop(self) -> Result<Duration> {
        self.stopping.store(true, Ordering::Relaxed);
        let result = self.publisher.join();
        result.map_err(|_| anyhow!("the publisher panicked"))?
    }
}
