//! Copies the users of the source with their permissions.
//!
//! The migration changes only the users and the permissions that it has created. A copied user that has got a virtual host outside
//! of the migration keeps its password, tags and limits, so that the source can neither open nor close this virtual host.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::Result;
use warren_core::topology::{Action, Administration, Topology, UserRecord};
use warren_node::authentication::GUEST;

use super::run::Run;
use super::snapshot::Snapshot;
use super::status::names;

impl Run<'_> {
    /// Returns the users of the source that the migration may create and change.
    pub(super) fn users_to_copy<'a>(&self, snapshot: &'a Snapshot) -> Vec<&'a Arc<UserRecord>> {
        let kept = self.users_with_other_vhosts(snapshot);
        snapshot
            .topology
            .users()
            .filter(|it| self.is_new_or_copied(&it.name) && !kept.contains(&it.name))
            .collect()
    }

    fn is_new_or_copied(&self, name: &str) -> bool {
        if self.is_user_of_source_platform(name) {
            return false;
        }
        let is_own = self.topology().user(name).is_some()
            || self.handles.importer.authentication.is_reserved(name);
        // Everybody knows the password of `guest`.
        self.state.copied_users.contains(name) || !is_own && name != GUEST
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

    /// Returns the copied users that have a virtual host outside of the migration. A plan can add those of `snapshot` to it.
    pub(super) fn users_with_other_vhosts(&self, snapshot: &Snapshot) -> BTreeSet<Arc<str>> {
        self.access_outside_of_copy()
            .into_iter()
            .filter(|(_, vhost)| !snapshot.vhosts.contains(&**vhost))
            .map(|(user, _)| user)
            .collect()
    }

    /// Copies the users with their permissions. The other users of this broker get only the virtual hosts that they lack.
    pub(super) async fn copy_users(&mut self, snapshot: &Snapshot) -> Result<()> {
        let users = self.users_to_copy(snapshot);
        let copied: BTreeSet<String> = users.iter().map(|it| it.name.to_string()).collect();
        self.state.copied_users.extend(copied.iter().cloned());
        self.record_granted_access(&snapshot.topology);
        // Otherwise a new user or permission would count as one of this broker after a restart.
        self.store().await?;
        let topology = self.topology();
        let mut definitions = snapshot.definitions(&self.source).await?;
        definitions.list.retain(|definition| {
            let request = &definition.request;
            let Some(user) = user_of(&request.action) else {
                return false;
            };
            if copied.contains(user) {
                return true;
            }
            sets_permissions(&request.action)
                && topology.user(user).is_some()
                && self.has_copied_access(user, &request.vhost)
        });
        definitions.check_restrictions()?;
        self.import(definitions).await?;
        self.remove_permissions(&snapshot.topology).await?;
        for user in users {
            let change = Administration::SetUserLimits {
                user: user.name.to_string(),
                limits: user.limits,
            };
            self.administer("/", change).await?;
        }
        self.delete_former_users(snapshot).await?;
        let at_source = access(&snapshot.topology);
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

    /// Deletes the copied users that `snapshot` lacks, unless they have other virtual hosts.
    async fn delete_former_users(&mut self, snapshot: &Snapshot) -> Result<()> {
        let kept = self.users_with_other_vhosts(snapshot);
        for name in self.state.copied_users.clone() {
            if snapshot.topology.user(&name).is_none() && !kept.contains(name.as_str()) {
                self.administer("/", Administration::DeleteUser { name: name.clone() })
                    .await?;
                self.state.copied_users.remove(&name);
            }
        }
        Ok(())
    }

    /// Removes the copied permissions that the source no longer has.
    async fn remove_permissions(&self, source: &Topology) -> Result<()> {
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
        self.state.vhosts.contains(vhost) && self.has_copied_access(user, vhost)
    }

    /// Returns whether the permissions of a user follow the source while the virtual host is part of the migration.
    fn has_copied_access(&self, user: &str, vhost: &str) -> bool {
        let pair = (user.to_owned(), vhost.to_owned());
        self.state.copied_users.contains(user) || self.state.granted_access.contains(&pair)
    }

    /// Returns a warning for the copied users that no longer follow the source.
    pub(super) fn other_vhosts_warning(&self, snapshot: &Snapshot) -> Option<String> {
        let users = self.users_with_other_vhosts(snapshot);
        if users.is_empty() {
            return None;
        }
        Some(format!(
            "the copied users {} have got other virtual hosts in this broker. So they keep their passwords, tags and limits, even \
             if the source changes or deletes them; make such changes on both brokers",
            names(users)
        ))
    }

    /// Returns a warning for the permissions of this broker that stay although the source has other ones.
    pub(super) fn own_permissions_warning(&self, source: &Topology) -> Option<String> {
        let topology = self.topology();
        let different: Vec<_> = (&access(source) & &access(&topology))
            .into_iter()
            .filter(|(user, vhost)| {
                !self.has_copied_access(user, vhost)
                    && !have_same_permissions(source, &topology, user, vhost)
            })
            .map(|(user, vhost)| format!("{user} in {vhost}"))
            .collect();
        if different.is_empty() {
            return None;
        }
        Some(format!(
            "the users {} keep their permissions and topic permissions of this broker, and have other ones at the source; to copy \
             those, clear the permissions here before the switch",
            names(different)
        ))
    }
}

/// Returns whether a user has the same permissions and topic permissions for a virtual host in both topologies.
fn have_same_permissions(one: &Topology, other: &Topology, user: &str, vhost: &str) -> bool {
    let permissions = |topology: &Topology| {
        topology
            .permissions()
            .find(|it| &*it.user == user && &*it.vhost == vhost)
            .cloned()
    };
    let topic_permissions = |topology: &Topology| -> Vec<_> {
        topology
            .topic_permissions()
            .filter(|it| &*it.user == user && &*it.vhost == vhost)
            .cloned()
            .collect()
    };
    permissions(one) == permissions(other) && topic_permissions(one) == topic_permissions(other)
}

/// Returns each user with each virtual host in which it has permissions.
fn access(topology: &Topology) -> BTreeSet<(String, String)> {
    topology
        .permissions()
        .map(|it| (it.user.to_string(), it.vhost.to_string()))
        .collect()
}

/// Returns the user that an action of definitions changes.
pub(super) fn user_of(action: &Action) -> Option<&str> {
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
