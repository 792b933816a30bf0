//! Makes the virtual hosts of this broker a copy of those at the source.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Result, ensure};
use warren_core::queue::DeleteConditions;
use warren_core::topology::{Action, Administration, Topology, VhostLimits};
use warren_node::authentication::GUEST;

use super::MIGRATION_USER;
use super::difference::{Binding, Difference};
use super::run::Run;
use super::snapshot::Snapshot;
use crate::definitions::{self, Definitions};

impl Run<'_> {
    /// Copies the virtual hosts with their limits, policies, exchanges, queues and bindings. Deletes the objects that the source lacks,
    /// if the snapshot is complete.
    pub(super) async fn copy_objects(&self, snapshot: &Snapshot) -> Result<()> {
        let mut definitions = snapshot.definitions(&self.source).await?;
        definitions
            .list
            .retain(|it| user_of(&it.request.action).is_none());
        definitions.check_restrictions()?;
        if snapshot.outage.is_none() {
            for vhost in &self.state.vhosts {
                let surplus = Difference::of(&self.topology(), &snapshot.topology, vhost);
                self.delete_objects(vhost, surplus).await?;
            }
        }
        self.import(definitions).await?;
        for vhost in &self.state.vhosts {
            self.copy_vhost_limits(vhost, &snapshot.topology).await?;
        }
        Ok(())
    }

    /// Deletes the virtual hosts that the migration has created, and that `snapshot` lacks. An empty one would accept the messages
    /// of clients that still have the address of this broker.
    pub(super) async fn delete_former_vhosts(&mut self, snapshot: &Snapshot) -> Result<()> {
        for vhost in self.state.created_vhosts.difference(&snapshot.vhosts) {
            if self.topology().vhost(vhost).is_some() {
                // The copy has the protection of the source.
                self.administer(vhost, Administration::ProtectVhost { protected: false })
                    .await?;
                self.administer(vhost, Administration::DeleteVhost { if_empty: false })
                    .await?;
            }
        }
        self.state
            .created_vhosts
            .retain(|it| snapshot.vhosts.contains(it));
        Ok(())
    }

    /// Declares these queues of the source with their bindings. Each one is a virtual host and a name.
    pub(super) async fn copy_queues(
        &self,
        snapshot: &Snapshot,
        queues: &BTreeSet<(String, String)>,
    ) -> Result<()> {
        let mut definitions = snapshot.definitions(&self.source).await?;
        definitions
            .list
            .retain(|it| user_of(&it.request.action).is_none());
        definitions.retain_for_queues(queues, &self.topology());
        self.import(definitions).await
    }

    async fn delete_objects(&self, vhost: &str, objects: Difference) -> Result<()> {
        for queue in objects.queues {
            let conditions = DeleteConditions {
                no_messages: true,
                ..DeleteConditions::default()
            };
            self.delete_queue(&queue, conditions).await?;
        }
        for Binding { to_queue, bind } in objects.bindings {
            let action = if to_queue {
                Action::UnbindQueue(bind)
            } else {
                Action::UnbindExchange(bind)
            };
            self.change(vhost, action).await?;
        }
        for exchange in objects.exchanges {
            let name = exchange.name.to_string();
            self.change(
                vhost,
                Action::DeleteExchange {
                    name,
                    if_unused: false,
                },
            )
            .await?;
        }
        for policy in objects.policies {
            let delete = Administration::DeletePolicy {
                operator: policy.operator,
                name: policy.name.to_string(),
            };
            self.administer(vhost, delete).await?;
        }
        Ok(())
    }

    /// Removes the limits that the source no longer has, which an import would keep.
    async fn copy_vhost_limits(&self, vhost: &str, source: &Topology) -> Result<()> {
        let Some(ours) = self.topology().vhost(vhost).map(|it| it.record().limits) else {
            return Ok(());
        };
        let theirs = source
            .vhost(vhost)
            .map(|it| it.record().limits)
            .unwrap_or_default();
        let limits = VhostLimits {
            max_connections: theirs.max_connections,
            max_queues: theirs.max_queues,
            ..ours
        };
        self.administer(vhost, Administration::SetVhostLimits(limits))
            .await
    }

    /// Returns whether the migration may create and change the user with this name.
    pub(super) fn copies_user(&self, name: &str) -> bool {
        if self.is_user_of_source_platform(name) {
            return false;
        }
        let is_own = self.topology().user(name).is_some()
            || self.handles.importer.authentication.is_reserved(name);
        // Everybody knows the password of `guest`.
        self.state.copied_users.contains(name) || !is_own && name != GUEST
    }

    /// Copies the users with their permissions. The broker's own users get only the permissions.
    pub(super) async fn copy_users(&mut self, snapshot: &Snapshot) -> Result<()> {
        let source = &snapshot.topology;
        for user in source.users() {
            if self.copies_user(&user.name) {
                self.state.copied_users.insert(user.name.to_string());
            }
        }
        self.record_granted_access(source);
        // Otherwise a new user or permission would count as one of this broker after a restart.
        self.store().await?;
        let topology = self.topology();
        let mut definitions = snapshot.definitions(&self.source).await?;
        definitions.list.retain(|definition| {
            let action = &definition.request.action;
            user_of(action).is_some_and(|user| {
                self.state.copied_users.contains(user)
                    || sets_permissions(action) && topology.user(user).is_some()
            })
        });
        definitions.check_restrictions()?;
        self.import(definitions).await?;
        self.remove_permissions(source).await?;
        for name in self.state.copied_users.clone() {
            let change = match source.user(&name) {
                Some(user) => Administration::SetUserLimits {
                    user: name,
                    limits: user.limits,
                },
                None => Administration::DeleteUser { name },
            };
            self.administer("/", change).await?;
        }
        self.state
            .copied_users
            .retain(|name| source.user(name).is_some());
        let at_source = access(source);
        self.state
            .granted_access
            .retain(|it| at_source.contains(it));
        self.store().await
    }

    /// Remembers the virtual hosts that users of this broker are about to get, so that they lose them with the source's permission.
    fn record_granted_access(&mut self, source: &Topology) {
        let topology = self.topology();
        for (user, vhost) in &access(source) - &access(&topology) {
            if topology.user(&user).is_some() && !self.state.copied_users.contains(&user) {
                self.state.granted_access.insert((user, vhost));
            }
        }
    }

    /// Returns each copied user with each of its virtual hosts that is not part of the migration.
    pub(super) fn access_outside_of_copy(&self) -> Vec<(Arc<str>, Arc<str>)> {
        self.topology()
            .permissions()
            .filter(|it| {
                self.state.copied_users.contains(&*it.user)
                    && !self.state.vhosts.contains(&*it.vhost)
            })
            .map(|it| (Arc::clone(&it.user), Arc::clone(&it.vhost)))
            .collect()
    }

    /// Removes the copied permissions that the source no longer has.
    pub(super) async fn remove_permissions(&self, source: &Topology) -> Result<()> {
        let topology = self.topology();
        let mut changes = Vec::new();
        let kept: BTreeSet<_> = source
            .permissions()
            .map(|it| (&it.user, &it.vhost))
            .collect();
        for record in topology.permissions() {
            if self.copies_permissions(&record.user, &record.vhost)
                && !kept.contains(&(&record.user, &record.vhost))
            {
                let user = record.user.to_string();
                changes.push((&record.vhost, Administration::ClearPermissions { user }));
            }
        }
        let kept: BTreeSet<_> = source
            .topic_permissions()
            .map(|it| (&it.user, &it.vhost, &it.exchange))
            .collect();
        for record in topology.topic_permissions() {
            if self.copies_permissions(&record.user, &record.vhost)
                && !kept.contains(&(&record.user, &record.vhost, &record.exchange))
            {
                let user = record.user.to_string();
                let exchange = record.exchange.to_string();
                changes.push((
                    &record.vhost,
                    Administration::ClearTopicPermissions { user, exchange },
                ));
            }
        }
        for (vhost, change) in changes {
            self.administer(vhost, change).await?;
        }
        Ok(())
    }

    fn copies_permissions(&self, user: &str, vhost: &str) -> bool {
        let pair = (user.to_owned(), vhost.to_owned());
        let is_copied =
            self.state.copied_users.contains(user) || self.state.granted_access.contains(&pair);
        is_copied && self.state.vhosts.contains(vhost)
    }

    async fn import(&self, definitions: Definitions) -> Result<()> {
        let user = Arc::from(MIGRATION_USER);
        let mut skipped = definitions::apply(definitions, &user, &self.handles.importer).await?;
        skipped.retain(|it| it.is_error);
        ensure!(
            skipped.is_empty(),
            "this broker refuses definitions of the source: {}",
            definitions::report(&skipped).join("; ")
        );
        Ok(())
    }
}

/// Returns each user with each virtual host in which it has permissions.
fn access(topology: &Topology) -> BTreeSet<(String, String)> {
    topology
        .permissions()
        .map(|it| (it.user.to_string(), it.vhost.to_string()))
        .collect()
}

/// Returns the user that an action of definitions changes.
fn user_of(action: &Action) -> Option<&str> {
    match action {
        Action::Administer(
            Administration::PutUser { name: user, .. }
            | Administration::SetUserLimits { user, .. }
            | Administration::SetPermissions { user, .. }
            | Administration::SetTopicPermissions { user, .. },
        ) => Some(user),
        _ => None,
    }
}

fn sets_permissions(action: &Action) -> bool {
    matches!(
        action,
        Action::Administer(
            Administration::SetPermissions { .. } | Administration::SetTopicPermissions { .. }
        )
    )
}
