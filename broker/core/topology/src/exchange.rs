//! An exchange and its bindings, indexed for its routing algorithm.

use alloc::sync::Arc;
use core::iter::once;

use rpds::RedBlackTreeSetSync;
use warren_model::stable_hash::hash_bytes;

use super::binding::Binding;
use super::federation::Downstream;
use super::hash_exchange::{HashInput, WeightedBindings};
use super::header_index::HeaderIndex;
use super::headers::MessageHeaders;
use super::records::{ExchangeKind, ExchangeRecord};
use super::routes::Envelope;
use super::topic::TopicTree;
use super::trie::NameMap;

/// A persistent, ordered set of bindings.
pub(super) type BindingSet = RedBlackTreeSetSync<Arc<Binding>>;

/// An exchange of a virtual host.
#[derive(Debug, Clone)]
pub(super) struct Exchange {
    pub(super) record: Arc<ExchangeRecord>,
    /// The argument `alternate-exchange`.
    pub(super) alternate: Option<Arc<str>>,
    /// Name of the internal queue of a delayed exchange.
    pub(super) delayed_queue: Option<Arc<str>>,
    /// Number of bindings whose source is this exchange.
    pub(super) bindings: usize,
    table: BindingTable,
}

#[derive(Debug, Clone)]
enum BindingTable {
    Direct(NameMap<KeyBindings>),
    Fanout(BindingSet),
    Topic(TopicTree),
    Headers(HeaderIndex),
    ConsistentHash(WeightedBindings),
    ModulusHash(BindingSet),
    Random(BindingSet),
    Federation(BindingSet, Arc<Downstream>),
}

impl Exchange {
    pub(super) fn new(record: Arc<ExchangeRecord>) -> Self {
        let table = match record.kind {
            ExchangeKind::Direct => BindingTable::Direct(NameMap::new()),
            ExchangeKind::Fanout => BindingTable::Fanout(BindingSet::new_sync()),
            ExchangeKind::FederationUpstream => BindingTable::Federation(
                BindingSet::new_sync(),
                Arc::new(Downstream::of(&record.arguments)),
            ),
            ExchangeKind::Topic => BindingTable::Topic(TopicTree::new()),
            ExchangeKind::Headers => BindingTable::Headers(HeaderIndex::new()),
            ExchangeKind::ConsistentHash => BindingTable::ConsistentHash(WeightedBindings::new(
                HashInput::of(&record.arguments),
            )),
            ExchangeKind::ModulusHash => BindingTable::ModulusHash(BindingSet::new_sync()),
            ExchangeKind::Random | ExchangeKind::LocalRandom => {
                BindingTable::Random(BindingSet::new_sync())
            }
        };
        Self {
            alternate: record.alternate(),
            delayed_queue: record.delayed_queue_name(),
            record,
            bindings: 0,
            table,
        }
    }

    /// Adds a binding, which must not exist yet.
    pub(super) fn insert(&mut self, binding: Arc<Binding>) {
        self.bindings += 1;
        match &mut self.table {
            BindingTable::Direct(by_key) => match by_key.get_mut(&binding.routing_key) {
                Some(bindings) => bindings.insert(binding),
                None => by_key.insert(Arc::clone(&binding.routing_key), KeyBindings::One(binding)),
            },
            BindingTable::Fanout(bucket)
            | BindingTable::Federation(bucket, _)
            | BindingTable::ModulusHash(bucket)
            | BindingTable::Random(bucket) => bucket.insert_mut(binding),
            BindingTable::Headers(index) => index.insert(binding),
            BindingTable::Topic(tree) => tree.insert(binding),
            BindingTable::ConsistentHash(weighted) => weighted.insert(binding),
        }
    }

    /// Removes an existing binding.
    pub(super) fn remove(&mut self, binding: &Binding) {
        self.bindings -= 1;
        match &mut self.table {
            BindingTable::Direct(by_key) => {
                let bindings = by_key.get_mut(&binding.routing_key);
                if bindings.is_some_and(|bindings| bindings.remove(binding)) {
                    by_key.remove(&binding.routing_key);
                }
            }
            BindingTable::Fanout(bucket)
            | BindingTable::Federation(bucket, _)
            | BindingTable::ModulusHash(bucket)
            | BindingTable::Random(bucket) => {
                bucket.remove_mut(binding);
            }
            BindingTable::Headers(index) => index.remove(binding),
            BindingTable::Topic(tree) => tree.remove(binding),
            BindingTable::ConsistentHash(weighted) => weighted.remove(binding),
        }
    }

    /// Returns the number of bindings that a message with this routing key may have to check.
    pub(super) fn matching_bindings(&self, routing_key: &str) -> usize {
        match &self.table {
            BindingTable::Direct(by_key) => by_key.get(routing_key).map_or(0, KeyBindings::count),
            _ => self.bindings,
        }
    }

    /// Returns the worst-case routing cost per message if a binding with this key were added.
    /// Always 0 for non-topic exchanges.
    pub(super) fn topic_cost_with(&self, key: &str) -> u32 {
        match &self.table {
            BindingTable::Topic(tree) => tree.cost_with(key),
            _ => 0,
        }
    }

