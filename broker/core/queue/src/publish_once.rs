//! Detects repeated publishes, so that retrying after a reconnect doesn't create duplicates.
//!
//! A publisher numbers its publishes and resends the unconfirmed ones after reconnecting. The shard remembers the
//! highest number it has applied for each publisher. A publish at or below that number is not enqueued, and gets the
//! same answer as the original.
//!
//! Because the original may have been rejected, the shard also remembers which of the last [`REPEATED_PUBLISHES`]
//! numbers were rejected, for up to [`REFUSING_PUBLISHERS`] publishers.
//!
//! The upper half of a publisher ID identifies its virtual host. When the table is full, the virtual host with the most
//! publishers loses its oldest ones. Deleting a virtual host removes all of its publishers.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use warren_model::command::PublishNumber;
use warren_model::encoding::{put_signed, put_varint, take_signed, take_varint};

use crate::limits::{PUBLISHER_MILLIS, PUBLISHERS, REFUSING_PUBLISHERS, REPEATED_PUBLISHES};

/// Publish numbers by publisher. Only valid for publishes that are applied in arrival order.
#[derive(Debug, Clone, Default)]
pub(super) struct Publishers {
    known: BTreeMap<u128, Publisher>,
    /// Number of publishers with [`Refused::Numbers`].
    refusing: usize,
}

/// What the shard remembers about one publisher.
#[derive(Debug, Clone)]
struct Publisher {
    /// Highest applied number.
    last: u64,
    /// Time of the last publish, in milliseconds since the Unix epoch.
    time_ms: u64,
    refused: Refused,
}

/// Rejected publishes of one publisher.
#[derive(Debug, Clone)]
enum Refused {
    Nothing,
    Numbers(Box<RefusedNumbers>),
    /// Any number up to this one may have been rejected. All repeats get `basic.nack`, because a wrong `basic.ack`
    /// would lose a message.
    AnyUpTo(u64),
}

/// Rejected numbers among the last [`REPEATED_PUBLISHES`] ones.
#[derive(Debug, Clone)]
struct RefusedNumbers {
    /// Highest rejected number.
    last: u64,
    /// One bit for each number modulo [`REPEATED_PUBLISHES`].
    bits: [u64; WORDS],
}

const WORDS: usize = (REPEATED_PUBLISHES / 64) as usize;

/// Result of [`Publishers::record`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PublishState {
    /// The shard has not applied the publish before.
    New,
    /// The shard has applied the publish.
    Applied,
    /// A queue has rejected the publish.
    Refused,
}

impl Publishers {
    /// Records a publish that arrived at `time_ms`.
    pub(super) fn record(&mut self, publish: PublishNumber, time_ms: u64) -> PublishState {
        let PublishNumber { publisher, number } = publish;
        if let Some(known) = self.known.get_mut(&publisher) {
            known.time_ms = time_ms;
            let refusing = known.is_refusing();
            let state = known.record(number);
            self.refusing -= usize::from(refusing && !known.is_refusing());
            return state;
        }
        self.make_room(time_ms);
        let new = Publisher {
            last: number,
            time_ms,
            refused: Refused::Nothing,
        };
        self.known.insert(publisher, new);
        PublishState::New
    }

    /// Records whether a queue has rejected a publish.
    pub(super) fn set_refused(&mut self, publish: PublishNumber, refused: bool) {
        if let Some(publisher) = self.known.get_mut(&publish.publisher) {
            let refusing = publisher.is_refusing();
            let has_room = refusing || self.refusing < REFUSING_PUBLISHERS;
            publisher.set_refused(publish.number, refused, has_room);
            self.refusing += usize::from(publisher.is_refusing() && !refusing);
        }
    }

    /// Removes all publishers of the virtual host of `publisher`.
    pub(super) fn forget_vhost(&mut self, publisher: u128) {
        self.retain(|id, _| vhost(id) != vhost(publisher));
    }

    /// Returns whether there are publishers of the virtual host of `publisher`.
    pub(super) fn has_vhost(&self, publisher: u128) -> bool {
        let first = u128::from(vhost(publisher)) << 64;
        self.known
            .range(first..=first | u128::from(u64::MAX))
            .next()
            .is_some()
    }

