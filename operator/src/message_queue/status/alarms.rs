//! The PublishersBlocked condition, derived from the broker's disk and memory alarms.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

use super::{PUBLISHERS_BLOCKED, Problem, Reason, StatusInput};
use warren_client::Alarm;
use warren_crds::BrokerConfig;

/// The condition, or `None` while publishers are not blocked.
pub(super) fn condition(input: &StatusInput<'_>) -> Option<Condition> {
    let Problem { reason, message } = problem(input)?;
    Some(input.condition(PUBLISHERS_BLOCKED, true, reason, &message))
}

/// Describes the active alarm. The disk alarm takes priority, because a full volume also stops the message log.
pub(super) fn problem(input: &StatusInput<'_>) -> Option<Problem> {
    let (reason, cause, remedy) = match input.alarms.last()? {
        Alarm::Disk => (
            Reason::DiskAlarm,
            "the broker's volume is almost full",
            "increase spec.storage.size",
        ),
        Alarm::Memory => (
            Reason::MemoryAlarm,
            "the broker is using too much memory",
            if has_absolute_watermark(&input.queue.spec.config) {
                "increase spec.config.memory.highWatermark"
            } else {
                "increase spec.resources.limits.memory"
            },
        ),
    };
    Some(Problem {
        reason,
        message: format!(
            "{cause}, so publishers are blocked. Consume or purge messages, or {remedy}"
        ),
    })
}

/// Returns whether the memory alarm depends on a number of bytes, and not on the memory limit.
fn has_absolute_watermark(config: &BrokerConfig) -> bool {
    let memory = config.memory.as_ref();
    memory
        .and_then(|memory| memory.high_watermark)
        .is_some_and(|watermark| watermark >= 1.0)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::{DEGRADED, compute, find};
    use super::*;
    use warren_crds::{MessageQueue, MessageQueueSpec};

    #[test]
    fn an_alarm_degrades_the_message_queue_until_it_ends() {
        let queue = MessageQueue::new("hello", MessageQueueSpec::default());
        let reasons = |alarms: &[Alarm]| {
            let status = compute(&StatusInput {
                alarms: alarms.iter().copied().collect(),
                ..StatusInput::of(&queue)
            });
            let blocked = find(&status, PUBLISHERS_BLOCKED).map(|found| found.reason.clone());
            (blocked, find(&status, DEGRADED).unwrap().reason.clone())
        };
        let both = |reason: &str| (Some(reason.to_owned()), reason.to_owned());
        assert_eq!(reasons(&[Alarm::Memory]), both("MemoryAlarm"));
        assert_eq!(reasons(&[Alarm::Memory, Alarm::Disk]), both("DiskAlarm"));
        assert_eq!(reasons(&[]), (None, "AsExpected".to_owned()));
    }

    #[test]
    fn the_remedy_names_the_setting_that_limits_memory() {
        let remedy = |memory: Value| {
            let spec = json!({"config": {"memory": memory}});
            let queue = MessageQueue::new("hello", serde_json::from_value(spec).unwrap());
            let input = StatusInput {
                alarms: [Alarm::Memory].into(),
                ..StatusInput::of(&queue)
            };
            let message = problem(&input).unwrap().message;
            message.rsplit_once("increase ").unwrap().1.to_owned()
        };
        assert_eq!(remedy(json!({})), "spec.resources.limits.memory");
        assert_eq!(
            remedy(json!({"highWatermark": 0.5})),
            "spec.resources.limits.memory"
        );
        assert_eq!(
            remedy(json!({"highWatermark": 67_108_864})),
            "spec.config.memory.highWatermark"
        );
    }
}
