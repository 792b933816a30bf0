//! Decides whether the node reads from a client, and if not, why.
//!
//! Not reading is the node's only form of backpressure: the socket buffers fill up, and the client's
//! writes block. [`Connection::hold_reason`] has every cause, and the management API shows the
//! current one. While a client is held back its heartbeats are stuck in the socket, so it can't time out.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;
use warren_engine::connections::info::ConnectionInfo;
use warren_engine::overload::vhost_quotas::VhostQuota;
use warren_net::client_stream::ClientStream;

use super::Connection;
use crate::limits::{ALARM_READ_BYTES, INPUT_MEMORY_PAUSE, KEPT_OUTPUT_BYTES};

/// Why the node isn't reading from a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HoldReason {
    /// The client published during a memory alarm.
    MemoryAlarm,
    /// The client published during a disk alarm.
    DiskAlarm,
    /// The client published to a virtual host that has reached `max-stored-bytes`.
    VhostFull,
    /// The user or the virtual host has used up its bytes per second.
    RateLimit,
    /// Incomplete input is over budget, and other connections are being closed to free memory.
    InputMemory,
    /// The queues haven't accepted or confirmed earlier publishes yet.
    BusyQueues,
    /// The client is briefly paused so that fast consumers of its queue can catch up.
    ConsumersBehind,
    /// The client hasn't read what the node has sent it.
    UnreadOutput,
    /// The leader can't reach a majority of the cluster.
    NoQuorum,
    /// The node is still working on the client's last request, such as a login or a declaration.
    PendingRequest,
}

impl HoldReason {
    const ALL: [Self; 10] = [
        Self::MemoryAlarm,
        Self::DiskAlarm,
        Self::VhostFull,
        Self::RateLimit,
        Self::InputMemory,
        Self::BusyQueues,
        Self::ConsumersBehind,
        Self::UnreadOutput,
        Self::NoQuorum,
        Self::PendingRequest,
    ];

    /// Returns the value of `hold_reason` in the management API.
    pub const fn name(self) -> &'static str {
        match self {
            Self::MemoryAlarm => "memory_alarm",
            Self::DiskAlarm => "disk_alarm",
            Self::VhostFull => "vhost_full",
            Self::RateLimit => "rate_limit",
            Self::InputMemory => "input_memory",
            Self::BusyQueues => "busy_queues",
            Self::ConsumersBehind => "consumers_behind",
            Self::UnreadOutput => "unread_output",
            Self::NoQuorum => "no_quorum",
            Self::PendingRequest => "pending_request",
        }
    }
}

// The reason is kept outside the connection's task, which may be too stuck to answer a request.
impl HoldReason {
    /// Returns why the node isn't reading from this client, or `None` if it is.
    pub fn of(connection: &ConnectionInfo) -> Option<Self> {
        let code = connection.meter.hold_reason.load(Ordering::Relaxed);
        Self::ALL
            .into_iter()
            .find(|reason| *reason as u8 + 1 == code)
    }

    pub(super) fn report(connection: &ConnectionInfo, reason: Option<Self>) {
        let code = reason.map_or(0, |reason| reason as u8 + 1);
        connection.meter.hold_reason.store(code, Ordering::Relaxed);
    }
}

/// A hold that ends at a known time.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pause {
    pub(super) reason: HoldReason,
    pub(super) until: Instant,
}

impl<S: ClientStream> Connection<S> {
    /// Returns why the task must not read now.
    ///
    /// The task also reports two waits during which it does nothing at all: for the inbox of a busy
    /// shard, and for the leader's lease.
    pub(super) fn hold_reason(&self) -> Option<HoldReason> {
        if self.session.client.is_blocked() {
            return Some(self.blocked_reason());
        }
        if let Some(pause) = self.active_pause() {
            return Some(pause.reason);
        }
        if !self.accepts_requests() {
            return Some(HoldReason::UnreadOutput);
        }
        if self.session.client.is_waiting() || self.session.client.is_closed() {
            return Some(HoldReason::PendingRequest);
        }
        // The session's only other reason not to read is too many unconfirmed publishes.
        if !self.session.client.is_reading() {
            return Some(HoldReason::BusyQueues);
        }
        None
    }

