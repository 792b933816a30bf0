//! Finds messages that have left a queue of the source without a mover.
//!
//! RabbitMQ does not report the transient messages that a restart deletes, nor those that a promoted mirror lacks. While the source
//! has no clients, the counts of its queues show them. Repetitions can hide a loss, so each number is a lower bound.

use std::collections::BTreeMap;

use anyhow::Result;
use tokio::time::{Instant, timeout_at};

use crate::limits::MIGRATION_TIMEOUT;
use crate::movers::{Job, Outcome, Side, count};
use crate::run::Run;
use crate::snapshot::Snapshot;
use crate::status::names;

/// The messages that the queues of the source should have.
///
/// It is not stored, because a stored number would include messages that moved just before a crash.
#[derive(Default)]
pub(crate) struct Ledger {
    /// The queues by virtual host and name.
    balances: BTreeMap<(String, String), Balance>,
    /// The source may have restarted since the last comparison.
    has_failed: bool,
}

#[derive(Default)]
struct Balance {
    messages: u64,
    /// The source may have restarted while the queue had messages.
    has_failed: bool,
    /// Some messages of the queue have their own time to live.
    has_expiration: bool,
    /// Clients may have taken messages.
    had_clients: bool,
}

impl Ledger {
    /// Records the ready messages of a job's queue.
    pub(crate) fn record_count(&mut self, job: &Job, source: &Snapshot) {
        if self.has_failed && can_count_lag(source, &job.vhost, &job.queue) {
            return;
        }
        if job.from == Side::Source && job.stream.is_none() && !job.is_set_aside() {
            let balance = self.balance(&job.vhost, &job.queue);
            balance.messages = balance.messages.max(job.messages);
        }
    }

    /// Records the messages that a mover has taken from the source, or returned to it.
    pub(crate) fn record_move(&mut self, job: &Job, outcome: &Outcome) {
        if job.stream.is_some() {
            return;
        }
        if job.from == Side::Source {
            let balance = self.balance(&job.vhost, &job.queue);
            balance.messages = balance.messages.saturating_sub(outcome.taken);
            balance.has_expiration |= outcome.has_expiration;
        }
        // After a refusal, some of the messages are in another queue.
        if job.to == Side::Source && outcome.refusal.is_none() {
            let balance = self.balance(&job.vhost, &job.destination);
            balance.messages += outcome.taken;
            balance.has_expiration |= outcome.has_expiration;
        }
    }

    /// Records an outage, or the failure of a pass or a mover. The source may have restarted during any timeout.
    pub(crate) fn record_failure(&mut self) {
        self.has_failed = true;
        for balance in self.balances.values_mut() {
            balance.has_failed |= balance.messages > 0;
        }
    }

    /// Records that clients have passed the lockout.
    pub(crate) fn record_clients(&mut self) {
        for balance in self.balances.values_mut() {
            balance.had_clients |= balance.messages > 0;
        }
    }

    /// Forgets a queue whose messages have left it for a known reason.
    pub(crate) fn forget(&mut self, vhost: &str, queue: &str) {
        self.balances.remove(&(vhost.to_owned(), queue.to_owned()));
    }

    fn balance(&mut self, vhost: &str, queue: &str) -> &mut Balance {
        self.balances
            .entry((vhost.to_owned(), queue.to_owned()))
            .or_default()
    }
}

impl Run<'_> {
    /// Reports the messages that have not arrived. Call it when all queues of the source are empty.
    pub(crate) async fn check_ledger_of_switch(&mut self) -> Result<()> {
        let source = self.snapshot().await?;
        for ((vhost, queue), missing) in std::mem::take(&mut self.memory.ledger).balances {
            self.report_missing(&source, &vhost, &queue, &missing);
        }
        Ok(())
    }

    /// Reports the messages that the source lacks. Call it before the source admits its clients.
    pub(crate) async fn check_ledger_of_undo(&mut self) -> Result<()> {
        let source = self.snapshot().await?;
        let brokers = self.brokers()?;
        let mut link = brokers.link(Side::Source, "");
        let until = Instant::now() + MIGRATION_TIMEOUT;
        let mut uncounted = Vec::new();
        for ((vhost, queue), mut balance) in std::mem::take(&mut self.memory.ledger).balances {
            if balance.messages == 0 {
                continue;
            }
            let request = async {
                link.lead_to(Side::Source, &vhost, "").await;
                count(link.client().await?, &queue).await
            };
            // Clients wait, so neither a broken queue nor many slow ones may keep them out.
            let Ok(Ok(count)) = timeout_at(until, request).await else {
                link.abandon();
                uncounted.push(format!("{queue} in {vhost}"));
                continue;
            };
            // A shovel of the source may consume the queue.
            if count.consumers > 0 || count.ready >= balance.messages {
                continue;
            }
            let can_lag = can_count_lag(&source, &vhost, &queue);
            if can_lag && balance.has_failed {
                uncounted.push(format!("{queue} in {vhost}"));
            } else if !can_lag || count.ready > 0 {
                balance.messages -= count.ready;
                self.report_missing(&source, &vhost, &queue, &balance);
            }
        }
        link.close().await;
        if !uncounted.is_empty() {
            self.state.warn(format!(
                "the undo could not verify that the queues {} have all messages at the source",
                names(uncounted)
            ));
        }
        Ok(())
    }

    fn report_missing(&mut self, source: &Snapshot, vhost: &str, queue: &str, missing: &Balance) {
        if missing.messages == 0 {
            return;
        }
        let has_ttl = source
            .topology
            .queue(vhost, queue)
            .is_some_and(|it| source.topology.settings(it).message_ttl.is_some());
        let fact = format!(
            "at least {} messages of '{queue} in {vhost}' have disappeared at the source",
            missing.messages
        );
        let explanation = if has_ttl || missing.has_expiration {
            Some("messages of this queue have a time to live, so they may have expired")
        } else if missing.had_clients {
            Some("clients have connected to the source, and may have consumed them")
        } else {
            None
        };
        match (missing.has_failed, explanation) {
            (true, None) => self.state.report_loss(format!(
                "{fact} after a failure; they are lost, unless they have expired or become dead letters"
            )),
            (true, Some(reason)) => self.state.warn(format!("{fact} after a failure; {reason}")),
            (false, None) => self.state.warn(format!(
                "{fact}; they have expired, or were purged or dropped for a limit"
            )),
            (false, Some(_)) => {}
        }
    }
}

/// Returns true for a quorum queue of RabbitMQ. After a restart, it briefly reports an earlier count, which can include messages
/// that have moved. RabbitMQ also reports 0 if the queue does not answer within 250 ms.
fn can_count_lag(source: &Snapshot, vhost: &str, queue: &str) -> bool {
    let queue = source.topology.queue(vhost, queue);
    !source.is_of_warren && queue.is_some_and(|it| it.queue_type() == "quorum")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::json;

    use super::super::backlog::Entry;
    use super::super::source::SourceQueue;
    use super::super::state::State;
    use super::*;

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
