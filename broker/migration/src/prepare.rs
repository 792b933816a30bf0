//! The step `prepare`: this broker follows the definitions of the source, which stays unchanged.

use anyhow::{Result, ensure};
use warren_core::queue::DeleteConditions;

use crate::ledger::Ledger;
use crate::run::Run;
use crate::snapshot::Snapshot;
use crate::state::{Phase, Step, SwitchState};
use crate::status::{QueueState, QueueStatus};

impl Run<'_> {
    pub(crate) async fn prepare(&mut self) -> Result<()> {
        ensure!(
            self.state.phase.is_source_unchanged(),
            "the switch has begun; finish the migration, or undo it and wait until that is complete"
        );
        self.delete_returned_streams().await?;
        self.state.phase = Phase::Prepared;
        self.state.forget_switch();
        self.memory.ledger = Ledger::default();
        self.follow_definitions(true).await
    }

    /// Copies the current definitions of the source, unless the plan has a blocker.
    pub(crate) async fn follow_definitions(&mut self, tries_amqp: bool) -> Result<()> {
        self.source.check_is_other_broker(self.instance).await?;
        let snapshot = Snapshot::read(&self.source, &self.state.settings.vhosts).await?;
        let plan = self.plan(&snapshot, tries_amqp).await?;
        // A switch that has failed at its start can leave the movers' user behind.
        if self.state.is_trying_movers {
            self.remove_movers().await?;
            self.state.is_trying_movers = false;
        }
        ensure!(plan.blockers.is_empty(), plan.blockers.join(". Also, "));
        ensure!(
            !snapshot.vhosts.is_empty(),
            "the source has no virtual host"
        );
        self.state.amqp_uri = plan.amqp_uri;
        self.state.warnings = plan.warnings;
        // New virtual hosts are closed before they get content, and former ones stay closed until they are empty.
        self.state.vhosts.extend(snapshot.vhosts.iter().cloned());
        let topology = self.topology();
        let new = snapshot
            .vhosts
            .iter()
            .filter(|it| topology.vhost(it).is_none());
        self.state.created_vhosts.extend(new.cloned());
        self.store().await?;
        self.close_own_clients();
        self.copy_objects(&snapshot).await?;
        self.copy_users(&snapshot).await?;
        self.delete_former_vhosts(&snapshot).await?;
        self.state.vhosts = snapshot.vhosts;
        self.store().await?;
        self.report.queues = plan
            .queues
            .into_iter()
            .map(|queue| QueueStatus {
                vhost: queue.vhost,
                name: queue.name,
                state: QueueState::Waiting,
                messages: queue.messages,
                reason: None,
            })
            .collect();
        self.report.problem = None;
        self.report.completed = Some(Step::Prepare);
        Ok(())
    }

    /// Deletes the streams of this broker after an undo. The source has all their messages, and the next switch copies them again.
    pub(crate) async fn delete_returned_streams(&self) -> Result<()> {
        let is_after_undo = match self.state.phase {
            // A restore turns `Undone` into this phase.
            Phase::Prepared => self.state.switch != SwitchState::default(),
            phase => phase == Phase::Undone,
        };
        if !is_after_undo {
            return Ok(());
        }
        let topology = self.topology();
        for queue in self.own_queues(&topology) {
            if queue.queue_type() == "stream" {
                self.delete_queue(queue, DeleteConditions::default())
                    .await?;
            }
        }
        Ok(())
    }
}
