//! Per-connection cache of recently used routes.

use alloc::borrow::ToOwned;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::iter::once;

use warren_amqp::{Properties, ReplyCode, Table};
use warren_model::Exception;
use warren_model::command::routing_text;
use warren_model::spare_capacity::SpareCapacity;
use warren_topology::{Envelope, Identity, Routes};

use super::properties::CheckedProperties;
use super::{ExchangeCounts, SessionContext};
use crate::limits::{CACHED_ROUTES, CHEAP_ROUTE, QUEUES_PER_CACHED_ROUTE};

/// Routes and checked permissions by exchange and routing key, for one version of the topology.
///
/// Most publishers use few names, so a linear search is faster than checking permissions and
/// bindings for each message.
#[derive(Debug)]
pub(super) struct RouteCache {
    /// Version of the topology.
    version: u64,
    known: Vec<CachedRoute>,
    /// Index of the last hit in `known`.
    last: usize,
    /// Index of the next entry in `known` to evict.
    oldest: usize,
    /// Buffer for routes that cannot be cached.
    other: Routes,
    /// Routing work since it was last taken, in binding comparisons.
    routing_cost: usize,
    /// Publish counts by exchange, excluding those still held in `known`.
    counts: BTreeMap<Vec<u8>, PublishCounts>,
}

/// Number of messages published to an exchange and of copies routed to queues.
#[derive(Debug, Clone, Copy, Default)]
struct PublishCounts {
    messages: u64,
    copies: u64,
}

impl PublishCounts {
    fn add(&mut self, more: Self) {
        self.messages += more.messages;
        self.copies += more.copies;
    }
}

#[derive(Debug, Default)]
struct CachedRoute {
    exchange: Vec<u8>,
    routing_key: Vec<u8>,
    /// If set, `routes` is valid for all messages with these names. Otherwise only the permission
    /// is cached, because the route is long or depends on the message.
    cacheable: bool,
    routes: Routes,
    published: PublishCounts,
}

impl CachedRoute {
    #[inline]
    fn is(&self, exchange: &[u8], routing_key: &[u8]) -> bool {
        same_name(&self.routing_key, routing_key) && same_name(&self.exchange, exchange)
    }
}

/// Compares two names, avoiding `memcmp` for empty ones.
///
/// An empty `Vec` has a dangling pointer. `==` calls `memcmp` even for zero bytes, and its vector
/// loads take 82 ns on an unmapped page.
#[inline]
fn same_name(one: &[u8], other: &[u8]) -> bool {
    one.len() == other.len() && (one.is_empty() || one == other)
}

/// Exchange and routing key of a publish.
#[derive(Debug, Clone, Copy)]
pub(super) struct PublishAddress<'a> {
    pub(super) exchange: &'a [u8],
    pub(super) routing_key: &'a [u8],
}

/// Inputs to routing other than the exchange and routing key.
#[derive(Debug, Clone, Copy)]
pub(super) struct RoutingProperties<'a> {
    pub(super) headers: Option<Table<'a>>,
    pub(super) properties: Properties<'a>,
}

impl<'a> RoutingProperties<'a> {
    /// Neither headers nor properties.
    pub(super) const NONE: Self = Self {
        headers: None,
        properties: Properties::NONE,
    };

    fn envelope(
        self,
        exchange: &'a str,
        routing_key: &'a str,
        further_keys: &'a [&'a str],
    ) -> Envelope<'a> {
        Envelope {
            exchange,
            routing_key,
            further_keys,
            headers: self.headers,
            properties: self.properties,
        }
    }
}

/// Identity and virtual host of the publisher.
#[derive(Debug, Clone, Copy)]
pub(super) struct Publisher<'a> {
    pub(super) identity: &'a Identity,
    pub(super) vhost: &'a str,
}

impl RouteCache {
    pub(super) const fn new() -> Self {
        Self {
            version: 0,
            known: Vec::new(),
            last: 0,
            oldest: 0,
            other: Routes::new(),
            routing_cost: 0,
            counts: BTreeMap::new(),
        }
    }

