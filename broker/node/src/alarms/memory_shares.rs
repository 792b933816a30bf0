//! Shares of the memory limit: for connections, for their channels and consumers, and for work that needs
//! much memory at once, such as password hashes and lists of the management API.
//!
//! One user could use the messages, queues and consumers of all shares together. Above
//! `Alarms::is_scarce`, the node therefore accepts new objects from small users only.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{Alarms, MemoryLevel};

/// Memory of an idle channel.
const CHANNEL_BYTES: u64 = 600;

/// Memory of a consumer in its session and its queue.
const CONSUMER_BYTES: u64 = 800;

/// Memory for each byte of client properties and consumer arguments, which a session keeps. It includes their
/// copies in the queue and the statistics.
const TABLE_FACTOR: u64 = 3;

/// Share of the memory limit that channels and consumers may use.
const SESSION_SHARE: u64 = 8;

/// Channels, and consumers, that each connection may have in any case.
const SMALL_SESSION: usize = 16;

/// Channels of a user from which its connections have no such minimum.
const SMALL_USER_CHANNELS: usize = 1_024;

/// Bytes of client properties and consumer arguments that each connection may have in any case.
const SMALL_TABLES: usize = 16 << 10;

/// Memory of an idle connection.
const CONNECTION_BYTES: u64 = 10 << 10;

/// Share of the memory limit that connections may use.
const CONNECTION_SHARE: u64 = 4;

/// Bytes of exchanges, queues and bindings that each virtual host may have in any case.
const SMALL_TOPOLOGY: u64 = 256 << 10;

/// Part of the memory limit, as a divisor, that responses of the management API and incomplete input leave free.
const RESPONSE_MARGIN: u64 = 8;

/// Share of the memory limit that the kernel can need for the node beside the buffers of sockets.
const KERNEL_SHARE: u64 = 16;

/// Connections that each user may have in any case.
const SMALL_USER: usize = 16;

/// Connections that each user may have while memory is scarce. Many workers can share a user, and they free memory.
const SCARCE_USER: usize = 256;

/// Memory that some work needs. Dropping the value ends the reservation.
#[derive(Debug)]
pub struct MemoryReservation {
    alarms: Arc<Alarms>,
    bytes: u64,
}

