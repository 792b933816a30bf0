//! Drives a Migration. The broker does the work, so this only requests steps and reads back their progress.
//!
//! The declaration worker calls `continue_migration` while its MessageQueue has an unfinished Migration, and `end_migration`
//! otherwise.

use std::collections::BTreeSet;
use std::time::Duration;

use http::{Method, Uri};
use k8s_openapi::api::core::v1::Secret;
use kube::api::ListParams;
use kube::{Api, Client, ResourceExt};
use serde::de::DeserializeOwned;
use serde_json::json;

use super::tenant_migration::TenantMigration;
use crate::platform::api_server::{REQUEST_TIMEOUT, with_timeout};
use warren_client::{Answer, BrokerApi, BrokerError};
use warren_contract::migration::{
    DEFAULT_MAX_PAUSE_SECONDS, PATH, Phase, Plan, QueueState, QueueStatus, Risk, RiskFinding,
    SourceSettings, Status, Step, StepRequest,
};
use warren_crds::names::MessageQueueKey;
use warren_crds::{
    MigratedQueue, Migration, MigrationPhase, MigrationRisk, MigrationSpec, MigrationState,
    MigrationStatus, MigrationStep, MovingTenants,
};

/// Timeout for a step, which can import all of the source's definitions.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(120);

/// Marks the broker's migration as ours. We never end one that somebody else began.
const MANAGER: &str = "operator";

/// Maximum queues in the status.
const QUEUES_MAX: usize = 256;

/// Lists the Migrations into a MessageQueue, oldest first. The first unfinished one is the one that runs.
pub(crate) async fn migrations_into(
    client: &Client,
    queue: &MessageQueueKey,
) -> Result<Vec<Migration>, kube::Error> {
    let api: Api<Migration> = Api::namespaced(client.clone(), &queue.namespace);
    let mut migrations =
        match with_timeout(REQUEST_TIMEOUT, Box::pin(api.list(&ListParams::default()))).await {
            // An administrator who applies the CRDs by hand may have left this one out.
            Err(kube::Error::Api(status)) if status.code == 404 => Vec::new(),
            list => list?.items,
        };
    migrations.retain(|it| it.spec.message_queue.name == queue.name);
    migrations.sort_by_key(|it| (it.creation_timestamp(), it.name_any()));
    Ok(migrations)
}

/// One generation of one Migration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Revision {
    pub(crate) uid: String,
    pub(crate) generation: Option<i64>,
}

/// The Migration that a worker carries out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WantedMigration {
    pub(crate) revision: Revision,
    pub(crate) spec: MigrationSpec,
}

impl From<&Migration> for WantedMigration {
    fn from(migration: &Migration) -> Self {
        Self {
            revision: Revision {
                uid: migration.uid().unwrap_or_default(),
                generation: migration.metadata.generation,
            },
            spec: migration.spec.clone(),
        }
    }
}

/// The state of the broker's migration.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct MigrationReport {
    /// The Migration that this answers. `None`: it is finished or has been deleted.
    pub(crate) revision: Option<Revision>,
    /// The status, without conditions.
    pub(crate) status: MigrationStatus,
    /// The step that the broker has completed.
    pub(crate) completed: Option<MigrationStep>,
    /// Why the wanted step is refused or stuck, or which messages were lost.
    pub(crate) problem: Option<String>,
    /// The change by a tenant that the wanted step is waiting for.
    pub(crate) awaited: Option<String>,
    /// The source rejects the migration's user, so it may be serving the tenants again.
    is_access_revoked: bool,
}

impl MigrationReport {
    /// Leaves the tenants to the source if this broker was given up for lost, so that its queues don't scale their consumers.
    ///
    /// With any other step, the tenants are still meant to be here, and it is probably the source that was restored from a backup.
    pub(super) fn release_returned_tenants(&mut self, wanted: Option<MigrationStep>) {
        if self.is_access_revoked && matches!(wanted, None | Some(MigrationStep::Abort)) {
            self.status.tenants = None;
        }
    }

    fn with_problem(self, problem: String) -> Self {
        Self {
            problem: Some(problem),
            ..self
        }
    }
}

