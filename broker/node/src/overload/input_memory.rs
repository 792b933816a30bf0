//! Limits the memory of input: partly received messages, open transactions, long lists of unacknowledged
//! deliveries, and publishes on their way to busy shards.
//!
//! Clients fill this memory before they publish anything, so the memory alarm does not stop them. If
//! all clients together exceed the limit, the node closes connections of the user who uses the most.
//! Publishes only make reads smaller, because the shards will accept them. So does input that a session has not handled yet,
//! because it waits for an answer or for the end of an alarm.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use tracing::warn;
use warren_platform::limits::READ_BYTES;

use crate::alarms::Alarms;
use crate::connections::info::ConnectionInfo;
use crate::connections::{ConnectionCommand, Connections};
use crate::limits::{FULL_READ_BYTES, INPUT_SEARCH_INTERVAL, READ_BYTES_MIN};

/// Share of the memory limit that incomplete input may use.
const SHARE: u64 = 6;

/// Share of the memory limit that incomplete input may use while memory is low.
const SMALLEST_SHARE: u64 = 32;

/// Share of the memory limit that publishes on their way to shards may use.
const PUBLISH_SHARE: u64 = 16;

/// The incomplete input of all connections in bytes.
#[derive(Debug, Default)]
pub struct InputMemory {
    used: AtomicU64,
    /// Bytes of publishes that wait for their shards.
    publishing: AtomicU64,
    /// Received bytes that wait until their sessions read again.
    held: AtomicU64,
    /// The time of the last search for connections to close.
    searched: Mutex<Option<Instant>>,
}

/// Publishes on their way to shards. Dropping the value releases their memory.
#[derive(Debug)]
pub(crate) struct PublishesInTransit<'a> {
    memory: &'a InputMemory,
    bytes: u64,
}

impl Drop for PublishesInTransit<'_> {
    fn drop(&mut self) {
        if self.bytes > 0 {
            let publishing = &self.memory.publishing;
            publishing.fetch_sub(self.bytes, Ordering::Relaxed);
        }
    }
}

impl InputMemory {
    /// Returns the bytes that incomplete input may use, and so the size of the largest message that the node can receive.
    pub fn limit(memory_limit: u64) -> u64 {
        memory_limit / SHARE
    }

    /// Like [`Self::limit`], but less if the other memory of the node leaves no room for that much.
    pub(crate) fn current_limit(alarms: &Alarms) -> u64 {
        let memory_limit = alarms.memory().limit;
        let room = alarms.room_for_input();
        room.clamp(memory_limit / SMALLEST_SHARE, Self::limit(memory_limit))
    }

    /// Returns whether publishes on their way to shards use their share of `memory_limit`. A small message to
    /// many queues needs a hundred times its size, so small reads do not limit them.
    pub(crate) fn has_many_publishes(&self, memory_limit: u64) -> bool {
        self.publishing.load(Ordering::Relaxed) > memory_limit / PUBLISH_SHARE
    }

