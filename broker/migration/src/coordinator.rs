//! Handles requests for steps, and runs the passes that carry them out.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};
use tracing::info;
use warren_contract::migration::{
    Phase, Plan, QueueState, SourceSettings, Status, Step, StepRequest,
};
use warren_engine::mailbox::stopping::Stopping;
use warren_platform::random::random;
use warren_telemetry::problems::ProblemKind;
use warren_transfer::limits::SHOVEL_FAILURE_TIME;

use crate::address::SourceAddress;
use crate::handles::MigrationHandles;
use crate::phase::{self, Refusal};
use crate::report::Report;
use crate::run::{Memory, Run};
use crate::snapshot::Snapshot;
use crate::source::Source;
use crate::state::{CopiedObjects, State};

/// Delay between passes while messages move or clients wait.
const BUSY_DELAY: Duration = Duration::from_millis(50);

/// Delay after a pass that failed or is waiting for messages.
const WAITING_DELAY: Duration = Duration::from_secs(1);

/// Delay between passes once a step is complete.
const IDLE_DELAY: Duration = Duration::from_secs(5);

const STOPPED: &str = "a restore or a demotion has stopped the migration. Resume it with `warren backup start-shovels`";

/// A node's migration. There is at most one at a time, and its state lives in the topology.
pub struct Migration {
    handles: MigrationHandles,
    /// A random number that lets this process recognise its own requests, so that it never migrates from itself.
    pub instance: u128,
    /// Passes and requests hold this lock, so only one of them runs at a time.
    memory: tokio::sync::Mutex<Memory>,
    report: Mutex<Report>,
    /// Wakes the background task.
    requested: Notify,
}

impl Migration {
    /// Creates the coordinator. Nothing advances until [`Self::run`] is spawned.
    pub fn new(handles: MigrationHandles) -> Self {
        Self {
            handles,
            instance: random(),
            memory: tokio::sync::Mutex::default(),
            report: Mutex::default(),
            requested: Notify::new(),
        }
    }

    /// Returns the status, or `None` if there is no migration.
    pub fn status(&self) -> Option<Status> {
        Some(self.state()?.into_status(self.report.lock().clone()))
    }

    /// Inspects a source without changing either broker.
    ///
    /// # Errors
    /// The source can't be read, or these virtual hosts are already being cut over.
    pub async fn plan(&self, settings: &SourceSettings) -> Result<Plan> {
        let mut memory = self.memory.lock().await;
        let address = SourceAddress::of(settings)?;
        let mut busy = CopiedObjects::default();
        let state = match self.state() {
            Some(state) if state.phase() == Phase::Prepared => state.with_address(address),
            Some(state) if state.has_ended() => state.successor(address),
            Some(state) => {
                busy = state.copy;
                State::new(address, CopiedObjects::default())
            }
            None => State::new(address, CopiedObjects::default()),
        };
        let mut run = self.begin_run(state, &mut memory);
        run.source = run.source_as_administrator(settings);
        run.source.check_is_other_broker(self.instance).await?;
        let snapshot = Snapshot::read(&run.source, &run.state.address.vhosts).await?;
        ensure!(
            busy.vhosts.is_disjoint(&snapshot.vhosts),
            "the cutover of these virtual hosts has already begun. See `warren migration status`"
        );
        Ok(run.survey(&snapshot, true).await?.plan)
    }

