//! The state of a migration that survives a restart.
//!
//! ```text
//!             switch                                                       finish
//! Prepared ───────────▶ Closing ─▶ Moving ─▶ (Draining) ─▶ Switched ───────────────▶ Finished
//!  ▲    │ undo             │ undo     └───────────┴───────────┘
//!  │    ▼                  ▼                      │ undo
//!  └─ Undone ◀──────── Reopening ◀── Returning ◀──┘
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use anyhow::Result;
use serde::{Deserialize, Serialize};
use tracing::warn;
use warren_core::QueueId;
use warren_core::topology::{
    MigrationRecord, MigrationStage, SET_ASIDE_PREFIX, SecretJson, Topology,
};
use warren_platform::random::random;
use warren_platform::wall_clock::wall_clock_ms;

use crate::limits::MIGRATION_NOTES;
use crate::lockout::Lockout;
use crate::settings::Settings;
use crate::status::names;

/// The start of the name of the movers' user at the source.
pub(crate) const MOVER_PREFIX: &str = "warren-migration-";

/// Default for [`State::max_pause_seconds`].
const MAX_PAUSE_SECONDS: u32 = 60;

/// A step that an administrator requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Step {
    Prepare,
    Switch,
    Undo,
    Finish,
}

/// The progress of a step.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Phase {
    /// The source serves. This broker follows its definitions.
    #[default]
    Prepared,
    /// The source loses its clients. No message has moved.
    Closing,
    /// The backlog moves, and no broker serves.
    Moving,
    /// This broker serves, and the rest of the backlog moves.
    Draining,
    /// This broker serves. Messages that appear at the source still move.
    Switched,
    /// The backlog moves back, and no broker serves.
    Returning,
    /// The source admits its clients again, and the rest of the backlog moves back.
    Reopening,
    /// The source serves, and has all messages.
    Undone,
    /// This broker serves, and has forgotten the login for the source.
    Finished,
}

impl Phase {
    /// Returns the step that leads to this phase.
    pub(crate) fn step(self) -> Step {
        match self {
            Self::Prepared => Step::Prepare,
            Self::Closing | Self::Moving | Self::Draining | Self::Switched => Step::Switch,
            Self::Returning | Self::Reopening | Self::Undone => Step::Undo,
            Self::Finished => Step::Finish,
        }
    }

    pub(crate) fn stage(self) -> MigrationStage {
        match self {
            Self::Draining => MigrationStage::Filling,
            Self::Switched | Self::Finished => MigrationStage::Open,
            _ => MigrationStage::Closed,
        }
    }

    /// Returns whether the source has all clients and messages, and no changes by the migration.
    pub(crate) fn is_source_unchanged(self) -> bool {
        matches!(self, Self::Prepared | Self::Undone)
    }
}

/// A migration, as the topology stores it.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct State {
    /// A random number for the names that belong to this migration.
    pub(crate) id: u32,
    /// The cluster of this broker at the last pass or request.
    pub(crate) cluster: Option<String>,
    pub(crate) settings: Settings,
    /// The application that requests the steps. `None`: a person does.
    pub(crate) managed_by: Option<String>,
    /// The AMQP port of the source, from `settings` or from its management API.
    pub(crate) amqp_uri: String,
    pub(crate) mover_password: String,
    /// A switch may have created the movers' user, and has not yet locked out any client.
    pub(crate) is_trying_movers: bool,
    pub(crate) vhosts: BTreeSet<String>,
    pub(crate) phase: Phase,
    /// Time for which clients wait for the backlog. After it, new messages may overtake old ones.
    pub(crate) max_pause_seconds: u32,
    /// Start of this wait, in milliseconds since the Unix epoch.
    pub(crate) paused_at_ms: u64,
    /// The users that the migration has created in this broker. It changes no others.
    pub(crate) copied_users: BTreeSet<String>,
    /// Digests of the password hashes that these users had at the source when they were last copied.
    pub(crate) copied_passwords: BTreeMap<String, u64>,
    /// The other users of this broker that have got a virtual host from the migration, each with this virtual host.
    pub(crate) granted_access: BTreeSet<(String, String)>,
    /// The virtual hosts that the migration has created in this broker. It deletes no others.
    pub(crate) created_vhosts: BTreeSet<String>,
    pub(crate) warnings: Vec<String>,
    /// The losses of switches that were undone. The status lists them as warnings, so that the next switch can succeed.
    pub(crate) earlier_losses: Vec<String>,
    pub(crate) switch: SwitchState,
}