    /// Records `bytes` of publishes until all shards have accepted them.
    pub(crate) fn publish(&self, bytes: usize) -> PublishesInTransit<'_> {
        let bytes = bytes as u64;
        if bytes > 0 {
            self.publishing.fetch_add(bytes, Ordering::Relaxed);
        }
        PublishesInTransit {
            memory: self,
            bytes,
        }
    }

    /// Records that the received bytes of a session that does not read have changed from `before` to `bytes`.
    pub(crate) fn replace_held(&self, before: u64, bytes: u64) {
        self.held.fetch_add(bytes, Ordering::Relaxed);
        self.held.fetch_sub(before, Ordering::Relaxed);
    }

    /// Returns the bytes in use.
    pub fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// Returns whether incomplete input exceeds `limit`.
    pub(crate) fn is_full(&self, limit: u64) -> bool {
        self.used() > limit
    }

    /// Returns the maximum bytes of one read. Near the `limit`, reads are small, because thousands of clients
    /// may send at once.
    pub fn read_bytes(&self, limit: u64) -> usize {
        let used = self.used()
            + self.publishing.load(Ordering::Relaxed)
            + self.held.load(Ordering::Relaxed);
        let room = limit.saturating_sub(used);
        if self.is_full(limit) {
            // Each further connection reads once before it has to wait.
            return FULL_READ_BYTES;
        }
        let bytes = usize::try_from(room / 8).unwrap_or(READ_BYTES);
        bytes.clamp(READ_BYTES_MIN, READ_BYTES)
    }

    /// Records that a connection now has `bytes` of incomplete input. If that exceeds
    /// `limit`, this closes the largest connections. Returns whether the connection has to wait
    /// until they have released their memory.
    pub(crate) fn record(
        &self,
        connection: &ConnectionInfo,
        bytes: u64,
        limit: u64,
        connections: &Connections,
    ) -> bool {
        let before = connection.meter.replace_input(bytes);
        if before == bytes {
            return false;
        }
        self.used.fetch_add(bytes, Ordering::Relaxed);
        self.used.fetch_sub(before, Ordering::Relaxed);
        if bytes > before && self.used() > limit {
            self.close_largest(limit, connections);
            return true;
        }
        false
    }

    /// Closes the largest connections if incomplete input exceeds `limit`. Returns
    /// whether other connections have to wait for that.
    pub(crate) fn close_if_full(&self, limit: u64, connections: &Connections) -> bool {
        let is_full = self.is_full(limit);
        if is_full {
            self.close_largest(limit, connections);
        }
        is_full
    }

    /// Closes the largest connections, at most once in [`INPUT_SEARCH_INTERVAL`], because thousands of
    /// connections may wait.
    fn close_largest(&self, limit: u64, connections: &Connections) {
        let now = Instant::now();
        let mut searched = self.searched.lock();
        if let Some(last) = *searched
            && now.duration_since(last) < INPUT_SEARCH_INTERVAL
        {
            return;
        }
        *searched = Some(now);
        drop(searched);
        close_largest(limit, connections);
    }
}

/// Closes the largest connections, unless those that are already closing release enough.
fn close_largest(limit: u64, connections: &Connections) {
    let mut open = connections.all();
    open.retain(|connection| !connection.meter.is_closing());
    let used: u64 = open.iter().map(|connection| connection.meter.input()).sum();
    if used <= limit {
        return;
    }
    // Frees a tenth more than necessary, so that the next message does not close another one.
    let largest = largest(open, used - (limit - limit / 10));
    if let Some(first) = largest.first() {
        warn!(
            user = first.user(),
            peer = %first.peer,
            connections = largest.len(),
            bytes = largest.iter().map(|connection| connection.meter.input()).sum::<u64>(),
            limit,
            "closing connections: incomplete or unacknowledged messages and open transactions use too much memory"
        );
    }
    for connection in largest {
        connection.meter.set_closing();
        let bytes = connection.meter.input();
        let reason = format!(
            "this connection holds {bytes} bytes of incomplete or unacknowledged messages and open transactions, and the \
             limit for all connections is {limit}; send smaller messages, or acknowledge and commit more often"
        );
        connections.command(connection.id, ConnectionCommand::CloseForMemory(reason));
    }
}