    /// Returns the maximum size of the next read, or `None` if the task must not read.
    pub(super) fn read_bytes(&self) -> Option<usize> {
        let reason = self.hold_reason();
        HoldReason::report(&self.facts, reason);
        if reason.is_some() {
            return None;
        }
        let mut max_bytes = self.accounting.read_bytes();
        if self.has_alarm() {
            // A publisher that gets blocked keeps what it has read until the alarm ends.
            max_bytes = max_bytes.min(ALARM_READ_BYTES);
        }
        Some(self.limit_to_rates(max_bytes))
    }

    /// Stops reading for `time`, unless a longer pause is running.
    pub(super) fn pause(&mut self, reason: HoldReason, time: Duration) {
        self.pause_until(reason, Instant::now() + time);
    }

    pub(super) fn pause_until(&mut self, reason: HoldReason, until: Instant) {
        if self.pause.is_none_or(|pause| pause.until < until) {
            self.pause = Some(Pause { reason, until });
        }
    }

    /// Pauses while the publishes of all connections exceed their memory. Nothing signals the end of
    /// that, so the task polls.
    pub(super) fn pause_if_queues_are_busy(&mut self) {
        if self.accounting.waits_for_publishes() {
            self.pause(HoldReason::BusyQueues, INPUT_MEMORY_PAUSE);
        }
    }

    pub(super) fn active_pause(&self) -> Option<Pause> {
        self.pause.filter(|pause| pause.until > Instant::now())
    }

    /// Passes the alarms and the virtual host's quota to the session, which blocks the client at its
    /// next publish.
    pub(super) fn apply_alarms(&mut self) {
        let alarms = *self.alarms.borrow_and_update();
        let quota = self.accounting.quota.as_deref();
        let reason = match alarms.reason() {
            Some(reason) if !self.is_exempt_from_alarms() => Some(reason),
            _ => quota.and_then(VhostQuota::rate_alarm),
        };
        self.session.set_alarm(reason, &mut self.output);
        self.session
            .client
            .set_vhost_full(quota.is_some_and(VhostQuota::is_full));
        let is_publisher = self.publishes || self.session.client.publish_bytes() > 0;
        if alarms.is_hard_stop() && is_publisher {
            self.session.block(&mut self.output);
        }
        self.session.client.set_memory_low(alarms.is_hard_stop());
        self.return_delivery_credit();
    }

    /// Returns whether anything would block the client if it published now.
    pub(super) fn has_alarm(&self) -> bool {
        let quota = self.accounting.quota.as_deref();
        self.alarms.borrow().reason().is_some()
            || quota.is_some_and(|quota| quota.alarm().is_some())
            // A commit can wait for space before the virtual host is full.
            || self.session.client.is_blocked()
    }

    fn is_exempt_from_alarms(&self) -> bool {
        // A transfer checks the alarms before each batch. If it were blocked, it couldn't acknowledge the messages it has moved.
        self.facts.is_mover
            || (self.alarms.borrow().spares_low_volume_users()
                && self.accounting.is_low_volume_user())
    }

    fn blocked_reason(&self) -> HoldReason {
        let alarms = *self.alarms.borrow();
        let quota = self.accounting.quota.as_deref();
        if alarms.reason().is_some() && !self.is_exempt_from_alarms() {
            return match alarms.disk() {
                Some(_) => HoldReason::DiskAlarm,
                None => HoldReason::MemoryAlarm,
            };
        }
        match quota.and_then(VhostQuota::rate_alarm) {
            Some(_) => HoldReason::RateLimit,
            None => HoldReason::VhostFull,
        }
    }

    /// Returns whether there is little enough unsent output to accept requests, whose replies would
    /// add to it.
    fn accepts_requests(&self) -> bool {
        let output_memory = &self.server.connections.output_memory;
        let unsent = self.unsent_frames();
        // The heartbeats of a busy consumer are the only sign that it is alive.
        (self.consumes && unsent <= KEPT_OUTPUT_BYTES) || output_memory.accepts_requests(unsent)
    }
}
