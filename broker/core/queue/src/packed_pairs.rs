//! An ordered set of number pairs that takes about four bytes per pair when neighbours are similar.
//!
//! Pairs are delta-encoded in blocks. A `BTreeSet` would need ten times the memory.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;

use warren_model::encoding::{put_signed, put_varint, take_signed, take_varint};

/// Maximum pairs per block. Changing the middle of a block re-encodes all of it.
const BLOCK_PAIRS: usize = 128;

/// Maximum length of an encoded pair in bytes.
const PAIR_BYTES: usize = 20;

/// Minimum number of pairs that are sorted and added together.
const BATCH_PAIRS: usize = 4_096;

type Pair = (u64, u64);

/// Pairs in ascending order.
#[derive(Debug, Clone, Default)]
pub(super) struct PackedPairs {
    /// Blocks by their first pair. Every block but the first is at least half full.
    blocks: BTreeMap<Pair, Block>,
    len: usize,
}

#[derive(Debug, Clone)]
struct Block {
    /// Every pair after the first, as its difference from the previous one: a varint and a signed varint.
    differences: Vec<u8>,
    last: Pair,
    len: usize,
}

impl PackedPairs {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn first(&self) -> Option<Pair> {
        self.blocks.keys().next().copied()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Pair> {
        self.blocks
            .iter()
            .flat_map(|(first, block)| block.pairs(*first))
    }

    /// Adds a pair, unless the set contains it.
    pub(super) fn insert(&mut self, pair: Pair) {
        match self.blocks.range_mut(..=pair).next_back() {
            Some((_, block)) if block.last < pair && block.len < BLOCK_PAIRS => {
                block.differences.reserve_exact(PAIR_BYTES);
                block.push(pair);
                self.len += 1;
            }
            _ => self.merge(&[pair]),
        }
    }

    /// Inserts sorted pairs, re-encoding each affected block only once.
    fn merge(&mut self, mut new: &[Pair]) {
        while let Some(&least) = new.first() {
            let key = self.blocks.range(..=least).next_back().map(|(key, _)| *key);
            let mut pairs = self.take_block(key.or_else(|| self.first()));
            let count = match self.blocks.range(least..).next() {
                Some((next_key, _)) => new.partition_point(|pair| pair < next_key),
                None => new.len(),
            };
            let (for_block, later) = new.split_at(count);
            pairs.extend(for_block);
            pairs.sort();
            pairs.dedup();
            self.put_blocks(&pairs);
            new = later;
        }
    }

    pub(super) fn pop_first(&mut self) -> Option<Pair> {
        let (first, mut block) = self.blocks.pop_first()?;
        self.len -= 1;
        let mut rest = block.differences.as_slice();
        if let Some(second) = take_pair(first, &mut rest) {
            let taken = block.differences.len() - rest.len();
            block.differences.drain(..taken);
            block.len -= 1;
            self.blocks.insert(second, block);
        }
        Some(first)
    }

    /// Removes all pairs in `range`.
    pub(super) fn remove(&mut self, range: Range<Pair>) {
        while let Some((&first, block)) = self.blocks.range(..range.end).next_back()
            && block.last >= range.start
            && block.pairs(first).any(|pair| range.contains(&pair))
        {
            let mut pairs = self.take_block(Some(first));
            pairs.retain(|pair| !range.contains(pair));
            if pairs.len() < BLOCK_PAIRS / 2 {
                let previous = self.blocks.range(..first).next_back().map(|(key, _)| *key);
                pairs.splice(..0, self.take_block(previous));
            }
            self.put_blocks(&pairs);
        }
    }

    /// Removes the block with this key, and returns its pairs.
    fn take_block(&mut self, key: Option<Pair>) -> Vec<Pair> {
        let Some((first, block)) = key.and_then(|key| self.blocks.remove_entry(&key)) else {
            return Vec::new();
        };
        self.len -= block.len;
        let mut pairs = Vec::with_capacity(block.len + 1);
        pairs.extend(block.pairs(first));
        pairs
    }

