//! The credit, in bytes, that a shard's queues share for dead letters in flight.
//!
//! It bounds the memory of messages that have been read from the log but not yet routed. When it runs out, the queues
//! that need more take turns.

use alloc::collections::BTreeSet;
use core::ops::Bound;

use warren_model::QueueId;
use warren_model::command::Message;

use crate::limits::DEAD_LETTERS_IN_FLIGHT_BYTES;

/// Estimated memory of a dead letter besides its message.
const OVERHEAD_BYTES: u64 = 512;

/// The credit in use, and the queues that are waiting for more.
#[derive(Debug, Default)]
pub(super) struct DeadLetterCredit {
    used: u64,
    waiting: BTreeSet<QueueId>,
    /// The queue that may send although others are waiting.
    turn: Option<QueueId>,
    /// Where the round-robin search continues.
    cursor: Option<QueueId>,
}

impl DeadLetterCredit {
    /// Returns the bytes in flight.
    pub(super) fn used(&self) -> u64 {
        self.used
    }

    fn is_available(&self) -> bool {
        self.used < DEAD_LETTERS_IN_FLIGHT_BYTES
    }

    /// Returns true if `queue` may send one more message of any size. Otherwise it gets a [turn](Self::next_turn) later.
    pub(super) fn request(&mut self, queue: QueueId) -> bool {
        let is_granted =
            self.is_available() && (self.waiting.is_empty() || self.turn == Some(queue));
        if !is_granted {
            self.waiting.insert(queue);
        }
        is_granted
    }

    /// Takes the credit for a message, and returns the bytes to release later.
    pub(super) fn take(&mut self, message: &Message) -> u64 {
        let bytes = OVERHEAD_BYTES + message.size() as u64;
        self.used += bytes;
        bytes
    }

    /// Releases credit. The shard then serves the waiting queues with [`Self::next_turn`].
    pub(super) fn release(&mut self, bytes: u64) {
        self.used -= bytes;
    }

