//! A topic exchange's bindings, stored as a trie of words.
//!
//! A binding key is a dot-separated list of words, where `*` matches one word and `#` matches zero
//! or more. The empty key has no words, and `a.` has two, the second of them empty. Each word is
//! one level of the tree, and a binding is stored at the node where its key ends. The tree is
//! persistent: a change copies only the path to that node.
//!
//! Matching reads the routing key once, tracking the set of nodes that match so far. Nodes for `#`
//! stay in the set and are added only once. Words after the last `#` are matched against the end of
//! the routing key by a [`TailTree`]. This bounds the work at words × nodes for any combination of
//! wildcards. Each node also records its worst-case cost, so that the topology can reject bindings
//! that would make routing too slow.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ptr;

use rpds::RedBlackTreeSetSync;

use super::binding::Binding;
use super::topic_tail::TailTree;
use super::trie::{Key, NameMap};

/// Maximum number of words in a routing key, which has up to 255 bytes.
const KEY_WORDS: u32 = 128;

/// A node of the tree.
#[derive(Debug, Clone)]
pub(super) struct TopicTree {
    words: NameMap<Arc<Self>>,
    any_word: Option<Arc<Self>>,
    any_words: Option<Arc<Self>>,
    bindings: RedBlackTreeSetSync<Arc<Binding>>,
    /// Bindings that continue past this node without another `#`. Only set on `#` nodes.
    tails: Option<Arc<TailTree>>,
    /// Number of nodes in this subtree.
    nodes: u32,
    /// Upper bound on the nodes that one routing key can visit in this subtree.
    cost: u32,
    /// Highest `cost` in `words`. A routing key visits at most one of them at a time.
    word_cost: u32,
}

impl TopicTree {
    pub(super) fn new() -> Self {
        Self {
            words: NameMap::new(),
            any_word: None,
            any_words: None,
            bindings: RedBlackTreeSetSync::new_sync(),
            tails: None,
            nodes: 1,
            cost: 1,
            word_cost: 0,
        }
    }

    /// Returns an upper bound on the nodes a message would visit if a binding with this key were
    /// added.
    pub(super) fn cost_with(&self, key: &str) -> u32 {
        let added = words(key).count() as u32;
        let all_nodes = KEY_WORDS.saturating_mul(self.nodes + added);
        cost_with(Some(self), Rest::of(key)).min(all_nodes)
    }

    /// Adds a binding, unless it exists.
    pub(super) fn insert(&mut self, binding: Arc<Binding>) {
        let key = Arc::clone(&binding.routing_key);
        self.insert_below(Rest::of(&key), binding);
    }

    /// Removes a binding and prunes any nodes left empty.
    pub(super) fn remove(&mut self, binding: &Binding) {
        self.remove_below(Rest::of(&binding.routing_key), binding);
    }

    /// Calls `found` once for each binding that matches the routing key. Returns the number of visited
    /// nodes and compared bindings.
    pub(super) fn matches<'t>(
        &'t self,
        routing_key: &str,
        mut found: impl FnMut(&'t Arc<Binding>),
    ) -> usize {
        let walk = self.walk(routing_key);
        let mut matched = 0;
        for binding in walk.ends().flat_map(|node| node.bindings.iter()) {
            found(binding);
            matched += 1;
        }
        walk.visited + matched + walk.match_tails(routing_key, &mut found)
    }

    /// Calls `found` once for each binding that matches any of the routing keys. Returns the number of
    /// visited nodes and compared bindings.
    pub(super) fn matches_any<'t, 'k>(
        &'t self,
        routing_keys: impl Iterator<Item = &'k &'k str>,
        mut found: impl FnMut(&'t Arc<Binding>),
    ) -> usize {
        // Several routing keys can match the same binding.
        let mut known = BTreeSet::new();
        let mut found_new = |binding: &'t Arc<Binding>| {
            if known.insert(Arc::as_ptr(binding)) {
                found(binding);
            }
        };
        routing_keys
            .map(|routing_key| self.matches(routing_key, &mut found_new))
            .sum()
    }

