//! Limits the memory of output that clients have not read yet.
//!
//! Output is deliveries and direct replies on their way to a connection, deliveries that wait for the
//! prefetch limit of a channel, and frames that a socket has not accepted.
//!
//! A connection may use a part of the remaining memory. The total therefore stays
//! below the limit for any number of clients that do not read, and other clients continue with
//! smaller buffers. Large messages wait in their queues until there is memory for them. The output of
//! consumers that do not read goes to disk. If that is not possible, the node disconnects them.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};

#[cfg(doc)]
use crate::limits::UNREAD_INTERVAL;
use parking_lot::Mutex;

use crate::alarms::AlarmSet;
use crate::alarms::memory::usable_memory;
use crate::connections::info::Meter;
use crate::connections::{ConnectionCommand, Connections, UnreadOutput};
use crate::limits::{
    FULL_READ_BYTES, MEMORY_PER_BUSY_CONSUMER, UNREAD_CHECKS, UNSENT_BYTES, UNSENT_BYTES_MIN,
};

/// Share of the memory limit that output may use.
const SHARE: u64 = 8;

/// Share of the memory limit that output may use in any case, so that consumers can free memory.
const SHARE_MIN: u64 = 128;

/// Multiple of the limit up to which small deliveries continue, at most.
pub(crate) const EXCESS_FACTOR: u64 = 3;

/// Returns the number of checks that a client may pass without a read.
pub(crate) fn allowed_unread_checks(alarms: AlarmSet) -> u32 {
    if alarms.is_hard_stop() {
        1
    } else {
        UNREAD_CHECKS
    }
}

/// The output of all connections in bytes.
#[derive(Debug)]
pub struct OutputMemory {
    used: AtomicU64,
    limit: AtomicU64,
    /// The virtual host with the most output at the last check, if more than half of the limit was in use.
    largest_vhost: Mutex<Option<String>>,
}

impl Default for OutputMemory {
    /// Has no limit until the first measurement of memory.
    fn default() -> Self {
        Self {
            used: AtomicU64::new(0),
            limit: AtomicU64::new(u64::MAX),
            largest_vhost: Mutex::default(),
        }
    }
}

impl OutputMemory {
    /// Updates the limit after a measurement of the node's `used` bytes. The limit is less than the share if other things
    /// use much of the memory.
    pub(crate) fn update_limit(&self, memory_limit: u64, used: u64) {
        let others = used.saturating_sub(self.used());
        let available = usable_memory(memory_limit).saturating_sub(others);
        let limit =
            (available / EXCESS_FACTOR).clamp(memory_limit / SHARE_MIN, memory_limit / SHARE);
        self.limit.store(limit, Ordering::Relaxed);
    }

    /// Returns the bytes in use.
    pub fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// Returns the bytes that output may use.
    pub(crate) fn limit(&self) -> u64 {
        self.limit.load(Ordering::Relaxed)
    }

    /// Returns the bytes that are left.
    pub fn room(&self) -> u64 {
        self.limit().saturating_sub(self.used())
    }

    /// Returns whether output uses more than half of its limit.
    pub(crate) fn is_half_full(&self) -> bool {
        self.used() > self.limit() / 2
    }

    /// Returns whether output is so far above its limit that no further large message may be added.
    pub(crate) fn is_exceeded(&self) -> bool {
        self.used() > self.ceiling()
    }

    /// Returns the bytes up to which one more large message is possible in exceptional cases.
    pub(crate) fn ceiling(&self) -> u64 {
        self.limit().saturating_add(self.limit() / 4)
    }

    /// Returns whether a connection with `unsent` bytes may add output.
    pub(crate) fn accepts(&self, unsent: usize) -> bool {
        unsent < UNSENT_BYTES_MIN || unsent < UNSENT_BYTES && (unsent as u64) < self.room() / SHARE
    }

    /// Returns whether the node may read from a connection with `unsent` bytes. Its requests would add their answers.
    pub(crate) fn accepts_requests(&self, unsent: usize) -> bool {
        unsent == 0 || self.accepts(unsent) && !self.is_exceeded()
    }

