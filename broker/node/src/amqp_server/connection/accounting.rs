//! Accounts for a connection in the node's gauges and limits.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Instant;

use warren_amqp::ReplyCode;
use warren_core::Exception;
use warren_core::session::{ConnectionCounter, Counts, Session, SpaceAnswer, SpaceRequest};
use warren_core::topology::{Identity, OpenConnections, SubscriberCopies};
use warren_platform::limits::READ_BYTES;

use super::space::ConnectionSpace;
use crate::alarms::memory_shares::TlsCharge;
use crate::amqp_server::AmqpServer;
use crate::amqp_server::listener::HandshakeGuard;
use crate::connections::info::{ConnectionInfo, OpenedVhost};
use crate::connections::{Connections, OpenConnection};
use crate::observability::metrics::Traffic;
use crate::overload::input_memory::InputMemory;
use crate::overload::publish_volume::PublishVolume;
use crate::overload::vhost_quotas::VhostQuota;

/// The contribution of a connection to the node's gauges and limits. Dropping it removes the
/// contribution.
pub(super) struct ConnectionAccounting {
    server: Arc<AmqpServer>,
    /// `None` after the client has opened a virtual host.
    handshake: Option<HandshakeGuard>,
    /// `Some` while the client has a virtual host open.
    pub(super) opened: Option<OpenConnection>,
    channels: usize,
    consumers: usize,
    /// Consumers that were checked since the last update of `consumers`.
    new_consumers: AtomicUsize,
    publishers: usize,
    /// Bytes of the client's properties and of its consumers' arguments.
    tables: usize,
    /// Memory that the client can fill in TLS.
    tls_bytes: u64,
    /// `None` before the login. Unauthenticated clients have their own limit, and must not use up the share of connections.
    tls_charge: Option<TlsCharge>,
    /// Size of the buffer with unsent output in bytes.
    unsent: u64,
    /// Received bytes that wait until the session reads again.
    held: u64,
    /// The publishes of the user. `None` before the client has opened a virtual host.
    publish_volume: Option<Arc<PublishVolume>>,
    /// The limits of bytes in the virtual host. `None`: it has none.
    pub(super) quota: Option<Arc<VhostQuota>>,
    space: ConnectionSpace,
    facts: Arc<ConnectionInfo>,
}

impl ConnectionAccounting {
    pub(super) fn new(
        handshake: HandshakeGuard,
        facts: Arc<ConnectionInfo>,
        tls_bytes: u64,
    ) -> Self {
        let server = Arc::clone(handshake.server());
        server.metrics.connections_opened.inc();
        Self {
            server,
            space: ConnectionSpace::new(facts.is_mover),
            facts,
            handshake: Some(handshake),
            opened: None,
            channels: 0,
            consumers: 0,
            new_consumers: AtomicUsize::new(0),
            publishers: 0,
            tables: 0,
            tls_bytes,
            tls_charge: None,
            unsent: 0,
            held: 0,
            publish_volume: None,
            quota: None,
        }
    }

    /// Adds the publishes in `counts` to those of the user and of the virtual host.
    pub(super) fn record_publishes(&mut self, counts: &Counts, session: &Session) {
        if let Some(volume) = &self.publish_volume {
            volume.add(counts, Instant::now());
        }
        self.space.record(self.quota.as_deref(), counts, session);
    }

    /// Returns whether the user publishes so little that a memory alarm does not block the client.
    pub(super) fn is_light_user(&self) -> bool {
        let volume = self.publish_volume.as_ref();
        volume.is_some_and(|volume| volume.is_light(Instant::now()))
    }

