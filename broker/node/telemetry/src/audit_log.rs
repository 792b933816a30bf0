//! The audit log: logins, changes of the topology, purges, and refused actions. Its events have the
//! target `audit`, so a filter such as `warn,audit=info` selects them.
//!
//! | field | meaning |
//! |---|---|
//! | `user` | the acting user; `""` if the client has not sent one |
//! | `action` | `login`, an AMQP method such as `queue.declare`, or an action such as `user.put` |
//! | `outcome` | `ok` or `refused` |
//! | `mechanism` | the SASL mechanism of a login |
//! | `vhost`, `object` | the virtual host and the object of the action, if it has one |
//! | `reason` | the reason for a refusal or a closed connection |
//! | `peer`, `connection_id` | the origin, from the span of the event |
//!
//! Without `peer` and `connection_id`, the node itself has acted: as `definitions` for its
//! definitions file, or as `authentication` for a new password hash. Users may have the same names.
//!
//! Some events are sampled:
//!
//! * A user's successful HTTP logins from one address are logged every ten minutes, because each
//!   request is a login.
//! * Refused logins of one source address are logged up to 60 times a minute. Attempts that were
//!   refused without a check are logged once a minute.
//! * Refused HTTP requests are sampled by user. Their `action` is the method and the path without
//!   names.
//!
//! Once a minute, a summary line gives the `count` and `source` of the suppressed events. The
//! source is omitted if there were too many sources.
//!
//! Exclusive and non-durable queues and their bindings are logged at debug level, because they
//! change with every client.

use std::fmt::Display;
use std::net::IpAddr;

use tracing::{Level, Span, debug, enabled, info, warn};
use warren_topology::{AdministrationChange, Change, Destination, Identity, Topology};

/// Logs a login attempt. `refused` is the reason if it failed.
pub fn login(user: &str, mechanism: &str, refused: Option<&dyn Display>) {
    match refused {
        None => info!(target: "audit", user, mechanism, action = "login", outcome = "ok", "login"),
        Some(reason) => {
            warn!(target: "audit", user, mechanism, action = "login", outcome = "refused", %reason, "login refused");
        }
    }
}

/// Logs how many refused logins weren't logged individually.
pub fn logins_refused(source: Option<IpAddr>, count: u64) {
    let source = source.map(tracing::field::display);
    warn!(target: "audit", source, count, action = "login", outcome = "refused", "logins refused");
}

/// The object of an action. Both names are empty if the action has none.
#[derive(Debug, Clone, Copy, Default)]
pub struct Object<'a> {
    /// The virtual host of the object.
    pub vhost: &'a str,
    /// The name of the object.
    pub name: &'a str,
}

/// Logs that a user was refused an action for lack of permissions.
pub fn refused(user: &str, action: &str, object: Object<'_>, reason: &str) {
    let Object {
        vhost,
        name: object,
    } = object;
    warn!(target: "audit", user, action, vhost, object, outcome = "refused", reason, "refused");
}

/// Logs how many refused HTTP requests weren't logged individually.
pub fn denials(user: Option<&str>, count: u64) {
    warn!(target: "audit", user, count, outcome = "refused", "requests refused");
}

/// Logs that an administrator has closed a connection.
pub fn closed(user: &str, connection: &str, reason: &str) {
    let action = "connection.close";
    info!(target: "audit", user, action, object = connection, outcome = "ok", reason, "connection closed");
}

/// Logs the purge of a queue.
pub fn purged(user: &str, vhost: &str, queue: &str) {
    let action = "queue.purge";
    info!(target: "audit", user, action, vhost, object = queue, outcome = "ok", "purge");
}

/// Logs that a user has deleted `count` selected messages from a queue.
pub fn discarded(user: &str, vhost: &str, queue: &str, count: u64) {
    let action = "queue.discard";
    info!(target: "audit", user, action, vhost, object = queue, count, outcome = "ok", "discard");
}

/// Logs that a user has begun to restore a queue, or all queues of a virtual host.
pub fn restored(user: &str, vhost: &str, queue: Option<&str>, time: &str) {
    let action = "queue.restore";
    info!(target: "audit", user, action, vhost, object = queue, time, outcome = "ok", "restore");
}

/// A topology change to be logged once it is durable.
#[derive(Debug)]
pub struct PendingChange {
    /// The span of the request.
    span: Span,
    user: String,
    action: &'static str,
    vhost: String,
    object: String,
    lasts: bool,
}

impl PendingChange {
    /// Prepares the audit event, or returns `None` if it wouldn't be logged. `topology` is the
    /// state before the change, and `span` is the request's span.
    pub fn new(
        identity: &Identity,
        span: &Span,
        change: &Change,
        topology: &Topology,
    ) -> Option<Self> {
        let lasts = change.is_logged();
        if !enabled!(target: "audit", Level::INFO)
            || (!lasts && !enabled!(target: "audit", Level::DEBUG))
        {
            return None;
        }
        let ChangeDescription {
            action,
            vhost,
            object,
        } = describe(change, topology)?;
        Some(Self {
            span: span.clone(),
            user: identity.name().to_string(),
            action,
            vhost,
            object,
            lasts,
        })
    }

