//! Limits the CPU time that expensive routes of one user need.
//!
//! Messages to exchanges with many bindings can take milliseconds, in which their thread serves no other
//! connection. After such messages, the user's next ones wait, so that all of them together use at most
//! half of a core.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::lru_cache::LruCache;
use crate::limits::{COPY_TIME, EXPENSIVE_TURN, LARGE_FAN_OUT, ROUTING_USERS};
use crate::sync::Mutex;

/// The times until which users have used their share.
#[derive(Debug)]
pub(crate) struct RoutingBudget {
    used_until: Mutex<LruCache<Arc<str>, Instant>>,
}

/// A turn in which a session has routed messages.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RoutingTurn {
    /// Time that the session needed.
    pub(crate) time: Duration,
    /// Number of copies for queues.
    pub(crate) copies: u64,
}

impl RoutingTurn {
    /// Returns the CPU time of the session, and for many copies also that of their queues.
    fn processor_time(self) -> Duration {
        if self.copies < LARGE_FAN_OUT {
            return self.time;
        }
        let copies = u32::try_from(self.copies).unwrap_or(u32::MAX);
        self.time + COPY_TIME * copies
    }
}

impl RoutingBudget {
    pub(crate) fn new() -> Self {
        Self {
            used_until: Mutex::new(LruCache::new(ROUTING_USERS)),
        }
    }

    /// Records a turn of a user. Returns the time at which the connection may continue, or `None` if the turn was too
    /// short to count.
    pub(crate) fn spend(
        &self,
        user: &Arc<str>,
        turn: RoutingTurn,
        now: Instant,
    ) -> Option<Instant> {
        let time = turn.processor_time();
        if time < EXPENSIVE_TURN {
            return None;
        }
        let mut all = self.used_until.lock();
        let begins = all.get(user).map_or(now, |until| now.max(*until));
        // Each turn counts twice, so that the user gets half of a core.
        all.insert(Arc::clone(user), begins + 2 * time);
        Some(begins)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expensive_routes_of_a_user_wait_for_each_other() {
        let (budget, now) = (RoutingBudget::new(), Instant::now());
        let [bob, carol] = ["bob", "carol"].map(Arc::<str>::from);
        let turn = RoutingTurn {
            time: Duration::from_millis(5),
            copies: 0,
        };
        let wait = |user, now| budget.spend(user, turn, now).unwrap().duration_since(now);
        assert_eq!(wait(&bob, now), Duration::ZERO);
        assert_eq!(wait(&bob, now), Duration::from_millis(10));
        assert_eq!(wait(&bob, now), Duration::from_millis(20));
        assert_eq!(wait(&carol, now), Duration::ZERO, "another user");
        assert_eq!(wait(&bob, now + Duration::from_secs(1)), Duration::ZERO);
    }

    #[test]
    fn queues_count_if_there_are_many() {
        let (budget, now, bob) = (RoutingBudget::new(), Instant::now(), Arc::from("bob"));
        let spend = |copies| {
            let time = Duration::from_micros(200);
            budget.spend(&bob, RoutingTurn { time, copies }, now)
        };
        assert_eq!(spend(5_000), None, "the session needed little time");
        assert_eq!(spend(50_000), Some(now));
        assert_eq!(spend(50_000), Some(now + Duration::from_micros(100_400)));
    }
}
