//! Keeps the applications out of the source, and lets the movers in.
//!
//! Each user of the virtual hosts gets the connection limit 0. A limit for a virtual host would lock out the movers, too.
//! A user who also has other virtual hosts loses its permissions instead, because its other applications have to continue.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use axum::http::StatusCode;
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::run::Run;
use crate::snapshot::Snapshot;
use crate::source::{Source, SourceConnection, has_status, path};
use crate::state::MOVER_PREFIX;
use crate::status::names;

const CONNECTION_LIMIT: &str = "max-connections";

/// Time after which a connection is closed again. RabbitMQ lists it for 30 seconds if its client does not answer.
const CLOSING_TIME: Duration = Duration::from_secs(60);

/// Connections that are closed at the same time.
const CLOSED_AT_ONCE: usize = 16;

/// Time in which a connection that has passed the limits appears in the lists of the source.
const LISTING_TIME: Duration = Duration::from_millis(200);

/// Attempts to find the source without new connections.
const ATTEMPTS: usize = 10;

/// The settings of the source before the lockout.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Lockout {
    /// The connection limits by user. `None`: the user had none.
    limits: BTreeMap<String, Option<i64>>,
    /// The removed permissions.
    permissions: Vec<Permissions>,
}

/// The permissions of a user in a virtual host.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Permissions {
    pub(crate) user: String,
    pub(crate) vhost: String,
    configure: String,
    write: String,
    read: String,
}

impl Permissions {
    fn path(&self) -> String {
        path("permissions", &[&self.vhost, &self.user])
    }
}

impl Lockout {
    pub(crate) fn is_empty(&self) -> bool {
        self.limits.is_empty() && self.permissions.is_empty()
    }

    fn users(&self) -> BTreeSet<String> {
        let without_permissions = self.permissions.iter().map(|it| &it.user);
        self.limits
            .keys()
            .chain(without_permissions)
            .cloned()
            .collect()
    }
}

/// The connections to the virtual hosts of the source at one check.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    /// The users whose connections the check has closed.
    pub(crate) closed: BTreeSet<String>,
    /// The virtual hosts in which shovels or federation links of the source run.
    pub(crate) internal: BTreeSet<String>,
}

/// Returns the users with permissions outside of `vhosts`.
pub(crate) fn users_of_other_vhosts<'a>(
    all: &'a [Permissions],
    vhosts: &BTreeSet<String>,
) -> BTreeSet<&'a str> {
    all.iter()
        .filter(|it| !vhosts.contains(&it.vhost))
        .map(|it| it.user.as_str())
        .collect()
}

/// Returns the connection limits of the users that have one.
pub(crate) async fn connection_limits(source: &Source) -> Result<BTreeMap<String, i64>> {
    #[derive(Deserialize)]
    struct UserLimits {
        user: String,
        value: BTreeMap<String, i64>,
    }
    let all: Vec<UserLimits> = source.list("/api/user-limits").await?;
    Ok(all
        .into_iter()
        .filter_map(|it| Some((it.user, *it.value.get(CONNECTION_LIMIT)?)))
        .collect())
}