    /// Returns the reason for `connection.blocked` if the expensive routes of the user are far above their share.
    pub(super) fn routing_alarm(&self) -> Option<&'static str> {
        let user = &self.facts.opened.get()?.user;
        let budget = &self.server.routing_budget;
        let is_exceeded = budget.is_in_debt(user, tokio::time::Instant::now);
        is_exceeded.then_some("routing this user's messages takes too much time")
    }

    /// Returns the number of channels in all connections of the user.
    fn user_channels(&self) -> usize {
        self.opened
            .as_ref()
            .map_or(0, OpenConnection::user_channels)
    }

    /// Ready when another connection has taken this one's slot before its login.
    pub(super) fn poll_shed(&self, context: &Context<'_>) -> Poll<()> {
        self.handshake
            .as_ref()
            .map_or(Poll::Pending, |handshake| handshake.poll_shed(context))
    }

    /// Records the connection's partly received messages and open transactions. Returns whether it has to
    /// wait until others have released their memory.
    pub(super) fn record_input(&self, bytes: u64) -> bool {
        let AmqpServer {
            input_memory,
            alarms,
            connections,
            metrics,
            ..
        } = &*self.server;
        if self.facts.meter.input() == bytes {
            return false;
        }
        let limit = InputMemory::current_limit(alarms);
        let waits = input_memory.record(&self.facts, bytes, limit, connections);
        metrics.input_memory.set(input_memory.used() as i64);
        waits
    }

    /// Records the received bytes that wait until the session reads again.
    pub(super) fn record_held(&mut self, bytes: u64) {
        if bytes != self.held {
            self.server.input_memory.replace_held(self.held, bytes);
            self.held = bytes;
        }
    }

    /// Returns whether the connection has to wait with its part of a frame, because the incomplete input
    /// of all connections exceeds the limit.
    pub(super) fn waits_for_input_memory(&self) -> bool {
        let AmqpServer {
            input_memory,
            alarms,
            connections,
            ..
        } = &*self.server;
        (1..READ_BYTES as u64).contains(&self.facts.meter.input())
            && input_memory.close_if_full(InputMemory::current_limit(alarms), connections)
    }

    /// Returns whether the client has to wait, because the shards have not accepted the publishes of others.
    /// Users with few publishes do not wait.
    pub(super) fn waits_for_publishes(&self) -> bool {
        let AmqpServer {
            input_memory,
            alarms,
            ..
        } = &*self.server;
        let limit = alarms.memory().limit;
        limit > 0
            && input_memory.has_many_publishes(limit)
            && self.publish_volume.is_some()
            && !self.is_light_user()
    }

    /// Returns the maximum bytes of one read. It depends on the memory for the incomplete input of all
    /// connections, except for the few with large messages.
    pub(super) fn read_bytes(&self) -> usize {
        let AmqpServer {
            input_memory,
            alarms,
            connections,
            ..
        } = &*self.server;
        let input = self.facts.meter.input();
        if input >= READ_BYTES as u64 {
            return READ_BYTES;
        }
        let bytes = input_memory.read_bytes(InputMemory::current_limit(alarms));
        bytes.min(connections.output_memory.read_bytes(input))
    }

    /// Records the size of the buffer with unsent output in bytes.
    pub(super) fn record_unsent(&mut self, bytes: u64) {
        if bytes == self.unsent {
            return;
        }
        let output_memory = &self.server.connections.output_memory;
        output_memory.add(&self.facts.meter, bytes);
        output_memory.remove(&self.facts.meter, self.unsent);
        self.unsent = bytes;
    }

    /// Charges the messages that wait for the prefetch limits of their channels to the output memory.
    pub(super) fn record_deferred(&self, bytes: usize) {
        let meter = &self.facts.meter;
        let before = meter.deferred();
        let bytes = bytes as u64;
        if bytes != before {
            meter.set_deferred(bytes);
            let output_memory = &self.server.connections.output_memory;
            output_memory.add(meter, bytes);
            output_memory.remove(meter, before);
        }
    }

    /// Removes output that the session has received and turned into frames.
    pub(super) fn remove_output(&self, bytes: u64) {
        let output_memory = &self.server.connections.output_memory;
        output_memory.remove(&self.facts.meter, bytes);
    }

    /// Updates the gauge of consumers.
    pub(super) fn record_consumers(&mut self, consumers: usize) {
        *self.new_consumers.get_mut() = 0;
        if consumers != self.consumers {
            let gauge = &self.server.metrics.consumers;
            gauge.add(consumers as i64 - self.consumers as i64);
            self.consumers = consumers;
        }
    }

    /// Updates the memory for tables of clients.
    pub(super) fn record_tables(&mut self, bytes: usize) {
        if bytes != self.tables {
            self.server.alarms.replace_client_tables(self.tables, bytes);
            self.tables = bytes;
        }
    }

    /// Updates the gauges. `publishers`: the number of channels that have published.
    pub(super) fn update(&mut self, channels: usize, publishers: usize) {
        if publishers != self.publishers {
            self.server
                .metrics
                .publishers
                .add(publishers as i64 - self.publishers as i64);
            self.publishers = publishers;
        }
        if channels != self.channels {
            self.server
                .metrics
                .channels
                .add(channels as i64 - self.channels as i64);
            self.channels = channels;
        }
    }

    /// Frees the slot among the connections before their login.
    pub(super) fn end_handshake(&mut self) {
        self.handshake = None;
    }
}

