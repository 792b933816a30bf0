//! Kubernetes Events for a MessageQueue. A reconcile builds them with the `for_*` functions and publishes them after the status.
//!
//! Only transitions produce Events. The recorder aggregates repeats that have the same reason and action.

use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, ObjectMeta};
use kube::Resource;
use kube::runtime::events::{Event, EventType, Recorder};
use tracing::warn;

use crate::declarations::sync::SyncReport;
use crate::message_queue::apply::Changes;
use crate::message_queue::placement;
use crate::message_queue::status::{
    CONSUMERS_READY, DEGRADED, PAUSED, READY, Reason, UPGRADE_PENDING, find,
};
use crate::scaling::tasks::ScaleChange;
use warren_crds::{ConsumerStatus, ConsumerWarning, MessageQueue, MessageQueueStatus};

/// Limit for the note of an Event, in bytes (`events.k8s.io/v1` Event, field `note`).
const NOTE_LENGTH_MAX: usize = 1024;

/// Limit for the action of an Event, in bytes (field `action`).
const ACTION_LENGTH_MAX: usize = 128;

/// Event reason, emitted as the variant name. Events about a condition use that condition's reason instead.
#[derive(Clone, Copy, Debug)]
enum EventReason {
    /// The operator has created Kubernetes objects.
    Created,
    /// The operator has changed Kubernetes objects.
    Updated,
    /// The operator has deleted Kubernetes objects.
    Deleted,
    /// The operator has restarted broker pods.
    Restarted,
    /// The operator has created or changed objects in the broker.
    Declared,
    /// The operator has deleted objects in the broker.
    Removed,
    /// A namespace has objects that were declared only for an earlier MessageQueue.
    Inherited,
    /// A deleted Queue has left messages or consumers behind.
    Retained,
    /// The operator has changed the number of consumer pods.
    Scaled,
    /// Clients can connect.
    Ready,
    /// A problem has ended.
    Recovered,
    /// The user has paused the operator for this MessageQueue.
    Paused,
    /// The user has ended the pause.
    Resumed,
    /// The broker pods come from another release of the operator.
    UpgradePending,
    /// A placement rule has no effect.
    PlacementSelectsNoBroker,
    /// The MessageQueue does not match the definition of this release.
    Malformed,
    /// Another operator manages the MessageQueue.
    ManagedByOther,
}

/// Events for objects that a reconcile wrote.
pub(crate) fn for_changes(changes: &Changes) -> Vec<Event> {
    let mut events = Vec::new();
    events.extend(list_event(EventReason::Created, &changes.created));
    events.extend(list_event(EventReason::Updated, &changes.updated));
    events.extend(list_event(EventReason::Deleted, &changes.deleted));
    events.extend(list_event(EventReason::Restarted, &changes.restarted));
    events
}

/// Events for conditions that changed.
pub(crate) fn for_status(
    previous: Option<&MessageQueueStatus>,
    next: &MessageQueueStatus,
) -> Vec<Event> {
    let transition = Transition { previous, next };
    let mut events = Vec::new();
    events.extend(transition.pause_event());
    events.extend(transition.upgrade_event());
    events.extend(transition.degraded_event());
    events.extend(transition.consumers_event());
    events.extend(transition.ready_event());
    let before = previous.map_or(&[][..], |status| &status.consumers);
    events.extend(for_warnings(before, &next.consumers));
    events
}

/// Returns an Event for each consumer warning that is new in `next`.
pub(crate) fn for_warnings(previous: &[ConsumerStatus], next: &[ConsumerStatus]) -> Vec<Event> {
    let mut events = Vec::new();
    for consumer in next {
        let before = previous.iter().find(|it| it.name == consumer.name);
        let known = before.map_or(&[][..], |it| &it.warnings);
        for ConsumerWarning { reason, message } in &consumer.warnings {
            if known.iter().any(|it| it.reason == *reason) {
                continue;
            }
            // Not a warning: very short jobs look the same, and early acks are Celery's default.
            let type_ = if reason == "EarlyAcknowledgements" {
                EventType::Normal
            } else {
                EventType::Warning
            };
            let note = format!("consumer {}: {message}", consumer.name);
            events.push(event(type_, reason, &note));
        }
    }
    events
}

