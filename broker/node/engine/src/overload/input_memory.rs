//! Keeps input within its memory budget.
//!
//! A client can fill memory before it has published anything, so the memory alarm doesn't stop it.
//! Instead, reads get smaller as the input classes fill up, and the largest holders of incomplete
//! input are disconnected when that class is exceeded.

use std::time::Instant;

use parking_lot::Mutex;
use tracing::warn;
use warren_budget::{Budget, Class, select_victims};
use warren_platform::limits::READ_BYTES;

use crate::connections::{ConnectionCommand, Connections};
use crate::limits::{FULL_READ_BYTES, INPUT_SEARCH_INTERVAL, READ_BYTES_MIN};

/// Returns the maximum size of one read. Thousands of clients may send at once, so each gets only a
/// fraction of the remaining memory.
pub fn read_bytes(budget: &Budget) -> usize {
    let [incomplete, unprocessed, publishes] = budget.usages([
        Class::IncompleteInput,
        Class::UnprocessedInput,
        Class::Publishes,
    ]);
    if incomplete.is_exceeded() {
        // Keep this tiny, since every connection gets one more read before it is paused.
        return FULL_READ_BYTES;
    }
    let room = incomplete
        .room()
        .min(unprocessed.room())
        .min(publishes.room());
    let bytes = usize::try_from(room / 8).unwrap_or(READ_BYTES);
    bytes.clamp(READ_BYTES_MIN, READ_BYTES)
}

/// Disconnects the largest holders of incomplete input.
#[derive(Debug, Default)]
pub struct InputEviction {
    last_search: Mutex<Option<Instant>>,
}

impl InputEviction {
    /// Closes connections if incomplete input exceeds its capacity. Returns true if so, in which case
    /// the caller should wait for them to release their memory.
    pub fn evict_if_exceeded(&self, budget: &Budget, connections: &Connections) -> bool {
        if !budget.is_exceeded(Class::IncompleteInput) {
            return false;
        }
        if self.is_search_due() {
            close_largest(budget.usage(Class::IncompleteInput).capacity, connections);
        }
        true
    }

    /// Rate-limits the search, which visits every connection and may be requested by thousands of
    /// them.
    fn is_search_due(&self) -> bool {
        let mut last = self.last_search.lock();
        let is_due = last.is_none_or(|at| at.elapsed() >= INPUT_SEARCH_INTERVAL);
        if is_due {
            *last = Some(Instant::now());
        }
        is_due
    }
}

/// Closes the largest connections, unless those that are already closing release enough.
fn close_largest(limit: u64, connections: &Connections) {
    let open = connections.all();
    let candidates: Vec<_> = open
        .iter()
        .filter(|connection| !connection.meter.is_closing())
        .map(|connection| connection.candidate(connection.charged(Class::IncompleteInput)))
        .collect();
    let used: u64 = candidates.iter().map(|candidate| candidate.weight).sum();
    if used <= limit {
        return;
    }
    // Free a tenth more than necessary, so that the next message doesn't close another one.
    let victims = select_victims(candidates, used - (limit - limit / 10));
    if let Some(first) = victims.first() {
        warn!(
            user = first.item.user(),
            peer = %first.item.peer,
            connections = victims.len(),
            bytes = victims.iter().map(|victim| victim.weight).sum::<u64>(),
            limit,
            "closing connections: incomplete or unacknowledged messages and open transactions use too much memory"
        );
    }
    for victim in victims {
        victim.item.meter.set_closing();
        let bytes = victim.weight;
        let reason = format!(
            "this connection holds {bytes} bytes of incomplete or unacknowledged messages and open transactions, and the \
             limit for all connections is {limit}; send smaller messages, or acknowledge and commit more often"
        );
        connections.command(victim.item.id, ConnectionCommand::CloseForMemory(reason));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use warren_budget::MemoryLevel;

    use super::*;
    use crate::connections::info::ConnectionInfo;

    const MIB: u64 = 1 << 20;

    fn budget() -> Budget {
        let budget = Budget::default();
        budget.set_level(MemoryLevel::empty(512 * MIB));
        budget
    }

    #[test]
    fn one_read_from_each_of_many_connections_stays_near_the_ceiling() {
        for class in [
            Class::IncompleteInput,
            Class::UnprocessedInput,
            Class::Publishes,
        ] {
            let budget = budget();
            assert_eq!(read_bytes(&budget), READ_BYTES);
            let read = |_| budget.node().charge(class, read_bytes(&budget) as u64);
            let reads: Vec<_> = (0..2_500).map(read).collect();
            let usage = budget.usage(class);
            assert!(
                usage.charged < usage.ceiling + 10 * MIB,
                "{class:?}: {usage:?}"
            );
            drop(reads);
            assert_eq!(read_bytes(&budget), READ_BYTES);
        }
    }

    #[test]
    fn user_with_the_most_input_loses_its_largest_connection() {
        let budget = budget();
        let connections = Connections::default();
        let all = [(1, "bob", 35), (2, "carol", 25), (3, "carol", 30)].map(|(id, user, mib)| {
            let (info, account) = ConnectionInfo::for_test(id, user, &budget);
            let inbox = connections.insert(info.id, Some(Arc::clone(&info)));
            (
                info,
                inbox,
                account.charge(Class::IncompleteInput, mib * MIB),
            )
        });
        // The second search sees that the first victim will release enough.
        for _ in 0..2 {
            assert!(InputEviction::default().evict_if_exceeded(&budget, &connections));
            let closing = all.each_ref().map(|(info, ..)| info.meter.is_closing());
            assert_eq!(closing, [false, false, true]);
        }
    }
}
