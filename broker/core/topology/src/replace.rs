//! Replaces a live queue with one of a different type or with different arguments.
//!
//! The new queue takes over the name and bindings, so it receives all new messages. The old one is
//! renamed, and keeps its messages and consumers until the caller has moved the messages over.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use warren_model::Exception;

use super::Topology;
use super::access_control::{Resource, Verb};
use super::arguments::{self, precondition};
use super::binding::BindingTarget;
use super::change::Change;
use super::names::{self, Entity};
use super::prepare::{
    check_owner, not_found, reject_delayed_queue, string_argument, typed_arguments,
};
use super::records::{BindingRecord, Destination, ExchangeKind, QueueRecord};
use super::request::{Outcome, Prepared, QueueDeclaration, Request};
use super::vhost::{Vhost, route_to};
use crate::limits;

/// Separates the original name from the queue id in a replaced queue's name.
pub const REPLACED: &str = ".replaced-";

impl QueueRecord {
    /// Returns the name this queue gets when it is replaced.
    pub fn replaced_name(&self) -> String {
        format!("{}{REPLACED}{}", self.name, self.id.0)
    }

    /// Returns whether another queue has taken the name of this one.
    pub fn is_replaced(&self) -> bool {
        self.original_name().len() < self.name.len()
    }

    /// Returns the name before any replacement. Policies match against it, so that a replaced queue
    /// keeps settings such as its dead-letter exchange.
    pub(super) fn original_name(&self) -> &str {
        match self.name.rsplit_once(REPLACED) {
            Some((name, id)) if id.parse() == Ok(self.id.0) => name,
            _ => &self.name,
        }
    }
}

impl Vhost {
    /// Returns the replaced queue that originally had this name, if it still exists.
    pub fn replaced_queue(&self, name: &str) -> Option<&Arc<QueueRecord>> {
        self.queues()
            .find(|queue| queue.is_replaced() && queue.original_name() == name)
    }
}

impl Topology {
    pub(super) fn replace_queue(
        &self,
        vhost: &Vhost,
        request: &Request,
        declaration: &QueueDeclaration,
    ) -> Result<Prepared, Exception> {
        let name = names::without_line_breaks(&declaration.name);
        self.require(request, Verb::Delete, Resource::Queue, &name)?;
        let dead_letter = string_argument(&declaration.arguments, "x-dead-letter-exchange");
        self.require_rerouting(request, Resource::Queue, &name, dead_letter)?;
        let old = vhost
            .queue(&name)
            .ok_or_else(|| not_found(Entity::Queue, &name, vhost))?;
        check_owner(old, request.connection)?;
        reject_delayed_queue(Entity::Queue, &name, vhost)?;
        let named = arguments::queue_named(&name, vhost.name());
        let renamed = old.replaced_name();
        // The caller needs these permissions to move the messages. Without them, messages and
        // consumers would be stranded in the old queue.
        self.require(request, Verb::Get, Resource::Queue, &renamed)?;
        self.require(request, Verb::Delete, Resource::Queue, &renamed)?;
        self.require(request, Verb::Publish, Resource::Exchange, "")?;
        if self.is_paused(old.id) {
            return Err(precondition(format!(
                "cannot replace {named}: it is paused, and the new queue would deliver messages; resume it first"
            )));
        }
        if old.auto_delete {
            return Err(precondition(format!(
                "cannot replace {named}: an auto-delete queue would end with its last consumer, before its messages have moved"
            )));
        }
        if !old.is_logged() || !declaration.durable {
            return Err(precondition(format!(
                "cannot replace {named}: only durable queues can be replaced"
            )));
        }
        if renamed.len() > limits::NAME_BYTES {
            return Err(precondition(format!(
                "cannot replace {named}: its name is too long for a suffix"
            )));
        }
        // Allow only one replaced queue at a time: the caller checks the new limits against a
        // single backlog, and can only preserve the order of one.
        if let Some(earlier) = vhost.replaced_queue(&old.name) {
            return Err(precondition(format!(
                "cannot replace {named}: an earlier change has left the queue '{}'; repeat that change, or move its messages \
                 and delete it",
                earlier.name
            )));
        }
        let bindings = vhost.bindings_to(&BindingTarget::Queue(route_to(old)));
        // Hash exchanges pick queues by id, so a new id would reshuffle keys and two consumers
        // could end up processing the same key at once.
        if let Some(binding) = bindings
            .iter()
            .find(|binding| is_hash_exchange(vhost, &binding.source))
        {
            return Err(precondition(format!(
                "cannot replace {named}: the hash exchange '{}' would send keys to other queues than before; stop its \
                 publishers, let its queues become empty, and remove this binding during the change",
                binding.source
            )));
        }
        let arguments = typed_arguments(self, vhost, declaration);
        let new = Arc::new(self.new_queue(vhost, name, None, declaration, arguments)?);
        let mut changes = Vec::from([
            Change::RenameQueue {
                id: old.id,
                name: Arc::from(renamed),
            },
            Change::CreateQueue(Arc::clone(&new)),
        ]);
        for binding in bindings {
            let binding = binding.record(vhost.name());
            changes.push(Change::Bind(BindingRecord {
                destination: Destination::Queue(new.id),
                ..binding.clone()
            }));
            changes.push(Change::Unbind(binding));
        }
        Ok(Prepared {
            changes,
            outcome: Outcome::Queue(new),
        })
    }

    /// Renames a queue. Does nothing if the queue doesn't exist or the name is taken.
    pub(super) fn rename_queue(&mut self, id: warren_model::QueueId, name: &Arc<str>) {
        let Some(old) = self.queue_by_id(id).map(Arc::clone) else {
            return;
        };
        if self.queue(&old.vhost, name).is_some() {
            return;
        }
        let renamed = Arc::new(QueueRecord {
            name: Arc::clone(name),
            ..QueueRecord::clone(&old)
        });
        self.queues.insert(id, Arc::clone(&renamed));
        self.change_vhost(&old.vhost, |vhost| vhost.rename_queue(&old, renamed));
    }
}

fn is_hash_exchange(vhost: &Vhost, name: &str) -> bool {
    vhost.exchange(name).is_some_and(|exchange| {
        matches!(
            exchange.kind,
            ExchangeKind::ConsistentHash | ExchangeKind::ModulusHash
        )
    })
}