    /// Returns the queues for a message.
    ///
    /// # Errors
    /// Returns an error if the user may not publish the message or the exchange does not accept it.
    #[inline]
    pub(super) fn find(
        &mut self,
        context: &mut SessionContext<'_>,
        publisher: Publisher<'_>,
        address: PublishAddress<'_>,
        routing_properties: RoutingProperties<'_>,
    ) -> Result<&Routes, Exception> {
        if self.version != context.topology.version() {
            self.reset(context.topology.version());
        }
        let PublishAddress {
            exchange,
            routing_key,
        } = address;
        if !self
            .known
            .get(self.last)
            .is_some_and(|known| known.is(exchange, routing_key))
        {
            match self
                .known
                .iter()
                .position(|known| known.is(exchange, routing_key))
            {
                Some(at) => self.last = at,
                None => return self.route(context, publisher, address, routing_properties),
            }
        }
        if !self.known[self.last].cacheable {
            return self.route_again(context, publisher, address, routing_properties);
        }
        Ok(&self.known[self.last].routes)
    }

    /// Returns the queues for a message with `CC` or `BCC` keys. Duplicate keys are ignored, and
    /// the result is not cached.
    ///
    /// # Errors
    /// As for [`Self::find`]. The user must have permission for every key.
    #[cold]
    pub(super) fn find_all(
        &mut self,
        context: &mut SessionContext<'_>,
        publisher: Publisher<'_>,
        address: PublishAddress<'_>,
        content: &CheckedProperties<'_>,
    ) -> Result<&Routes, Exception> {
        self.other.clear();
        let exchange = exchange_name(address.exchange)?;
        let routing_key = &*routing_text(address.routing_key);
        let mut seen = BTreeSet::from([routing_key]);
        let texts: Vec<_> = content.further_keys().map(routing_text).collect();
        let further_keys: Vec<_> = texts
            .iter()
            .map(|key| &**key)
            .filter(|key| seen.insert(key))
            .collect();
        for routing_key in once(&routing_key).chain(&further_keys) {
            context.topology.may_publish(
                publisher.identity,
                publisher.vhost,
                exchange,
                routing_key,
            )?;
        }
        let message = content
            .routing_properties
            .envelope(exchange, routing_key, &further_keys);
        self.add(context, publisher.vhost, &message)?;
        Ok(&self.other)
    }

    /// Counts a publish against the most recent lookup. Set `by_all` if that was
    /// [`Self::find_all`].
    #[inline]
    pub(super) fn count(&mut self, by_all: bool, exchange: &[u8], copies: u64) {
        let published = PublishCounts {
            messages: 1,
            copies,
        };
        match self.known.get_mut(self.last) {
            Some(known) if !by_all => known.published.add(published),
            _ => self.add_count(exchange, published),
        }
    }

    /// Frees the buffer for uncached routes, which adds up if thousands of connections each publish
    /// to thousands of queues.
    pub(super) fn release_buffer(&mut self) {
        self.other.clear();
        self.other.release_spare();
    }

    /// Returns and resets the routing cost. See [`super::SessionOutput::routing_cost`].
    #[inline]
    pub(super) fn take_routing_cost(&mut self) -> usize {
        core::mem::take(&mut self.routing_cost)
    }

    /// Takes the counts since the last call.
    pub(super) fn take_counts(&mut self) -> Vec<ExchangeCounts> {
        self.collect_counts();
        core::mem::take(&mut self.counts)
            .into_iter()
            .map(|(exchange, counts)| ExchangeCounts {
                // Routing has checked that the name is UTF-8.
                exchange: String::from_utf8(exchange).unwrap_or_default(),
                published_in: counts.messages,
                published_out: counts.copies,
            })
            .collect()
    }

    fn collect_counts(&mut self) {
        for at in 0..self.known.len() {
            self.collect_count(at);
        }
    }

    fn collect_count(&mut self, at: usize) {
        let published = core::mem::take(&mut self.known[at].published);
        if published.messages > 0 {
            let exchange = core::mem::take(&mut self.known[at].exchange);
            self.add_count(&exchange, published);
            self.known[at].exchange = exchange;
        }
    }

