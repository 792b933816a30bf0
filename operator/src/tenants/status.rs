//! Builds the status of a Queue or QueueAccess from a [`Verdict`], using the kstatus conditions Ready, Reconciling and Stalled.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::Timestamp;

use crate::message_queue::status::{CONSUMERS_READY, READY, Reason as MessageQueueReason, STALLED};
use warren_crds::{Consumer, ConsumerStatus, ConsumerTotals, QueueStatus};

/// Condition type: the operator waits for the broker or for another object. Absent otherwise.
const RECONCILING: &str = "Reconciling";

/// Reason of the condition Ready. docs/reference/tenants.md explains each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    Declared,
    PublishersBlocked,
    MessagesDropped,
    UndeliverableDeadLetters,
    LimitReached,
    MigrationBlocked,
    MessageQueueMissing,
    BrokerUnavailable,
    ExchangeMissing,
    QueueMissing,
    QueueAccessMissing,
    ExchangeNotShared,
    ServiceAccountMissing,
    CACopyFailed,
    AwaitingMigration,
    Migrating,
    NotAllowed,
    VirtualHostTaken,
    NameConflict,
    SizeLimitExceeded,
    ExchangeConflict,
    ArgumentsDiffer,
    Refused,
    TokenReviewForbidden,
}

impl Reason {
    /// The condition that accompanies Ready. GitOps tools apply objects in any order and fail on Stalled, so a missing dependency
    /// is Reconciling.
    fn condition(self) -> Option<&'static str> {
        match self {
            Self::Declared
            | Self::PublishersBlocked
            | Self::MessagesDropped
            | Self::UndeliverableDeadLetters
            | Self::LimitReached
            | Self::MigrationBlocked => None,
            Self::MessageQueueMissing
            | Self::BrokerUnavailable
            | Self::ExchangeMissing
            | Self::QueueMissing
            | Self::QueueAccessMissing
            | Self::ExchangeNotShared
            | Self::ServiceAccountMissing
            | Self::CACopyFailed
            | Self::AwaitingMigration
            | Self::Migrating => Some(RECONCILING),
            Self::NotAllowed
            | Self::VirtualHostTaken
            | Self::NameConflict
            | Self::SizeLimitExceeded
            | Self::ExchangeConflict
            | Self::ArgumentsDiffer
            | Self::Refused
            | Self::TokenReviewForbidden => Some(STALLED),
        }
    }

    pub(super) fn name(self) -> String {
        format!("{self:?}")
    }
}

/// State of an object after a synchronization.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Verdict {
    pub(super) reason: Reason,
    pub(super) message: String,
    /// True if the operator declares the object in the broker.
    pub(super) is_accepted: bool,
}

impl Verdict {
    pub(super) fn ready() -> Self {
        Self::accepted(
            Reason::Declared,
            "the broker matches the specification".into(),
        )
    }

    /// The verdict for a Queue whose namespace has hit `limit`. It stays ready, so GitOps tools can still deploy the consumers
    /// that would clear the backlog.
    pub(super) fn publishers_blocked(limit: &str) -> Self {
        let message = format!(
            "this namespace has reached its storage limit of {limit}. Apart from a small reserve, publishes are nacked or blocked, and \
             messages for its subscriptions are dropped. Consume or purge messages, shorten stream retention, or ask an administrator \
             to raise namespaceLimits.storedBytes. `kubectl warren queues` also lists queues retained from deleted Queues"
        );
        Self::accepted(Reason::PublishersBlocked, message)
    }

    pub(super) fn accepted(reason: Reason, message: String) -> Self {
        Self {
            reason,
            message,
            is_accepted: true,
        }
    }

    pub(super) fn refused(reason: Reason, message: String) -> Self {
        Self {
            reason,
            message,
            is_accepted: false,
        }
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.reason.condition() == Some(STALLED)
    }

    pub(super) fn is_ready(&self) -> bool {
        self.reason.condition().is_none()
    }
}

/// State from which a status is computed.
pub(super) struct StatusInput<'a> {
    pub(super) previous: &'a QueueStatus,
    pub(super) generation: Option<i64>,
    pub(super) namespace: &'a str,
    pub(super) now: Timestamp,
}

