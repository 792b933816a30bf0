//! The virtual hosts of teams, which move between two MessageQueues.
//!
//! The operator declares the objects of such a virtual host, and deletes those that it no longer finds in Kubernetes. So it has
//! to know the [`Role`] of each broker, and only the operator can move them.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};
use serde_json::json;
use warren_core::topology::{MigrationStage, Topology, Vhost};
use warren_json::tables::of_table;

use crate::copy_back::check_none_is_redeclared;
use crate::lockout::{Lockout, Permissions};
use crate::run::Run;
use crate::snapshot::{Snapshot, separated_subscriptions};
use crate::source::path;
use crate::state::MOVER_PREFIX;
use crate::status::names;

/// The part of a virtual host in an unfinished migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Another broker has begun its switch, and has not finished or undone it.
    Source,
    /// The virtual host is a copy that refuses clients.
    Copy,
    /// The virtual host admits clients, and an undo is still possible.
    Destination,
}

impl Role {
    /// `None`: the virtual host is not part of a migration, or its copy is only prepared in another broker.
    pub fn of(topology: &Topology, vhost: &Vhost) -> Option<Self> {
        match topology.migration_stage(vhost.name()) {
            Some(MigrationStage::Closed) => Some(Self::Copy),
            Some(MigrationStage::Filling | MigrationStage::Open) => Some(Self::Destination),
            // A team chooses the names of its policies, but not those of users.
            None => topology
                .permissions()
                .any(|it| it.vhost == *vhost.name() && it.user.starts_with(MOVER_PREFIX))
                .then_some(Self::Source),
        }
    }
}

