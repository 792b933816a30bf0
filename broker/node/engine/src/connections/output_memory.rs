//! Keeps unread output within its part of the memory budget.
//!
//! Output is deliveries and direct replies on their way to a connection, deliveries that wait for the
//! prefetch limit of a channel, and frames that a socket hasn't accepted.
//!
//! Each connection may use a fraction of what is left below a soft limit, so the total
//! stays bounded however many clients stop reading, and the others continue with smaller buffers. The
//! output of consumers that don't read moves to disk. If that is impossible, they are disconnected.

use std::collections::HashSet;
use std::sync::Arc;

use warren_budget::{Budget, Candidate, Class, Usage, select_victims};
use warren_model::ConnectionId;
use warren_net::limits::UNREAD_CHECKS;
#[cfg(doc)]
use warren_net::limits::UNREAD_INTERVAL;
use warren_resources::alarms::AlarmSet;

use crate::connections::info::ConnectionInfo;
use crate::connections::{ConnectionCommand, Connections, UnreadOutput};
use crate::limits::{FULL_READ_BYTES, MEMORY_PER_BUSY_CONSUMER, UNSENT_BYTES, UNSENT_BYTES_MIN};

/// Returns how much of the output budget buffers and large messages may use. The other half is kept
/// for small deliveries, so that slow clients can't stall all consumers.
pub(crate) fn soft_limit(usage: Usage) -> u64 {
    usage.capacity / 2
}

/// Returns how many checks a client may go without reading before it counts as stalled.
pub fn allowed_unread_checks(alarms: AlarmSet) -> u32 {
    if alarms.is_hard_stop() {
        1
    } else {
        UNREAD_CHECKS
    }
}

/// Enforces the memory budget for [`Class::Output`].
#[derive(Debug, Default)]
pub struct OutputMemory(pub(super) Arc<Budget>);

impl OutputMemory {
    fn usage(&self) -> Usage {
        self.0.usage(Class::Output)
    }

    /// Returns the bytes that are left below the soft limit.
    pub(crate) fn room(&self) -> u64 {
        let usage = self.usage();
        soft_limit(usage).saturating_sub(usage.charged)
    }

    /// Returns whether output uses more than half of the soft limit.
    pub fn is_half_full(&self) -> bool {
        let usage = self.usage();
        usage.charged > soft_limit(usage) / 2
    }

    /// Returns whether output is so far above the soft limit that replies have to be held back too.
    pub fn is_exceeded(&self) -> bool {
        // Every read asks, and usually no output is waiting.
        if self.0.node().charged(Class::Output) == 0 {
            return false;
        }
        let usage = self.usage();
        usage.charged > soft_limit(usage) / 4 * 5
    }

    /// Returns whether a connection with `unsent` bytes may add output.
    pub fn accepts(&self, unsent: usize) -> bool {
        unsent < UNSENT_BYTES_MIN || unsent < UNSENT_BYTES && (unsent as u64) < self.room() / 8
    }

    /// Returns whether the node may read from a connection with `unsent` bytes, whose requests would
    /// add replies.
    pub fn accepts_requests(&self, unsent: usize) -> bool {
        unsent == 0 || self.accepts(unsent) && !self.is_exceeded()
    }

    /// Returns the maximum size of one read from a client with `input` bytes of incomplete input. Small
    /// reads limit the replies that the client can leave unread.
    pub fn read_bytes(&self, input: u64) -> usize {
        if !self.is_exceeded() {
            return usize::MAX;
        }
        // Each read copies the incomplete frame, so the reads grow with it.
        usize::try_from(input).map_or(usize::MAX, |input| input.max(FULL_READ_BYTES))
    }

    /// Asks connections to give up output that isn't moving. Call this once per [`UNREAD_INTERVAL`].
    pub fn reclaim(&self, connections: &Connections, alarms: AlarmSet) {
        // Above half of the soft limit, large messages may be waiting for memory.
        let is_half_full = self.is_half_full();
        let mut all = connections.all();
        all.sort_unstable_by_key(|connection| std::cmp::Reverse(connection.id));
        let mut stalled = Vec::new();
        for connection in &all {
            if is_half_full && connection.meter.has_deferred() {
                connections.command(connection.id, ConnectionCommand::ReturnDeferred);
            }
            if connection.charged(Class::Output) == 0 {
                continue;
            }
            let checks = connection.meter.check_unread();
            if checks >= allowed_unread_checks(alarms) {
                stalled.push(connection);
            } else if checks > 0 && is_half_full {
                // Moving to disk costs this client nothing.
                let command = ConnectionCommand::FreeUnread(UnreadOutput::default());
                connections.command(connection.id, command);
            }
        }

        // When memory is short, stalled clients may keep half of the soft limit.
        let limit = soft_limit(self.usage());
        let is_short = alarms.memory().is_some() || self.room() < limit / 8;
        let bytes = if is_short { limit / 2 } else { u64::MAX };
        let too_large = beyond(bytes, &stalled, |it| it.charged(Class::Output));
        let sockets = self.0.level().limit / MEMORY_PER_BUSY_CONSUMER;
        let too_many = beyond(sockets, &stalled, |_| 1);
        for connection in stalled {
            let output = UnreadOutput {
                exceeds_bytes: too_large.contains(&connection.id),
                exceeds_sockets: too_many.contains(&connection.id),
            };
            connections.command(connection.id, ConnectionCommand::FreeUnread(output));
        }
    }
}

