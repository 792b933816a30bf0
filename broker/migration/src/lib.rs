//! Moves virtual hosts from a running RabbitMQ or Warren to this broker.
//!
//! A virtual host is never in use on both brokers, because events, replies and retries would not cross between them. An
//! administrator requests a step, and a task repeats short *passes* until the step is complete. Each pass starts from the stored
//! [`state`] and the current content of both brokers, so it continues after any failure.
//!
//! | modules | contain |
//! | --- | --- |
//! | [`plan`], [`prepare`], [`switch`], [`undo`], [`finish`] | the steps |
//! | [`snapshot`], [`difference`], [`policies`], [`copy`], [`users`], [`copy_back`] | the definitions |
//! | [`lockout`], [`links`] | the clients of the source, and its shovels and federation links |
//! | [`backlog`], [`movers`] | the messages |
//! | [`outage`], [`deletions`], [`ledger`] | the nodes of the source that are down, and the objects and messages that it loses |
//! | [`teams`] | the virtual hosts that the operator manages |
//! | [`run`], [`source`] | the access to this broker, and to the management API of the source |
//! | [`settings`], [`state`], [`status`] | the input, the stored progress, and the output |

mod backlog;
mod copy;
mod copy_back;
mod deletions;
mod difference;
mod finish;
mod ledger;
mod limits;
mod links;
mod lockout;
mod movers;
mod outage;
mod plan;
mod policies;
mod prepare;
mod run;
mod settings;
mod snapshot;
mod source;
mod state;
mod status;
mod switch;
mod teams;
mod undo;
mod users;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use arc_swap::ArcSwap;
use serde::Deserialize;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};
use tracing::info;
use warren_backup::parameters::Parameters;
use warren_core::topology::Topology;
use warren_definitions::Importer;
use warren_node::alarms::Alarms;
use warren_node::amqp_server::AmqpServer;
use warren_node::connections::Connections;
use warren_node::mailbox::stopping::Stopping;
use warren_node::observability::problems::{ProblemKind, Problems};
use warren_node::overload::vhost_quotas::VhostQuotas;
use warren_node::statistics::Statistics;
use warren_platform::random::random;
use warren_platform::sync::Mutex;
use warren_transfer::limits::SHOVEL_FAILURE_TIME;

use plan::Plan;
use run::{Memory, Run};
use snapshot::Snapshot;
use source::Source;
use state::{Phase, State, Step};
use status::{QueueState, Report, Status};

pub use settings::Settings;
pub use teams::Role;

/// Pause between two passes while messages move or clients wait.
const BUSY_PAUSE: Duration = Duration::from_millis(50);

/// Pause after a pass that has failed, or waits for messages.
const WAITING_PAUSE: Duration = Duration::from_secs(1);

/// Pause between two passes after a step is complete.
const IDLE_PAUSE: Duration = Duration::from_secs(5);

/// The user of the migration in the audit log and the connections of this broker.
const MIGRATION_USER: &str = "warren-migration";

const STOPPED: &str =
    "a restore or a demotion has stopped the migration; see `warren backup --help`";

/// The parts of the node that a migration uses.
pub struct MigrationHandles {
    /// The current topology.
    pub topology: Arc<ArcSwap<Topology>>,
    /// Applies the copied definitions.
    pub importer: Importer,
    /// Serves in-process AMQP connections.
    pub amqp: Arc<AmqpServer>,
    /// The open client connections.
    pub connections: Arc<Connections>,
    /// Per-vhost quotas.
    pub quotas: Arc<VhostQuotas>,
    /// Where a failing migration is reported.
    pub problems: Problems,
    /// Queue depths on this broker.
    pub statistics: Arc<Statistics>,
    /// Memory and disk alarms.
    pub alarms: Arc<Alarms>,
    /// A restore or a demotion stops the migration.
    pub parameters: Arc<Parameters>,
}

/// The request for a step.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StepRequest {
    step: Step,
    /// Required for the first step. Later, it can replace the address or the login.
    source: Option<Settings>,
    max_pause_seconds: Option<u32>,
    /// Finishes without a check of the source.
    #[serde(default)]
    force: bool,
    /// The application that repeats this request. A person can then not request other steps.
    managed_by: Option<String>,
    /// The revision of the status on which the caller has decided, or an empty text for no migration. `None` accepts any.
    revision: Option<String>,
}

/// The migration of this node.
pub struct Migration {
    handles: MigrationHandles,
    /// A random number, by which this process recognises its own requests.
    pub instance: u128,
    /// Passes and requests hold this lock, so that they take turns.
    memory: tokio::sync::Mutex<Memory>,
    report: Mutex<Report>,
    /// Ends the pause before the next pass.
    requested: Notify,
}

impl Migration {
    /// Creates the migration. Nothing happens until [`Self::run`] is called.
    pub fn new(handles: MigrationHandles) -> Self {
        Self {
            handles,
            instance: random(),
            memory: tokio::sync::Mutex::default(),
            report: Mutex::default(),
            requested: Notify::new(),
        }
    }

