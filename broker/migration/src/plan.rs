//! The plan of a migration: the objects that move, and the differences that applications will notice. It changes no broker.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use warren_amqp::{ReplyCode, Table, Value};
use warren_core::queue::QueueKind;
use warren_core::topology::{ExchangeKind, QueueRecord, Vhost, VhostLimits, VhostRecord};
use warren_transfer::amqp_client::ClientError;
use warren_transfer::shovel::open_remote;

use crate::copy::copied_limits;
use crate::difference::{Difference, is_copied, is_declared};
use crate::limits::{MIGRATION_MOVERS, MIGRATION_NOTES};
use crate::lockout::{Permissions, connection_limits, users_of_other_vhosts};
use crate::movers::{CONNECTION_NAME, LengthLimit, in_time};
use crate::policies::PolicyConflicts;
use crate::run::Run;
use crate::snapshot::Snapshot;
use crate::source::{Overview, SourceConnection, SourceQueue, has_status};
use crate::state::MOVER_PREFIX;
use crate::status::names;

/// The rate for the estimate, in messages of 1 KiB per second. A classic queue of RabbitMQ is the slowest source.
const MESSAGES_PER_SECOND: u64 = 20_000;

/// Delivery limits below this one get a warning.
const LOW_DELIVERY_LIMIT: u32 = 5;

/// The plan in the management API.
#[derive(Debug, Default, Serialize)]
pub struct Plan {
    /// Name and version of the source.
    product: String,
    vhosts: Vec<VhostPlan>,
    /// The users that are copied.
    users: Vec<UserPlan>,
    /// Estimated time for the backlog.
    seconds: u64,
    /// The reasons for which `prepare` and `switch` are refused.
    pub(crate) blockers: Vec<String>,
    pub(crate) warnings: Vec<String>,
    #[serde(skip)]
    pub(crate) queues: Vec<SourceQueue>,
    #[serde(skip)]
    pub(crate) amqp_uri: String,
}

/// The numbers of objects in a virtual host of the source.
#[derive(Debug, Serialize)]
struct VhostPlan {
    name: String,
    exchanges: usize,
    queues: usize,
    bindings: usize,
    policies: usize,
    messages: u64,
    connections: usize,
}

/// A user of the source. Its copy has the same tags, which apply to all of this broker.
#[derive(Debug, Serialize)]
struct UserPlan {
    name: String,
    tags: Vec<String>,
}

