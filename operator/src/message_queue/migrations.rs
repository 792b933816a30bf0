//! The Migrations into a MessageQueue, which are reconciled along with it.
//!
//! The oldest unfinished Migration is handed to the declaration worker, and the others wait. [`write_statuses`] turns the worker's
//! report into their statuses.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::Timestamp;
use kube::api::{Patch, PatchParams};
use kube::{Api, Client, Resource, ResourceExt};
use serde_json::json;

use crate::declarations::migration::MigrationReport;
use crate::message_queue::apply::{ApplyError, write_error};
use crate::metrics::Metrics;
use crate::platform::api_server::{REQUEST_TIMEOUT, with_timeout};
use warren_crds::names::FIELD_MANAGER;
use warren_crds::{Migration, MigrationPhase, MigrationStatus};

/// Reason of the Ready condition: the step is refused or stuck, or messages were lost.
pub(crate) const BLOCKED: &str = "Blocked";

/// Reason of the Ready condition: tenants have yet to change their objects or pods.
pub(crate) const AWAITING_TENANTS: &str = "AwaitingTenants";

/// Returns the Migration that is running. `migrations` are sorted by age.
pub(crate) fn running(migrations: &[Migration]) -> Option<&Migration> {
    migrations.iter().find(|it| !it.is_finished())
}

/// Returns the migration's progress, or the last known one until the broker has answered.
pub(crate) fn progress(
    migrations: &[Migration],
    report: Option<MigrationReport>,
) -> Option<MigrationStatus> {
    match report {
        Some(report) => Some(report.status),
        None => running(migrations)?.status.clone(),
    }
}

/// Updates the statuses of all unfinished `migrations`.
///
/// # Errors
/// The API server doesn't respond, or rejects a status.
pub(super) async fn write_statuses(
    client: &Client,
    metrics: &Metrics,
    migrations: &[Migration],
    report: Option<&MigrationReport>,
    now: Timestamp,
) -> Result<(), ApplyError> {
    let Some(running) = running(migrations) else {
        return Ok(());
    };
    for migration in migrations.iter().filter(|it| !it.is_finished()) {
        let Some(status) = status(migration, running, report, now) else {
            continue;
        };
        if migration.status.as_ref() == Some(&status) {
            continue;
        }
        let name = migration.name_any();
        let patch = Patch::Apply(json!({
            "apiVersion": Migration::api_version(&()),
            "kind": Migration::kind(&()),
            "metadata": {"name": name, "uid": migration.uid(), "resourceVersion": migration.resource_version()},
            "status": status,
        }));
        let api: Api<Migration> =
            Api::namespaced(client.clone(), &migration.namespace().unwrap_or_default());
        let parameters = PatchParams::apply(FIELD_MANAGER).force();
        match with_timeout(
            REQUEST_TIMEOUT,
            api.patch_status(&name, &parameters, &patch),
        )
        .await
        {
            Ok(_) => metrics.writes.with_label_values(&["MigrationStatus"]).inc(),
            // The change or deletion triggers another reconcile.
            Err(kube::Error::Api(error)) if [404, 409].contains(&error.code) => {}
            Err(error) => {
                return Err(write_error(
                    "apply the status of",
                    "Migration",
                    &name,
                    error,
                ));
            }
        }
    }
    Ok(())
}