    /// Adds ascending pairs that overlap no block.
    fn put_blocks(&mut self, pairs: &[Pair]) {
        if pairs.len() > BLOCK_PAIRS {
            let (lower, upper) = pairs.split_at(pairs.len() / 2);
            self.put_blocks(lower);
            self.put_blocks(upper);
        } else if let Some((first, others)) = pairs.split_first() {
            self.blocks.insert(*first, Block::new(*first, others));
            self.len += pairs.len();
        }
    }
}

impl FromIterator<Pair> for PackedPairs {
    /// Collects pairs in any order. The batches grow with the set, so each pair is encoded only a few times.
    fn from_iter<I: IntoIterator<Item = Pair>>(pairs: I) -> Self {
        let mut pairs = pairs.into_iter().peekable();
        let mut set = Self::default();
        while pairs.peek().is_some() {
            let len = BATCH_PAIRS.max(set.len / 16);
            let mut batch: Vec<Pair> = pairs.by_ref().take(len).collect();
            batch.sort_unstable();
            set.merge(&batch);
        }
        set
    }
}

/// Compares contents, because equal sets may be split into blocks differently.
impl PartialEq for PackedPairs {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for PackedPairs {}

impl Block {
    fn new(first: Pair, others: &[Pair]) -> Self {
        let mut block = Self {
            differences: Vec::with_capacity(others.len() * PAIR_BYTES),
            last: first,
            len: 1,
        };
        for pair in others {
            block.push(*pair);
        }
        block.differences.shrink_to_fit();
        block
    }

    /// Adds a pair that is greater than all others.
    fn push(&mut self, pair: Pair) {
        put_varint(pair.0 - self.last.0, &mut self.differences);
        put_signed(
            pair.1.wrapping_sub(self.last.1).cast_signed(),
            &mut self.differences,
        );
        self.last = pair;
        self.len += 1;
    }

    fn pairs(&self, first: Pair) -> impl Iterator<Item = Pair> {
        let mut rest = self.differences.as_slice();
        core::iter::successors(Some(first), move |previous| take_pair(*previous, &mut rest))
    }
}

/// Decodes the pair after `previous`, or returns `None` at the end of the block.
fn take_pair(previous: Pair, differences: &mut &[u8]) -> Option<Pair> {
    let left = previous.0 + take_varint(differences)?;
    let right = previous.1.wrapping_add_signed(take_signed(differences)?);
    Some((left, right))
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    #[derive(Debug, Clone)]
    enum Step {
        Insert(Vec<Pair>),
        Remove(Range<Pair>),
        Pop(usize),
    }

    fn pair() -> impl Strategy<Value = Pair> {
        let number = |end: u64| prop_oneof![20 => 0..end, 1 => any::<u64>(), 1 => Just(u64::MAX)];
        (number(500), number(3))
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            vec(pair(), 0..300).prop_map(Step::Insert),
            (pair(), pair()).prop_map(|(start, end)| Step::Remove(start..end)),
            (0..100_usize).prop_map(Step::Pop),
        ]
    }

    #[test]
    fn scattered_pairs_of_several_batches_are_collected_in_order() {
        let pairs = (0..20_000).map(|number| (number * 67 % 5_000, number % 3));
        let set: PackedPairs = pairs.clone().collect();
        assert!(set.iter().eq(pairs.collect::<BTreeSet<_>>()));
        assert_eq!(set.len(), 15_000);
    }

    proptest! {
        #[test]
        fn behaves_like_a_set_and_keeps_its_blocks_half_full(steps in vec(step(), 0..12)) {
            let mut set = PackedPairs::default();
            let mut model = BTreeSet::new();
            for step in steps {
                match step {
                    Step::Insert(pairs) => {
                        pairs.iter().for_each(|pair| set.insert(*pair));
                        model.extend(pairs);
                    }
                    Step::Remove(range) => {
                        model.retain(|pair| !range.contains(pair));
                        set.remove(range);
                    }
                    Step::Pop(count) => {
                        for _ in 0..count {
                            prop_assert_eq!(set.pop_first(), model.pop_first());
                        }
                    }
                }
                prop_assert!(set.iter().eq(model.iter().copied()));
                prop_assert_eq!(set.len(), model.len());
                for block in set.blocks.values().skip(1) {
                    prop_assert!((BLOCK_PAIRS / 2..=BLOCK_PAIRS).contains(&block.len));
                }
            }
        }
    }
}
