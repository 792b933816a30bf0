//! Permission checks for all of the broker's protocols and APIs.
//!
//! A table maps each verb and resource to the permission it requires, and anything not listed is
//! denied. The requirements match RabbitMQ 4.3.6: for example, deleting a binding needs the same
//! permissions as creating it.

use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use warren_amqp::ReplyCode;
use warren_model::Exception;

use super::Topology;
use super::permission_records::Permission;
use super::records::{ExchangeKind, QueueRecord};
use super::token::TokenIdentity;
use super::users::{User, UserLimits};
use super::vhost::Vhost;

/// The user on whose behalf a request is made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Identity {
    /// The built-in user from the configuration, which has all permissions. The broker itself also
    /// uses this identity.
    Node(Arc<str>),
    /// A user stored in the topology. Permissions are looked up on every request.
    User(Arc<str>),
    /// A user authenticated by a token, which also carries the permissions. A stored user with the
    /// same name contributes only its limits.
    Token(Arc<TokenIdentity>),
}

impl Identity {
    /// Returns the user name.
    pub fn name(&self) -> &Arc<str> {
        match self {
            Self::Node(name) | Self::User(name) => name,
            Self::Token(token) => token.name(),
        }
    }
}

/// An operation on a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Verb {
    /// `connection.open`
    Open,
    /// `queue.declare` and `exchange.declare`
    Declare,
    /// Passive `queue.declare` and `exchange.declare`
    Find,
    /// `queue.delete` and `exchange.delete`
    Delete,
    /// Use as the source when binding or unbinding.
    BindFrom,
    /// Use as the destination when binding or unbinding.
    BindTo,
    /// Declare the resource with a dead-letter or alternate exchange, which receives its messages.
    RerouteFrom,
    /// Declare another resource with this exchange as its dead-letter or alternate exchange.
    RerouteTo,
    /// `basic.publish`
    Publish,
    /// `basic.consume`
    Consume,
    /// `basic.get`
    Get,
    /// `queue.purge`
    Purge,
    /// Create, change or delete an object that only administrators may change.
    Administer,
}

impl Verb {
    /// All verbs.
    pub const ALL: [Self; 13] = [
        Self::Open,
        Self::Declare,
        Self::Find,
        Self::Delete,
        Self::BindFrom,
        Self::BindTo,
        Self::RerouteFrom,
        Self::RerouteTo,
        Self::Publish,
        Self::Consume,
        Self::Get,
        Self::Purge,
        Self::Administer,
    ];
}

/// The kind of object being accessed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Resource {
    /// A virtual host and its limits.
    Vhost,
    /// An exchange.
    Exchange,
    /// A queue.
    Queue,
    /// Routing keys of a topic exchange.
    Topic,
    /// A user and its limits.
    User,
    /// Permissions and topic permissions of users.
    Permissions,
    /// A policy.
    Policy,
    /// An operator policy.
    OperatorPolicy,
}

impl Resource {
    /// All resources.
    pub const ALL: [Self; 8] = [
        Self::Vhost,
        Self::Exchange,
        Self::Queue,
        Self::Topic,
        Self::User,
        Self::Permissions,
        Self::Policy,
        Self::OperatorPolicy,
    ];
}

/// What a user needs in order to be granted access.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Requirement {
    /// The pattern for this permission must match the resource name.
    Permission(Permission),
    /// At least one of the configure, write and read patterns must match the resource name.
    OnePermission,
    /// Any permission in the virtual host.
    AnyPermission,
    /// The tag `administrator`.
    Administrator,
    /// The tag `administrator`, or `policymaker` and any permission in the virtual host.
    Policymaker,
}

/// Returns what an operation requires, or `None` if it is always denied.
const fn requirement(verb: Verb, resource: Resource) -> Option<Requirement> {
    use Permission::{Configure, Read, Write};
    Some(match (verb, resource) {
        (Verb::Open, Resource::Vhost) => Requirement::AnyPermission,
        (Verb::Declare | Verb::Delete, Resource::Exchange | Resource::Queue) => {
            Requirement::Permission(Configure)
        }
        (Verb::Find, Resource::Exchange | Resource::Queue) => Requirement::OnePermission,
        (Verb::BindFrom, Resource::Exchange | Resource::Topic) => Requirement::Permission(Read),
        (Verb::BindTo, Resource::Exchange | Resource::Queue) => Requirement::Permission(Write),
        (Verb::RerouteFrom, Resource::Exchange | Resource::Queue) => Requirement::Permission(Read),
        (Verb::RerouteTo, Resource::Exchange) => Requirement::Permission(Write),
        (Verb::Publish, Resource::Exchange | Resource::Topic) => Requirement::Permission(Write),
        (Verb::Consume | Verb::Get | Verb::Purge, Resource::Queue) => Requirement::Permission(Read),
        (Verb::Administer, Resource::Policy) => Requirement::Policymaker,
        (
            Verb::Administer,
            Resource::Vhost | Resource::User | Resource::Permissions | Resource::OperatorPolicy,
        ) => Requirement::Administrator,
        _ => return None,
    })
}

