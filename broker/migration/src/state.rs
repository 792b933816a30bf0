//! The state of a migration that survives a restart. It is stored in the topology, and so ends up in backups.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use anyhow::Result;
use serde::{Deserialize, Serialize};
use tracing::warn;
use warren_contract::migration::{DEFAULT_MAX_PAUSE_SECONDS, Phase, Risk, Serving, Status};
use warren_platform::random::random;
use warren_platform::wall_clock::wall_clock_ms;
use warren_topology::{MigrationRecord, MigrationStage, QUARANTINE_PREFIX, SecretJson, Topology};

use crate::address::SourceAddress;
use crate::limits::MIGRATION_NOTES;
use crate::report::Report;

/// Prefix of the temporary user that a migration creates at its source.
pub(crate) const USER_PREFIX: &str = "warren-migration-";

/// A migration, as the topology stores it.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct State {
    /// A random number that makes this migration's names unique.
    pub(crate) id: u32,
    /// Change it only through [`Self::enter`].
    phase: Phase,
    /// This broker's cluster ID at the last pass or request. A restore changes it.
    pub(crate) cluster: Option<String>,
    pub(crate) address: SourceAddress,
    /// The source's AMQP endpoint, from `address` or from its management API.
    pub(crate) amqp_uri: String,
    /// The password of the temporary user. It is worthless once the migration has ended.
    pub(crate) password: String,
    /// The controller that requests the steps. `None`: a person does.
    pub(crate) managed_by: Option<String>,
    pub(crate) accepted: BTreeSet<Risk>,
    pub(crate) max_pause_seconds: u32,
    /// When clients began to wait, in milliseconds since the Unix epoch.
    paused_at_ms: u64,
    pub(crate) copy: CopiedObjects,
    pub(crate) cutover: Cutover,
    pub(crate) warnings: Vec<String>,
    /// Messages known to be lost.
    pub(crate) losses: Vec<String>,
}

/// What the migration has set up in this broker. It changes and deletes nothing else.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct CopiedObjects {
    /// The virtual hosts being migrated.
    pub(crate) vhosts: BTreeSet<String>,
    /// Those of them that didn't exist here before.
    pub(crate) created_vhosts: BTreeSet<String>,
    pub(crate) users: BTreeSet<String>,
    /// Permissions given to users that already existed here, as pairs of user and virtual host.
    pub(crate) granted_access: BTreeSet<(String, String)>,
}

/// The progress of the cutover, or of its abort.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Cutover {
    /// The temporary user may have permissions at the source for a trial connection, although no client is locked out yet.
    pub(crate) is_trying_access: bool,
    pub(crate) lockout: Lockout,
    /// The next offset to read, by virtual host and stream. An abort starts again from 0 in the other direction.
    streams: BTreeMap<String, BTreeMap<String, i64>>,
    pub(crate) are_streams_copied: bool,
    /// The source's queues that had messages when last counted, or haven't been counted yet, by virtual host and name.
    pub(crate) unmoved: BTreeSet<(String, String)>,
    /// Whether a pass has updated `unmoved` since the source was closed.
    pub(crate) is_counted: bool,
}

/// The source's settings from before the lockout, so that they can be restored.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Lockout {
    /// Connection limits by user. `None`: the user had none.
    pub(crate) limits: BTreeMap<String, Option<i64>>,
    pub(crate) permissions: Vec<Permissions>,
}

/// A user's permissions in a virtual host, in the format of RabbitMQ's management API.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Permissions {
    pub(crate) user: String,
    pub(crate) vhost: String,
    configure: String,
    write: String,
    read: String,
}

impl Cutover {
    pub(crate) fn stream_offset(&self, vhost: &str, name: &str) -> i64 {
        let offset = self.streams.get(vhost).and_then(|it| it.get(name));
        offset.copied().unwrap_or_default()
    }

    pub(crate) fn set_stream_offset(&mut self, vhost: &str, name: &str, offset: i64) {
        let streams = self.streams.entry(vhost.to_owned()).or_default();
        streams.insert(name.to_owned(), offset);
    }
}

impl State {
    /// Begins a migration in the phase `Prepared`. `copy` is what an aborted one has left behind, if anything.
    pub(crate) fn new(address: SourceAddress, copy: CopiedObjects) -> Self {
        Self {
            id: random() as u32,
            address,
            // The prefix satisfies password policies that demand several classes of characters.
            password: format!("Aa0-{:032x}", random()),
            max_pause_seconds: DEFAULT_MAX_PAUSE_SECONDS,
            copy,
            ..Self::default()
        }
    }

    /// Begins the migration that follows this ended one. It takes over the copy of an aborted migration.
    pub(crate) fn successor(self, address: SourceAddress) -> Self {
        match self.phase {
            Phase::Aborted => Self::new(address, self.copy),
            _ => Self::new(address, CopiedObjects::default()),
        }
    }

    pub(crate) fn with_address(self, address: SourceAddress) -> Self {
        Self { address, ..self }
    }

    /// Returns whether `address` names the same virtual hosts of the same source.
    pub(crate) fn migrates(&self, address: &SourceAddress) -> bool {
        self.address.is_same_broker(address) && self.address.vhosts == address.vhosts
    }

