//! The plan: what would move, what blocks it, and what applications will notice. Making one changes neither broker.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use axum::http::StatusCode;
use serde::Deserialize;
use warren_amqp::ReplyCode;
use warren_amqp_client::ClientError;
use warren_contract::migration::{CopiedUser, Plan, VhostSummary};
use warren_queue::QueueKind;
use warren_topology::{ExchangeKind, Vhost, VhostLimits, VhostRecord};
use warren_transfer::shovel::open_remote;

use crate::copy::copied_limits;
use crate::difference::{Difference, is_copied, is_declared};
use crate::limits::{MIGRATION_MOVERS, MIGRATION_NOTES};
use crate::links::{SEE_GUIDE, federated_exchanges};
use crate::lockout::{connection_limits, users_of_other_vhosts};
use crate::movers::{CONNECTION_NAME, in_time};
use crate::names::{label, list, names};
use crate::policies::policy_conflicts;
use crate::risks::Facts;
use crate::run::Run;
use crate::snapshot::Snapshot;
use crate::source::{Overview, SourceConnection, SourceQueue, has_status};
use crate::state::{Permissions, USER_PREFIX};

/// The transfer rate for the estimate, in 1 KiB messages per second. A classic queue in RabbitMQ is the slowest source.
const MESSAGES_PER_SECOND: u64 = 20_000;

/// A plan, with the findings that `prepare` needs beyond it.
pub(crate) struct Survey {
    pub(crate) plan: Plan,
    pub(crate) queues: Vec<SourceQueue>,
    pub(crate) amqp_uri: String,
}

