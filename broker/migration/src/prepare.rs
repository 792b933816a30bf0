//! The `prepare` step: this broker mirrors the source's definitions while the source keeps serving.

use anyhow::{Result, ensure};
use warren_contract::migration::{QueueState, QueueStatus, SourceSettings, Step};
use warren_engine::connections::ConnectionCommand;

use crate::plan::Survey;
use crate::run::Run;
use crate::snapshot::Snapshot;
use crate::source::CLOSE_REASON;
use crate::state::State;

impl Run<'_> {
    /// Checks the plan and copies the definitions. With `settings`, also creates the temporary user at the source.
    pub(crate) async fn prepare(&mut self, settings: Option<&SourceSettings>) -> Result<()> {
        if let Some(settings) = settings {
            // A blocked plan must leave both brokers untouched, so check it before creating anything.
            self.source = self.source_as_administrator(settings);
            self.check_plan(true).await?;
            let is_new = State::load(&self.topology()).is_none_or(|it| it.id != self.state.id);
            if is_new {
                self.delete_copied_streams().await?;
            }
            // Store first, so that a crash can't leave an administrator at the source that nobody knows about.
            self.store().await?;
            self.create_user(settings).await?;
        }
        self.sync_definitions(true).await
    }

    /// Copies the source's current definitions, unless the plan is blocked.
    pub(crate) async fn sync_definitions(&mut self, tries_amqp: bool) -> Result<()> {
        let (snapshot, survey) = self.check_plan(tries_amqp).await?;
        // Clean up after a cutover that crashed during its trial connection.
        if self.state.cutover.is_trying_access {
            self.revoke_access().await?;
            self.state.cutover.is_trying_access = false;
        }
        self.state.warnings = survey.plan.warnings;
        // Close new virtual hosts before they get content, and keep deselected ones closed until they are empty.
        let topology = self.topology();
        for vhost in &snapshot.vhosts {
            self.state.copy.vhosts.insert(vhost.clone());
            if topology.vhost(vhost).is_none() {
                self.state.copy.created_vhosts.insert(vhost.clone());
            }
        }
        self.store().await?;
        self.close_own_clients();
        self.copy_objects(&snapshot).await?;
        self.copy_users(&snapshot).await?;
        self.delete_former_vhosts(&snapshot).await?;
        self.state.copy.vhosts = snapshot.vhosts;
        self.store().await?;
        let waiting = survey.queues.into_iter().map(|queue| QueueStatus {
            vhost: queue.vhost,
            name: queue.name,
            state: QueueState::Waiting,
            messages: queue.messages,
            reason: None,
        });
        self.report.queues = waiting.collect();
        self.report.problem = None;
        self.report.is_access_revoked = false;
        self.report.completed = Some(Step::Prepare);
        Ok(())
    }

    /// Reads the source, and fails if its plan has blockers or risks that weren't accepted.
    async fn check_plan(&mut self, tries_amqp: bool) -> Result<(Snapshot, Survey)> {
        self.source.check_is_other_broker(self.instance).await?;
        let snapshot = Snapshot::read(&self.source, &self.state.address.vhosts).await?;
        ensure!(
            !snapshot.vhosts.is_empty() || !self.state.address.vhosts.is_empty(),
            "the source has no virtual hosts to migrate"
        );
        let survey = self.survey(&snapshot, tries_amqp).await?;
        self.report.risks.clone_from(&survey.plan.risks);
        let mut reasons = survey.plan.blockers.clone();
        for risk in &survey.plan.risks {
            if !self
                .state
                .accepted
                .iter()
                .any(|it| it.to_string() == risk.name)
            {
                reasons.push(format!(
                    "the risk '{}' is not accepted: {}",
                    risk.name, risk.description
                ));
            }
        }
        ensure!(reasons.is_empty(), reasons.join(". Also, "));
        self.state.amqp_uri.clone_from(&survey.amqp_uri);
        Ok((snapshot, survey))
    }

    /// Closes this broker's connections to the migrated virtual hosts.
    fn close_own_clients(&self) {
        let connections = &self.handles.connections;
        for connection in connections.all() {
            if self.state.copy.vhosts.contains(connection.vhost()) {
                let close = ConnectionCommand::Close(CLOSE_REASON.to_owned());
                connections.command(connection.id, close);
            }
        }
    }
}
