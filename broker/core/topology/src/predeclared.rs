//! Virtual hosts whose queues, exchanges and bindings are declared by an administrator.
//!
//! Most applications declare their queues on startup. To keep them working in a virtual host tagged
//! `predeclared`, users without configure permission may redeclare an existing object. This is a
//! no-op, and the object keeps its arguments. For objects with the `x-managed-by` argument, the
//! same applies to everyone except administrators.
//!
//! These virtual hosts belong to tenants sharing the broker, so their names are also hidden from
//! other users.

use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use warren_model::Exception;
use warren_model::queue_settings::DeadLettering;

use super::access_control::{Resource, Verb};
use super::prepare::{done, string_argument};
use super::request::{Action, Outcome, Prepared, Request};
use super::vhost::Vhost;
use super::{Topology, arguments};

/// Tag that marks a tenant's virtual host.
const PREDECLARED_TAG: &str = "predeclared";

/// Tag that the operator sets while one of the tenant's Queue or QueueAccess resources isn't ready.
const NOT_READY_TAG: &str = "declarations-not-ready";

/// Argument naming the tool that manages a queue or exchange.
pub(super) const MANAGED_BY: &str = "x-managed-by";

impl Vhost {
    /// Returns whether the virtual host has the tag `predeclared`.
    pub fn belongs_to_tenant(&self) -> bool {
        self.has_tag(PREDECLARED_TAG)
    }

    /// Returns whether the virtual host has the tag `declarations-not-ready`.
    pub fn has_unready_declarations(&self) -> bool {
        self.has_tag(NOT_READY_TAG)
    }

    fn has_tag(&self, name: &str) -> bool {
        self.record().tags.iter().any(|tag| &**tag == name)
    }
}

impl Topology {
    /// Returns whether any virtual host has the tag `predeclared`.
    pub fn has_predeclared_vhost(&self) -> bool {
        self.vhosts().any(Vhost::belongs_to_tenant)
    }

    /// Answers a no-op redeclaration in a tenant's virtual host. Returns `None` if the normal rules
    /// apply.
    pub(super) fn repeated_declaration(&self, request: &Request) -> Option<Prepared> {
        let vhost = self
            .vhost(&request.vhost)
            .filter(|it| it.belongs_to_tenant())?;
        match &request.action {
            Action::DeclareQueue(queue) if !queue.exclusive => {
                self.repeated_queue(vhost, request, &queue.name)
            }
            Action::DeclareExchange(exchange) => {
                self.repeated_exchange(vhost, request, &exchange.name)
            }
            Action::BindQueue(bind) => {
                let is_known = self.may(request, Verb::Consume, Resource::Queue, &bind.destination);
                (is_known && super::bind::has_queue_binding(vhost, bind)).then(done)
            }
            _ => None,
        }
    }

    /// Rejects redeclaring an exchange with a different type, since the application would go on to
    /// publish messages that match none of the bindings.
    pub(super) fn check_repeated_type(&self, request: &Request) -> Result<(), Exception> {
        let Action::DeclareExchange(declared) = &request.action else {
            return Ok(());
        };
        let vhost = self.vhost(&request.vhost);
        let Some(current) = vhost.and_then(|vhost| vhost.exchange(&declared.name)) else {
            return Ok(());
        };
        // A topic exchange routes every message that a direct one would.
        let is_covered = declared.kind == "direct" && current.type_name() == "topic";
        if declared.passive || is_covered {
            return Ok(());
        }
        let named = arguments::exchange_named(&current.name, &current.vhost);
        arguments::check_property("type", &named, declared.kind.as_str(), current.type_name())
    }

    /// Rejects redeclaring a queue with a dead-letter exchange if the existing queue has none,
    /// since the application would go on to reject messages that it expects to be kept.
    pub(super) fn check_repeated_dead_letters(
        &self,
        request: &Request,
        outcome: &Outcome,
    ) -> Result<(), Exception> {
        let (Action::DeclareQueue(declared), Outcome::Queue(current)) = (&request.action, outcome)
        else {
            return Ok(());
        };
        let expects_dead_letters = !declared.passive
            && string_argument(&declared.arguments, "x-dead-letter-exchange").is_some();
        if !expects_dead_letters || self.settings(current).dead_lettering != DeadLettering::None {
            return Ok(());
        }
        Err(arguments::precondition(format!(
            "inequivalent arg 'x-dead-letter-exchange' for {}: it has none; set deadLetters or policy in its Queue",
            arguments::queue_named(&current.name, &current.vhost)
        )))
    }

    /// Answers a no-op queue redeclaration. Users with no read permission in the virtual host are
    /// excluded: they are only publishers, whose write pattern for an exchange would also match a
    /// queue of the same name.
    fn repeated_queue(&self, vhost: &Vhost, request: &Request, name: &str) -> Option<Prepared> {
        let queue = vhost.queue(name)?;
        let is_repeated = queue.exclusive_owner.is_none()
            && (self.may(request, Verb::Consume, Resource::Queue, name)
                || self.has_read_permission(&request.identity, vhost.name()))
            && self.may(request, Verb::Find, Resource::Queue, name)
            && !self.decides_arguments(request, Resource::Queue, name, &queue.arguments);
        is_repeated.then(|| Prepared {
            changes: Vec::new(),
            outcome: Outcome::Queue(Arc::clone(queue)),
        })
    }

    /// Answers a no-op exchange redeclaration. Any read permission in the virtual host is enough,
    /// because consumers often declare exchanges that they otherwise need no access to.
    fn repeated_exchange(&self, vhost: &Vhost, request: &Request, name: &str) -> Option<Prepared> {
        if name.is_empty() {
            return None;
        }
        let arguments = &vhost.exchange(name)?.arguments;
        let is_known = self.may(request, Verb::Find, Resource::Exchange, name)
            || self.has_read_permission(&request.identity, vhost.name());
        (is_known && !self.decides_arguments(request, Resource::Exchange, name, arguments))
            .then(done)
    }

    /// Returns whether the user's declaration must match the existing object's `arguments`, rather
    /// than being accepted as a no-op.
    fn decides_arguments(
        &self,
        request: &Request,
        resource: Resource,
        name: &str,
        arguments: &[u8],
    ) -> bool {
        if string_argument(arguments, MANAGED_BY).is_some() {
            self.is_administrator(&request.identity)
                && self.may(request, Verb::Declare, resource, name)
        } else {
            self.may(request, Verb::Declare, resource, name)
        }
    }

    fn may(&self, request: &Request, verb: Verb, resource: Resource, name: &str) -> bool {
        self.require(request, verb, resource, name).is_ok()
    }
}