impl Run<'_> {
    /// Inspects the source, whose definitions are `snapshot`. `tries_amqp` also tests its AMQP endpoint.
    pub(crate) async fn survey(&self, snapshot: &Snapshot, tries_amqp: bool) -> Result<Survey> {
        snapshot.check_has(&self.state.address.vhosts)?;
        let overview = self.source.overview().await?;
        let amqp_uri = self.source.amqp_uri(&overview)?;
        let mut queues = self.source.queues().await?;
        queues.retain(|it| snapshot.vhosts.contains(&it.vhost));
        let path = "/api/connections?columns=name,vhost,user,protocol,ssl";
        let mut connections: Vec<SourceConnection> = self.source.list(path).await?;
        connections
            .retain(|it| snapshot.vhosts.contains(&it.vhost) && !it.user.starts_with(USER_PREFIX));
        let facts = Facts {
            snapshot,
            overview: &overview,
            connections: &connections,
            static_shovels: &self.source.static_shovels().await?,
            compatibility: self.handles.amqp.rabbitmq_version,
        };
        let messages: u64 = queues.iter().filter_map(|it| it.messages).sum();
        let mut plan = Plan {
            product: format!("{} {}", overview.product_name, overview.product_version),
            users: self.users_to_copy(snapshot),
            seconds: messages.div_ceil(MESSAGES_PER_SECOND),
            risks: facts.risks(),
            ..Plan::default()
        };
        plan.blockers
            .extend(snapshot.outage.as_ref().map(ToString::to_string));
        if tries_amqp && let Err(error) = self.try_amqp(&amqp_uri, &overview).await {
            plan.blockers.push(format!(
                "{error:#}. Set the AMQP URI at which this broker can reach the source"
            ));
        }
        if !connections.is_empty() && self.source.has_alarm().await? {
            plan.blockers.push(
                "the source has a memory or disk alarm, so the cutover would lose unconfirmed messages in blocked connections. \
                 Clear the alarm, or stop the clients"
                    .to_owned(),
            );
        }
        self.check_lockout(snapshot, &mut plan).await?;
        self.check_own_vhosts(snapshot, &mut plan).await;
        self.check_own_users(snapshot, &mut plan);
        self.check_resources(snapshot, &mut plan).await?;
        plan.blockers
            .extend(policy_conflicts(&self.source, snapshot).await?);
        check_connections(&facts, self.state.address.has_tenants(), &mut plan);
        check_links(snapshot, &mut plan);
        check_behaviour(&facts, &queues, &mut plan);
        for name in &snapshot.vhosts {
            if let Some(vhost) = snapshot.topology.vhost(name) {
                let summary = summarize(vhost, &queues, &connections);
                check_connection_limit(vhost, summary.connections, &mut plan);
                plan.vhosts.push(summary);
            }
        }
        for skipped in &snapshot.skipped {
            if skipped.is_error {
                plan.blockers
                    .push(format!("{skipped}. Fix or delete it at the source"));
            } else {
                plan.warnings.push(skipped.to_string());
            }
        }
        shorten(&mut plan.blockers);
        shorten(&mut plan.warnings);
        Ok(Survey {
            plan,
            queues,
            amqp_uri,
        })
    }

    fn users_to_copy(&self, snapshot: &Snapshot) -> Vec<CopiedUser> {
        let users = snapshot.topology.users();
        users
            .filter(|it| self.copies_user(&it.name))
            .map(|it| CopiedUser {
                name: it.name.to_string(),
                tags: it.tags.iter().map(ToString::to_string).collect(),
            })
            .collect()
    }

    /// Logs in at the AMQP endpoint.
    async fn try_amqp(&self, uri: &str, overview: &Overview) -> Result<()> {
        let server = self.source.amqp_server(uri)?;
        let endpoint = format!("the AMQP endpoint {}:{}", server.host, server.port);
        let client = match in_time(open_remote(&server, "/", CONNECTION_NAME, "")).await {
            Ok(client) => client,
            Err(error) => {
                return match error.downcast_ref() {
                    // The login worked, and the user just has no access to this virtual host.
                    Some(ClientError::Closed {
                        code: ReplyCode::NotAllowed,
                        ..
                    }) => Ok(()),
                    _ => Err(error.context(format!("cannot use {endpoint}"))),
                };
            }
        };
        let is_same = client.is_warren() == overview.is_warren();
        in_time(client.close()).await?;
        ensure!(
            is_same,
            "{endpoint} and the management API belong to different brokers"
        );
        Ok(())
    }

    /// Checks that the source's clients can be locked out.
    async fn check_lockout(&self, snapshot: &Snapshot, plan: &mut Plan) -> Result<()> {
        match connection_limits(&self.source).await {
            Ok(_) => {}
            Err(error) if has_status(&error, StatusCode::NOT_FOUND) => plan.blockers.push(
                "the cutover needs per-user connection limits, which the source lacks. Upgrade it"
                    .to_owned(),
            ),
            Err(error) => return Err(error),
        }
        let all = self.source.permissions().await?;
        plan.blockers.extend(self.forgotten_lockout(&all));
        if snapshot.is_of_warren {
            plan.blockers
                .extend(self.blockers_of_warren(snapshot, &all).await?);
        }
        let of_others = users_of_other_vhosts(&all, &snapshot.vhosts);
        let mut shared = BTreeSet::new();
        for Permissions { user, vhost, .. } in &all {
            if !snapshot.vhosts.contains(vhost) {
                continue;
            }
            if user.starts_with(USER_PREFIX) && *user != self.state.user() {
                plan.blockers.push(format!(
                    "another migration is moving virtual host '{vhost}'. If its broker is lost, delete the user and the policies \
                     named '{user}' at the source, and restore the other users' connection limits and permissions"
                ));
            } else if of_others.contains(user.as_str()) {
                shared.insert(user);
            }
        }
        if !shared.is_empty() && !self.state.address.has_tenants() {
            plan.warnings.push(format!(
                "the users {} also have access to virtual hosts that aren't being migrated, so the cutover removes their \
                 permissions instead of limiting their connections. Spring listeners with these users may need a restart",
                names(shared)
            ));
        }
        Ok(())
    }

    /// Checks that the copy replaces no virtual host that is in use here.
    async fn check_own_vhosts(&self, snapshot: &Snapshot, plan: &mut Plan) {
        let topology = self.topology();
        let connections = self.handles.connections.all();
        let messages = self.message_counts(&topology).await;
        for name in snapshot.vhosts.difference(&self.state.copy.vhosts) {
            let Some(vhost) = topology.vhost(name) else {
                continue;
            };
            if let Some(theirs) = snapshot.topology.vhost(name) {
                plan.warnings
                    .extend(replaced_settings(vhost.record(), theirs.record()));
            }
            let own_objects = Difference::of(&topology, &snapshot.topology, name).names();
            let content = if connections.iter().any(|it| it.vhost() == name) {
                "clients".to_owned()
            } else if vhost.queues().any(|it| messages.contains_key(&it.id)) {
                "messages".to_owned()
            } else if !own_objects.is_empty() {
                format!(
                    "objects that differ from the source ({})",
                    names(own_objects)
                )
            } else {
                continue;
            };
            plan.blockers.push(format!(
                "virtual host '{name}' already has {content} in this broker, and the migration would replace it. Remove them, or \
                 select other virtual hosts"
            ));
        }
    }

    /// Checks that this broker can take the backlog, and refines the estimate.
    async fn check_resources(&self, snapshot: &Snapshot, plan: &mut Plan) -> Result<()> {
        #[derive(Deserialize)]
        struct Size {
            vhost: String,
            message_bytes: Option<u64>,
        }
        let alarms = &self.handles.alarms;
        if let Some(reason) = alarms.current().reason() {
            plan.blockers.push(format!(
                "this broker is blocking publishers ({reason}). Clear its alarm"
            ));
        }
        let path = "/api/queues?columns=vhost,message_bytes";
        let sizes: Vec<Size> = self.source.list(path).await?;
        let mut total = 0;
        for vhost in snapshot.topology.vhosts() {
            let own = sizes.iter().filter(|it| *it.vhost == **vhost.name());
            let bytes: u64 = own.filter_map(|it| it.message_bytes).sum();
            if snapshot.vhosts.contains(&**vhost.name()) {
                total += bytes;
            }
            // The copy gets the same rate limit, and it applies to the movers.
            if let Some(rate @ 1..) = vhost.record().limits.max_published_bytes_per_second {
                plan.seconds = plan.seconds.max(bytes.div_ceil(rate));
            }
        }
        plan.seconds = plan.seconds.max(total.div_ceil(MESSAGES_PER_SECOND << 10));
        let free = alarms.volume().free;
        // Free space is 0 until the first measurement.
        if free > 0 && total > free {
            plan.blockers.push(format!(
                "the backlog needs {total} bytes, but this broker's volume has only {free} free. Consume messages first, or \
                 enlarge the volume"
            ));
        }
        Ok(())
    }

    /// Reports users that won't be able to connect here the way they do at the source.
    fn check_own_users(&self, snapshot: &Snapshot, plan: &mut Plan) {
        let topology = self.topology();
        let node_user = self.handles.importer.authentication.node_user(&topology);
        let mut locked = BTreeSet::new();
        for user in snapshot.topology.users() {
            let name = &*user.name;
            if self.copies_user(name) {
                locked.extend((user.limits.max_connections == Some(0)).then_some(name));
                continue;
            }
            let own = topology.user(name);
            if own.is_some_and(|it| it.limits.max_connections == Some(0)) {
                plan.blockers.push(format!(
                    "this broker has its own user '{name}' with max-connections 0, perhaps from an interrupted migration. Clear \
                     that limit, or delete the user"
                ));
            } else if own.is_none() && node_user.as_deref() != Some(name) {
                plan.warnings.push(format!(
                    "the user '{name}' is not copied. Create it here if applications need it"
                ));
            } else if own.is_none_or(|own| own.password != user.password) {
                plan.warnings.push(format!(
                    "this broker has its own user '{name}', which keeps its password and tags. Update the applications if the \
                     passwords differ"
                ));
            }
            if own.is_some_and(|own| own.tags != user.tags || own.limits != user.limits) {
                plan.warnings.push(format!(
                    "the user '{name}' has different tags or limits at the source, and they aren't copied. If the source restricts \
                     this user, do the same here"
                ));
            }
        }
        if !locked.is_empty() {
            plan.warnings.push(format!(
                "the users {} have max-connections 0, so this broker will refuse them too. If an earlier migration left that \
                 limit, clear it at the source",
                names(locked)
            ));
        }
        plan.warnings.extend(self.former_users_warning(snapshot));
        plan.warnings.extend(self.own_permissions_warning(snapshot));
    }
}

