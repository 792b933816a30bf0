//! The migration from another broker, which the broker itself carries out.

use std::time::Duration;

use http::{Method, Uri};
use k8s_openapi::api::core::v1::Secret;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::tenant_migration::TenantMigration;
use warren_client::{Answer, BrokerApi, BrokerError};
use warren_crds::{
    MigrateFrom, MigrationPhase, MigrationState, MigrationStatus, MigrationStep, MovingTenants,
};

const PATH: &str = "/api/warren/migration";

/// Time for the import of the source's definitions.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(120);

/// Name of this operator in the settings of the migration. It never ends migrations that others have begun.
const MANAGER: &str = "operator";

/// Default of `maxPauseSeconds`.
const MAX_PAUSE_SECONDS: i32 = 60;

/// Limit for the queues in the status.
const QUEUES_MAX: usize = 256;

/// State of the migration in the broker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MigrationReport {
    /// Progress of all queues.
    pub(crate) status: MigrationStatus,
    /// True if the step that the broker works on is complete.
    pub(crate) is_complete: bool,
    /// Reason why the wanted step is refused or does not advance.
    pub(crate) problem: Option<String>,
    /// Change of a tenant that the wanted step waits for.
    pub(crate) awaited: Option<String>,
    /// True if the source no longer locks the tenants out.
    pub(crate) lockout_ended: bool,
}

impl MigrationReport {
    /// Leaves the tenants to the source if this broker was given up for lost. Their consumers must not be scaled by its queues.
    ///
    /// With the steps Switch and Finish, the tenants are still here, and the source was probably restored from a backup.
    pub(super) fn release_returned_tenants(&mut self, wanted: Option<MigrationStep>) {
        if self.lockout_ended && matches!(wanted, None | Some(MigrationStep::Undo)) {
            self.status.tenants = None;
        }
    }
}

/// A step in the management API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Step {
    #[default]
    Prepare,
    Switch,
    Undo,
    Finish,
}

/// Returns the source in the format of the management API. `name`: that of the Secret.
///
/// # Errors
/// The Secret does not exist or lacks an entry.
pub(super) fn settings(
    from: &MigrateFrom,
    name: &str,
    secret: Option<&Secret>,
) -> Result<Value, String> {
    let secret = secret.ok_or_else(|| format!("Secret {name} does not exist"))?;
    Ok(json!({
        "management_uri": required_entry(secret, name, "uri")?,
        "username": required_entry(secret, name, "username")?,
        "password": required_entry(secret, name, "password")?,
        "ca_certificates": secret_entry(secret, "ca.crt"),
        "amqp_uri": from.amqp_uri,
        "vhosts": from.vhosts,
    }))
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
        _ => Err(format!("Secret {secret_name} has no entry {key}")),
    }
}

/// Checks that the switch does not redirect the addresses of the `source` themselves.
pub(super) fn check_addresses(
    source: Value,
    aliases: &[String],
    namespace: &str,
) -> Result<Value, String> {
    for field in ["management_uri", "amqp_uri"] {
        let uri: Option<Uri> = source[field].as_str().and_then(|it| it.parse().ok());
        let mut labels = uri
            .as_ref()
            .and_then(Uri::host)
            .unwrap_or_default()
            .split('.');
        let service = labels.next().unwrap_or_default();
        if aliases.iter().any(|alias| alias == service)
            && labels.next().is_none_or(|it| it == namespace)
        {
            return Err(format!(
                "the switch leads Service {service} to this broker, so the migration needs another address of the source, such as its headless Service"
            ));
        }
    }
    Ok(source)
}