impl Run<'_> {
    /// Returns the blockers that only a Warren can have as the source. `all`: the permissions of all its users.
    pub(crate) async fn blockers_of_warren(
        &self,
        snapshot: &Snapshot,
        all: &[Permissions],
    ) -> Result<Vec<String>> {
        let mut blockers = self.unfinished_migrations(snapshot).await?;
        blockers.extend(
            snapshot
                .separated_subscriptions
                .iter()
                .map(subscription_blocker),
        );
        let moves_teams = self.state.settings.message_queue.is_some();
        for vhost in snapshot.topology.vhosts() {
            let name = vhost.name();
            if !snapshot.vhosts.contains(&**name) || vhost.belongs_to_team() == moves_teams {
                continue;
            }
            blockers.push(if moves_teams {
                format!("virtual host '{name}' belongs to no team; move it with spec.migrateFrom.managementSecretRef")
            } else {
                format!("virtual host '{name}' belongs to a team; move it with spec.migrateFrom.messageQueue, or select other virtual hosts")
            });
        }
        if moves_teams {
            // The snapshot lacks the movers and the default user of the MessageQueue, which has all permissions.
            let stored = all
                .iter()
                .filter(|it| snapshot.topology.user(&it.user).is_some());
            blockers.extend(separated_users(
                stored.map(|it| (&*it.user, &*it.vhost)),
                &snapshot.vhosts,
            ));
            blockers.extend(self.paused_queues(snapshot).await?);
        }
        Ok(blockers)
    }

    /// Returns whether teams move, and a user is none of their ServiceAccounts. It then comes from `spec.auth` of the source.
    /// Nothing would ever revoke its copy, or rotate its password.
    pub(crate) fn is_user_of_source_platform(&self, user: &str) -> bool {
        let settings = &self.state.settings;
        let is_of_team =
            |namespace| user.starts_with(&format!("system:serviceaccount:{namespace}:"));
        settings.message_queue.is_some() && !settings.vhosts.iter().any(is_of_team)
    }

    /// Checks the conditions for an undo that the operator has to know before pods leave this broker.
    pub(crate) fn check_teams_can_return(&mut self) -> Result<()> {
        self.check_undo_separates_none()?;
        if self.state.settings.message_queue.is_none() {
            return Ok(());
        }
        // The rest of the pass reads a missing snapshot.
        let Some(source) = self.memory.snapshot.clone() else {
            return Ok(());
        };
        let result = check_none_is_redeclared(&self.topology(), &source);
        if result.is_err() {
            // The next check has to notice the remedy.
            self.memory.snapshot = None;
        }
        result
    }

    /// Checks that an undo separates no virtual hosts of this broker that have begun to exchange messages since the switch.
    pub(crate) fn check_undo_separates_none(&self) -> Result<()> {
        let topology = self.topology();
        let moving = &self.state.vhosts;
        let mut export = json!({});
        export["policies"] = topology
            .vhosts()
            .flat_map(Vhost::policies)
            .map(|it| json!({"vhost": &*it.vhost, "definition": of_table(&it.definition)}))
            .collect();
        export["exchanges"] = topology
            .vhosts()
            .flat_map(Vhost::exchanges)
            .filter(|it| !it.arguments.is_empty())
            .map(|it| json!({"vhost": &*it.vhost, "arguments": of_table(&it.arguments)}))
            .collect();
        let mut blockers: Vec<_> = separated_subscriptions(&export, moving)
            .iter()
            .map(subscription_blocker)
            .collect();
        if self.state.settings.message_queue.is_some() {
            let permissions = topology.permissions().map(|it| (&*it.user, &*it.vhost));
            blockers.extend(separated_users(permissions, moving));
        }
        ensure!(blockers.is_empty(), blockers.join(". Also, "));
        Ok(())
    }

    /// Removes the limits of the source that could refuse the queues and messages of returning teams. They date from the switch,
    /// and the operator sets the current ones when the source serves again.
    pub(crate) async fn lift_limits_of_teams(&self) -> Result<()> {
        if self.state.settings.message_queue.is_none() {
            return Ok(());
        }
        for vhost in &self.state.vhosts {
            for limit in ["max-queues", "max-stored-bytes"] {
                self.source
                    .delete(&path("vhost-limits", &[vhost, limit]))
                    .await?;
            }
        }
        Ok(())
    }

    /// An undo of the source's own migration would take the messages away from this one.
    async fn unfinished_migrations(&self, snapshot: &Snapshot) -> Result<Vec<String>> {
        #[derive(Deserialize)]
        struct Listed {
            name: String,
            migration: Option<Role>,
        }
        let listed: Vec<Listed> = self
            .source
            .list("/api/vhosts?disable_stats=true&columns=name,migration")
            .await?;
        let mut blockers = Vec::new();
        for Listed { name, migration } in listed {
            if snapshot.vhosts.contains(&name)
                && matches!(migration, Some(Role::Copy | Role::Destination))
            {
                blockers.push(format!(
                    "the source has not finished its own migration of virtual host '{name}'; finish that one first"
                ));
            }
        }
        Ok(blockers)
    }

    /// The movers get no message from a paused queue, and the operator resumes none during the switch.
    async fn paused_queues(&self, snapshot: &Snapshot) -> Result<Option<String>> {
        #[derive(Deserialize)]
        struct Listed {
            vhost: String,
            name: String,
            state: String,
        }
        let mut paused: Vec<Listed> = self
            .source
            .list("/api/queues?disable_stats=true&columns=vhost,name,state")
            .await?;
        paused.retain(|it| it.state == "paused" && snapshot.vhosts.contains(&it.vhost));
        if paused.is_empty() {
            return Ok(None);
        }
        Ok(Some(format!(
            "the queues {} are paused, so their messages cannot move; resume them, and stop their consumers instead",
            names(
                paused
                    .iter()
                    .map(|it| format!("{} in {}", it.name, it.vhost))
            )
        )))
    }

    /// Deletes the virtual hosts at the source, with their streams and the queues that applications have declared. The operator
    /// concludes from this that the teams have left.
    pub(crate) async fn delete_teams_at_source(
        &self,
        mover: &str,
        lockout: &Lockout,
    ) -> Result<()> {
        for vhost in &self.state.vhosts {
            self.source.delete(&path("vhosts", &[vhost])).await?;
        }
        self.source.delete(&path("users", &[mover])).await?;
        // A user that the operator does not delete would still be locked out when its team returns.
        self.restore_connection_limits(lockout).await
    }
}

fn subscription_blocker((publisher, subscriber): &(String, String)) -> String {
    format!(
        "virtual host '{subscriber}' subscribes to '{publisher}', and no subscription crosses brokers; move both together, or end the subscription"
    )
}

/// Returns a blocker for each user with permissions on both sides, such as that of a QueueAccess with `publishTo`. Its pods
/// reach only one broker. `permissions`: pairs of a user and a virtual host.
fn separated_users<'a>(
    permissions: impl Iterator<Item = (&'a str, &'a str)>,
    moving: &BTreeSet<String>,
) -> Vec<String> {
    let (moved, staying): (Vec<_>, Vec<_>) =
        permissions.partition(|(_, vhost)| moving.contains(*vhost));
    let mut blockers = Vec::new();
    for (user, vhost) in moved {
        if let Some((_, other)) = staying.iter().find(|(other_user, _)| *other_user == user) {
            blockers.push(format!(
                "the user '{user}' has permissions in virtual host '{vhost}', which moves, and in '{other}', which stays; move both \
                 together, or remove one of these permissions, such as publishTo in a QueueAccess"
            ));
        }
    }
    blockers
}
