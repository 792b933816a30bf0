//! A virtual host with its exchanges, queues and bindings, and the routing between them.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cell::OnceCell;
use core::iter::once;

use bytes::Bytes;
use rpds::RedBlackTreeMapSync;
use warren_amqp::Value;
use warren_model::time::delay_millis;

use super::binding::{Binding, BindingTarget};
use super::exchange::{BindingSet, Exchange};
use super::headers::MessageHeaders;
use super::policy::Policies;
use super::queue_type::QueueType;
use super::records::{BindingRecord, ExchangeKind, ExchangeRecord, QueueRecord, VhostRecord};
use super::routes::{Envelope, Logging, Route, RouteError, Routes};
use super::shovel::Shovel;
use super::trie::NameMap;
use crate::limits;

/// Predeclared exchanges of each virtual host. They are durable and cannot be deleted.
const PREDECLARED: [(&str, ExchangeKind); 6] = [
    ("", ExchangeKind::Direct),
    ("amq.direct", ExchangeKind::Direct),
    ("amq.fanout", ExchangeKind::Fanout),
    ("amq.topic", ExchangeKind::Topic),
    ("amq.headers", ExchangeKind::Headers),
    ("amq.match", ExchangeKind::Headers),
];

/// A virtual host. Like the [`super::Topology`] that contains it, it is cheap to clone, and clones
/// don't see later changes.
#[derive(Debug, Clone)]
pub struct Vhost {
    record: Arc<VhostRecord>,
    pub(super) policies: Policies,
    shovels: RedBlackTreeMapSync<Arc<str>, Arc<Shovel>>,
    exchanges: NameMap<Exchange>,
    queues: NameMap<Arc<QueueRecord>>,
    by_destination: RedBlackTreeMapSync<BindingTarget, BindingSet>,
    bindings: usize,
    /// Estimated memory of exchanges, queues and bindings in bytes.
    memory_bytes: u64,
}

/// Tracks the exchanges that a message passes through, so that each is visited once. Doesn't
/// allocate if there is only one.
#[derive(Default)]
struct ExchangeWalk<'t> {
    seen: BTreeSet<&'t Arc<str>>,
    pending: Vec<&'t Arc<str>>,
}

impl<'t> ExchangeWalk<'t> {
    /// Adds an exchange to the route, unless it was visited before.
    fn visit(&mut self, from: &'t Exchange, to: &'t Arc<str>) {
        self.seen.insert(&from.record.name);
        if self.seen.insert(to) {
            self.pending.push(to);
        }
    }
}

impl Vhost {
    /// Creates a virtual host with the predeclared exchanges.
    pub(super) fn new(record: Arc<VhostRecord>) -> Self {
        let name = &record.name;
        let mut exchanges = NameMap::new();
        let mut memory_bytes = 0;
        for (exchange, kind) in PREDECLARED {
            let record = ExchangeRecord {
                vhost: Arc::clone(name),
                name: Arc::from(exchange),
                kind,
                delayed: false,
                durable: true,
                auto_delete: false,
                internal: false,
                arguments: Bytes::new(),
            };
            memory_bytes += record.memory_bytes();
            exchanges.insert(Arc::clone(&record.name), Exchange::new(Arc::new(record)));
        }
        let by_destination = RedBlackTreeMapSync::new_sync();
        Self {
            record,
            policies: Policies::default(),
            shovels: RedBlackTreeMapSync::new_sync(),
            exchanges,
            queues: NameMap::new(),
            by_destination,
            bindings: 0,
            memory_bytes,
        }
    }

    /// Returns the estimated memory of exchanges, queues and bindings in bytes.
    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    /// The name.
    pub fn name(&self) -> &Arc<str> {
        &self.record.name
    }

    /// Returns the settings and limits.
    pub fn record(&self) -> &Arc<VhostRecord> {
        &self.record
    }

    /// Returns a queue by name.
    pub fn queue(&self, name: &str) -> Option<&Arc<QueueRecord>> {
        self.queues.get(name)
    }

    /// Returns all queues, in no particular order.
    pub fn queues(&self) -> impl Iterator<Item = &Arc<QueueRecord>> {
        self.queues.values()
    }

    /// Returns the number of queues.
    pub fn queue_count(&self) -> usize {
        self.queues.len()
    }