/// Returns the source that the Secret `name` describes.
///
/// # Errors
/// The Secret is missing or incomplete.
pub(super) fn settings(
    spec: &MigrationSpec,
    name: &str,
    secret: Option<&Secret>,
) -> Result<SourceSettings, String> {
    let secret = secret.ok_or_else(|| format!("Secret {name} does not exist"))?;
    Ok(SourceSettings {
        management_uri: required_entry(secret, name, "uri")?,
        username: required_entry(secret, name, "username")?,
        password: required_entry(secret, name, "password")?,
        ca_certificates: secret_entry(secret, "ca.crt"),
        amqp_uri: spec.source.amqp_uri.clone(),
        vhosts: spec.vhosts.iter().cloned().collect(),
        message_queue: None,
    })
}

/// Returns an entry without trailing newlines, or `None` if the entry is missing or not UTF-8.
pub(super) fn secret_entry(secret: &Secret, key: &str) -> Option<String> {
    let bytes = secret.data.as_ref()?.get(key)?;
    let text = String::from_utf8(bytes.0.clone()).ok()?;
    Some(text.trim_end_matches('\n').to_owned())
}

/// Like [`secret_entry`], with a message for a missing or empty entry.
pub(super) fn required_entry(
    secret: &Secret,
    secret_name: &str,
    key: &str,
) -> Result<String, String> {
    match secret_entry(secret, key) {
        Some(text) if !text.is_empty() => Ok(text),
        _ => Err(format!("key {key} is missing from Secret {secret_name}")),
    }
}

/// Checks that the cutover won't redirect the addresses at which the broker reaches the source.
pub(super) fn check_addresses(
    source: &SourceSettings,
    aliases: &[String],
    namespace: &str,
) -> Result<(), String> {
    for uri in [Some(&source.management_uri), source.amqp_uri.as_ref()]
        .into_iter()
        .flatten()
    {
        let uri: Option<Uri> = uri.parse().ok();
        let host = uri.as_ref().and_then(Uri::host).unwrap_or_default();
        let mut labels = host.split('.');
        let service = labels.next().unwrap_or_default();
        if aliases.iter().any(|alias| alias == service)
            && labels.next().is_none_or(|it| it == namespace)
        {
            return Err(format!(
                "the source address uses Service {service}, which the cutover redirects to this broker. Use another address for the \
                 source, such as its headless Service"
            ));
        }
    }
    Ok(())
}

/// Requests the wanted step, and returns the state of the migration. `source` is an error if it can't be used right now.
pub(super) async fn continue_migration(
    api: &BrokerApi,
    spec: &MigrationSpec,
    source: Result<SourceSettings, String>,
    alias_problem: Option<&str>,
    tenants: Option<&TenantMigration<'_>>,
) -> Result<MigrationReport, BrokerError> {
    let mut current = read(api).await?;
    if let Some(status) = &current {
        let is_ours = is_same_migration(status, spec, source.as_ref().ok());
        match status.phase {
            // With an unreadable Secret, a new Migration can't be told from the one that finished.
            Phase::Finished
                if is_ours && (source.is_ok() || spec.step == MigrationStep::Finish) =>
            {
                return Ok(report(current));
            }
            Phase::Finished => current = None,
            // Another Migration prepared this copy, or the spec has changed. Start afresh.
            Phase::Prepared if !is_ours => {
                end_migration(api).await?;
                current = read(api).await?;
            }
            Phase::Aborted if !is_ours || spec.step == MigrationStep::Plan => current = None,
            // The source's address may change during a cutover, so don't compare that.
            _ if !is_same_migration(status, spec, None) => {
                let problem = "the broker is still migrating other virtual hosts. Recreate the Migration that was moving them, then finish or abort it";
                return Ok(report(current).with_problem(problem.to_owned()));
            }
            _ => {}
        }
    }
    let phase = current.as_ref().map(|it| it.phase);
    let is_complete = current.as_ref().is_some_and(|it| it.complete);
    let mut unchanged = report(current);
    let source = match source {
        Ok(source) => Some(source),
        // These steps work as the broker's temporary user, and a rollback may have removed the Secret.
        Err(_) if matches!(spec.step, MigrationStep::Abort | MigrationStep::Finish) => None,
        Err(problem) => return Ok(unchanged.with_problem(problem)),
    };
    let accept = match accepted_risks(spec) {
        Ok(accept) => accept,
        Err(problem) => return Ok(unchanged.with_problem(problem)),
    };
    // Find this blocker before tenants are asked to change their pods, which then have no broker until the cutover.
    if let Some(tenants) = tenants
        && spec.step != MigrationStep::Abort
        && matches!(phase, None | Some(Phase::Prepared | Phase::Aborted))
        && let Err(blocker) = tenants.check_limits().await
    {
        unchanged.status.blockers.push(blocker.clone());
        return Ok(unchanged.with_problem(blocker));
    }
    if let (MigrationStep::Plan, None, Some(source)) = (spec.step, phase, &source) {
        return plan(api, source, &spec.accept).await;
    }
    let (step, awaited) = match (
        next_step(spec.step, phase, is_complete, alias_problem),
        tenants,
    ) {
        (Err(problem), _) => return Ok(unchanged.with_problem(problem.to_owned())),
        (Ok(step), None) => (step, None),
        (Ok(step), Some(tenants)) => match step_with_tenants(api, tenants, step, phase).await {
            Ok(decision) => decision,
            Err(problem) => return Ok(unchanged.with_problem(problem)),
        },
    };
    let max_pause = spec
        .max_pause_seconds
        .map_or(DEFAULT_MAX_PAUSE_SECONDS, i32::unsigned_abs);
    let request = StepRequest {
        source,
        accept: Some(accept),
        max_pause_seconds: Some(max_pause),
        ..StepRequest::new(step)
    };
    let answer = request_step(api, request).await?;
    if !answer.status.is_success() {
        return Ok(unchanged.with_problem(answer.reason()));
    }
    Ok(MigrationReport {
        awaited,
        ..report(parse(answer)?)
    })
}

