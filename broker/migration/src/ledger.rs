//! Detects messages that vanish from the source's queues during a cutover.
//!
//! RabbitMQ reports neither the transient messages that a restart deletes nor those that a promoted mirror lacks. But once the
//! clients are locked out, only movers should take messages, so comparing counts reveals such losses. Duplicates can mask a loss,
//! which makes every number a lower bound.

use std::collections::BTreeMap;

use crate::movers::{Job, Outcome, Side};
use crate::names::label;
use crate::snapshot::Snapshot;
use crate::state::State;

/// The messages that the source's queues should still contain.
///
/// It isn't stored, because a stored count would include messages that moved just before a crash.
#[derive(Default)]
pub(crate) struct Ledger {
    /// By virtual host and queue name.
    balances: BTreeMap<(String, String), Balance>,
    /// The source may have restarted since the last comparison.
    has_failed: bool,
}

#[derive(Default)]
struct Balance {
    messages: u64,
    /// The source may have restarted while the queue had messages.
    has_failed: bool,
    /// Some of the messages have a per-message TTL.
    has_expiration: bool,
    /// Clients got past the lockout, and may have consumed messages.
    had_clients: bool,
}

impl Ledger {
    /// Records the ready messages of a job's queue.
    pub(crate) fn record_count(&mut self, job: &Job, source: &Snapshot) {
        if self.has_failed && can_count_lag(source, &job.vhost, &job.queue) {
            return;
        }
        if job.from == Side::Source && job.stream.is_none() && !job.is_quarantine() {
            let balance = self.balance(&job.vhost, &job.queue);
            balance.messages = balance.messages.max(job.messages);
        }
    }

    /// Records the messages that a mover has taken from the source.
    pub(crate) fn record_move(&mut self, job: &Job, outcome: &Outcome) {
        if job.from == Side::Source && job.stream.is_none() {
            let balance = self.balance(&job.vhost, &job.queue);
            balance.messages = balance.messages.saturating_sub(outcome.taken);
            balance.has_expiration |= outcome.has_expiration;
        }
    }

    /// Records an outage, or a failed pass or mover. Any timeout can hide a restart of the source.
    pub(crate) fn record_failure(&mut self) {
        self.has_failed = true;
        for balance in self.balances.values_mut() {
            balance.has_failed |= balance.messages > 0;
        }
    }

    /// Records that clients got past the lockout.
    pub(crate) fn record_clients(&mut self) {
        for balance in self.balances.values_mut() {
            balance.had_clients |= balance.messages > 0;
        }
    }

    /// Forgets a queue whose messages left it for a known reason.
    pub(crate) fn forget(&mut self, vhost: &str, queue: &str) {
        self.balances.remove(&(vhost.to_owned(), queue.to_owned()));
    }

    /// Reports the messages that never arrived. Call it once the source is empty.
    pub(crate) fn report_missing(self, source: &Snapshot, state: &mut State) {
        for ((vhost, queue), missing) in self.balances {
            if missing.messages == 0 {
                continue;
            }
            let has_ttl = source
                .topology
                .queue(&vhost, &queue)
                .is_some_and(|it| source.topology.settings(it).message_ttl.is_some());
            let fact = format!(
                "at least {} messages of {} disappeared at the source",
                missing.messages,
                label(&vhost, &queue)
            );
            let explanation = if has_ttl || missing.has_expiration {
                Some("They had a TTL, so they may have expired")
            } else if missing.had_clients {
                Some("Clients got past the lockout and may have consumed them")
            } else {
                None
            };
            match (missing.has_failed, explanation) {
                (true, None) => state.report_loss(format!("{fact} after a failure")),
                (true, Some(reason)) => state.warn(format!("{fact} after a failure. {reason}")),
                (false, None) => state.warn(format!(
                    "{fact}. They expired, were purged, or were dropped at a limit"
                )),
                (false, Some(_)) => {}
            }
        }
    }

    fn balance(&mut self, vhost: &str, queue: &str) -> &mut Balance {
        self.balances
            .entry((vhost.to_owned(), queue.to_owned()))
            .or_default()
    }
}

/// Returns true for a quorum queue in RabbitMQ. Just after a restart, it reports an older count that includes moved messages.
fn can_count_lag(source: &Snapshot, vhost: &str, queue: &str) -> bool {
    let queue = source.topology.queue(vhost, queue);
    !source.is_of_warren && queue.is_some_and(|it| it.queue_type() == "quorum")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::json;

    use super::*;
    use crate::backlog::Entry;
    use crate::source::SourceQueue;
    use crate::state::State;

    /// Counts 100 messages, moves some, and counts 100 again after a failure. Returns the messages that have to remain.
    fn expected_after_failure(kind: &str, taken: u64) -> u64 {
        let export = json!({
            "vhosts": [{"name": "/"}],
            "queues": [{"vhost": "/", "name": "jobs", "durable": true, "auto_delete": false, "arguments": {"x-queue-type": kind}}],
        });
        let source = Snapshot::of_export(export, &BTreeSet::new()).unwrap();
        let queue = SourceQueue::of(source.topology.queue("/", "jobs").unwrap());
        let mut job = Entry::new(queue, Side::Source, Side::Here, &State::default()).job;
        job.messages = 100;
        let mut ledger = Ledger::default();
        ledger.record_count(&job, &source);
        ledger.record_move(
            &job,
            &Outcome {
                taken,
                ..Outcome::default()
            },
        );
        ledger.record_failure();
        ledger.record_count(&job, &source);
        ledger.balance("/", "jobs").messages
    }

    #[test]
    fn restarted_quorum_queue_has_to_deliver_only_the_rest_of_its_earlier_count() {
        assert_eq!(expected_after_failure("quorum", 100), 0);
        assert_eq!(expected_after_failure("quorum", 70), 30);
    }

    #[test]
    fn restarted_classic_queue_has_to_deliver_its_new_count() {
        assert_eq!(expected_after_failure("classic", 70), 100);
    }
}
