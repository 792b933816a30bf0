//! A persistent hash map for names and queue ids, with fast lookups and little memory.
//!
//! It is a hash array mapped trie: each level uses six bits of the hash of the key. A node stores
//! only its existing children, in one allocation. With 50,000 names, a lookup reads three nodes. A
//! change copies only the nodes on the path to the key, so clones are cheap and immutable.
//!
//! The order of iteration depends only on the hashes, so it is the same in every run.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::BuildHasher;

use warren_model::QueueId;
use warren_model::stable_hash::NameHash;

/// Bits of the hash for each level.
const BITS: u32 = 6;

/// A persistent map. Keys and values are copied together with their node, so they should be small
/// or shared.
#[derive(Debug, Clone)]
pub(super) struct Trie<K, V> {
    root: Node<K, V>,
    len: usize,
}

/// A map with names as keys.
pub(super) type NameMap<V> = Trie<Arc<str>, V>;

/// Key of a [`Trie`].
pub(super) trait Key: Clone {
    /// Borrowed form of the key for lookups.
    type Lookup: PartialEq + ?Sized;

    fn lookup(&self) -> &Self::Lookup;

    fn hash(key: &Self::Lookup) -> u64;
}

/// Names with equal 64-bit hashes are compared one by one.
impl Key for Arc<str> {
    type Lookup = str;

    fn lookup(&self) -> &str {
        self
    }

    fn hash(name: &str) -> u64 {
        NameHash::default().hash_one(name)
    }
}

/// Queue ids are consecutive, so they need no hashing.
impl Key for QueueId {
    type Lookup = Self;

    fn lookup(&self) -> &Self {
        self
    }

    fn hash(id: &Self) -> u64 {
        id.0.into()
    }
}

/// A trie node. Once the hash bits are exhausted, `present` is 0 and the children are an unsorted
/// list of colliding leaves.
#[derive(Debug, Clone)]
struct Node<K, V> {
    /// Bit set of the existing children.
    present: u64,
    /// The existing children, in the order of their bits.
    children: Arc<[Child<K, V>]>,
}

#[derive(Debug, Clone)]
enum Child<K, V> {
    Leaf(K, V),
    Branch(Node<K, V>),
}

