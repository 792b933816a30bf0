//! Conditions BackupReady and Restored, `status.backup` and `status.restore`.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

use super::{BACKUP_READY, Problem, RESTORED, Reason, StatusInput};
use crate::declarations::backup::{BackupReport, RunningBackup};
use warren_contract::backup::BackupState;
use warren_crds::{BackupStatus, RestoreStatus, Takeover};

/// Backup status. Keeps the last known value while the broker is unreachable.
pub(super) fn status(input: &StatusInput<'_>) -> Option<BackupStatus> {
    input.queue.spec.backup.as_ref()?;
    match &input.backup {
        Some(BackupReport::Running {
            backup: Some(backup),
            ..
        }) => Some(backup.status.clone()),
        _ => input.queue.status.as_ref()?.backup.clone(),
    }
}

/// Restore progress. The result is kept after the field is removed from the spec.
pub(super) fn restore_status(input: &StatusInput<'_>) -> Option<RestoreStatus> {
    match &input.backup {
        Some(BackupReport::Downloading {
            is_waiting: true, ..
        }) => None,
        Some(BackupReport::Downloading { status, .. }) => Some(status.clone()),
        Some(BackupReport::Running { restored, .. }) => restored.clone(),
        None | Some(BackupReport::Unreachable) => input.queue.status.as_ref()?.restore.clone(),
    }
}

/// The conditions for the fields that the spec has.
pub(super) fn conditions(input: &StatusInput<'_>) -> impl Iterator<Item = Condition> {
    backup_ready(input).into_iter().chain(restored(input))
}

fn backup_ready(input: &StatusInput<'_>) -> Option<Condition> {
    let destination = &input.queue.spec.backup.as_ref()?.destination;
    // No report yet, because the operator has just started.
    if input.backup.is_none()
        && let Some(previous) = input.previous_condition(BACKUP_READY)
    {
        return Some(previous.clone());
    }
    let (is_ready, reason, message) = match &input.backup {
        Some(BackupReport::Running {
            backup: Some(backup),
            ..
        }) if backup.destination == *destination => health(backup),
        Some(BackupReport::Unreachable) => (
            false,
            Reason::BackupUnknown,
            "no broker is reporting the backup status",
        ),
        _ => (
            false,
            Reason::Starting,
            "no broker is writing to this destination yet",
        ),
    };
    Some(input.condition(BACKUP_READY, is_ready, reason, message))
}

/// Returns the status, the reason and the message of BackupReady.
fn health(backup: &RunningBackup) -> (bool, Reason, &str) {
    let status = &backup.status;
    let failure = status.last_failure_reason.as_deref().unwrap_or_default();
    match backup.state {
        BackupState::Archiving => match (&backup.problem, &status.corruption) {
            (Some(problem), _) => (false, Reason::BackupUnhealthy, problem),
            (None, Some(corruption)) => (true, Reason::BackupCorrupt, corruption),
            (None, None) if status.demotion_token.is_some() => (
                true,
                Reason::Demoted,
                "the backup contains all of the demoted broker's messages",
            ),
            (None, None) => (
                true,
                Reason::Archiving,
                "the broker is uploading new messages",
            ),
        },
        BackupState::Corrupt => (
            false,
            Reason::BackupCorrupt,
            "the latest recovery point is corrupt; the broker is re-uploading its message log",
        ),
        BackupState::Failing => (false, Reason::UploadFailed, failure),
        BackupState::Refused => (false, Reason::DestinationInUse, failure),
        _ => (
            false,
            Reason::Starting,
            "the leader has not completed an upload since it started",
        ),
    }
}

fn restored(input: &StatusInput<'_>) -> Option<Condition> {
    let source = input.queue.spec.restore_source();
    let restored = match &input.backup {
        None | Some(BackupReport::Unreachable) => {
            if source.is_none() && input.queue.spec.backup.is_none() {
                return None;
            }
            return input.previous_condition(RESTORED).cloned();
        }
        Some(BackupReport::Downloading { .. }) => {
            let Problem { reason, message } = problem(input).or_else(|| state(input))?;
            return Some(input.condition(RESTORED, false, reason, &message));
        }
        Some(BackupReport::Running {
            restore_problem: Some(problem),
            ..
        }) if source.is_some() => {
            return Some(input.condition(RESTORED, false, Reason::VolumeNotEmpty, problem));
        }
        Some(BackupReport::Running { restored, .. }) => restored.as_ref(),
    };
    let is_expected = |restored: &&RestoreStatus| {
        restored.takeover == Some(Takeover::Automatic) || Some(restored.source.as_str()) == source
    };
    let Some(restored) = restored.filter(is_expected) else {
        source?;
        let message = "the restore was skipped because the volume already contained messages, which a restore never overwrites. Restore \
            into a new MessageQueue with another name";
        return Some(input.condition(RESTORED, false, Reason::VolumeNotEmpty, message));
    };
    let time = restored.time.as_deref().unwrap_or_default();
    let (reason, mut message) = match restored.takeover {
        Some(Takeover::Switchover) => (
            Reason::Promoted,
            "the standby was promoted with all of the demoted broker's messages".to_owned(),
        ),
        Some(Takeover::Failover) => (
            Reason::PromotedWithLoss,
            format!(
                "messages published after {time} are missing, and messages acknowledged after that time will be redelivered"
            ),
        ),
        Some(Takeover::Restore | Takeover::Automatic) | None => (
            Reason::Restored,
            format!("the broker was restored to {time}"),
        ),
    };
    if let Some(corruption) = &restored.corruption {
        message +=
            &format!(". Earlier messages may be missing because of corruption: {corruption}");
    }
    Some(input.condition(RESTORED, true, reason, &message))
}