    /// Returns the status. `None`: there is no migration.
    pub fn status(&self) -> Option<Status> {
        Some(Status::new(self.state()?, self.report.lock().clone()))
    }

    /// Returns the plan for a source.
    ///
    /// # Errors
    /// The source cannot be read.
    pub async fn plan(&self, settings: Settings) -> Result<Plan> {
        let mut memory = self.memory.lock().await;
        let state = match self.state() {
            Some(state) if state.phase.is_source_unchanged() => State { settings, ..state },
            _ => State::new(settings),
        };
        let run = self.begin_run(state, &mut memory);
        run.source.check_is_other_broker(self.instance).await?;
        let snapshot = Snapshot::read(&run.source, &run.state.settings.vhosts).await?;
        if let Some(state) = self.state()
            && !state.phase.is_source_unchanged()
            && state.phase != Phase::Finished
        {
            ensure!(
                state.vhosts.is_disjoint(&snapshot.vhosts),
                "the switch of these virtual hosts has begun; see the status of the migration, or select other virtual hosts"
            );
        }
        run.plan(&snapshot, true).await
    }

    /// Performs a step, or begins one that takes longer. Each step can be repeated.
    ///
    /// # Errors
    /// The step is not possible now.
    pub async fn request(&self, request: StepRequest, user: &str) -> Result<()> {
        if self
            .state()
            .is_some_and(|state| request.is_repetition(&state))
        {
            return Ok(());
        }
        ensure!(
            !request.force || request.step == Step::Finish,
            "only the step finish can be forced"
        );
        ensure!(
            request.force || !self.handles.parameters.are_shovels_stopped(),
            STOPPED
        );
        let mut memory = self.memory.lock().await;
        let before = self.state();
        request.check_revision(before.as_ref())?;
        let state = request.apply_to(before.clone())?;
        info!(user, step = ?request.step, force = request.force, "a step of the migration is requested");
        let phase = state.phase;
        let mut run = self.begin_run(state, &mut memory);
        if !run.state.phase.is_source_unchanged()
            && let Some(before) = before
            && before.settings != run.state.settings
        {
            run.change_source(&before.settings).await?;
        }
        let result = match request.step {
            Step::Prepare => run.prepare().await,
            Step::Switch => run.switch().await,
            Step::Undo => run.undo().await,
            Step::Finish if request.force => run.finish_by_force().await,
            Step::Finish => run.finish(user).await,
        };
        if result.is_ok() {
            run.memory.retry_at_once();
        }
        // A script that repeats a request must not keep the running step from completing.
        if run.state.phase != phase {
            run.memory.forget_checks();
        }
        *self.report.lock() = run.report;
        self.requested.notify_one();
        result
    }

    /// Records the deletion of a user, so that a new one with this name counts as a user of this broker.
    ///
    /// # Errors
    /// The node cannot store the change.
    pub async fn record_deleted_user(&self, name: &str) -> Result<()> {
        if !self.state().is_some_and(|state| state.knows_user(name)) {
            return Ok(());
        }
        // A running pass would store its earlier state afterwards.
        let mut memory = self.memory.lock().await;
        match self.state() {
            Some(state) => self.begin_run(state, &mut memory).store().await,
            None => Ok(()),
        }
    }

    /// Repeats passes until the node stops.
    pub async fn run(self: Arc<Self>, stopping: Stopping) {
        let mut stopping = stopping.subscribe();
        tokio::select! {
            () = self.repeat_passes() => {}
            _ = stopping.wait_for(|is_stopping| *is_stopping) => {}
        }
    }

    async fn repeat_passes(&self) {
        let mut healthy_at = Instant::now();
        loop {
            let pause = Box::pin(self.pass()).await;
            self.publish_losses();
            let failure = self.report.lock().failure();
            match failure {
                None => {
                    healthy_at = Instant::now();
                    self.handles.problems.clear(ProblemKind::MigrationFailed);
                }
                Some(reason) if healthy_at.elapsed() >= SHOVEL_FAILURE_TIME => {
                    let message = format!(
                        "the migration does not advance; `warren migration status` has the details. Reason: {reason}"
                    );
                    self.handles
                        .problems
                        .set(ProblemKind::MigrationFailed, message);
                }
                Some(_) => {}
            }
            match pause {
                Some(pause) => drop(timeout(pause, self.requested.notified()).await),
                None => {
                    self.requested.notified().await;
                    healthy_at = Instant::now();
                }
            }
        }
    }

    /// Reports the losses as a problem of the node, so that they reach people who do not read the status.
    fn publish_losses(&self) {
        let problems = &self.handles.problems;
        let losses = self.state().map(|it| it.switch.losses).unwrap_or_default();
        let Some(first) = losses.first() else {
            return problems.clear(ProblemKind::MigrationLoss);
        };
        let message = format!(
            "the migration has lost messages, which `warren migration status` lists; restore or resend them. This problem \
             stays until the migration ends or begins again. First report: {first}"
        );
        problems.set(ProblemKind::MigrationLoss, message);
    }

