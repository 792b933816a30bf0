//! Virtual hosts whose queues, exchanges and bindings an administrator declares.
//!
//! Most programs declare their queues when they start. In a virtual host with the tag `predeclared`, a user without the
//! permission to declare may repeat the declaration of an existing object. It has no effect, and the object keeps its arguments.
//!
//! Such virtual hosts belong to teams that share the broker, so the broker also hides their names from other users.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Topology;
use super::access_control::{Resource, Verb};
use super::prepare::done;
use super::request::{Action, Outcome, Prepared, Request};
use super::vhost::Vhost;

/// Tag of a virtual host.
const PREDECLARED_TAG: &str = "predeclared";

fn is_predeclared(vhost: &Vhost) -> bool {
    let mut tags = vhost.record().tags.iter();
    tags.any(|tag| &**tag == PREDECLARED_TAG)
}

impl Topology {
    /// Returns whether a virtual host has the tag `predeclared`.
    pub fn has_predeclared_vhost(&self) -> bool {
        self.vhosts().any(is_predeclared)
    }

    /// Returns the answer to a request that repeats a declaration, or `None` if the usual rules apply.
    pub(super) fn repeated_declaration(&self, request: &Request) -> Option<Prepared> {
        let vhost = self.vhost(&request.vhost).filter(|it| is_predeclared(it))?;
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

    /// A permission to publish to an exchange also matches the queue with its name. Users who can read
    /// nothing in the virtual host are such publishers.
    fn repeated_queue(&self, vhost: &Vhost, request: &Request, name: &str) -> Option<Prepared> {
        let queue = vhost.queue(name)?;
        let is_repeated = queue.exclusive_owner.is_none()
            && (self.may(request, Verb::Consume, Resource::Queue, name)
                || self.has_read_permission(&request.identity, vhost.name()))
            && self.may(request, Verb::Find, Resource::Queue, name)
            && !self.may(request, Verb::Declare, Resource::Queue, name);
        is_repeated.then(|| Prepared {
            changes: Vec::new(),
            outcome: Outcome::Queue(Arc::clone(queue)),
        })
    }

    /// Consumers declare the exchanges of their queues, for which they need no permission otherwise.
    fn repeated_exchange(&self, vhost: &Vhost, request: &Request, name: &str) -> Option<Prepared> {
        vhost.exchange(name).filter(|_| !name.is_empty())?;
        let is_known = self.may(request, Verb::Find, Resource::Exchange, name)
            || self.has_read_permission(&request.identity, vhost.name());
        (is_known && !self.may(request, Verb::Declare, Resource::Exchange, name)).then(done)
    }

    fn may(&self, request: &Request, verb: Verb, resource: Resource, name: &str) -> bool {
        self.require(request, verb, resource, name).is_ok()
    }
}