    /// Returns an exchange by name. The default exchange is `""`.
    pub fn exchange(&self, name: &str) -> Option<&Arc<ExchangeRecord>> {
        self.exchanges.get(name).map(|exchange| &exchange.record)
    }

    /// Returns all exchanges, including the predeclared ones, in no particular order.
    pub fn exchanges(&self) -> impl Iterator<Item = &Arc<ExchangeRecord>> {
        self.exchanges.values().map(|exchange| &exchange.record)
    }

    /// Returns all bindings, sorted by destination. The implicit bindings of the default exchange
    /// are not included.
    pub fn bindings(&self) -> impl Iterator<Item = BindingRecord> {
        self.by_destination
            .values()
            .flat_map(BindingSet::iter)
            .map(|binding| binding.record(&self.record.name))
    }

    /// Returns a shovel by name.
    pub fn shovel(&self, name: &str) -> Option<&Arc<Shovel>> {
        self.shovels.get(name)
    }

    /// Returns all shovels, sorted by name.
    pub fn shovels(&self) -> impl Iterator<Item = &Arc<Shovel>> {
        self.shovels.values()
    }

    /// Adds the queues for a message to `routes`, without duplicates.
    ///
    /// Follows bindings between exchanges and alternate exchanges, and visits each exchange once.
    /// `random` must return new random bits for each call.
    ///
    /// # Errors
    /// Returns an error if the exchange of the message does not exist or is internal, or if the
    /// message matches too many bindings.
    pub fn route(
        &self,
        message: &Envelope<'_>,
        random: &mut dyn FnMut() -> u128,
        routes: &mut Routes,
    ) -> Result<(), RouteError> {
        self.route_and_visit(message, random, routes, |_| {})
    }

    /// Like [`Self::route`], and calls `visit` with each exchange that the message passes.
    pub(super) fn route_and_visit<'t>(
        &'t self,
        message: &Envelope<'_>,
        random: &mut dyn FnMut() -> u128,
        routes: &mut Routes,
        visit: impl FnMut(&'t Exchange),
    ) -> Result<(), RouteError> {
        if message.exchange.is_empty() {
            self.route_by_queue_name(message, routes);
        } else {
            let first = self
                .exchanges
                .get(message.exchange)
                .ok_or(RouteError::NoSuchExchange)?;
            if first.record.internal {
                return Err(RouteError::Internal);
            }
            self.route_through(first, message, random, routes, visit)?;
        }
        routes.finish();
        Ok(())
    }

    /// Like [`Self::route`], but for dead letters and delayed messages. Internal exchanges are
    /// allowed, a missing exchange routes nowhere, and the cost limit doesn't apply because the
    /// message has already been accepted.
    pub fn route_internal(
        &self,
        message: &Envelope<'_>,
        random: &mut dyn FnMut() -> u128,
        routes: &mut Routes,
    ) {
        if message.exchange.is_empty() {
            self.route_by_queue_name(message, routes);
        } else if let Some(first) = self.exchanges.get(message.exchange) {
            routes.accept_any_cost();
            // Cannot fail: the only possible error is the cost limit, which is disabled.
            let _ = self.route_through(first, message, random, routes, |_| {});
        }
        routes.finish();
    }

    fn route_by_queue_name(&self, message: &Envelope<'_>, routes: &mut Routes) {
        for name in once(&message.routing_key).chain(message.further_keys) {
            // Only the delayed exchange can route to its internal queue.
            if let Some(queue) = self
                .queues
                .get(name)
                .filter(|queue| queue.delayed_exchange().is_none())
            {
                routes.push(route_to(queue));
            }
        }
    }

