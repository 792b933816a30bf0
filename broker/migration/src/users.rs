//! Copies the source's users and their permissions.
//!
//! The migration changes only the users and permissions that it has created. These follow the source until the cutover, with one
//! exception: a user who has since been given another virtual host here is never deleted, because applications may rely on it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::Result;
use warren_auth::GUEST;
use warren_topology::{
    Action, Administration, PermissionsRecord, TopicPermissionsRecord, Topology,
};

use crate::names::{label, list, names};
use crate::run::Run;
use crate::snapshot::Snapshot;

/// The rights of a user in a virtual host.
#[derive(PartialEq)]
struct Rights<'a> {
    permissions: &'a PermissionsRecord,
    topic_permissions: Vec<&'a TopicPermissionsRecord>,
}

impl Run<'_> {
    /// Returns whether the migration may create and change the user with this name.
    pub(crate) fn copies_user(&self, name: &str) -> bool {
        // Tenants bring only their ServiceAccounts. Other users come from the source's `spec.auth`, and nothing would ever
        // revoke such a copy or rotate its password.
        let address = &self.state.address;
        let is_account_of =
            |namespace| name.starts_with(&format!("system:serviceaccount:{namespace}:"));
        if address.has_tenants() && !address.vhosts.iter().any(is_account_of) {
            return false;
        }
        let is_own = self.topology().user(name).is_some()
            || self.handles.importer.authentication.is_reserved(name);
        // Everybody knows the password of `guest`.
        self.state.copy.users.contains(name) || !is_own && name != GUEST
    }

    /// Returns each copied user with each of its virtual hosts that is not part of the migration.
    fn access_outside_of_copy(&self) -> Vec<(Arc<str>, Arc<str>)> {
        self.topology()
            .permissions()
            .filter(|it| {
                self.state.copy.users.contains(&*it.user)
                    && !self.state.copy.vhosts.contains(&*it.vhost)
            })
            .map(|it| (Arc::clone(&it.user), Arc::clone(&it.vhost)))
            .collect()
    }

    /// Copies the users with their permissions. The broker's own users get only the virtual hosts that they lack.
    pub(crate) async fn copy_users(&mut self, snapshot: &Snapshot) -> Result<()> {
        let source = &snapshot.topology;
        let users: Vec<_> = source
            .users()
            .filter(|it| self.copies_user(&it.name))
            .collect();
        self.state
            .copy
            .users
            .extend(users.iter().map(|it| it.name.to_string()));
        self.record_granted_access(source);
        // Store first. After a crash, a copy would otherwise look like one of this broker's own users.
        self.store().await?;
        self.import_users(snapshot).await?;
        self.remove_permissions(source).await?;
        for user in users {
            self.set_tags(&user.name, &user.tags).await?;
            let change = Administration::SetUserLimits {
                user: user.name.to_string(),
                limits: user.limits,
            };
            self.administer("/", change).await?;
        }
        self.remove_former_users(snapshot).await?;
        let at_source = access(source);
        self.state
            .copy
            .granted_access
            .retain(|it| at_source.contains_key(it));
        self.store().await
    }

    /// Remembers the virtual hosts that users of this broker are about to get, so that they lose them with the source's permission.
    fn record_granted_access(&mut self, source: &Topology) {
        let topology = self.topology();
        let here = access(&topology);
        for pair in access(source).into_keys() {
            let (user, _) = &pair;
            let is_own = topology.user(user).is_some() && !self.state.copy.users.contains(user);
            if is_own && !here.contains_key(&pair) {
                self.state.copy.granted_access.insert(pair);
            }
        }
    }

    /// Imports the new users, the passwords that have changed at the source, and the permissions that follow it.
    async fn import_users(&self, snapshot: &Snapshot) -> Result<()> {
        let topology = self.topology();
        let mut definitions = snapshot.definitions(&self.source).await?;
        definitions.list.retain(|definition| {
            let request = &definition.request;
            let Some(user) = user_of(&request.action) else {
                return false;
            };
            if topology.user(user).is_none() {
                return self.state.copy.users.contains(user);
            }
            if sets_permissions(&request.action) {
                return self.has_copied_access(user, &request.vhost);
            }
            let password = |it: &Topology| it.user(user).map(|it| it.password.clone());
            self.state.copy.users.contains(user)
                && password(&topology) != password(&snapshot.topology)
        });
        definitions.check_restrictions()?;
        self.import(definitions).await
    }

    async fn set_tags(&self, name: &str, tags: &[Arc<str>]) -> Result<()> {
        let topology = self.topology();
        let Some(user) = topology.user(name).filter(|it| it.tags != tags) else {
            return Ok(());
        };
        let change = Administration::PutUser {
            name: name.to_owned(),
            password: user.password.clone(),
            previous_until_ms: None,
            tags: tags.iter().map(ToString::to_string).collect(),
        };
        self.administer("/", change).await
    }

    /// Deletes the copied users that `snapshot` lacks. Those that stay lose their tags, which apply to the whole broker.
    async fn remove_former_users(&mut self, snapshot: &Snapshot) -> Result<()> {
        let staying = self.former_users_that_stay(snapshot);
        for name in self.state.copy.users.clone() {
            if staying.contains(name.as_str()) {
                self.set_tags(&name, &[]).await?;
            } else if snapshot.topology.user(&name).is_none() {
                self.administer("/", Administration::DeleteUser { name: name.clone() })
                    .await?;
                self.state.copy.users.remove(&name);
            }
        }
        Ok(())
    }

    /// Returns the copied users that `snapshot` lacks, and that have a virtual host outside of the migration.
    fn former_users_that_stay(&self, snapshot: &Snapshot) -> BTreeSet<Arc<str>> {
        self.access_outside_of_copy()
            .into_iter()
            // A plan can select virtual hosts that the migration does not have yet.
            .filter(|(_, vhost)| !snapshot.vhosts.contains(&**vhost))
            .map(|(user, _)| user)
            .filter(|user| snapshot.topology.user(user).is_none())
            .collect()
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
        self.state.copy.vhosts.contains(vhost) && self.has_copied_access(user, vhost)
    }

    /// Returns whether the permissions of a user follow the source while the virtual host is part of the migration.
    fn has_copied_access(&self, user: &str, vhost: &str) -> bool {
        let pair = (user.to_owned(), vhost.to_owned());
        self.state.copy.users.contains(user) || self.state.copy.granted_access.contains(&pair)
    }

    /// Returns a warning for the copied users that can still connect although the source has revoked their access.
    pub(crate) fn former_users_warning(&self, snapshot: &Snapshot) -> Option<String> {
        let users = self.former_users_that_stay(snapshot);
        if users.is_empty() {
            return None;
        }
        Some(format!(
            "the source no longer has the copied users {}. They stay here without tags, because they have access to other \
             virtual hosts. Delete them if they must not connect",
            names(users)
        ))
    }

    /// Returns a warning for the permissions of this broker that stay although the source has other ones, or none.
    pub(crate) fn own_permissions_warning(&self, snapshot: &Snapshot) -> Option<String> {
        let topology = self.topology();
        let at_source = access(&snapshot.topology);
        let mut different = Vec::new();
        for (pair, rights) in access(&topology) {
            let (user, vhost) = &pair;
            let stays = snapshot.vhosts.contains(vhost) && !self.has_copied_access(user, vhost);
            if stays && at_source.get(&pair) != Some(&rights) {
                different.push(label(vhost, user));
            }
        }
        if different.is_empty() {
            return None;
        }
        Some(format!(
            "the users {} keep their permissions in this broker, which differ from the source's. To copy those instead, clear \
             the permissions here before the cutover",
            list(different)
        ))
    }
}

/// Returns the rights by user and virtual host. Topic permissions alone give no access.
fn access(topology: &Topology) -> BTreeMap<(String, String), Rights<'_>> {
    let mut access = BTreeMap::new();
    for permissions in topology.permissions() {
        let rights = Rights {
            permissions,
            topic_permissions: Vec::new(),
        };
        let pair = (permissions.user.to_string(), permissions.vhost.to_string());
        access.insert(pair, rights);
    }
    for record in topology.topic_permissions() {
        let pair = (record.user.to_string(), record.vhost.to_string());
        if let Some(rights) = access.get_mut(&pair) {
            rights.topic_permissions.push(record);
        }
    }
    access
}

/// Returns the user that an action of definitions changes.
pub(crate) fn user_of(action: &Action) -> Option<&str> {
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