    /// Evicts publishers before a new one is added. This depends only on the recorded publishes, so a replay evicts the
    /// same ones.
    fn make_room(&mut self, time_ms: u64) {
        // Scan only at powers of two, to amortize the cost.
        if !self.known.len().is_power_of_two() {
            return;
        }
        self.retain(|_, publisher| time_ms.saturating_sub(publisher.time_ms) < PUBLISHER_MILLIS);
        if self.known.len() >= PUBLISHERS {
            self.forget_oldest(PUBLISHERS / 16);
        }
    }

    /// Evicts up to `count` of the least recently active publishers from the virtual host that has the most.
    fn forget_oldest(&mut self, count: usize) {
        let by_vhost: Vec<(u128, u64)> = self
            .known
            .iter()
            .map(|(id, known)| (*id, known.time_ms))
            .collect();
        let largest = by_vhost
            .chunk_by(|(id, _), (next, _)| vhost(*id) == vhost(*next))
            .max_by_key(|publishers| publishers.len());
        let mut times: Vec<(u64, u128)> = largest
            .into_iter()
            .flatten()
            .map(|(id, time_ms)| (*time_ms, *id))
            .collect();
        times.sort_unstable();
        let Some((_, first)) = times.first().copied() else {
            return;
        };
        let oldest_kept = times.get(count).copied();
        self.retain(|id, publisher| {
            let is_newer = oldest_kept.is_some_and(|oldest| (publisher.time_ms, id) >= oldest);
            vhost(id) != vhost(first) || is_newer
        });
    }

    fn retain(&mut self, mut keeps: impl FnMut(u128, &Publisher) -> bool) {
        let refusing = &mut self.refusing;
        *refusing = 0;
        self.known.retain(|id, publisher| {
            let kept = keeps(*id, publisher);
            *refusing += usize::from(kept && publisher.is_refusing());
            kept
        });
    }

    /// Estimated memory in bytes.
    pub(super) fn memory_bytes(&self) -> u64 {
        // On average, a node of the map is two thirds full.
        let publishers = self.known.len() * size_of::<(u128, Publisher)>() * 3 / 2;
        (publishers + self.refusing * size_of::<RefusedNumbers>()) as u64
    }

    /// Appends the publishers in the format of `snapshot.rs`.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(self.known.len() as u64, out);
        let mut before = 0;
        for (id, publisher) in &self.known {
            out.extend_from_slice(&id.to_le_bytes());
            put_varint(publisher.last, out);
            put_signed(publisher.time_ms.wrapping_sub(before) as i64, out);
            before = publisher.time_ms;
            let refused = publisher.refused_ages();
            put_varint(refused.len() as u64, out);
            refused.iter().for_each(|age| put_varint(*age, out));
        }
    }

    /// Decodes publishers and advances `bytes`. Returns `None` if the bytes end early.
    pub(super) fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let mut publishers = Self::default();
        let mut before = 0_u64;
        for _ in 0..take_varint(bytes)? {
            let (id, rest) = bytes.split_first_chunk()?;
            *bytes = rest;
            let last = take_varint(bytes)?;
            before = before.wrapping_add(take_signed(bytes)? as u64);
            let mut publisher = Publisher {
                last,
                time_ms: before,
                refused: Refused::Nothing,
            };
            let has_room = publishers.refusing < REFUSING_PUBLISHERS;
            for _ in 0..take_varint(bytes)? {
                publisher.set_refused_age(take_varint(bytes)?, has_room);
            }
            publishers.refusing += usize::from(publisher.is_refusing());
            publishers.known.insert(u128::from_le_bytes(*id), publisher);
        }
        Some(publishers)
    }
}

/// Returns the part of a publisher's id that identifies its virtual host.
fn vhost(publisher: u128) -> u64 {
    (publisher >> 64) as u64
}

impl Publisher {
    fn is_refusing(&self) -> bool {
        matches!(self.refused, Refused::Numbers(_))
    }

    fn record(&mut self, number: u64) -> PublishState {
        if number <= self.last {
            return self.state(number);
        }
        if number - self.refused.last() >= REPEATED_PUBLISHES {
            self.refused = Refused::Nothing;
        }
        if let Refused::Numbers(refused) = &mut self.refused {
            (self.last + 1..=number).for_each(|skipped| refused.set(skipped, false));
        }
        self.last = number;
        PublishState::New
    }

