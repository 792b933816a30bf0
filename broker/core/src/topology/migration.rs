//! The virtual hosts that a migration brings from another broker.
//!
//! A virtual host is never in use on both brokers, so its copy refuses clients until the source does. Its queues must not drop
//! messages only because they arrive without their consumers.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::sync::Arc;

use warren_amqp::ReplyCode;

use super::access_control::Identity;
use super::shovel::SecretJson;
use super::{Topology, Vhost, VhostLimits};
use crate::Exception;
use crate::queue_settings::{QueueKind, QueueSettings};

/// Prefix of the queues in which a migration keeps messages that the other broker rejects.
pub const QUARANTINE_PREFIX: &str = "warren-quarantine.";

/// A migration from another broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MigrationRecord {
    /// The source and the progress. The topology only stores them.
    pub state: SecretJson,
    /// Names of the virtual hosts that move. They need not exist.
    pub vhosts: BTreeSet<Arc<str>>,
    /// The rules for these virtual hosts.
    pub stage: MigrationStage,
}

/// The rules for the virtual hosts of a migration. Their queues expire in no stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MigrationStage {
    /// Only the migration may connect. Queues have neither length limits nor delivery limits, and are not paused. The stored bytes
    /// have no limit.
    Closed = 0,
    /// Clients may connect while the backlog still arrives. Queues have no length limits.
    Filling = 1,
    /// Clients may connect.
    Open = 2,
}

impl MigrationStage {
    /// All stages, in the order of their codes in the log.
    pub(super) const ALL: [Self; 3] = [Self::Closed, Self::Filling, Self::Open];

    /// Removes the settings that do not apply in this stage.
    pub(super) fn suspend(self, queue: &str, settings: &mut QueueSettings) {
        settings.expires = None;
        if queue.starts_with(QUARANTINE_PREFIX) {
            settings.message_ttl = None;
        }
        // The limit of a stream is its retention.
        if self != Self::Open && settings.kind != QueueKind::Stream {
            settings.max_length = None;
            settings.max_length_bytes = None;
        }
        if self == Self::Closed {
            settings.delivery_limit = None;
            settings.has_explicit_delivery_limit = false;
            settings.paused = false;
        }
    }
}

impl Identity {
    /// Returns whether this is a connection that moves the messages of a migration.
    pub fn is_migration(&self) -> bool {
        matches!(self, Self::Token(token) if token.is_migration)
    }
}

impl Topology {
    /// Returns the migration from another broker. `None`: there is none.
    pub fn migration(&self) -> Option<&MigrationRecord> {
        self.migration.as_deref()
    }

    /// Returns the stage of a virtual host. `None`: it is not part of a migration.
    pub fn migration_stage(&self, vhost: &str) -> Option<MigrationStage> {
        let migration = self.migration()?;
        migration.vhosts.contains(vhost).then_some(migration.stage)
    }

    /// Returns the limits that apply to a virtual host now. A full one must fit into its copy, with its reserve.
    pub fn vhost_limits(&self, vhost: &Vhost) -> VhostLimits {
        let mut limits = vhost.record().limits;
        if self.migration_stage(vhost.name()) == Some(MigrationStage::Closed) {
            limits.max_stored_bytes = None;
        }
        limits
    }

    /// Refuses a client of a closed virtual host. The reply code is that of a broker that restarts, so clients try again.
    pub(super) fn check_not_closed(&self, vhost: &str) -> Result<(), Exception> {
        if self.migration_stage(vhost) != Some(MigrationStage::Closed) {
            return Ok(());
        }
        let text =
            format!("vhost '{vhost}' is closed for a migration; see `warren migration status`");
        Err(Exception::connection(ReplyCode::ConnectionForced, text))
    }
}
