//! The step `undo`: this broker loses its clients, the backlog moves back, and the source admits the clients again.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use warren_amqp::{ToServer, queue};
use warren_core::queue::Contents;
use warren_core::topology::{Administration, QueueRecord, Topology, Vhost};
use warren_node::connections::ConnectionCommand;
use warren_transfer::shovel::{self, Definition};

use crate::backlog::{Backlog, Entry};
use crate::deletions::deleted_vhost;
use crate::difference::is_same_queue;
use crate::movers::{Side, renew};
use crate::policies::PolicyConflicts;
use crate::run::Run;
use crate::snapshot::Snapshot;
use crate::source::{CLOSE_REASON, SourceQueue};
use crate::state::Phase;
use crate::status::{QueueStatus, Report, names};

impl Run<'_> {
    pub(crate) async fn undo(&mut self) -> Result<()> {
        let earlier_warnings = self.state.warnings.len();
        match self.state.phase {
            Phase::Prepared => {
                // A preparation can be abandoned without its source.
                if let Ok(all) = self.source.list("/api/permissions").await
                    && let Some(reason) = self.forgotten_lockout(&all)
                {
                    bail!(reason);
                }
                self.state.phase = Phase::Undone;
            }
            Phase::Closing => {
                if self.state.switch.is_restored {
                    check_admits_connections(&*self.read_snapshot().await?)?;
                }
                self.state.phase = Phase::Reopening;
            }
            Phase::Moving | Phase::Draining | Phase::Switched => {
                self.check_undo_separates_none()?;
                self.begin_return()
                    .await
                    .context("the source cannot take the virtual hosts back")?;
            }
            Phase::Returning | Phase::Reopening | Phase::Undone | Phase::Finished => {
                return self.store().await;
            }
        }
        self.state.warnings.drain(..earlier_warnings);
        if self.state.phase == Phase::Returning && !self.state.switch.unmoved.is_empty() {
            let queues = self.state.switch.unmoved_names();
            self.state.warn(format!("the queues {queues} had not moved completely; messages that return go behind those that stayed at the source"));
        }
        if self.state.phase != Phase::Undone {
            self.warn_about_paused_queues();
        }
        self.warn_about_own_shovels();
        self.warn_about_auto_delete_queues().await;
        for (user, vhost) in self.access_outside_of_copy() {
            self.state.warn(format!(
                "the user '{user}' also has virtual host '{vhost}', which stays in this broker with its messages; its \
                 applications still need the address of this broker"
            ));
        }
        self.report = Report::default();
        self.store().await
    }

    async fn warn_about_auto_delete_queues(&mut self) {
        let topology = self.topology();
        let messages = self.message_counts(&topology).await;
        let queues: Vec<_> = self
            .own_queues(&topology)
            .into_iter()
            .filter(|it| it.auto_delete)
            .filter_map(|it| Some((it, messages.get(&it.id)?.total())))
            .map(|(it, messages)| format!("{} in {}: {messages}", it.name, it.vhost))
            .collect();
        if !queues.is_empty() {
            self.state.warn(format!(
                "these auto-delete queues had messages when the undo began: {}. Those with consumers end with their messages, as in a restart",
                names(queues)
            ));
        }
    }

    fn own_paused_queues(&self) -> Vec<Arc<QueueRecord>> {
        let topology = self.topology();
        self.own_queues(&topology)
            .into_iter()
            .filter(|it| topology.is_paused(it.id))
            .cloned()
            .collect()
    }

    fn warn_about_paused_queues(&mut self) {
        let queues = self.own_paused_queues();
        if !queues.is_empty() {
            self.state.warn(format!(
                "the queues {} were paused when the undo began. It pauses none at the source, and resumes them here at its \
                 end; stop their consumers if these must get no messages",
                names(queues.iter().map(|it| format!("{} in {}", it.name, it.vhost)))
            ));
        }
    }

    /// Ends the pauses in the copy. The source delivers messages, and the next switch must not stop its consumers.
    async fn resume_own_queues(&self) -> Result<()> {
        for queue in self.own_paused_queues() {
            let resume = Administration::PauseQueue {
                name: queue.name.to_string(),
                paused: false,
            };
            self.administer(&queue.vhost, resume).await?;
        }
        Ok(())
    }

    /// Returns the shovels of this broker that belong or publish to the virtual hosts, each as `NAME in VHOST`.
    pub(crate) fn own_shovels(&self) -> Vec<String> {
        let moves = |vhost: &str| self.state.vhosts.contains(vhost);
        self.topology()
            .vhosts()
            .flat_map(Vhost::shovels)
            .filter(|it| {
                moves(&it.vhost)
                    || Definition::read(shovel::definition(it))
                        .is_ok_and(|definition| definition.local_destinations().any(moves))
            })
            .map(|it| format!("{} in {}", it.name, it.vhost))
            .collect()
    }

    fn warn_about_own_shovels(&mut self) {
        let shovels = self.own_shovels();
        if !shovels.is_empty() {
            self.state.warn(format!(
                "the shovels {} stay in this broker, and stop if they use its closed virtual hosts; create them at the source if it lacks them, and delete them here",
                names(shovels)
            ));
        }
    }

    /// Checks the source, and enters the phase in which messages return.
    async fn begin_return(&mut self) -> Result<()> {
        if self.state.phase != Phase::Moving && self.source.has_alarm().await? {
            bail!(
                "it has a memory or disk alarm, and would accept no message; end the alarm first"
            );
        }
        let snapshot = self.read_snapshot_for_undo().await?;
        check_admits_connections(&snapshot)?;
        self.rewind_deleted_streams(&snapshot);
        // After a refusal, the next undo would find these streams declared again.
        self.store().await?;
        if self.has_lockout_ended().await? {
            // The source has clients again, and its definitions may be newer than those here. Only messages return.
            self.state.phase = Phase::Reopening;
            return Ok(());
        }
        self.try_movers().await?;
        self.lift_limits_of_teams().await?;
        // In the phase `Moving`, a refusal would leave the clients without a broker. So it would for teams, whose pods
        // change their broker before the request; see `check_teams_can_return`.
        if self.state.phase != Phase::Moving && self.state.settings.message_queue.is_none() {
            self.rewind_emptied_streams(&snapshot).await?;
            self.try_copy_back(&snapshot).await?;
        }
        self.state.begin_pause(Phase::Returning);
        Ok(())
    }

    /// Reads the definitions of the source.
    ///
    /// # Errors
    /// The source has lost a virtual host, or would refuse bindings for the queues of a failed node.
    async fn read_snapshot_for_undo(&mut self) -> Result<Arc<Snapshot>> {
        let snapshot = self.read_snapshot().await?;
        if let Some(vhost) = self.vhosts_here().difference(&snapshot.vhosts).next() {
            bail!(deleted_vhost(vhost));
        }
        match &snapshot.outage {
            Some(outage) => Err(outage.clone().into()),
            None => Ok(snapshot),
        }
    }

    pub(crate) async fn undo_pass(&mut self) -> Result<()> {
        self.close_own_clients();
        self.source.check_is_other_broker(self.instance).await?;
        if self.state.phase == Phase::Returning && self.has_lockout_ended().await? {
            // This broker was given up for lost during the undo, and must not lock the clients out again.
            self.state.phase = Phase::Reopening;
        }
        if self.state.phase == Phase::Reopening {
            self.end_lockout().await?;
        }
        if self.find_outage().await?.is_some() {
            // The rest of the pass may fail, and the warning has to stay.
            self.store().await?;
        }
        self.admit_movers().await?;
        if self.state.phase == Phase::Returning {
            self.update_source()
                .await
                .context("clients wait for the undo, unless you abandon it with the step switch")?;
        }
        let backlog = self.move_to_source().await?;
        let was_quiet = backlog.was_quiet(false);
        let is_quiet = self.memory.quiet.record(was_quiet);
        let is_empty = self
            .memory
            .empty
            .record(was_quiet && self.report.is_empty());
        let is_late = self.state.is_pause_over() && backlog.are_streams_copied() && !was_quiet;
        if self.state.phase == Phase::Returning && (is_quiet || is_late) {
            self.check_ledger_of_undo().await?;
            if !is_quiet {
                self.give_up_order();
            }
            self.state.phase = Phase::Reopening;
            self.store().await?;
            self.end_lockout().await?;
        } else if self.state.phase == Phase::Reopening && is_empty {
            self.resume_own_queues().await?;
            self.remove_movers().await?;
            self.state.phase = Phase::Undone;
        }
        self.store().await?;
        self.delete_returned_streams().await
    }

    /// Keeps the clients out of the source, and gives it the definitions for the messages that return.
    async fn update_source(&mut self) -> Result<()> {
        self.lock_out().await?;
        self.close_clients(&BTreeSet::new()).await?;
        let snapshot = self.read_snapshot_for_undo().await?;
        self.report_deleted_vhosts(&snapshot.vhosts);
        self.report_vanished_queues(|vhost, name| snapshot.topology.queue(vhost, name).is_some());
        self.rewind_deleted_streams(&snapshot);
        // The next pass would find these queues declared again.
        self.store().await?;
        self.renew_expiring_queues(&snapshot).await?;
        self.copy_back(&snapshot).await?;
        self.rewind_emptied_streams(&snapshot).await?;
        self.warn_about_rewound_streams();
        self.warn_about_missing_permissions(&snapshot);
        self.store().await
    }

    /// Closes the connections to the virtual hosts in this broker.
    pub(crate) fn close_own_clients(&self) {
        let connections = &self.handles.connections;
        for connection in connections.all() {
            if self.state.vhosts.contains(connection.vhost()) {
                connections.command(
                    connection.id,
                    ConnectionCommand::Close(CLOSE_REASON.to_owned()),
                );
            }
        }
    }

    /// Returns the queues of the virtual hosts in this broker, without the exclusive ones.
    pub(crate) fn own_queues<'t>(&self, topology: &'t Topology) -> Vec<&'t Arc<QueueRecord>> {
        self.state
            .vhosts
            .iter()
            .filter_map(|name| topology.vhost(name))
            .flat_map(Vhost::queues)
            .filter(|queue| queue.exclusive_owner.is_none())
            .collect()
    }

    /// Moves messages for a few seconds.
    async fn move_to_source(&mut self) -> Result<Backlog> {
        let topology = self.topology();
        let messages = self.message_counts(&topology).await;
        let mut entries = self.set_aside_at_source().await?;
        let mut delayed = Vec::new();
        for queue in self.own_queues(&topology) {
            let messages = messages.get(&queue.id).copied();
            if let Some(exchange) = queue.delayed_exchange() {
                delayed.extend(messages.map(|it| {
                    QueueStatus::of_delayed_exchange(&queue.vhost, exchange, it.total())
                }));
            } else {
                entries.push(self.own_entry(queue, messages, Side::Source));
            }
        }
        let mut backlog = self.count_backlog(entries).await?;
        if backlog.entries.iter().any(Entry::is_due) {
            let snapshot = self.read_snapshot().await?;
            self.check_destinations(&mut backlog, &snapshot).await?;
            self.move_backlog(&mut backlog, &snapshot).await?;
        }
        for Entry { job, .. } in &backlog.entries {
            if let (Some(copy), Some(stream)) = (job.stream, topology.queue(&job.vhost, &job.queue))
            {
                let offsets = self.state.switch.stream_mut(&job.vhost, &job.queue);
                *offsets = offsets.of_queue(stream.id);
                offsets.here = copy.next;
            }
        }
        self.report.queues = backlog.statuses();
        self.report.queues.extend(delayed);
        Ok(backlog)
    }

    /// Restarts the expiry time of the source's queues, because their consumers are locked out.
    async fn renew_expiring_queues(&self, source: &Snapshot) -> Result<()> {
        let brokers = self.brokers()?;
        let mut link = brokers.link(Side::Source, "");
        for queue in source.topology.vhosts().flat_map(Vhost::queues) {
            if !source.expires(&queue.vhost, &queue.name) {
                continue;
            }
            link.lead_to(Side::Source, &queue.vhost, "").await;
            // If the queue has just expired, the next pass finds that.
            if renew(link.client().await?, queue).await.is_err() {
                link.abandon();
            }
        }
        link.close().await;
        Ok(())
    }

    /// Returns the entry for a queue of this broker.
    pub(crate) fn own_entry(
        &self,
        queue: &QueueRecord,
        messages: Option<Contents>,
        to: Side,
    ) -> Entry {
        let listed = SourceQueue {
            messages: messages.map(|it| it.total()),
            messages_unacknowledged: messages.map(|it| it.unacked),
            ..SourceQueue::of(queue)
        };
        let mut entry = Entry::new(listed, Side::Here, to, &self.state);
        if let Some(copy) = &mut entry.job.stream {
            let offsets = self
                .state
                .switch
                .stream(&queue.vhost, &queue.name)
                .of_queue(queue.id);
            // Dead letters can lie between the messages from the source, so an undo reads the whole stream.
            copy.next = offsets.here;
            if offsets.returns_history {
                copy.own_from = 0;
            } else if self.state.switch.has_served {
                copy.own_from = offsets.copied_until;
            }
        }
        entry
    }

    /// Returns the queues of the source whose messages go back to their own queues there.
    async fn set_aside_at_source(&mut self) -> Result<Vec<Entry>> {
        let prefix = self.state.set_aside_prefix();
        if !self.source.has_queue_with_prefix(&prefix).await? {
            return Ok(Vec::new());
        }
        let mut queues = self.source.queues().await?;
        queues.retain(|it| self.state.vhosts.contains(&it.vhost));
        let mut entries = Vec::new();
        for queue in &queues {
            let Some(name) = queue.name.strip_prefix(&prefix) else {
                continue;
            };
            if queues
                .iter()
                .any(|it| it.vhost == queue.vhost && it.name == name && it.kind == "stream")
            {
                // The stream still has these messages. The next switch has to find them there again.
                if self.state.phase == Phase::Reopening {
                    let delete = queue::Delete {
                        queue: &queue.name,
                        if_unused: false,
                        if_empty: false,
                        no_wait: false,
                    };
                    self.send_to_source(&queue.vhost, vec![ToServer::QueueDelete(delete)])
                        .await?;
                }
            } else {
                entries.push(Entry::new(
                    queue.clone(),
                    Side::Source,
                    Side::Source,
                    &self.state,
                ));
            }
        }
        Ok(entries)
    }

    /// Declares missing queues at the source, and keeps messages out of queues that could drop them.
    async fn check_destinations(&mut self, backlog: &mut Backlog, source: &Snapshot) -> Result<()> {
        let topology = self.topology();
        let mut conflicts = PolicyConflicts::find(&topology, &self.source, source).await?;
        for entry in &mut backlog.entries {
            let job = &entry.job;
            let Some(ours) = topology.queue(&job.vhost, &job.destination) else {
                continue;
            };
            match source.topology.queue(&job.vhost, &job.destination) {
                _ if !entry.is_due() => {}
                None if !source.vhosts.contains(&job.vhost) => {
                    entry.failure = Some(deleted_vhost(&job.vhost));
                }
                None => {
                    // An application may have deleted the queue, and bindings would fill it for ever.
                    if self.state.phase == Phase::Reopening {
                        self.state.warn(format!(
                            "the source lacked the queue '{} in {}' after it had admitted its clients. The undo declares it for the \
                             remaining messages, without its earlier messages and its bindings; bind it again",
                            job.destination, job.vhost
                        ));
                    }
                    self.copy_queue_back(ours).await?;
                }
                Some(theirs) if !is_same_queue(ours, theirs) => {
                    let reason = "the queue has other arguments at the source; when it is empty there, delete it there. If only its type \
                                  differs, first give the virtual host there the default queue type classic";
                    entry.failure = Some(reason.to_owned());
                }
                Some(_) => {
                    entry.failure = conflicts
                        .queues
                        .remove(&(job.vhost.clone(), job.destination.clone()));
                }
            }
        }
        Ok(())
    }
}

/// Checks that the end of the lockout is enough for the source to admit its clients.
fn check_admits_connections(source: &Snapshot) -> Result<()> {
    for vhost in source.topology.vhosts() {
        ensure!(
            vhost.record().limits.max_connections != Some(0),
            "virtual host '{}' of the source has max-connections 0, as after a finished migration; remove this limit",
            vhost.name()
        );
    }
    Ok(())
}
