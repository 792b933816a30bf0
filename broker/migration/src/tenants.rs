//! Rules for a source that is itself a Warren, and especially for tenants that move between two MessageQueues.
//!
//! The operator declares a tenant's objects and deletes those it no longer finds in Kubernetes. It therefore needs to know each
//! broker's [`role`], and only the operator may move a tenant.

use std::collections::BTreeSet;

use anyhow::Result;
use serde::Deserialize;
use warren_contract::migration::Role;
use warren_topology::{MigrationStage, Topology, Vhost};

use crate::names::{label, list};
use crate::run::Run;
use crate::snapshot::Snapshot;
use crate::state::{Permissions, USER_PREFIX};

/// Returns the part that a virtual host plays in a migration. A source has none until the cutover.
pub fn role(topology: &Topology, vhost: &Vhost) -> Option<Role> {
    match topology.migration_stage(vhost.name()) {
        Some(MigrationStage::Closed) => Some(Role::Copy),
        Some(MigrationStage::Filling | MigrationStage::Open) => Some(Role::Destination),
        // Go by the user rather than the policy, because a tenant can choose the names of its policies.
        None => topology
            .permissions()
            .any(|it| it.vhost == *vhost.name() && it.user.starts_with(USER_PREFIX))
            .then_some(Role::Source),
    }
}

impl Run<'_> {
    /// Returns the blockers that apply only if the source is a Warren. `all`: the permissions of all its users.
    pub(crate) async fn blockers_of_warren(
        &self,
        snapshot: &Snapshot,
        all: &[Permissions],
    ) -> Result<Vec<String>> {
        let mut blockers = self.unfinished_migrations(snapshot).await?;
        for (publisher, subscriber) in &snapshot.separated_subscriptions {
            blockers.push(format!(
                "virtual host '{subscriber}' subscribes to '{publisher}', and subscriptions can't cross brokers. Move both \
                 together, or end the subscription"
            ));
        }
        let has_tenants = self.state.address.has_tenants();
        for vhost in snapshot.topology.vhosts() {
            let name = vhost.name();
            if !snapshot.vhosts.contains(&**name) || vhost.belongs_to_tenant() == has_tenants {
                continue;
            }
            blockers.push(if has_tenants {
                format!("virtual host '{name}' belongs to no tenant. Migrate it with spec.source.secretRef")
            } else {
                format!("virtual host '{name}' belongs to a tenant. Move it with a Migration that has spec.source.messageQueue")
            });
        }
        if has_tenants {
            // The snapshot leaves out temporary users, and the MessageQueue's default user, which has all permissions.
            let stored = all
                .iter()
                .filter(|it| snapshot.topology.user(&it.user).is_some());
            blockers.extend(separated_users(stored, &snapshot.vhosts));
            blockers.extend(self.paused_queues(snapshot).await?);
        }
        Ok(blockers)
    }

    /// The source may still be receiving these virtual hosts' messages.
    async fn unfinished_migrations(&self, snapshot: &Snapshot) -> Result<Vec<String>> {
        #[derive(Deserialize)]
        struct Listed {
            name: String,
            migration: Option<Role>,
        }
        let path = "/api/vhosts?disable_stats=true&columns=name,migration";
        let mut blockers = Vec::new();
        for Listed { name, migration } in self.source.list(path).await? {
            if snapshot.vhosts.contains(&name)
                && matches!(migration, Some(Role::Copy | Role::Destination))
            {
                blockers.push(format!(
                    "the source has not finished its own migration of virtual host '{name}'. Finish that one first"
                ));
            }
        }
        Ok(blockers)
    }

    /// A paused queue delivers nothing to the movers, and the operator resumes no queue during a cutover.
    async fn paused_queues(&self, snapshot: &Snapshot) -> Result<Option<String>> {
        #[derive(Deserialize)]
        struct Listed {
            vhost: String,
            name: String,
            state: String,
        }
        let path = "/api/queues?disable_stats=true&columns=vhost,name,state";
        let mut paused: Vec<Listed> = self.source.list(path).await?;
        paused.retain(|it| it.state == "paused" && snapshot.vhosts.contains(&it.vhost));
        if paused.is_empty() {
            return Ok(None);
        }
        Ok(Some(format!(
            "the queues {} are paused, so their messages can't move. Resume them, and stop their consumers instead",
            list(paused.iter().map(|it| label(&it.vhost, &it.name)))
        )))
    }
}

/// Returns a blocker for each user with permissions both in a virtual host that moves and in one that stays. Its pods can reach
/// only one broker.
fn separated_users<'a>(
    permissions: impl Iterator<Item = &'a Permissions>,
    moving: &BTreeSet<String>,
) -> Vec<String> {
    let (moved, staying): (Vec<_>, Vec<_>) = permissions.partition(|it| moving.contains(&it.vhost));
    let mut blockers = Vec::new();
    for Permissions { user, vhost, .. } in moved {
        if let Some(other) = staying.iter().find(|it| it.user == *user) {
            blockers.push(format!(
                "the user '{user}' has permissions in virtual host '{vhost}', which moves, and in '{}', which stays. Move both \
                 together, or remove one of these permissions, such as publishTo in a QueueAccess",
                other.vhost
            ));
        }
    }
    blockers
}