    /// Returns the state of an applied publish.
    fn state(&self, number: u64) -> PublishState {
        let is_refused = match &self.refused {
            Refused::Nothing => false,
            Refused::Numbers(refused) => refused.contains(number),
            Refused::AnyUpTo(last) => number <= *last,
        };
        if is_refused && self.is_recent(number) {
            PublishState::Refused
        } else {
            PublishState::Applied
        }
    }

    fn is_recent(&self, number: u64) -> bool {
        let age = self.last.checked_sub(number);
        age.is_some_and(|age| age < REPEATED_PUBLISHES)
    }

    /// Records whether a publish was rejected. `has_room` says whether the shard can afford another bitmap of exact
    /// numbers.
    fn set_refused(&mut self, number: u64, is_refused: bool, has_room: bool) {
        if !self.is_recent(number) {
            return;
        }
        match &mut self.refused {
            Refused::Numbers(refused) => {
                refused.last = refused.last.max(number);
                refused.set(number, is_refused);
            }
            _ if !is_refused => {}
            Refused::Nothing if has_room => {
                let mut refused = Box::new(RefusedNumbers {
                    last: number,
                    bits: [0; WORDS],
                });
                refused.set(number, true);
                self.refused = Refused::Numbers(refused);
            }
            Refused::Nothing => self.refused = Refused::AnyUpTo(number),
            Refused::AnyUpTo(last) => *last = number.max(*last),
        }
    }

    /// Returns the rejected numbers as distances from the last number, ascending. [`Refused::AnyUpTo`] is encoded as
    /// its distance plus [`REPEATED_PUBLISHES`].
    fn refused_ages(&self) -> Vec<u64> {
        match &self.refused {
            Refused::Nothing => Vec::new(),
            Refused::AnyUpTo(last) => Vec::from([self.last - last + REPEATED_PUBLISHES]),
            Refused::Numbers(refused) => {
                let ages = 0..REPEATED_PUBLISHES.min(self.last);
                ages.filter(|age| refused.contains(self.last - age))
                    .collect()
            }
        }
    }

    /// Restores an element of [`Self::refused_ages`].
    fn set_refused_age(&mut self, age: u64, has_room: bool) {
        let any = age.checked_sub(REPEATED_PUBLISHES);
        let number = self.last.saturating_sub(any.unwrap_or(age));
        self.set_refused(number, true, has_room && any.is_none());
    }
}

impl Refused {
    /// Returns the highest number that may have been rejected, or 0.
    fn last(&self) -> u64 {
        match self {
            Self::Nothing => 0,
            Self::Numbers(refused) => refused.last,
            Self::AnyUpTo(last) => *last,
        }
    }
}

impl RefusedNumbers {
    fn set(&mut self, number: u64, refused: bool) {
        let (word, bit) = Self::place(number);
        self.bits[word] = self.bits[word] & !bit | if refused { bit } else { 0 };
    }

    fn contains(&self, number: u64) -> bool {
        let (word, bit) = Self::place(number);
        self.bits[word] & bit != 0
    }

