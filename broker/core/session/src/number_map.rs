//! A sorted map that checks the last hit first.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::cell::Cell;

use warren_model::spare_capacity::SpareCapacity;

/// Entries sorted by number.
///
/// Consecutive frames usually belong to the same channel, and deliveries to the same consumer, so
/// most lookups need no search. Values are boxed, so that insertion and removal move 16 bytes per
/// entry.
#[derive(Debug)]
pub struct NumberMap<N, V> {
    entries: Vec<(N, Box<V>)>,
    last: Cell<usize>,
}

impl<N: Copy + Ord, V> Default for NumberMap<N, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<N: Copy + Ord, V> NumberMap<N, V> {
    /// Creates an empty map.
    pub const fn new() -> Self {
        Self {
            entries: Vec::new(),
            last: Cell::new(0),
        }
    }

    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns true if there are no entries.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns whether a value has this number.
    #[inline]
    pub fn contains(&self, number: N) -> bool {
        self.position(number).is_ok()
    }

    /// Returns the value with this number.
    #[inline]
    pub fn get(&self, number: N) -> Option<&V> {
        let at = self.position(number).ok()?;
        self.entries.get(at).map(|(_, value)| &**value)
    }

    /// Returns the value with this number for changing it.
    #[inline]
    pub fn get_mut(&mut self, number: N) -> Option<&mut V> {
        let at = self.position(number).ok()?;
        self.entries.get_mut(at).map(|(_, value)| &mut **value)
    }

    /// Numbers and values, ascending.
    pub fn iter(&self) -> impl Iterator<Item = (N, &V)> {
        self.entries
            .iter()
            .map(|(number, value)| (*number, &**value))
    }

    /// Values by ascending number.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.entries.iter_mut().map(|(_, value)| &mut **value)
    }

    /// Inserts a value, or replaces the one with this number.
    pub fn insert(&mut self, number: N, value: V) {
        match self.position(number) {
            Ok(at) => *self.entries[at].1 = value,
            Err(at) => self.entries.insert(at, (number, Box::new(value))),
        }
    }

    /// Removes and returns the value with this number.
    pub fn remove(&mut self, number: N) -> Option<V> {
        let at = self.position(number).ok()?;
        let (_, value) = self.entries.remove(at);
        self.entries.release_spare();
        Some(*value)
    }

    /// Removes the values that match `belongs`, in order.
    pub fn remove_where(&mut self, belongs: impl Fn(&V) -> bool) -> Vec<(N, V)> {
        let removed = self
            .entries
            .extract_if(.., |(_, value)| belongs(value))
            .map(|(number, value)| (number, *value))
            .collect();
        self.entries.release_spare();
        removed
    }

    /// Removes all entries and frees their memory.
    pub fn clear(&mut self) {
        self.entries = Vec::new();
    }

    /// Returns the index of the number, or the index at which to insert it.
    #[inline]
    fn position(&self, number: N) -> Result<usize, usize> {
        let last = self.last.get();
        if self
            .entries
            .get(last)
            .is_some_and(|(found, _)| *found == number)
        {
            return Ok(last);
        }
        let position = self
            .entries
            .binary_search_by_key(&number, |(number, _)| *number);
        if let Ok(at) = position {
            self.last.set(at);
        }
        position
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeMap;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn it_behaves_like_a_sorted_map(steps in prop::collection::vec((0..40_u16, 0..4_u8), 0..400)) {
            let mut map = NumberMap::new();
            let mut model = BTreeMap::new();
            for (step, (number, action)) in steps.into_iter().enumerate() {
                match action {
                    0 => {
                        map.insert(number, step);
                        model.insert(number, step);
                    }
                    1 => prop_assert_eq!(map.remove(number), model.remove(&number)),
                    2 => {
                        let divides = |value: &usize| value.is_multiple_of(7);
                        let removed = map.remove_where(divides);
                        let expected: Vec<_> = model.extract_if(.., |_, value| divides(value)).collect();
                        prop_assert_eq!(removed, expected);
                    }
                    _ => prop_assert_eq!(map.get_mut(number), model.get_mut(&number)),
                }
                prop_assert_eq!((map.get(number), map.contains(number)), (model.get(&number), model.contains_key(&number)));
                prop_assert_eq!(map.len(), model.len());
            }
        }
    }
}
