//! The space that a connection gets in a virtual host with `max-stored-bytes`.

use std::sync::Arc;
use std::time::Instant;

use warren_core::session::{Counts, Session, SpaceAnswer, SpaceRequest};

use crate::overload::publish_volume::PublishVolume;
use crate::overload::vhost_quotas::{FULL, Reservation, VhostQuota};

/// The publishes of a connection, and their reservations.
#[derive(Debug)]
pub(super) struct ConnectionSpace {
    /// Workers often log in as the same user as the publisher of their backlog, so each connection has its own volume.
    volume: PublishVolume,
    /// The connection was refused for its volume. It stays heavy while the virtual host is full, because waiting would
    /// make it light, and it would take the reserve from others.
    is_heavy: bool,
    /// Each publish of the connection replaces a message in another queue.
    is_mover: bool,
    /// The space of messages that are not complete.
    reservations: Vec<Reservation>,
    /// The space of the last commit, until the shards have answered it.
    commit: Option<Reservation>,
}

impl ConnectionSpace {
    pub(super) fn new(is_mover: bool) -> Self {
        Self {
            volume: PublishVolume::new(Instant::now()),
            is_heavy: false,
            is_mover,
            reservations: Vec::new(),
            commit: None,
        }
    }

    /// Answers a request of the session. A connection with consumers is never heavy, because a block would also stop
    /// its acknowledgements.
    pub(super) fn reserve(
        &mut self,
        quota: &Arc<VhostQuota>,
        request: SpaceRequest<'_>,
        has_consumers: bool,
    ) -> SpaceAnswer {
        let Some(limit) = quota.limits.max_stored_bytes else {
            return SpaceAnswer::Granted;
        };
        let is_light = has_consumers || (!self.is_heavy && self.volume.is_light(Instant::now()));
        let reservation = match request {
            SpaceRequest::Message { bytes, .. } if self.is_mover => quota.reserve_move(bytes),
            SpaceRequest::Message { bytes, queues } => {
                quota.reserve_message(bytes, queues, is_light)
            }
            SpaceRequest::Commit { bytes, .. } if bytes > limit => {
                return SpaceAnswer::TooLarge(limit);
            }
            SpaceRequest::Commit {
                bytes,
                is_admitted: true,
                ..
            } => quota.reserve_admitted(bytes),
            SpaceRequest::Commit { .. } if quota.is_full() && !is_light => None,
            SpaceRequest::Commit { bytes, settles, .. } => quota.reserve_commit(bytes, settles),
        };
        let Some(reservation) = reservation else {
            self.is_heavy = !is_light;
            return SpaceAnswer::Wait(FULL);
        };
        match self.reservations.last_mut() {
            _ if matches!(request, SpaceRequest::Commit { .. }) => self.commit = Some(reservation),
            Some(last) if last.has_quota_of(&reservation) => last.absorb(reservation),
            _ => self.reservations.push(reservation),
        }
        SpaceAnswer::Granted
    }

    /// Counts publishes that have gone to their shards. Ends the reservations that `session` no longer needs.
    pub(super) fn record(
        &mut self,
        quota: Option<&VhostQuota>,
        counts: &Counts,
        session: &Session,
    ) {
        if let Some(quota) = quota {
            self.volume.add(counts, Instant::now());
            self.is_heavy &= quota.is_full();
            let are_granted = !self.reservations.is_empty() || self.commit.is_some();
            quota.record_publishes(counts, are_granted);
        }
        if !session.has_unfinished_publishes() {
            self.reservations.clear();
        }
        if !session.is_waiting() {
            self.commit = None;
        }
    }
}