    pub(super) fn route_through<'t>(
        &'t self,
        first: &'t Exchange,
        message: &Envelope<'_>,
        random: &mut dyn FnMut() -> u128,
        routes: &mut Routes,
        mut visit: impl FnMut(&'t Exchange),
    ) -> Result<(), RouteError> {
        let decoded = OnceCell::new();
        let decode =
            || decoded.get_or_init(|| message.headers.map(MessageHeaders::new).unwrap_or_default());
        let mut walk = ExchangeWalk::default();
        let mut next = Some(first);
        while let Some(exchange) = next {
            visit(exchange);
            if exchange.depends_on_message() {
                routes.set_uncacheable();
            }
            routes.check_subscriber_bindings(|| exchange.matching_bindings(message.routing_key))?;
            if exchange.depends_on_message() || exchange.delayed_queue.is_some() {
                // Charge for the headers too: a message can have tens of thousands of them and pass
                // through many such exchanges.
                let bytes = message.headers.unwrap_or_default().as_bytes().len();
                routes.add_cost(bytes / limits::HEADER_BYTES_PER_BINDING)?;
            }
            let mut matched = self.delay(exchange, message, routes);
            if !matched {
                let cost_limit = routes.cost_limit();
                let cost = exchange.matches(message, decode, random, cost_limit, |binding| {
                    matched = true;
                    match &binding.target {
                        BindingTarget::Queue(route) => routes.push(*route),
                        BindingTarget::Exchange(name) => walk.visit(exchange, name),
                    }
                });
                routes.add_cost(cost)?;
            }
            if !matched {
                self.alternate_of(exchange)
                    .into_iter()
                    .for_each(|name| walk.visit(exchange, name));
            }
            // The default exchange has no bindings when it is used as an alternate exchange. As in
            // RabbitMQ, it then routes to no queue, but its own alternate exchange from a policy
            // applies.
            next = self.next_exchange(&mut walk);
        }
        Ok(())
    }

    /// Returns the alternate exchange from the declaration or, without one, from a policy.
    pub(super) fn alternate_of<'t>(&'t self, exchange: &'t Exchange) -> Option<&'t Arc<str>> {
        if exchange.alternate.is_some() || self.policies.len() == 0 {
            return exchange.alternate.as_ref();
        }
        let policy = self.policy_of_exchange(&exchange.record.name);
        let name = policy.get("alternate-exchange")?.as_str()?;
        self.exchange(name).map(|record| &record.name)
    }

    /// Routes a message with a delay to the internal queue of a delayed exchange. Returns false if
    /// the message has no delay.
    fn delay(&self, exchange: &Exchange, message: &Envelope<'_>, routes: &mut Routes) -> bool {
        let Some(store) = &exchange.delayed_queue else {
            return false;
        };
        routes.set_uncacheable();
        let (Some(millis), Some(queue)) = (delay_of(message), self.queues.get(store)) else {
            return false;
        };
        routes.push(route_to(queue));
        routes.set_delay(millis);
        true
    }

    fn next_exchange<'t>(&'t self, walk: &mut ExchangeWalk<'t>) -> Option<&'t Exchange> {
        while let Some(name) = walk.pending.pop() {
            if let Some(exchange) = self.exchanges.get(name) {
                return Some(exchange);
            }
        }
        None
    }

    // The following methods change the virtual host. Missing objects are ignored.

    pub(super) fn set_record(&mut self, record: Arc<VhostRecord>) {
        self.record = record;
    }

    pub(super) fn put_shovel(&mut self, shovel: &Arc<Shovel>) {
        self.shovels
            .insert_mut(Arc::clone(&shovel.name), Arc::clone(shovel));
    }

    pub(super) fn delete_shovel(&mut self, name: &str) {
        self.shovels.remove_mut(name);
    }

    pub(super) fn insert_exchange(&mut self, record: Arc<ExchangeRecord>) {
        if self.exchanges.get(&record.name).is_none() {
            self.memory_bytes += record.memory_bytes();
            self.exchanges
                .insert(Arc::clone(&record.name), Exchange::new(record));
        }
    }

    pub(super) fn remove_exchange(&mut self, name: &Arc<str>) {
        let Some(exchange) = self.exchanges.get(name).cloned() else {
            return;
        };
        self.memory_bytes -= exchange.record.memory_bytes();
        self.remove_bindings_to(&BindingTarget::Exchange(Arc::clone(name)));
        // Remove the exchange first, so that its routing table isn't updated for each of up to
        // 50,000 bindings.
        self.exchanges.remove(name);
        exchange.for_each_binding(|binding| self.remove_binding(binding));
    }

    pub(super) fn insert_queue(&mut self, record: Arc<QueueRecord>) {
        self.memory_bytes += record.memory_bytes();
        self.queues.insert(Arc::clone(&record.name), record);
    }