    /// Performs a step, or starts it if it takes longer. Every step can be repeated. `user` is who asked for it.
    ///
    /// # Errors
    /// The step isn't possible right now. The message says why.
    pub async fn request(&self, request: &StepRequest, user: &str) -> Result<()> {
        // Don't wait for a running pass just to find that there is nothing to do.
        if self.is_repetition(request) {
            return Ok(());
        }
        ensure!(
            !request.force || request.step == Step::Finish,
            "only `finish` can be forced"
        );
        ensure!(
            request.force || !self.handles.parameters.are_shovels_stopped(),
            STOPPED
        );
        let mut memory = self.memory.lock().await;
        let stored = self.state();
        check_request(request, stored.as_ref())?;
        let phase = stored.as_ref().map(State::phase);
        let next = match phase::after_request(phase, request.step) {
            _ if request.force => phase,
            Err(refusal @ Refusal::CutoverRunning) => {
                bail!("{refusal}: {}", self.report.lock().remainder())
            }
            next => next?,
        };
        let state = state_for(request, stored)?;
        info!(user, step = %request.step, force = request.force, "migration step requested");
        let mut run = self.begin_run(state, &mut memory);
        let result = perform(&mut run, request, next, user).await;
        if result.is_ok() {
            run.memory.retry_at_once();
        }
        // Only on a change: a script that keeps repeating a request must not stop the step from completing.
        if Some(run.state.phase()) != phase {
            run.memory.forget_checks();
        }
        self.end_request(run);
        result
    }

    /// Gives the migration a new address for its source, or recreates its temporary user there. The virtual hosts stay the same.
    ///
    /// # Errors
    /// No migration is running, or the settings lead to another broker.
    pub async fn set_source(&self, settings: &SourceSettings) -> Result<()> {
        let mut memory = self.memory.lock().await;
        let state = self.state().filter(|it| !it.has_ended());
        let mut run = self.begin_run(state.ok_or(Refusal::NoMigration)?, &mut memory);
        let address = SourceAddress {
            vhosts: run.state.address.vhosts.clone(),
            message_queue: run.state.address.message_queue.clone(),
            ..SourceAddress::of(settings)?
        };
        run.change_address(address).await?;
        run.create_user(settings).await?;
        run.find_amqp_uri().await?;
        run.store().await?;
        run.memory.retry_at_once();
        self.end_request(run);
        Ok(())
    }

    /// Records that a user was deleted, so that a new user with the same name isn't mistaken for a copy.
    ///
    /// # Errors
    /// The node can't store the change.
    pub async fn record_deleted_user(&self, name: &str) -> Result<()> {
        if !self.state().is_some_and(|state| state.knows_user(name)) {
            return Ok(());
        }
        // Wait for a running pass, which would otherwise overwrite the change.
        let mut memory = self.memory.lock().await;
        match self.state() {
            Some(state) => self.begin_run(state, &mut memory).store().await,
            None => Ok(()),
        }
    }

    /// Runs passes until the node shuts down.
    pub async fn run(self: Arc<Self>, stopping: Stopping) {
        let mut stopping = stopping.subscribe();
        tokio::select! {
            () = self.repeat_passes() => {}
            _ = stopping.wait_for(|is_stopping| *is_stopping) => {}
        }
    }

    async fn repeat_passes(&self) {
        let problems = &self.handles.problems;
        let mut healthy_at = Instant::now();
        loop {
            let delay = Box::pin(self.pass()).await;
            self.publish_losses();
            let failure = self.report.lock().failure();
            match failure {
                None => {
                    healthy_at = Instant::now();
                    problems.clear(ProblemKind::MigrationFailed);
                }
                Some(reason) if healthy_at.elapsed() >= SHOVEL_FAILURE_TIME => {
                    let message =
                        format!("the migration is stuck: {reason}. See `warren migration status`");
                    problems.set(ProblemKind::MigrationFailed, message);
                }
                Some(_) => {}
            }
            match delay {
                Some(delay) => drop(timeout(delay, self.requested.notified()).await),
                None => {
                    self.requested.notified().await;
                    healthy_at = Instant::now();
                }
            }
        }
    }

    /// Raises a health issue for lost messages, so that it reaches people who aren't watching the status.
    fn publish_losses(&self) {
        let problems = &self.handles.problems;
        let losses = self.state().map(|it| it.losses).unwrap_or_default();
        let Some(first) = losses.first() else {
            return problems.clear(ProblemKind::MigrationLoss);
        };
        let message = format!(
            "the migration has lost messages: {first}. `warren migration status` lists all losses. Restore or resend the \
             messages, then finish the migration"
        );
        problems.set(ProblemKind::MigrationLoss, message);
    }