fn accepted_risks(spec: &MigrationSpec) -> Result<BTreeSet<Risk>, String> {
    let parse = |name: &String| {
        name.parse()
            .map_err(|error| format!("spec.accept is invalid: {error}"))
    };
    spec.accept.iter().map(parse).collect()
}

/// Returns whether the broker's migration has the spec's source and covers its virtual hosts. `source`: `None` if it can't be
/// read, as after the deletion of its Secret.
fn is_same_migration(
    status: &Status,
    spec: &MigrationSpec,
    source: Option<&SourceSettings>,
) -> bool {
    let is_same_source = match &spec.source.message_queue {
        Some(queue) => status.message_queue.as_ref() == Some(&queue.name),
        None => {
            status.message_queue.is_none()
                && source.is_none_or(|it| it.management_uri == status.source)
        }
    };
    let has_vhosts = if spec.vhosts.is_empty() {
        !status.partial
    } else {
        spec.vhosts.iter().all(|it| status.vhosts.contains(it))
    };
    is_same_source && has_vhosts
}

/// Returns the step to request from the broker, or the reason for requesting none.
fn next_step(
    wanted: MigrationStep,
    phase: Option<Phase>,
    is_complete: bool,
    alias_problem: Option<&str>,
) -> Result<Step, &str> {
    let current = phase.map(Phase::step);
    match (wanted, current, alias_problem) {
        (MigrationStep::Plan, ..) => {
            Err("the migration has already started, so spec.step can't be set back to Plan")
        }
        (MigrationStep::Prepare, ..) => Ok(Step::Prepare),
        (MigrationStep::Abort, None, _) => Err("there is nothing to abort. Delete the Migration"),
        (MigrationStep::Abort, ..) => Ok(Step::Abort),
        (MigrationStep::Finish, None | Some(Step::Prepare), _) => {
            Err("cannot finish before the cutover: set spec.step to Cutover first")
        }
        (MigrationStep::Finish, Some(Step::Abort), _) => Err(
            "cannot finish because the migration was aborted. Delete the Migration to remove what it copied",
        ),
        // Clients would be left without a broker.
        (_, _, Some(problem)) => Err(problem),
        (MigrationStep::Finish, _, None) if is_complete => Ok(Step::Finish),
        (MigrationStep::Cutover | MigrationStep::Finish, _, None) => Ok(Step::Cutover),
    }
}

