//! Intended differences from RabbitMQ, with reasons.

use crate::script::{Action, Arguments, Properties, Step};

/// An intended difference.
pub(crate) struct KnownDifference {
    /// Reason of the difference.
    pub(crate) reason: &'static str,
    /// Returns whether this difference explains two lines of a script, first Warren's, then
    /// RabbitMQ's.
    pub(crate) matches: fn(&[Step], &str, &str) -> bool,
}

/// All intended differences.
pub(crate) const KNOWN_DIFFERENCES: [KnownDifference; 7] = [
    KnownDifference {
        reason: "Warren delivers a dead letter without the redelivered flag; RabbitMQ keeps the flag from the first queue",
        matches: |_, warren, rabbitmq| {
            warren.contains("x-death=")
                && rabbitmq.replace("redelivered: true", "redelivered: false") == *warren
        },
    },
    KnownDifference {
        reason: "the keys of BCC are forgotten when a message has been routed; RabbitMQ takes them out of the routing keys of \
                 x-death then, and with them one that is the same",
        matches: |_, warren, rabbitmq| {
            let sorted = |line: &str| {
                let mut words: Vec<_> = line
                    .split([',', '[', ']'])
                    .map(|word| word.trim().to_owned())
                    .collect();
                words.sort_unstable();
                words
            };
            warren.contains("routing-keys=[") && sorted(warren) == sorted(rabbitmq)
        },
    },
    KnownDifference {
        reason: "each priority expires at its own head; in RabbitMQ what is over stays while something is before it",
        matches: |script, warren, rabbitmq| {
            let expires = |step: &Step| {
                matches!(
                    step.action,
                    Action::Publish {
                        properties: Properties::ExpiresAtOnce,
                        ..
                    }
                )
            };
            has_more_ready(rabbitmq, warren)
                && uses(script, Arguments::Priorities)
                && script.iter().any(expires)
        },
    },
    KnownDifference {
        reason: "a message, and the one that it pushed out of another queue, come to a third in any order; it is chance in \
                 RabbitMQ too",
        matches: |script, warren, rabbitmq| {
            let is_dead = |line: &str| line.contains("reason=\"maxlen\"");
            is_message(warren)
                && is_message(rabbitmq)
                && is_dead(warren) != is_dead(rabbitmq)
                && uses(script, Arguments::DeadLettersOfShortQueue)
        },
    },
    KnownDifference {
        reason: "a queue that rejects publishes keeps a backlog above a later limit; RabbitMQ's classic queues drop it",
        matches: |script, warren, rabbitmq| {
            let sets_policy = |step: &Step| matches!(step.action, Action::SetPolicy { .. });
            script.last().is_some_and(sets_policy)
                && uses(script, Arguments::MaxLengthReject)
                && has_more_ready(warren, rabbitmq)
        },
    },
    KnownDifference {
        reason: "behind a backlog, a message with a TTL of 0 stays until it is the head; RabbitMQ's classic queues drop it at once",
        matches: |script, warren, rabbitmq| {
            has_policy(script, &[Arguments::ExpiresAtOnce]) && has_more_ready(warren, rabbitmq)
        },
    },
    KnownDifference {
        reason: "a length limit drops messages of the lowest priority; RabbitMQ drops those of the highest",
        matches: |script, warren, rabbitmq| {
            let limits = [
                Arguments::MaxLength,
                Arguments::MaxLengthBytes,
                Arguments::DeadLettersOfShortQueue,
            ];
            uses(script, Arguments::Priorities)
                && has_policy(script, &limits)
                && is_message(warren)
                && is_message(rabbitmq)
                && warren.contains("priority") != rabbitmq.contains("priority")
        },
    },
];

/// Returns whether a declaration or a policy of the script has these arguments.
fn uses(script: &[Step], arguments: Arguments) -> bool {
    script
        .iter()
        .any(|step| step.action.arguments() == arguments)
}

/// Returns whether the script sets a policy with one of these definitions.
fn has_policy(script: &[Step], definitions: &[Arguments]) -> bool {
    script.iter().any(|step| match step.action {
        Action::SetPolicy { definition, .. } => definitions.contains(&definition),
        _ => false,
    })
}

fn is_message(line: &str) -> bool {
    line.contains("BasicDeliver(") || line.contains("BasicGetOk(")
}

/// Returns whether both lines describe a queue, and the first one has more ready messages.
fn has_more_ready(first: &str, second: &str) -> bool {
    let ready = |line: &str| {
        let (before, _) = line.split_once(" ready")?;
        before.rsplit(' ').next()?.parse::<u32>().ok()
    };
    matches!((ready(first), ready(second)), (Some(first), Some(second)) if first > second)
}

/// Returns the reason of the first difference, if it is known.
pub(crate) fn reason(
    script: &[Step],
    warren: &[String],
    rabbitmq: &[String],
) -> Option<&'static str> {
    let pairs = (0..warren.len().max(rabbitmq.len())).map(|line| {
        let at = |seen: &[String]| seen.get(line).cloned().unwrap_or_default();
        (at(warren), at(rabbitmq))
    });
    let (warren, rabbitmq) = pairs
        .into_iter()
        .find(|(warren, rabbitmq)| warren != rabbitmq)?;
    KNOWN_DIFFERENCES
        .iter()
        .find(|known| (known.matches)(script, &warren, &rabbitmq))
        .map(|known| known.reason)
}