    /// Logs the change after it has become durable.
    pub fn log(self) {
        let Self {
            span,
            user,
            action,
            vhost,
            object,
            lasts,
        } = self;
        span.in_scope(|| match lasts {
            true => info!(target: "audit", user, action, vhost, object, outcome = "ok", "change"),
            false => debug!(target: "audit", user, action, vhost, object, outcome = "ok", "change"),
        });
    }
}

/// The description of a change in the audit log.
struct ChangeDescription {
    /// A method of AMQP such as `queue.declare`, or an administrative action such as `user.put`.
    action: &'static str,
    /// The virtual host, or an empty string.
    vhost: String,
    object: String,
}

impl ChangeDescription {
    fn new(action: &'static str, vhost: &str, object: &str) -> Option<Self> {
        Some(Self {
            action,
            vhost: vhost.to_owned(),
            object: object.to_owned(),
        })
    }
}

/// Describes a change. `None`: the change is internal to the broker and is not logged.
fn describe(change: &Change, topology: &Topology) -> Option<ChangeDescription> {
    match change {
        Change::CreateExchange(record) => {
            ChangeDescription::new("exchange.declare", &record.vhost, &record.name)
        }
        Change::DeleteExchange { vhost, name, .. } => {
            ChangeDescription::new("exchange.delete", vhost, name)
        }
        Change::CreateQueue(record) => {
            ChangeDescription::new("queue.declare", &record.vhost, &record.name)
        }
        Change::DeleteQueue { id, .. } => {
            let record = topology.queue_by_id(*id)?;
            ChangeDescription::new("queue.delete", &record.vhost, &record.name)
        }
        Change::RenameQueue { id, name } => {
            let record = topology.queue_by_id(*id)?;
            let object = format!("{} -> {name}", record.name);
            ChangeDescription::new("queue.rename", &record.vhost, &object)
        }
        Change::Bind(record) | Change::Unbind(record) => {
            let binds = matches!(change, Change::Bind(_));
            let (action, destination) = match &record.destination {
                Destination::Queue(id) => {
                    let action = if binds { "queue.bind" } else { "queue.unbind" };
                    (
                        action,
                        topology
                            .queue_by_id(*id)
                            .map(|queue| queue.name.to_string())
                            .unwrap_or_default(),
                    )
                }
                Destination::Exchange(name) => (
                    if binds {
                        "exchange.bind"
                    } else {
                        "exchange.unbind"
                    },
                    name.to_string(),
                ),
            };
            let object = format!(
                "{} -> {destination} [{}]",
                record.source, record.routing_key
            );
            ChangeDescription::new(action, &record.vhost, &object)
        }
        Change::PauseQueue { id, paused, .. } => {
            let record = topology.queue_by_id(*id)?;
            ChangeDescription::new(
                if *paused {
                    "queue.pause"
                } else {
                    "queue.resume"
                },
                &record.vhost,
                &record.name,
            )
        }
        Change::QueueIds { .. } => None,
        Change::Administration(change) => describe_administration(change),
    }
}

fn describe_administration(change: &AdministrationChange) -> Option<ChangeDescription> {
    let (action, vhost, object) = match change {
        AdministrationChange::PutVhost(record) => ("vhost.put", "", record.name.to_string()),
        AdministrationChange::DeleteVhost { name } => ("vhost.delete", "", name.to_string()),
        AdministrationChange::PutUser(record) => ("user.put", "", record.name.to_string()),
        AdministrationChange::DeleteUser { name } => ("user.delete", "", name.to_string()),
        AdministrationChange::PutPermissions(record) => {
            ("permissions.put", &*record.vhost, record.user.to_string())
        }
        AdministrationChange::DeletePermissions { user, vhost } => {
            ("permissions.delete", &**vhost, user.to_string())
        }
        AdministrationChange::PutTopicPermissions(record) => (
            "topic_permissions.put",
            &*record.vhost,
            format!("{} {}", record.user, record.exchange),
        ),
        AdministrationChange::DeleteTopicPermissions {
            user,
            vhost,
            exchange,
        } => (
            "topic_permissions.delete",
            &**vhost,
            format!("{user} {exchange}"),
        ),
        AdministrationChange::PutPolicy(policy) => {
            ("policy.put", &*policy.vhost, policy.name.to_string())
        }
        AdministrationChange::DeletePolicy { vhost, name, .. } => {
            ("policy.delete", &**vhost, name.to_string())
        }
        AdministrationChange::PutShovel(shovel) => {
            ("shovel.put", &*shovel.vhost, shovel.name.to_string())
        }
        AdministrationChange::DeleteShovel { vhost, name } => {
            ("shovel.delete", &**vhost, name.to_string())
        }
        AdministrationChange::SetMigration(Some(_)) => ("migration.put", "", String::new()),
        AdministrationChange::SetMigration(None) => ("migration.delete", "", String::new()),
        AdministrationChange::PutGlobalParameter { name, .. } => {
            ("global_parameter.put", "", name.to_string())
        }
        AdministrationChange::DeleteGlobalParameter { name } => {
            ("global_parameter.delete", "", name.to_string())
        }
    };
    ChangeDescription::new(action, vhost, &object)
}