    /// Returns the index of a number's word and its bit in the word.
    fn place(number: u64) -> (usize, u64) {
        let at = number % REPEATED_PUBLISHES;
        ((at / 64) as usize, 1 << (at % 64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn publish(publisher: u128, number: u64) -> PublishNumber {
        PublishNumber { publisher, number }
    }

    /// Round-trips the publishers through a snapshot.
    fn restored(publishers: &Publishers) -> Publishers {
        let mut bytes = Vec::new();
        publishers.encode(&mut bytes);
        for cut in (0..bytes.len()).step_by(1 + bytes.len() / 256) {
            assert!(Publishers::decode(&mut &bytes[..cut]).is_none(), "{cut}");
        }
        Publishers::decode(&mut &bytes[..]).expect("the encoding is valid")
    }

    #[test]
    fn state_of_repeated_publishes_survives_a_snapshot() {
        let mut publishers = Publishers::default();
        for number in [1, 2, 5, 9_000] {
            assert_eq!(publishers.record(publish(1, number), 10), PublishState::New);
        }
        for number in [5, 9_000] {
            publishers.set_refused(publish(1, number), true);
        }
        assert_eq!(publishers.record(publish(2, 1), 10), PublishState::New);
        let states = [(1, PublishState::Applied), (9_000, PublishState::Refused)];
        for mut publishers in [restored(&publishers), publishers] {
            for (number, state) in states {
                assert_eq!(publishers.record(publish(1, number), 11), state, "{number}");
            }
            assert_eq!(publishers.record(publish(2, 2), 11), PublishState::New);
        }
    }

    #[test]
    fn rejections_are_kept_for_the_last_numbers() {
        let mut publishers = Publishers::default();
        publishers.record(publish(1, 1), 0);
        publishers.set_refused(publish(1, 1), true);
        publishers.record(publish(1, REPEATED_PUBLISHES), 0);
        let is_refused = |publishers: &mut Publishers, number| {
            publishers.record(publish(1, number), 0) == PublishState::Refused
        };
        assert!(is_refused(&mut publishers, 1));
        publishers.set_refused(publish(1, REPEATED_PUBLISHES), true);
        publishers.record(publish(1, REPEATED_PUBLISHES + 1), 0);
        assert!(!is_refused(&mut publishers, 1));
        assert!(!is_refused(&mut publishers, REPEATED_PUBLISHES + 1));
        assert!(is_refused(&mut publishers, REPEATED_PUBLISHES));
        publishers.record(publish(1, u64::MAX), 0);
        assert_eq!(publishers.memory_bytes(), 72, "no rejection is left");
    }

    #[test]
    fn oldest_publishers_are_forgotten() {
        let mut publishers = Publishers::default();
        for id in 0..=PUBLISHERS as u128 {
            publishers.record(publish(id, 5), id as u64);
        }
        let forgotten = PUBLISHERS / 16;
        assert_eq!(publishers.known.len(), PUBLISHERS + 1 - forgotten);
        let oldest = publishers.known.keys().next();
        assert_eq!(oldest, Some(&(forgotten as u128)));
    }

    #[test]
    fn virtual_host_with_many_publishers_replaces_its_own() {
        let mut publishers = Publishers::default();
        let neighbour = 7 << 64;
        publishers.record(publish(neighbour, 5), 0);
        for id in 0..3 * PUBLISHERS as u128 {
            publishers.record(publish(id, 5), 1);
        }
        assert!(publishers.known.len() <= PUBLISHERS);
        assert_eq!(
            publishers.record(publish(neighbour, 5), 2),
            PublishState::Applied
        );
    }

    #[test]
    fn publishers_are_forgotten_with_their_virtual_host() {
        let mut publishers = Publishers::default();
        for id in [1, 2, 1 << 64] {
            publishers.record(publish(id, 5), 0);
            publishers.set_refused(publish(id, 5), true);
        }
        assert!(publishers.has_vhost(3) && !publishers.has_vhost(2 << 64));
        publishers.forget_vhost(3);
        assert!(publishers.known.keys().eq(&[1 << 64]) && publishers.refusing == 1);
    }

    #[test]
    fn rejections_of_many_publishers_use_little_memory() {
        let mut publishers = Publishers::default();
        for id in 0..PUBLISHERS as u128 {
            for number in 1..=2 {
                publishers.record(publish(id, number), 0);
            }
            publishers.set_refused(publish(id, 2), true);
        }
        assert!(
            publishers.memory_bytes() < 512 << 10,
            "{}",
            publishers.memory_bytes()
        );
        let mut bytes = Vec::new();
        publishers.encode(&mut bytes);
        assert!(bytes.len() < 128 << 10, "{}", bytes.len());
        // The first publisher has exact numbers. The last one doesn't, so both of its publishes are rejected.
        for mut publishers in [restored(&publishers), publishers] {
            let mut state = |id, number| publishers.record(publish(id, number), 0);
            assert_eq!(
                [1, 2].map(|number| state(0, number)),
                [PublishState::Applied, PublishState::Refused]
            );
            let last = PUBLISHERS as u128 - 1;
            assert_eq!(
                [1, 2].map(|number| state(last, number)),
                [PublishState::Refused; 2]
            );
            assert_eq!(state(last, 3), PublishState::New);
            assert_eq!(state(last, 3), PublishState::Applied);
        }
    }

    #[test]
    fn inactive_publishers_are_forgotten() {
        let mut publishers = Publishers::default();
        publishers.record(publish(1, 5), 0);
        publishers.record(publish(2, 5), PUBLISHER_MILLIS);
        assert!(publishers.known.keys().eq(&[2]));
    }
}
