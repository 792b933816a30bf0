//! The `finish` step: close the source for good or, after an abort, delete the copy.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::time::{Instant, sleep};
use warren_contract::migration::Phase;
use warren_topology::{Administration, Vhost};
use warren_transfer::shovel::{self, Definition};

use crate::links::SEE_GUIDE;
use crate::lockout::CleanUp;
use crate::names::{label, list, names};
use crate::phase;
use crate::run::{CHECKS, Run};
use crate::snapshot::Snapshot;

/// How long RabbitMQ's counts can take to reach 0 after the last message has moved.
const COUNT_TIME: Duration = Duration::from_secs(12);

/// Delay between two checks during that time.
const CHECK_DELAY: Duration = Duration::from_millis(250);

impl Run<'_> {
    /// Ends a drained migration.
    pub(crate) async fn finish(&mut self, next: Phase) -> Result<()> {
        self.check_source_is_empty().await?;
        if self.state.address.has_tenants() {
            self.leave_source(next, CleanUp::Delete).await
        } else {
            self.leave_source(next, CleanUp::Close).await
        }
    }

    /// Opens this broker's virtual hosts as they are. Messages that haven't moved stay at the source.
    pub(crate) async fn finish_by_force(&mut self) -> Result<()> {
        let reachable = self.source.check_is_other_broker(self.instance).await;
        let next = phase::after_forced_finish(self.state.phase(), reachable.is_ok())?;
        let warning = if self.state.phase() == Phase::Returning {
            "the migration was finished by force during an abort, so the source keeps the messages that had gone back".to_owned()
        } else {
            let remainder = self.report.remainder();
            format!("the migration was finished by force. At the last check, {remainder}")
        };
        self.state.warnings.insert(0, warning);
        if self.state.address.has_tenants() {
            // Tenants stay locked out. Their virtual hosts may still hold messages, and the operator manages their limits.
            self.leave_source(next, CleanUp::Keep).await
        } else {
            self.leave_source(next, CleanUp::Close).await
        }
    }

    async fn check_source_is_empty(&mut self) -> Result<()> {
        // Links could bring more messages, which nothing would move any more.
        let snapshot = self.read_snapshot().await?;
        let links: Vec<_> = snapshot
            .parameters
            .iter()
            .filter(|it| matches!(it.component.as_str(), "shovel" | "federation-upstream"))
            .map(|it| format!("the {} {}", it.component, label(&it.vhost, &it.name)))
            .collect();
        ensure!(
            links.is_empty(),
            "the source still has {}. Replace these links, then delete them there; {SEE_GUIDE}",
            list(links)
        );
        self.memory.retry_at_once();
        self.memory.forget_checks();
        let until = Instant::now() + COUNT_TIME;
        for pass in 1.. {
            self.report.completed = None;
            self.report.problem = None;
            let result = self.cutover_pass().await;
            self.record_result(result);
            if self.report.completed.is_some() {
                break;
            }
            ensure!(
                self.report.failure().is_none() && (pass < CHECKS || Instant::now() < until),
                self.report.remainder()
            );
            sleep(CHECK_DELAY).await;
        }
        let clients = self.close_clients(&BTreeSet::new()).await?;
        ensure!(clients.closed.is_empty(), clients.complaint());
        ensure!(
            clients.internal.is_empty(),
            "shovels or federation links of the source are connected to the virtual hosts {}. Delete them, wait five seconds, \
             and try again",
            names(&clients.internal)
        );
        Ok(())
    }

    /// Deletes what an aborted migration has copied, and then the migration itself. `user` is who asked for it.
    pub(crate) async fn remove_copy(&mut self, user: &str) -> Result<()> {
        // That user may be the last administrator.
        ensure!(
            !self.state.copy.users.contains(user),
            "finishing deletes the copied users, and your user '{user}' is one of them. Log in as another administrator"
        );
        let shovels = self.own_shovels();
        ensure!(
            shovels.is_empty(),
            "the shovels {} would carry messages into virtual hosts that nobody uses. Create them at the source if needed, and \
             delete them here",
            list(shovels)
        );
        let empty = Snapshot::empty()?;
        self.copy_objects(&empty).await?;
        self.copy_users(&empty).await?;
        self.delete_former_vhosts(&empty).await?;
        self.administer("/", Administration::SetMigration(None))
            .await
    }

    /// Returns the labels of this broker's shovels that belong or publish to the migrated virtual hosts.
    fn own_shovels(&self) -> Vec<String> {
        let is_migrated = |vhost: &str| self.state.copy.vhosts.contains(vhost);
        let mut labels = Vec::new();
        for shovel in self.topology().vhosts().flat_map(Vhost::shovels) {
            let publishes_there = Definition::read(shovel::definition(shovel))
                .is_ok_and(|definition| definition.local_destinations().any(is_migrated));
            if is_migrated(&shovel.vhost) || publishes_there {
                labels.push(label(&shovel.vhost, &shovel.name));
            }
        }
        labels
    }
}
