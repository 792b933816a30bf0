//! Virtual hosts whose queues, exchanges and bindings an administrator declares.
//!
//! Most applications declare their queues when they start. In a virtual host with the tag `predeclared`, a user without the
//! permission to declare may repeat the declaration of an existing object. It has no effect, and the object keeps its arguments.
//! For an object with the argument `x-managed-by`, this applies to all users but administrators.
//!
//! Such virtual hosts belong to teams that share the broker, so the broker also hides their names from other users.

use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::access_control::{Resource, Verb};
use super::prepare::{done, string_argument};
use super::request::{Action, Outcome, Prepared, Request};
use super::vhost::Vhost;
use super::{Topology, arguments};
use crate::Exception;
use crate::queue_settings::DeadLettering;

/// Tag of a virtual host.
const PREDECLARED_TAG: &str = "predeclared";

/// Tag that the operator sets while a Queue or QueueAccess of the team is not ready.
const NOT_READY_TAG: &str = "declarations-not-ready";

/// Argument with the name of the tool that declares a queue or exchange.
pub(super) const MANAGED_BY: &str = "x-managed-by";

impl Vhost {
    /// Returns whether the virtual host has the tag `predeclared`.
    pub fn belongs_to_team(&self) -> bool {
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
    /// Returns whether a virtual host has the tag `predeclared`.
    pub fn has_predeclared_vhost(&self) -> bool {
        self.vhosts().any(Vhost::belongs_to_team)
    }

    /// Returns the answer to a request that repeats a declaration, or `None` if the usual rules apply.
    pub(super) fn repeated_declaration(&self, request: &Request) -> Option<Prepared> {
        let vhost = self
            .vhost(&request.vhost)
            .filter(|it| it.belongs_to_team())?;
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

    /// Refuses a repeated exchange of another type. The application would publish messages that match none of its bindings.
    pub(super) fn check_repeated_type(&self, request: &Request) -> Result<(), Exception> {
        let Action::DeclareExchange(declared) = &request.action else {
            return Ok(());
        };
        let vhost = self.vhost(&request.vhost);
        let Some(current) = vhost.and_then(|vhost| vhost.exchange(&declared.name)) else {
            return Ok(());
        };
        // A topic exchange routes each message that a direct one would.
        let is_covered = declared.kind == "direct" && current.type_name() == "topic";
        if declared.passive || is_covered {
            return Ok(());
        }
        let named = arguments::exchange_named(&current.name, &current.vhost);
        arguments::check_property("type", &named, declared.kind.as_str(), current.type_name())
    }

    /// Refuses a repeated queue with a dead-letter exchange if the existing one has none. The application would reject
    /// messages that it wants to keep.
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

    /// A permission to publish to an exchange also matches the queue with its name. Users who can read
    /// nothing in the virtual host are such publishers.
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

    /// Consumers declare the exchanges of their queues, for which they need no permission otherwise.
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

    /// Returns whether a declaration of the user has to match the `arguments` of an existing object.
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