    /// Runs a pass and returns the delay before the next one. `None`: nothing is left to do until the next request.
    async fn pass(&self) -> Option<Duration> {
        let mut memory = self.memory.lock().await;
        let Some(state) = self.state().filter(|it| !it.has_ended()) else {
            *memory = Memory::default();
            *self.report.lock() = Report::default();
            return None;
        };
        if self.handles.parameters.are_shovels_stopped() {
            *self.report.lock() = Report {
                problem: Some(STOPPED.to_owned()),
                ..Report::default()
            };
            return Some(IDLE_DELAY);
        }
        let mut run = self.begin_run(state, &mut memory);
        run.report.completed = None;
        run.report.problem = None;
        let result = match run.state.phase() {
            Phase::Prepared => run.sync_definitions(false).await,
            Phase::Closing => run.close_source().await,
            Phase::Moving | Phase::Draining | Phase::Drained => run.cutover_pass().await,
            Phase::Returning | Phase::Reopening => run.abort_pass().await,
            Phase::Aborted | Phase::Finished => Ok(()),
        };
        run.record_result(result);
        let delay = delay_after(run.state.phase(), &run.report);
        *self.report.lock() = run.report;
        Some(delay)
    }

    fn state(&self) -> Option<State> {
        let topology = self.handles.topology.load();
        let mut state = State::load(&topology)?;
        let parameters = &self.handles.parameters;
        let is_restored = state
            .cluster
            .as_ref()
            .is_some_and(|it| *it != parameters.cluster())
            && !parameters.is_planned_successor();
        if is_restored
            && matches!(
                state.phase(),
                Phase::Closing | Phase::Moving | Phase::Draining
            )
        {
            state.report_loss(
                "this broker was restored to a point during the cutover. Messages that moved after that point are lost, unless \
                 an abort returned them to the source"
                    .to_owned(),
            );
        }
        // A virtual host that has moved on since the finish can come back with a new migration.
        if state.phase() == Phase::Finished {
            let exists = |name: &String| topology.vhost(name).is_some();
            state.copy.vhosts.retain(exists);
            state.address.vhosts.retain(exists);
            // An empty selection would mean all virtual hosts.
            if state.copy.vhosts.is_empty() {
                return None;
            }
        }
        Some(state)
    }

    /// Returns whether a request would change nothing. When a person repeats a running step, that asks for an immediate retry.
    fn is_repetition(&self, request: &StepRequest) -> bool {
        let Some(state) = self.state() else {
            return false;
        };
        if request.step != state.phase().step() {
            return false;
        }
        let address = match request.source.as_ref().map(SourceAddress::of) {
            None => state.address.clone(),
            Some(Ok(address)) => address,
            Some(Err(_)) => return false,
        };
        if state.has_ended() {
            return state.migrates(&address);
        }
        let lacks_user = state.phase() == Phase::Prepared && self.report.lock().is_access_revoked;
        request.managed_by.is_some()
            && !lacks_user
            && address == state.address
            && state_for(request, Some(state.clone())).is_ok_and(|it| it == state)
    }

    fn begin_run<'a>(&'a self, mut state: State, memory: &'a mut Memory) -> Run<'a> {
        state.cluster = Some(self.handles.parameters.cluster());
        state.forget_deleted_users(&self.handles.topology.load());
        Run {
            handles: &self.handles,
            instance: self.instance,
            source: Source::of_migration(&state, &self.handles.alarms),
            state,
            memory,
            report: self.report.lock().clone(),
        }
    }

    fn end_request(&self, run: Run<'_>) {
        *self.report.lock() = run.report;
        self.requested.notify_one();
    }
}

