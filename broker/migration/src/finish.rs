//! The step `finish`: this broker forgets the login for the source.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use tokio::time::{Instant, sleep};
use warren_core::topology::Administration;

use crate::links::SEE_GUIDE;
use crate::run::{CHECKS, Run};
use crate::settings::Settings;
use crate::snapshot::Snapshot;
use crate::state::{Phase, State, Step};
use crate::status::{Report, names};

/// Time for the counts of RabbitMQ to reach 0 after the last message has moved.
const COUNT_TIME: Duration = Duration::from_secs(12);

/// Pause between two checks in this time.
const CHECK_PAUSE: Duration = Duration::from_millis(250);

impl Run<'_> {
    /// `user`: the user who has requested the step.
    pub(crate) async fn finish(&mut self, user: &str) -> Result<()> {
        match self.state.phase {
            Phase::Prepared => {
                bail!("the source still serves; switch first, or undo to abandon the migration")
            }
            Phase::Closing | Phase::Moving | Phase::Draining => {
                bail!("the switch is not complete: {}", self.remainder())
            }
            Phase::Returning | Phase::Reopening => {
                bail!("the undo is not complete: {}", self.remainder())
            }
            Phase::Undone => {
                self.check_keeps_user(user)?;
                self.remove_copy().await
            }
            Phase::Finished => Ok(()),
            Phase::Switched => {
                self.check_source_is_empty().await?;
                self.leave_source().await
            }
        }
    }

    /// Forgets the source, and then closes its virtual hosts, or deletes those of teams.
    ///
    /// In the other order, a migration that continued after a restart could no longer reach these virtual hosts.
    async fn leave_source(&mut self) -> Result<()> {
        let mover = self.state.mover();
        let lockout = self.state.switch.lockout.clone();
        let moves_teams = self.state.settings.message_queue.is_some();
        let remainder = if moves_teams {
            format!(
                "the source may still have the virtual hosts, their users and the user '{mover}'; delete them there"
            )
        } else {
            self.remove_movers().await?;
            "the source may admit new users to the virtual hosts, and the others may keep max-connections 0; give this limit to \
             the virtual hosts there instead"
                .to_owned()
        };
        // If this node stops meanwhile, the next leader has no login to try again.
        let warning = format!("{remainder}. Reason: the finish has not reached its end");
        self.state.warnings.insert(0, warning);
        self.forget_source().await?;
        let result = if moves_teams {
            self.delete_teams_at_source(&mover, &lockout).await
        } else {
            self.close_source_for_good(&lockout).await
        };
        self.state.warnings.remove(0);
        if let Err(error) = result {
            self.state.warn(format!("{remainder}. Reason: {error:#}"));
        }
        self.store().await
    }

    /// Opens the virtual hosts of this broker as they are, whatever the source has.
    pub(crate) async fn finish_by_force(&mut self) -> Result<()> {
        let mut warning = format!(
            "the migration was finished by force; at the last check, {}",
            self.left_at_source()
        );
        let is_reachable = self
            .source
            .check_is_other_broker(self.instance)
            .await
            .is_ok();
        let admits_clients = matches!(
            self.state.phase,
            Phase::Prepared | Phase::Closing | Phase::Reopening | Phase::Undone
        );
        ensure!(
            !(is_reachable && admits_clients),
            "the source runs and may admit clients, so both brokers would serve them; stop the source first, or complete a switch or an undo"
        );
        if !is_reachable || self.remove_mover_user().await.is_err() {
            warning += &format!(
                ". If the source runs again, keep its clients out, and delete its user '{}'",
                self.state.mover()
            );
        }
        self.state.warnings.insert(0, warning);
        self.forget_source().await
    }

    async fn check_source_is_empty(&mut self) -> Result<()> {
        // These could bring further messages, which nothing would move any more.
        let snapshot = self.read_snapshot().await?;
        let links: Vec<_> = snapshot
            .parameters
            .iter()
            .filter(|it| matches!(it.component.as_str(), "shovel" | "federation-upstream"))
            .map(|it| format!("{} {} in {}", it.component, it.name, it.vhost))
            .collect();
        ensure!(
            links.is_empty(),
            "the source still has {}; replace them {SEE_GUIDE}, and then delete them there",
            names(links)
        );
        self.memory.retry_at_once();
        self.memory.forget_checks();
        let until = Instant::now() + COUNT_TIME;
        for pass in 1.. {
            self.pass().await;
            if self.report.completed.is_some() {
                break;
            }
            ensure!(
                self.report.failure().is_none() && (pass < CHECKS || Instant::now() < until),
                self.remainder()
            );
            sleep(CHECK_PAUSE).await;
        }
        let clients = self.close_clients(&BTreeSet::new()).await?;
        ensure!(clients.closed.is_empty(), clients.complaint());
        ensure!(
            clients.internal.is_empty(),
            "shovels or federation links of the source are connected to the virtual hosts {}; delete them, and repeat this step after five seconds",
            names(&clients.internal)
        );
        Ok(())
    }

    /// Describes the messages that a forced finish gives up.
    fn left_at_source(&self) -> String {
        let switch = &self.state.switch;
        if self.state.phase.step() != Step::Undo {
            self.remainder()
        } else if switch.unmoved.is_empty() {
            "the undo had returned no message".to_owned()
        } else {
            format!(
                "the source had messages in the queues {}",
                switch.unmoved_names()
            )
        }
    }

    /// Describes the messages that have not moved.
    fn remainder(&self) -> String {
        let queues: Vec<_> = self
            .report
            .queues
            .iter()
            .filter(|it| it.messages != Some(0))
            .map(|it| match it.messages {
                Some(messages) => format!("{}: {messages}", it.label()),
                None => format!("{}: not counted", it.label()),
            })
            .collect();
        let mut parts = Vec::new();
        if !queues.is_empty() {
            parts.push(format!(
                "these queues have messages that have not moved: {}",
                names(queues)
            ));
        }
        parts.extend(self.report.failure());
        if parts.is_empty() {
            return "no remaining message is known".to_owned();
        }
        parts.join("; ")
    }

    async fn forget_source(&mut self) -> Result<()> {
        let State {
            settings,
            managed_by,
            vhosts,
            mut warnings,
            earlier_losses,
            switch,
            ..
        } = std::mem::take(&mut self.state);
        warnings.extend(switch.losses);
        self.state = State {
            settings: Settings {
                management_uri: settings.management_uri,
                vhosts: settings.vhosts,
                message_queue: settings.message_queue,
                ..Settings::default()
            },
            managed_by,
            vhosts,
            warnings,
            earlier_losses,
            phase: Phase::Finished,
            ..State::default()
        };
        self.report = Report::default();
        self.memory.snapshot = None;
        self.store().await
    }

    /// Fails if the removal of the copy would delete this user or its tags. It may be the last administrator.
    fn check_keeps_user(&self, user: &str) -> Result<()> {
        ensure!(
            !self.state.copied_users.contains(user),
            "this step deletes the copied users or their tags, and your user '{user}' is one of them; add another administrator, and request the step as that user"
        );
        Ok(())
    }

    /// Deletes the copied objects and users, and the migration itself.
    async fn remove_copy(&mut self) -> Result<()> {
        let shovels = self.own_shovels();
        ensure!(
            shovels.is_empty(),
            "this broker still has the shovels {}, which could take messages to virtual hosts without queues or clients; create \
             them at the source if it lacks them, and delete them here",
            names(shovels)
        );
        self.delete_returned_streams().await?;
        let empty = Snapshot::empty()?;
        self.copy_objects(&empty).await?;
        self.copy_users(&empty).await?;
        self.delete_former_vhosts(&empty).await?;
        self.administer("/", Administration::SetMigration(None))
            .await
    }
}
