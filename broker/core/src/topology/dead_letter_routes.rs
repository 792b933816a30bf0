//! Finds the queues whose dead letters would lose their route by a request.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Topology;
use super::binding::BindingTarget;
use super::change::Change;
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

    /// Returns those of the `sending` queues whose dead letters could have another fate after `request`. Due messages of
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
        // A policy can also change the next queues, for example with a TTL that must not apply to earlier messages.
        if request.action.changes_policies() {
            return self.queues_in(&request.vhost, sending);
        }
        self.queues_losing_routes(&request.vhost, &prepared.changes, sending)
    }

    /// Returns those of the `sending` queues whose dead letters could miss a next queue after these changes in a virtual host.
    pub fn queues_losing_routes(
        &self,
        vhost: &str,
        changes: &[Change],
        sending: &[QueueId],
    ) -> Vec<Arc<QueueRecord>> {
        let mut queues = self.queues_in(vhost, sending);
        if queues.is_empty() {
            return queues;
        }
        let mut after = self.clone();
        for change in changes {
            after.apply(change);
        }
        let (Some(vhost), Some(vhost_after)) = (self.vhost(vhost), after.vhost(vhost)) else {
            return Vec::new();
        };
        // Many queues can share a dead-letter exchange.
        let mut verdicts = BTreeMap::new();
        let deletes_queue = changes
            .iter()
            .any(|change| matches!(change, Change::DeleteQueue { .. }));
        queues.retain(|queue| {
            let next = self.next_exchange(queue);
            let is_redirected = next != after.next_exchange(queue);
            match next {
                None => false,
                Some(_) if is_redirected => true,
                Some((exchange, Some(name))) if exchange.is_empty() => {
                    vhost.queue(&name).is_some() && vhost_after.queue(&name).is_none()
                }
                // The routing key of each message names its next queue.
                Some((exchange, None)) if exchange.is_empty() => deletes_queue,
                Some((exchange, _)) => *verdicts
                    .entry(exchange)
                    .or_insert_with_key(|exchange| loses_route(exchange, vhost, vhost_after)),
            }
        });
        queues
    }

    /// Returns a copy in which no name and no binding leads to the `closed` queues. Their dead letters still find their routes.
    ///
    /// The copy has the same version, so call [`Self::invalidate_routes`] first if the queues are others than last time.
    #[must_use]
    pub fn without_routes_to<'q>(&self, closed: impl IntoIterator<Item = &'q QueueId>) -> Self {
        let mut copy = self.clone();
        for queue in closed.into_iter().filter_map(|id| self.queue_by_id(*id)) {
            copy.change_vhost(&queue.vhost, |vhost| vhost.remove_queue(queue));
        }
        copy
    }

    /// Increases the version, so that sessions forget their cached routes.
    pub fn invalidate_routes(&mut self) {
        self.version += 1;
    }

    fn queues_in(&self, vhost: &str, ids: &[QueueId]) -> Vec<Arc<QueueRecord>> {
        ids.iter()
            .filter_map(|id| self.queue_by_id(*id))
            .filter(|queue| *queue.vhost == *vhost)
            .map(Arc::clone)
            .collect()
    }

    /// Returns the exchange and the optional routing key for the messages that leave a queue.
    fn next_exchange(&self, queue: &QueueRecord) -> Option<(Arc<str>, Option<Arc<str>>)> {
        match queue.delayed_exchange() {
            Some(exchange) => Some((Arc::from(exchange), None)),
            None => self.dead_letter(queue),
        }
    }
}

/// Returns true if the exchange `first`, or one that it routes to, is deleted, or loses a binding or its alternate exchange.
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
        if changed.bindings < exchange.bindings {
            return true;
        }
        if let Some(alternate) = before.alternate_of(exchange) {
            if after.alternate_of(changed) != Some(alternate) {
                return true;
            }
            pending.push(alternate);
        }
        exchange.for_each_binding(|binding| {
            if let BindingTarget::Exchange(next) = &binding.target {
                pending.push(next);
            }
        });
    }
    false
}
