//! Finds the queues whose dead letters would lose their route by a request.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Topology;
use super::binding::BindingTarget;
use super::records::QueueRecord;
use super::request::{Action, Prepared, Request};
use super::vhost::Vhost;
use crate::QueueId;

impl Topology {
    /// Returns false if [`Self::rerouted_queues`] finds no queue for this request, whichever queues have dead letters.
    pub fn may_reroute_dead_letters(&self, request: &Request, prepared: &Prepared) -> bool {
        if prepared.changes.is_empty() {
            return false;
        }
        match &request.action {
            Action::DeleteExchange { .. } | Action::UnbindExchange(_) | Action::UnbindQueue(_) => {
                true
            }
            Action::ReleaseConnection => {
                let queues = prepared.outcome.released();
                queues.iter().any(|queue| self.dead_letter(queue).is_some())
            }
            // The deletion of a virtual host also deletes all queues that its dead letters could reach.
            action => action.changes_policies(),
        }
    }

    /// Returns those of the `sending` queues whose dead letters could miss a next queue after `request`. Due messages of
    /// delayed exchanges count as dead letters.
    pub fn rerouted_queues(
        &self,
        request: &Request,
        prepared: &Prepared,
        sending: &[QueueId],
    ) -> Vec<Arc<QueueRecord>> {
        // The bindings of exclusive queues lead only to these queues, so no other queue misses a message.
        if request.action == Action::ReleaseConnection {
            let mut queues = prepared.outcome.released().to_vec();
            queues.retain(|queue| sending.contains(&queue.id));
            return queues;
        }
        let mut queues: Vec<_> = sending
            .iter()
            .filter_map(|id| self.queue_by_id(*id))
            .filter(|queue| queue.vhost == request.vhost)
            .map(Arc::clone)
            .collect();
        if queues.is_empty() {
            return queues;
        }
        let mut after = self.clone();
        for change in &prepared.changes {
            after.apply(change);
        }
        let (Some(vhost), Some(vhost_after)) =
            (self.vhost(&request.vhost), after.vhost(&request.vhost))
        else {
            return Vec::new();
        };
        // Many queues can share a dead-letter exchange.
        let mut verdicts = BTreeMap::new();
        queues.retain(|queue| {
            let Some(target) = self.next_exchange(queue.id) else {
                return false;
            };
            if after.next_exchange(queue.id).as_ref() != Some(&target) {
                return true;
            }
            let (exchange, _) = target;
            *verdicts
                .entry(exchange)
                .or_insert_with_key(|exchange| loses_route(exchange, vhost, vhost_after))
        });
        queues
    }

    /// Returns the exchange and the optional routing key for the messages that leave a queue.
    fn next_exchange(&self, id: QueueId) -> Option<(Arc<str>, Option<Arc<str>>)> {
        let queue = self.queue_by_id(id)?;
        match queue.delayed_exchange() {
            Some(exchange) => Some((Arc::from(exchange), None)),
            None => self.dead_letter(queue),
        }
    }
}

/// Returns true if the exchange `first`, or one that it routes to, loses a binding or its alternate exchange.
fn loses_route(first: &Arc<str>, before: &Vhost, after: &Vhost) -> bool {
    let mut seen = BTreeSet::new();
    let mut pending = Vec::from([first]);
    while let Some(name) = pending.pop() {
        if !seen.insert(name) {
            continue;
        }
        let Some(exchange) = before.exchange_table(name) else {
            continue;
        };
        let Some(changed) = after.exchange_table(name) else {
            return true;
        };
        let alternate = before.alternate_of(exchange);
        if changed.bindings < exchange.bindings
            || alternate.is_some() && after.alternate_of(changed) != alternate
        {
            return true;
        }
        pending.extend(alternate);
        exchange.for_each_binding(|binding| {
            if let BindingTarget::Exchange(next) = &binding.target {
                pending.push(next);
            }
        });
    }
    false
}
