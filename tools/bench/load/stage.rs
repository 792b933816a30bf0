//! State that the threads of a load share: its stage and its counters.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use futures_executor::block_on;
use rustix::time::{ClockId, clock_gettime};
use tokio::sync::Semaphore;

const MEASURE: u8 = 1;
const OVER: u8 = 2;
const DRAINED: u8 = 3;

/// Stage of a load (warm-up, measure, over, drained) and its deliveries in flight.
#[derive(Debug)]
pub(super) struct Stage {
    step: AtomicU8,
    /// Deliveries that can still be in flight. `None` for no limit.
    capacity: Option<Semaphore>,
    /// Deliveries of each message.
    factor: u64,
}

/// Counts messages of one thread. Each counter has its own cache line, so that threads do not slow
/// each other.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(super) struct Counter(AtomicU64);

impl Stage {
    /// Limits deliveries in flight to `max`, with `factor` deliveries of each message. 0 means no
    /// limit.
    pub(super) fn new(max: u64, factor: u64) -> Self {
        Self {
            step: AtomicU8::default(),
            capacity: (max > 0).then(|| Semaphore::new(max as usize)),
            factor,
        }
    }

    /// Waits until `messages` more can be in flight, or the load is over. Producers wait in turn: if they
    /// polled, hundreds of them would leave no CPU time to consumers.
    pub(super) fn wait_for_capacity(&self, messages: u64) {
        if let Some(capacity) = &self.capacity {
            let permits = capacity.acquire_many((messages * self.factor) as u32);
            // The semaphore is closed when the load is over.
            if let Ok(permits) = block_on(permits) {
                permits.forget();
            }
        }
    }

    pub(super) fn consumed(&self, messages: u64) {
        if let Some(capacity) = &self.capacity {
            capacity.add_permits(messages as usize);
        }
    }

    pub(super) fn measure(&self) {
        self.step.store(MEASURE, Ordering::Relaxed);
    }

    /// Stops producers.
    pub(super) fn end(&self) {
        self.step.store(OVER, Ordering::Relaxed);
        if let Some(capacity) = &self.capacity {
            capacity.close();
        }
    }

    /// Stops consumers.
    pub(super) fn drained(&self) {
        self.step.store(DRAINED, Ordering::Relaxed);
    }

    pub(super) fn is_measuring(&self) -> bool {
        self.step.load(Ordering::Relaxed) == MEASURE
    }

    pub(super) fn is_over(&self) -> bool {
        self.step.load(Ordering::Relaxed) >= OVER
    }

    pub(super) fn is_drained(&self) -> bool {
        self.step.load(Ordering::Relaxed) >= DRAINED
    }
}

impl Counter {
    pub(super) fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    /// Returns the sum of the counters.
    pub(super) fn sum(counters: &[Self]) -> u64 {
        counters
            .iter()
            .map(|counter| counter.0.load(Ordering::Relaxed))
            .sum()
    }
}

/// Nanoseconds of the machine's monotonic clock, which all processes share.
pub(super) fn now() -> u64 {
    let now = clock_gettime(ClockId::Monotonic);
    now.tv_sec.cast_unsigned() * 1_000_000_000 + now.tv_nsec.cast_unsigned()
}
