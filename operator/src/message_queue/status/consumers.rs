//! The ConsumersReady condition, derived from the consumer autoscaling statuses.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

use super::declarations::summary;
use super::{CONSUMERS_READY, Problem, Reason, StatusInput};
use warren_autoscaler::Reason as ConsumerReason;
use warren_crds::ConsumerStatus;

const STATISTICS_MISSING: Reason = Reason::Consumer(ConsumerReason::StatisticsMissing);

/// The condition, or `None` without consumers. It keeps its value while their state is unknown.
pub(super) fn condition(input: &StatusInput<'_>) -> Option<Condition> {
    if input.queue.spec.consumers.is_empty() {
        return None;
    }
    if input.queue.is_paused() {
        let message = "the operator is paused for this MessageQueue, so it is not scaling consumers or updating their status";
        return Some(input.condition(
            CONSUMERS_READY,
            false,
            Reason::ReconciliationPaused,
            message,
        ));
    }
    if input.consumers.is_empty() {
        return input.previous_condition(CONSUMERS_READY).cloned();
    }
    let problems = problems(&input.consumers);
    Some(match problems.first() {
        Some(first) => {
            let message = summary(problems.iter().map(|problem| problem.message.clone()));
            input.condition(CONSUMERS_READY, false, first.reason, &message)
        }
        None => {
            let message =
                "load statistics are available for all consumers, and all targets can be scaled";
            input.condition(CONSUMERS_READY, true, Reason::AsExpected, message)
        }
    })
}

/// Returns the most severe problem. Missing statistics don't count, since other conditions cover an unresponsive broker.
pub(super) fn problem(input: &StatusInput<'_>) -> Option<Problem> {
    let first = problems(&input.consumers).into_iter().next()?;
    (first.reason != STATISTICS_MISSING).then_some(first)
}

/// Problems of all consumers, with missing statistics last.
fn problems(consumers: &[ConsumerStatus]) -> Vec<Problem> {
    let mut problems: Vec<Problem> = consumers.iter().filter_map(problem_of).collect();
    problems.sort_by_key(|problem| problem.reason == STATISTICS_MISSING);
    problems
}

fn problem_of(consumer: &ConsumerStatus) -> Option<Problem> {
    let message = consumer.message.as_ref()?;
    Some(Problem {
        reason: Reason::Consumer(ConsumerReason::problem_named(&consumer.reason)?),
        message: format!("consumer {}: {message}", consumer.name),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use warren_crds::MessageQueue;

    fn status(reason: &str, message: Option<&str>) -> ConsumerStatus {
        let message = message.map(ToOwned::to_owned);
        ConsumerStatus {
            name: "c".into(),
            reason: reason.into(),
            message,
            ..ConsumerStatus::default()
        }
    }

    fn queue() -> MessageQueue {
        let consumer = json!({"name": "c", "queue": "q", "maxReplicas": 1, "depthPerReplica": 1});
        serde_json::from_value(
            json!({"metadata": {"name": "hello"}, "spec": {"consumers": [consumer]}}),
        )
        .unwrap()
    }

    /// Status, reason and message of the condition, and the reason of the problem.
    fn evaluate(consumers: Vec<ConsumerStatus>) -> (Option<[String; 3]>, Option<Reason>) {
        let queue = queue();
        let input = StatusInput {
            consumers,
            ..StatusInput::of(&queue)
        };
        let condition = condition(&input).map(|found| [found.status, found.reason, found.message]);
        (condition, problem(&input).map(|problem| problem.reason))
    }

    #[test]
    fn consumers_are_ready_unless_one_cannot_be_scaled() {
        assert_eq!(evaluate(Vec::new()), (None, None), "no state is known yet");
        let (condition, problem) = evaluate(vec![status("Backlog", None)]);
        let [is_ready, reason, _] = condition.unwrap();
        assert_eq!(
            (is_ready.as_str(), reason.as_str(), problem),
            ("True", "AsExpected", None)
        );
        let (condition, problem) = evaluate(vec![
            status("StatisticsMissing", Some("silence")),
            status("TargetMissing", Some("none")),
        ]);
        let [is_ready, reason, message] = condition.unwrap();
        assert_eq!(
            (is_ready.as_str(), reason.as_str(), problem),
            (
                "False",
                "TargetMissing",
                Some(Reason::Consumer(ConsumerReason::TargetMissing))
            )
        );
        assert!(
            message.contains("consumer c") && message.contains("none"),
            "{message}"
        );
    }

    #[test]
    fn consumers_of_a_paused_message_queue_are_not_ready() {
        let mut queue = queue();
        queue.metadata.annotations = Some([("warrenmq.dev/paused".into(), "true".into())].into());
        let input = StatusInput {
            consumers: vec![status("Idle", None)],
            ..StatusInput::of(&queue)
        };
        assert_eq!(condition(&input).unwrap().status, "False");
    }

    #[test]
    fn missing_statistics_do_not_degrade_the_message_queue() {
        let (condition, problem) = evaluate(vec![status("StatisticsMissing", Some("silence"))]);
        assert_eq!(
            (condition.unwrap()[1].as_str(), problem),
            ("StatisticsMissing", None)
        );
    }
}
