//! Chunks, memory and transitions of the store.

use alloc::vec;

use warren_model::QueueId;
use warren_model::command::{Attributes, PublishHead};

use super::*;
use crate::Settlement;
use crate::priority_store::PriorityStore;

fn location_of(number: u64) -> Location {
    Location {
        segment: 1,
        offset: number as u32 * 100,
        len: 100,
    }
}

/// Creates a store with `count` logged messages. [`location_of`] returns the location of each.
fn store_with(count: u64) -> PriorityStore {
    let mut store = PriorityStore::default();
    push_logged(&mut store, count);
    store
}

fn push_logged(store: &mut PriorityStore, count: u64) {
    for _ in 0..count {
        let location = location_of(store.next_sequence());
        store.push(
            0,
            Body::Log {
                location,
                shared: false,
            },
            60,
            Extra::default(),
        );
    }
}

/// Adds a batch of `count` transient messages with bodies of one byte. Returns the size of the
/// batch in bytes.
fn push_memory(store: &mut PriorityStore, count: u8) -> usize {
    let mut commands = vec![];
    for number in 0..count {
        PublishHead {
            exchange_len: 0,
            routing_key_len: 0,
            header_len: 0,
            body_len: 1,
            attributes: Attributes::default(),
        }
        .encode([1, 2, 3].map(QueueId).into_iter(), &mut commands);
        commands.push(number);
    }
    let commands = Bytes::from(commands);
    for publish in 0..usize::from(count) {
        let message = Message::from_publish(commands.slice(publish * 21..publish * 21 + 21))
            .expect("each command has 21 bytes");
        store.push(0, Body::Memory(message), 1, Extra::default());
    }
    commands.len()
}

/// Receives up to `count` messages.
struct CountedRecipient {
    ack_mode: AckMode,
    count: usize,
    found: Vec<(u64, bool, Body)>,
}

impl Recipient for CountedRecipient {
    fn next(&mut self, _: u32, _: Option<(Location, u64)>) -> Option<AckMode> {
        (self.found.len() < self.count).then_some(self.ack_mode)
    }

    fn take(&mut self, found: FoundMessage) {
        self.found
            .push((found.position, found.redelivered, found.body));
    }
}

fn take(store: &mut PriorityStore, count: usize, ack_mode: AckMode) -> Vec<(u64, bool, Body)> {
    let mut recipient = CountedRecipient {
        ack_mode,
        count,
        found: vec![],
    };
    store.deliver(0, &mut recipient, &mut SettlementLog::default());
    recipient.found
}

/// Delivers up to `count` messages to `holder` and returns their positions.
fn hold(store: &mut PriorityStore, count: usize, holder: u32) -> Vec<u64> {
    take(store, count, AckMode::Hold(holder))
        .into_iter()
        .map(|(position, ..)| position)
        .collect()
}

fn settle(
    store: &mut PriorityStore,
    first: u64,
    len: u64,
    settlement: Settlement,
) -> Vec<SequenceRange> {
    let mut settlements = SettlementLog::default();
    let range = PositionRange { first, len };
    match settlement {
        Settlement::Ack => store.finish(range, &mut settlements, |_, _| true),
        _ => store.requeue(range, true, |_| true),
    }
    settlements.ranges().to_vec()
}

fn logged(store: &PriorityStore) -> Vec<LoggedMessage> {
    store
        .share()
        .iter()
        .flat_map(|(_, messages)| messages.logged())
        .collect()
}

fn live(store: &PriorityStore) -> Vec<u64> {
    logged(store)
        .iter()
        .map(|message| message.sequence)
        .collect()
}

#[test]
fn messages_are_in_order_across_chunks() {
    for count in [511, 512, 513, 1_023, 1_024, 1_025, 2_000] {
        let mut store = store_with(count);
        assert_eq!(
            hold(&mut store, usize::MAX, 7),
            (0..count).collect::<Vec<_>>(),
            "{count}"
        );
        assert_eq!((store.ready(), store.unready()), (0, count));
        let ranges = settle(&mut store, 0, count, Settlement::Ack);
        assert_eq!(
            ranges,
            [SequenceRange {
                first: 0,
                len: count
            }]
        );
        assert_eq!((store.ready(), store.unready()), (0, 0));
    }
}

