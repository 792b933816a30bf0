//! A connection's use of the storage quota (`max-stored-bytes`) of its virtual host.

use std::sync::Arc;

use warren_engine::overload::stored_bytes::Access;
use warren_engine::overload::vhost_quotas::{Reservation, VhostQuota};
use warren_engine::overload::workers::Worker;
use warren_session::{Client, Counts, SpaceAnswer, SpaceRequest};

/// What a connection does, which decides whether it may use the reserve of a full virtual host.
#[derive(Debug)]
enum Role {
    /// It hasn't consumed, and hasn't published while the virtual host was below its quota.
    Unknown,
    /// It publishes, and may be the second connection of a worker.
    Publisher,
    /// It ran into the quota while its client wasn't consuming. It stays a producer if a worker later starts at the same
    /// address, because it would use up that worker's reserve.
    Producer,
    /// It consumes from a work queue.
    Worker { _registration: Option<Worker> },
    /// Each publish replaces a message in another queue.
    Mover,
}

/// The role of a connection, and the space that it has reserved.
#[derive(Debug)]
pub(super) struct ConnectionSpace {
    role: Role,
    /// Quota reserved for messages that are still being received.
    reservations: Vec<Reservation>,
    /// Quota reserved for the last transaction commit, until the shards answer it.
    commit: Option<Reservation>,
}

impl ConnectionSpace {
    pub(super) fn new(is_mover: bool) -> Self {
        Self {
            role: if is_mover { Role::Mover } else { Role::Unknown },
            reservations: Vec::new(),
            commit: None,
        }
    }

    /// Records that the connection consumes. `register` extends that to the other connections of its client.
    pub(super) fn mark_worker(&mut self, register: impl FnOnce() -> Option<Worker>) {
        if !matches!(self.role, Role::Worker { .. } | Role::Mover) {
            self.role = Role::Worker {
                _registration: register(),
            };
        }
    }

    /// Answers the session's request for storage quota. `client_is_worker` tells whether the same
    /// client consumes on another connection.
    pub(super) fn reserve(
        &mut self,
        quota: &Arc<VhostQuota>,
        request: SpaceRequest<'_>,
        client_is_worker: impl FnOnce() -> bool,
    ) -> SpaceAnswer {
        let Some(limit) = quota.limits.max_stored_bytes else {
            return SpaceAnswer::Granted;
        };
        let bytes = request.bytes;
        if request.is_commit && bytes > limit {
            return SpaceAnswer::Full;
        }
        let is_worker = match self.role {
            Role::Worker { .. } | Role::Mover => true,
            Role::Unknown | Role::Publisher => client_is_worker(),
            Role::Producer => false,
        };
        let access = if is_worker || quota.stay_short(request.queues, bytes) {
            Access::Reserve
        } else {
            Access::Limit
        };
        let Some(reservation) = quota.reserve(bytes, access) else {
            if quota.may_fit(bytes, access) {
                return SpaceAnswer::Wait;
            }
            if !is_worker && matches!(self.role, Role::Publisher) {
                self.role = Role::Producer;
            }
            return SpaceAnswer::Full;
        };
        match self.reservations.last_mut() {
            _ if request.is_commit => self.commit = Some(reservation),
            Some(last) if last.has_quota_of(&reservation) => last.absorb(reservation),
            _ => self.reservations.push(reservation),
        }
        SpaceAnswer::Granted
    }

    /// Counts publishes that were sent to the shards, and releases the reservations that `client`
    /// no longer needs.
    pub(super) fn record(&mut self, quota: Option<&VhostQuota>, counts: &Counts, client: &Client) {
        if let Some(quota) = quota {
            if counts.received > 0 && !quota.is_full() && matches!(self.role, Role::Unknown) {
                self.role = Role::Publisher;
            }
            let are_granted = !self.reservations.is_empty() || self.commit.is_some();
            quota.record_publishes(counts, are_granted);
        }
        if !client.has_unfinished_publishes() {
            self.reservations.clear();
        }
        if !client.is_waiting() {
            self.commit = None;
        }
    }
}
