//! The `cutover` step: lock clients out of the source, transfer the backlog, and admit the clients here.

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail};
use serde::Deserialize;
use warren_contract::migration::{Phase, QueueStatus, Step};
use warren_topology::Vhost;

use crate::backlog::{Backlog, Entry};
use crate::links::SEE_GUIDE;
use crate::movers::Side;
use crate::names::{label, list};
use crate::outage::Outage;
use crate::phase::{self, Findings};
use crate::report::delayed_exchange;
use crate::run::{Run, is_access_revoked};
use crate::snapshot::Snapshot;
use crate::source::{DELAYED_PREFIX, SourceQueue};

impl Run<'_> {
    /// Checks that the movers can connect and read every stream, before any client is locked out.
    pub(crate) async fn check_access(&mut self) -> Result<()> {
        self.state.cutover.is_trying_access = true;
        self.store().await?;
        if let Err(error) = self.try_access().await {
            // If this fails too, the next pass tries again.
            let _ = self.revoke_access().await;
            return Err(error);
        }
        self.state.cutover.is_trying_access = false;
        let with_messages = self.report.queues.iter().filter(|it| it.messages > Some(0));
        self.state.cutover.unmoved = with_messages
            .map(|it| (it.vhost.clone(), it.name.clone()))
            .collect();
        Ok(())
    }

    async fn try_access(&mut self) -> Result<()> {
        self.grant_access().await?;
        for vhost in &self.vhosts_at_source().await? {
            self.try_connection(vhost).await?;
        }
        // The maximum pause doesn't apply to streams, so an unreadable one would keep clients out for good.
        let mut streams = self.source.queues().await?;
        streams.retain(|it| it.kind == "stream" && self.state.copy.vhosts.contains(&it.vhost));
        let entries = streams.into_iter().map(|it| self.entry_at_source(it));
        let backlog = self.count_backlog(entries.collect()).await?;
        // Applications are still running, and may have deleted a stream in the meantime.
        let remaining = self.source.queues().await?;
        for Entry { job, failure, .. } in backlog.entries {
            let exists = |it: &SourceQueue| it.vhost == job.vhost && it.name == job.queue;
            if let Some(reason) = failure
                && remaining.iter().any(exists)
            {
                bail!(
                    "cannot read the stream {}: {reason}. It needs a running replica on the node that the AMQP URI points to; \
                     see `rabbitmq-streams add_replica`",
                    label(&job.vhost, &job.queue)
                );
            }
        }
        Ok(())
    }

    async fn try_connection(&self, vhost: &str) -> Result<()> {
        let brokers = self.brokers()?;
        let mut link = brokers.link(Side::Source, vhost);
        link.client()
            .await
            .context("cannot connect to the source. Check its AMQP URI and connection limits")?;
        link.close().await;
        Ok(())
    }

    /// The pass in the phase `Closing`: locks clients out of the source and copies its final definitions.
    pub(crate) async fn close_source(&mut self) -> Result<()> {
        self.source.check_is_other_broker(self.instance).await?;
        self.grant_access().await?;
        self.lock_out().await?;
        self.close_all_clients().await?;
        // Users aren't copied again, because the lockout has changed them.
        let snapshot = self.read_snapshot().await?;
        // Copying a missing virtual host would delete all its objects here.
        snapshot
            .check_has(&self.state.copy.vhosts)
            .context("clients are locked out until you abort the migration")?;
        self.copy_objects(&snapshot).await?;
        if snapshot.outage.is_some() {
            self.state.warn(
                "a node of the source failed during the lockout, so the latest changes to queues and bindings may be missing"
                    .to_owned(),
            );
        }
        let mut queues = snapshot.topology.queues();
        self.state.cutover.are_streams_copied = queues.all(|it| it.queue_type() != "stream");
        let found = Findings {
            is_source_closed: true,
            ..Findings::default()
        };
        self.state
            .enter(phase::after_pass(self.state.phase(), found));
        self.store().await
    }

    /// The pass in the phases `Moving`, `Draining` and `Drained`.
    pub(crate) async fn cutover_pass(&mut self) -> Result<()> {
        let result = self.transfer_backlog().await;
        let was_quiet = matches!(result, Ok(true));
        let was_empty = was_quiet && self.report.is_empty() && self.report.problem.is_none();
        // Advance even after an error, so that a failed source doesn't keep clients waiting.
        let found = Findings {
            is_quiet: self.memory.quiet.record(was_quiet),
            is_empty: self.memory.empty.record(was_empty),
            is_overdue: self.state.is_pause_over() && !was_quiet,
            has_partial_stream: !self.state.cutover.are_streams_copied,
            is_access_revoked: is_access_revoked(&result),
            ..Findings::default()
        };
        let next = phase::after_pass(self.state.phase(), found);
        if (self.state.phase(), next) == (Phase::Moving, Phase::Draining) {
            self.warn_about_overtaking();
        }
        self.state.enter(next);
        self.store().await?;
        result?;
        if found.is_empty {
            let snapshot = self.snapshot().await?;
            std::mem::take(&mut self.memory.ledger).report_missing(&snapshot, &mut self.state);
            self.store().await?;
            self.report.completed = Some(Step::Cutover);
        }
        Ok(())
    }

    /// Moves messages for a few seconds. Returns true if it found none that clients should wait for.
    async fn transfer_backlog(&mut self) -> Result<bool> {
        self.source.check_is_other_broker(self.instance).await?;
        // Repeat the lockout, because a restart of the source can reload its definitions.
        self.grant_access().await?;
        self.lock_out().await?;
        let clients = self.close_clients(&BTreeSet::new()).await?;
        if !clients.closed.is_empty() {
            self.report.problem = Some(clients.complaint());
        }
        self.report_outage().await?;
        let snapshot = self.snapshot().await?;
        let vhosts = self.vhosts_at_source().await?;
        self.warn_about_deleted_vhosts(&vhosts);
        // Counting wakes RabbitMQ's queues, which puts their dead letters at risk. Don't, unless we can move them.
        if let Some(vhost) = vhosts.first() {
            self.try_connection(vhost).await?;
        }
        // Count delayed messages first. One that becomes due in between is then counted twice rather than missed.
        let mut delayed = self.delayed_at_source(&snapshot).await?;
        let mut queues = self.source.queues().await?;
        self.report_new_vhosts(&queues);
        queues.retain(|it| self.state.copy.vhosts.contains(&it.vhost));
        self.handle_deleted_queues(&queues).await?;
        let mut entries = Vec::new();
        for mut queue in queues {
            // RabbitMQ's count lags by five seconds. Only consumers hold its messages, and we count those over AMQP.
            if !snapshot.is_of_warren {
                queue.messages_unacknowledged = None;
            }
            match (queue.name.strip_prefix(DELAYED_PREFIX), queue.messages) {
                (None, _) => entries.push(self.entry_at_source(queue)),
                (Some(exchange), Some(messages @ 1..)) => {
                    delayed.push(delayed_exchange(&queue.vhost, exchange, messages));
                }
                (Some(_), _) => {}
            }
        }
        let mut backlog = self.count_backlog(entries).await?;
        self.declare_missing(&mut backlog).await;
        self.move_backlog(&mut backlog, &snapshot).await?;
        self.record_unmoved(&backlog);
        self.state.cutover.are_streams_copied |= backlog.are_streams_copied();
        self.report.queues = backlog.statuses();
        self.report.queues.extend(delayed);
        Ok(self.check_consumers(&backlog, &clients.internal))
    }

    fn entry_at_source(&self, queue: SourceQueue) -> Entry {
        Entry::new(queue, Side::Source, Side::Here, &self.state)
    }

    /// Reports a failed node of the source. The other queues keep moving, but the cutover can't complete.
    async fn report_outage(&mut self) -> Result<()> {
        if let Some(outage) = Outage::find(&self.source, &self.state.copy.vhosts).await? {
            self.report.problem = Some(outage.to_string());
            self.memory.ledger.record_failure();
            self.state.warn(
                "a node or virtual host of the source was down. RabbitMQ may have lost some of its messages: transient ones, \
                 those missing from a mirror, or all of them if the node was forgotten. Not every such loss can be detected"
                    .to_owned(),
            );
        }
        Ok(())
    }

    /// Reports consumers that remain at the source, and returns whether the pass was quiet despite them.
    /// `linked`: the virtual hosts in which the source runs its own shovels or federation links.
    fn check_consumers(&mut self, backlog: &Backlog, linked: &BTreeSet<String>) -> bool {
        let consumed = backlog.entries.iter().filter(|it| it.consumers > 0);
        for vhost in linked {
            self.state.warn(format!(
                "shovels or federation links of the source stayed connected to virtual host '{vhost}' after the lockout. They \
                 receive nothing from this broker, and what they publish can miss its queues. Replace them now; {SEE_GUIDE}"
            ));
        }
        if !linked.is_empty() {
            // Messages that a shovel takes aren't lost.
            for Entry { job, .. } in consumed {
                self.memory.ledger.forget(&job.vhost, &job.queue);
            }
            return backlog.was_quiet(true);
        }
        let queues = list(consumed.map(|it| label(&it.job.vhost, &it.job.queue)));
        let is_only_obstacle = self.report.is_empty() && self.report.problem.is_none();
        if !queues.is_empty() && is_only_obstacle && self.state.phase() == Phase::Draining {
            self.report.problem = Some(format!(
                "the queues {queues} still have consumers at the source, such as shovels with the protocol 'local'. Stop them"
            ));
        }
        backlog.was_quiet(false)
    }

    /// Warns about the virtual hosts that either broker has deleted. `remaining`: those of the source.
    fn warn_about_deleted_vhosts(&mut self, remaining: &BTreeSet<String>) {
        let topology = self.topology();
        for vhost in self.state.copy.vhosts.clone() {
            if topology.vhost(&vhost).is_none() {
                self.state.warn(format!(
                    "virtual host '{vhost}' was deleted in this broker, along with the messages that had moved"
                ));
            } else if !remaining.contains(&vhost) {
                self.state.warn(format!(
                    "the source has deleted virtual host '{vhost}'. This broker keeps its copy and the messages that had moved"
                ));
            }
        }
    }

    /// Reports virtual hosts that the source has gained since the cutover of a whole broker began.
    fn report_new_vhosts(&mut self, queues: &[SourceQueue]) {
        if !self.state.address.vhosts.is_empty() {
            return;
        }
        for queue in queues {
            if self.state.copy.vhosts.contains(&queue.vhost) {
                continue;
            }
            let fact = format!(
                "virtual host '{}' is new at the source and isn't part of this migration",
                queue.vhost
            );
            if queue.messages > Some(0) {
                self.report.problem = Some(format!("{fact}. Consume or move its messages"));
            }
            self.state
                .warn(format!("{fact}. Migrate it before you remove the source"));
        }
    }

    /// Deals with the queues that have disappeared from the source. `remaining`: those that it still has.
    async fn handle_deleted_queues(&mut self, remaining: &[SourceQueue]) -> Result<()> {
        let remaining: BTreeSet<_> = remaining.iter().map(|it| (&*it.vhost, &*it.name)).collect();
        let topology = self.topology();
        let unmoved = &mut self.state.cutover.unmoved;
        let (mut expected, mut lost) = (Vec::new(), Vec::new());
        for (vhost, name) in unmoved.extract_if(.., |it| !remaining.contains(&(&it.0, &it.1))) {
            self.memory.ledger.forget(&vhost, &name);
            // An auto-delete queue goes with its consumers, as in any restart.
            match topology.queue(&vhost, &name) {
                Some(queue) if !queue.auto_delete => lost.push(label(&vhost, &name)),
                _ => expected.push(label(&vhost, &name)),
            }
        }
        let describe = |queues| {
            let queues = list(queues);
            format!("the source has deleted the queues {queues} with their messages")
        };
        if !expected.is_empty() {
            self.state.warn(describe(expected));
        }
        if !lost.is_empty() {
            self.state.report_loss(describe(lost));
        }
        if self.state.phase().has_admitted_clients() {
            return Ok(());
        }
        // The copy of such an auto-delete queue would never get a consumer, and its bindings would fill it forever.
        let messages = self.message_counts(&topology).await;
        for queue in self.own_queues(&topology) {
            if queue.auto_delete
                && !remaining.contains(&(&queue.vhost, &queue.name))
                && !messages.contains_key(&queue.id)
            {
                self.delete_queue(queue).await?;
            }
        }
        Ok(())
    }

    /// Records which queues would lose messages if the source deleted them, and reports streams that it has emptied.
    fn record_unmoved(&mut self, backlog: &Backlog) {
        let before = std::mem::take(&mut self.state.cutover.unmoved);
        for entry in &backlog.entries {
            let job = &entry.job;
            let queue = (job.vhost.clone(), job.queue.clone());
            let has_shrunk =
                entry.failure.is_none() && job.stream.is_some_and(|it| it.has_shrunk());
            if has_shrunk && before.contains(&queue) {
                self.state.report_loss(format!(
                    "the source no longer has the rest of the stream {}",
                    label(&job.vhost, &job.queue)
                ));
            }
            // A queue that has already moved stays empty when its node fails.
            let was_empty = self.state.cutover.is_counted && !before.contains(&queue);
            if entry.is_incomplete() && (entry.had_messages || !was_empty) {
                self.state.cutover.unmoved.insert(queue);
            }
        }
        self.state.cutover.is_counted = true;
    }

    /// Declares the queues that have messages at the source but don't exist here.
    async fn declare_missing(&mut self, backlog: &mut Backlog) {
        let topology = self.topology();
        let mut missing: Vec<&mut Entry> = backlog.entries.iter_mut().collect();
        missing.retain(|it| {
            it.is_due() && topology.queue(&it.job.vhost, &it.job.destination).is_none()
        });
        if missing.is_empty() {
            return;
        }
        let names = missing
            .iter()
            .map(|it| (it.job.vhost.clone(), it.job.destination.clone()))
            .collect();
        let result = match self.read_snapshot().await {
            Ok(snapshot) => self.copy_queues(&snapshot, &names).await,
            Err(error) => Err(error),
        };
        if let Err(error) = result {
            for entry in missing {
                entry.failure = Some(format!("{error:#}"));
            }
        }
    }

    /// Returns the exchanges of RabbitMQ's delayed-message plugin that hold messages.
    async fn delayed_at_source(&self, snapshot: &Snapshot) -> Result<Vec<QueueStatus>> {
        #[derive(Deserialize)]
        struct Exchange {
            vhost: String,
            name: String,
            messages_delayed: Option<u64>,
        }
        let mut statuses = Vec::new();
        let vhosts = snapshot.topology.vhosts();
        if !vhosts.flat_map(Vhost::exchanges).any(|it| it.delayed) {
            return Ok(statuses);
        }
        let path = "/api/exchanges?columns=vhost,name,messages_delayed";
        for exchange in self.source.list::<Exchange>(path).await? {
            if let Some(messages @ 1..) = exchange.messages_delayed
                && self.state.copy.vhosts.contains(&exchange.vhost)
            {
                statuses.push(delayed_exchange(&exchange.vhost, &exchange.name, messages));
            }
        }
        Ok(statuses)
    }
}
