//! Clients must be able to read the responses of a newer broker.

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::backup::{BackupOverview, BackupState};
use crate::members::{Member, Role};
use crate::queue_restore::Report;
use crate::queues::{Diagnosis, Severity, Verdict};
use crate::scaling::Reason;
use crate::statistics::{Line, QueueSnapshot, Statistics};

/// Reads a response after adding an unknown field to it.
fn read<T: DeserializeOwned>(mut response: Value) -> T {
    response["added_later"] = json!([1]);
    serde_json::from_value(response).unwrap()
}

#[test]
fn unknown_fields_and_variants_are_tolerated() {
    let member: Member = read(json!({"node": "7", "role": "witness", "lag": 0, "answers": true}));
    assert_eq!(member.role, Role::Unknown);

    let restored =
        json!({"source": "s3://old", "time": "2026-01-01T00:00:00Z", "takeover": "merge"});
    let overview: BackupOverview = read(
        json!({"backup": {"state": "paused", "new": 1}, "restored": restored, "demoted": false}),
    );
    assert_eq!(overview.backup.unwrap().state, BackupState::Unknown);
    assert_eq!(overview.restored.unwrap().takeover, None);

    let diagnosis: Diagnosis =
        read(json!({"condition": "new", "severity": "fatal", "explanation": "", "remedy": ""}));
    assert_eq!(diagnosis.condition, Verdict::Unknown);
    assert!(diagnosis.severity > Severity::Warning, "doctor shows it");

    assert_eq!(read::<Line>(json!({"kind": "weather"})), Line::Unknown);
    assert_eq!(Reason::named("Weather"), None);
}

#[test]
fn delivery_limits_are_optional_in_statistics() {
    let line = |max_per_second| Line::Queue {
        vhost: "/".into(),
        name: "q".into(),
        snapshot: QueueSnapshot::Present(Statistics {
            max_per_second,
            ..Statistics::default()
        }),
    };
    let mut response = json!(line(Some(0.5)));
    assert_eq!(read::<Line>(response.clone()), line(Some(0.5)));
    for field in ["parallel_is_limit", "max_per_second", "rate_limited"] {
        response.as_object_mut().unwrap().remove(field).unwrap();
    }
    assert_eq!(read::<Line>(response), line(None));
}

#[test]
fn restore_report_may_echo_unknown_options() {
    let report: Report = read(json!({
        "id": "1", "vhost": "/", "request": {"vhost": "/", "time": "", "new_option": true}, "state": "done",
        "handled": 3, "queues": [], "lost": [], "omitted_bindings": [],
    }));
    assert_eq!(report.handled, 3);
}

#[test]
fn scaling_reasons_are_explained_by_name() {
    let reason = Reason::named(Reason::OrderingKeys.as_str()).unwrap();
    assert!(reason.explanation().is_some());
    for problem in Reason::PROBLEMS {
        assert_eq!(Reason::problem_named(problem.as_str()), Some(problem));
        assert_eq!(problem.explanation(), None);
    }
}
