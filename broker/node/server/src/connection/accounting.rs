//! Accounts for a connection in the node's gauges, quotas and memory budget.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use warren_amqp::ReplyCode;
use warren_budget::{Class, Owner};
use warren_engine::connections::info::{ConnectionInfo, OpenedVhost};
use warren_engine::connections::{Connections, OpenConnection};
use warren_engine::overload::input_memory;
use warren_engine::overload::publish_volume::PublishVolume;
use warren_engine::overload::vhost_quotas::VhostQuota;
use warren_model::Exception;
use warren_platform::limits::READ_BYTES;
use warren_session::{Client, ConnectionCounter, Counts, SpaceAnswer, SpaceRequest};
use warren_telemetry::metrics::Traffic;
use warren_topology::{Identity, OpenConnections, SubscriberCopies};

use super::memory::{CHANNEL_BYTES, CONSUMER_BYTES, ConnectionMemory};
use super::space::ConnectionSpace;
use crate::AmqpServer;
use crate::listener::HandshakeGuard;

/// A connection's contribution to the node's gauges, quotas and memory budget, which is released on
/// drop.
pub(super) struct ConnectionAccounting {
    server: Arc<AmqpServer>,
    /// `None` after the client has opened a virtual host.
    handshake: Option<HandshakeGuard>,
    /// `Some` while the client has a virtual host open.
    pub(super) opened: Option<OpenConnection>,
    channels: usize,
    consumers: usize,
    publishers: usize,
    /// Memory that the client can tie up in TLS buffers.
    tls_bytes: u64,
    /// `None` before the login. Until then the handshake limits apply instead, so that strangers can't
    /// use up the budget.
    pub(super) memory: Option<ConnectionMemory>,
    /// The user's publish volume. `None` until the client opens a virtual host.
    publish_volume: Option<Arc<PublishVolume>>,
    /// The virtual host's quota, if it has one.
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
            publishers: 0,
            tls_bytes,
            memory: None,
            publish_volume: None,
            quota: None,
        }
    }

    /// Adds the publishes in `counts` to those of the user and of the virtual host.
    pub(super) fn record_publishes(&mut self, counts: &Counts, client: &Client) {
        if let Some(volume) = &self.publish_volume {
            volume.add(counts, Instant::now());
        }
        self.space.record(self.quota.as_deref(), counts, client);
    }

    /// Returns whether the user is a low-volume publisher.
    pub(super) fn is_low_volume_user(&self) -> bool {
        let volume = self.publish_volume.as_ref();
        volume.is_some_and(|volume| volume.is_low_volume(Instant::now()))
    }

    /// Ready once this connection has been evicted from its pre-login slot.
    pub(super) fn poll_shed(&self, context: &Context<'_>) -> Poll<()> {
        self.handshake
            .as_ref()
            .map_or(Poll::Pending, |handshake| handshake.poll_shed(context))
    }

    fn incomplete_bytes(&self) -> u64 {
        self.memory.as_ref().map_or(0, |it| it.incomplete.bytes())
    }

    /// Charges the connection's incomplete input. Returns whether it must pause until other
    /// connections release memory.
    pub(super) fn record_input(&mut self, bytes: u64) -> bool {
        let Some(memory) = &mut self.memory else {
            return false;
        };
        let has_grown = bytes > memory.incomplete.bytes();
        memory.incomplete.set(bytes);
        has_grown && self.evict_if_input_is_exceeded()
    }

    /// Returns whether the connection holds a partial frame and must pause because incomplete input
    /// is over budget.
    pub(super) fn waits_for_input_memory(&self) -> bool {
        (1..READ_BYTES as u64).contains(&self.incomplete_bytes())
            && self.evict_if_input_is_exceeded()
    }

    fn evict_if_input_is_exceeded(&self) -> bool {
        let server = &self.server;
        server
            .input_eviction
            .evict_if_exceeded(&server.alarms.budget, &server.connections)
    }

    /// Returns whether the client must wait because in-transit publishes are over budget.
    /// Low-volume publishers are exempt.
    pub(super) fn waits_for_publishes(&self) -> bool {
        self.server.alarms.budget.is_exceeded(Class::Publishes)
            && self.publish_volume.is_some()
            && !self.is_low_volume_user()
    }

    /// Returns the maximum size of one read. The few clients in the middle of a large message always
    /// get full reads.
    pub(super) fn read_bytes(&self) -> usize {
        let input = self.incomplete_bytes();
        if input >= READ_BYTES as u64 {
            return READ_BYTES;
        }
        let output_memory = &self.server.connections.output_memory;
        input_memory::read_bytes(&self.server.alarms.budget).min(output_memory.read_bytes(input))
    }

    /// Charges the deliveries held back by channel prefetch limits.
    pub(super) fn record_deferred(&mut self, bytes: usize) {
        if let Some(memory) = &mut self.memory {
            memory.deferred.set(bytes as u64);
            self.facts.meter.set_deferred(bytes > 0);
        }
    }

    /// Records the channels, consumers and publishing channels of `client`.
    pub(super) fn record_objects(&mut self, client: &Client) {
        self.update_gauges(
            client.channel_count(),
            client.consumer_count(),
            client.publisher_count(),
        );
        if let Some(memory) = &mut self.memory {
            memory.record_objects(client, self.tls_bytes);
        }
    }

    fn update_gauges(&mut self, channels: usize, consumers: usize, publishers: usize) {
        let metrics = &self.server.metrics;
        for (gauge, before, now) in [
            (&metrics.channels, &mut self.channels, channels),
            (&metrics.consumers, &mut self.consumers, consumers),
            (&metrics.publishers, &mut self.publishers, publishers),
        ] {
            if now != *before {
                gauge.add(now as i64 - *before as i64);
                *before = now;
            }
        }
    }

    /// Charges a new channel or consumer.
    fn add_object(&mut self, bytes: u64) -> Result<(), String> {
        match &mut self.memory {
            Some(memory) => memory.add_object(&self.server.alarms.budget, bytes),
            // A session opens its virtual host before any channel.
            None => Ok(()),
        }
    }

    /// Releases the connection's pre-login slot.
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
        // Exempt migrations from the virtual host's connection limit, so that they don't crowd out
        // applications.
        let limited_vhost = if identity.is_migration() {
            None
        } else {
            Some(vhost)
        };
        let owner = Owner {
            vhost: vhost.into(),
            user: Some(user.into()),
        };
        let memory = ConnectionMemory::open(&self.server.alarms.budget, owner, self.tls_bytes)
            .map_err(|reason| Exception::connection(ReplyCode::ResourceError, reason))?;
        let connections = &self.server.connections;
        self.opened = Some(Connections::open(connections, user, limited_vhost, check)?);
        self.publish_volume = Some(self.server.publish_volumes.of_user(user, Instant::now()));
        // A session opens a virtual host only once.
        let _ = self.facts.opened.set(OpenedVhost {
            user: user.into(),
            vhost: vhost.into(),
            memory: Arc::clone(memory.account()),
            tls_bytes: self.tls_bytes,
        });
        self.memory = Some(memory);
        // Fetch the quota only now that the connection is notified of changes to it.
        self.quota = self.server.quotas.get(vhost);
        Ok(())
    }

    fn open_channel(
        &mut self,
        own: usize,
        check: &mut dyn FnMut(usize) -> Result<(), Exception>,
    ) -> Result<(), Exception> {
        self.add_object(CHANNEL_BYTES)
            .map_err(|reason| Exception::connection(ReplyCode::ResourceError, reason))?;
        match &mut self.opened {
            Some(opened) => opened.open_channel(own, check),
            // A session opens its virtual host before any channel.
            None => check(own),
        }
    }

    fn check_consumer(&mut self) -> Result<(), Exception> {
        self.add_object(CONSUMER_BYTES)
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
        self.update_gauges(0, 0, 0);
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