/// The Event for a placement rule without effect. Each generation of a MessageQueue causes it once.
pub(crate) fn for_placement(queue: &MessageQueue, next: &MessageQueueStatus) -> Option<Event> {
    let previous = queue.status.as_ref();
    if previous.is_some_and(|status| status.observed_generation == next.observed_generation) {
        return None;
    }
    placement::warning(queue).map(|note| warning(EventReason::PlacementSelectsNoBroker, &note))
}

/// Events for users and topology that were written or deleted in the broker.
pub(crate) fn for_declarations(report: &SyncReport) -> Vec<Event> {
    let mut events = Vec::new();
    events.extend(list_event(EventReason::Declared, &report.written));
    events.extend(list_event(EventReason::Removed, &report.deleted));
    events
}

/// The Event for objects of a namespace that stay in the broker, because they were declared only for
/// an earlier MessageQueue.
pub(crate) fn inherited(namespace: &str, objects: &[String]) -> Event {
    // Events with the same prefix are aggregated and keep the first note, so put the count early.
    let note = format!(
        "namespace {namespace} has {} objects that only an earlier MessageQueue declared. They are kept until the tenant declares them \
         again or an administrator deletes them: {}",
        objects.len(),
        objects.join(", ")
    );
    warning(EventReason::Inherited, &note)
}

/// Returns the Event for a tenant's queues that outlive their Queue objects.
pub(crate) fn retained(queues: &[String]) -> Event {
    let note = format!(
        "Retaining {} after the deletion of their Queue, until they have neither messages nor consumers. Apply the Queue \
         again to use them, or remove their messages with `kubectl warren purge`.",
        queues.join(", ")
    );
    normal(EventReason::Retained, &note)
}

/// Events for consumers whose number of pods changed.
pub(crate) fn for_scaling(changes: &[ScaleChange]) -> Vec<Event> {
    changes.iter().map(scale_event).collect()
}

/// The Event for a MessageQueue that does not match the definition of this release.
pub(crate) fn malformed(error: &str) -> Event {
    warning(EventReason::Malformed, error)
}

/// The Event for a MessageQueue that the operator `other` manages, and not `own`.
pub(crate) fn managed_by_other(other: &str, own: &str) -> Event {
    let note = format!(
        "operator {other} manages this MessageQueue, so operator {own} is ignoring it. Each namespace must be watched by exactly one \
         operator: fix watchNamespaces in the charts. If operator {other} is no longer running, {own} will take over within two \
         minutes"
    );
    warning(EventReason::ManagedByOther, &note)
}

/// Publishes `events` about one object. An Event that cannot be published is logged and does not
/// fail the reconcile.
pub(crate) async fn publish(recorder: &Recorder, regarding: &ObjectReference, events: &[Event]) {
    for event in events {
        if let Err(error) = recorder.publish(event, regarding).await {
            warn!(object = regarding.name, reason = event.reason, %error, "failed to publish an Event");
        }
    }
}

/// Reference to the MessageQueue with this metadata. `kubectl describe` finds Events by it.
pub(crate) fn regarding(metadata: &ObjectMeta) -> ObjectReference {
    ObjectReference {
        api_version: Some(MessageQueue::api_version(&()).into_owned()),
        kind: Some(MessageQueue::kind(&()).into_owned()),
        namespace: metadata.namespace.clone(),
        name: metadata.name.clone(),
        uid: metadata.uid.clone(),
        ..ObjectReference::default()
    }
}

/// An Event with the list of `objects`, such as `Created Secret a, Service b`.
fn list_event(reason: EventReason, objects: &[String]) -> Option<Event> {
    if objects.is_empty() {
        return None;
    }
    let note = format!("{reason:?} {}", objects.join(", "));
    Some(normal(reason, &note))
}