/// Requests the wanted step, and returns the state of the migration. `source`: see [`settings`].
pub(super) async fn continue_migration(
    api: &BrokerApi,
    from: &MigrateFrom,
    source: Result<Value, String>,
    alias_problem: Option<&str>,
    tenants: Option<&TenantMigration<'_>>,
) -> Result<MigrationReport, BrokerError> {
    let mut current = read(api).await?;
    if current.status.phase == Some(MigrationPhase::Finished) {
        if !current.differs_from(from, source.as_ref().ok()) {
            if from.step == MigrationStep::Finish {
                return Ok(report(current));
            }
            let problem = format!(
                "the migration of these virtual hosts is finished, so the step {:?} has no effect; remove spec.migrateFrom",
                from.step
            );
            return Ok(refused(current, problem));
        }
        current = Migration::default();
    }
    let source = match source {
        Ok(source) => source,
        // The broker has the login, and a rollback may have removed the Secret.
        Err(_)
            if current.status.phase.is_some()
                && matches!(from.step, MigrationStep::Undo | MigrationStep::Finish) =>
        {
            Value::Null
        }
        Err(problem) => return Ok(refused(current, problem)),
    };
    if let Some(tenants) = tenants
        && let Err(blocker) = check_tenants_can_move(tenants, from.step, &current).await
    {
        current.status.blockers.push(blocker.clone());
        return Ok(refused(current, blocker));
    }
    if from.step == MigrationStep::Plan && current.status.phase.is_none() {
        return plan(api, &source).await;
    }
    let step = match next_step(from.step, &current, alias_problem) {
        Ok(step) => step,
        Err(problem) => return Ok(refused(current, problem.to_owned())),
    };
    let (step, awaited) = match tenants {
        Some(tenants) => match step_with_tenants(api, tenants, step, &current).await {
            Ok(decision) => decision,
            Err(problem) => return Ok(refused(current, problem)),
        },
        None => (step, None),
    };
    let max_pause = from.max_pause_seconds.unwrap_or(MAX_PAUSE_SECONDS);
    let body = json!({"step": step, "source": source, "max_pause_seconds": max_pause, "managed_by": MANAGER});
    let answer = api
        .call_within(IMPORT_TIMEOUT, Method::PUT, PATH, Some(&body))
        .await?;
    if !answer.status.is_success() {
        return Ok(refused(current, answer.reason()));
    }
    Ok(MigrationReport {
        awaited,
        ..report(parse(answer)?)
    })
}

/// Finds blockers before the tenants are asked to change their pods, which then have no broker until the step has begun.
async fn check_tenants_can_move(
    tenants: &TenantMigration<'_>,
    wanted: MigrationStep,
    current: &Migration,
) -> Result<(), String> {
    use MigrationPhase::{Draining, Prepared, Switched, Undone};
    let is_undo = wanted == MigrationStep::Undo;
    let changes_broker = match current.status.phase {
        None | Some(Prepared | Undone) => !is_undo,
        Some(Draining | Switched) => is_undo && !current.lockout_ended,
        Some(_) => false,
    };
    if !changes_broker {
        return Ok(());
    }
    match &current.undo_blocker {
        Some(blocker) => Err(blocker.clone()),
        None => tenants.check_limits(is_undo).await,
    }
}

/// Returns `step` if the tenants are ready for it. Otherwise returns the step before it, and the change that it waits for.
async fn step_with_tenants(
    api: &BrokerApi,
    tenants: &TenantMigration<'_>,
    step: Step,
    current: &Migration,
) -> Result<(Step, Option<String>), String> {
    use MigrationPhase::{Draining, Prepared, Switched, Undone};
    let (awaited, step_before) = match (step, current.status.phase) {
        // The tenants get the CA certificates of this broker meanwhile.
        (Step::Switch, None | Some(Undone)) => return Ok((Step::Prepare, None)),
        (Step::Switch, Some(Prepared)) => (tenants.awaited_at_source().await?, Step::Prepare),
        (Step::Switch | Step::Finish, Some(Switched)) => {
            let awaited = tenants.awaited_at_source().await?.map(|change| {
                format!("{change}. The source has refused the tenants since the switch; if they want to return, set the step Undo")
            });
            (awaited, Step::Switch)
        }
        (Step::Undo, Some(Draining | Switched)) => {
            (tenants.awaited_at_destination().await?, Step::Switch)
        }
        _ => return Ok((step, None)),
    };
    if awaited.is_some() {
        return Ok((step_before, awaited));
    }
    // The next request makes the other broker serve.
    if step != current.step && step != Step::Finish {
        tenants.copy_inventories(api, step == Step::Undo).await?;
    }
    Ok((step, None))
}

/// Returns the step to request from the broker, or the reason for requesting none.
fn next_step<'a>(
    wanted: MigrationStep,
    current: &Migration,
    alias_problem: Option<&'a str>,
) -> Result<Step, &'a str> {
    match (wanted, alias_problem) {
        (MigrationStep::Plan, _) => Err("the migration has begun; choose another step than Plan"),
        (MigrationStep::Prepare, _) => Ok(Step::Prepare),
        (MigrationStep::Undo, _) => Ok(Step::Undo),
        (MigrationStep::Finish, _) if current.step == Step::Undo => {
            Err("the migration was undone; to end it, remove spec.migrateFrom and its alias")
        }
        // An undo that the source cannot complete has to be abandoned.
        (MigrationStep::Switch, _) if current.status.phase == Some(MigrationPhase::Returning) => {
            Ok(Step::Switch)
        }
        // The clients would have no broker.
        (_, Some(problem)) => Err(problem),
        (MigrationStep::Switch, None) => Ok(Step::Switch),
        (MigrationStep::Finish, None) if current.step == Step::Switch && !current.complete => {
            Ok(Step::Switch)
        }
        (MigrationStep::Finish, None) => Ok(Step::Finish),
    }
}

