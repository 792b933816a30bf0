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
pub(crate) const KNOWN_DIFFERENCES: [KnownDifference; 4] = [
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
            let prioritizes = |step: &Step| {
                matches!(
                    step.action,
                    Action::DeclareQueue {
                        arguments: Arguments::Priorities,
                        ..
                    }
                )
            };
            let expires = |step: &Step| {
                matches!(
                    step.action,
                    Action::Publish {
                        properties: Properties::ExpiresAtOnce,
                        ..
                    }
                )
            };
            let ready = |line: &str| {
                line.split_once(" ready")
                    .map(|(before, _)| before.to_owned())
            };
            let fewer = ready(warren)
                .zip(ready(rabbitmq))
                .is_some_and(|(warren, rabbitmq)| warren < rabbitmq);
            fewer && script.iter().any(prioritizes) && script.iter().any(expires)
        },
    },
    KnownDifference {
        reason: "a message, and the one that it pushed out of another queue, come to a third in any order; it is chance in \
                 RabbitMQ too",
        matches: |script, warren, rabbitmq| {
            let pushes_out =
                |step: &Step| step.action.arguments() == Arguments::DeadLettersOfShortQueue;
            let is_message =
                |line: &str| line.contains("BasicDeliver(") || line.contains("BasicGetOk(");
            let is_dead = |line: &str| line.contains("reason=\"maxlen\"");
            is_message(warren)
                && is_message(rabbitmq)
                && is_dead(warren) != is_dead(rabbitmq)
                && script.iter().any(pushes_out)
        },
    },
];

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