/// The state of one switch and its undo.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SwitchState {
    pub(crate) lockout: Lockout,
    /// This state comes from a backup, and the source may have seen later steps. A pass that finds the lockout clears it.
    pub(crate) is_restored: bool,
    /// The streams by virtual host and name.
    streams: BTreeMap<String, BTreeMap<String, StreamOffsets>>,
    pub(crate) are_streams_copied: bool,
    /// The virtual hosts and names of the queues that had messages at the source at their last count, or have had no count.
    /// An undo adds those to which it returns messages.
    pub(crate) unmoved: BTreeSet<(String, String)>,
    /// A pass has set `unmoved` since the source lost its clients.
    pub(crate) is_counted: bool,
    /// Clients could connect to this broker.
    pub(crate) has_served: bool,
    /// Descriptions of messages that have disappeared with their queue, or after a failure.
    pub(crate) losses: Vec<String>,
}

/// The progress of a stream.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StreamOffsets {
    /// The offset at the source at which the switch continues.
    pub(crate) at_source: i64,
    /// The offset in this broker at which an undo continues.
    pub(crate) here: i64,
    /// The offset in this broker from which the messages are those of its clients.
    pub(crate) copied_until: i64,
    /// The source lacks the messages that have come from there, so an undo returns them, too.
    pub(crate) returns_history: bool,
    /// The stream of this broker that the offsets refer to.
    pub(crate) queue_id: u32,
}

impl StreamOffsets {
    /// Returns the progress for the stream with this id. If a client has declared it again, it has only new messages.
    pub(crate) fn of_queue(self, id: QueueId) -> Self {
        if self.queue_id == id.0 {
            return self;
        }
        Self {
            at_source: self.at_source,
            queue_id: id.0,
            ..Self::default()
        }
    }
}

impl SwitchState {
    /// Lists the first queues of [`Self::unmoved`].
    pub(crate) fn unmoved_names(&self) -> String {
        names(
            self.unmoved
                .iter()
                .map(|(vhost, name)| format!("{name} in {vhost}")),
        )
    }

    pub(crate) fn stream(&self, vhost: &str, name: &str) -> StreamOffsets {
        self.streams
            .get(vhost)
            .and_then(|it| it.get(name))
            .copied()
            .unwrap_or_default()
    }

    pub(crate) fn stream_mut(&mut self, vhost: &str, name: &str) -> &mut StreamOffsets {
        self.streams
            .entry(vhost.to_owned())
            .or_default()
            .entry(name.to_owned())
            .or_default()
    }
}

impl State {
    /// Returns a text that changes with the step, the source, the virtual hosts and the losses, but not with the progress.
    /// It also changes at the end of an undo, after which a switch copies the users again.
    pub(crate) fn revision(&self) -> String {
        let mut hasher = DefaultHasher::new();
        self.phase.step().hash(&mut hasher);
        self.phase.is_source_unchanged().hash(&mut hasher);
        self.settings.management_uri.hash(&mut hasher);
        self.vhosts.hash(&mut hasher);
        self.switch.losses.hash(&mut hasher);
        format!("{:016x}", hasher.finish())
    }

    pub(crate) fn new(settings: Settings) -> Self {
        Self {
            id: random() as u32,
            settings,
            // RabbitMQ can require several classes of characters.
            mover_password: format!("Aa0-{:032x}", random()),
            max_pause_seconds: MAX_PAUSE_SECONDS,
            ..Self::default()
        }
    }