async fn plan(api: &BrokerApi, source: &Value) -> Result<MigrationReport, BrokerError> {
    let answer = api
        .call_within(
            IMPORT_TIMEOUT,
            Method::POST,
            &format!("{PATH}/plan"),
            Some(source),
        )
        .await?;
    if !answer.status.is_success() {
        return Ok(refused(Migration::default(), answer.reason()));
    }
    let mut plan = parse(answer)?;
    plan.status.phase = Some(MigrationPhase::Planned);
    plan.problem = plan.status.blockers.first().cloned();
    Ok(report(plan))
}

/// Ends a migration that this operator has begun, if the source serves. Otherwise returns its state.
pub(super) async fn end_migration(api: &BrokerApi) -> Result<Option<MigrationReport>, BrokerError> {
    let current = read(api).await?;
    if current.managed_by.as_deref() != Some(MANAGER) {
        return Ok(None);
    }
    let steps: &[Step] = match current.status.phase {
        Some(MigrationPhase::Prepared) => &[Step::Undo, Step::Finish],
        Some(MigrationPhase::Undone) => &[Step::Finish],
        Some(MigrationPhase::Finished | MigrationPhase::Returning | MigrationPhase::Reopening) => {
            return Ok(Some(report(current)));
        }
        _ if current.lockout_ended => return Ok(Some(report(current))),
        // A reverted manifest must not end the chance of an undo.
        _ => {
            let problem = "spec.migrateFrom was removed after the switch; add it again, with the step Finish or Undo";
            return Ok(Some(refused(current, problem.to_owned())));
        }
    };
    for step in steps {
        let body = json!({"step": step, "managed_by": MANAGER});
        let answer = api
            .call_within(IMPORT_TIMEOUT, Method::PUT, PATH, Some(&body))
            .await?;
        if !answer.status.is_success() {
            return Ok(Some(refused(current, answer.reason())));
        }
    }
    Ok(None)
}

async fn read(api: &BrokerApi) -> Result<Migration, BrokerError> {
    let answer = api.call(Method::GET, PATH, None).await?;
    parse(succeeded(answer)?)
}

fn parse(answer: Answer) -> Result<Migration, BrokerError> {
    serde_json::from_value(answer.body)
        .map(Option::unwrap_or_default)
        .map_err(|error| BrokerError::invalid_answer(PATH, error))
}

fn succeeded(answer: Answer) -> Result<Answer, BrokerError> {
    if answer.status.is_success() {
        return Ok(answer);
    }
    Err(BrokerError::Unavailable(answer.reason()))
}

/// The state or the plan of a migration in the broker's format. The default stands for no migration.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Migration {
    source: String,
    /// The source of a move of tenants.
    message_queue: Option<String>,
    /// A list of names in a state, and of objects in a plan.
    vhosts: Vec<Value>,
    /// Only selected virtual hosts move.
    partial: bool,
    /// An administrator has given the tenants back to the source by hand.
    lockout_ended: bool,
    /// The reason for which the broker would refuse an undo.
    undo_blocker: Option<String>,
    step: Step,
    complete: bool,
    problem: Option<String>,
    losses: Vec<String>,
    managed_by: Option<String>,
    #[serde(flatten)]
    status: MigrationStatus,
}

impl Migration {
    /// Returns whether a specification names another source, or further virtual hosts. `source`: `None` if it is unusable, as
    /// after the deletion of its Secret.
    fn differs_from(&self, from: &MigrateFrom, source: Option<&Value>) -> bool {
        let is_other_source = from.message_queue != self.message_queue
            || from.message_queue.is_none()
                && source.is_some_and(|it| it["management_uri"] != self.source);
        is_other_source
            || self.partial && from.vhosts.is_empty()
            || from
                .vhosts
                .iter()
                .any(|name| !self.vhosts.iter().any(|it| it == name))
    }
}

fn report(migration: Migration) -> MigrationReport {
    let mut status = migration.status;
    let vhosts = migration.vhosts.iter().filter_map(Value::as_str);
    status.tenants = migration.message_queue.map(|from| MovingTenants {
        from,
        namespaces: vhosts.map(ToOwned::to_owned).collect(),
    });
    // The sort is stable.
    status.queues.sort_by_key(|queue| match queue.state {
        MigrationState::Failed | MigrationState::SetAside => 0,
        MigrationState::Moved => 2,
        _ => 1,
    });
    status.queues.truncate(QUEUES_MAX);
    MigrationReport {
        status,
        is_complete: migration.complete,
        problem: migration
            .problem
            .or_else(|| migration.losses.first().cloned()),
        awaited: None,
        lockout_ended: migration.lockout_ended,
    }
}

