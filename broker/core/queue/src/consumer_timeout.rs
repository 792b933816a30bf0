//! Tracks acknowledgement timeouts without storing a timestamp per message.
//!
//! Time is divided into steps. Messages that a holder receives within one step share an age group, and each message
//! stores only the index of its group:
//!
//! ```text
//! delivered    t0          t1 = t0 + step     t2           now
//!              ├─ group 0 ─┼──── group 1 ─────┼─ group 2 ──┤
//! held             3                0               17
//! ```

use core::array;

/// Number of age groups.
pub(super) const AGES: usize = 31;

/// Age groups per timeout. A message times out at most 1/16 of the timeout late.
const AGES_PER_TIMEOUT: u64 = 16;

/// Messages that were delivered within one step.
#[derive(Debug, Clone, Copy, Default)]
struct Age {
    /// Delivery time of the first message, in milliseconds since the Unix epoch.
    since_ms: u64,
    /// Number of unacknowledged messages.
    held: u32,
}

/// Acknowledgement timeouts of one holder.
///
/// Groups are reused after [`AGES`] steps. By then their messages have timed out, or their timeout
/// was extended and they may share the newer time.
#[derive(Debug)]
pub(super) struct AckTimeout {
    timeout_ms: u64,
    ages: [Age; AGES],
    /// Index of the current group.
    now: usize,
}

impl AckTimeout {
    /// Creates a timeout in milliseconds.
    pub(super) fn new(timeout_ms: u64) -> Self {
        Self {
            timeout_ms,
            ages: array::from_fn(|_| Age::default()),
            now: 0,
        }
    }

    /// Adds a message and returns the index of its group.
    pub(super) fn start(&mut self, now_ms: u64) -> u32 {
        let step = (self.timeout_ms / AGES_PER_TIMEOUT).max(1);
        let Age { since_ms, held } = self.ages[self.now];
        if held == 0 {
            self.ages[self.now].since_ms = now_ms;
        } else if now_ms.saturating_sub(since_ms) >= step {
            self.now = (self.now + 1) % AGES;
            self.ages[self.now].since_ms = now_ms;
        }
        self.ages[self.now].held += 1;
        self.now as u32
    }

    /// Removes a message from its group.
    pub(super) fn release(&mut self, age: u32) {
        let age = &mut self.ages[age as usize];
        age.held = age.held.saturating_sub(1);
    }

    /// Restarts the timeout of all messages.
    pub(super) fn extend(&mut self, now_ms: u64) {
        self.ages.iter_mut().for_each(|age| age.since_ms = now_ms);
    }

    /// Postpones all timeouts by `millis` milliseconds.
    pub(super) fn postpone(&mut self, millis: u64) {
        for age in &mut self.ages {
            age.since_ms = age.since_ms.saturating_add(millis);
        }
    }

    /// Returns the latest deadline of a message that is delivered at `now_ms`.
    pub(super) fn deadline_from(&self, now_ms: u64) -> u64 {
        let step = (self.timeout_ms / AGES_PER_TIMEOUT).max(1);
        now_ms
            .saturating_add(self.timeout_ms)
            .saturating_add(step - 1)
    }

    /// Returns the deadline of the oldest message.
    pub(super) fn deadline(&self) -> Option<u64> {
        let oldest = self
            .ages
            .iter()
            .filter(|age| age.held > 0)
            .map(|age| age.since_ms)
            .min()?;
        Some(self.deadline_from(oldest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_time_out_at_most_a_sixteenth_late() {
        for timeout in [0, 1, 15, 16, 1_000, 1_800_000] {
            let mut ack_timeout = AckTimeout::new(timeout);
            let mut held = std::collections::VecDeque::new();
            let mut now = 1_000_000;
            for step in 0..2_000 {
                now += (timeout / 50).max(1) * (step % 3);
                while ack_timeout.deadline().is_some_and(|at| at <= now) {
                    let (since, age) = held.pop_front().expect("a message has a deadline");
                    assert!(now >= since + timeout, "{timeout}: {since} at {now}");
                    ack_timeout.release(age);
                }
                if let Some((since, _)) = held.front() {
                    let latest = since + timeout + timeout / 16 + 1;
                    assert!(now <= latest, "{timeout}: {since} at {now}");
                }
                held.push_back((now, ack_timeout.start(now)));
            }
        }
    }

    #[test]
    fn settled_messages_have_no_deadline() {
        let mut ack_timeout = AckTimeout::new(1_600);
        let first = ack_timeout.start(1_000);
        let second = ack_timeout.start(1_500);
        assert_eq!(ack_timeout.deadline(), Some(1_000 + 1_600 + 99));
        ack_timeout.release(first);
        assert_eq!(ack_timeout.deadline(), Some(1_500 + 1_600 + 99));
        ack_timeout.release(second);
        assert_eq!(ack_timeout.deadline(), None);
    }

    #[test]
    fn extending_restarts_the_timeout_of_all_messages() {
        let mut ack_timeout = AckTimeout::new(1_600);
        ack_timeout.start(0);
        ack_timeout.start(900);
        ack_timeout.extend(1_500);
        assert_eq!(ack_timeout.deadline(), Some(1_500 + 1_600 + 99));
    }
}