fn scale_event(change: &ScaleChange) -> Event {
    let ScaleChange {
        consumer,
        target,
        from,
        to,
        reason,
    } = change;
    let note = if *reason == warren_autoscaler::Reason::JobPerMessage {
        let started = to.saturating_sub(*from);
        let jobs = if started == 1 { "Job" } else { "Jobs" };
        format!("started {started} {jobs} from {target} for the consumer {consumer}")
    } else {
        let reason = reason.as_str();
        format!("scaled {target} from {from} to {to} for the consumer {consumer}: {reason}")
    };
    normal(EventReason::Scaled, &note)
}

/// The status before and after a reconcile.
#[derive(Clone, Copy)]
struct Transition<'a> {
    previous: Option<&'a MessageQueueStatus>,
    next: &'a MessageQueueStatus,
}

impl Transition<'_> {
    fn pause_event(self) -> Option<Event> {
        let before = self.previous.and_then(|status| find(status, PAUSED));
        match (before, find(self.next, PAUSED)) {
            (None, Some(paused)) => Some(normal(EventReason::Paused, &paused.message)),
            (Some(_), None) => Some(normal(
                EventReason::Resumed,
                "the operator has resumed applying changes",
            )),
            _ => None,
        }
    }

    fn upgrade_event(self) -> Option<Event> {
        let pending = find(self.next, UPGRADE_PENDING)?;
        if let Some(previous) = self.previous
            && find(previous, UPGRADE_PENDING).is_some()
        {
            return None;
        }
        Some(normal(EventReason::UpgradePending, &pending.message))
    }

    fn degraded_event(self) -> Option<Event> {
        let before = self.previous.and_then(degradation);
        problem_event(before, degradation(self.next))
    }

    /// The Event for a problem with consumers, unless [`Self::degraded_event`] reports it.
    fn consumers_event(self) -> Option<Event> {
        let previous = self.previous?;
        // Missing statistics are expected while the broker is starting or down, and other Events cover that.
        let has_started = find(previous, CONSUMERS_READY).is_some();
        if !has_started || !is_ready(previous) || !is_ready(self.next) {
            return None;
        }
        problem_event(consumer_problem(previous), consumer_problem(self.next))
    }

    fn ready_event(self) -> Option<Event> {
        let ready = find(self.next, READY)?;
        let was_ready = self.previous.is_some_and(is_ready);
        match (was_ready, is_ready(self.next)) {
            (false, true) if Reason::Stopped.is_in(ready) => {
                Some(of_condition(EventType::Normal, ready))
            }
            (false, true) => {
                let address = self.next.address.as_deref().unwrap_or_default();
                let note = format!("clients can connect to {address}");
                Some(normal(EventReason::Ready, &note))
            }
            // Skip this if the Degraded Event already explains it.
            (true, false) if self.degraded_event().is_none() => {
                Some(of_condition(EventType::Normal, ready))
            }
            _ => None,
        }
    }
}

fn degradation(status: &MessageQueueStatus) -> Option<&Condition> {
    find(status, DEGRADED).filter(|condition| condition.status == "True")
}

fn consumer_problem(status: &MessageQueueStatus) -> Option<&Condition> {
    let unmet = find(status, CONSUMERS_READY).filter(|condition| condition.status == "False")?;
    match find(status, DEGRADED) {
        Some(degraded) if degraded.reason == unmet.reason => None,
        _ => Some(unmet),
    }
}

/// A warning for a new problem, or an Event for the end of the previous one.
pub(crate) fn problem_event(before: Option<&Condition>, now: Option<&Condition>) -> Option<Event> {
    let before = before.map(|problem| &problem.reason);
    match (before, now) {
        (before, Some(problem)) if before != Some(&problem.reason) => {
            Some(of_condition(EventType::Warning, problem))
        }
        (Some(reason), None) => {
            let note = format!("{reason} is resolved");
            Some(normal(EventReason::Recovered, &note))
        }
        _ => None,
    }
}

fn is_ready(status: &MessageQueueStatus) -> bool {
    find(status, READY).is_some_and(|condition| condition.status == "True")
}

