//! The step `switch`: the source loses its clients, the backlog moves, and this broker admits the clients.

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail};
use serde::Deserialize;
use warren_core::queue::DeleteConditions;
use warren_core::topology::Vhost;

use crate::backlog::{Backlog, Entry};
use crate::links::SEE_GUIDE;
use crate::movers::{Side, count, last_message};
use crate::run::Run;
use crate::snapshot::Snapshot;
use crate::source::{DELAYED_PREFIX, SourceQueue};
use crate::state::{Phase, Step};
use crate::status::{QueueStatus, names};

impl Run<'_> {
    pub(crate) async fn switch(&mut self) -> Result<()> {
        self.state.switch.is_restored = false;
        match self.state.phase {
            Phase::Prepared | Phase::Undone => {
                self.prepare().await?;
                self.state.is_trying_movers = true;
                self.store().await?;
                if let Err(error) = self.try_switch().await {
                    // The first error is the cause.
                    let _ = self.remove_movers().await;
                    return Err(error);
                }
                let with_messages = self.report.queues.iter().filter(|it| it.messages > Some(0));
                self.state.switch.unmoved = with_messages
                    .map(|it| (it.vhost.clone(), it.name.clone()))
                    .collect();
                self.state.is_trying_movers = false;
                self.state.begin_pause(Phase::Closing);
            }
            Phase::Reopening if self.state.does_source_serve() => {
                bail!("messages still return to the source; wait until the undo is complete")
            }
            // The source still refuses its clients.
            Phase::Returning | Phase::Reopening => {
                if !self.state.switch.unmoved.is_empty() {
                    let queues = self.state.switch.unmoved_names();
                    self.state.warn(format!(
                        "the undo was abandoned; in the queues {queues}, messages that had returned may go behind those that stayed here"
                    ));
                }
                self.state.begin_pause(Phase::Moving);
            }
            Phase::Closing
            | Phase::Moving
            | Phase::Draining
            | Phase::Switched
            | Phase::Finished => {}
        }
        self.store().await
    }

    /// Checks that the movers can connect, and read each stream. Clients would wait for a stream without a time limit.
    async fn try_switch(&mut self) -> Result<()> {
        self.try_movers().await?;
        let mut streams = self.source.queues().await?;
        streams.retain(|it| it.kind == "stream" && self.state.vhosts.contains(&it.vhost));
        let entries = streams
            .into_iter()
            .map(|it| Entry::new(it, Side::Source, Side::Here, &self.state))
            .collect();
        let backlog = self.count_backlog(entries).await?;
        // The applications still run, and may have deleted a stream meanwhile.
        let remaining = self.source.queues().await?;
        for Entry { job, failure, .. } in backlog.entries {
            if let Some(reason) = failure
                && remaining
                    .iter()
                    .any(|it| it.vhost == job.vhost && it.name == job.queue)
            {
                bail!(
                    "the movers cannot read the stream '{}' in virtual host '{}': {reason}. It needs a running replica on the node of \
                     the AMQP URI; see `rabbitmq-streams add_replica`",
                    job.queue,
                    job.vhost
                );
            }
        }
        Ok(())
    }

    /// Checks that the movers can connect, before any client loses its broker.
    pub(crate) async fn try_movers(&self) -> Result<()> {
        self.source.check_is_other_broker(self.instance).await?;
        self.admit_movers().await?;
        for vhost in &self.vhosts_at_source().await? {
            self.try_link(vhost).await?;
        }
        Ok(())
    }

    async fn try_link(&self, vhost: &str) -> Result<()> {
        let brokers = self.brokers()?;
        let mut link = brokers.link(Side::Source, vhost);
        link.client().await.context(
            "the movers cannot connect to the source; check its AMQP URI and its connection limits",
        )?;
        link.close().await;
        Ok(())
    }

    /// Locks the clients out of the source, and copies its final definitions.
    pub(crate) async fn close_source(&mut self) -> Result<()> {
        self.source.check_is_other_broker(self.instance).await?;
        self.readmit_movers().await?;
        self.lock_out().await?;
        self.close_all_clients().await?;
        // The users were copied before the lockout changed them.
        let snapshot = self.read_snapshot().await?;
        // The copy of a missing virtual host would lose all its objects.
        snapshot
            .check_has(&self.state.vhosts)
            .context("clients wait until you undo the switch")?;
        self.copy_objects(&snapshot).await?;
        if snapshot.outage.is_some() {
            self.state.warn("a node of the source failed while its clients were closed, so their last changes of queues and bindings may be missing".to_owned());
        }
        self.state.switch.are_streams_copied = snapshot
            .topology
            .queues()
            .all(|it| it.queue_type() != "stream");
        self.state.phase = Phase::Moving;
        self.store().await
    }

    pub(crate) async fn switch_pass(&mut self) -> Result<()> {
        self.report.undo_blocker = self.check_teams_can_return().err().map(|it| it.to_string());
        let result = self.move_to_this_broker().await;
        let is_quiet = self.memory.quiet.record(matches!(result, Ok(true)));
        // Clients get their broker in time even if the source has failed.
        let is_outdated = self.state.switch.is_restored && self.report.lockout_ended;
        let is_late = self.state.is_pause_over()
            && !is_outdated
            && self.state.switch.are_streams_copied
            && !matches!(result, Ok(true));
        if self.state.phase == Phase::Moving && (is_quiet || is_late) {
            if !is_quiet {
                self.give_up_order();
            }
            self.state.phase = Phase::Draining;
            self.state.switch.has_served = true;
        }
        if is_quiet {
            self.state.phase = Phase::Switched;
        }
        self.store().await?;
        let is_empty = result? && self.report.is_empty() && self.report.problem.is_none();
        if self.memory.empty.record(is_empty) && is_quiet {
            self.check_ledger_of_switch().await?;
            self.store().await?;
            self.report.completed = Some(Step::Switch);
        }
        Ok(())
    }

    /// Moves messages for a few seconds. Returns true if there were none that clients wait for.
    async fn move_to_this_broker(&mut self) -> Result<bool> {
        self.source.check_is_other_broker(self.instance).await?;
        self.readmit_movers().await?;
        self.lock_out().await?;
        let clients = self.close_clients(&BTreeSet::new()).await?;
        if !clients.closed.is_empty() {
            self.report.problem = Some(clients.complaint());
        }
        // The other queues move meanwhile, but the switch is not complete.
        if let Some(outage) = self.find_outage().await? {
            self.report.problem = Some(outage.to_string());
        }
        let snapshot = self.snapshot().await?;
        let vhosts = self.vhosts_at_source().await?;
        self.report_deleted_vhosts(&vhosts);
        // Without movers, the count below would only put dead letters at risk.
        if let Some(vhost) = vhosts.first() {
            self.try_link(vhost).await?;
        }
        // A message that becomes due between the two counts is then part of both.
        let mut delayed = self.delayed_at_source(&snapshot).await?;
        let mut queues = self.source.queues().await?;
        self.report_new_vhosts(&queues);
        queues.retain(|it| self.state.vhosts.contains(&it.vhost));
        let existing: BTreeSet<(&str, &str)> =
            queues.iter().map(|it| (&*it.vhost, &*it.name)).collect();
        self.report_vanished_queues(|vhost, name| existing.contains(&(vhost, name)));
        if !self.state.switch.has_served {
            self.delete_ended_queues(&existing).await?;
        }
        let mut entries = self.set_aside_here().await;
        for mut queue in queues {
            // RabbitMQ's number would keep the clients waiting for five more seconds, and only its consumers hold messages.
            if !snapshot.is_of_warren {
                queue.messages_unacknowledged = None;
            }
            match (queue.name.strip_prefix(DELAYED_PREFIX), queue.messages) {
                (None, _) => entries.push(Entry::new(queue, Side::Source, Side::Here, &self.state)),
                (Some(exchange), Some(messages @ 1..)) => delayed.push(
                    QueueStatus::of_delayed_exchange(&queue.vhost, exchange, messages),
                ),
                (Some(_), _) => {}
            }
        }
        let mut backlog = self.count_backlog(entries).await?;
        self.declare_missing(&mut backlog).await;
        self.move_backlog(&mut backlog, &snapshot).await?;
        for entry in &backlog.entries {
            // Shovels of the source take messages, too.
            if !clients.internal.is_empty() && entry.consumers > 0 {
                self.memory
                    .ledger
                    .forget(&entry.job.vhost, &entry.job.queue);
            }
        }
        self.record_streams(&backlog).await?;
        self.report_emptied_streams(&backlog);
        self.record_unmoved(&backlog);
        self.state.switch.are_streams_copied |= backlog.are_streams_copied();
        for vhost in &clients.internal {
            self.state.warn(format!(
                "shovels or federation links of the source were connected to virtual host '{vhost}' after the lockout. They get no \
                 message from this broker, and messages that they publish can miss its queues; replace them now, {SEE_GUIDE}"
            ));
        }
        self.report.queues = backlog.statuses();
        self.report.queues.extend(delayed);
        let was_quiet = backlog.was_quiet(!clients.internal.is_empty());
        if !was_quiet && self.state.phase == Phase::Draining && self.report.is_empty() {
            self.report_consumers(&backlog);
        }
        Ok(was_quiet)
    }

    /// Reports the consumers that keep a switch from completing, because they could still return messages.
    fn report_consumers(&mut self, backlog: &Backlog) {
        let queues: Vec<_> = backlog
            .entries
            .iter()
            .filter(|it| it.consumers > 0)
            .map(|it| format!("{} in {}", it.job.queue, it.job.vhost))
            .collect();
        if !queues.is_empty() && self.report.problem.is_none() {
            self.report.problem = Some(format!(
                "the queues {} still have consumers at the source, such as shovels with the protocol local; stop them",
                names(queues)
            ));
        }
    }

    /// Reports queues in virtual hosts that the source has got since the switch of a whole broker.
    fn report_new_vhosts(&mut self, queues: &[SourceQueue]) {
        if !self.state.settings.vhosts.is_empty() {
            return;
        }
        for SourceQueue {
            vhost, messages, ..
        } in queues
        {
            if self.state.vhosts.contains(vhost) {
                continue;
            }
            let fact = format!("virtual host '{vhost}' is new at the source, and does not move");
            if *messages > Some(0) {
                self.report.problem = Some(format!(
                    "{fact}; consume or move its messages, or undo and switch again"
                ));
            }
            self.state
                .warn(format!("{fact}; migrate it before you remove the source"));
        }
    }

    /// Returns the queues of this broker with messages that an abandoned undo has set aside. A stream still has its messages.
    async fn set_aside_here(&self) -> Vec<Entry> {
        let topology = self.topology();
        let messages = self.message_counts(&topology).await;
        let prefix = self.state.set_aside_prefix();
        let mut entries = Vec::new();
        for queue in self.own_queues(&topology) {
            if let Some(name) = queue.name.strip_prefix(&prefix)
                && topology
                    .queue(&queue.vhost, name)
                    .is_none_or(|it| it.queue_type() != "stream")
            {
                entries.push(self.own_entry(queue, messages.get(&queue.id).copied(), Side::Here));
            }
        }
        entries
    }

    /// Records the queues whose deletion at the source would lose messages.
    fn record_unmoved(&mut self, backlog: &Backlog) {
        let switch = &mut self.state.switch;
        let before = std::mem::take(&mut switch.unmoved);
        for entry in backlog.entries.iter().filter(|it| it.is_incomplete()) {
            let queue = (entry.job.vhost.clone(), entry.job.queue.clone());
            // A queue that has moved stays empty when its node fails.
            let was_empty = switch.is_counted && !before.contains(&queue);
            if entry.had_messages || !was_empty {
                switch.unmoved.insert(queue);
            }
        }
        switch.is_counted = true;
    }

    /// Deletes the copies of auto-delete queues that have ended with their consumers. They would never get another one, and fill.
    async fn delete_ended_queues(&self, existing: &BTreeSet<(&str, &str)>) -> Result<()> {
        let topology = self.topology();
        let messages = self.message_counts(&topology).await;
        for queue in self.own_queues(&topology) {
            if queue.auto_delete
                && !existing.contains(&(&queue.vhost, &queue.name))
                && !messages.contains_key(&queue.id)
            {
                let conditions = DeleteConditions {
                    no_messages: true,
                    ..DeleteConditions::default()
                };
                self.delete_queue(queue, conditions).await?;
            }
        }
        Ok(())
    }

    /// Declares the queues that have messages at the source, and that this broker lacks.
    async fn declare_missing(&mut self, backlog: &mut Backlog) {
        let topology = self.topology();
        let missing: Vec<&mut Entry> = backlog
            .entries
            .iter_mut()
            .filter(|it| {
                it.is_due() && topology.queue(&it.job.vhost, &it.job.destination).is_none()
            })
            .collect();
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

    /// Returns the delayed exchanges of RabbitMQ's plugin that have messages.
    async fn delayed_at_source(&self, snapshot: &Snapshot) -> Result<Vec<QueueStatus>> {
        #[derive(Deserialize)]
        struct Exchange {
            vhost: String,
            name: String,
            messages_delayed: Option<u64>,
        }
        let mut statuses = Vec::new();
        if !snapshot
            .topology
            .vhosts()
            .flat_map(Vhost::exchanges)
            .any(|it| it.delayed)
        {
            return Ok(statuses);
        }
        let listed: Vec<Exchange> = self
            .source
            .list("/api/exchanges?columns=vhost,name,messages_delayed")
            .await?;
        for exchange in listed {
            if let Some(messages @ 1..) = exchange.messages_delayed
                && self.state.vhosts.contains(&exchange.vhost)
            {
                statuses.push(QueueStatus::of_delayed_exchange(
                    &exchange.vhost,
                    &exchange.name,
                    messages,
                ));
            }
        }
        Ok(statuses)
    }

    /// Records how far the streams are copied, and reports those whose offsets differ.
    async fn record_streams(&mut self, backlog: &Backlog) -> Result<()> {
        let brokers = self.brokers()?;
        let topology = self.topology();
        for Entry { job, .. } in backlog.entries.iter().filter(|it| it.had_messages) {
            let (Some(copy), Some(stream)) = (job.stream, topology.queue(&job.vhost, &job.queue))
            else {
                continue;
            };
            let mut offsets = self
                .state
                .switch
                .stream(&job.vhost, &job.queue)
                .of_queue(stream.id);
            if offsets.at_source == copy.next {
                continue;
            }
            offsets.at_source = copy.next;
            let mut link = brokers.link(Side::Here, &job.vhost);
            // Behind the first message of a client, a repetition is better than a loss.
            if !self.state.switch.has_served
                && let Some(last) = last_message(link.client().await?, &job.queue).await?
            {
                offsets.copied_until = last.offset()? + 1;
            }
            if job.is_done() && !self.state.switch.has_served {
                let kept = count(link.client().await?, &job.queue).await?.ready;
                if kept < offsets.copied_until.unsigned_abs() {
                    self.state.warn(format!(
                        "the retention of the stream '{} in {}' keeps only the last {kept} of {} messages. The source still has \
                         all; to get them, undo the switch, and raise the limit",
                        job.queue, job.vhost, offsets.copied_until
                    ));
                }
            }
            link.close().await;
            *self.state.switch.stream_mut(&job.vhost, &job.queue) = offsets;
            if job.is_done()
                && !self.state.switch.has_served
                && offsets.at_source != offsets.copied_until
            {
                self.state.warn(format!("the stream '{}' in virtual host '{}' has other offsets: its end at offset {} of the source is offset {} in this broker", job.queue, job.vhost, offsets.at_source, offsets.copied_until));
            }
        }
        Ok(())
    }
}