/// The reason why a restore or a standby cannot continue.
pub(super) fn problem(input: &StatusInput<'_>) -> Option<Problem> {
    let Some(BackupReport::Downloading {
        problem,
        is_waiting,
        ..
    }) = &input.backup
    else {
        return None;
    };
    Some(Problem {
        reason: if *is_waiting {
            Reason::WaitingForRestore
        } else {
            Reason::RestoreFailed
        },
        message: problem.clone()?,
    })
}

/// The reason why a running broker serves no clients.
pub(super) fn state(input: &StatusInput<'_>) -> Option<Problem> {
    if input.replicas <= 0 {
        return None;
    }
    let (reason, message) = match input.backup.as_ref()? {
        BackupReport::Unreachable => return None,
        BackupReport::Running { is_demoted, .. } if !is_demoted => return None,
        BackupReport::Running { .. } => (
            Reason::Demoted,
            "the broker is demoted and refuses clients. Once BackupReady is true, promote the standby with \
             status.backup.demotionToken, or set spec.backup.demoted to false to resume serving",
        ),
        BackupReport::Downloading { .. } if is_standby(input) => (
            Reason::Standby,
            "the broker is a standby following the backup in spec.standbyOf, and will not serve clients until it is promoted",
        ),
        BackupReport::Downloading { .. } => {
            (Reason::Restoring, "the broker is downloading the backup")
        }
    };
    let message = message.to_owned();
    Some(Problem { reason, message })
}

/// Returns whether the first broker follows a backup, and waits for its promotion.
pub(super) fn is_standby(input: &StatusInput<'_>) -> bool {
    let standby = input.queue.spec.standby_of.as_ref();
    is_downloading(input) && standby.is_some_and(|standby| !standby.is_promoted())
}

/// Returns whether the first broker downloads a backup. The others wait for it.
pub(super) fn is_downloading(input: &StatusInput<'_>) -> bool {
    matches!(input.backup, Some(BackupReport::Downloading { .. }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use warren_crds::MessageQueue;

    fn running(destination: &str, problem: Option<&str>) -> BackupReport {
        let backup = RunningBackup {
            state: BackupState::Archiving,
            destination: destination.to_owned(),
            problem: problem.map(str::to_owned),
            status: BackupStatus::default(),
        };
        BackupReport::Running {
            backup: Some(Box::new(backup)),
            restored: None,
            restore_problem: None,
            is_demoted: false,
        }
    }

    #[test]
    fn backup_is_ready_only_with_a_healthy_report_for_its_destination() {
        let spec = json!({"backup": {"destination": "s3://backups/new"}});
        let queue = MessageQueue::new("orders", serde_json::from_value(spec).unwrap());
        for (report, expected) in [
            (running("s3://backups/new", None), "True Archiving"),
            (running("s3://backups/old", None), "False Starting"),
            (
                running("s3://backups/new", Some("late")),
                "False BackupUnhealthy",
            ),
            (BackupReport::Unreachable, "False BackupUnknown"),
        ] {
            let input = StatusInput {
                backup: Some(report),
                ..StatusInput::of(&queue)
            };
            let found = backup_ready(&input).unwrap();
            assert_eq!(format!("{} {}", found.status, found.reason), expected);
        }
    }

    #[test]
    fn earlier_restore_from_the_same_source_does_not_count() {
        let source = json!({"source": "s3://backups/old"});
        let queue = MessageQueue::new(
            "orders",
            serde_json::from_value(json!({"restore": source})).unwrap(),
        );
        for (problem, expected) in [(None, "Restored"), (Some("no effect"), "VolumeNotEmpty")] {
            let report = BackupReport::Running {
                backup: None,
                restored: serde_json::from_value(source.clone()).unwrap(),
                restore_problem: problem.map(str::to_owned),
                is_demoted: false,
            };
            let input = StatusInput {
                backup: Some(report),
                ..StatusInput::of(&queue)
            };
            assert_eq!(restored(&input).unwrap().reason, expected);
        }
    }
}