impl Run<'_> {
    /// Returns the plan for the source, whose definitions are `snapshot`.
    pub(crate) async fn plan(&self, snapshot: &Snapshot, tries_amqp: bool) -> Result<Plan> {
        snapshot.check_has(&self.state.settings.vhosts)?;
        let overview = self.source.overview().await?;
        let mut queues = self.source.queues().await?;
        queues.retain(|it| snapshot.vhosts.contains(&it.vhost));
        let mut connections: Vec<SourceConnection> = self
            .source
            .list("/api/connections?columns=name,vhost,user,protocol,ssl")
            .await?;
        connections
            .retain(|it| snapshot.vhosts.contains(&it.vhost) && !it.user.starts_with(MOVER_PREFIX));
        let messages: u64 = queues.iter().filter_map(|it| it.messages).sum();
        let mut plan = Plan {
            product: format!("{} {}", overview.product_name, overview.product_version),
            users: snapshot
                .topology
                .users()
                .filter(|it| self.copies_user(&it.name))
                .map(|it| UserPlan {
                    name: it.name.to_string(),
                    tags: it.tags.iter().map(ToString::to_string).collect(),
                })
                .collect(),
            seconds: messages.div_ceil(MESSAGES_PER_SECOND),
            amqp_uri: self.find_amqp_uri(&overview)?,
            queues,
            ..Plan::default()
        };
        plan.blockers
            .extend(snapshot.outage.as_ref().map(ToString::to_string));
        if tries_amqp && let Err(error) = self.try_amqp(&plan.amqp_uri, &overview).await {
            plan.blockers.push(format!(
                "{error:#}; name the AMQP URI at which this broker reaches the source"
            ));
        }
        self.check_lockout(snapshot, &mut plan).await?;
        self.check_own_vhosts(snapshot, &mut plan).await;
        self.check_resources(snapshot, &mut plan).await?;
        let conflicts = PolicyConflicts::find(&snapshot.topology, &self.source, snapshot).await?;
        plan.blockers.extend(conflicts.into_texts());
        plan.warnings.extend(self.former_users_warning(snapshot));
        plan.warnings.extend(self.own_permissions_warning(snapshot));
        self.check_own_users(snapshot, &mut plan);
        plan.check_connections(snapshot, &connections);
        if self.state.settings.message_queue.is_none() {
            plan.check_tls(&connections);
        }
        self.check_locked_users(snapshot, &mut plan);
        plan.check_passive_declarations(snapshot, &overview);
        plan.check_failed_queues();
        if !connections.is_empty() && self.source.has_alarm().await? {
            plan.blockers.push("the source has a memory or disk alarm, so messages without confirms may wait in blocked connections, and the switch would lose them; end the alarm, or stop the clients".to_owned());
        }
        plan.check_links(snapshot, &connections);
        for vhost in snapshot
            .vhosts
            .iter()
            .filter_map(|name| snapshot.topology.vhost(name))
        {
            plan.count(vhost, &connections);
            plan.check_connection_limit(vhost, &connections);
            plan.check_queues(snapshot, vhost, &overview);
            plan.check_old_messages(snapshot, vhost);
            plan.check_routing(vhost);
        }
        for skipped in &snapshot.skipped {
            if skipped.is_error {
                plan.blockers.push(format!(
                    "{skipped}; remove this cause at the source, or delete the object there"
                ));
            } else {
                plan.warnings.push(skipped.to_string());
            }
        }
        shorten(&mut plan.blockers);
        shorten(&mut plan.warnings);
        Ok(plan)
    }

    pub(crate) fn find_amqp_uri(&self, overview: &Overview) -> Result<String> {
        match &self.state.settings.amqp_uri {
            Some(uri) => Ok(uri.clone()),
            None => self.source.amqp_uri(overview),
        }
    }

    /// Logs in at the AMQP port. The switch checks it again with a user that only the source has.
    async fn try_amqp(&self, uri: &str, overview: &Overview) -> Result<()> {
        let settings = &self.state.settings;
        let server = settings.amqp_server(uri, &settings.username, &settings.password)?;
        let port = format!("the AMQP port {}:{}", server.host, server.port);
        let client = match in_time(open_remote(&server, "/", CONNECTION_NAME, "")).await {
            Ok(client) => client,
            Err(error) => {
                return match error.downcast_ref() {
                    // The login has succeeded. The administrator needs no access to the virtual host.
                    Some(ClientError::Closed {
                        code: ReplyCode::NotAllowed,
                        ..
                    }) => Ok(()),
                    _ => Err(error.context(format!("{port} is unusable"))),
                };
            }
        };
        let is_same = client.is_warren() == overview.is_warren();
        in_time(client.close()).await?;
        ensure!(
            is_same,
            "{port} belongs to another broker than the management API"
        );
        Ok(())
    }

    async fn check_lockout(&self, snapshot: &Snapshot, plan: &mut Plan) -> Result<()> {
        if let Err(error) = connection_limits(&self.source).await {
            if !has_status(&error, StatusCode::NOT_FOUND) {
                return Err(error);
            }
            plan.blockers.push(
                "the source has no connection limits for users, which the switch needs; upgrade it"
                    .to_owned(),
            );
        }
        let all: Vec<Permissions> = self.source.list("/api/permissions").await?;
        let mover = self.state.mover();
        plan.blockers.extend(self.forgotten_lockout(&all));
        if snapshot.is_of_warren {
            plan.blockers
                .extend(self.blockers_of_warren(snapshot, &all).await?);
        }
        let of_others = users_of_other_vhosts(&all, &snapshot.vhosts);
        let mut shared = BTreeSet::new();
        for Permissions { user, vhost, .. } in
            all.iter().filter(|it| snapshot.vhosts.contains(&it.vhost))
        {
            if user.starts_with(MOVER_PREFIX) && *user != mover {
                plan.blockers.push(format!(
                    "another migration moves virtual host '{vhost}'; if its broker is lost, delete the user and the policy '{user}' at the source, and give the other users their earlier connection limits and permissions"
                ));
            } else if of_others.contains(user.as_str()) {
                shared.insert(user);
            }
        }
        if !shared.is_empty() && self.state.settings.message_queue.is_none() {
            plan.warnings.push(format!(
                "the users {} also have virtual hosts that stay, so the switch removes their permissions instead of limiting their \
                 connections. Spring's listeners with these users may need a restart",
                names(shared)
            ));
        }
        Ok(())
    }

    /// Checks that the copy replaces no virtual host that is in use in this broker.
    async fn check_own_vhosts(&self, snapshot: &Snapshot, plan: &mut Plan) {
        let topology = self.topology();
        let connections = self.handles.connections.all();
        let messages = self.message_counts(&topology).await;
        for name in snapshot.vhosts.difference(&self.state.vhosts) {
            let Some(vhost) = topology.vhost(name) else {
                continue;
            };
            if let Some(theirs) = snapshot.topology.vhost(name) {
                plan.check_vhost_settings(vhost.record(), theirs.record());
            }
            let own_objects = Difference::of(&topology, &snapshot.topology, name).names();
            let content = if connections.iter().any(|it| it.vhost() == name) {
                "clients".to_owned()
            } else if vhost.queues().any(|it| messages.contains_key(&it.id)) {
                "messages".to_owned()
            } else if !own_objects.is_empty() {
                format!(
                    "objects that the source lacks or declares otherwise ({})",
                    names(own_objects)
                )
            } else {
                continue;
            };
            plan.blockers.push(format!(
                "virtual host '{name}' has {content} in this broker, and a migration replaces it; remove them, or select other virtual hosts"
            ));
        }
    }

    /// Checks that this broker can take the backlog.
    async fn check_resources(&self, snapshot: &Snapshot, plan: &mut Plan) -> Result<()> {
        #[derive(Deserialize)]
        struct Size {
            vhost: String,
            message_bytes: Option<u64>,
        }
        let alarms = &self.handles.alarms;
        if let Some(reason) = alarms.current().reason() {
            plan.blockers.push(format!(
                "this broker blocks publishers ({reason}); end its alarm"
            ));
        }
        let sizes: Vec<Size> = self
            .source
            .list("/api/queues?columns=vhost,message_bytes")
            .await?;
        let bytes: u64 = sizes
            .iter()
            .filter(|it| snapshot.vhosts.contains(&it.vhost))
            .filter_map(|it| it.message_bytes)
            .sum();
        plan.seconds = plan.seconds.max(bytes.div_ceil(MESSAGES_PER_SECOND << 10));
        for vhost in snapshot.topology.vhosts() {
            // The copy has the same limit, and it applies to the movers.
            if let Some(rate @ 1..) = vhost.record().limits.max_published_bytes_per_second {
                let own = sizes.iter().filter(|it| *it.vhost == **vhost.name());
                let bytes: u64 = own.filter_map(|it| it.message_bytes).sum();
                plan.seconds = plan.seconds.max(bytes.div_ceil(rate));
            }
        }
        let free = alarms.volume().free;
        // The free space is 0 before the first measurement.
        if free > 0 && bytes > free {
            plan.blockers.push(format!("the backlog has {bytes} bytes, and the volume of this broker has {free} free; consume messages, or enlarge the volume"));
        }
        Ok(())
    }

    fn check_own_users(&self, snapshot: &Snapshot, plan: &mut Plan) {
        let topology = self.topology();
        let node_user = self.handles.importer.authentication.node_user(&topology);
        for user in snapshot
            .topology
            .users()
            .filter(|it| !self.copies_user(&it.name))
        {
            let name = &*user.name;
            let own = topology.user(name);
            if own.is_some_and(|it| it.limits.max_connections == Some(0)) {
                plan.blockers.push(format!("this broker has its own user '{name}' with max-connections 0, as after an interrupted migration; clear that limit, or delete the user"));
            } else if own.is_none() && node_user.as_deref() != Some(name) {
                plan.warnings.push(format!("the user '{name}' is not copied; if applications use it, create it in this broker"));
            } else if own.is_none_or(|own| own.password != user.password) {
                plan.warnings.push(format!(
                    "this broker has its own user '{name}', which keeps its password and tags; if the source's user has another password, change it in the applications"
                ));
            }
            if own.is_some_and(|own| own.tags != user.tags || own.limits != user.limits) {
                plan.warnings.push(format!(
                    "the user '{name}' has other tags or limits at the source, and keeps those of this broker; if the source has restricted it, do the same here"
                ));
            }
        }
    }

    fn check_locked_users(&self, snapshot: &Snapshot, plan: &mut Plan) {
        let locked: BTreeSet<_> = snapshot
            .topology
            .users()
            .filter(|it| it.limits.max_connections == Some(0) && self.copies_user(&it.name))
            .map(|it| &it.name)
            .collect();
        if !locked.is_empty() {
            plan.warnings.push(format!("the users {} have max-connections 0, so this broker will refuse them too. If an earlier migration has left this limit, clear it at the source", names(locked)));
        }
    }
}

