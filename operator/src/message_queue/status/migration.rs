//! Condition CutOver and `status.migration`.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

use super::{CUT_OVER, Problem, Reason, StatusInput};
use crate::api::{MigrationState, MigrationStatus};

/// Progress of the migration. The last one stays while the broker does not respond.
pub(super) fn status(input: &StatusInput<'_>) -> Option<MigrationStatus> {
    input.queue.spec.migrate_from.as_ref()?;
    match &input.migration {
        Some(report) => Some(report.status.clone()),
        None => input.queue.status.as_ref()?.migration.clone(),
    }
}

/// The reason why the migration does not move some or all messages.
pub(super) fn problem(input: &StatusInput<'_>) -> Option<Problem> {
    unusable_source(input).or_else(|| failed_move(input))
}

fn failed_move(input: &StatusInput<'_>) -> Option<Problem> {
    let queues = status(input)?.queues;
    let failed = queues
        .into_iter()
        .find(|it| it.state == MigrationState::Failed)?;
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
        message: format!("the migration moves no messages: {}", condition.message),
    })
}

/// The condition, or `None` without a migration.
pub(super) fn condition(input: &StatusInput<'_>) -> Option<Condition> {
    input.queue.spec.migrate_from.as_ref()?;
    let Some(report) = &input.migration else {
        return input.previous_condition(CUT_OVER).cloned();
    };
    if let Some(problem) = &report.problem {
        return Some(input.condition(CUT_OVER, false, Reason::SourceUnusable, problem));
    }
    if report.is_complete {
        let message = "the source has neither messages nor clients. Remove spec.migrateFrom, and delete the source";
        return Some(input.condition(CUT_OVER, true, Reason::Complete, message));
    }
    let message = "the source still has messages or clients: see status.migration";
    Some(input.condition(CUT_OVER, false, Reason::Migrating, message))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::{DEGRADED, compute, find};
    use super::*;
    use crate::api::{MessageQueue, MessageQueueSpec};
    use crate::declarations::migration::MigrationReport;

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
    fn condition_is_true_after_the_last_application_has_left_the_source() {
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
        let complete = MigrationReport {
            is_complete: true,
            ..running.clone()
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
        assert_eq!(reason(&queue, Some(complete)), expected("True", "Complete"));
        queue.spec = MessageQueueSpec::default();
        assert_eq!(reason(&queue, Some(running)), None);
    }
}