#[test]
fn empty_chunks_are_freed() {
    let mut store = store_with(512 * 10);
    hold(&mut store, usize::MAX, 7);
    settle(&mut store, 1, 512 * 10 - 2, Settlement::Ack);
    assert_eq!(
        store.base().chunks.len(),
        2,
        "the chunks of the first and the last message remain"
    );
    assert_eq!(live(&store), [0, 512 * 10 - 1]);
    push_logged(&mut store, 1);
    assert_eq!(settle(&mut store, 0, u64::MAX, Settlement::Requeue), []);
    assert_eq!(hold(&mut store, usize::MAX, 8), [0, 512 * 10 - 1, 512 * 10]);
}

#[test]
fn old_message_does_not_keep_later_chunks() {
    let mut store = store_with(1);
    assert_eq!(hold(&mut store, 1, 7), [0]);
    for round in 0..5_000 {
        push_logged(&mut store, 10);
        take(&mut store, 10, AckMode::Automatic);
        assert!(store.base().chunks.len() <= 2, "round {round}");
    }
    settle(&mut store, 0, 1, Settlement::Requeue);
    assert_eq!(take(&mut store, 1, AckMode::Automatic)[0].0, 0);
}

#[test]
fn requeued_messages_are_delivered_first() {
    let mut store = store_with(2_000);
    assert_eq!(hold(&mut store, 1_500, 7).len(), 1_500);
    settle(&mut store, 600, 1, Settlement::Requeue);
    settle(&mut store, 3, 1, Settlement::Requeue);
    assert_eq!((store.ready(), store.unready()), (502, 1_498));
    let again = take(&mut store, 3, AckMode::Hold(8));
    let expected = [(3, true), (600, true), (1_500, false)];
    assert_eq!(
        again
            .iter()
            .map(|(position, redelivered, _)| (*position, *redelivered))
            .collect::<Vec<_>>(),
        expected
    );
}

#[test]
fn settling_other_messages_has_no_effect() {
    let mut store = store_with(600);
    hold(&mut store, 2, 7);
    for range in [(2, 598), (600, 1), (u64::MAX, 1), (5_000, u64::MAX)] {
        assert_eq!(
            settle(&mut store, range.0, range.1, Settlement::Ack),
            [],
            "{range:?}"
        );
    }
    assert_eq!((store.ready(), store.unready()), (598, 2));
}

#[test]
fn requeue_affects_one_holder() {
    let mut store = store_with(1_500);
    for index in 0..1_400 {
        hold(&mut store, 1, index % 2);
    }
    store.requeue_held(700, |holder| holder == 1);
    assert_eq!((store.ready(), store.unready()), (800, 700));
    let odd = hold(&mut store, 700, 3);
    assert!(odd.iter().all(|position| position % 2 == 1));
}

#[test]
fn snapshot_is_isolated_from_later_changes() {
    let mut store = store_with(700);
    hold(&mut store, 600, 7);
    let shared = store.share();
    settle(&mut store, 0, 600, Settlement::Ack);
    store.set_location(650, location_of(9));
    push_logged(&mut store, 700);
    take(&mut store, usize::MAX, AckMode::Automatic);
    push_logged(&mut store, 1);
    let logged: Vec<LoggedMessage> = shared[0].1.logged().collect();
    assert!(logged.iter().map(|message| message.sequence).eq(0..700));
    assert!(
        logged
            .iter()
            .all(|message| message.location == location_of(message.sequence))
    );
    assert_eq!(live(&store), [1_400]);
}

#[test]
fn sequence_numbers_are_found_among_transient_messages() {
    let mut store = PriorityStore::default();
    for _ in 0..400 {
        push_memory(&mut store, 3);
        push_logged(&mut store, 2);
    }
    store.set_location(799, location_of(5_000));
    store.set_location(257, location_of(5_001));
    store.set_location(800, location_of(5_002));
    let moved: Vec<u64> = logged(&store)
        .iter()
        .filter(|it| it.location != location_of(it.sequence))
        .map(|it| it.sequence)
        .collect();
    assert_eq!(moved, [257, 799]);
    store.forget(SequenceRange {
        first: 100,
        len: 699,
    });
    assert_eq!(live(&store), (0..100).chain([799]).collect::<Vec<_>>());
    assert_eq!(store.ready(), 1_200 + 101);
}