    /// Returns the migration of a topology. `None`: it has none.
    pub(crate) fn load(topology: &Topology) -> Option<Self> {
        serde_json::from_str(&topology.migration()?.state.0).ok()
    }

    pub(crate) fn to_record(&self) -> Result<MigrationRecord> {
        let mut vhosts = BTreeSet::new();
        if self.phase != Phase::Finished {
            vhosts.extend(self.vhosts.iter().map(|name| Arc::from(name.as_str())));
        }
        Ok(MigrationRecord {
            state: SecretJson(serde_json::to_string(self)?.into()),
            vhosts,
            stage: self.phase.stage(),
        })
    }

    /// Returns the name of the movers' user at the source.
    pub(crate) fn mover(&self) -> String {
        format!("{MOVER_PREFIX}{:08x}", self.id)
    }

    /// Returns the start of the names of queues with messages that are set aside. An application cannot guess it, and so cannot
    /// have the movers publish for it.
    pub(crate) fn set_aside_prefix(&self) -> String {
        format!("{SET_ASIDE_PREFIX}{:08x}.", self.id)
    }

    /// Returns whether the source admits all its clients.
    pub(crate) fn does_source_serve(&self) -> bool {
        match self.phase {
            Phase::Closing | Phase::Reopening => self.switch.lockout.is_empty(),
            phase => phase.is_source_unchanged(),
        }
    }

    /// Returns whether the migration has created this user, or has given it a virtual host.
    pub(crate) fn knows_user(&self, name: &str) -> bool {
        self.copied_users.contains(name) || self.granted_access.iter().any(|(user, _)| user == name)
    }

    /// Forgets the users that this broker no longer has. A new user with the same name must not get their rights.
    pub(crate) fn forget_deleted_users(&mut self, topology: &Topology) {
        let exists = |name: &str| topology.user(name).is_some();
        self.copied_users.retain(|name| exists(name));
        self.copied_passwords.retain(|name, _| exists(name));
        self.granted_access.retain(|(name, _)| exists(name));
    }

    /// Records that this state comes from a backup, which may lack later steps.
    pub(crate) fn record_restore(&mut self) {
        if self.phase.is_source_unchanged() {
            // The passes of this phase find the lockout of a later switch.
            self.phase = Phase::Prepared;
            return;
        }
        self.switch.is_restored = true;
        if matches!(self.phase, Phase::Closing | Phase::Moving | Phase::Draining) {
            self.report_loss("this broker was restored to a moment during the switch; messages that moved after this moment are lost, unless an undo has returned them".to_owned());
        }
    }

    /// Enters a phase in which no broker serves.
    pub(crate) fn begin_pause(&mut self, phase: Phase) {
        self.phase = phase;
        self.paused_at_ms = wall_clock_ms();
    }

    /// Returns whether clients have waited for [`Self::max_pause_seconds`].
    pub(crate) fn is_pause_over(&self) -> bool {
        wall_clock_ms().saturating_sub(self.paused_at_ms)
            >= u64::from(self.max_pause_seconds) * 1_000
    }

    /// Adds a warning to those of the plan.
    pub(crate) fn warn(&mut self, warning: String) {
        add_note(&mut self.warnings, warning);
    }

    /// Forgets a switch that was undone, except for its losses.
    pub(crate) fn forget_switch(&mut self) {
        for loss in std::mem::take(&mut self.switch).losses {
            add_note(
                &mut self.earlier_losses,
                format!("in an earlier switch or its undo, {loss}"),
            );
        }
    }

    /// Records lost messages. The commands then fail until the finish or the next preparation, so that a script does not continue.
    pub(crate) fn report_loss(&mut self, loss: String) {
        add_note(&mut self.switch.losses, loss);
    }
}

fn add_note(notes: &mut Vec<String>, note: String) {
    if !notes.contains(&note) && notes.len() < 2 * MIGRATION_NOTES {
        // An undo clears the warnings of its switch, and its finish deletes all notes.
        warn!(note, "the migration reports a warning or a loss");
        notes.push(note);
    }
}