impl Plan {
    fn count(&mut self, vhost: &Vhost, connections: &[SourceConnection]) {
        let name = vhost.name().to_string();
        self.vhosts.push(VhostPlan {
            exchanges: vhost.exchanges().filter(|it| is_declared(it)).count(),
            queues: vhost.queues().filter(|it| is_copied(it)).count(),
            bindings: vhost.bindings().count(),
            policies: vhost.policies().count(),
            messages: self
                .queues
                .iter()
                .filter(|it| it.vhost == name)
                .filter_map(|it| it.messages)
                .sum(),
            connections: connections.iter().filter(|it| it.vhost == name).count(),
            name,
        });
    }

    /// Warns if the copy replaces settings that a virtual host has in this broker.
    fn check_vhost_settings(&mut self, ours: &VhostRecord, theirs: &VhostRecord) {
        let mut replaced = Vec::new();
        let copied = copied_limits(ours.limits, theirs.limits).values();
        for (index, limit) in ours.limits.values().into_iter().enumerate() {
            if let Some(value) = limit
                && limit != copied[index]
            {
                replaced.push(format!("{} {value}", VhostLimits::NAMES[index]));
            }
        }
        if let (Some(own), Some(other)) = (&ours.default_queue_type, &theirs.default_queue_type)
            && own != other
        {
            replaced.push(format!("the default queue type {own}"));
        }
        if !replaced.is_empty() {
            self.warnings.push(format!(
                "virtual host '{}' has {} in this broker. The copy has the settings of the source instead, and an undo does not \
                 restore these; set them again after the migration",
                ours.name,
                replaced.join(", ")
            ));
        }
    }