/// Counts of open connections, excluding the one being opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct OpenConnections {
    /// Connections of the same user.
    pub of_user: usize,
    /// Connections to the same virtual host.
    pub in_vhost: usize,
}

impl Topology {
    /// Authorizes `connection.open` and returns the virtual host.
    ///
    /// # Errors
    /// 530 if the virtual host does not exist, if the user has no permission in it, or if a
    /// connection limit is reached. 320 if a migration has closed the virtual host.
    pub fn may_open(
        &self,
        identity: &Identity,
        vhost: &str,
        open: OpenConnections,
    ) -> Result<&Vhost, Exception> {
        let permitted = self.check(identity, Verb::Open, Resource::Vhost, vhost, "");
        let found = match self.require_vhost(vhost) {
            Ok(found) => permitted.map(|()| found)?,
            // Report the permission error first. RabbitMQ's "not found" reply would let a tenant
            // probe for the names of other tenants.
            Err(missing) if self.has_predeclared_vhost() => return permitted.and(Err(missing)),
            Err(missing) => return Err(missing),
        };
        if identity.is_migration() {
            return Ok(found);
        }
        self.check_not_closed(vhost)?;
        let user = identity.name();
        let vhost_limits = found.record().limits;
        let max_connections = vhost_limits
            .max_connections
            .unwrap_or(self.limits.vhost_connections);
        if let Some(limit) = reached(Some(max_connections), open.in_vhost) {
            let text = format!(
                "access to vhost '{vhost}' refused for user '{user}': connection limit ({limit}) is reached"
            );
            return Err(Exception::connection(ReplyCode::NotAllowed, text));
        }
        let limits = self.limits_of(identity);
        if let Some(limit) = reached(limits.max_connections, open.of_user) {
            let text = format!(
                "connection refused for user '{user}': user connection limit ({limit}) is reached"
            );
            return Err(Exception::connection(ReplyCode::NotAllowed, text));
        }
        Ok(found)
    }

    /// Checks that a connected user may stay in the virtual host.
    ///
    /// # Errors
    /// Returns 530 with RabbitMQ's text if the user has no permission in the virtual host.
    pub fn check_vhost_access(&self, identity: &Identity, vhost: &str) -> Result<(), Exception> {
        self.check(identity, Verb::Open, Resource::Vhost, vhost, "")
    }

    /// Returns true if the user may consume from the queue. Used to recheck active consumers after
    /// credentials change.
    pub fn may_consume(&self, identity: &Identity, queue: &QueueRecord) -> bool {
        self.check(
            identity,
            Verb::Consume,
            Resource::Queue,
            &queue.vhost,
            &queue.name,
        )
        .is_ok()
    }

    /// Checks the channel limit of a user. `open` is the number of open channels on all connections
    /// of the user.
    ///
    /// # Errors
    /// 530 if the limit is reached.
    pub fn may_open_channel(&self, identity: &Identity, open: usize) -> Result<(), Exception> {
        let limits = self.limits_of(identity);
        let Some(limit) = reached(limits.max_channels, open) else {
            return Ok(());
        };
        let user = identity.name();
        let text = format!(
            "number of channels opened for user '{user}' has reached the maximum allowed user limit of {limit}"
        );
        Err(Exception::connection(ReplyCode::NotAllowed, text))
    }

    /// Checks the write permission for the exchange and, for topic exchanges, the topic permission.
    /// Call this method before [`Vhost::route`]. The result is valid until [`Topology::version`]
    /// changes.
    ///
    /// # Errors
    /// 403 with RabbitMQ's text. A missing exchange is not an error here, but in [`Vhost::route`].
    pub fn may_publish(
        &self,
        identity: &Identity,
        vhost: &str,
        exchange: &str,
        routing_key: &str,
    ) -> Result<(), Exception> {
        self.check(identity, Verb::Publish, Resource::Exchange, vhost, exchange)?;
        self.check_topic(identity, Verb::Publish, vhost, exchange, routing_key)
    }

