//! The in-memory form of a binding, as used for routing.

use alloc::sync::Arc;
use core::cmp::Ordering;
use core::hash::{Hash, Hasher};

use bytes::Bytes;
use warren_amqp::Table;

use super::headers::MatchMode;
use super::memory::binding_bytes;
use super::records::{BindingRecord, Destination};
use super::routes::Route;

/// Destination of a binding, with the data that routing needs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum BindingTarget {
    Queue(Route),
    Exchange(Arc<str>),
}

impl BindingTarget {
    /// Hashes only the destination's id or name, ignoring properties that can change.
    pub(super) fn hash_identity(&self, hasher: &mut impl Hasher) {
        match self {
            Self::Queue(route) => route.queue.hash(hasher),
            Self::Exchange(name) => name.hash(hasher),
        }
    }
}

/// A binding. It is indexed by its source for routing, and by its destination for cleanup on
/// deletion.
///
/// Bindings sort by destination first, so an exchange yields its routes in order.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Binding {
    pub(super) target: BindingTarget,
    pub(super) source: Arc<str>,
    pub(super) routing_key: Arc<str>,
    pub(super) arguments: Bytes,
    pub(super) logged: bool,
    /// Parsed argument `x-match` of a binding to a headers exchange.
    pub(super) mode: MatchMode,
    /// Estimated memory in bytes.
    memory_bytes: u32,
}

impl Binding {
    pub(super) fn new(
        target: BindingTarget,
        source: Arc<str>,
        routing_key: Arc<str>,
        arguments: Bytes,
        logged: bool,
    ) -> Self {
        let mode = MatchMode::of(Table::new(&arguments));
        let memory_bytes = binding_bytes(&routing_key, &arguments, mode);
        Self {
            target,
            source,
            routing_key,
            arguments,
            logged,
            mode,
            memory_bytes,
        }
    }

    /// Estimates the memory of the binding in bytes.
    pub(super) fn memory_bytes(&self) -> u64 {
        self.memory_bytes.into()
    }

    /// Converts the binding to the record used in changes and the management API.
    pub(super) fn record(&self, vhost: &Arc<str>) -> BindingRecord {
        BindingRecord {
            vhost: Arc::clone(vhost),
            source: Arc::clone(&self.source),
            destination: match &self.target {
                BindingTarget::Queue(route) => Destination::Queue(route.queue),
                BindingTarget::Exchange(name) => Destination::Exchange(Arc::clone(name)),
            },
            routing_key: Arc::clone(&self.routing_key),
            arguments: self.arguments.clone(),
            logged: self.logged,
        }
    }

    fn identity(&self) -> (&BindingTarget, &str, &str, &[u8]) {
        (
            &self.target,
            &self.source,
            &self.routing_key,
            &self.arguments,
        )
    }
}

impl Ord for Binding {
    fn cmp(&self, other: &Self) -> Ordering {
        self.identity().cmp(&other.identity())
    }
}

impl PartialOrd for Binding {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