fn summarize(
    vhost: &Vhost,
    queues: &[SourceQueue],
    connections: &[SourceConnection],
) -> VhostSummary {
    let name = vhost.name().to_string();
    let queues = queues.iter().filter(|it| it.vhost == name);
    VhostSummary {
        exchanges: vhost.exchanges().filter(|it| is_declared(it)).count(),
        queues: vhost.queues().filter(|it| is_copied(it)).count(),
        bindings: vhost.bindings().count(),
        policies: vhost.policies().count(),
        messages: queues.filter_map(|it| it.messages).sum(),
        connections: connections.iter().filter(|it| it.vhost == name).count(),
        name,
    }
}

/// Returns a warning if the copy overwrites settings that a virtual host has here.
fn replaced_settings(ours: &VhostRecord, theirs: &VhostRecord) -> Option<String> {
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
    if replaced.is_empty() {
        return None;
    }
    Some(format!(
        "virtual host '{}' has {} in this broker, and will get the source's settings instead. Set yours again after the migration",
        ours.name,
        replaced.join(", ")
    ))
}

fn check_connections(facts: &Facts<'_>, has_tenants: bool, plan: &mut Plan) {
    let mut protocols = BTreeSet::new();
    let mut tls_users = BTreeSet::new();
    let mut unknown_users = BTreeSet::new();
    for connection in facts.connections {
        let protocol = &connection.protocol;
        if !protocol.is_empty() && !protocol.ends_with(" 0-9-1") {
            protocols.insert(protocol);
        }
        // The operator gives tenants the new CA.
        if connection.ssl == Some(true) && !has_tenants {
            tls_users.insert(&connection.user);
        }
        // Warren's definitions omit its default user and service accounts. For RabbitMQ, such users are a risk instead.
        if facts.snapshot.is_of_warren
            && !has_tenants
            && !connection.is_internal()
            && facts.snapshot.topology.user(&connection.user).is_none()
        {
            unknown_users.insert(&connection.user);
        }
    }
    if !protocols.is_empty() {
        plan.blockers.push(format!(
            "clients of the source use {}, but Warren speaks only AMQP 0-9-1. Stop them, or select other virtual hosts",
            names(protocols)
        ));
    }
    if !unknown_users.is_empty() {
        plan.warnings.push(format!(
            "the users {} are connected to the source but aren't in its definitions, so they are not copied. Make sure that \
             their applications can log in here",
            names(unknown_users)
        ));
    }
    if !tls_users.is_empty() {
        plan.warnings.push(format!(
            "the users {} connect with TLS, and TLS settings aren't copied. Check that they trust this broker's certificate, \
             and that it accepts theirs",
            names(tls_users)
        ));
    }
}