#[test]
fn distant_sequence_numbers_start_a_new_chunk() {
    let mut store = PriorityStore::restored(u64::MAX >> 1, 5);
    let numbers = [
        0,
        4,
        5,
        u64::from(u32::MAX),
        1 << 32,
        1 << 40,
        (1 << 40) + 1,
    ];
    for sequence in numbers {
        store.restore(
            0,
            LoggedMessage {
                sequence,
                location: location_of(1),
                body_len: 60,
                shared: false,
                extra: Extra::default(),
                key: None,
            },
        );
    }
    assert_eq!(live(&store), numbers);
    store.set_location(1 << 40, location_of(2));
    store.forget(SequenceRange {
        first: 1,
        len: 1 << 33,
    });
    let left: Vec<Location> = logged(&store)
        .iter()
        .map(|message| message.location)
        .collect();
    assert_eq!(left, [location_of(1), location_of(2), location_of(1)]);
    let redelivered: Vec<bool> = take(&mut store, 3, AckMode::Automatic)
        .into_iter()
        .map(|(_, flag, _)| flag)
        .collect();
    assert_eq!(redelivered, [true, false, false]);
}

#[test]
fn repeatedly_emptied_store_reuses_its_chunk() {
    let mut store = PriorityStore::default();
    for _ in 0..1_000 {
        push_memory(&mut store, 3);
        assert_eq!(take(&mut store, usize::MAX, AckMode::Automatic).len(), 3);
    }
    assert_eq!(
        (
            store.base().chunks.len(),
            store.base().chunks[0].slots.capacity()
        ),
        (1, 4)
    );
    store.shrink();
    assert_eq!(store.base().chunks.len(), 0);
}

#[test]
fn attributes_use_memory_only_if_present() {
    let mut store = store_with(CHUNK_SLOTS as u64 + 1);
    assert!(
        store
            .base()
            .chunks
            .iter()
            .all(|chunk| chunk.extras.is_none())
    );
    let timed = Extra {
        time_ms: 5,
        ..Extra::default()
    };
    let at = store.push(
        0,
        Body::Log {
            location: location_of(0),
            shared: false,
        },
        60,
        timed,
    );
    assert_eq!(
        store
            .base()
            .chunks
            .iter()
            .map(|chunk| chunk.extras.is_some())
            .collect::<Vec<_>>(),
        [false, true]
    );
    assert_eq!(
        logged(&store)
            .iter()
            .filter(|message| message.extra == timed)
            .count(),
        1
    );
    assert_eq!(store.heads().next(), Some((0, Extra::default())));
    take(&mut store, CHUNK_SLOTS + 1, AckMode::Automatic);
    assert_eq!(store.heads().next(), Some((at, timed)));
    take(&mut store, 1, AckMode::Automatic);
    push_logged(&mut store, 1);
    assert_eq!(
        logged(&store)[0].extra,
        Extra::default(),
        "a reused chunk does not keep old attributes"
    );
}

#[test]
fn transition_requires_the_expected_state() {
    let mut store = store_with(3);
    let mut settlements = SettlementLog::default();
    let ready = Transition::Ready { redelivered: true };
    assert!(
        store
            .try_transition(1, State::Held, Transition::Removed, &mut settlements)
            .is_none()
    );
    assert!(
        store
            .try_transition(7, State::Ready, Transition::Removed, &mut settlements)
            .is_none()
    );
    assert!(
        store
            .transition(1, State::Ready, Transition::DeadLetter, &mut settlements)
            .is_some()
    );
    assert_eq!(
        (store.ready(), store.unready(), hold(&mut store, 9, 7)),
        (2, 1, vec![0, 2])
    );
    assert!(
        store
            .transition(1, State::DeadLetter, ready, &mut settlements)
            .is_some()
    );
    assert_eq!((store.ready(), hold(&mut store, 9, 7)), (1, vec![1]));
    assert!(
        store
            .transition(1, State::Held, Transition::Removed, &mut settlements)
            .is_some()
    );
    assert_eq!(settlements.ranges(), [SequenceRange { first: 1, len: 1 }]);
    assert_eq!((store.ready_bytes(), store.unready()), (0, 2));
}