    /// Returns the nodes that match a routing key.
    fn walk(&self, routing_key: &str) -> Walk<'_> {
        let mut walk = Walk {
            here: Vec::new(),
            anywhere: Vec::new(),
            seen: BTreeSet::new(),
            visited: 0,
        };
        walk.enter(self, 0);
        let mut next = Vec::new();
        for (read, word) in (1..).zip(words(routing_key)) {
            let hash = <Arc<str>>::hash(word);
            for node in walk.ends() {
                next.extend(node.words.get_hashed(hash, word).map(Arc::as_ref));
                next.extend(node.any_word.as_deref());
            }
            walk.visited += walk.here.len() + walk.anywhere.len();
            walk.here.clear();
            for node in next.drain(..) {
                walk.enter(node, read);
            }
        }
        walk
    }

    /// Calls `each` with all bindings.
    pub(super) fn for_each<'t>(&'t self, each: &mut dyn FnMut(&'t Arc<Binding>)) {
        self.bindings.iter().for_each(&mut *each);
        self.tails.iter().for_each(|tails| tails.for_each(each));
        let wildcards = [&self.any_word, &self.any_words].into_iter().flatten();
        self.words
            .values()
            .chain(wildcards)
            .for_each(|child| child.for_each(each));
    }

    fn insert_below(&mut self, key: Rest<'_>, binding: Arc<Binding>) {
        let Some((word, rest)) = key.split_first() else {
            self.bindings.insert_mut(binding);
            return;
        };
        let slot = match word {
            "*" => &mut self.any_word,
            "#" => &mut self.any_words,
            _ => {
                if self.words.get(word).is_none() {
                    self.words.insert(Arc::from(word), Arc::new(Self::new()));
                    self.nodes += 1;
                }
                if let Some(child) = self.words.get_mut(word) {
                    let child = Arc::make_mut(child);
                    let before = child.nodes;
                    child.insert_below(rest, binding);
                    self.nodes += child.nodes - before;
                    self.word_cost = self.word_cost.max(child.cost);
                }
                return self.update_cost();
            }
        };
        self.nodes += u32::from(slot.is_none());
        let child = Arc::make_mut(slot.get_or_insert_with(|| Arc::new(Self::new())));
        let before = child.nodes;
        if word == "#" && rest.is_tail() {
            let tails = child.tails.get_or_insert_with(|| Arc::new(TailTree::new()));
            Arc::make_mut(tails).insert(0, binding);
        } else {
            child.insert_below(rest, binding);
        }
        self.nodes += child.nodes - before;
        self.update_cost();
    }

    fn remove_below(&mut self, key: Rest<'_>, binding: &Binding) {
        let Some((word, rest)) = key.split_first() else {
            self.bindings.remove_mut(binding);
            return;
        };
        let slot = match word {
            "*" => &mut self.any_word,
            "#" => &mut self.any_words,
            _ => return self.remove_below_word(word, rest, binding),
        };
        let Some(child) = slot else { return };
        let child = Arc::make_mut(child);
        let before = child.nodes;
        if word == "#" && rest.is_tail() {
            child.remove_tail(binding);
        } else {
            child.remove_below(rest, binding);
        }
        self.nodes -= before - child.nodes;
        if child.is_unused() {
            *slot = None;
            self.nodes -= 1;
        }
        self.update_cost();
    }

    fn remove_tail(&mut self, binding: &Binding) {
        if let Some(tails) = &mut self.tails {
            let tails = Arc::make_mut(tails);
            tails.remove(0, binding);
            if tails.is_empty() {
                self.tails = None;
            }
        }
    }

    fn remove_below_word(&mut self, word: &str, rest: Rest<'_>, binding: &Binding) {
        let Some(child) = self.words.get_mut(word) else {
            return;
        };
        let child = Arc::make_mut(child);
        let before = (child.nodes, child.cost);
        child.remove_below(rest, binding);
        let mut nodes = child.nodes;
        let mut cost = child.cost;
        if child.is_unused() {
            self.words.remove(word);
            nodes = 0;
            cost = 0;
        }
        self.nodes -= before.0 - nodes;
        if before.1 == self.word_cost && cost < before.1 {
            self.word_cost = self.highest_word_cost();
        }
        self.update_cost();
    }

    /// Recomputes the highest cost in `words` after a removal, stopping early if a child still has
    /// the old maximum.
    fn highest_word_cost(&self) -> u32 {
        let mut highest = 0;
        for child in self.words.values() {
            highest = highest.max(child.cost);
            if highest == self.word_cost {
                break;
            }
        }
        highest
    }

    fn update_cost(&mut self) {
        let below = [&self.any_word, &self.any_words].map(|child| child_cost(child.as_deref()));
        self.cost = total_cost(self.word_cost, below[0], below[1]);
    }

    /// Returns true if this node and the nodes below it have no bindings.
    pub(super) fn is_unused(&self) -> bool {
        self.bindings.is_empty()
            && self.tails.is_none()
            && self.words.is_empty()
            && self.any_word.is_none()
            && self.any_words.is_none()
    }
}