impl<K: Key, V: Clone> Trie<K, V> {
    pub(super) fn new() -> Self {
        Self {
            root: Node::empty(),
            len: 0,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, key: &K::Lookup) -> Option<&V> {
        self.get_hashed(K::hash(key), key)
    }

    /// Looks up a key using its precomputed [`Key::hash`], to avoid rehashing when searching many
    /// maps.
    pub(super) fn get_hashed(&self, hash: u64, key: &K::Lookup) -> Option<&V> {
        self.root.get(hash, 0, key)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn get_mut(&mut self, key: &K::Lookup) -> Option<&mut V> {
        self.get(key)?; // a missing key must not copy the path
        self.root.get_mut(K::hash(key), 0, key)
    }

    /// Inserts a value, or replaces the value of the key.
    pub(super) fn insert(&mut self, key: K, value: V) {
        if let Some(present) = self.get_mut(key.lookup()) {
            *present = value;
            return;
        }
        self.root
            .insert(K::hash(key.lookup()), 0, Child::Leaf(key, value));
        self.len += 1;
    }

    pub(super) fn remove(&mut self, key: &K::Lookup) {
        if self.get(key).is_some() {
            self.root.remove(K::hash(key), 0, key);
            self.len -= 1;
        }
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &V> {
        let mut open = Vec::from([self.root.children.iter()]);
        core::iter::from_fn(move || {
            loop {
                match open.last_mut()?.next() {
                    Some(Child::Leaf(_, value)) => return Some(value),
                    Some(Child::Branch(node)) => open.push(node.children.iter()),
                    None => {
                        open.pop();
                    }
                }
            }
        })
    }
}

/// Returns the bit of a key's child at this depth, or `None` if all bits of the hash are used.
fn bit(hash: u64, depth: u32) -> Option<u64> {
    hash.checked_shr(depth * BITS)
        .map(|rest| 1 << (rest % (1 << BITS)))
}

impl<K: Key, V: Clone> Node<K, V> {
    /// Creates an empty node without an allocation.
    fn empty() -> Self {
        Self {
            present: 0,
            children: Arc::default(),
        }
    }

    /// Returns the index of the child that may contain the key.
    fn position(&self, hash: u64, depth: u32, key: &K::Lookup) -> Option<usize> {
        match bit(hash, depth) {
            Some(bit) => (self.present & bit != 0).then(|| self.rank(bit)),
            None => self.children.iter().position(|child| child.is_leaf_of(key)),
        }
    }

    /// Returns the number of children before `bit`.
    fn rank(&self, bit: u64) -> usize {
        (self.present & (bit - 1)).count_ones() as usize
    }

    fn get(&self, hash: u64, depth: u32, key: &K::Lookup) -> Option<&V> {
        match self.children.get(self.position(hash, depth, key)?)? {
            Child::Leaf(found, value) => (found.lookup() == key).then_some(value),
            Child::Branch(node) => node.get(hash, depth + 1, key),
        }
    }

    fn get_mut(&mut self, hash: u64, depth: u32, key: &K::Lookup) -> Option<&mut V> {
        let position = self.position(hash, depth, key)?;
        match Arc::make_mut(&mut self.children).get_mut(position)? {
            Child::Leaf(found, value) => (found.lookup() == key).then_some(value),
            Child::Branch(node) => node.get_mut(hash, depth + 1, key),
        }
    }

    /// Inserts a leaf whose key is not in the map.
    fn insert(&mut self, hash: u64, depth: u32, leaf: Child<K, V>) {
        let Some(bit) = bit(hash, depth) else {
            self.splice(self.children.len(), leaf);
            return;
        };
        let rank = self.rank(bit);
        if self.present & bit == 0 {
            self.present |= bit;
            self.splice(rank, leaf);
            return;
        }
        match &mut Arc::make_mut(&mut self.children)[rank] {
            Child::Branch(node) => node.insert(hash, depth + 1, leaf),
            taken @ Child::Leaf(..) => {
                *taken = Child::Branch(Self::with_leaves(depth + 1, taken.clone(), hash, leaf))
            }
        }
    }

    /// Creates a node with two leaves. `hash` belongs to the second leaf.
    fn with_leaves(depth: u32, first: Child<K, V>, hash: u64, second: Child<K, V>) -> Self {
        let mut node = Self::empty();
        node.insert(first.hash(), depth, first);
        node.insert(hash, depth, second);
        node
    }

    fn splice(&mut self, position: usize, child: Child<K, V>) {
        let (before, after) = self.children.split_at(position);
        self.children = before
            .iter()
            .cloned()
            .chain([child])
            .chain(after.iter().cloned())
            .collect();
    }

    /// Removes an existing key. A branch left with a single leaf collapses into it, so that the
    /// trie's shape depends only on its contents.
    fn remove(&mut self, hash: u64, depth: u32, key: &K::Lookup) {
        let Some(position) = self.position(hash, depth, key) else {
            return;
        };
        if let Child::Branch(node) = &mut Arc::make_mut(&mut self.children)[position] {
            node.remove(hash, depth + 1, key);
            if let [Child::Leaf(..)] = &*node.children {
                let only = node.children[0].clone();
                Arc::make_mut(&mut self.children)[position] = only;
            }
            return;
        }
        self.present &= !bit(hash, depth).unwrap_or(0);
        let kept = self
            .children
            .iter()
            .enumerate()
            .filter(|(index, _)| *index != position);
        self.children = kept.map(|(_, child)| child.clone()).collect();
    }
}

impl<K: Key, V> Child<K, V> {
    fn is_leaf_of(&self, key: &K::Lookup) -> bool {
        matches!(self, Self::Leaf(found, _) if found.lookup() == key)
    }

    /// Returns the hash of a leaf's key. Branches are never moved, so they need no hash.
    fn hash(&self) -> u64 {
        match self {
            Self::Leaf(key, _) => K::hash(key.lookup()),
            Self::Branch(_) => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;
    use alloc::format;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn trie_behaves_like_a_sorted_map(
            steps in prop::collection::vec((0..300_u16, prop::option::of(any::<u8>())), 0..600),
        ) {
            let mut map = NameMap::new();
            let mut model = BTreeMap::new();
            let mut halfway = None;
            for (index, (name, value)) in steps.iter().enumerate() {
                let name = format!("name {name}");
                match value {
                    Some(value) => {
                        map.insert(Arc::from(name.as_str()), *value);
                        model.insert(name, *value);
                    }
                    None => {
                        map.remove(&name);
                        model.remove(&name);
                    }
                }
                if index == steps.len() / 2 {
                    halfway = Some((map.clone(), model.clone()));
                }
            }
            for (map, model) in halfway.into_iter().chain([(map, model)]) {
                prop_assert_eq!(map.len(), model.len());
                prop_assert_eq!(map.values().count(), model.len());
                for name in 0..300 {
                    let name = format!("name {name}");
                    prop_assert_eq!(map.get(&name), model.get(&name));
                    prop_assert_eq!(map.clone().get_mut(&name).copied(), model.get(&name).copied());
                }
            }
        }
    }

    #[test]
    fn names_with_equal_hashes_are_kept() {
        let mut node = Node::empty();
        let leaf = |index: u8| Child::Leaf(Arc::<str>::from(format!("{index}")), index);
        let below_the_last_bits = u64::BITS.div_ceil(BITS);
        (0..5).for_each(|index| node.insert(7, below_the_last_bits, leaf(index)));
        node.remove(7, below_the_last_bits, "2");
        let found = |name: &str| node.get(7, below_the_last_bits, name).copied();
        assert_eq!(
            ["0", "1", "2", "3", "4"].map(found),
            [Some(0), Some(1), None, Some(3), Some(4)]
        );
    }

    #[test]
    fn hashes_that_differ_in_the_last_bits_are_distinguished() {
        let one = 1 << 60;
        let other = 2 << 60;
        let mut node = Node::empty();
        node.insert(one, 10, Child::Leaf(Arc::<str>::from("one"), 1));
        node.insert(other, 10, Child::Leaf(Arc::from("other"), 2));
        assert_eq!(node.get(one, 10, "one"), Some(&1));
        assert_eq!(node.get(other, 10, "other"), Some(&2));
        assert_eq!(node.get(3 << 60, 10, "third"), None);
    }

    #[test]
    fn removed_names_free_their_nodes() {
        let mut map = NameMap::new();
        (0..1_000).for_each(|index| map.insert(Arc::from(format!("{index}")), index));
        (1..1_000).for_each(|index| map.remove(&format!("{index}")));
        assert!(
            matches!(&*map.root.children, [Child::Leaf(..)]),
            "one name needs one leaf"
        );
    }

    #[test]
    fn consecutive_ids_fill_nodes() {
        let mut map = Trie::new();
        (1..=4_096).for_each(|id| map.insert(QueueId(id), id));
        map.insert(QueueId(1 << 31), 0);
        assert_eq!(map.root.children.len(), 64);
        assert!((1..=4_096).all(|id| map.get(&QueueId(id)) == Some(&id)));
        assert_eq!(
            (map.get(&QueueId(1 << 31)), map.get(&QueueId(0)), map.len()),
            (Some(&0), None, 4_097)
        );
    }
}