    /// Gives the turn to the next waiting queue, if there is credit.
    pub(super) fn next_turn(&mut self) -> Option<QueueId> {
        self.turn = None;
        if !self.is_available() {
            return None;
        }
        let start = self.cursor.map_or(Bound::Unbounded, Bound::Excluded);
        let mut after_cursor = self.waiting.range((start, Bound::Unbounded));
        let next = *after_cursor.next().or_else(|| self.waiting.first())?;
        self.waiting.remove(&next);
        self.cursor = Some(next);
        self.turn = Some(next);
        self.turn
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;
    use alloc::vec::Vec;

    use bytes::Bytes;
    use warren_model::ChannelKey;
    use warren_model::command::{Attributes, PublishHead};

    use super::super::{
        DeadLettering, DeleteConditions, Event, PositionRange, PublishBatch, QueueKind,
        QueueSettings, Settlement, ShardInput,
    };
    use super::*;
    use crate::limits::{DEAD_LETTER_RETRY_MILLIS, DELIVERY_RETRY_MILLIS};
    use crate::tests::{NOW, QUEUE, World};

    const QUEUES: u32 = 5;
    const MESSAGES: usize = 20;
    /// Size of a body; six bodies exhaust the credit.
    const BODY_BYTES: usize = 400 << 10;

    /// Queues whose messages expire after 10 ms. Each of them alone exceeds the credit.
    fn world() -> World {
        let ttl = QueueSettings {
            message_ttl: Some(10),
            ..QueueSettings::default()
        };
        let mut world = World::with(QueueSettings::default());
        for queue in (1..=QUEUES).map(QueueId) {
            let settings = QueueSettings {
                dead_lettering: DeadLettering::AtMostOnce,
                ..ttl.clone()
            };
            world.handle(ShardInput::Create { queue, settings });
            publish(&mut world, queue, &Attributes::default());
        }
        world
    }

    fn publish(world: &mut World, queue: QueueId, attributes: &Attributes<'_>) {
        let mut commands = Vec::new();
        for _ in 0..MESSAGES {
            PublishHead {
                exchange_len: 0,
                routing_key_len: 0,
                header_len: 0,
                body_len: BODY_BYTES as u32,
                attributes: *attributes,
            }
            .encode([queue].into_iter(), &mut commands);
            commands.resize(commands.len() + BODY_BYTES, 0);
        }
        let count = MESSAGES as u32;
        let commands = Bytes::from(commands);
        world.handle(ShardInput::Publish(PublishBatch {
            logged: false,
            commands,
            linked: Vec::new(),
            queue_bytes: 0,
            count,
            receipts: vec![],
            copies: Vec::new(),
        }));
    }

    fn take_dead_letters(world: &mut World) -> Vec<(QueueId, u64)> {
        let dead_letter = |(_, event)| match event {
            Event::DeadLetter(letter) => Some((letter.queue, letter.position)),
            _ => None,
        };
        world.events.drain(..).filter_map(dead_letter).collect()
    }

    #[test]
    fn queues_share_the_credit_in_turn() {
        let mut world = world();
        world.tick(NOW + 10);
        let mut out = take_dead_letters(&mut world);
        let most = DEAD_LETTERS_IN_FLIGHT_BYTES as usize / BODY_BYTES + 1;
        assert_eq!(
            out.len(),
            most,
            "the message that exhausts the credit is the last"
        );
        assert_eq!(
            world.shard.next_deadline(),
            None,
            "no deadline while the credit is exhausted"
        );
        let mut all = out.len();
        let mut seen = vec![];
        while let Some((queue, position)) = out.pop() {
            seen.push(queue);
            let ranges = vec![PositionRange {
                first: position,
                len: 1,
            }];
            world.handle(ShardInput::Settle {
                queue,
                holder: ChannelKey::NODE,
                ranges,
                settlement: Settlement::Ack,
            });
            let more = take_dead_letters(&mut world);
            all += more.len();
            out.splice(0..0, more);
            assert!(out.len() <= most);
        }
        assert_eq!(all, QUEUES as usize * MESSAGES, "all messages leave");
        let last_to_begin = (1..=QUEUES)
            .filter_map(|id| seen.iter().position(|queue| *queue == QueueId(id)))
            .max();
        assert!(last_to_begin.is_some_and(|at| at < all / 2), "{seen:?}");
    }

    #[test]
    fn large_dead_letters_wait_for_the_memory_of_the_node() {
        let mut world = world();
        world.log.free_memory = Some(0);
        world.tick(NOW + 10);
        assert_eq!(take_dead_letters(&mut world), []);
        world.log.free_memory = Some(500 << 10);
        world.tick(NOW + 10 + DELIVERY_RETRY_MILLIS);
        assert_eq!(take_dead_letters(&mut world), [(QUEUE, 0)]);
    }

    /// Settles dead letters like the router: returns the messages of `undeliverable` and
    /// acknowledges the others.
    fn route(world: &mut World, undeliverable: QueueId) -> Vec<(QueueId, u64)> {
        let out = take_dead_letters(world);
        for (queue, position) in &out {
            let settlement = if *queue == undeliverable {
                Settlement::Return
            } else {
                Settlement::Ack
            };
            let ranges = vec![PositionRange {
                first: *position,
                len: 1,
            }];
            world.handle(ShardInput::Settle {
                queue: *queue,
                holder: ChannelKey::NODE,
                ranges,
                settlement,
            });
        }
        out
    }

    #[test]
    fn undeliverable_dead_letters_do_not_delay_other_queues() {
        let mut world = world();
        let delayed = QueueId(QUEUES + 1);
        let settings = QueueSettings {
            kind: QueueKind::Delayed,
            ..QueueSettings::default()
        };
        world.handle(ShardInput::Create {
            queue: delayed,
            settings,
        });
        publish(
            &mut world,
            delayed,
            &Attributes {
                delay: Some(10),
                ..Attributes::default()
            },
        );
        world.tick(NOW + 10);
        let mut arrived = vec![];
        while arrived.len() < QUEUES as usize * MESSAGES {
            let out = route(&mut world, QUEUE);
            assert!(
                !out.is_empty(),
                "{} arrived, none is in flight",
                arrived.len()
            );
            arrived.extend(out.into_iter().filter(|(queue, _)| *queue != QUEUE));
        }
        let mut now = NOW + 10;
        let mut tries = 0;
        while tries < MESSAGES {
            now += DEAD_LETTER_RETRY_MILLIS;
            world.tick(now);
            loop {
                match route(&mut world, QUEUE).len() {
                    0 => break,
                    count => tries += count,
                }
            }
        }
        assert_eq!(
            world.shard.next_deadline(),
            Some(now + DEAD_LETTER_RETRY_MILLIS),
            "the undeliverable dead letters are retried"
        );
    }

    #[test]
    fn waiting_queues_are_served_before_new_ones() {
        let mut credit = DeadLetterCredit {
            used: DEAD_LETTERS_IN_FLIGHT_BYTES,
            ..DeadLetterCredit::default()
        };
        assert!(!credit.request(QueueId(7)) && !credit.request(QueueId(8)));
        assert_eq!(credit.next_turn(), None);
        credit.release(1);
        assert_eq!(credit.next_turn(), Some(QueueId(7)));
        assert!(credit.request(QueueId(7)) && !credit.request(QueueId(1)));
        let rest: Vec<_> = core::iter::from_fn(|| credit.next_turn()).collect();
        assert_eq!(rest, [QueueId(8), QueueId(1)]);
        assert!(credit.request(QueueId(2)));
    }

    #[test]
    fn deleted_queue_frees_its_share_of_the_credit() {
        let mut world = world();
        world.tick(NOW + 10);
        let out = take_dead_letters(&mut world);
        let mut queues: Vec<QueueId> = out.iter().map(|(queue, _)| *queue).collect();
        queues.dedup();
        for queue in queues {
            world.handle(ShardInput::Delete {
                queue,
                conditions: DeleteConditions::default(),
                request: 1,
            });
        }
        assert!(!take_dead_letters(&mut world).is_empty());
    }
}