    fn check_connections(&mut self, snapshot: &Snapshot, connections: &[SourceConnection]) {
        let mut protocols = BTreeSet::new();
        let mut external_users = BTreeSet::new();
        for connection in connections {
            let protocol = &connection.protocol;
            if !protocol.is_empty() && !protocol.ends_with(" 0-9-1") {
                protocols.insert(protocol);
            }
            if !connection.is_internal() && snapshot.topology.user(&connection.user).is_none() {
                external_users.insert(&connection.user);
            }
        }
        if !protocols.is_empty() {
            self.blockers.push(format!(
                "clients of the source use {}, and Warren has only AMQP 0-9-1; stop them, or select other virtual hosts",
                names(protocols)
            ));
        }
        if !external_users.is_empty() {
            self.warnings.push(format!(
                "the source does not store the users {}, so they are not copied, and the switch cannot refuse their connections. \
                 Configure their login in this broker, and change their address before the switch",
                names(external_users)
            ));
        }
    }

    fn check_tls(&mut self, connections: &[SourceConnection]) {
        let with_tls = connections.iter().filter(|it| it.ssl == Some(true));
        let users: BTreeSet<_> = with_tls.map(|it| &it.user).collect();
        if !users.is_empty() {
            self.warnings.push(format!(
                "the users {} connect with TLS, whose settings are not copied. Check that they trust the certificate of this \
                 broker, and that it accepts their client certificates",
                names(users)
            ));
        }
    }

    fn check_failed_queues(&mut self) {
        let failed: Vec<_> = self
            .queues
            .iter()
            .filter(|it| it.failed_state().is_some())
            .map(|it| format!("{} in {}", it.name, it.vhost))
            .collect();
        if !failed.is_empty() {
            self.warnings.push(format!("the queues {} do not answer, so their messages are not counted, and clients would wait for them in a switch; repair or delete them", names(failed)));
        }
    }