impl Drop for MemoryReservation {
    fn drop(&mut self) {
        let reserved = &self.alarms.levels.memory_reserved;
        reserved.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The TLS buffers of a connection. Dropping the value removes them from the share of connections.
#[derive(Debug)]
pub(crate) struct TlsCharge {
    alarms: Arc<Alarms>,
    bytes: u64,
}

impl Drop for TlsCharge {
    fn drop(&mut self) {
        let buffers = &self.alarms.levels.tls_buffers;
        buffers.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl MemoryLevel {
    /// Returns the bytes that work beside publishes and deliveries may allocate, so that an eighth of the memory limit stays free.
    pub fn room(&self) -> u64 {
        (self.limit - self.limit / RESPONSE_MARGIN).saturating_sub(self.used)
    }
}

impl Alarms {
    /// Returns whether memory use is halfway between the watermark and the hard stop. The rest is for users
    /// with few messages and objects, and for the node's own work.
    fn is_scarce(&self) -> bool {
        let level = self.memory();
        let hard_stop = level.limit / 100 * 85;
        level.limit > 0 && level.committed() >= level.watermark.midpoint(hard_stop)
    }

    /// Checks whether a virtual host may get another exchange, queue or binding. `own`: the memory of its
    /// present ones in bytes.
    ///
    /// # Errors
    /// Memory is scarce, and the virtual host has many objects. The error is for the client.
    pub(crate) fn check_topology_memory(&self, own: u64) -> Result<(), String> {
        if own < SMALL_TOPOLOGY || !self.is_scarce() {
            return Ok(());
        }
        Err(format!(
            "the node is near its memory limit, and the exchanges, queues and bindings of this virtual host use {own} bytes; \
             consume messages, delete unused objects, or increase the memory limit"
        ))
    }

    /// Returns the bytes that incomplete input may have in total, so that an eighth of the memory limit stays free.
    pub(crate) fn room_for_input(&self) -> u64 {
        let limit = self.memory().limit;
        let others = self.levels.memory_without_input.load(Ordering::Relaxed);
        (limit - limit / RESPONSE_MARGIN).saturating_sub(others)
    }

    /// Returns the approximate memory of all connections, channels and consumers in bytes.
    pub fn client_bytes(&self) -> u64 {
        self.connection_count() * CONNECTION_BYTES + self.session_bytes()
    }

    /// Returns the bytes that connections may use. It is 0 before the first measurement.
    pub(crate) fn connection_share(&self) -> u64 {
        self.memory().limit / CONNECTION_SHARE
    }

    /// Returns the bytes that count towards [`Self::connection_share`].
    pub(crate) fn connection_bytes(&self) -> u64 {
        let tls = self.levels.tls_buffers.load(Ordering::Relaxed);
        self.connection_count() * CONNECTION_BYTES + tls + self.client_table_bytes()
    }

    fn connection_count(&self) -> u64 {
        let metrics = &self.metrics;
        let opened = metrics.connections_opened.get();
        opened.saturating_sub(metrics.connections_closed.get())
    }

    /// Returns the approximate memory of all channels and consumers in bytes.
    fn session_bytes(&self) -> u64 {
        let [channels, consumers] = [&self.metrics.channels, &self.metrics.consumers]
            .map(|count| u64::try_from(count.get()).unwrap_or_default());
        channels * CHANNEL_BYTES + consumers * CONSUMER_BYTES + self.client_table_bytes()
    }

    /// Returns the approximate memory of all tables that sessions keep for their clients, in bytes.
    fn client_table_bytes(&self) -> u64 {
        TABLE_FACTOR * self.levels.client_tables.load(Ordering::Relaxed)
    }

    /// Counts `now` bytes of a client's tables instead of `before`.
    pub(crate) fn replace_client_tables(&self, before: usize, now: usize) {
        let tables = &self.levels.client_tables;
        tables.fetch_add(now as u64, Ordering::Relaxed);
        tables.fetch_sub(before as u64, Ordering::Relaxed);
    }

    /// Charges the `bytes` that a client can fill in TLS to the share of connections. The node cannot refuse them later, because it
    /// has to receive a whole record to read an acknowledgement in it.
    pub(crate) fn charge_tls(self: &Arc<Self>, bytes: u64) -> TlsCharge {
        self.levels.tls_buffers.fetch_add(bytes, Ordering::Relaxed);
        TlsCharge {
            alarms: Arc::clone(self),
            bytes,
        }
    }

    /// Checks whether there is memory for another channel or consumer of a connection with `own` ones. `tables`: bytes
    /// of its client properties and consumer arguments.
    /// A small number is always possible, so that one user cannot stop all others. `user_channels` returns the channels of the
    /// connection's user, whose many small connections must not add up to all memory.
    ///
    /// # Errors
    /// All channels and consumers use their share of the memory limit. The error is for the client.
    pub(crate) fn check_session_memory(
        &self,
        own: usize,
        tables: usize,
        user_channels: impl FnOnce() -> usize,
    ) -> Result<(), String> {
        let share = self.memory().limit / SESSION_SHARE;
        if share == 0 || self.session_bytes() < share && !self.is_scarce() {
            return Ok(());
        }
        if own < SMALL_SESSION && tables < SMALL_TABLES && user_channels() < SMALL_USER_CHANNELS {
            return Ok(());
        }
        let [channels, consumers] =
            [&self.metrics.channels, &self.metrics.consumers].map(|count| count.get());
        Err(format!(
            "the node has no memory for more than the current {channels} channels and {consumers} consumers (including their \
             arguments); close some, or increase the memory limit"
        ))
    }

    /// Checks whether there is memory for another connection of a user with `own` ones. A small number is
    /// always possible, so that consumers can free memory.
    ///
    /// # Errors
    /// All connections use their share of the memory limit, or memory is scarce. The error
    /// is for the client.
    pub(crate) fn check_connection_memory(&self, own: usize) -> Result<(), String> {
        if own < SMALL_USER {
            return Ok(());
        }
        if self.current().is_hard_stop() || own >= SCARCE_USER && self.is_scarce() {
            return Err(format!(
                "the node is near its memory limit, and this user already has {own} connections; consume messages, or \
                 increase the memory limit"
            ));
        }
        let open = self.connection_count();
        let share = self.connection_share();
        if share == 0 || self.connection_bytes() < share {
            return Ok(());
        }
        Err(format!(
            "the node has no memory for more than the current {open} connections; close some, or increase the memory limit"
        ))
    }

    /// Reserves memory for work that starts now, if it fits into the memory limit. The last measurement
    /// may contain memory that is also reserved, which then counts twice.
    pub(crate) fn try_reserve(self: &Arc<Self>, bytes: u64) -> Option<MemoryReservation> {
        self.try_reserve_below(bytes, |limit| limit)
    }

    fn try_reserve_below(
        self: &Arc<Self>,
        bytes: u64,
        end: impl Fn(u64) -> u64,
    ) -> Option<MemoryReservation> {
        let MemoryLevel { used, limit, .. } = self.memory();
        self.reserve_if(bytes, |reserved| {
            // The limit is 0 before the first measurement.
            limit == 0 || used + reserved + bytes < end(limit)
        })
    }

    /// Reserves memory for a response of the management API, if an eighth of the memory limit stays free.
    pub fn try_reserve_response(self: &Arc<Self>, bytes: u64) -> Option<MemoryReservation> {
        self.try_reserve_below(bytes, |limit| limit - limit / RESPONSE_MARGIN)
    }

    /// Reserves memory that fits only if the kernel reclaims the pages of files, unless there is another reservation.
    /// `anonymous`: the memory that it cannot reclaim.
    pub(crate) fn reserve_alone(
        self: &Arc<Self>,
        bytes: u64,
        anonymous: u64,
    ) -> Option<MemoryReservation> {
        let level = self.memory();
        let fits = anonymous + level.sockets() + bytes <= level.limit - level.limit / KERNEL_SHARE;
        self.reserve_if(bytes, |reserved| reserved == 0 && fits)
    }

    fn reserve_if(
        self: &Arc<Self>,
        bytes: u64,
        accepts: impl Fn(u64) -> bool,
    ) -> Option<MemoryReservation> {
        let reserved = &self.levels.memory_reserved;
        reserved
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |reserved| {
                accepts(reserved).then_some(reserved + bytes)
            })
            .ok()?;
        Some(MemoryReservation {
            alarms: Arc::clone(self),
            bytes,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observability::metrics::Metrics;

    const MIB: u64 = 1 << 20;

    /// Returns alarms before the first measurement.
    fn alarms() -> Arc<Alarms> {
        Arc::new(Alarms::new(Metrics::new().expect("names differ")))
    }

    /// Reports that a node with 128 MiB uses `used` bytes.
    fn measure(alarms: &Alarms, used: u64) {
        alarms.set_memory_level(MemoryLevel {
            resident: used,
            used,
            in_use: used,
            backlog_reserve: 0,
            watermark: 64 * MIB,
            limit: 128 * MIB,
        });
    }

    #[test]
    fn channels_and_consumers_cannot_use_all_memory() {
        let alarms = alarms();
        measure(&alarms, 0);
        let admits = |count| {
            alarms.metrics.channels.set(count);
            alarms.metrics.consumers.set(count);
            alarms.check_session_memory(2_000, 0, || 0).is_ok()
        };
        assert!(admits(10_000) && !admits(20_000));
        assert!(
            alarms.check_session_memory(1, 0, || 0).is_ok(),
            "for others"
        );
        let with_many_connections = alarms.check_session_memory(1, 0, || SMALL_USER_CHANNELS);
        assert!(with_many_connections.is_err());
    }

    #[test]
    fn tables_of_clients_cannot_use_all_memory() {
        let alarms = alarms();
        measure(&alarms, 0);
        alarms.replace_client_tables(0, 4 * MIB as usize);
        assert!(alarms.check_session_memory(2_000, 100, || 0).is_ok());
        alarms.replace_client_tables(4 * MIB as usize, 12 * MIB as usize);
        assert!(alarms.check_session_memory(2_000, 100, || 0).is_err());
        assert!(alarms.check_session_memory(1, SMALL_TABLES, || 0).is_err());
        assert!(
            alarms.check_session_memory(1, 100, || 0).is_ok(),
            "for others"
        );
        assert!(alarms.check_connection_memory(100).is_err());
        alarms.replace_client_tables(12 * MIB as usize, 0);
        assert!(
            alarms
                .check_session_memory(2_000, SMALL_TABLES, || 0)
                .is_ok()
        );
    }

    #[test]
    fn connections_cannot_use_all_memory() {
        let alarms = alarms();
        assert!(alarms.check_connection_memory(10_000).is_ok());
        measure(&alarms, 0);
        alarms.metrics.connections_opened.inc_by(3_000);
        assert!(alarms.check_connection_memory(3_000).is_ok());
        alarms.metrics.connections_opened.inc_by(1_000);
        assert!(alarms.check_connection_memory(4_000).is_err());
        assert!(alarms.check_connection_memory(0).is_ok(), "for others");
        alarms.metrics.connections_closed.inc_by(3_900);
        assert!(alarms.check_connection_memory(100).is_ok());
        alarms.set_memory(true, true);
        assert!(alarms.check_connection_memory(100).is_err());
        assert!(
            alarms.check_connection_memory(1).is_ok(),
            "a consumer frees memory"
        );
    }

    #[test]
    fn only_small_users_get_new_objects_while_memory_is_scarce() {
        let alarms = alarms();
        let admits = |used, own, topology| {
            measure(&alarms, used * MIB);
            let admitted = [
                alarms.check_session_memory(own, 0, || 0).is_ok(),
                alarms.check_topology_memory(topology).is_ok(),
                alarms
                    .check_connection_memory(own * SCARCE_USER / SMALL_SESSION)
                    .is_ok(),
            ];
            assert_eq!(admitted, [admitted[0]; 3], "at {used} MiB");
            admitted[0]
        };
        assert!(admits(80, SMALL_SESSION, SMALL_TOPOLOGY));
        assert!(!admits(90, SMALL_SESSION, SMALL_TOPOLOGY));
        assert!(admits(90, 0, 0), "for others");
    }

    #[test]
    fn responses_leave_free_memory() {
        let alarms = alarms();
        measure(&alarms, 60 * MIB);
        assert!(alarms.try_reserve_response(60 * MIB).is_none());
        let first = alarms.try_reserve_response(40 * MIB);
        assert!(first.is_some() && alarms.try_reserve_response(40 * MIB).is_none());
        assert!(alarms.try_reserve(20 * MIB).is_some(), "for a login");
    }

    #[test]
    fn hashes_do_not_share_the_free_memory() {
        let alarms = alarms();
        assert!(
            alarms.try_reserve(20 * MIB).is_some(),
            "before the first measurement"
        );
        measure(&alarms, 88 * MIB);
        let first = alarms.try_reserve(20 * MIB);
        assert!(first.is_some() && alarms.try_reserve(20 * MIB).is_none());
        assert!(alarms.reserve_alone(20 * MIB, 0).is_none());
        drop(first);
        assert!(alarms.reserve_alone(60 * MIB, 50 * MIB).is_some());
        assert!(alarms.reserve_alone(60 * MIB, 70 * MIB).is_none());
        assert!(alarms.try_reserve(20 * MIB).is_some());
    }
}