    /// Returns true if routing uses more than the routing key, such as headers or random numbers.
    pub(super) fn depends_on_message(&self) -> bool {
        match &self.table {
            BindingTable::Headers(_) | BindingTable::Random(_) | BindingTable::Federation(..) => {
                true
            }
            BindingTable::ConsistentHash(weighted) => weighted.hash_input().is_in_the_message(),
            _ => false,
        }
    }

    /// Calls `found` for each binding that matches the message, and returns the cost: the number of
    /// bindings or binding key words compared.
    ///
    /// `headers` is only called by headers exchanges, and `random` only by random exchanges. A
    /// headers exchange stops early once it exceeds `cost_limit`.
    pub(super) fn matches<'t, 'h, 'm: 'h>(
        &'t self,
        message: &Envelope<'_>,
        headers: impl FnOnce() -> &'h MessageHeaders<'m>,
        random: &mut dyn FnMut() -> u128,
        cost_limit: usize,
        mut found: impl FnMut(&'t Arc<Binding>),
    ) -> usize {
        let routing_key = message.routing_key;
        match &self.table {
            BindingTable::Direct(by_key) => {
                let mut compared = 0;
                for key in once(&routing_key).chain(message.further_keys) {
                    if let Some(bindings) = by_key.get(key) {
                        bindings.for_each(&mut found);
                        compared += bindings.count();
                    }
                }
                compared
            }
            BindingTable::Fanout(bucket) => {
                bucket.iter().for_each(found);
                bucket.size()
            }
            BindingTable::Federation(bucket, downstream) => {
                if downstream.accepts(message.headers.unwrap_or_default()) {
                    bucket.iter().for_each(found);
                }
                bucket.size()
            }
            BindingTable::Topic(tree) if message.further_keys.is_empty() => {
                tree.matches(routing_key, found)
            }
            BindingTable::Topic(tree) => {
                tree.matches_any(once(&routing_key).chain(message.further_keys), found)
            }
            BindingTable::Headers(index) => index.matches(headers(), cost_limit, found),
            BindingTable::ConsistentHash(weighted) => {
                weighted.pick(message).into_iter().for_each(found);
                1
            }
            BindingTable::ModulusHash(bucket) => {
                nth(bucket, hash_bytes(routing_key.as_bytes()).into()).for_each(found);
                bucket.size()
            }
            BindingTable::Random(bucket) => {
                nth(bucket, random()).for_each(found);
                bucket.size()
            }
        }
    }

    /// Calls `found` for each binding that matches `routing_key`, and returns the cost like
    /// [`Self::matches`]. Returns `None` unless this is a direct or topic exchange.
    pub(super) fn matches_key<'t>(
        &'t self,
        routing_key: &str,
        mut found: impl FnMut(&'t Arc<Binding>),
    ) -> Option<usize> {
        match &self.table {
            BindingTable::Direct(by_key) => {
                if let Some(bindings) = by_key.get(routing_key) {
                    bindings.for_each(&mut found);
                }
                Some(self.matching_bindings(routing_key))
            }
            BindingTable::Topic(tree) => Some(tree.matches(routing_key, found)),
            _ => None,
        }
    }

    /// Calls `each` with all bindings of this exchange.
    pub(super) fn for_each_binding<'t>(&'t self, mut each: impl FnMut(&'t Arc<Binding>)) {
        match &self.table {
            BindingTable::Direct(by_key) => {
                by_key
                    .values()
                    .for_each(|bindings| bindings.for_each(&mut each));
            }
            BindingTable::Fanout(bucket)
            | BindingTable::Federation(bucket, _)
            | BindingTable::ModulusHash(bucket)
            | BindingTable::Random(bucket) => bucket.iter().for_each(each),
            BindingTable::Headers(index) => index.iter().for_each(each),
            BindingTable::Topic(tree) => tree.for_each(&mut each),
            BindingTable::ConsistentHash(weighted) => weighted.iter().for_each(each),
        }
    }
}

/// Returns the binding at the index `number` modulo the number of bindings.
fn nth(bucket: &BindingSet, number: u128) -> impl Iterator<Item = &Arc<Binding>> {
    let place = number
        .checked_rem(bucket.size() as u128)
        .unwrap_or_default();
    bucket.iter().skip(place as usize).take(1)
}

/// A direct exchange's bindings for one key. Most keys have just one, which avoids allocating a
/// set.
#[derive(Debug, Clone)]
enum KeyBindings {
    One(Arc<Binding>),
    Many(BindingSet),
}

impl KeyBindings {
    fn count(&self) -> usize {
        match self {
            Self::One(_) => 1,
            Self::Many(bucket) => bucket.size(),
        }
    }

    fn insert(&mut self, binding: Arc<Binding>) {
        match self {
            Self::One(first) => {
                let bucket = BindingSet::new_sync().insert(Arc::clone(first));
                *self = Self::Many(bucket.insert(binding));
            }
            Self::Many(bucket) => bucket.insert_mut(binding),
        }
    }

    /// Removes an existing binding. Returns true if it was the last one.
    fn remove(&mut self, binding: &Binding) -> bool {
        match self {
            Self::One(_) => true,
            Self::Many(bucket) => {
                bucket.remove_mut(binding);
                bucket.is_empty()
            }
        }
    }

    fn for_each<'t>(&'t self, mut each: impl FnMut(&'t Arc<Binding>)) {
        match self {
            Self::One(binding) => each(binding),
            Self::Many(bucket) => bucket.iter().for_each(each),
        }
    }
}