    /// RabbitMQ checks the permissions for passive declarations since 4.2.6.
    fn check_passive_declarations(&mut self, snapshot: &Snapshot, overview: &Overview) {
        let version = overview.rabbitmq_version.split(['.', '+', '-']);
        if version.map_while(|it| it.parse::<u32>().ok()).ge([4, 2, 6]) {
            return;
        }
        let restricted: BTreeSet<_> = snapshot
            .topology
            .permissions()
            .filter(|it| {
                [&it.configure, &it.write, &it.read]
                    .iter()
                    .all(|pattern| !matches!(pattern.as_str(), ".*" | "^.*" | "^.*$"))
            })
            .map(|it| &it.user)
            .collect();
        if !restricted.is_empty() {
            self.warnings.push(format!(
                "the users {} will need a permission for each queue and exchange that they declare passively, as in RabbitMQ 4.3; \
                 otherwise they get the error 403",
                names(restricted)
            ));
        }
    }

    fn check_connection_limit(&mut self, vhost: &Vhost, connections: &[SourceConnection]) {
        let Some(limit) = vhost.record().limits.max_connections else {
            return;
        };
        let name = vhost.name();
        let open = connections.iter().filter(|it| *it.vhost == **name).count();
        if limit == 0 {
            self.blockers.push(format!(
                "virtual host '{name}' has max-connections 0 at the source, as after a finished migration; select other virtual hosts, or remove the limit"
            ));
        } else if (open + MIGRATION_MOVERS) as u64 > u64::from(limit) {
            self.warnings.push(format!(
                "virtual host '{name}' has max-connections {limit}, and its clients and the {MIGRATION_MOVERS} movers need more, so the \
                 switch may be refused; raise the limit at the source"
            ));
        }
    }

    fn check_queues(&mut self, snapshot: &Snapshot, vhost: &Vhost, overview: &Overview) {
        let topology = &snapshot.topology;
        if overview.rabbitmq_version.starts_with("3.") {
            self.warn_about(vhost, |queue| {
                    topology.settings(queue).kind == QueueKind::Quorum
                        && queue.argument("x-delivery-limit").is_none()
                        && topology.policy_of(queue).get("delivery-limit").is_none()
                },
                "will drop or dead-letter a message after 20 failed deliveries, as in RabbitMQ 4; to prevent that, give them a policy with a high delivery-limit",
            );
            self.warn_about(
                vhost,
                |queue| topology.settings(queue).kind == QueueKind::Quorum,
                "will deliver messages by their priority, which quorum queues of RabbitMQ 3 ignore",
            );
        }
        self.warn_about(vhost, |queue| topology.settings(queue).kind == QueueKind::Stream,
            "are streams. Their offsets will count from 0 at the oldest retained message, without gaps, and their times will be those of the switch. \
             Consumers that store an offset or a time have to adjust it; the header x-migration-offset has the old offset");
        self.warn_about(vhost, |queue| queue.auto_delete,
            "are auto-delete queues; if they have consumers at the switch, the source deletes them with their messages");
        self.warn_about(
            vhost,
            |queue| topology.settings(queue).message_ttl.is_some(),
            "have a message TTL, which starts again when a message moves. Unacknowledged messages that are older, such as Celery's tasks \
             with a countdown, expire when a switch or an undo closes their consumer, as in a restart",
        );
        self.warn_about(vhost, |queue| topology.settings(queue).expires.is_some(), "expire when they are unused; if a switch or an undo keeps their consumers away for that long, the source can delete them with their messages");
        self.warn_about(vhost, |queue| LengthLimit::of(&topology.settings(queue)).is_some(), "drop their oldest messages at a length limit; if they are nearly full, unacknowledged messages that return at the switch, and repetitions after a failure, push some out");
        self.warn_about(
            vhost,
            |queue| topology.settings(queue).retry_delay.is_some(),
            "have a retry delay; messages that consumers hold at the switch move only after it",
        );
        self.warn_about(
            vhost,
            |queue| topology.settings(queue).deduplication.is_some(),
            "will drop messages with a repeated x-deduplication-header, also from the backlog, even if the source lacks the plugin \
             for that. They will not recognise duplicates of messages that were consumed before the switch",
        );
        self.warn_about(
            vhost,
            |queue| !queue.durable && !queue.auto_delete,
            "are not durable; a restart of the broker that has their messages deletes them",
        );
        self.warn_about(vhost, |queue| topology.settings(queue).delivery_limit.is_some_and(|limit| limit < LOW_DELIVERY_LIMIT), "have a low delivery limit; the switch and each lost connection of a mover count as one failed delivery");
    }

