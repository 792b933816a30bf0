//! An index of a headers exchange's bindings by their arguments.
//!
//! Routing looks up candidate bindings by the message's headers instead of scanning them all. A
//! match-all binding is indexed under the rarest of its first [`INDEXED_ARGUMENTS`] arguments. A
//! match-any binding is indexed under every argument; if it has more than that limit, it is
//! compared with every message instead.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use core::hash::{Hash, Hasher};

use warren_amqp::{Table, Value};
use warren_model::stable_hash::name_hasher;

use super::binding::Binding;
use super::exchange::BindingSet;
use super::headers::{MatchMode, MessageHeaders};
use super::trie::{Key, Trie};

/// Maximum number of arguments considered when indexing a binding. Each one adds to the cost of
/// binding and unbinding.
const INDEXED_ARGUMENTS: usize = 32;

/// Comparing this many bytes of arguments costs about as much as one small binding.
const COMPARED_BYTES: usize = 32;

/// The bindings of one headers exchange.
#[derive(Debug, Clone)]
pub(super) struct HeaderIndex {
    all: BindingSet,
    by_argument: Trie<ArgumentHash, BindingSet>,
    /// Bindings with no conditions, which match every message.
    unconditional: BindingSet,
    /// Match-any bindings with more than [`INDEXED_ARGUMENTS`] arguments. These are compared with
    /// every message.
    wide: BindingSet,
}

/// Hash of an argument's name and value. Arguments that match the same header hash equally.
/// Collisions are harmless, because each candidate binding is then compared in full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ArgumentHash(u64);

impl Key for ArgumentHash {
    type Lookup = Self;

    fn lookup(&self) -> &Self {
        self
    }

    fn hash(key: &Self) -> u64 {
        key.0
    }
}

impl ArgumentHash {
    /// Hashes an argument that only requires the header to be present.
    fn of_name(name: &str) -> Self {
        let mut hasher = name_hasher();
        name.hash(&mut hasher);
        Self(hasher.finish())
    }

    /// Hashes a name and value. Equal numbers hash equally regardless of type, as do strings and
    /// binaries with the same bytes.
    fn of(name: &str, value: Value<'_>) -> Self {
        let mut hasher = name_hasher();
        name.hash(&mut hasher);
        match value {
            Value::LongString(bytes) | Value::Binary(bytes) => bytes.hash(&mut hasher),
            Value::F32(float) => hash_number(float.into(), &mut hasher),
            Value::F64(float) => hash_number(float, &mut hasher),
            #[expect(clippy::cast_precision_loss, reason = "large numbers may share a hash")]
            Value::Timestamp(seconds) => hash_number(seconds as f64, &mut hasher),
            #[expect(clippy::cast_precision_loss, reason = "large numbers may share a hash")]
            other => match other.as_integer() {
                Some(integer) => hash_number(integer as f64, &mut hasher),
                None => other.type_name().hash(&mut hasher),
            },
        }
        Self(hasher.finish())
    }

    fn of_argument(name: &str, value: Value<'_>) -> Self {
        if value == Value::Void {
            Self::of_name(name)
        } else {
            Self::of(name, value)
        }
    }
}

fn hash_number(number: f64, hasher: &mut impl Hasher) {
    // Adding zero normalizes -0.0 to 0.0. They compare equal, so they must hash equally.
    (number + 0.0).to_bits().hash(hasher);
}

impl HeaderIndex {
    pub(super) fn new() -> Self {
        Self {
            all: BindingSet::new_sync(),
            by_argument: Trie::new(),
            unconditional: BindingSet::new_sync(),
            wide: BindingSet::new_sync(),
        }
    }

    /// All bindings.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<Binding>> {
        self.all.iter()
    }

    /// Adds a binding that is not in the index.
    pub(super) fn insert(&mut self, binding: Arc<Binding>) {
        self.all.insert_mut(Arc::clone(&binding));
        if is_wide(&binding) {
            return self.wide.insert_mut(binding);
        }
        if requires_any(binding.mode) {
            for hash in hashes(&binding) {
                self.insert_at(hash, Arc::clone(&binding));
            }
            return;
        }
        let rarest = hashes(&binding)
            .take(INDEXED_ARGUMENTS)
            .min_by_key(|hash| self.by_argument.get(hash).map_or(0, BindingSet::size));
        match rarest {
            Some(hash) => self.insert_at(hash, binding),
            None => self.unconditional.insert_mut(binding),
        }
    }

    fn insert_at(&mut self, hash: ArgumentHash, binding: Arc<Binding>) {
        match self.by_argument.get_mut(&hash) {
            Some(bindings) => bindings.insert_mut(binding),
            None => self
                .by_argument
                .insert(hash, BindingSet::new_sync().insert(binding)),
        }
    }

    /// Removes a binding.
    pub(super) fn remove(&mut self, binding: &Binding) {
        self.all.remove_mut(binding);
        self.unconditional.remove_mut(binding);
        if self.wide.remove_mut(binding) {
            return;
        }
        for hash in hashes(binding).take(INDEXED_ARGUMENTS) {
            let Some(bindings) = self.by_argument.get_mut(&hash) else {
                continue;
            };
            if bindings.remove_mut(binding) && bindings.is_empty() {
                self.by_argument.remove(&hash);
            }
        }
    }

    /// Calls `found` for each matching binding. Returns the cost in units of one small binding, and
    /// stops early once that exceeds `cost_limit`.
    pub(super) fn matches<'t>(
        &'t self,
        headers: &MessageHeaders<'_>,
        cost_limit: usize,
        mut found: impl FnMut(&'t Arc<Binding>),
    ) -> usize {
        self.unconditional.iter().for_each(&mut found);
        let mut compared = self.unconditional.size();
        let mut known = BTreeSet::new();
        let hashes = headers
            .entries()
            .flat_map(|(name, value)| [ArgumentHash::of_name(name), ArgumentHash::of(name, value)]);
        let indexed = hashes.filter_map(|hash| self.by_argument.get(&hash));
        for binding in indexed.flat_map(BindingSet::iter).chain(self.wide.iter()) {
            compared += 1;
            if compared > cost_limit {
                return compared;
            }
            // A match-any binding can be reached through several headers. Compare it only once.
            if requires_any(binding.mode) && !known.insert(Arc::as_ptr(binding)) {
                continue;
            }
            compared += (binding.arguments.len() / COMPARED_BYTES).saturating_sub(1);
            if headers.match_binding(binding.mode, Table::new(&binding.arguments)) {
                found(binding);
            }
        }
        compared
    }
}

fn requires_any(mode: MatchMode) -> bool {
    matches!(mode, MatchMode::Any | MatchMode::AnyWithX)
}

fn is_wide(binding: &Binding) -> bool {
    requires_any(binding.mode) && hashes(binding).nth(INDEXED_ARGUMENTS).is_some()
}

/// Returns the hashes of the arguments that the binding requires.
fn hashes(binding: &Binding) -> impl Iterator<Item = ArgumentHash> {
    Table::new(&binding.arguments)
        .iter()
        .map_while(Result::ok)
        .filter(|(name, _)| binding.mode.counts(name))
        .map(|(name, value)| ArgumentHash::of_argument(name, value))
}
