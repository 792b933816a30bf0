//! Detects stalled reads. A failing disk can hang on reads while still completing writes.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Base timeout for a read. Each MiB requested adds one second.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The deadlines of all reads in progress.
#[derive(Debug, Default)]
pub(crate) struct RunningReads(Mutex<Vec<Instant>>);

impl RunningReads {
    /// Runs `read`, which reads `len` bytes, and tracks its deadline until it returns.
    pub(crate) fn watch<T>(&self, len: usize, read: impl FnOnce() -> T) -> T {
        let deadline = Instant::now() + READ_TIMEOUT + Duration::from_secs(len as u64 >> 20);
        self.deadlines().push(deadline);
        let result = read();
        let mut deadlines = self.deadlines();
        if let Some(index) = deadlines.iter().position(|it| *it == deadline) {
            deadlines.swap_remove(index);
        }
        result
    }

    /// Returns whether a read has passed its deadline at the time `now`.
    pub(crate) fn is_overdue(&self, now: Instant) -> bool {
        self.deadlines().iter().any(|deadline| *deadline <= now)
    }

    fn deadlines(&self) -> MutexGuard<'_, Vec<Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_is_overdue_although_later_ones_have_ended() {
        let reads = RunningReads::default();
        let began = Instant::now();
        reads.watch(1, || {
            reads.watch(1, || ());
            assert!(!reads.is_overdue(began));
            assert!(reads.is_overdue(Instant::now() + READ_TIMEOUT));
        });
        assert!(!reads.is_overdue(Instant::now() + READ_TIMEOUT));
    }
}