/// Returns `step` if the tenants are ready for it. Otherwise returns the step before it, and the change that it is waiting for.
async fn step_with_tenants(
    api: &BrokerApi,
    tenants: &TenantMigration<'_>,
    step: Step,
    phase: Option<Phase>,
) -> Result<(Step, Option<String>), String> {
    match (step, phase) {
        // Prepare first, which also gives the tenants this broker's CA.
        (Step::Cutover, None | Some(Phase::Aborted)) => Ok((Step::Prepare, None)),
        (Step::Cutover, Some(Phase::Prepared)) => {
            if let Some(change) = tenants.awaited_change().await? {
                return Ok((Step::Prepare, Some(change)));
            }
            tenants.copy_inventories(api).await?;
            Ok((step, None))
        }
        (Step::Cutover | Step::Finish, Some(Phase::Drained)) => {
            match tenants.awaited_change().await? {
                Some(change) => Ok((
                    Step::Cutover,
                    Some(format!(
                        "{change}. The source has been refusing these tenants since the cutover"
                    )),
                )),
                None => Ok((step, None)),
            }
        }
        _ => Ok((step, None)),
    }
}

async fn plan(
    api: &BrokerApi,
    source: &SourceSettings,
    accepted: &[String],
) -> Result<MigrationReport, BrokerError> {
    let path = format!("{PATH}/plan");
    let answer = api
        .call_within(IMPORT_TIMEOUT, Method::POST, &path, Some(&json!(source)))
        .await?;
    if !answer.status.is_success() {
        return Ok(MigrationReport::default().with_problem(answer.reason()));
    }
    let plan: Plan = parse(answer)?;
    let mut open: Vec<_> = plan.risks.iter().map(|it| it.name.clone()).collect();
    open.dedup();
    open.retain(|name| !accepted.contains(name));
    let mut problem = plan.blockers.first().cloned();
    if problem.is_none() && !open.is_empty() {
        let names = open.join(", ");
        problem = Some(format!(
            "the migration could lose messages. Read status.risks, then remove them or add them to spec.accept: {names}"
        ));
    }
    Ok(MigrationReport {
        status: MigrationStatus {
            phase: MigrationPhase::Planned,
            blockers: plan.blockers,
            risks: risks(plan.risks),
            warnings: plan.warnings,
            ..MigrationStatus::default()
        },
        completed: Some(MigrationStep::Plan),
        problem,
        ..MigrationReport::default()
    })
}

/// Cleans up after a deleted Migration if the source still serves. Otherwise returns the state of the broker's migration.
pub(super) async fn end_migration(api: &BrokerApi) -> Result<Option<MigrationReport>, BrokerError> {
    let current = read(api).await?;
    let Some(current) = current.filter(|it| it.managed_by.as_deref() == Some(MANAGER)) else {
        return Ok(None);
    };
    let (phase, is_access_revoked) = (current.phase, current.access_revoked);
    let unchanged = MigrationReport {
        problem: None,
        ..report(Some(current))
    };
    let steps: &[Step] = match phase {
        Phase::Prepared => &[Step::Abort, Step::Finish],
        Phase::Aborted => &[Step::Finish],
        Phase::Finished | Phase::Returning | Phase::Reopening => return Ok(Some(unchanged)),
        _ if is_access_revoked => return Ok(Some(unchanged)),
        // A deletion mustn't decide between finishing and aborting.
        _ => {
            let problem = "the Migration was deleted during its cutover. Create it again, and finish or abort it";
            return Ok(Some(unchanged.with_problem(problem.to_owned())));
        }
    };
    for step in steps {
        let answer = request_step(api, StepRequest::new(*step)).await?;
        if !answer.status.is_success() {
            let problem = format!(
                "cannot clean up after the deleted Migration: {}",
                answer.reason()
            );
            return Ok(Some(unchanged.with_problem(problem)));
        }
    }
    Ok(None)
}

async fn request_step(api: &BrokerApi, request: StepRequest) -> Result<Answer, BrokerError> {
    let body = json!(StepRequest {
        managed_by: Some(MANAGER.to_owned()),
        ..request
    });
    api.call_within(IMPORT_TIMEOUT, Method::PUT, PATH, Some(&body))
        .await
}

async fn read(api: &BrokerApi) -> Result<Option<Status>, BrokerError> {
    let answer = api.call(Method::GET, PATH, None).await?;
    if !answer.status.is_success() {
        return Err(BrokerError::Unavailable(answer.reason()));
    }
    parse(answer)
}