fn refused(migration: Migration, problem: String) -> MigrationReport {
    MigrationReport {
        problem: Some(problem),
        ..report(migration)
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::ByteString;

    use super::*;

    fn from() -> MigrateFrom {
        serde_json::from_value(json!({"managementSecretRef": {"name": "old"}})).unwrap()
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
        let error = settings(&from(), "old", None).unwrap_err();
        assert_eq!(error, "Secret old does not exist");
        let partial = secret(&[("uri", "http://old:15672"), ("username", "admin")]);
        let error = settings(&from(), "old", Some(&partial)).unwrap_err();
        assert_eq!(error, "Secret old has no entry password");
        let whole = secret(&[
            ("uri", "http://old:15672\n"),
            ("username", "admin"),
            ("password", "secret"),
        ]);
        let settings = settings(&from(), "old", Some(&whole)).unwrap();
        assert_eq!(settings["management_uri"], "http://old:15672");
        assert_eq!(settings["ca_certificates"], Value::Null);
    }

    #[test]
    fn finished_migration_does_not_stand_for_other_tenants_whose_source_is_unusable() {
        let finished = json!({"phase": "finished", "message_queue": "old", "vhosts": ["shop"]});
        let finished: Migration = serde_json::from_value(finished).unwrap();
        for (source, tenant, differs) in [
            ("old", "shop", false),
            ("old", "billing", true),
            ("other", "shop", true),
        ] {
            let from = json!({"messageQueue": source, "vhosts": [tenant]});
            let from = serde_json::from_value(from).unwrap();
            assert_eq!(
                finished.differs_from(&from, None),
                differs,
                "{source} {tenant}"
            );
        }
    }

    #[test]
    fn finished_migration_of_some_virtual_hosts_does_not_stand_for_all() {
        for partial in [false, true] {
            let finished = json!({"phase": "finished", "vhosts": ["shop"], "partial": partial});
            let finished: Migration = serde_json::from_value(finished).unwrap();
            assert_eq!(finished.differs_from(&from(), None), partial);
        }
    }

    #[test]
    fn broker_that_was_given_up_does_not_claim_the_tenants() {
        for (lockout_ended, wanted, has_tenants) in [
            (false, None, true),
            (true, None, false),
            (true, Some(MigrationStep::Undo), false),
            (true, Some(MigrationStep::Switch), true),
        ] {
            let answer = json!({"phase": "switched", "message_queue": "old", "lockout_ended": lockout_ended});
            let mut report = report(serde_json::from_value(answer).unwrap());
            report.release_returned_tenants(wanted);
            assert_eq!(report.status.tenants.is_some(), has_tenants, "{wanted:?}");
        }
    }

    #[test]
    fn unfinished_queues_come_first() {
        let queue = |name: &str, state: &str| json!({"vhost": "/", "name": name, "state": state, "messages": 1});
        let answer = json!({
            "complete": false, "problem": null, "phase": "moving",
            "queues": [queue("a", "moved"), queue("b", "waiting"), queue("c", "moving"), queue("d", "failed")]
        });
        let report = report(serde_json::from_value(answer).unwrap());
        let names: Vec<_> = report.status.queues.iter().map(|it| &it.name).collect();
        assert_eq!(names, ["d", "b", "c", "a"]);
    }

    #[test]
    fn source_must_not_be_reached_through_an_alias() {
        for (uri, is_usable) in [
            ("http://rabbitmq:15672", false),
            ("http://rabbitmq.shop.svc:15672", false),
            ("http://rabbitmq.other:15672", true),
            ("http://rabbitmq-headless:15672", true),
        ] {
            let checked = check_addresses(
                json!({"management_uri": uri}),
                &["rabbitmq".to_owned()],
                "shop",
            );
            assert_eq!(checked.is_ok(), is_usable, "{uri}");
        }
    }

    #[test]
    fn unusable_alias_stops_switch_and_finish_but_no_undo() {
        for (wanted, expected) in [
            (MigrationStep::Prepare, Ok(Step::Prepare)),
            (MigrationStep::Switch, Err("no port")),
            (MigrationStep::Finish, Err("no port")),
            (MigrationStep::Undo, Ok(Step::Undo)),
        ] {
            assert_eq!(
                next_step(wanted, &Migration::default(), Some("no port")),
                expected
            );
        }
    }
}