    /// Returns the tags of the user. The built-in user has the tag `administrator`.
    pub fn tags(&self, identity: &Identity) -> Vec<Arc<str>> {
        match identity {
            Identity::Node(_) => Vec::from([Arc::from("administrator")]),
            Identity::User(name) => self
                .user(name)
                .map(|user| user.tags.clone())
                .unwrap_or_default(),
            Identity::Token(token) => token.tags().to_vec(),
        }
    }

    /// Returns true if the user may see the virtual host's objects. Any permission there is
    /// normally enough, but a tenant's virtual host requires read permission, because other tenants
    /// may have been granted write access to it.
    pub fn may_access_vhost(&self, identity: &Identity, vhost: &str) -> bool {
        if matches!(identity, Identity::User(_))
            && self.vhost(vhost).is_some_and(Vhost::belongs_to_tenant)
        {
            return self.has_read_permission(identity, vhost);
        }
        self.check(identity, Verb::Open, Resource::Vhost, vhost, "")
            .is_ok()
    }

    /// Returns true if `identity` is a stored user with a non-empty read pattern in the virtual
    /// host.
    pub(super) fn has_read_permission(&self, identity: &Identity, vhost: &str) -> bool {
        let Some(UserPermissions::User(user)) = self.permissions_of(identity) else {
            return false;
        };
        user.permissions
            .get(vhost)
            .is_some_and(|permissions| !permissions.pattern(Permission::Read).as_str().is_empty())
    }

    /// Returns true if the user is an administrator.
    pub(super) fn is_administrator(&self, identity: &Identity) -> bool {
        self.check(identity, Verb::Administer, Resource::User, "", "")
            .is_ok()
    }

    /// Returns true if the user may publish messages with the `user-id` of another user. This
    /// requires RabbitMQ's tag `impersonator`.
    pub fn may_impersonate(&self, identity: &Identity) -> bool {
        self.permissions_of(identity)
            .is_some_and(|permissions| permissions.has_tag("impersonator"))
    }

    /// Checks that the user may perform `verb` on a resource. `name` is ignored for virtual hosts
    /// and for resources that don't belong to one.
    ///
    /// # Errors
    /// 403, or 530 for a virtual host, with RabbitMQ's text.
    pub(super) fn check(
        &self,
        identity: &Identity,
        verb: Verb,
        resource: Resource,
        vhost: &str,
        name: &str,
    ) -> Result<(), Exception> {
        let name = if resource == Resource::Exchange && name.is_empty() {
            "amq.default"
        } else {
            name
        };
        let Some(requirement) = requirement(verb, resource) else {
            return Err(Exception::channel(
                ReplyCode::AccessRefused,
                "no user can have this permission",
            ));
        };
        let allowed = matches!(identity, Identity::Node(_))
            || self
                .permissions_of(identity)
                .is_some_and(|permissions| satisfies(&permissions, requirement, vhost, name));
        if allowed {
            Ok(())
        } else {
            Err(refused(identity.name(), requirement, resource, vhost, name))
        }
    }

    /// Checks the topic permission for a routing key or binding key. Other exchange types, and
    /// topic exchanges without topic permissions, accept all keys.
    ///
    /// # Errors
    /// 403 with RabbitMQ's text.
    pub(super) fn check_topic(
        &self,
        identity: &Identity,
        verb: Verb,
        vhost: &str,
        exchange: &str,
        key: &str,
    ) -> Result<(), Exception> {
        let Some(Requirement::Permission(permission)) = requirement(verb, Resource::Topic) else {
            return Ok(());
        };
        let unlimited = match identity {
            Identity::Node(_) => true,
            Identity::User(name) => self
                .users
                .get(name)
                .is_none_or(|user| user.topics.is_empty()),
            Identity::Token(_) => false,
        };
        if unlimited {
            return Ok(());
        }
        let found = self.vhost(vhost).and_then(|vhost| vhost.exchange(exchange));
        let Some(exchange) = found.filter(|exchange| exchange.kind == ExchangeKind::Topic) else {
            return Ok(());
        };
        let allowed = match identity {
            Identity::Token(token) => token.permits_topic(permission, vhost, &exchange.name, key),
            Identity::Node(name) | Identity::User(name) => {
                let place = (Arc::clone(&exchange.vhost), Arc::clone(&exchange.name));
                self.users
                    .get(name)
                    .and_then(|user| user.topics.get(&place))
                    .is_none_or(|permissions| permissions.allows(permission, key))
            }
        };
        if allowed {
            return Ok(());
        }
        let permission = permission.name();
        let name = &exchange.name;
        let user = identity.name();
        let text = format!(
            "{permission} access to topic '{key}' in exchange '{name}' in vhost '{vhost}' refused for user '{user}'"
        );
        Err(Exception::channel(ReplyCode::AccessRefused, text))
    }