impl StatusInput<'_> {
    /// The status with this verdict, without consumers.
    pub(super) fn status(&self, verdict: &Verdict) -> QueueStatus {
        let reason = verdict.reason.name();
        let message = &verdict.message;
        let mut conditions = vec![self.condition(READY, verdict.is_ready(), &reason, message)];
        if let Some(type_) = verdict.reason.condition() {
            conditions.push(self.condition(type_, true, &reason, message));
        }
        QueueStatus {
            observed_generation: self.generation,
            virtual_host: verdict.is_accepted.then(|| self.namespace.to_owned()),
            message_queue: self.previous.message_queue.clone(),
            moving_to: self.previous.moving_to.clone(),
            conditions,
            ..QueueStatus::default()
        }
    }

    /// The status while the broker is unreachable. Short outages leave an up-to-date status alone, or every broker restart would
    /// cost two writes per object.
    pub(super) fn unavailable(&self, message: &str, is_lasting: bool) -> QueueStatus {
        let missing = Reason::MessageQueueMissing.name();
        let is_current = self.previous.observed_generation == self.generation
            && self
                .previous
                .conditions
                .iter()
                .all(|it| it.reason != missing);
        if is_current && !is_lasting {
            return self.previous.clone();
        }
        self.unchecked(Reason::BrokerUnavailable, message)
    }

    /// The status while the operator cannot compare the broker with the specification.
    pub(super) fn unchecked(&self, reason: Reason, message: &str) -> QueueStatus {
        self.status(&Verdict {
            reason,
            message: message.to_owned(),
            // This overwrites SizeLimitExceeded, which `has_own_vhost` relies on, so record the virtual host instead.
            is_accepted: self.previous.virtual_host.is_some()
                || has_reason(&self.previous.conditions, Reason::SizeLimitExceeded),
        })
    }

    /// Adds the state of a Queue's `consumers`. `current` returns it by the consumer's full name, `QUEUE/NAME`. Until that is
    /// known, the previous state stays.
    pub(super) fn add_consumers(
        &self,
        status: &mut QueueStatus,
        consumers: &[Consumer],
        current: impl Fn(&str) -> Option<ConsumerStatus>,
    ) {
        let mut states = Vec::new();
        for consumer in consumers {
            let previous = || previous_state(self.previous, consumer);
            states.extend(current(&consumer.name).or_else(previous));
        }
        let Some(totals) = ConsumerTotals::new(consumers, &states) else {
            return;
        };
        status.workers = Some(totals.workers);
        // All entries consume the same queue, and their statistics are newer than those of the last check.
        if let (Some(ready), Some(unacked)) = (states[0].messages_ready, states[0].messages_unacked)
        {
            status.messages = Some(ready.saturating_add(unacked));
        }
        let problem = states
            .iter()
            .find_map(|it| Some((&it.reason, it.message.as_ref()?)));
        status.conditions.push(match problem {
            Some((reason, message)) => self.condition(CONSUMERS_READY, false, reason, message),
            None => self.condition(
                CONSUMERS_READY,
                true,
                &MessageQueueReason::AsExpected.to_string(),
                "all targets can be scaled",
            ),
        });
        for state in &mut states {
            state.name = entry_name(&state.name).to_owned();
        }
        status.consumers = states;
    }

    fn condition(&self, type_: &str, is_true: bool, reason: &str, message: &str) -> Condition {
        let status = if is_true { "True" } else { "False" };
        let unchanged = self
            .previous_condition(type_)
            .filter(|it| it.status == status);
        Condition {
            type_: type_.into(),
            status: status.into(),
            reason: reason.into(),
            message: message.into(),
            observed_generation: self.generation,
            last_transition_time: unchanged
                .map_or(Time(self.now), |it| it.last_transition_time.clone()),
        }
    }

    fn previous_condition(&self, type_: &str) -> Option<&Condition> {
        self.previous.conditions.iter().find(|it| it.type_ == type_)
    }
}

/// Returns what a Queue's status says about one of its consumers, under the consumer's full name.
pub(super) fn previous_state(status: &QueueStatus, consumer: &Consumer) -> Option<ConsumerStatus> {
    let name = entry_name(&consumer.name);
    let state = status.consumers.iter().find(|it| it.name == name)?;
    Some(ConsumerStatus {
        name: consumer.name.clone(),
        ..state.clone()
    })
}

/// Returns `NAME` for a consumer called `QUEUE/NAME`.
fn entry_name(consumer: &str) -> &str {
    consumer.split_once('/').map_or(consumer, |(_, name)| name)
}

