//! Limits the CPU time that expensive routes of one user need.
//!
//! Messages to exchanges with many bindings can take milliseconds, in which their thread serves no other
//! connection. After such messages, the user's next ones wait, so that all of them together use at most
//! half of a core. Each connection can route one such message before it has to wait. If thousands do that at once, the node
//! blocks all publishers of the user.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lru::LruCache;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::limits::{COPY_TIME, EXPENSIVE_TURN, LARGE_FAN_OUT, ROUTING_DEBT, ROUTING_USERS};
use crate::throttling::lru_cache;

/// The times until which users have used their share.
#[derive(Debug)]
pub(crate) struct RoutingBudget {
    used_until: Mutex<LruCache<Arc<str>, Instant>>,
    /// The end of the last debt of any user.
    debts_until: Mutex<Option<Instant>>,
    /// Set while `debts_until` is. Each read checks it, without a lock.
    has_debts: AtomicBool,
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
            used_until: Mutex::new(lru_cache(ROUTING_USERS)),
            debts_until: Mutex::default(),
            has_debts: AtomicBool::new(false),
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
        let until = begins + 2 * time;
        all.put(Arc::clone(user), until);
        drop(all);
        if until > now + ROUTING_DEBT {
            let mut debts_until = self.debts_until.lock();
            *debts_until = (*debts_until).max(Some(until));
            self.has_debts.store(true, Ordering::Relaxed);
        }
        Some(begins)
    }

    /// Returns whether a user has used its share for more than the next [`ROUTING_DEBT`].
    pub(crate) fn is_in_debt(&self, user: &Arc<str>, now: impl FnOnce() -> Instant) -> bool {
        if !self.has_debts.load(Ordering::Relaxed) {
            return false;
        }
        let now = now();
        let mut debts_until = self.debts_until.lock();
        if debts_until.take_if(|until| *until <= now).is_some() {
            self.has_debts.store(false, Ordering::Relaxed);
        }
        drop(debts_until);
        let mut all = self.used_until.lock();
        all.get(user)
            .is_some_and(|until| *until > now + ROUTING_DEBT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expensive_routes_of_a_user_wait_for_each_other() {
        let budget = RoutingBudget::new();
        let now = Instant::now();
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
    fn user_whose_connections_route_at_once_is_in_debt_for_a_while() {
        let budget = RoutingBudget::new();
        let now = Instant::now();
        let [bob, carol] = ["bob", "carol"].map(Arc::<str>::from);
        let turn = RoutingTurn {
            time: Duration::from_millis(100),
            copies: 0,
        };
        for _ in 0..6 {
            assert!(!budget.is_in_debt(&bob, || now));
            budget.spend(&bob, turn, now);
        }
        assert!(budget.is_in_debt(&bob, || now) && !budget.is_in_debt(&carol, || now));
        assert!(!budget.is_in_debt(&bob, || now + Duration::from_millis(200)));
    }

    #[test]
    fn queues_count_if_there_are_many() {
        let budget = RoutingBudget::new();
        let now = Instant::now();
        let bob = Arc::from("bob");
        let spend = |copies| {
            let time = Duration::from_micros(200);
            budget.spend(&bob, RoutingTurn { time, copies }, now)
        };
        assert_eq!(spend(5_000), None, "the session needed little time");
        assert_eq!(spend(50_000), Some(now));
        assert_eq!(spend(50_000), Some(now + Duration::from_micros(100_400)));
    }
}