/// Computes a Migration's status. Returns `None` if the broker hasn't reported on it yet.
fn status(
    migration: &Migration,
    running: &Migration,
    report: Option<&MigrationReport>,
    now: Timestamp,
) -> Option<MigrationStatus> {
    let (mut status, generation, (reason, message)) = if migration.uid() == running.uid() {
        let report = report?;
        // A report on an older generation doesn't say whether the new step is complete.
        let revision = report.revision.as_ref()?;
        if migration.uid()? != revision.uid || migration.metadata.generation != revision.generation
        {
            return None;
        }
        (
            report.status.clone(),
            revision.generation,
            verdict(migration, report),
        )
    } else {
        let message = format!(
            "waiting until Migration {} is finished or deleted",
            running.name_any()
        );
        (
            MigrationStatus::default(),
            migration.metadata.generation,
            ("Queued", message),
        )
    };
    let is_ready = if reason == "StepComplete" {
        "True"
    } else {
        "False"
    };
    let mut earlier = migration.status.iter().flat_map(|it| &it.conditions);
    let unchanged = earlier.find(|it| it.status == is_ready);
    status.observed_generation = generation;
    status.conditions = vec![Condition {
        type_: "Ready".into(),
        status: is_ready.into(),
        reason: reason.into(),
        message,
        observed_generation: generation,
        last_transition_time: unchanged.map_or(Time(now), |it| it.last_transition_time.clone()),
    }];
    Some(status)
}

/// Returns the reason and the message of the Ready condition.
fn verdict(migration: &Migration, report: &MigrationReport) -> (&'static str, String) {
    let phase = report.status.phase;
    if let Some(problem) = &report.problem {
        return (BLOCKED, problem.clone());
    }
    if let Some(awaited) = &report.awaited {
        return (AWAITING_TENANTS, awaited.clone());
    }
    if report.completed != Some(migration.spec.step) && phase != MigrationPhase::Finished {
        return (
            "InProgress",
            "the step is in progress; see status.phase and status.queues".into(),
        );
    }
    let message = match phase {
        MigrationPhase::Planned => {
            "nothing blocks the migration. Read status.warnings, then set spec.step to Prepare"
        }
        MigrationPhase::Prepared => {
            "the definitions are in sync. Set spec.step to Cutover when you are ready"
        }
        MigrationPhase::Drained => {
            "the destination serves the clients, and the source is empty. Set spec.step to Finish"
        }
        MigrationPhase::Aborted => {
            "the source serves the clients. Delete this Migration, or set spec.step to Prepare to try again"
        }
        _ => "the migration is finished",
    };
    ("StepComplete", message.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::declarations::migration::WantedMigration;
    use warren_crds::MigrationStep;

    fn migration(name: &str, generation: i64) -> Migration {
        let spec = json!({"messageQueue": {"name": "new"}, "source": {"secretRef": {"name": "old"}}, "step": "Cutover"});
        let metadata = json!({"name": name, "uid": name, "generation": generation});
        serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap()
    }

    fn report(of: &Migration, completed: Option<MigrationStep>) -> MigrationReport {
        let mut report = MigrationReport::default();
        report.revision = Some(WantedMigration::from(of).revision);
        report.completed = completed;
        report
    }

    fn reason(
        migration: &Migration,
        running: &Migration,
        report: &MigrationReport,
    ) -> Option<String> {
        let mut status = status(migration, running, Some(report), Timestamp::UNIX_EPOCH)?;
        Some(status.conditions.remove(0).reason)
    }

    #[test]
    fn migration_is_ready_only_when_its_own_step_is_complete() {
        let first = migration("first", 1);
        for (completed, expected) in [
            (None, "InProgress"),
            (Some(MigrationStep::Prepare), "InProgress"),
            (Some(MigrationStep::Cutover), "StepComplete"),
        ] {
            let mut report = report(&first, completed);
            assert_eq!(reason(&first, &first, &report).unwrap(), expected);
            report.problem = Some("messages were lost".into());
            assert_eq!(reason(&first, &first, &report).unwrap(), BLOCKED);
        }
    }

    #[test]
    fn report_applies_to_no_other_migration_or_generation() {
        let first = migration("first", 1);
        let report = report(&first, Some(MigrationStep::Cutover));
        for other in [migration("first", 2), migration("second", 1)] {
            assert_eq!(reason(&other, &other, &report), None);
        }
        let second = migration("second", 1);
        assert_eq!(reason(&second, &first, &report).unwrap(), "Queued");
    }
}