fn check_connection_limit(vhost: &Vhost, open: usize, plan: &mut Plan) {
    let name = vhost.name();
    match vhost.record().limits.max_connections {
        Some(0) => plan.blockers.push(format!(
            "virtual host '{name}' has max-connections 0 at the source, as after a finished migration. Select other virtual \
             hosts, or remove the limit"
        )),
        Some(limit) if (open + MIGRATION_MOVERS) as u64 > u64::from(limit) => {
            plan.warnings.push(format!(
                "virtual host '{name}' has max-connections {limit}, which leaves no room for the migration's {MIGRATION_MOVERS} \
                 connections. Raise the limit at the source, or the cutover may be refused"
            ));
        }
        _ => {}
    }
}

/// Blocks links that would keep publishing inside the source, and names those that stay behind.
fn check_links(snapshot: &Snapshot, plan: &mut Plan) {
    let links = &snapshot.links;
    if !links.local.is_empty() {
        plan.blockers.push(format!(
            "the shovels {} use the protocol 'local', which ignores their URIs, so they would keep using the source. Change it to \
             amqp091, with credentials and the address that your applications use",
            list(links.local.iter().cloned())
        ));
    }
    if !links.inbound.is_empty() {
        plan.blockers.push(format!(
            "the shovels {} would keep publishing inside the source after the cutover. Put credentials and the address that \
             your applications use into their URIs; {SEE_GUIDE}",
            list(links.inbound.iter().cloned())
        ));
    }
    for vhost in snapshot.topology.vhosts() {
        let has_upstream = snapshot
            .parameters
            .iter()
            .any(|it| *it.vhost == **vhost.name() && it.component == "federation-upstream");
        let federated = federated_exchanges(vhost);
        if has_upstream && !federated.is_empty() {
            plan.blockers.push(format!(
                "the federation links of the exchanges {} would keep publishing inside the source after the cutover. Replace \
                 them with shovels before you edit their policy or upstream, or RabbitMQ drops their backlog; {SEE_GUIDE}",
                list(federated)
            ));
        }
    }
    for parameter in &snapshot.parameters {
        let advice = match parameter.component.as_str() {
            "shovel" => "Recreate it in this broker and delete it there before you finish",
            "federation-upstream" => "Delete it there once you have replaced its links",
            _ => "Warren lacks its plugin",
        };
        plan.warnings.push(format!(
            "the {} {} stays at the source. {advice}",
            parameter.component,
            label(&parameter.vhost, &parameter.name)
        ));
    }
}