    /// Returns the largest size of one read from a client. Small reads limit the answers that the client can leave unread.
    /// `input`: bytes of its incomplete frames and messages.
    pub(crate) fn read_bytes(&self, input: u64) -> usize {
        if !self.is_exceeded() {
            return usize::MAX;
        }
        // Each read copies the incomplete frame, so the reads grow with it.
        usize::try_from(input).map_or(usize::MAX, |input| input.max(FULL_READ_BYTES))
    }

    /// Adds output of the connection with this meter.
    pub(crate) fn add(&self, connection: &Meter, bytes: u64) {
        if bytes > 0 {
            connection.output().fetch_add(bytes, Ordering::Relaxed);
            self.used.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    /// Removes output that [`Self::add`] has added.
    pub(crate) fn remove(&self, connection: &Meter, bytes: u64) {
        if bytes > 0 {
            connection.output().fetch_sub(bytes, Ordering::Relaxed);
            self.used.fetch_sub(bytes, Ordering::Relaxed);
        }
    }

    /// Removes all output of a connection that has ended.
    pub(crate) fn release(&self, connection: &Meter) {
        let bytes = connection.output().swap(0, Ordering::Relaxed);
        self.used.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Returns whether large messages of `vhost` may have to wait for the output of another virtual host.
    pub(crate) fn is_used_most_by_another(&self, vhost: &str) -> bool {
        let largest = self.largest_vhost.lock();
        largest.as_ref().is_some_and(|largest| largest != vhost)
    }

    /// Makes room for large messages if they may have to wait: frees the messages behind the prefetch limits of channels,
    /// and notes the virtual host with the most output. The caller calls this once in [`UNREAD_INTERVAL`].
    pub(crate) fn make_room(&self, connections: &Connections) {
        if !self.is_half_full() {
            *self.largest_vhost.lock() = None;
            return;
        }
        let all = connections.all();
        let mut by_vhost: HashMap<&str, u64> = HashMap::new();
        for connection in &all {
            let bytes = connection.meter.output().load(Ordering::Relaxed);
            *by_vhost.entry(connection.vhost()).or_default() += bytes;
            if connection.meter.deferred() > 0 {
                connections.command(connection.id, ConnectionCommand::ReturnDeferred);
            }
        }
        let largest = by_vhost.into_iter().max_by_key(|(_, bytes)| *bytes);
        *self.largest_vhost.lock() = largest.map(|(vhost, _)| vhost.to_owned());
    }

    /// Asks the connections of clients that do not read to free their memory. The caller calls this once in [`UNREAD_INTERVAL`].
    ///
    /// If output uses most of its limit or the memory alarm is on, these clients may keep half of the limit. Large messages to
    /// other clients wait for the rest. The clients with the most output have the excess.
    pub(crate) fn free_unread(
        &self,
        connections: &Connections,
        alarms: AlarmSet,
        memory_limit: u64,
    ) {
        let mut unread = Vec::new();
        for connection in connections.all() {
            let checks = connection.meter.check_unread();
            if checks >= allowed_unread_checks(alarms) {
                let bytes = connection.meter.output().load(Ordering::Relaxed);
                unread.push((connection.id, bytes));
            } else if checks > 0 && self.is_half_full() {
                // Large messages may be waiting, and the disk costs this client nothing.
                let command = ConnectionCommand::FreeUnread(UnreadOutput::default());
                connections.command(connection.id, command);
            }
        }
        unread.sort_unstable();
        let sockets =
            usize::try_from(memory_limit / MEMORY_PER_BUSY_CONSUMER).unwrap_or(usize::MAX);
        let first_too_many = unread.get(sockets).map(|(id, _)| *id);

        let limit = self.limit();
        let is_needed = alarms.memory().is_some() || self.room() < limit / 8;
        unread.sort_unstable_by_key(|(_, bytes)| *bytes);
        let mut total = 0;
        for (id, bytes) in unread {
            total += bytes;
            let output = UnreadOutput {
                exceeds_bytes: is_needed && total > limit / 2,
                exceeds_sockets: first_too_many.is_some_and(|first| id >= first),
            };
            connections.command(id, ConnectionCommand::FreeUnread(output));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr};
    use std::sync::Arc;
    use std::task::{Context, Poll, Waker};

    use warren_core::ConnectionId;

    use super::*;
    use crate::alarms::Alarms;
    use crate::connections::ConnectionInbox;
    use crate::connections::info::ConnectionInfo;
    use crate::observability::metrics::Metrics;

    const MIB: u64 = 1 << 20;

    fn connection(
        connections: &Connections,
        number: u64,
    ) -> (Arc<ConnectionInfo>, ConnectionInbox) {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
        let info = Arc::new(ConnectionInfo::new(
            ConnectionId(number),
            address,
            address,
            0,
        ));
        let inbox = connections.insert(info.id, Some(Arc::clone(&info)));
        (info, inbox)
    }

    #[test]
    fn clients_that_do_not_read_cannot_use_all_memory() {
        let memory = OutputMemory::default();
        let meter = Meter::default();
        assert!(memory.accepts(UNSENT_BYTES - 1) && !memory.accepts(UNSENT_BYTES));
        memory.update_limit(128 * MIB, 0);
        assert!(memory.accepts(UNSENT_BYTES - 1), "with free memory");
        for _ in 0..60 {
            let mut unsent = 0;
            while memory.accepts(unsent) {
                unsent += 4 << 10;
            }
            memory.add(&meter, unsent as u64);
        }
        assert!(memory.used() < 17 * MIB, "{}", memory.used());
        assert!(memory.accepts(UNSENT_BYTES_MIN - 1));
        memory.release(&meter);
        assert_eq!(memory.used(), 0);
    }

    #[test]
    fn answers_that_thousands_of_clients_do_not_read_cannot_use_all_memory() {
        let memory = OutputMemory::default();
        let meter = Meter::default();
        memory.update_limit(128 * MIB, 0);
        for _ in 0..10_000 {
            let mut unsent = 0;
            while memory.accepts_requests(unsent) {
                let answers = memory.read_bytes(0).min(64 << 10);
                memory.add(&meter, answers as u64);
                unsent += answers;
            }
        }
        assert!(memory.used() < 26 * MIB, "{}", memory.used());
    }

    #[test]
    fn limit_shrinks_with_the_free_memory_but_not_with_output() {
        let memory = OutputMemory::default();
        let meter = Meter::default();
        let limit_at = |resident| {
            memory.update_limit(128 * MIB, resident * MIB);
            memory.limit() / MIB
        };
        assert_eq!([0, 72, 90, 128].map(limit_at), [16, 16, 10, 1]);
        memory.add(&meter, 18 * MIB);
        assert_eq!(limit_at(90), 16);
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
        let memory = &connections.output_memory;
        memory.update_limit(3 * SHARE * MIB, 0);
        let clients = [1, 2, 3, 4].map(|number| connection(&connections, number));
        for ((info, _), bytes) in clients.iter().zip([1_000_000, 100_000, 1_500_000, 0]) {
            memory.add(&info.meter, bytes);
        }
        let check = |memory_is_low, times| {
            let alarms = Alarms::new(Metrics::new().expect("names differ"));
            alarms.set_memory(memory_is_low, false);
            for _ in 0..times {
                clients[0].0.meter.sent(1);
                memory.free_unread(&connections, alarms.current(), 24 * MIB);
            }
            clients
                .each_ref()
                .map(|(_, inbox)| Some(last_command(inbox)?.exceeds_bytes))
        };
        assert_eq!(check(true, 1), [None; 4]);
        assert_eq!(
            check(true, UNREAD_CHECKS - 1),
            [None, Some(false), Some(false), None],
            "clients have time"
        );
        assert_eq!(check(false, 1), [None, Some(false), Some(false), None]);
        assert_eq!(check(true, 1), [None, Some(false), Some(true), None]);
        memory.update_limit(SHARE * MIB, 0);
        assert_eq!(check(false, 1), [None, Some(false), Some(true), None]);
    }

    #[test]
    fn newest_connections_exceed_the_number_of_full_sockets() {
        let connections = Connections::default();
        let memory = &connections.output_memory;
        let clients = [1, 2, 3].map(|number| connection(&connections, number));
        for ((info, _), bytes) in clients.iter().zip([300, 200, 100]) {
            memory.add(&info.meter, bytes);
        }
        for _ in 0..=UNREAD_CHECKS {
            memory.free_unread(
                &connections,
                AlarmSet::default(),
                2 * MEMORY_PER_BUSY_CONSUMER,
            );
        }
        let exceeds = clients.map(|(_, inbox)| Some(last_command(&inbox)?.exceeds_sockets));
        assert_eq!(exceeds, [Some(false), Some(false), Some(true)]);
    }
}