    /// Warns of messages that the source keeps although the settings of their queue do not ask for it.
    fn check_old_messages(&mut self, snapshot: &Snapshot, vhost: &Vhost) {
        let topology = &snapshot.topology;
        let with_backlog: BTreeSet<String> = self
            .queues
            .iter()
            .filter(|it| *it.vhost == **vhost.name() && it.messages != Some(0))
            .map(|it| it.name.clone())
            .collect();
        self.warn_about(
            vhost,
            |queue| {
                with_backlog.contains(&*queue.name)
                    && topology.policy_of(queue).get("message-ttl").is_some()
            },
            "have a backlog and a policy with message-ttl. Messages that are older than this policy do not expire at the source, \
             but will expire here; consume them first, or change the policy",
        );
        if snapshot.is_of_warren {
            return;
        }
        self.warn_about(
            vhost,
            |queue| {
                let settings = topology.settings(queue);
                settings.kind == QueueKind::Stream
                    && (settings.max_age.is_some() || settings.max_length_bytes.is_some())
            },
            "are streams with a retention limit, beyond which this broker deletes each message. RabbitMQ keeps up to a further \
             segment, by default 500 MB; if consumers need that history, raise the limit first",
        );
    }

    /// Adds a warning if the virtual host has queues of some kind.
    fn warn_about(
        &mut self,
        vhost: &Vhost,
        is_affected: impl Fn(&QueueRecord) -> bool,
        effect: &str,
    ) {
        let affected: BTreeSet<_> = vhost
            .queues()
            .filter(|it| is_affected(it))
            .map(|it| &it.name)
            .collect();
        if !affected.is_empty() {
            self.warnings.push(format!(
                "in virtual host '{}', the queues {} {effect}",
                vhost.name(),
                names(affected)
            ));
        }
    }

    fn check_routing(&mut self, vhost: &Vhost) {
        let name = vhost.name();
        let hashing: BTreeSet<_> = vhost
            .exchanges()
            .filter(|it| {
                matches!(
                    it.kind,
                    ExchangeKind::ConsistentHash | ExchangeKind::ModulusHash
                )
            })
            .map(|it| &it.name)
            .collect();
        if !hashing.is_empty() {
            self.warnings.push(format!("in virtual host '{name}', the exchanges {} will send most keys to other queues than before; if the order of a key matters, let their queues run empty before the switch", names(hashing)));
        }
        let inexact: BTreeSet<_> = vhost
            .bindings()
            .filter(|it| {
                vhost
                    .exchange(&it.source)
                    .is_some_and(|it| it.kind == ExchangeKind::Headers)
                    && has_inexact_value(&it.arguments)
            })
            .map(|it| it.source)
            .collect();
        if !inexact.is_empty() {
            self.warnings.push(format!("in virtual host '{name}', bindings of the exchanges {} compare binary or nested headers, which the source does not export exactly. They may match no message until their applications declare them again", names(inexact)));
        }
    }
}

fn has_inexact_value(arguments: &[u8]) -> bool {
    Table::new(arguments)
        .iter()
        .flatten()
        .any(|(name, value)| match value {
            _ if name.starts_with("x-") => false,
            Value::Array(_) | Value::Table(_) => true,
            other => other.as_str().is_some_and(|it| {
                it.starts_with("Not UTF-8") || it.contains(char::REPLACEMENT_CHARACTER)
            }),
        })
}

fn shorten(notes: &mut Vec<String>) {
    let more = notes.len().saturating_sub(MIGRATION_NOTES);
    if more > 0 {
        notes.truncate(MIGRATION_NOTES);
        notes.push(format!(
            "{more} more are not listed; to read them, plan fewer virtual hosts at a time"
        ));
    }
}