    /// Returns the topology's migration, if it has one.
    pub(crate) fn load(topology: &Topology) -> Option<Self> {
        serde_json::from_str(&topology.migration()?.state.0).ok()
    }

    pub(crate) fn to_record(&self) -> Result<MigrationRecord> {
        let mut vhosts = BTreeSet::new();
        if self.phase != Phase::Finished {
            vhosts.extend(self.copy.vhosts.iter().map(|name| Arc::from(name.as_str())));
        }
        Ok(MigrationRecord {
            state: SecretJson(serde_json::to_string(self)?.into()),
            vhosts,
            stage: match self.phase {
                Phase::Draining => MigrationStage::Filling,
                Phase::Drained | Phase::Finished => MigrationStage::Open,
                _ => MigrationStage::Closed,
            },
        })
    }

    pub(crate) fn phase(&self) -> Phase {
        self.phase
    }

    /// Moves to a phase that [`crate::phase`] has decided on.
    pub(crate) fn enter(&mut self, phase: Phase) {
        if phase == self.phase {
            return;
        }
        self.phase = phase;
        match phase {
            Phase::Closing => self.paused_at_ms = wall_clock_ms(),
            Phase::Returning => {
                self.paused_at_ms = wall_clock_ms();
                self.cutover.streams.clear();
            }
            Phase::Aborted | Phase::Finished => {
                self.password.clear();
                self.cutover = Cutover::default();
            }
            _ => {}
        }
    }

    /// Returns whether the migration is over, and has no access to its source any more.
    pub(crate) fn has_ended(&self) -> bool {
        matches!(self.phase, Phase::Aborted | Phase::Finished)
    }

    /// Returns whether clients have waited for the maximum pause.
    pub(crate) fn is_pause_over(&self) -> bool {
        wall_clock_ms().saturating_sub(self.paused_at_ms)
            >= u64::from(self.max_pause_seconds) * 1_000
    }

    /// Returns the name of the temporary user at the source.
    pub(crate) fn user(&self) -> String {
        format!("{USER_PREFIX}{:08x}", self.id)
    }

    /// Returns the prefix of the queues that hold rejected messages. Applications can't guess it, so they can't trick the
    /// migration into publishing for them.
    pub(crate) fn quarantine_prefix(&self) -> String {
        format!("{QUARANTINE_PREFIX}{:08x}.", self.id)
    }

    /// Returns whether the migration has created this user or granted it permissions.
    pub(crate) fn knows_user(&self, name: &str) -> bool {
        let copy = &self.copy;
        copy.users.contains(name) || copy.granted_access.iter().any(|(user, _)| user == name)
    }

    /// Forgets deleted users, so that a new user with the same name doesn't inherit their rights.
    pub(crate) fn forget_deleted_users(&mut self, topology: &Topology) {
        let exists = |name: &str| topology.user(name).is_some();
        self.copy.users.retain(|name| exists(name));
        self.copy.granted_access.retain(|(name, _)| exists(name));
    }

    pub(crate) fn warn(&mut self, warning: String) {
        add_note(&mut self.warnings, warning);
    }

    /// Records lost messages. Commands then fail until the finish, so that a script doesn't carry on.
    pub(crate) fn report_loss(&mut self, loss: String) {
        add_note(&mut self.losses, loss);
    }

    /// See [`Status::revision`].
    pub(crate) fn revision(&self) -> String {
        let mut hasher = DefaultHasher::new();
        self.phase.step().hash(&mut hasher);
        self.address.management_uri.hash(&mut hasher);
        self.copy.vhosts.hash(&mut hasher);
        self.losses.hash(&mut hasher);
        format!("{:016x}", hasher.finish())
    }

    /// Combines the state with the results of the last pass.
    pub(crate) fn into_status(self, report: Report) -> Status {
        let is_locked_out = self.cutover.lockout != Lockout::default();
        Status {
            revision: self.revision(),
            complete: self.has_ended() || report.completed == Some(self.phase.step()),
            serving: match self.phase {
                Phase::Draining | Phase::Drained | Phase::Finished => Serving::Destination,
                Phase::Moving | Phase::Returning => Serving::Neither,
                Phase::Closing | Phase::Reopening if is_locked_out => Serving::Neither,
                _ => Serving::Source,
            },
            source: self.address.management_uri,
            message_queue: self.address.message_queue,
            vhosts: self.copy.vhosts,
            partial: !self.address.vhosts.is_empty(),
            managed_by: self.managed_by,
            phase: self.phase,
            max_pause_seconds: self.max_pause_seconds,
            problem: report.problem,
            access_revoked: report.is_access_revoked,
            risks: report.risks,
            accepted: self.accepted.iter().map(Risk::to_string).collect(),
            warnings: self.warnings,
            losses: self.losses,
            queues: report.queues,
        }
    }
}

fn add_note(notes: &mut Vec<String>, note: String) {
    // The plan can fill half of the list.
    if !notes.contains(&note) && notes.len() < 2 * MIGRATION_NOTES {
        // The status is gone after the migration, so keep a record in the logs.
        warn!(note, "migration warning");
        notes.push(note);
    }
}