    /// Returns the limits of the user, or the default limits. The built-in user has no limits.
    fn limits_of(&self, identity: &Identity) -> UserLimits {
        if matches!(identity, Identity::Node(_)) {
            return UserLimits::default();
        }
        let own = self
            .users
            .get(identity.name())
            .map(|user| user.record.limits)
            .unwrap_or_default();
        UserLimits {
            max_connections: own.max_connections.or(Some(self.limits.user_connections)),
            max_channels: own.max_channels.or(Some(self.limits.user_channels)),
        }
    }

    /// Returns the permissions of a user. Returns `None` for the built-in user and for unknown
    /// users.
    fn permissions_of<'a>(&'a self, identity: &'a Identity) -> Option<UserPermissions<'a>> {
        match identity {
            Identity::Node(_) => None,
            Identity::User(name) => self.users.get(name).map(UserPermissions::User),
            Identity::Token(token) => Some(UserPermissions::Token(token)),
        }
    }
}

/// Returns the limit if it is reached.
fn reached(limit: Option<u32>, count: usize) -> Option<u32> {
    limit.filter(|limit| usize::try_from(*limit).is_ok_and(|limit| count >= limit))
}

/// Source of a user's permissions.
enum UserPermissions<'a> {
    User(&'a User),
    Token(&'a TokenIdentity),
}

impl UserPermissions<'_> {
    fn has_tag(&self, tag: &str) -> bool {
        match self {
            Self::User(user) => user.record.has_tag(tag),
            Self::Token(token) => token.tags().iter().any(|own| **own == *tag),
        }
    }

    fn has_access_to(&self, vhost: &str) -> bool {
        match self {
            Self::User(user) => user.permissions.contains_key(vhost),
            Self::Token(token) => token.has_access_to(vhost),
        }
    }

    fn permits(&self, permission: Permission, vhost: &str, name: &str) -> bool {
        match self {
            Self::User(user) => user
                .permissions
                .get(vhost)
                .is_some_and(|permissions| permissions.pattern(permission).matches(name)),
            Self::Token(token) => token.permits(permission, vhost, name),
        }
    }
}

fn satisfies(
    permissions: &UserPermissions<'_>,
    requirement: Requirement,
    vhost: &str,
    name: &str,
) -> bool {
    match requirement {
        Requirement::Permission(permission) => permissions.permits(permission, vhost, name),
        Requirement::OnePermission => {
            let all = [Permission::Configure, Permission::Write, Permission::Read];
            all.iter()
                .any(|permission| permissions.permits(*permission, vhost, name))
        }
        Requirement::AnyPermission => permissions.has_access_to(vhost),
        Requirement::Administrator => permissions.has_tag("administrator"),
        Requirement::Policymaker => {
            permissions.has_tag("administrator")
                || permissions.has_tag("policymaker") && permissions.has_access_to(vhost)
        }
    }
}

fn refused(
    user: &str,
    requirement: Requirement,
    resource: Resource,
    vhost: &str,
    name: &str,
) -> Exception {
    let text = match requirement {
        Requirement::AnyPermission => {
            let text = format!("access to vhost '{vhost}' refused for user '{user}'");
            return Exception::connection(ReplyCode::NotAllowed, text);
        }
        Requirement::Permission(permission) => {
            let permission = permission.name();
            let resource = if resource == Resource::Queue {
                "queue"
            } else {
                "exchange"
            };
            format!(
                "{permission} access to {resource} '{name}' in vhost '{vhost}' refused for user '{user}'"
            )
        }
        Requirement::OnePermission => {
            let configure = Requirement::Permission(Permission::Configure);
            return refused(user, configure, resource, vhost, name);
        }
        Requirement::Administrator => {
            format!("user '{user}' does not have the tag 'administrator'")
        }
        Requirement::Policymaker => {
            format!(
                "user '{user}' does not have the tag 'policymaker' and permissions in vhost '{vhost}'"
            )
        }
    };
    Exception::channel(ReplyCode::AccessRefused, text)
}
