//! Special rules for virtual hosts that are being migrated from another broker.
//!
//! A virtual host must never be in use on both brokers, so the copy refuses clients until the
//! source has stopped accepting them. Messages arrive before their consumers do, so settings that
//! would drop them in the meantime are suspended.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::sync::Arc;

use warren_amqp::ReplyCode;
use warren_model::Exception;
use warren_model::queue_settings::{Limits, QueueKind, QueueSettings};

use super::access_control::Identity;
use super::shovel::SecretJson;
use super::{Topology, Vhost, VhostLimits};

/// Name prefix of the queues where a migration quarantines messages that the other broker rejects.
pub const QUARANTINE_PREFIX: &str = "warren-quarantine.";

/// A migration from another broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MigrationRecord {
    /// The migration's source and progress. Opaque to the topology.
    pub state: SecretJson,
    /// Names of the virtual hosts being migrated, which may not exist yet.
    pub vhosts: BTreeSet<Arc<str>>,
    /// The current stage, which determines the rules for those virtual hosts.
    pub stage: MigrationStage,
}

/// The stage of a migration. Queue expiry is suspended in every stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MigrationStage {
    /// Only the migration itself may connect. Length limits, all limits on deliveries, pausing and
    /// the limit on stored bytes are suspended.
    Closed = 0,
    /// Clients may connect, but the backlog is still arriving, so length limits remain suspended.
    Filling = 1,
    /// Clients may connect.
    Open = 2,
}

impl MigrationStage {
    /// All stages, in the order of their codes in the log.
    pub(super) const ALL: [Self; 3] = [Self::Closed, Self::Filling, Self::Open];

    /// Clears the settings that are suspended in this stage.
    pub(super) fn suspend(self, queue: &str, settings: &mut QueueSettings) {
        settings.expires = None;
        if queue.starts_with(QUARANTINE_PREFIX) {
            settings.message_ttl = None;
        }
        // A stream's length limit is its retention, so keep that.
        if self != Self::Open && settings.kind != QueueKind::Stream {
            settings.max_length = None;
            settings.max_length_bytes = None;
        }
        if self == Self::Closed {
            settings.delivery_limit = None;
            settings.has_explicit_delivery_limit = false;
            settings.paused = false;
            // An abort has to consume the whole backlog.
            settings.limits = Limits::NONE;
            settings.key_limits = Limits::NONE;
        }
    }
}

impl Identity {
    /// Returns whether this identity belongs to a migration's message transfer.
    pub fn is_migration(&self) -> bool {
        matches!(self, Self::Token(token) if token.is_migration)
    }
}

impl Topology {
    /// Returns the current migration from another broker, if any.
    pub fn migration(&self) -> Option<&MigrationRecord> {
        self.migration.as_deref()
    }

    /// Returns a virtual host's migration stage, or `None` if it isn't being migrated.
    pub fn migration_stage(&self, vhost: &str) -> Option<MigrationStage> {
        let migration = self.migration()?;
        migration.vhosts.contains(vhost).then_some(migration.stage)
    }

    /// Returns the limits currently in force for a virtual host. A migration lifts the storage
    /// limit while the virtual host is closed, because a full source, including its reserve, must
    /// fit into the copy.
    pub fn vhost_limits(&self, vhost: &Vhost) -> VhostLimits {
        let mut limits = vhost.record().limits;
        if self.migration_stage(vhost.name()) == Some(MigrationStage::Closed) {
            limits.max_stored_bytes = None;
        }
        limits
    }

    /// Refuses connections to a virtual host that is closed for migration. Uses the same reply code
    /// as a restarting broker, so that clients retry.
    ///
    /// # Errors
    /// 320 if the virtual host is closed.
    pub fn check_not_closed(&self, vhost: &str) -> Result<(), Exception> {
        if self.migration_stage(vhost) != Some(MigrationStage::Closed) {
            return Ok(());
        }
        let text =
            format!("vhost '{vhost}' is closed for a migration; see `warren migration status`");
        Err(Exception::connection(ReplyCode::ConnectionForced, text))
    }
}