    /// Replaces a queue's record with `renamed`. Bindings refer to the queue by id, so they are
    /// unaffected.
    pub(super) fn rename_queue(&mut self, old: &QueueRecord, renamed: Arc<QueueRecord>) {
        self.queues.remove(&old.name);
        self.memory_bytes -= old.memory_bytes();
        self.insert_queue(renamed);
    }

    pub(super) fn remove_queue(&mut self, record: &QueueRecord) {
        self.remove_bindings_to(&BindingTarget::Queue(route_to(record)));
        if self.queue(&record.name).is_some() {
            self.memory_bytes -= record.memory_bytes();
        }
        self.queues.remove(&record.name);
    }

    pub(super) fn insert_binding(&mut self, binding: Binding) {
        if self.has_binding(&binding) {
            return;
        }
        let Some(exchange) = self.exchanges.get_mut(&binding.source) else {
            return;
        };
        self.memory_bytes += binding.memory_bytes();
        let binding = Arc::new(binding);
        exchange.insert(Arc::clone(&binding));
        match self.by_destination.get_mut(&binding.target) {
            Some(bucket) => bucket.insert_mut(binding),
            None => {
                let target = binding.target.clone();
                self.by_destination
                    .insert_mut(target, BindingSet::new_sync().insert(binding));
            }
        }
        self.bindings += 1;
    }

    pub(super) fn remove_binding(&mut self, binding: &Binding) {
        let Some(bucket) = self.by_destination.get_mut(&binding.target) else {
            return;
        };
        if !bucket.remove_mut(binding) {
            return;
        }
        if bucket.is_empty() {
            self.by_destination.remove_mut(&binding.target);
        }
        self.remove_from_source(binding);
    }

    fn remove_bindings_to(&mut self, target: &BindingTarget) {
        let bindings = self.bindings_to(target);
        self.by_destination.remove_mut(target);
        for binding in bindings {
            self.remove_from_source(&binding);
        }
    }

    fn remove_from_source(&mut self, binding: &Binding) {
        if let Some(exchange) = self.exchanges.get_mut(&binding.source) {
            exchange.remove(binding);
        }
        self.memory_bytes -= binding.memory_bytes();
        self.bindings -= 1;
    }

    pub(super) fn bindings_to(&self, target: &BindingTarget) -> Vec<Arc<Binding>> {
        self.by_destination
            .get(target)
            .map_or_else(Vec::new, |bucket| bucket.iter().cloned().collect())
    }

    pub(super) fn has_binding(&self, binding: &Binding) -> bool {
        self.by_destination
            .get(&binding.target)
            .is_some_and(|bucket| bucket.contains(binding))
    }

    pub(super) fn exchange_table(&self, name: &str) -> Option<&Exchange> {
        self.exchanges.get(name)
    }

    pub(super) fn exchange_count(&self) -> usize {
        self.exchanges.len()
    }

    pub(super) fn binding_count(&self) -> usize {
        self.bindings
    }

    pub(super) fn is_predeclared(name: &str) -> bool {
        PREDECLARED
            .iter()
            .any(|(predeclared, _)| *predeclared == name)
    }
}

/// Returns the `x-delay` header in milliseconds. As in RabbitMQ's plugin, only positive values
/// delay a message. A message that has already been delayed carries a negative value.
fn delay_of(message: &Envelope<'_>) -> Option<u64> {
    let value = message.headers?.get("x-delay").ok()??;
    u64::try_from(delay_millis(value)?)
        .ok()
        .filter(|millis| *millis > 0)
        .map(|millis| millis.min(limits::EXPIRATION_MILLIS))
}

/// Returns the route to a queue.
pub(super) fn route_to(queue: &QueueRecord) -> Route {
    let queue_type = QueueType::of(&queue.arguments);
    let logging = match queue_type {
        _ if !queue.is_logged() => Logging::Nothing,
        _ if queue.delayed_exchange().is_some() => Logging::Everything,
        QueueType::Classic => Logging::Persistent,
        QueueType::Quorum | QueueType::Stream => Logging::Everything,
    };
    Route {
        shard: queue.shard,
        queue: queue.id,
        logging,
        deduplicates: queue.argument("x-message-deduplication") == Some(Value::Bool(true)),
        stream: queue_type == QueueType::Stream,
        is_copy: false,
    }
}
