//! Inputs and results of routing.

use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use warren_amqp::{Properties, ReplyCode, Table};
use warren_model::spare_capacity::SpareCapacity;
use warren_model::{Exception, QueueId, ShardId};

use crate::limits::{ROUTING_COST, SUBSCRIBER_ROUTING_COST};

/// Properties of a message that affect routing.
#[derive(Debug, Clone, Copy)]
pub struct Envelope<'m> {
    /// Name of the exchange in `basic.publish`.
    pub exchange: &'m str,
    /// The routing key.
    pub routing_key: &'m str,
    /// Additional routing keys from the `CC` and `BCC` headers. Key-matching exchanges use all
    /// keys, while exchanges that pick a single queue use only `routing_key`. As in RabbitMQ, a
    /// message is unroutable only if no key matches.
    pub further_keys: &'m [&'m str],
    /// The message's headers, already validated.
    pub headers: Option<Table<'m>>,
    /// All message properties, for exchanges that use one of them.
    pub properties: Properties<'m>,
}

/// Route to a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Route {
    /// Shard of the queue.
    pub shard: ShardId,
    /// The queue.
    pub queue: QueueId,
    /// Which messages the queue logs.
    pub logging: Logging,
    /// True if the queue drops duplicates, so that it needs the attribute `deduplication`.
    pub deduplicates: bool,
    /// True if the queue is a stream, so that it needs the attribute `filter`.
    pub stream: bool,
    /// True if the queue belongs to a subscriber in another virtual host.
    pub is_copy: bool,
}

/// Which of a queue's messages are written to the message log, and so survive a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Logging {
    /// No messages, because the queue is not logged.
    Nothing,
    /// Persistent messages (delivery mode 2).
    Persistent,
    /// All messages. Quorum queues and streams ignore the delivery mode, as in RabbitMQ. So do the
    /// internal queues of delayed exchanges.
    Everything,
}

/// The queues that a message routes to, deduplicated and sorted by shard. Can be cleared and reused
/// across messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Routes {
    list: Vec<Route>,
    delay: Option<u64>,
    /// True if the result depends on more than the exchange and the routing key.
    uncacheable: bool,
    /// True if a queue needs one of the attributes `delay`, `deduplication` and `filter`.
    needs_attributes: bool,
    /// Number of bindings and binding key words compared so far.
    cost: usize,
    cost_limit: usize,
    /// Routes in subscribers' virtual hosts, kept separate from `list`.
    subscribers: Vec<SubscriberRoutes>,
    /// Number of routes in `list` that lead to subscribers.
    copies: usize,
    /// Whether any subscriber's copies were dropped, in which case the message doesn't count as
    /// unroutable.
    has_dropped_copies: bool,
}

/// A message's routes within one subscriber's virtual host.
#[derive(Debug, Clone, PartialEq, Eq)]
struct SubscriberRoutes {
    vhost: Arc<str>,
    routes: Routes,
}

/// The copies of a message for one subscriber.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SubscriberCopies<'a> {
    /// Virtual host of the subscriber.
    pub vhost: &'a Arc<str>,
    /// Number of queues.
    pub count: u64,
    /// True if the bindings of the subscriber exceed [`SUBSCRIBER_ROUTING_COST`]. The copies are then dropped, and `count` is
    /// a lower bound.
    pub are_too_expensive: bool,
}

impl Default for Routes {
    fn default() -> Self {
        Self::new()
    }
}

impl SpareCapacity for Routes {
    fn release_spare(&mut self) {
        self.list.release_spare();
        self.subscribers.release_spare();
        for subscriber in &mut self.subscribers {
            subscriber.routes.release_spare();
        }
    }
}

impl Routes {
    /// Creates an empty list.
    pub const fn new() -> Self {
        Self {
            list: Vec::new(),
            delay: None,
            uncacheable: false,
            needs_attributes: false,
            cost: 0,
            cost_limit: ROUTING_COST,
            subscribers: Vec::new(),
            copies: 0,
            has_dropped_copies: false,
        }
    }

