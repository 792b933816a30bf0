//! Approximates when the messages in a store arrived, by the broker's clock.
//!
//! A timestamp per message would double the memory of a backlog. Instead, the store keeps a few marks, and each message
//! takes the time of the last mark at or before its position. The estimate is never late. It is early by less than
//! [`ARRIVAL_MARK_MILLIS`], or by a fifteenth of the longest period the marks have spanned.

use alloc::vec::Vec;

use crate::limits::{ARRIVAL_MARK_MILLIS, ARRIVAL_MARKS};

/// Marks, ascending by position and time.
#[derive(Debug, Default)]
pub(super) struct Arrivals(Vec<Mark>);

/// The first message of a publish batch.
#[derive(Debug, Clone, Copy)]
struct Mark {
    position: u64,
    /// Milliseconds since the Unix epoch.
    at_ms: u64,
}

impl Arrivals {
    /// Returns whether a message that arrives at `now_ms` needs a mark.
    #[inline]
    pub(super) fn needs_mark(&self, now_ms: u64) -> bool {
        self.0
            .last()
            .is_none_or(|last| now_ms.saturating_sub(last.at_ms) >= ARRIVAL_MARK_MILLIS)
    }

    /// Records the arrival of the message at `position`. `first` is the store's oldest position; marks no longer needed
    /// for it are dropped.
    pub(super) fn mark(&mut self, position: u64, first: u64, now_ms: u64) {
        let unused = self.count_up_to(first).saturating_sub(1);
        self.0.drain(..unused);
        if self.0.len() == ARRIVAL_MARKS {
            self.merge_closest();
        }
        self.0.push(Mark {
            position,
            at_ms: now_ms,
        });
    }

    /// Returns the arrival time of a message, or `None` if it was restored from the log.
    pub(super) fn time_of(&self, position: u64) -> Option<u64> {
        let index = self.count_up_to(position).checked_sub(1)?;
        Some(self.0[index].at_ms)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.0.capacity() * size_of::<Mark>()
    }

    fn count_up_to(&self, position: u64) -> usize {
        self.0.partition_point(|mark| mark.position <= position)
    }

    /// Removes the mark whose neighbours are closest in time, which causes the smallest error.
    fn merge_closest(&mut self) {
        let closest = (1..self.0.len() - 1)
            .min_by_key(|index| self.0[index + 1].at_ms - self.0[index - 1].at_ms);
        if let Some(index) = closest {
            self.0.remove(index);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_of_a_long_backlog_are_few_and_close_to_the_arrivals() {
        let mut arrivals = Arrivals::default();
        let mut times = Vec::new();
        let mut now_ms = 0;
        for position in 0..100_000 {
            now_ms += if position % 7_001 == 0 { 900_000 } else { 300 };
            times.push(now_ms);
            if arrivals.needs_mark(now_ms) {
                arrivals.mark(position, 0, now_ms);
            }
        }
        assert_eq!(arrivals.0.capacity(), ARRIVAL_MARKS);
        for (position, at_ms) in (0..).zip(times) {
            let marked_ms = arrivals.time_of(position).unwrap();
            assert!((marked_ms..=marked_ms + now_ms / 15).contains(&at_ms));
        }
    }

    #[test]
    fn marks_of_consumed_messages_are_removed() {
        let mut arrivals = Arrivals::default();
        for position in 0..1_000 {
            arrivals.mark(position, position, position * ARRIVAL_MARK_MILLIS);
        }
        assert_eq!(arrivals.0.len(), 2);
    }
}