fn normal(reason: EventReason, note: &str) -> Event {
    event(EventType::Normal, &format!("{reason:?}"), note)
}

fn warning(reason: EventReason, note: &str) -> Event {
    event(EventType::Warning, &format!("{reason:?}"), note)
}

fn of_condition(type_: EventType, condition: &Condition) -> Event {
    event(type_, &condition.reason, &condition.message)
}

/// Builds an Event, cutting `note` to the API server's limits.
pub(crate) fn event(type_: EventType, reason: &str, note: &str) -> Event {
    Event {
        type_,
        reason: reason.into(),
        note: Some(cut(note, NOTE_LENGTH_MAX)),
        // The recorder aggregates by action, so vary it or a different note would be dropped as a repeat.
        action: cut(note, ACTION_LENGTH_MAX),
        secondary: None,
    }
}

fn cut(text: &str, length_max: usize) -> String {
    let end = text.floor_char_boundary(length_max);
    text[..end].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
    use k8s_openapi::jiff::Timestamp;
    use warren_autoscaler::Reason;

    fn status(ready: (&str, &str), degraded: (&str, &str)) -> MessageQueueStatus {
        let condition = |type_: &str, (status, reason): (&str, &str)| Condition {
            type_: type_.into(),
            status: status.into(),
            reason: reason.into(),
            message: format!("message of {reason}"),
            last_transition_time: Time(Timestamp::UNIX_EPOCH),
            observed_generation: None,
        };
        MessageQueueStatus {
            address: Some("hello.default.svc:5672".into()),
            conditions: vec![condition(READY, ready), condition(DEGRADED, degraded)],
            ..MessageQueueStatus::default()
        }
    }

    fn events(
        previous: Option<&MessageQueueStatus>,
        next: &MessageQueueStatus,
    ) -> Vec<(EventType, String, String)> {
        for_status(previous, next)
            .into_iter()
            .map(|event| (event.type_, event.reason, event.note.unwrap_or_default()))
            .collect()
    }

    #[test]
    fn a_state_that_stays_causes_no_events() {
        let ready = status(("True", "Ready"), ("False", "AsExpected"));
        assert_eq!(events(Some(&ready), &ready), []);
        let broken = status(("False", "ImagePullFailed"), ("True", "ImagePullFailed"));
        assert_eq!(events(Some(&broken), &broken), []);
    }

    #[test]
    fn new_consumer_warning_is_one_event() {
        let ready = status(("True", "Ready"), ("False", "AsExpected"));
        let mut at_risk = ready.clone();
        at_risk.consumers.push(ConsumerStatus {
            name: "mail".into(),
            warnings: vec![ConsumerWarning {
                reason: "GracePeriodTooShort".into(),
                message: "raise it".into(),
            }],
            ..ConsumerStatus::default()
        });
        let warning = (
            EventType::Warning,
            "GracePeriodTooShort".into(),
            "consumer mail: raise it".into(),
        );
        assert_eq!(events(Some(&ready), &at_risk), [warning]);
        assert_eq!(events(Some(&at_risk), &at_risk), []);
    }

    #[test]
    fn becoming_ready_names_the_address() {
        let ready = status(("True", "Ready"), ("False", "AsExpected"));
        let note = "clients can connect to hello.default.svc:5672".to_owned();
        assert_eq!(
            events(None, &ready),
            [(EventType::Normal, "Ready".into(), note)]
        );
    }

    #[test]
    fn a_fault_is_one_warning_and_its_end_a_recovery() {
        let ready = status(("True", "Ready"), ("False", "AsExpected"));
        let broken = status(("False", "BrokerFailed"), ("True", "BrokerFailed"));
        let warning = (
            EventType::Warning,
            "BrokerFailed".into(),
            "message of BrokerFailed".into(),
        );
        assert_eq!(events(Some(&ready), &broken), [warning]);
        let reasons: Vec<_> = events(Some(&broken), &ready)
            .into_iter()
            .map(|(_, reason, _)| reason)
            .collect();
        assert_eq!(reasons, ["Recovered", "Ready"]);
    }

    #[test]
    fn another_fault_is_another_warning() {
        let first = status(("False", "ImagePullFailed"), ("True", "ImagePullFailed"));
        let second = status(("False", "BrokerFailed"), ("True", "BrokerFailed"));
        assert_eq!(events(Some(&first), &second).len(), 1);
    }

    #[test]
    fn a_pause_and_its_end_cause_events() {
        let ready = status(("True", "Ready"), ("False", "AsExpected"));
        let mut paused = ready.clone();
        paused.conditions.push(Condition {
            type_: PAUSED.into(),
            ..ready.conditions[0].clone()
        });
        let reasons = |before, after| {
            events(Some(before), after)
                .into_iter()
                .map(|(_, reason, _)| reason)
                .collect::<Vec<_>>()
        };
        assert_eq!(reasons(&ready, &paused), ["Paused"]);
        assert_eq!(reasons(&paused, &paused), Vec::<String>::new());
        assert_eq!(reasons(&paused, &ready), ["Resumed"]);
    }

    #[test]
    fn a_problem_with_consumers_causes_one_warning_and_one_recovery() {
        let with = |(status_of, reason): (&str, &str), degraded| {
            let mut status = status(("True", "Ready"), degraded);
            let status_of = status_of.to_owned();
            let reason = reason.to_owned();
            let message = format!("message of {reason}");
            status.conditions.push(Condition {
                type_: CONSUMERS_READY.into(),
                status: status_of,
                reason,
                message,
                ..status.conditions[0].clone()
            });
            status
        };
        let fine = ("False", "AsExpected");
        let ready = with(("True", "AsExpected"), fine);
        let silent = with(("False", "StatisticsMissing"), fine);
        let warning = (
            EventType::Warning,
            "StatisticsMissing".into(),
            "message of StatisticsMissing".into(),
        );
        assert_eq!(events(Some(&ready), &silent), [warning]);
        assert_eq!(events(Some(&silent), &silent), []);
        let over = (
            EventType::Normal,
            "Recovered".into(),
            "StatisticsMissing is resolved".into(),
        );
        assert_eq!(events(Some(&silent), &ready), [over]);
        let first = status(("True", "Ready"), fine);
        assert_eq!(
            events(Some(&first), &silent),
            [],
            "the broker has not started yet"
        );
        let missing = with(("False", "TargetMissing"), ("True", "TargetMissing"));
        assert_eq!(
            events(Some(&ready), &missing).len(),
            1,
            "a degradation causes only one Event"
        );
    }

    #[test]
    fn a_scale_event_has_both_numbers_and_the_reason() {
        let change = ScaleChange {
            consumer: "invoices".into(),
            target: "Deployment workers".into(),
            from: 0,
            to: 7,
            reason: Reason::Backlog,
        };
        let events = for_scaling(&[change]);
        let note = "scaled Deployment workers from 0 to 7 for the consumer invoices: Backlog";
        assert_eq!(
            (events[0].reason.as_str(), events[0].note.as_deref()),
            ("Scaled", Some(note))
        );
    }

    #[test]
    fn each_scaling_step_is_an_event_of_its_own() {
        let step = |from, to| ScaleChange {
            consumer: "invoices".into(),
            target: "Deployment workers".into(),
            from,
            to,
            reason: Reason::Backlog,
        };
        let events = for_scaling(&[step(1, 2), step(2, 5)]);
        assert_ne!(events[0].action, events[1].action);
    }

    #[test]
    fn changes_are_listed_by_kind_and_name() {
        let changes = Changes {
            created: vec!["Secret a".into(), "Service b".into()],
            ..Changes::default()
        };
        let events = for_changes(&changes);
        assert_eq!(
            events[0].note.as_deref(),
            Some("Created Secret a, Service b")
        );
    }

    #[test]
    fn a_long_note_is_cut_at_a_character() {
        let note = event(EventType::Warning, "X", &"ü".repeat(1000))
            .note
            .unwrap();
        assert_eq!(note.len(), NOTE_LENGTH_MAX);
    }
}