/// Warns about differences in behaviour that lose no messages.
fn check_behaviour(facts: &Facts<'_>, queues: &[SourceQueue], plan: &mut Plan) {
    let topology = &facts.snapshot.topology;
    let mut warn = |affected: BTreeSet<String>, text: &str| {
        if !affected.is_empty() {
            plan.warnings
                .push(format!("{text}. This affects {}", list(affected)));
        }
    };
    let failed = queues.iter().filter(|it| it.failed_state().is_some());
    warn(
        failed.map(|it| label(&it.vhost, &it.name)).collect(),
        "some queues are unresponsive, so their messages aren't counted and the cutover would wait for them. Repair or delete them",
    );
    warn(
        facts.queues(|_, it| it.retry_delay.is_some()),
        "messages that consumers hold at the cutover move only after their retry delay",
    );
    if !facts.overview.is_at_least([4, 0, 0]) {
        warn(
            facts.queues(|_, it| it.kind == QueueKind::Quorum),
            "quorum queues will honour message priorities, which RabbitMQ 3 ignores",
        );
    }
    if !facts.overview.is_at_least([4, 2, 6]) {
        let restricted = topology.permissions().filter(|it| {
            [&it.configure, &it.write, &it.read]
                .iter()
                .all(|pattern| !matches!(pattern.as_str(), ".*" | "^.*" | "^.*$"))
        });
        warn(
            restricted.map(|it| format!("user '{}'", it.user)).collect(),
            "a passive declaration will fail with 403 unless the user has some permission for that object, as in RabbitMQ 4.3",
        );
    }
    let exchanges = topology.vhosts().flat_map(Vhost::exchanges);
    let hashing = exchanges.filter(|it| {
        matches!(
            it.kind,
            ExchangeKind::ConsistentHash | ExchangeKind::ModulusHash
        )
    });
    warn(
        hashing.map(|it| label(&it.vhost, &it.name)).collect(),
        "hash exchanges will send most keys to different queues. If order matters, drain those queues before the cutover",
    );
    warn(
        facts.queues(|_, it| it.limits.max_rate.or(it.key_limits.max_rate).is_some()),
        "the backlog can leave the source only as fast as max-delivery-rate or max-delivery-rate-per-key allows. Drain those queues before the cutover",
    );
    plan.warnings.extend(facts.nack_warning());
}

fn shorten(notes: &mut Vec<String>) {
    let more = notes.len().saturating_sub(MIGRATION_NOTES);
    if more > 0 {
        notes.truncate(MIGRATION_NOTES);
        notes.push(format!(
            "{more} more aren't listed. Plan fewer virtual hosts at a time to see them"
        ));
    }
}