impl ConnectionCounter for ConnectionAccounting {
    fn open_connection(
        &mut self,
        identity: &Identity,
        vhost: &str,
        check: &mut dyn FnMut(OpenConnections) -> Result<(), Exception>,
    ) -> Result<(), Exception> {
        let user: &str = identity.name();
        // The movers of a migration would take the last connections from the applications.
        let limited_vhost = if identity.is_migration() {
            None
        } else {
            Some(vhost)
        };
        let alarms = &self.server.alarms;
        let mut check = |open: OpenConnections| {
            alarms
                .check_connection_memory(open.of_user)
                .map_err(|reason| Exception::connection(ReplyCode::ResourceError, reason))?;
            check(open)
        };
        self.opened = Some(Connections::open(
            &self.server.connections,
            user,
            limited_vhost,
            &mut check,
        )?);
        self.tls_charge = Some(alarms.charge_tls(self.tls_bytes));
        self.publish_volume = Some(self.server.publish_volumes.of_user(user, Instant::now()));
        // A session opens a virtual host only once.
        let _ = self.facts.opened.set(OpenedVhost {
            user: user.into(),
            vhost: vhost.into(),
        });
        // From here on, the connection is notified of changes.
        self.quota = self.server.quotas.get(vhost);
        Ok(())
    }

    fn open_channel(
        &mut self,
        own: usize,
        check: &mut dyn FnMut(usize) -> Result<(), Exception>,
    ) -> Result<(), Exception> {
        let alarms = &self.server.alarms;
        alarms
            .check_session_memory(own, self.tables, || self.user_channels())
            .map_err(|reason| Exception::connection(ReplyCode::ResourceError, reason))?;
        match &mut self.opened {
            Some(opened) => opened.open_channel(own, check),
            // A session opens its virtual host before any channel.
            None => check(own),
        }
    }

    fn check_consumer(&self) -> Result<(), Exception> {
        let own = self.consumers + self.new_consumers.fetch_add(1, Ordering::Relaxed);
        let alarms = &self.server.alarms;
        alarms
            .check_session_memory(own, self.tables, || self.user_channels())
            .map_err(|reason| Exception::channel(ReplyCode::PreconditionFailed, reason))
    }

    fn mark_worker(&mut self) {
        let workers = &self.server.quotas.workers;
        self.space.mark_worker(|| workers.register(&self.facts));
    }

    fn reserve_space(&mut self, request: SpaceRequest<'_>) -> SpaceAnswer {
        let client_is_worker = || self.server.quotas.workers.contains(&self.facts);
        match &self.quota {
            Some(quota) => self.space.reserve(quota, request, client_is_worker),
            None => SpaceAnswer::Granted,
        }
    }

    fn admit_copies(&mut self, copies: SubscriberCopies<'_>, bytes: u64) -> bool {
        self.server.quotas.admit_copies(copies, bytes)
    }
}

impl Drop for ConnectionAccounting {
    fn drop(&mut self) {
        self.update(0, 0);
        self.record_consumers(0);
        self.record_tables(0);
        self.record_input(0);
        self.record_held(0);
        let metered = self.facts.meter.read();
        self.server.metrics.connection_ended(&Traffic {
            closed_received_bytes: metered.received_bytes,
            closed_received_count: metered.received_count,
            closed_sent_bytes: metered.sent_bytes,
            closed_sent_count: metered.sent_count,
            ..Traffic::default()
        });
    }
}