#[test]
fn million_waiting_messages_take_9_megabytes() {
    let mut store = store_with(1_000_000);
    let bytes = store.base().memory_bytes();
    assert!(bytes <= 9_000_000, "{bytes}");
    // The messages are unchanged, and partly filled chunks still accept new ones.
    assert!(live(&store).into_iter().eq(0..1_000_000));
    assert_eq!(hold(&mut store, 600_000, 7).len(), 600_000);
    settle(&mut store, 0, 600_000, Settlement::Ack);
    assert_eq!(hold(&mut store, 1, 7), [600_000]);
}

#[test]
fn moved_messages_take_little_memory() {
    let mut store = store_with(3 * 512);
    let before = store.base().chunks[1].memory_bytes();
    for sequence in 512..1_024 {
        let location = Location {
            segment: 2,
            ..location_of(sequence)
        };
        store.set_location(sequence, location);
    }
    assert_eq!(store.base().chunks[1].memory_bytes(), before);
    assert!(
        logged(&store)[512..1_024]
            .iter()
            .all(|message| message.location.segment == 2)
    );
}

/// Messages that cannot be packed: long ones, distant sequence numbers, two segments, other flags.
#[test]
fn different_messages_keep_their_attributes() {
    let mut store = PriorityStore::default();
    let mut expected = Vec::new();
    for sequence in 0..4 * 512 {
        let location = Location {
            segment: (sequence / 700) as u32,
            offset: 8 * sequence as u32,
            len: if sequence == 600 { 70_000 } else { 8 },
        };
        let message = LoggedMessage {
            sequence: if sequence > 1_600 {
                sequence << 20
            } else {
                sequence
            },
            location,
            body_len: sequence as u32 % 7,
            shared: sequence % 600 == 7,
            extra: Extra::default(),
            key: None,
        };
        store.restore(0, message);
        expected.push(message);
    }
    assert_eq!(logged(&store), expected);
}

#[test]
fn few_remaining_messages_release_the_buffer_of_their_batch() {
    let mut store = PriorityStore::default();
    push_logged(&mut store, 510);
    take(&mut store, 510, AckMode::Automatic);
    store.begin_batch();
    let pinned = push_memory(&mut store, 255);
    assert_eq!(take(&mut store, 250, AckMode::Hold(1)).len(), 250);
    let kept = |store: &mut PriorityStore| -> Vec<(u64, *const u8, Vec<u8>)> {
        let found = take(store, 5, AckMode::Hold(2));
        found
            .into_iter()
            .map(|(position, _, body)| match body {
                Body::Memory(message) => (
                    position,
                    message.as_bytes().as_ptr(),
                    message.body().to_vec(),
                ),
                Body::Log { .. } | Body::Paged(_) => panic!("the message is in memory"),
            })
            .collect()
    };
    let before = kept(&mut store);
    settle(&mut store, before[0].0, 5, Settlement::Requeue);
    store.end_batch(Some(pinned), 0);
    let after = kept(&mut store);
    assert!(
        before
            .iter()
            .zip(&after)
            .all(|(old, new)| old.0 == new.0 && old.2 == new.2 && old.1 != new.1)
    );
    let apart = after
        .windows(2)
        .map(|pair| pair[1].1 as usize - pair[0].1 as usize);
    assert!(apart.eq([1; 4]), "the copies are adjacent in a new buffer");
}

#[test]
fn many_remaining_messages_are_not_copied() {
    let mut store = PriorityStore::default();
    store.begin_batch();
    let commands: usize = push_memory(&mut store, 2);
    let message = |store: &mut PriorityStore| {
        store.base_mut().chunks[0]
            .memory_from(0)
            .map(|it| it.as_bytes().as_ptr())
            .collect::<Vec<_>>()
    };
    let before = message(&mut store);
    store.end_batch(Some(commands), 0);
    assert_eq!(message(&mut store), before);
}

#[test]
fn new_message_does_not_copy_the_slots_of_a_snapshot() {
    let mut store = PriorityStore::default();
    push_logged(&mut store, 256);
    let before = store.memory_bytes();
    let snapshot = store.share();
    push_logged(&mut store, 1);
    let added = store.memory_bytes() - before;
    assert!(added < 1_000, "{added} bytes");
    assert_eq!(snapshot[0].1.logged().count(), 256);
    assert_eq!(take(&mut store, 300, AckMode::Automatic).len(), 257);
}
