//! Condition CutOver and `status.migration`.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

use super::{CUT_OVER, Problem, Reason, StatusInput};
use crate::declarations::migration::MigrationReport;
use warren_crds::{MessageQueue, MigrationPhase, MigrationState, MigrationStatus};

/// Migration progress. Keeps the last known value while the broker is unreachable.
pub(crate) fn migration_status(
    queue: &MessageQueue,
    report: Option<&MigrationReport>,
) -> Option<MigrationStatus> {
    if let Some(report) = report {
        return Some(report.status.clone());
    }
    queue.spec.migrate_from.as_ref()?;
    queue.status.as_ref()?.migration.clone()
}

pub(super) fn status(input: &StatusInput<'_>) -> Option<MigrationStatus> {
    migration_status(input.queue, input.migration.as_ref())
}

/// The reason why the migration does not move some or all messages.
pub(super) fn problem(input: &StatusInput<'_>) -> Option<Problem> {
    unusable_source(input).or_else(|| failed_move(input))
}

fn failed_move(input: &StatusInput<'_>) -> Option<Problem> {
    let queues = status(input)?.queues;
    let failed = queues
        .into_iter()
        .find(|it| matches!(it.state, MigrationState::Failed | MigrationState::SetAside))?;
    Some(Problem {
        reason: Reason::MoveFailed,
        message: format!(
            "the migration cannot move the queue {} in {}: {}. status.migration lists the other queues",
            failed.name,
            failed.vhost,
            failed.reason.unwrap_or_default()
        ),
    })
}

fn unusable_source(input: &StatusInput<'_>) -> Option<Problem> {
    let condition = condition(input).filter(|it| Reason::SourceUnusable.is_in(it))?;
    Some(Problem {
        reason: Reason::SourceUnusable,
        message: format!("the migration does not advance: {}", condition.message),
    })
}

/// The condition, or `None` without a migration.
pub(super) fn condition(input: &StatusInput<'_>) -> Option<Condition> {
    let Some(report) = &input.migration else {
        input.queue.spec.migrate_from.as_ref()?;
        return input.previous_condition(CUT_OVER).cloned();
    };
    if let Some(problem) = &report.problem {
        return Some(input.condition(CUT_OVER, false, Reason::SourceUnusable, problem));
    }
    if let Some(awaited) = &report.awaited {
        return Some(input.condition(CUT_OVER, false, Reason::AwaitingTenants, awaited));
    }
    let message = match report.status.phase {
        Some(MigrationPhase::Switched) if report.is_complete => {
            let message =
                "this broker serves, and the source is empty. Set spec.migrateFrom.step to Finish";
            return Some(input.condition(CUT_OVER, true, Reason::Complete, message));
        }
        Some(MigrationPhase::Finished) => {
            let message = "the migration is finished. Remove spec.migrateFrom";
            return Some(input.condition(CUT_OVER, true, Reason::Complete, message));
        }
        Some(MigrationPhase::Planned | MigrationPhase::Prepared | MigrationPhase::Undone) => {
            "the source serves; see status.migration"
        }
        _ => "messages or clients have not moved yet; see status.migration",
    };
    Some(input.condition(CUT_OVER, false, Reason::Migrating, message))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::{DEGRADED, compute, find};
    use super::*;
    use warren_crds::MessageQueueSpec;

    #[test]
    fn queue_that_cannot_move_degrades_the_message_queue() {
        let spec = json!({"migrateFrom": {"managementSecretRef": {"name": "old"}}});
        let queue = MessageQueue::new("hello", serde_json::from_value(spec).unwrap());
        let failed = json!({"vhost": "/", "name": "jobs", "state": "failed", "reason": "connection refused"});
        let report = MigrationReport {
            status: serde_json::from_value(json!({"queues": [failed]})).unwrap(),
            ..MigrationReport::default()
        };
        let status = compute(&StatusInput {
            migration: Some(report),
            locked_out: ["billing".to_owned()].into(),
            ..StatusInput::of(&queue)
        });
        let degraded = find(&status, DEGRADED).unwrap();
        assert_eq!(degraded.reason, "MoveFailed");
        assert!(degraded.message.contains("jobs in /: connection refused"));
        assert!(degraded.message.contains("another owner: billing"));
    }

    #[test]
    fn condition_is_true_only_after_a_complete_switch() {
        let spec = json!({"migrateFrom": {"managementSecretRef": {"name": "old"}}});
        let mut queue = MessageQueue::new("hello", serde_json::from_value(spec).unwrap());
        let reason = |queue: &MessageQueue, report: Option<MigrationReport>| {
            let status = compute(&StatusInput {
                migration: report,
                ..StatusInput::of(queue)
            });
            let found = find(&status, CUT_OVER);
            found.map(|found| (found.status.clone(), found.reason.clone()))
        };
        let expected = |status: &str, reason: &str| Some((status.to_owned(), reason.to_owned()));
        let running = MigrationReport::default();
        let complete = |phase| MigrationReport {
            status: MigrationStatus {
                phase: Some(phase),
                ..MigrationStatus::default()
            },
            is_complete: true,
            ..MigrationReport::default()
        };
        let failed = MigrationReport {
            problem: Some("it does not respond".into()),
            ..running.clone()
        };
        assert_eq!(reason(&queue, None), None);
        assert_eq!(
            reason(&queue, Some(running.clone())),
            expected("False", "Migrating")
        );
        assert_eq!(
            reason(&queue, Some(failed.clone())),
            expected("False", "SourceUnusable")
        );
        let input = StatusInput {
            migration: Some(failed),
            ..StatusInput::of(&queue)
        };
        assert!(problem(&input).is_some_and(|it| it.message.ends_with("it does not respond")));
        assert_eq!(
            reason(&queue, Some(complete(MigrationPhase::Switched))),
            expected("True", "Complete")
        );
        assert_eq!(
            reason(&queue, Some(complete(MigrationPhase::Undone))),
            expected("False", "Migrating")
        );
        queue.spec = MessageQueueSpec::default();
        assert_eq!(
            reason(&queue, Some(running)),
            expected("False", "Migrating")
        );
        assert_eq!(reason(&queue, None), None);
    }
}