fn parse<T: DeserializeOwned>(answer: Answer) -> Result<T, BrokerError> {
    serde_json::from_value(answer.body).map_err(|error| BrokerError::invalid_answer(PATH, error))
}

/// Translates the broker's status into that of a Migration.
fn report(status: Option<Status>) -> MigrationReport {
    let Some(status) = status else {
        return MigrationReport::default();
    };
    let problem = status.failure().or_else(|| status.losses.first().cloned());
    let mut queues = status.queues;
    queues.sort_by_key(|queue| match queue.state {
        QueueState::Failed | QueueState::Quarantined => 0,
        QueueState::Moved => 2,
        _ => 1,
    });
    let step = match status.phase.step() {
        Step::Prepare => MigrationStep::Prepare,
        Step::Cutover => MigrationStep::Cutover,
        Step::Abort => MigrationStep::Abort,
        Step::Finish => MigrationStep::Finish,
    };
    MigrationReport {
        status: MigrationStatus {
            phase: phase(status.phase),
            tenants: status.message_queue.map(|from| MovingTenants {
                from,
                namespaces: status.vhosts.into_iter().collect(),
            }),
            risks: risks(status.risks),
            warnings: status.warnings,
            queues: queues.into_iter().take(QUEUES_MAX).map(queue).collect(),
            ..MigrationStatus::default()
        },
        completed: status.complete.then_some(step),
        problem,
        is_access_revoked: status.access_revoked,
        ..MigrationReport::default()
    }
}

fn phase(phase: Phase) -> MigrationPhase {
    match phase {
        Phase::Prepared => MigrationPhase::Prepared,
        Phase::Closing => MigrationPhase::Closing,
        Phase::Moving => MigrationPhase::Moving,
        Phase::Draining => MigrationPhase::Draining,
        Phase::Drained => MigrationPhase::Drained,
        Phase::Finished => MigrationPhase::Finished,
        Phase::Returning => MigrationPhase::Returning,
        Phase::Reopening => MigrationPhase::Reopening,
        Phase::Aborted => MigrationPhase::Aborted,
    }
}

fn risks(found: Vec<RiskFinding>) -> Vec<MigrationRisk> {
    let convert = |RiskFinding { name, description }| MigrationRisk { name, description };
    found.into_iter().map(convert).collect()
}