fn child_cost(child: Option<&TopicTree>) -> u32 {
    child.map_or(0, |child| child.cost)
}

/// Returns the cost of a node from the costs of its children. A node below `#` is visited again for
/// each further word.
fn total_cost(word: u32, any_word: u32, any_words: u32) -> u32 {
    let below = any_words.saturating_mul(KEY_WORDS);
    word.saturating_add(any_word)
        .saturating_add(below)
        .saturating_add(1)
}

/// Returns the cost of a node after a binding with the remaining words is added.
fn cost_with(node: Option<&TopicTree>, key: Rest<'_>) -> u32 {
    let any_word = node.and_then(|node| node.any_word.as_deref());
    let any_words = node.and_then(|node| node.any_words.as_deref());
    let word_cost = node.map_or(0, |node| node.word_cost);
    let any_word_cost = child_cost(any_word);
    let any_words_cost = child_cost(any_words);
    match key.split_first() {
        None => total_cost(word_cost, any_word_cost, any_words_cost),
        Some(("*", rest)) => total_cost(word_cost, cost_with(any_word, rest), any_words_cost),
        Some(("#", rest)) if rest.is_tail() => {
            total_cost(word_cost, any_word_cost, any_words_cost.max(1))
        }
        Some(("#", rest)) => total_cost(word_cost, any_word_cost, cost_with(any_words, rest)),
        Some((word, rest)) => {
            let child = node.and_then(|node| node.words.get(word));
            let cost = cost_with(child.map(Arc::as_ref), rest);
            total_cost(word_cost.max(cost), any_word_cost, any_words_cost)
        }
    }
}

/// The remaining words of a binding key.
#[derive(Debug, Clone, Copy)]
struct Rest<'k>(Option<&'k str>);

impl<'k> Rest<'k> {
    fn of(key: &'k str) -> Self {
        Self(Some(key).filter(|key| !key.is_empty()))
    }

    fn split_first(self) -> Option<(&'k str, Self)> {
        let words = self.0?;
        Some(match words.split_once('.') {
            Some((word, rest)) => (word, Self(Some(rest))),
            None => (words, Self(None)),
        })
    }

    /// Returns true if there are words, and none of them is `#`.
    fn is_tail(self) -> bool {
        self.0
            .is_some_and(|words| words.split('.').all(|word| word != "#"))
    }
}

/// The nodes that match the words so far.
struct Walk<'t> {
    /// Nodes that match exactly the words read so far.
    here: Vec<&'t TopicTree>,
    /// `#` nodes, which also match any further words, each with the number of words read before it
    /// was entered.
    anywhere: Vec<(&'t TopicTree, usize)>,
    /// Addresses of the nodes in `anywhere`.
    seen: BTreeSet<*const TopicTree>,
    /// Number of nodes that were compared with a word.
    visited: usize,
}

impl<'t> Walk<'t> {
    /// Returns the matching nodes without duplicates.
    fn ends(&self) -> impl Iterator<Item = &'t TopicTree> {
        let anywhere = self.anywhere.iter().map(|(node, _)| node);
        self.here.iter().chain(anywhere).copied()
    }

    /// Calls `found` with the bindings whose words after the last `#` match the end of the routing key.
    /// Returns the number of compared bindings.
    fn match_tails(&self, routing_key: &str, found: &mut dyn FnMut(&'t Arc<Binding>)) -> usize {
        if self.anywhere.iter().all(|(node, _)| node.tails.is_none()) {
            return 0;
        }
        let words: Vec<&str> = words(routing_key).collect();
        let mut compared = 0;
        for (node, before) in &self.anywhere {
            if let Some(tails) = &node.tails {
                compared += tails.matches(0, &words[*before..], found);
            }
        }
        compared
    }

    /// Adds a node that matches the first `read` words, plus any `#` nodes reachable from it
    /// without consuming a word.
    fn enter(&mut self, node: &'t TopicTree, read: usize) {
        self.here.push(node);
        let mut below = node.any_words.as_deref();
        while let Some(node) = below {
            if !self.seen.insert(ptr::from_ref(node)) {
                return;
            }
            self.anywhere.push((node, read));
            below = node.any_words.as_deref();
        }
    }
}

/// Returns the words of a key. The empty key has none.
pub(super) fn words(key: &str) -> impl Iterator<Item = &str> {
    key.split('.')
        .take(if key.is_empty() { 0 } else { usize::MAX })
}
