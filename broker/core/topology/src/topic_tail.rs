//! Matches the tail of a topic binding key (the words after its last `#`) against the end of a
//! routing key.
//!
//! Words are compared back to front, so each binding is checked only once. A forward search would
//! have to restart at every word of the routing key.

use alloc::sync::Arc;

use super::binding::Binding;
use super::exchange::BindingSet;
use super::trie::NameMap;

/// Up to this many bindings are scanned linearly. Larger sets are split by their next word.
const BINDINGS_TOGETHER: usize = 8;

/// Bindings indexed by the words after their last `#`, in reverse order.
#[derive(Debug, Clone)]
pub(super) enum TailTree {
    /// A few bindings.
    Few(BindingSet),
    /// Many bindings, divided by their next word.
    Divided(DividedTails),
}

/// Bindings that share a suffix, split by the word before it.
#[derive(Debug, Clone)]
pub(super) struct DividedTails {
    words: NameMap<Arc<TailTree>>,
    /// Bindings whose next word is `*`.
    any_word: Option<Arc<TailTree>>,
    /// Bindings whose tail has no more words.
    complete: BindingSet,
}

/// Returns the words after the last `#`, beginning with the last one.
fn tail_words(binding: &Binding) -> impl Iterator<Item = &str> {
    let words = binding.routing_key.rsplit('.');
    words.take_while(|word| *word != "#")
}

/// Returns true if a routing key with these words ends with the tail of the binding.
fn matches_end(binding: &Binding, words: &[&str]) -> bool {
    let mut words = words.iter().rev();
    tail_words(binding).all(|wanted| {
        let word = words.next();
        word.is_some_and(|word| wanted == "*" || wanted == *word)
    })
}

impl TailTree {
    pub(super) fn new() -> Self {
        Self::Few(BindingSet::new_sync())
    }

    /// Adds a binding. `depth` is the length of the suffix that all bindings in this tree share.
    pub(super) fn insert(&mut self, depth: usize, binding: Arc<Binding>) {
        match self {
            Self::Divided(divided) => divided.insert(depth, binding),
            Self::Few(bindings) => {
                bindings.insert_mut(binding);
                if bindings.size() > BINDINGS_TOGETHER {
                    let mut divided = DividedTails {
                        words: NameMap::new(),
                        any_word: None,
                        complete: BindingSet::new_sync(),
                    };
                    for binding in bindings.iter() {
                        divided.insert(depth, Arc::clone(binding));
                    }
                    *self = Self::Divided(divided);
                }
            }
        }
    }

    pub(super) fn remove(&mut self, depth: usize, binding: &Binding) {
        match self {
            Self::Few(bindings) => {
                bindings.remove_mut(binding);
            }
            Self::Divided(divided) => divided.remove(depth, binding),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        match self {
            Self::Few(bindings) => bindings.is_empty(),
            Self::Divided(divided) => {
                divided.complete.is_empty()
                    && divided.words.is_empty()
                    && divided.any_word.is_none()
            }
        }
    }

    /// Calls `found` for each binding whose tail matches the end of `words`, the part of the
    /// routing key left for `#` and the tail to match. Returns the number of bindings compared.
    pub(super) fn matches<'t>(
        &'t self,
        depth: usize,
        words: &[&str],
        found: &mut dyn FnMut(&'t Arc<Binding>),
    ) -> usize {
        let divided = match self {
            Self::Few(bindings) => {
                let matching = bindings.iter().filter(|it| matches_end(it, words));
                matching.for_each(found);
                return bindings.size();
            }
            Self::Divided(divided) => divided,
        };
        divided.complete.iter().for_each(&mut *found);
        let next = words.len().checked_sub(depth + 1);
        let Some(word) = next.and_then(|at| words.get(at)) else {
            return divided.complete.size();
        };
        let below = [divided.words.get(word), divided.any_word.as_ref()];
        let compared = below
            .into_iter()
            .flatten()
            .map(|tree| 1 + tree.matches(depth + 1, words, found));
        divided.complete.size() + compared.sum::<usize>()
    }

    /// Calls `each` with all bindings.
    pub(super) fn for_each<'t>(&'t self, each: &mut dyn FnMut(&'t Arc<Binding>)) {
        match self {
            Self::Few(bindings) => bindings.iter().for_each(each),
            Self::Divided(divided) => {
                divided.complete.iter().for_each(&mut *each);
                let below = divided.words.values().chain(&divided.any_word);
                below.for_each(|tree| tree.for_each(each));
            }
        }
    }
}

impl DividedTails {
    fn insert(&mut self, depth: usize, binding: Arc<Binding>) {
        let key = Arc::clone(&binding);
        let tree = match tail_words(&key).nth(depth) {
            None => {
                self.complete.insert_mut(binding);
                return;
            }
            Some("*") => self
                .any_word
                .get_or_insert_with(|| Arc::new(TailTree::new())),
            Some(word) => {
                if self.words.get(word).is_none() {
                    self.words
                        .insert(Arc::from(word), Arc::new(TailTree::new()));
                }
                let Some(tree) = self.words.get_mut(word) else {
                    return;
                };
                tree
            }
        };
        Arc::make_mut(tree).insert(depth + 1, binding);
    }

    fn remove(&mut self, depth: usize, binding: &Binding) {
        let word = tail_words(binding).nth(depth);
        let tree = match word {
            None => {
                self.complete.remove_mut(binding);
                return;
            }
            Some("*") => self.any_word.as_mut(),
            Some(word) => self.words.get_mut(word),
        };
        let Some(tree) = tree.map(Arc::make_mut) else {
            return;
        };
        tree.remove(depth + 1, binding);
        if !tree.is_empty() {
            return;
        }
        match word {
            Some("*") => self.any_word = None,
            Some(word) => self.words.remove(word),
            None => {}
        }
    }
}
