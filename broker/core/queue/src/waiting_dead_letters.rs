//! A compact list of the dead letters that are waiting for credit.
//!
//! A whole backlog can expire or be rejected at once, so every queued message has a memory reserve for its entry in this
//! list. Packing the middle of a long list keeps that reserve small.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use warren_amqp::Failure;
use warren_model::encoding::{put_signed, put_varint, take_signed, take_varint};
use warren_model::spare_capacity::SpareCapacity;

use super::DeadLetterReason;

/// Dead letters in a packed block.
const BLOCK_LEN: usize = 32;

/// Set in the reason byte of a packed entry if a failure follows.
const HAS_FAILURE: u8 = 0x80;

/// A message that is leaving its queue as a dead letter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PendingDeadLetter {
    pub(super) position: u64,
    /// Size of the body in bytes.
    pub(super) bytes: u32,
    pub(super) reason: DeadLetterReason,
    pub(super) failure: Option<Failure>,
}

/// A list with about five bytes for each entry. Its order is `front`, `blocks`, `back`.
#[derive(Debug, Default)]
pub(super) struct WaitingDeadLetters {
    front: VecDeque<PendingDeadLetter>,
    blocks: VecDeque<Box<[u8]>>,
    back: Vec<PendingDeadLetter>,
}

impl WaitingDeadLetters {
    pub(super) fn len(&self) -> usize {
        self.front.len() + self.blocks.len() * BLOCK_LEN + self.back.len()
    }

    pub(super) fn push_back(&mut self, dead_letter: PendingDeadLetter) {
        self.back.push(dead_letter);
        if self.back.len() == BLOCK_LEN {
            self.blocks.push_back(pack(&self.back));
            self.back.clear();
        }
    }

    pub(super) fn push_front(&mut self, dead_letter: PendingDeadLetter) {
        self.front.push_front(dead_letter);
    }

    pub(super) fn pop_front(&mut self) -> Option<PendingDeadLetter> {
        if self.front.is_empty() {
            self.front = match self.blocks.pop_front() {
                Some(block) => unpack(&block).collect(),
                None => core::mem::take(&mut self.back).into(),
            };
            self.blocks.release_spare();
        }
        let first = self.front.pop_front();
        if self.len() == 0 {
            // Thousands of queues can have had a list once.
            *self = Self::default();
        }
        first
    }

    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        self.front.capacity() + self.blocks.capacity() * BLOCK_LEN + self.back.capacity()
    }
}

/// Encodes each entry as: position minus the previous one, signed | size of the body, varint | reason, one byte.
/// With [`HAS_FAILURE`], the failure follows as: cause, one byte | code, varint.
fn pack(dead_letters: &[PendingDeadLetter]) -> Box<[u8]> {
    let mut block = Vec::new();
    let mut previous = 0;
    for dead_letter in dead_letters {
        // The highest byte is the priority. As the lowest byte, it keeps the difference short.
        let position = dead_letter.position.rotate_left(u8::BITS);
        put_signed(position.wrapping_sub(previous).cast_signed(), &mut block);
        put_varint(dead_letter.bytes.into(), &mut block);
        let reason = match dead_letter.reason {
            DeadLetterReason::Rejected => 0,
            DeadLetterReason::Expired => 1,
            DeadLetterReason::MaxLength => 2,
            DeadLetterReason::DeliveryLimit => 3,
            DeadLetterReason::DelayElapsed => 4,
        };
        if let Some(failure) = dead_letter.failure {
            let (cause, code) = failure.parts();
            block.extend([reason | HAS_FAILURE, cause]);
            put_varint(code.into(), &mut block);
        } else {
            block.push(reason);
        }
        previous = position;
    }
    block.as_slice().into()
}

/// Decodes the result of [`pack`].
fn unpack(mut block: &[u8]) -> impl Iterator<Item = PendingDeadLetter> {
    let mut position = 0_u64;
    core::iter::from_fn(move || {
        position = position.wrapping_add_signed(take_signed(&mut block)?);
        let bytes = u32::try_from(take_varint(&mut block)?).ok()?;
        let reason = *block.split_off_first()?;
        let failure = if reason & HAS_FAILURE == 0 {
            None
        } else {
            let cause = *block.split_off_first()?;
            Failure::from_parts(cause, u16::try_from(take_varint(&mut block)?).ok()?)
        };
        let reason = match reason & !HAS_FAILURE {
            0 => DeadLetterReason::Rejected,
            1 => DeadLetterReason::Expired,
            2 => DeadLetterReason::MaxLength,
            3 => DeadLetterReason::DeliveryLimit,
            _ => DeadLetterReason::DelayElapsed,
        };
        Some(PendingDeadLetter {
            position: position.rotate_right(u8::BITS),
            bytes,
            reason,
            failure,
        })
    })
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    fn dead_letter() -> impl Strategy<Value = PendingDeadLetter> {
        let reason = select(&[
            DeadLetterReason::Rejected,
            DeadLetterReason::Expired,
            DeadLetterReason::MaxLength,
            DeadLetterReason::DeliveryLimit,
            DeadLetterReason::DelayElapsed,
        ]);
        let failure =
            (0..8_u8, any::<u16>()).prop_map(|(cause, code)| Failure::from_parts(cause, code));
        (any::<u64>(), any::<u32>(), reason, failure).prop_map(
            |(position, bytes, reason, failure)| PendingDeadLetter {
                position,
                bytes,
                reason,
                failure,
            },
        )
    }

    proptest! {
        #[test]
        fn behaves_like_a_deque(steps in vec((vec(dead_letter(), 0..100), dead_letter(), 0..100), 0..8)) {
            let mut list = WaitingDeadLetters::default();
            let mut model = VecDeque::new();
            for (last, first, pops) in steps {
                last.iter().for_each(|entry| list.push_back(*entry));
                model.extend(last);
                list.push_front(first);
                model.push_front(first);
                for _ in 0..pops {
                    prop_assert_eq!(list.pop_front(), model.pop_front());
                }
                prop_assert_eq!(list.len(), model.len());
            }
            prop_assert!(core::iter::from_fn(|| list.pop_front()).eq(model));
        }
    }

    #[test]
    fn scattered_entries_of_several_priorities_need_six_bytes() {
        let mut list = WaitingDeadLetters::default();
        for number in 0..3_200 {
            list.push_back(PendingDeadLetter {
                position: ((number % 5) << 56) + number * 67 % 3_200,
                bytes: 1_024,
                reason: DeadLetterReason::Rejected,
                failure: None,
            });
        }
        let bytes: usize = list.blocks.iter().map(|block| block.len()).sum();
        assert!(list.back.is_empty() && bytes <= 6 * 3_200, "{bytes}");
    }
}