/// Returns the largest connections of the user with the most incomplete input, up to `excess` bytes.
fn largest(connections: Vec<Arc<ConnectionInfo>>, excess: u64) -> Vec<Arc<ConnectionInfo>> {
    let mut by_user: HashMap<&str, u64> = HashMap::new();
    for connection in &connections {
        *by_user.entry(connection.user()).or_default() += connection.meter.input();
    }
    let Some((user, _)) = by_user.into_iter().max_by_key(|(_, bytes)| *bytes) else {
        return Vec::new();
    };
    let mut of_user: Vec<_> = connections
        .iter()
        .filter(|connection| connection.user() == user && connection.meter.input() > 0)
        .map(|connection| (connection.meter.input(), Arc::clone(connection)))
        .collect();
    of_user.sort_unstable_by_key(|(bytes, _)| std::cmp::Reverse(*bytes));
    let mut freed = 0;
    of_user
        .into_iter()
        .take_while(|(bytes, _)| {
            let is_needed = freed < excess;
            freed += bytes;
            is_needed
        })
        .map(|(_, connection)| connection)
        .collect()
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr};

    use warren_core::ConnectionId;

    use super::*;
    use crate::alarms::MemoryLevel;
    use crate::connections::info::OpenedVhost;
    use crate::observability::metrics::Metrics;

    fn connection(number: u64, user: &str, input: u64) -> Arc<ConnectionInfo> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
        let connection = ConnectionInfo::new(ConnectionId(number), address, address, 0);
        let opened = OpenedVhost {
            user: user.into(),
            vhost: "/".into(),
        };
        connection.opened.set(opened).expect("opened once");
        connection.meter.replace_input(input);
        Arc::new(connection)
    }

    #[test]
    fn user_with_the_most_input_loses_its_largest_connections() {
        let connections = vec![
            connection(1, "bob", 100),
            connection(2, "carol", 60),
            connection(3, "carol", 0),
            connection(4, "carol", 70),
            connection(5, "carol", 50),
        ];
        let closed = |excess| -> Vec<u64> {
            let largest = largest(connections.clone(), excess);
            largest.iter().map(|connection| connection.id.0).collect()
        };
        assert_eq!(closed(1), [4]);
        assert_eq!(closed(71), [4, 2]);
        assert_eq!(closed(1_000), [4, 2, 5]);
    }

    #[test]
    fn parts_of_frames_cannot_use_all_memory() {
        const LIMIT: u64 = 40 << 20;
        let memory = InputMemory::default();
        let connections = Connections::default();
        assert_eq!(memory.read_bytes(LIMIT), READ_BYTES);
        for number in 0..5_000 {
            let bytes = memory.read_bytes(LIMIT) as u64;
            memory.record(&connection(number, "bob", 0), bytes, LIMIT, &connections);
        }
        assert!(memory.is_full(LIMIT) && memory.used() < LIMIT + (5 << 20));
    }

    #[test]
    fn limit_shrinks_with_the_free_memory_but_not_with_input() {
        let metrics = Metrics::new().expect("names differ");
        let alarms = Alarms::new(metrics.clone());
        let limit_at = |others: u64, input: u64| {
            metrics.input_memory.set(input as i64);
            alarms.set_memory_level(MemoryLevel {
                resident: others + input,
                used: others + input,
                in_use: others + input,
                backlog_reserve: 0,
                watermark: 576,
                limit: 960,
            });
            InputMemory::current_limit(&alarms)
        };
        assert_eq!([limit_at(600, 0), limit_at(600, 160)], [160, 160]);
        assert_eq!([limit_at(760, 0), limit_at(760, 80)], [80, 80]);
        assert_eq!(limit_at(900, 0), 30);
    }

    #[test]
    fn publishes_of_many_connections_cannot_use_all_memory() {
        const LIMIT: u64 = 128 << 20;
        let memory = InputMemory::default();
        let publish = |_| memory.publish(memory.read_bytes(LIMIT / SHARE));
        let waiting: Vec<_> = (0..2_000).map(publish).collect();
        assert!(memory.publishing.load(Ordering::Relaxed) < LIMIT / 4);
        assert!(memory.has_many_publishes(LIMIT), "publishers have to wait");
        assert!(!memory.is_full(LIMIT / SHARE), "no connection has to close");
        drop(waiting);
        assert!(!memory.has_many_publishes(LIMIT));
        assert_eq!(memory.read_bytes(LIMIT), READ_BYTES);
    }

    #[test]
    fn largest_connection_is_closed_and_others_wait() {
        let memory = InputMemory::default();
        let connections = Connections::default();
        let all = [connection(1, "bob", 0), connection(2, "bob", 0)];
        let _inboxes = all
            .each_ref()
            .map(|info| connections.insert(info.id, Some(Arc::clone(info))));
        memory.record(&all[0], 60, 100, &connections);
        memory.record(&all[1], 40, 100, &connections);
        assert_eq!(memory.used(), 100);
        assert!(
            memory.record(&all[1], 41, 100, &connections),
            "it waits for the other"
        );
        assert!(all[0].meter.is_closing() && !all[1].meter.is_closing());
        assert!(memory.record(&all[1], 42, 100, &connections));
        assert!(!all[1].meter.is_closing(), "the other releases enough");
        memory.record(&all[0], 0, 100, &connections);
        memory.record(&all[1], 0, 100, &connections);
        assert_eq!(memory.used(), 0);
    }
}
