//! A slab that assigns small integer keys to its values.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// Numbers below this are looked up by array index, because each delivery and settlement looks up its consumer several
/// times.
const LOW_NUMBERS: u32 = 128;

/// Values by number. A value keeps its number until it is removed, and a new one gets the lowest unused number.
///
/// Memory use is proportional to the number of values, even if only the highest-numbered one remains.
#[derive(Debug)]
pub(super) struct NumberTable<T> {
    /// Values with numbers below [`LOW_NUMBERS`]. The last element is not `None`.
    low: Vec<Option<Box<T>>>,
    high: BTreeMap<u32, Box<T>>,
    /// All numbers below this one are in use.
    used_below: u32,
}

impl<T> NumberTable<T> {
    pub(super) const fn new() -> Self {
        Self {
            low: Vec::new(),
            high: BTreeMap::new(),
            used_below: 0,
        }
    }

    /// Adds a value and returns its number.
    pub(super) fn insert(&mut self, value: T) -> u32 {
        let number = self.lowest_unused();
        self.used_below = number + 1;
        let value = Box::new(value);
        if number >= LOW_NUMBERS {
            self.high.insert(number, value);
        } else if let Some(unused) = self.low.get_mut(number as usize) {
            *unused = Some(value);
        } else {
            self.low.push(Some(value));
        }
        number
    }

    fn lowest_unused(&self) -> u32 {
        let mut number = self.used_below;
        while number < LOW_NUMBERS && self.get(number).is_some() {
            number += 1;
        }
        for (used, _) in self.high.range(number..) {
            if *used != number {
                break;
            }
            number += 1;
        }
        number
    }

    pub(super) fn remove(&mut self, number: u32) {
        self.used_below = self.used_below.min(number);
        match self.low.get_mut(number as usize) {
            Some(value) => *value = None,
            None => drop(self.high.remove(&number)),
        }
        while self.low.last().is_some_and(Option::is_none) {
            self.low.pop();
        }
        if self.low.is_empty() {
            self.low = Vec::new();
        }
    }

    #[inline]
    pub(super) fn get(&self, number: u32) -> Option<&T> {
        match self.low.get(number as usize) {
            Some(value) => value.as_deref(),
            None => self.high.get(&number).map(Box::as_ref),
        }
    }

    #[inline]
    pub(super) fn get_mut(&mut self, number: u32) -> Option<&mut T> {
        match self.low.get_mut(number as usize) {
            Some(value) => value.as_deref_mut(),
            None => self.high.get_mut(&number).map(Box::as_mut),
        }
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &T> {
        let low = self.low.iter().flatten();
        low.chain(self.high.values()).map(Box::as_ref)
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        let low = self.low.iter_mut().flatten();
        low.chain(self.high.values_mut()).map(Box::as_mut)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn new_value_gets_the_lowest_unused_number(
            steps in prop::collection::vec((0..300_u32, 0..40_u32, any::<bool>()), 0..60),
        ) {
            let mut table = NumberTable::new();
            let mut model = BTreeMap::new();
            for (step, (first, count, inserts)) in steps.into_iter().enumerate() {
                for number in first..first + count {
                    if inserts {
                        let lowest = (0..).find(|number| !model.contains_key(number));
                        let assigned = table.insert(step);
                        prop_assert_eq!(Some(assigned), lowest);
                        model.insert(assigned, step);
                    } else {
                        table.remove(number);
                        model.remove(&number);
                    }
                    prop_assert_eq!(table.get_mut(number), model.get_mut(&number));
                }
                prop_assert!(table.values().eq(model.values()));
            }
        }
    }
}