    /// Removes the queues, but keeps the memory for reuse.
    pub fn clear(&mut self) {
        self.list.clear();
        self.delay = None;
        self.uncacheable = false;
        self.needs_attributes = false;
        self.cost = 0;
        self.cost_limit = ROUTING_COST;
        self.subscribers.clear();
        self.copies = 0;
        self.has_dropped_copies = false;
    }

    /// Disables the limit of [`Self::add_cost`] for this message.
    pub(super) fn accept_any_cost(&mut self) {
        self.cost_limit = usize::MAX;
    }

    /// Returns the routing cost: the number of bindings and binding key words compared.
    pub fn cost(&self) -> usize {
        self.cost
    }

    /// Returns the cost above which [`Self::add_cost`] fails.
    pub(super) fn cost_limit(&self) -> usize {
        self.cost_limit
    }

    /// Adds to the routing cost, failing if it exceeds the per-message limit.
    pub(super) fn add_cost(&mut self, cost: usize) -> Result<(), RouteError> {
        self.cost += cost;
        if self.is_too_expensive() {
            return Err(RouteError::TooExpensive);
        }
        Ok(())
    }

    /// Fails early if a subscriber's exchange has so many bindings that comparing them would exceed
    /// the cost limit by itself.
    #[inline]
    pub(super) fn check_subscriber_bindings(
        &mut self,
        bindings: impl FnOnce() -> usize,
    ) -> Result<(), RouteError> {
        if self.cost_limit == SUBSCRIBER_ROUTING_COST && bindings() > self.cost_limit {
            return self.add_cost(self.cost_limit + 1);
        }
        Ok(())
    }

    /// Returns true if the message is unroutable.
    pub fn is_unroutable(&self) -> bool {
        self.list.is_empty() && !self.has_dropped_copies
    }

    /// Returns true if there is no queue.
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Returns the number of queues.
    pub fn len(&self) -> usize {
        self.list.len()
    }

    /// Returns the queues, sorted by shard and id.
    pub fn as_slice(&self) -> &[Route] {
        &self.list
    }

    /// Returns the queues of each shard as a slice. No slice is empty.
    pub fn by_shard(&self) -> impl Iterator<Item = &[Route]> {
        self.list.chunk_by(|a, b| a.shard == b.shard)
    }

    /// Returns how long the message must wait in a delayed exchange's internal queue, in
    /// milliseconds.
    pub fn delay(&self) -> Option<u64> {
        self.delay
    }

    /// Returns true if all messages with this exchange and routing key have the same routes until
    /// the topology changes. Exchanges that use headers, properties or random
    /// numbers prevent this.
    pub fn is_cacheable(&self) -> bool {
        !self.uncacheable
    }

    /// Returns true if no target queue needs the attributes `delay`, `deduplication` or `filter`.
    #[inline]
    pub fn need_no_attributes(&self) -> bool {
        !self.needs_attributes
    }

    /// Returns true if a queue needs the attribute `deduplication`.
    pub fn deduplicates(&self) -> bool {
        self.list.iter().any(|route| route.deduplicates)
    }

    /// Returns true if a queue needs the attribute `filter`.
    pub fn has_stream(&self) -> bool {
        self.list.iter().any(|route| route.stream)
    }

    /// Returns true if there are subscriber routes to be merged by [`Self::with_copies`].
    #[inline]
    pub fn has_subscribers(&self) -> bool {
        !self.subscribers.is_empty()
    }

    /// Returns the number of queues, including those of all subscribers.
    pub fn len_with_subscribers(&self) -> usize {
        let copies = self.subscribers.iter().map(|it| it.routes.len());
        self.len() + copies.sum::<usize>()
    }

    /// Returns the number of queues in the virtual host of the publisher.
    #[inline]
    pub fn own_len(&self) -> usize {
        self.len() - self.copies
    }

