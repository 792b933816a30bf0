//! Finds the queues that dead letters can reach, and those whose dead letters would lose their route by a request.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use warren_model::QueueId;

use super::Topology;
use super::binding::BindingTarget;
use super::change::Change;
use super::records::{ExchangeKind, QueueRecord};
use super::request::{Action, Prepared, Request};
use super::vhost::Vhost;
use crate::limits::ROUTING_COST;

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
            return self.queues_meeting_new_policies(&request.vhost, &prepared.changes, sending);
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
        let after = self.with_changes(changes);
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

    /// Returns the names of the next queues that the dead letters of a queue can reach. Ignores the keys of bindings.
    pub fn dead_letter_queues(&self, queue: &QueueRecord) -> BTreeSet<Arc<str>> {
        let mut names = BTreeSet::new();
        let Some(vhost) = self.vhost(&queue.vhost) else {
            return names;
        };
        let mut seen = BTreeSet::new();
        let mut pending = Vec::from_iter(self.next_step(queue));
        while let Some(step) = pending.pop() {
            if !seen.insert(step.clone()) {
                continue;
            }
            match step {
                Step::AnyQueue => names.extend(vhost.queues().map(|next| Arc::clone(&next.name))),
                Step::Queue(name) => {
                    names.extend(vhost.queue(&name).map(|next| Arc::clone(&next.name)))
                }
                Step::Exchange(name) => self.add_destinations(&name, vhost, &mut pending),
            }
        }
        names
    }

    /// Returns the queues that the dead letters of a virtual host can reach. The default exchange counts only with a dead-letter
    /// routing key.
    ///
    /// Such a key also selects the bindings of direct and topic exchanges. After [`ROUTING_COST`] compared bindings, the search
    /// ignores keys, and can find too many queues.
    pub fn dead_letter_collectors(&self, vhost: &Vhost) -> BTreeSet<QueueId> {
        self.collectors_of(vhost.queues().map(Arc::as_ref), vhost)
    }

    /// Returns true if the dead letters of a queue can reach another queue, by the rules of [`Self::dead_letter_collectors`].
    pub fn has_dead_letter_queue(&self, queue: &QueueRecord) -> bool {
        let Some(vhost) = self.vhost(&queue.vhost) else {
            return false;
        };
        let collectors = self.collectors_of(core::iter::once(queue), vhost);
        collectors.iter().any(|id| *id != queue.id)
    }

    fn collectors_of<'q>(
        &self,
        sources: impl Iterator<Item = &'q QueueRecord>,
        vhost: &Vhost,
    ) -> BTreeSet<QueueId> {
        let mut collectors = BTreeSet::new();
        let mut pending = Vec::new();
        for (exchange, key) in sources.filter_map(|queue| self.dead_letter(queue)) {
            if !exchange.is_empty() {
                pending.push((exchange, key));
            } else if let Some(queue) = key.and_then(|name| vhost.queue(&name)) {
                collectors.insert(queue.id);
            }
        }
        let mut seen = BTreeSet::new();
        let mut cost = 0;
        while let Some((name, mut key)) = pending.pop() {
            // Each of many keys could match each of many bindings. Without keys, the walk visits each exchange once.
            if cost > ROUTING_COST {
                key = None;
            }
            let Some(exchange) = vhost.exchange_table(&name) else {
                continue;
            };
            if !seen.insert((name, key.clone())) {
                continue;
            }
            let mut bindings = Vec::new();
            let compared = key
                .as_ref()
                .and_then(|key| exchange.matches_key(key, |binding| bindings.push(binding)));
            if compared.is_none() {
                exchange.for_each_binding(|binding| bindings.push(binding));
            }
            let routes_all = compared.is_some() || exchange.record.kind == ExchangeKind::Fanout;
            let may_be_unroutable = bindings.is_empty() || !routes_all;
            cost += 1 + compared.unwrap_or(bindings.len());
            for binding in bindings {
                match &binding.target {
                    BindingTarget::Exchange(next) => pending.push((Arc::clone(next), key.clone())),
                    BindingTarget::Queue(route) => {
                        collectors.insert(route.queue);
                    }
                }
            }
            if may_be_unroutable && let Some(alternate) = vhost.alternate_of(exchange) {
                pending.push((Arc::clone(alternate), key));
            }
        }
        collectors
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

    /// Returns those of the `sending` queues that get other policies, or whose dead letters can reach an object that does.
    fn queues_meeting_new_policies(
        &self,
        vhost: &str,
        changes: &[Change],
        sending: &[QueueId],
    ) -> Vec<Arc<QueueRecord>> {
        let mut queues = self.queues_in(vhost, sending);
        if queues.is_empty() {
            return queues;
        }
        let after = self.with_changes(changes);
        let (Some(vhost), Some(vhost_after)) = (self.vhost(vhost), after.vhost(vhost)) else {
            return Vec::new();
        };
        // Many queues can share a dead-letter exchange.
        let mut verdicts = BTreeMap::new();
        queues.retain(|queue| {
            let Some(next) = self.next_step(queue) else {
                return false;
            };
            has_new_policy(queue, vhost, vhost_after)
                || *verdicts
                    .entry(next)
                    .or_insert_with_key(|next| self.reaches_new_policy(next, vhost, vhost_after))
        });
        queues
    }

    /// Returns true if `first` or a later step has other policies in `after`.
    fn reaches_new_policy(&self, first: &Step, before: &Vhost, after: &Vhost) -> bool {
        let mut seen = BTreeSet::new();
        let mut pending = Vec::from([first.clone()]);
        while let Some(step) = pending.pop() {
            if !seen.insert(step.clone()) {
                continue;
            }
            match step {
                Step::AnyQueue => return true,
                Step::Queue(name) => {
                    let Some(queue) = before.queue(&name) else {
                        continue;
                    };
                    if has_new_policy(queue, before, after) {
                        return true;
                    }
                    pending.extend(self.next_step(queue));
                }
                Step::Exchange(name) => {
                    if before.policy_of_exchange(&name) != after.policy_of_exchange(&name) {
                        return true;
                    }
                    self.add_destinations(&name, before, &mut pending);
                }
            }
        }
        false
    }

    fn add_destinations(&self, exchange: &str, vhost: &Vhost, steps: &mut Vec<Step>) {
        let Some(exchange) = vhost.exchange_table(exchange) else {
            return;
        };
        if let Some(alternate) = vhost.alternate_of(exchange) {
            steps.push(Step::of_publish(Arc::clone(alternate), None));
        }
        exchange.for_each_binding(|binding| match &binding.target {
            BindingTarget::Exchange(name) => steps.push(Step::Exchange(Arc::clone(name))),
            BindingTarget::Queue(route) => {
                if let Some(queue) = self.queue_by_id(route.queue) {
                    steps.push(Step::Queue(Arc::clone(&queue.name)));
                }
            }
        });
    }

    fn next_step(&self, queue: &QueueRecord) -> Option<Step> {
        let (exchange, routing_key) = self.next_exchange(queue)?;
        Some(Step::of_publish(exchange, routing_key))
    }

    fn with_changes(&self, changes: &[Change]) -> Self {
        let mut after = self.clone();
        for change in changes {
            after.apply(change);
        }
        after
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

/// An object on the route of a dead letter, by its name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Exchange(Arc<str>),
    Queue(Arc<str>),
    /// The default exchange, where the routing key of each message names its next queue.
    AnyQueue,
}

impl Step {
    /// `routing_key`: `None` if each message keeps its own.
    fn of_publish(exchange: Arc<str>, routing_key: Option<Arc<str>>) -> Self {
        if exchange.is_empty() {
            routing_key.map_or(Self::AnyQueue, Self::Queue)
        } else {
            Self::Exchange(exchange)
        }
    }
}

fn has_new_policy(queue: &QueueRecord, before: &Vhost, after: &Vhost) -> bool {
    before.policy_of_queue(queue) != after.policy_of_queue(queue)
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