/// Does the work of a request that leads to the phase `next`.
async fn perform(
    run: &mut Run<'_>,
    request: &StepRequest,
    next: Option<Phase>,
    user: &str,
) -> Result<()> {
    if request.force {
        return run.finish_by_force().await;
    }
    let Some(next) = next else {
        return run.remove_copy(user).await;
    };
    let phase = run.state.phase();
    if let Some(settings) = &request.source
        && !run.state.has_ended()
    {
        let address = SourceAddress::of(settings)?;
        ensure!(
            phase == Phase::Prepared || address.vhosts == run.state.address.vhosts,
            "the virtual hosts can't change once the cutover has begun. Select the same ones, or finish this migration first"
        );
        run.change_address(address).await?;
    }
    match (phase, next) {
        (Phase::Prepared, Phase::Prepared) => run.prepare(request.source.as_ref()).await,
        (Phase::Prepared, Phase::Closing) => {
            run.prepare(request.source.as_ref()).await?;
            run.check_access().await?;
            run.state.enter(next);
            run.store().await
        }
        (Phase::Prepared, Phase::Aborted) => run.abort_before_cutover(next).await,
        (Phase::Drained, Phase::Finished) => run.finish(next).await,
        _ => {
            if next != phase {
                run.report = Report::default();
            }
            run.state.enter(next);
            run.store().await
        }
    }
}

/// Rejects a request that is based on an outdated status, or that would compete with the operator.
fn check_request(request: &StepRequest, stored: Option<&State>) -> Result<()> {
    if let Some(expected) = &request.revision {
        ensure!(
            *expected == stored.map(State::revision).unwrap_or_default(),
            "the migration has changed in the meantime. Check its status, then try again"
        );
    }
    if let Some(state) = stored
        && let Some(manager) = &state.managed_by
        && state.phase() != Phase::Finished
    {
        ensure!(
            request.managed_by.is_some() || request.force,
            "the {manager} manages this migration. Change spec.step of the Migration resource instead"
        );
    }
    Ok(())
}

/// Returns the state that a request works on, with the request's options applied. That is a new one if it begins a migration.
fn state_for(request: &StepRequest, stored: Option<State>) -> Result<State> {
    let can_begin = matches!(request.step, Step::Prepare | Step::Cutover);
    let mut state = match stored {
        Some(state) if !state.has_ended() => state,
        Some(state) if !can_begin => {
            // An ended migration must not pass for one from another source.
            if let Some(settings) = &request.source {
                ensure!(
                    state.migrates(&SourceAddress::of(settings)?),
                    Refusal::NoMigration
                );
            }
            state
        }
        None if !can_begin => bail!(Refusal::NoMigration),
        ended => {
            let settings = request.source.as_ref().context(Refusal::NoMigration)?;
            let address = SourceAddress::of(settings)?;
            match ended {
                Some(ended) => {
                    // An old manifest must not close virtual hosts that are in use.
                    let is_done = ended.phase() == Phase::Finished && ended.migrates(&address);
                    ensure!(
                        !(is_done && request.managed_by.is_some()),
                        "the migration from this source is finished"
                    );
                    ended.successor(address)
                }
                None => State::new(address, CopiedObjects::default()),
            }
        }
    };
    // A person's forced finish keeps the manager, because the operator still has to move its tenants' objects.
    if request.managed_by.is_some() {
        state.managed_by.clone_from(&request.managed_by);
    }
    if let Some(accepted) = &request.accept {
        state.accepted.clone_from(accepted);
    }
    if let Some(seconds) = request.max_pause_seconds {
        state.max_pause_seconds = seconds;
    }
    Ok(state)
}

fn delay_after(phase: Phase, report: &Report) -> Duration {
    let has_queue = |state| report.queues.iter().any(|it| it.state == state);
    let do_clients_wait = matches!(phase, Phase::Closing | Phase::Moving | Phase::Returning);
    // Frequent failed logins would look like password guessing to the source.
    if report.completed.is_some() || report.is_access_revoked || phase == Phase::Prepared {
        IDLE_DELAY
    } else if report.problem.is_some() {
        WAITING_DELAY
    } else if has_queue(QueueState::Moving) || do_clients_wait && !has_queue(QueueState::Failed) {
        BUSY_DELAY
    } else {
        WAITING_DELAY
    }
}