    /// Returns these routes merged with those of each subscriber that `admit` accepts.
    #[cold]
    #[must_use]
    pub fn with_copies(&self, mut admit: impl FnMut(SubscriberCopies<'_>) -> bool) -> Self {
        let mut all = Self {
            list: self.list.clone(),
            delay: self.delay,
            ..Self::new()
        };
        for SubscriberRoutes { vhost, routes } in &self.subscribers {
            let copies = SubscriberCopies {
                vhost,
                count: routes.len().max(1) as u64,
                are_too_expensive: routes.is_too_expensive(),
            };
            if admit(copies) && !copies.are_too_expensive {
                let as_copy = |route: &Route| Route {
                    is_copy: true,
                    ..*route
                };
                all.list.extend(routes.list.iter().map(as_copy));
                all.copies += routes.len();
                all.delay = all.delay.or(routes.delay);
            } else {
                all.has_dropped_copies = true;
            }
        }
        all.finish();
        all
    }

    /// Adds the queues that `route` finds in the virtual host of a subscriber.
    pub(super) fn add_subscriber(
        &mut self,
        vhost: &Arc<str>,
        route: impl FnOnce(&mut Self) -> Result<(), RouteError>,
    ) {
        // A message can reach the same subscriber through several exchanges.
        let known = self.subscribers.iter().position(|it| it.vhost == *vhost);
        let mut routes = match known {
            Some(at) => self.subscribers.swap_remove(at).routes,
            None => Self {
                cost_limit: SUBSCRIBER_ROUTING_COST,
                ..Self::new()
            },
        };
        let cost_before = routes.cost;
        let is_too_expensive = routes.is_too_expensive() || route(&mut routes).is_err();
        routes.finish();
        self.cost += routes.cost - cost_before;
        self.uncacheable |= routes.uncacheable;
        if is_too_expensive || !routes.is_empty() {
            let vhost = Arc::clone(vhost);
            self.subscribers.push(SubscriberRoutes { vhost, routes });
        }
    }

    fn is_too_expensive(&self) -> bool {
        self.cost > self.cost_limit
    }

    pub(super) fn push(&mut self, route: Route) {
        self.list.push(route);
    }

    /// Sets the delay for the internal queues of delayed exchanges.
    pub(super) fn set_delay(&mut self, millis: u64) {
        self.delay = Some(millis);
    }

    /// Records that the routes depend on more than the exchange and the routing key.
    pub(super) fn set_uncacheable(&mut self) {
        self.uncacheable = true;
    }

    pub(super) fn finish(&mut self) {
        if self.list.len() > 1 {
            self.list.sort_unstable();
            self.list.dedup();
        }
        self.needs_attributes = self.delay.is_some()
            || self
                .list
                .iter()
                .any(|route| route.deduplicates || route.stream);
    }
}

/// Routing error for a publish from a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RouteError {
    /// The exchange does not exist.
    #[error("no such exchange")]
    NoSuchExchange,
    /// The exchange is internal: only other exchanges can route to it.
    #[error("the exchange is internal")]
    Internal,
    /// Routing the message would take more than [`ROUTING_COST`] binding comparisons.
    #[error("the message matches too many bindings")]
    TooExpensive,
}

impl RouteError {
    /// Converts the error to RabbitMQ's exception for `basic.publish`.
    pub fn into_exception(self, exchange: &str, vhost: &str) -> Exception {
        match self {
            Self::NoSuchExchange => Exception::channel(
                ReplyCode::NotFound,
                format!("no exchange '{exchange}' in vhost '{vhost}'"),
            ),
            Self::Internal => Exception::channel(
                ReplyCode::AccessRefused,
                format!("cannot publish to internal exchange '{exchange}' in vhost '{vhost}'"),
            ),
            Self::TooExpensive => Exception::channel(
                ReplyCode::PreconditionFailed,
                format!(
                    "a message to exchange '{exchange}' in vhost '{vhost}' compares more than {ROUTING_COST} bindings; \
                     use fewer bindings between exchanges"
                ),
            ),
        }
    }
}