fn queue(queue: QueueStatus) -> MigratedQueue {
    MigratedQueue {
        vhost: queue.vhost,
        name: queue.name,
        state: match queue.state {
            QueueState::Waiting => MigrationState::Waiting,
            QueueState::Moving => MigrationState::Moving,
            QueueState::Moved => MigrationState::Moved,
            QueueState::Failed => MigrationState::Failed,
            QueueState::Quarantined => MigrationState::Quarantined,
            QueueState::Unknown => MigrationState::Unknown,
        },
        messages: queue.messages.and_then(|it| i64::try_from(it).ok()),
        reason: queue.reason,
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::ByteString;
    use serde_json::Value;

    use super::*;

    fn spec(source: Value, vhosts: &[&str]) -> MigrationSpec {
        let spec = json!({"messageQueue": {"name": "new"}, "source": source, "vhosts": vhosts});
        serde_json::from_value(spec).unwrap()
    }

    fn from_rabbitmq() -> MigrationSpec {
        spec(json!({"secretRef": {"name": "old"}}), &[])
    }

    fn status(fields: Value) -> Status {
        serde_json::from_value(fields).unwrap()
    }

    fn secret(entries: &[(&str, &str)]) -> Secret {
        let data = entries
            .iter()
            .map(|(key, text)| ((*key).to_owned(), ByteString(text.as_bytes().to_vec())));
        Secret {
            data: Some(data.collect()),
            ..Secret::default()
        }
    }

    #[test]
    fn settings_name_what_is_missing() {
        let error = |secret| settings(&from_rabbitmq(), "old", secret).err().unwrap();
        assert_eq!(error(None), "Secret old does not exist");
        let partial = secret(&[("uri", "http://old:15672"), ("username", "admin")]);
        assert_eq!(
            error(Some(&partial)),
            "key password is missing from Secret old"
        );
        let whole = secret(&[
            ("uri", "http://old:15672\n"),
            ("username", "admin"),
            ("password", "secret"),
        ]);
        let settings = settings(&from_rabbitmq(), "old", Some(&whole)).unwrap();
        assert_eq!(settings.management_uri, "http://old:15672");
        assert_eq!(settings.ca_certificates, None);
    }

    #[test]
    fn finished_migration_does_not_stand_for_other_tenants() {
        let finished =
            status(json!({"phase": "finished", "message_queue": "old", "vhosts": ["shop"]}));
        for (source, tenant, is_same) in [
            ("old", "shop", true),
            ("old", "billing", false),
            ("other", "shop", false),
        ] {
            let spec = spec(json!({"messageQueue": {"name": source}}), &[tenant]);
            assert_eq!(
                is_same_migration(&finished, &spec, None),
                is_same,
                "{source} {tenant}"
            );
        }
    }

    #[test]
    fn finished_migration_of_some_virtual_hosts_does_not_stand_for_all() {
        for partial in [false, true] {
            let finished =
                status(json!({"phase": "finished", "vhosts": ["shop"], "partial": partial}));
            assert_eq!(
                is_same_migration(&finished, &from_rabbitmq(), None),
                !partial
            );
        }
    }

    #[test]
    fn broker_that_was_given_up_does_not_claim_the_tenants() {
        for (is_revoked, wanted, has_tenants) in [
            (false, None, true),
            (true, None, false),
            (true, Some(MigrationStep::Abort), false),
            (true, Some(MigrationStep::Cutover), true),
        ] {
            let answer =
                json!({"phase": "drained", "message_queue": "old", "access_revoked": is_revoked});
            let mut report = report(Some(status(answer)));
            report.release_returned_tenants(wanted);
            assert_eq!(report.status.tenants.is_some(), has_tenants, "{wanted:?}");
        }
    }

    #[test]
    fn stuck_queues_come_first_and_are_a_problem() {
        let queue = |name: &str, state: &str| json!({"vhost": "/", "name": name, "state": state, "messages": 1});
        let queues = [
            queue("a", "moved"),
            queue("b", "waiting"),
            queue("c", "moving"),
            queue("d", "failed"),
        ];
        let report = report(Some(status(json!({"phase": "moving", "queues": queues}))));
        let names: Vec<_> = report.status.queues.iter().map(|it| &it.name).collect();
        assert_eq!(names, ["d", "b", "c", "a"]);
        assert!(report.problem.unwrap().contains("'d' in '/'"));
    }

    #[test]
    fn source_must_not_be_reached_through_an_alias() {
        for (uri, is_usable) in [
            ("http://rabbitmq:15672", false),
            ("http://rabbitmq.shop.svc:15672", false),
            ("http://rabbitmq.other:15672", true),
            ("http://rabbitmq-headless:15672", true),
        ] {
            let source = SourceSettings {
                management_uri: uri.to_owned(),
                ..SourceSettings::default()
            };
            let checked = check_addresses(&source, &["rabbitmq".to_owned()], "shop");
            assert_eq!(checked.is_ok(), is_usable, "{uri}");
        }
    }

    #[test]
    fn unusable_alias_stops_cutover_and_finish_but_no_abort() {
        for (wanted, expected) in [
            (MigrationStep::Prepare, Ok(Step::Prepare)),
            (MigrationStep::Cutover, Err("no port")),
            (MigrationStep::Finish, Err("no port")),
            (MigrationStep::Abort, Ok(Step::Abort)),
        ] {
            assert_eq!(
                next_step(wanted, Some(Phase::Moving), false, Some("no port")),
                expected
            );
        }
    }

    #[test]
    fn finish_waits_for_the_cutover_and_never_starts_one() {
        let finish =
            |phase, is_complete| next_step(MigrationStep::Finish, phase, is_complete, None).ok();
        assert_eq!(finish(None, false), None);
        assert_eq!(finish(Some(Phase::Prepared), true), None);
        assert_eq!(finish(Some(Phase::Aborted), true), None);
        assert_eq!(finish(Some(Phase::Draining), false), Some(Step::Cutover));
        assert_eq!(finish(Some(Phase::Drained), true), Some(Step::Finish));
    }
}