impl Run<'_> {
    /// Creates the user of the movers, unless it exists, and the policy for messages that they set aside.
    pub(crate) async fn admit_movers(&self) -> Result<()> {
        let mover = self.state.mover();
        let missing = &self.vhosts_without_movers().await? & &self.vhosts_at_source().await?;
        if missing.is_empty() {
            return Ok(());
        }
        // The tag permits messages with the `user_id` of others.
        let user = json!({"password": self.state.mover_password, "tags": "impersonator"});
        self.source.put(&path("users", &[&mover]), &user).await?;
        let everything = json!({"configure": ".*", "write": ".*", "read": ".*"});
        // Only the policy with the highest priority applies, so no other one gives these queues a TTL or a length limit.
        let policy = json!({"pattern": format!("^{}", self.state.set_aside_prefix()), "apply-to": "queues", "priority": i32::MAX, "definition": {"overflow": "reject-publish"}});
        for vhost in missing {
            self.source
                .put(&path("policies", &[&vhost, &mover]), &policy)
                .await?;
            self.source
                .put(&path("permissions", &[&vhost, &mover]), &everything)
                .await?;
        }
        Ok(())
    }

    /// Lets the movers into the source again during a switch. RabbitMQ can lose their user when it loads its definitions at a restart.
    ///
    /// # Errors
    /// An administrator has deleted the user to give the teams back to the source, or one of the brokers was restored.
    pub(crate) async fn readmit_movers(&mut self) -> Result<()> {
        self.report.lockout_ended = self.has_lockout_ended().await?;
        if self.state.settings.message_queue.is_none() {
            ensure!(
                !self.report.lockout_ended,
                "this broker was restored from a backup, and the source has ended its lockout since then. If the source serves the \
                 clients, repeat the undo; messages can arrive twice. If the migration was finished, finish it by force. To lock \
                 the clients out of the source again, repeat the switch"
            );
            return self.admit_movers().await;
        }
        ensure!(
            !self.report.lockout_ended,
            "the source no longer admits the user '{}', so it may serve the teams again; undo the migration to return the messages that have moved",
            self.state.mover()
        );
        Ok(())
    }

    /// Describes a lockout by this migration, if the source has one before the switch. `all`: the permissions of all its users.
    pub(crate) fn forgotten_lockout(&self, all: &[Permissions]) -> Option<String> {
        let mover = self.state.mover();
        if self.state.is_trying_movers || all.iter().all(|it| it.user != mover) {
            return None;
        }
        Some(format!(
            "the source is locked by a switch that this broker has forgotten, as after a restore of its volume, and the messages \
             that had moved are missing. Give the source's users their earlier connection limits and permissions, and then \
             delete the user and the policy '{mover}' there"
        ))
    }

    /// Returns whether the source has lost the movers' user for good, and may serve again.
    ///
    /// RabbitMQ can also lose that user in a restart, so this counts only for teams, and directly after a restore of this broker.
    pub(crate) async fn has_lockout_ended(&mut self) -> Result<bool> {
        if self.state.settings.message_queue.is_some() {
            return Ok(!self.vhosts_without_movers().await?.is_empty());
        }
        if self.state.switch.is_restored && self.vhosts_without_movers().await? != self.state.vhosts
        {
            self.state.switch.is_restored = false;
        }
        Ok(self.state.switch.is_restored)
    }

    async fn vhosts_without_movers(&self) -> Result<BTreeSet<String>> {
        let mover = self.state.mover();
        let all: Vec<Permissions> = self.source.list("/api/permissions").await?;
        let mut missing = self.state.vhosts.clone();
        for permissions in all.iter().filter(|it| it.user == mover) {
            missing.remove(&permissions.vhost);
        }
        Ok(missing)
    }

    pub(crate) async fn remove_movers(&self) -> Result<()> {
        self.remove_mover_user().await?;
        for vhost in &self.state.vhosts {
            self.source
                .delete(&path("policies", &[vhost, &self.state.mover()]))
                .await?;
        }
        Ok(())
    }

    pub(crate) async fn remove_mover_user(&self) -> Result<()> {
        self.source
            .delete(&path("users", &[&self.state.mover()]))
            .await
            .map(drop)
    }

    /// Refuses new connections of applications. Each pass repeats this, because a restart of the source can load its
    /// definitions again.
    pub(crate) async fn lock_out(&mut self) -> Result<()> {
        let all: Vec<Permissions> = self.source.list("/api/permissions").await?;
        let limits = connection_limits(&self.source).await?;
        let shared = users_of_other_vhosts(&all, &self.state.vhosts);
        let before = &mut self.state.switch.lockout;
        let mut to_limit = BTreeSet::new();
        let mut to_remove = Vec::new();
        for permissions in &all {
            let Permissions { user, vhost, .. } = permissions;
            if !self.state.vhosts.contains(vhost) || user.starts_with(MOVER_PREFIX) {
                continue;
            }
            if shared.contains(user.as_str()) {
                before
                    .permissions
                    .retain(|it| it.user != *user || it.vhost != *vhost);
                before.permissions.push(permissions.clone());
                to_remove.push(permissions.path());
                continue;
            }
            let limit = limits.get(user).copied();
            before.limits.entry(user.clone()).or_insert(limit);
            if limit != Some(0) {
                to_limit.insert(user);
            }
        }
        // An undo needs the earlier values, even if this node stops after the first change.
        self.store().await?;
        for user in to_limit {
            self.set_connection_limit(user, Some(0)).await?;
        }
        for path in to_remove {
            unless_unknown(self.source.delete(&path).await.map(drop))?;
        }
        // A user can get another virtual host after the switch, for example by the undo of another migration.
        for user in shared {
            if let Some(&limit) = self.state.switch.lockout.limits.get(user) {
                self.set_connection_limit(user, limit).await?;
                self.state.switch.lockout.limits.remove(user);
            }
        }
        Ok(())
    }

    /// Names the copied users whom the source will refuse after the lockout, for example in a virtual host that was created again.
    pub(crate) fn warn_about_missing_permissions(&mut self, source: &Snapshot) {
        let removed = self.state.switch.lockout.permissions.iter();
        let permitted: BTreeSet<(&str, &str)> = source
            .topology
            .permissions()
            .map(|it| (&*it.user, &*it.vhost))
            .chain(removed.map(|it| (&*it.user, &*it.vhost)))
            .collect();
        let missing: Vec<_> = self
            .topology()
            .permissions()
            .filter(|it| {
                self.state.copied_users.contains(&*it.user)
                    && self.state.vhosts.contains(&*it.vhost)
                    && !permitted.contains(&(&*it.user, &*it.vhost))
            })
            .map(|it| format!("{} in {}", it.user, it.vhost))
            .collect();
        if !missing.is_empty() {
            self.state.warn(format!(
                "the users {} have no permissions at the source, which refuses their applications; set them there",
                names(missing)
            ));
        }
    }

    /// Gives the users of the source their earlier limits and permissions.
    pub(crate) async fn end_lockout(&mut self) -> Result<()> {
        let before = &self.state.switch.lockout;
        self.restore_connection_limits(before).await?;
        for permissions in &before.permissions {
            unless_unknown(
                self.source
                    .put(&permissions.path(), &json!(permissions))
                    .await,
            )?;
        }
        self.state.switch.lockout = Lockout::default();
        self.store().await
    }

    pub(crate) async fn restore_connection_limits(&self, before: &Lockout) -> Result<()> {
        let current = connection_limits(&self.source).await?;
        for (user, limit) in &before.limits {
            // RabbitMQ 3 responds with status 500 for a deleted user, which would keep all further users locked out.
            if current.contains_key(user) {
                self.set_connection_limit(user, *limit).await?;
            }
        }
        Ok(())
    }

    async fn set_connection_limit(&self, user: &str, limit: Option<i64>) -> Result<()> {
        let path = path("user-limits", &[user, CONNECTION_LIMIT]);
        unless_unknown(match limit {
            Some(limit) => self.source.put(&path, &json!({"value": limit})).await,
            None => self.source.delete(&path).await.map(drop),
        })
    }

    /// Refuses all connections to the virtual hosts of the source, including those of users from LDAP or OAuth.
    /// The users get their earlier limits, which they need if they get other virtual hosts.
    pub(crate) async fn close_source_for_good(&self, lockout: &Lockout) -> Result<()> {
        for vhost in &self.vhosts_at_source().await? {
            let path = path("vhost-limits", &[vhost, CONNECTION_LIMIT]);
            self.source.put(&path, &json!({"value": 0})).await?;
        }
        self.restore_connection_limits(lockout).await
    }

    /// Closes the connections of applications until a check finds no new one. Their unacknowledged messages return to the queues.
    pub(crate) async fn close_all_clients(&mut self) -> Result<()> {
        let users = self.state.switch.lockout.users();
        let mut clients = self.close_clients(&users).await?;
        for _ in 0..ATTEMPTS {
            sleep(LISTING_TIME).await;
            clients = self.close_clients(&users).await?;
            if clients.closed.is_empty() {
                return Ok(());
            }
        }
        bail!(clients.complaint())
    }

    /// Closes the connections of applications, and those that earlier movers have left behind.
    ///
    /// RabbitMQ 4 adds a connection to its list after up to five seconds. The connections of `users` are found at once.
    pub(crate) async fn close_clients(&mut self, users: &BTreeSet<String>) -> Result<Clients> {
        let mover = self.state.mover();
        let all = "/api/connections?disable_stats=true&columns=name,vhost,user";
        let mut connections: Vec<SourceConnection> = self.source.list(all).await?;
        for user in users.iter().chain([&mover]) {
            connections.extend(self.connections_of(user).await?);
        }
        connections.retain(|it| self.state.vhosts.contains(&it.vhost));
        let internal = connections.extract_if(.., |it| it.is_internal());
        let mut clients = Clients {
            internal: internal.map(|it| it.vhost).collect(),
            ..Clients::default()
        };
        let closing = &mut self.memory.closing;
        closing.retain(|_, since| since.elapsed() < CLOSING_TIME);
        connections.retain(|it| !closing.contains_key(&it.name));
        connections.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        connections.dedup_by(|one, other| one.name == other.name);
        for part in connections.chunks(CLOSED_AT_ONCE) {
            let were_open = try_join_all(part.iter().map(|it| close(&self.source, it))).await?;
            for (connection, was_open) in part.iter().zip(were_open) {
                if !was_open {
                    continue;
                }
                closing.insert(connection.name.clone(), Instant::now());
                if connection.user != mover {
                    clients.closed.insert(connection.user.clone());
                }
            }
        }
        if !clients.closed.is_empty() {
            self.memory.ledger.record_clients();
        }
        Ok(clients)
    }

    async fn connections_of(&self, user: &str) -> Result<Vec<SourceConnection>> {
        let path = path("connections/username", &[user]) + "?columns=name,vhost,user";
        match self.source.list(&path).await {
            // Early releases of RabbitMQ 3 lack this list, but their list of all connections is current.
            Err(error) if has_status(&error, StatusCode::NOT_FOUND) => Ok(Vec::new()),
            result => result,
        }
    }
}

impl Clients {
    /// Describes clients that the lockout does not stop.
    pub(crate) fn complaint(&self) -> String {
        format!(
            "clients still connect to the source, with the users {}; stop them, or give them the address of this broker",
            names(&self.closed)
        )
    }
}

/// Closes a connection, and returns whether it was open.
async fn close(source: &Source, connection: &SourceConnection) -> Result<bool> {
    let path = path("connections", &[&connection.name]) + "?disable_stats=true";
    source
        .delete(&path)
        .await
        .with_context(|| format!("cannot close the connection {}", connection.name))
}

/// Ignores the refusal to change a user that the source does not store, because it is deleted or part of the configuration.
fn unless_unknown(result: Result<()>) -> Result<()> {
    match result {
        Err(error)
            if has_status(&error, StatusCode::BAD_REQUEST)
                || has_status(&error, StatusCode::NOT_FOUND) =>
        {
            Ok(())
        }
        result => result,
    }
}
