//! The `abort` step: return whatever has moved, and reopen the source.
//!
//! This broker has never served clients, so the source's definitions are still current and only messages go back.

use anyhow::{Result, bail};
use warren_contract::migration::Phase;

use crate::backlog::{Backlog, Entry};
use crate::difference::is_same_queue;
use crate::lockout::CleanUp;
use crate::movers::Side;
use crate::names::{label, list};
use crate::phase::{self, Findings};
use crate::report::delayed_exchange;
use crate::run::Run;
use crate::snapshot::Snapshot;
use crate::source::{SourceQueue, path};

impl Run<'_> {
    /// Ends a migration that is only prepared. This works without the source.
    pub(crate) async fn abort_before_cutover(&mut self, next: Phase) -> Result<()> {
        if let Ok(permissions) = self.source.permissions().await
            && let Some(reason) = self.forgotten_lockout(&permissions)
        {
            bail!(reason);
        }
        self.state.warnings.clear();
        self.leave_source(next, CleanUp::Keep).await
    }

    /// The pass in the phases `Returning` and `Reopening`.
    pub(crate) async fn abort_pass(&mut self) -> Result<()> {
        self.source.check_is_other_broker(self.instance).await?;
        if self.state.phase() == Phase::Reopening {
            self.end_lockout().await?;
        }
        let result = self.return_backlog().await;
        let was_quiet = result.as_ref().is_ok_and(|it| it.was_quiet(false));
        let was_empty = was_quiet && self.report.is_empty();
        let found = Findings {
            is_quiet: self.memory.quiet.record(was_quiet),
            is_empty: self.memory.empty.record(was_empty),
            is_overdue: self.state.is_pause_over() && !was_quiet,
            ..Findings::default()
        };
        let next = phase::after_pass(self.state.phase(), found);
        if next == Phase::Aborted {
            return self.leave_source(next, CleanUp::Keep).await;
        }
        let reopens = next != self.state.phase();
        if reopens && !found.is_quiet {
            self.warn_about_overtaking();
        }
        self.state.enter(next);
        self.store().await?;
        if reopens {
            self.end_lockout().await?;
        }
        result.map(drop)
    }

    /// Moves messages back for a few seconds.
    async fn return_backlog(&mut self) -> Result<Backlog> {
        self.grant_access().await?;
        self.close_stale_movers().await?;
        self.warn_about_split_queues();
        let topology = self.topology();
        let messages = self.message_counts(&topology).await;
        let mut entries = self.quarantines_at_source().await?;
        let mut delayed = Vec::new();
        for queue in self.own_queues(&topology) {
            let messages = messages.get(&queue.id).map(|it| it.total());
            if let Some(exchange) = queue.delayed_exchange() {
                delayed.extend(messages.map(|it| delayed_exchange(&queue.vhost, exchange, it)));
                continue;
            }
            // Streams are read too. The movers skip what came from the source, but dead letters can have arrived in between.
            let listed = SourceQueue {
                messages,
                ..SourceQueue::of(queue)
            };
            entries.push(Entry::new(listed, Side::Here, Side::Source, &self.state));
        }
        let mut backlog = self.count_backlog(entries).await?;
        if backlog.entries.iter().any(Entry::is_due) {
            let snapshot = self.read_snapshot().await?;
            self.check_destinations(&mut backlog, &snapshot);
            self.move_backlog(&mut backlog, &snapshot).await?;
        }
        self.report.queues = backlog.statuses();
        self.report.queues.extend(delayed);
        Ok(backlog)
    }

    fn warn_about_split_queues(&mut self) {
        let unmoved = std::mem::take(&mut self.state.cutover.unmoved);
        if !unmoved.is_empty() && self.state.cutover.is_counted {
            let queues = list(unmoved.iter().map(|(vhost, name)| label(vhost, name)));
            self.state.warn(format!(
                "the queues {queues} hadn't moved completely, so any returned messages go behind those that stayed at the source"
            ));
        }
    }

    /// Returns the source's quarantine queues, whose messages go back into their original queues there.
    async fn quarantines_at_source(&mut self) -> Result<Vec<Entry>> {
        let prefix = self.state.quarantine_prefix();
        if !self.source.has_queue_with_prefix(&prefix).await? {
            return Ok(Vec::new());
        }
        let mut queues = self.source.queues().await?;
        queues.retain(|it| self.state.copy.vhosts.contains(&it.vhost));
        let mut entries = Vec::new();
        for queue in &queues {
            let Some(name) = queue.name.strip_prefix(&prefix) else {
                continue;
            };
            let is_original = |it: &&SourceQueue| it.vhost == queue.vhost && it.name == name;
            let original = queues.iter().find(is_original);
            if original.is_some_and(|it| it.kind == "stream") {
                // The stream still has these messages.
                let path = path("queues", &[&queue.vhost, &queue.name]);
                self.source.delete(&path).await?;
            } else {
                let queue = queue.clone();
                entries.push(Entry::new(queue, Side::Source, Side::Source, &self.state));
            }
        }
        Ok(entries)
    }

    /// Holds back the messages whose queue the source has lost or redeclared. Other arguments could make it drop them.
    fn check_destinations(&self, backlog: &mut Backlog, source: &Snapshot) {
        let topology = self.topology();
        for entry in backlog.entries.iter_mut().filter(|it| it.is_due()) {
            let (vhost, name) = (&entry.job.vhost, &entry.job.destination);
            let Some(ours) = topology.queue(vhost, name) else {
                continue;
            };
            let theirs = source.topology.queue(vhost, name);
            if !theirs.is_some_and(|theirs| is_same_queue(ours, theirs)) {
                entry.failure = Some(
                    "the source no longer has this queue with the same arguments. Declare it there again, or delete it in this \
                     broker to give up its messages"
                        .to_owned(),
                );
            }
        }
    }
}