/// Returns whether the broker has accepted this generation of a Queue. It may still wait for another object, such as an
/// exchange of a tenant that subscribes in return.
pub(super) fn is_declared(status: &QueueStatus, generation: Option<i64>) -> bool {
    let unavailable = Reason::BrokerUnavailable.name();
    let is_obstacle = |it: &Condition| it.type_ == STALLED || it.reason == unavailable;
    status.observed_generation == generation
        && status.virtual_host.is_some()
        && !status.conditions.iter().any(is_obstacle)
}

/// Returns whether the virtual host with the name of the Queue's namespace is known to belong to that namespace.
pub(super) fn has_own_vhost(status: &QueueStatus) -> bool {
    // Only the objects of an admitted namespace get these reasons. A renamed Queue is NameConflict until its predecessor is deleted.
    status.virtual_host.is_some()
        || has_reason(&status.conditions, Reason::SizeLimitExceeded)
        || has_reason(&status.conditions, Reason::NameConflict)
}

/// Returns whether one of the conditions has this reason.
pub(super) fn has_reason(conditions: &[Condition], reason: Reason) -> bool {
    conditions.iter().any(|it| it.reason == reason.name())
}

/// Returns whether two statuses differ at most in the order of their lists, which the API
/// server chooses.
pub(super) fn is_same(one: &QueueStatus, other: &QueueStatus) -> bool {
    let sorted = |status: &QueueStatus| {
        let mut status = status.clone();
        status.conditions.sort_by(|a, b| a.type_.cmp(&b.type_));
        status.consumers.sort_by(|a, b| a.name.cmp(&b.name));
        status
    };
    sorted(one) == sorted(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn input(previous: &QueueStatus, generation: i64) -> StatusInput<'_> {
        StatusInput {
            previous,
            generation: Some(generation),
            namespace: "shop",
            now: Timestamp::from_second(generation).unwrap(),
        }
    }

    fn conditions(status: &QueueStatus) -> Vec<String> {
        let text = |it: &Condition| format!("{}={} {}", it.type_, it.status, it.reason);
        status.conditions.iter().map(text).collect()
    }

    #[test]
    fn missing_objects_are_reconciling_and_refusals_are_stalled() {
        let none = QueueStatus::default();
        let status = |reason| input(&none, 1).status(&Verdict::refused(reason, "no".into()));
        let waiting = ["Ready=False QueueMissing", "Reconciling=True QueueMissing"];
        assert_eq!(conditions(&status(Reason::QueueMissing)), waiting);
        let stalled = ["Ready=False NameConflict", "Stalled=True NameConflict"];
        assert_eq!(conditions(&status(Reason::NameConflict)), stalled);
    }

    #[test]
    fn queue_that_waits_for_another_tenant_is_declared() {
        let none = QueueStatus::default();
        let status = |reason| input(&none, 1).status(&Verdict::accepted(reason, String::new()));
        assert!(is_declared(&status(Reason::ExchangeNotShared), Some(1)));
        assert!(!is_declared(&status(Reason::Declared), Some(2)));
        assert!(!is_declared(&status(Reason::Refused), Some(1)));
        assert!(!is_declared(&status(Reason::BrokerUnavailable), Some(1)));
    }

    #[test]
    fn queue_that_is_too_long_or_taken_still_has_its_own_virtual_host() {
        let none = QueueStatus::default();
        let status = |reason| input(&none, 1).status(&Verdict::refused(reason, String::new()));
        let too_long = status(Reason::SizeLimitExceeded);
        assert!(has_own_vhost(&too_long));
        assert!(has_own_vhost(
            &input(&too_long, 1).unavailable("down", true)
        ));
        assert!(has_own_vhost(&status(Reason::NameConflict)));
        assert!(!has_own_vhost(&status(Reason::VirtualHostTaken)));
    }

    #[test]
    fn short_outage_changes_only_the_status_of_changed_objects() {
        let ready = input(&QueueStatus::default(), 1).status(&Verdict::ready());
        assert_eq!(conditions(&ready), ["Ready=True Declared"]);
        assert_eq!(input(&ready, 1).unavailable("down", false), ready);
        for (generation, is_lasting) in [(1, true), (2, false)] {
            let status = input(&ready, generation).unavailable("down", is_lasting);
            assert_eq!(conditions(&status)[0], "Ready=False BrokerUnavailable");
            assert_eq!(status.virtual_host.as_deref(), Some("shop"));
        }
    }
}