/// Returns the connections to evict so that the others weigh at most `limit`.
fn beyond(
    limit: u64,
    connections: &[&Arc<ConnectionInfo>],
    weight: impl Fn(&ConnectionInfo) -> u64,
) -> HashSet<ConnectionId> {
    let candidates: Vec<Candidate<_, _>> = connections
        .iter()
        .map(|connection| connection.candidate(weight(connection)))
        .collect();
    let total: u64 = candidates.iter().map(|candidate| candidate.weight).sum();
    let victims = select_victims(candidates, total.saturating_sub(limit));
    victims.iter().map(|victim| victim.item.id).collect()
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll, Waker};

    use warren_budget::{Charge, MemoryLevel};
    use warren_resources::alarms::Alarms;
    use warren_telemetry::metrics::Metrics;

    use super::*;
    use crate::connections::ConnectionInbox;

    const MIB: u64 = 1 << 20;

    fn memory(limit: u64) -> OutputMemory {
        let memory = OutputMemory::default();
        memory.0.set_level(MemoryLevel::empty(limit));
        memory
    }

    /// Opens a connection with `bytes` of output.
    fn client(
        connections: &Connections,
        memory: &OutputMemory,
        (id, bytes): (u64, u64),
    ) -> (Arc<ConnectionInfo>, ConnectionInbox, Charge) {
        let (info, account) = ConnectionInfo::for_test(id, "bob", &memory.0);
        let inbox = connections.insert(info.id, Some(Arc::clone(&info)));
        (info, inbox, account.charge(Class::Output, bytes))
    }

    #[test]
    fn clients_that_do_not_read_cannot_use_all_memory() {
        let memory = memory(128 * MIB);
        let mut output = memory.0.node().charge(Class::Output, 0);
        assert!(memory.accepts(UNSENT_BYTES - 1) && !memory.accepts(UNSENT_BYTES));
        for _ in 0..60 {
            let mut unsent = 0;
            while memory.accepts(unsent) {
                unsent += 4 << 10;
            }
            output.set(output.bytes() + unsent as u64);
        }
        assert!(output.bytes() < 17 * MIB, "{}", output.bytes());
        assert!(memory.accepts(UNSENT_BYTES_MIN - 1));
    }

    #[test]
    fn replies_that_thousands_of_clients_do_not_read_cannot_use_all_memory() {
        let memory = memory(128 * MIB);
        let mut output = memory.0.node().charge(Class::Output, 0);
        for _ in 0..10_000 {
            let mut unsent = 0;
            while memory.accepts_requests(unsent) {
                let replies = memory.read_bytes(0).min(64 << 10);
                output.set(output.bytes() + replies as u64);
                unsent += replies;
            }
        }
        assert!(output.bytes() < 26 * MIB, "{}", output.bytes());
    }

    /// Returns the last command of a connection.
    fn last_command(inbox: &ConnectionInbox) -> Option<UnreadOutput> {
        let context = Context::from_waker(Waker::noop());
        let Poll::Ready(commands) = inbox.commands.poll_take(&context) else {
            return None;
        };
        match commands.last()? {
            ConnectionCommand::FreeUnread(unread) => Some(*unread),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn only_the_largest_unread_output_is_an_excess() {
        let connections = Connections::default();
        let memory = memory(24 * MIB);
        let clients = [(1, 1_000_000), (2, 100_000), (3, 1_500_000), (4, 0)]
            .map(|output| client(&connections, &memory, output));
        let check = |memory_is_low, times| {
            let alarms = Alarms::new(Metrics::new().expect("names differ"));
            alarms.set_memory(memory_is_low, false);
            for _ in 0..times {
                clients[0].0.meter.sent(1);
                memory.reclaim(&connections, alarms.current());
            }
            clients
                .each_ref()
                .map(|(_, inbox, _)| Some(last_command(inbox)?.exceeds_bytes))
        };
        assert_eq!(check(true, 1), [None; 4]);
        assert_eq!(
            check(true, UNREAD_CHECKS - 1),
            [None, Some(false), Some(false), None],
            "clients have time"
        );
        assert_eq!(check(false, 1), [None, Some(false), Some(false), None]);
        assert_eq!(check(true, 1), [None, Some(false), Some(true), None]);
        memory.0.set_level(MemoryLevel::empty(8 * MIB));
        assert_eq!(check(false, 1), [None, Some(false), Some(true), None]);
    }

    #[test]
    fn newest_connections_exceed_the_number_of_full_sockets() {
        let connections = Connections::default();
        let memory = memory(2 * MEMORY_PER_BUSY_CONSUMER);
        let clients =
            [(1, 300), (2, 200), (3, 100)].map(|output| client(&connections, &memory, output));
        for _ in 0..=UNREAD_CHECKS {
            memory.reclaim(&connections, AlarmSet::default());
        }
        let exceeds = clients.map(|(_, inbox, _)| Some(last_command(&inbox)?.exceeds_sockets));
        assert_eq!(exceeds, [Some(false), Some(false), Some(true)]);
    }
}
