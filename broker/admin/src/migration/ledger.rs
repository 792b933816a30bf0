//! Finds messages that have left a queue of the source without a mover.
//!
//! RabbitMQ does not report the transient messages that a restart deletes, nor those that a promoted mirror lacks. While the source
//! has no clients, the counts of its queues show them. Repetitions can hide a loss, so each number is a lower bound.

use std::collections::BTreeMap;

use anyhow::Result;

use super::movers::{Job, Outcome, Side, count};
use super::run::Run;
use super::snapshot::Snapshot;

/// The messages that the queues of the source should have, by virtual host and name.
///
/// It is not stored, because a stored number would include messages that moved just before a crash.
#[derive(Default)]
pub(super) struct Ledger(BTreeMap<(String, String), Balance>);

#[derive(Default)]
struct Balance {
    messages: u64,
    /// The source may have restarted while the queue had messages.
    has_failed: bool,
    /// Some messages of the queue have their own time to live.
    has_expiration: bool,
}

impl Ledger {
    /// Records the ready messages of a job's queue.
    pub(super) fn record_count(&mut self, job: &Job) {
        if job.from == Side::Source && job.stream.is_none() && !job.is_set_aside() {
            let balance = self.balance(&job.vhost, &job.queue);
            balance.messages = balance.messages.max(job.messages);
        }
    }

    /// Records the messages that a mover has taken from the source, or returned to it.
    pub(super) fn record_move(&mut self, job: &Job, outcome: &Outcome) {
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

    /// Records an outage, or the failure of a pass or a mover. A whole restart of the source fits into one timeout.
    pub(super) fn record_failure(&mut self) {
        for balance in self.0.values_mut() {
            balance.has_failed |= balance.messages > 0;
        }
    }

    /// Forgets a queue whose messages have left it for a known reason.
    pub(super) fn forget(&mut self, vhost: &str, queue: &str) {
        self.0.remove(&(vhost.to_owned(), queue.to_owned()));
    }

    fn balance(&mut self, vhost: &str, queue: &str) -> &mut Balance {
        self.0
            .entry((vhost.to_owned(), queue.to_owned()))
            .or_default()
    }
}

impl Run<'_> {
    /// Reports the messages that have not arrived. Call it when all queues of the source are empty.
    pub(super) async fn check_ledger_of_switch(&mut self) -> Result<()> {
        let source = self.snapshot().await?;
        for ((vhost, queue), missing) in std::mem::take(&mut self.memory.ledger).0 {
            self.report_missing(&source, &vhost, &queue, &missing);
        }
        Ok(())
    }

    /// Reports the messages that the source lacks. Call it before the source admits its clients.
    pub(super) async fn check_ledger_of_undo(&mut self) -> Result<()> {
        let source = self.snapshot().await?;
        let brokers = self.brokers()?;
        let mut link = brokers.link(Side::Source, "");
        for ((vhost, queue), mut balance) in std::mem::take(&mut self.memory.ledger).0 {
            if balance.messages == 0 {
                continue;
            }
            link.lead_to(Side::Source, &vhost, "").await;
            let count = count(link.client().await?, &queue).await?;
            // A shovel of the source may consume the queue.
            if count.consumers == 0 {
                balance.messages = balance.messages.saturating_sub(count.ready);
                self.report_missing(&source, &vhost, &queue, &balance);
            }
        }
        link.close().await;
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
        match (missing.has_failed, has_ttl || missing.has_expiration) {
            (true, false) => self.state.report_loss(format!(
                "{fact} after a failure; they are lost, unless they have expired or become dead letters"
            )),
            (true, true) => self.state.warn(format!(
                "{fact} after a failure; messages of this queue have a time to live, so they may have expired"
            )),
            (false, false) => self.state.warn(format!(
                "{fact}; they have expired, or were purged or dropped for a limit"
            )),
            // Each retry queue does that.
            (false, true) => {}
        }
    }
}