    #[cold]
    fn add_count(&mut self, exchange: &[u8], published: PublishCounts) {
        match self.counts.get_mut(exchange) {
            Some(count) => count.add(published),
            None => drop(self.counts.insert(exchange.to_owned(), published)),
        }
    }

    fn reset(&mut self, version: u64) {
        self.collect_counts();
        self.version = version;
        self.known.clear();
        self.last = 0;
        self.oldest = 0;
    }

    #[inline(never)]
    fn route(
        &mut self,
        context: &mut SessionContext<'_>,
        publisher: Publisher<'_>,
        PublishAddress {
            exchange,
            routing_key,
        }: PublishAddress<'_>,
        routing_properties: RoutingProperties<'_>,
    ) -> Result<&Routes, Exception> {
        self.other.clear();
        let name = exchange_name(exchange)?;
        let key = routing_text(routing_key);
        context
            .topology
            .may_publish(publisher.identity, publisher.vhost, name, &key)?;
        let message = routing_properties.envelope(name, &key, &[]);
        self.add(context, publisher.vhost, &message)?;
        if self.known.len() < CACHED_ROUTES {
            self.known.push(CachedRoute::default());
            self.last = self.known.len() - 1;
        } else {
            self.collect_count(self.oldest);
            self.last = self.oldest;
            self.oldest = (self.oldest + 1) % CACHED_ROUTES;
        }
        let known = &mut self.known[self.last];
        exchange.clone_into(&mut known.exchange);
        routing_key.clone_into(&mut known.routing_key);
        known.cacheable = self.other.is_cacheable()
            && self.other.len_with_subscribers() <= QUEUES_PER_CACHED_ROUTE;
        if !known.cacheable {
            return Ok(&self.other);
        }
        core::mem::swap(&mut known.routes, &mut self.other);
        // The buffer may have spare capacity from an earlier, larger route.
        known.routes.release_spare();
        Ok(&known.routes)
    }

    /// Routes a message whose permission check is cached but whose route is not.
    #[inline(never)]
    fn route_again(
        &mut self,
        context: &mut SessionContext<'_>,
        publisher: Publisher<'_>,
        PublishAddress {
            exchange,
            routing_key,
        }: PublishAddress<'_>,
        routing_properties: RoutingProperties<'_>,
    ) -> Result<&Routes, Exception> {
        self.other.clear();
        let key = routing_text(routing_key);
        let message = routing_properties.envelope(exchange_name(exchange)?, &key, &[]);
        self.add(context, publisher.vhost, &message)?;
        Ok(&self.other)
    }

    /// Adds the queues for a message to `other`.
    fn add(
        &mut self,
        context: &mut SessionContext<'_>,
        name: &str,
        message: &Envelope<'_>,
    ) -> Result<(), Exception> {
        let Some(vhost) = context.topology.vhost(name) else {
            return Err(Exception::connection(
                ReplyCode::NotAllowed,
                format!("vhost {name} not found"),
            ));
        };
        let result = context
            .topology
            .route(vhost, message, context.random, &mut self.other);
        let cost = self.other.cost();
        if cost >= CHEAP_ROUTE {
            self.routing_cost += cost;
        }
        result.map_err(|error| error.into_exception(message.exchange, name))
    }
}

/// Checks that the name of an exchange is UTF-8, which the message log relies on.
pub(super) fn exchange_name(bytes: &[u8]) -> Result<&str, Exception> {
    let text = "the name of the exchange is not UTF-8";
    core::str::from_utf8(bytes).map_err(|_| Exception::connection(ReplyCode::SyntaxError, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_equal_if_all_bytes_are() {
        let address: [&[u8]; 5] = [b"", b"a", b"b", b"ab", b"a\0"];
        for (at, one) in address.iter().enumerate() {
            for (other_at, other) in address.iter().enumerate() {
                assert_eq!(
                    same_name(one, other),
                    at == other_at,
                    "{one:?} and {other:?}"
                );
            }
        }
    }
}