    /// Runs a pass, and returns the pause before the next one. `None`: only a request brings more work.
    async fn pass(&self) -> Option<Duration> {
        let mut memory = self.memory.lock().await;
        let is_active = |state: &State| !matches!(state.phase, Phase::Undone | Phase::Finished);
        let Some(state) = self.state().filter(is_active) else {
            *memory = Memory::default();
            *self.report.lock() = Report::default();
            return None;
        };
        if self.handles.parameters.are_shovels_stopped() {
            *self.report.lock() = Report {
                problem: Some(STOPPED.to_owned()),
                ..Report::default()
            };
            return Some(IDLE_PAUSE);
        }
        let mut run = self.begin_run(state, &mut memory);
        run.pass().await;
        let pause = pause_after(run.state.phase, &run.report);
        *self.report.lock() = run.report;
        Some(pause)
    }

    fn state(&self) -> Option<State> {
        let topology = self.handles.topology.load();
        let mut state = State::load(&topology)?;
        let parameters = &self.handles.parameters;
        if state
            .cluster
            .as_ref()
            .is_some_and(|it| *it != parameters.cluster())
            && !parameters.is_planned_successor()
        {
            state.record_restore();
        }
        // A virtual host that has moved on since then can return with a new migration.
        if state.phase == Phase::Finished {
            let exists = |name: &String| topology.vhost(name).is_some();
            state.vhosts.retain(exists);
            state.settings.vhosts.retain(exists);
            // An empty selection would stand for all virtual hosts.
            if state.vhosts.is_empty() {
                return None;
            }
        }
        Some(state)
    }

    fn begin_run<'a>(&'a self, mut state: State, memory: &'a mut Memory) -> Run<'a> {
        state.cluster = Some(self.handles.parameters.cluster());
        state.forget_deleted_users(&self.handles.topology.load());
        Run {
            handles: &self.handles,
            instance: self.instance,
            source: Source::new(&state.settings, &self.handles.alarms),
            state,
            memory,
            report: self.report.lock().clone(),
        }
    }
}

fn pause_after(phase: Phase, report: &Report) -> Duration {
    let has_queue = |state| report.queues.iter().any(|it| it.state == state);
    let do_clients_wait = matches!(phase, Phase::Closing | Phase::Moving | Phase::Returning);
    if report.completed.is_some() || phase == Phase::Prepared {
        IDLE_PAUSE
    } else if report.problem.is_some() {
        WAITING_PAUSE
    } else if has_queue(QueueState::Moving) || do_clients_wait && !has_queue(QueueState::Failed) {
        BUSY_PAUSE
    } else {
        WAITING_PAUSE
    }
}

impl StepRequest {
    /// Returns whether the request has no effect. A person who repeats a step asks for a new attempt.
    fn is_repetition(&self, state: &State) -> bool {
        if state.phase == Phase::Finished {
            return self.step == Step::Finish
                && self
                    .source
                    .as_ref()
                    .is_none_or(|it| it.names_same_vhosts(&state.settings));
        }
        self.managed_by.is_some()
            && self.step == state.phase.step()
            && self
                .apply_to(Some(state.clone()))
                .is_ok_and(|it| it == *state)
    }

    /// Fails if the step would now have another effect than the caller expects. For example, a finish keeps this broker's
    /// virtual hosts after a switch, and deletes them after an undo.
    fn check_revision(&self, state: Option<&State>) -> Result<()> {
        let Some(expected) = &self.revision else {
            return Ok(());
        };
        ensure!(
            *expected == state.map(State::revision).unwrap_or_default(),
            "the migration has changed meanwhile; read its status, and decide again"
        );
        Ok(())
    }

    /// Returns the state with the settings of this request.
    fn apply_to(&self, stored: Option<State>) -> Result<State> {
        let mut state = match (stored, &self.source) {
            (Some(state), _) if state.phase != Phase::Finished => state,
            (Some(_), None) => {
                bail!("the migration is finished; begin another one with the step prepare")
            }
            // An old manifest must not close virtual hosts that are in use.
            (Some(state), Some(source))
                if self.managed_by.is_some() && source.names_same_vhosts(&state.settings) =>
            {
                bail!("the migration from this source is finished")
            }
            (_, Some(source)) if matches!(self.step, Step::Prepare | Step::Switch) => {
                State::new(source.clone())
            }
            _ => bail!("there is no migration; begin one with the step prepare"),
        };
        if let (Some(manager), None, false) = (&state.managed_by, &self.managed_by, self.force) {
            bail!("the {manager} manages this migration; change spec.migrateFrom.step instead");
        }
        if let Some(source) = &self.source {
            ensure!(
                state.phase.is_source_unchanged() || source.vhosts == state.settings.vhosts,
                "the virtual hosts cannot change after the switch; select the same ones as for the step prepare, or finish this migration first"
            );
            state.settings = source.clone();
        }
        // After a person's forced finish, the operator still has to move the objects of its teams.
        if self.managed_by.is_some() {
            state.managed_by.clone_from(&self.managed_by);
        }
        state.max_pause_seconds = self.max_pause_seconds.unwrap_or(state.max_pause_seconds);
        Ok(state)
    }
}
