//! Transient messages on disk.

use alloc::sync::{Arc, Weak};

use proptest::prelude::*;
use warren_model::command::Message;

use super::*;
use crate::{Page, PagedMessage, Pager};

/// Keeps pages of three messages in memory.
#[derive(Default)]
pub(super) struct FakePager {
    pages: Vec<Weak<FakePage>>,
    is_full: bool,
}

/// Has lost each message with the body `lost`.
#[derive(Debug)]
struct FakePage(Vec<Message>);

impl Page for FakePage {
    fn read(&self, offset: u32, size: u32) -> Option<Message> {
        let message = self.0[offset as usize].clone();
        assert_eq!(message.size(), size as usize);
        (message.body() != b"lost").then_some(message)
    }

    fn read_start(&self, offset: u32, len: u32) -> Option<Message> {
        let message = &self.0[offset as usize];
        let start = Bytes::copy_from_slice(&message.as_bytes()[..len as usize]);
        Message::from_layout(message.layout(), start)
    }

    fn size(&self) -> u64 {
        self.0.iter().map(|message| message.size() as u64).sum()
    }
}

impl Pager for FakePager {
    fn write(&mut self, messages: &[Message]) -> Option<Vec<PagedMessage>> {
        if self.is_full {
            return None;
        }
        let mut paged = Vec::new();
        for messages in messages.chunks(3) {
            let page = Arc::new(FakePage(messages.to_vec()));
            self.pages.push(Arc::downgrade(&page));
            paged.extend((0..).zip(messages).map(|(offset, message)| PagedMessage {
                page: page.clone(),
                offset,
                size: message.size() as u32,
            }));
        }
        Some(paged)
    }
}

impl FakePager {
    fn live_pages(&self) -> usize {
        let pages = self.pages.iter();
        pages.filter(|page| page.strong_count() > 0).count()
    }
}

fn publish_transient(world: &mut World, bodies: &[&str]) {
    world.handle(ShardInput::Publish(publish(bodies, false)));
}

/// Returns the numbers of messages in memory and in pages.
fn counts(world: &World) -> (u64, u64) {
    let summary = world.shard.summary();
    (summary.memory_messages, summary.paged_messages)
}

#[test]
fn paged_messages_keep_their_order_among_logged_ones() {
    let mut world = World::with(logged());
    let mut pager = FakePager::default();
    publish_transient(&mut world, &["a", "b"]);
    world.publish_bodies(&["c"]);
    publish_transient(&mut world, &["d", "e"]);
    assert!(world.shard.page_out(0, &mut pager));
    publish_transient(&mut world, &["f"]);
    assert_eq!(counts(&world), (1, 4));
    for mut world in world.after_restarts() {
        assert_eq!(world.drain_bodies(), ["c"]);
    }
    assert_eq!(world.drain_bodies(), ["a", "b", "c", "d", "e", "f"]);
    assert_eq!((counts(&world), pager.live_pages()), ((0, 0), 0));
    assert_eq!(world.shard.pageable_bytes(), 0);
}

#[test]
fn short_queues_and_the_next_messages_stay_in_memory() {
    let mut world = World::with_queue(false, false);
    let mut pager = FakePager::default();
    let short = QueueId(QUEUE.0 + 1);
    world.handle(ShardInput::Create {
        queue: short,
        settings: QueueSettings::default(),
    });
    let messages = [("short", no_attributes())];
    world.handle(ShardInput::Publish(batch(&[short], &messages, false)));
    publish_transient(&mut world, &["first"; 512]);
    let keep = world.shard.pageable_bytes();
    publish_transient(&mut world, &["later"; 1_024]);
    assert!(world.shard.page_out(keep, &mut pager));
    assert_eq!(counts(&world), (513, 1_024));
    let pages = pager.pages.iter().filter_map(Weak::upgrade);
    let mut paged = pages.flat_map(|page| page.0.clone());
    assert!(paged.all(|message| message.body() == b"later"));
}

#[test]
fn paged_backlog_needs_little_memory() {
    let mut world = World::with_queue(false, false);
    let mut pager = FakePager::default();
    publish_transient(&mut world, &["body"; 10_240]);
    let before = world.shard.summary().store_bytes;
    assert!(world.shard.page_out(0, &mut pager));
    // Half of it is the cost of pages with three messages.
    let after = world.shard.summary().store_bytes;
    assert!(
        before > 10_240 * 64 && after < 10_240 * 24,
        "{before} {after}"
    );
}

#[test]
fn messages_stay_in_memory_if_the_disk_is_full() {
    let mut world = World::with_queue(false, false);
    publish_transient(&mut world, &["a", "b"]);
    let mut pager = FakePager {
        is_full: true,
        ..FakePager::default()
    };
    assert!(!world.shard.page_out(0, &mut pager));
    assert_eq!(counts(&world), (2, 0));
    assert_eq!(world.drain_bodies(), ["a", "b"]);
}

#[test]
fn message_that_the_disk_has_lost_is_reported_and_skipped() {
    let mut world = World::with_queue(false, false);
    let mut pager = FakePager::default();
    publish_transient(&mut world, &["a", "lost", "c"]);
    assert!(world.shard.page_out(0, &mut pager));
    assert_eq!(world.drain_bodies(), ["a", "c"]);
    assert_eq!((world.corrupt, pager.live_pages()), (1, 0));
}

#[test]
fn message_that_keeps_its_page_counts_with_the_size_of_the_page() {
    let mut world = World::with_queue(false, false);
    let mut pager = FakePager::default();
    let large = "x".repeat(1_000);
    publish_transient(&mut world, &[&large, &large, "small"]);
    assert!(world.shard.page_out(0, &mut pager));
    let sizes = |world: &World| {
        let store = &world.shard.queues[&QUEUE].store;
        (
            store.ready_bytes() + store.unready_bytes(),
            store.stored_bytes(),
        )
    };
    assert_eq!(sizes(&world), (2_005, 2_005));
    world.subscribe(consumer(1), false, 0);
    world.settle(&[0, 1], Settlement::Ack);
    assert_eq!(sizes(&world), (5, 2_005));
    world.settle(&[2], Settlement::Ack);
    assert_eq!(sizes(&world), (0, 0));
}

#[test]
fn deleted_queue_frees_its_memory_and_its_pages() {
    let mut world = World::with_queue(false, false);
    let mut pager = FakePager::default();
    publish_transient(&mut world, &["paged"]);
    assert!(world.shard.page_out(0, &mut pager));
    publish_transient(&mut world, &["in memory"]);
    world.handle(delete_queue(DeleteConditions::default(), 1));
    assert_eq!((world.shard.pageable_bytes(), pager.live_pages()), (0, 0));
}

#[derive(Debug, Clone)]
enum Step {
    Publish {
        count: usize,
        priority: u8,
    },
    Subscribe {
        prefetch: u32,
    },
    Settle {
        position: u64,
        settlement: Settlement,
    },
    Detach,
    Purge,
    Tick(u64),
    PageOut {
        keep: u64,
    },
}

fn step() -> impl Strategy<Value = Step> {
    let settlement = prop_oneof![
        Just(Settlement::Ack),
        Just(Settlement::Requeue),
        Just(Settlement::Reject)
    ];
    prop_oneof![
        4 => (1..300_usize, 0..2_u8).prop_map(|(count, priority)| Step::Publish { count, priority }),
        2 => (0..20_u32).prop_map(|prefetch| Step::Subscribe { prefetch }),
        6 => (0..30_u64, settlement).prop_map(|(position, settlement)| Step::Settle { position, settlement }),
        2 => Just(Step::Detach),
        1 => Just(Step::Purge),
        1 => (0..60_u64).prop_map(Step::Tick),
        4 => (0..20_000_u64).prop_map(|keep| Step::PageOut { keep }),
    ]
}

/// Runs the steps, and returns all events. Pages messages out only with a `pager`.
fn events_of(steps: &[Step], mut pager: Option<&mut FakePager>) -> Vec<(ConnectionId, Event)> {
    let mut world = World::with(QueueSettings {
        max_priority: 1,
        max_length_bytes: Some(5_000),
        message_ttl: Some(100),
        ..QueueSettings::default()
    });
    let mut now_ms = NOW;
    let mut connection = 1;
    for (number, step) in steps.iter().enumerate() {
        match *step {
            Step::Publish { count, priority } => {
                let bodies: Vec<String> = (0..count)
                    .map(|index| format!("{number}.{index}"))
                    .collect();
                let attributes = Attributes {
                    priority: Some(priority),
                    ..no_attributes()
                };
                let messages: Vec<_> = bodies
                    .iter()
                    .map(|body| (body.as_str(), attributes))
                    .collect();
                world.handle(ShardInput::Publish(batch(&[QUEUE], &messages, false)));
            }
            Step::Subscribe { prefetch } => {
                world.handle(detach(connection));
                connection += 1;
                world.subscribe(consumer(connection), false, prefetch);
            }
            Step::Settle {
                position,
                settlement,
            } => world.handle(ShardInput::Settle {
                queue: QUEUE,
                holder: consumer(connection).on_channel(),
                ranges: vec![PositionRange {
                    first: position,
                    len: 5,
                }],
                settlement,
            }),
            Step::Detach => world.handle(detach(connection)),
            Step::Purge => world.handle(ShardInput::Purge {
                queue: QUEUE,
                connection: PUBLISHER,
            }),
            Step::Tick(millis) => {
                now_ms += millis;
                world.tick(now_ms);
            }
            Step::PageOut { keep } => {
                if let Some(pager) = pager.as_deref_mut() {
                    assert!(world.shard.page_out(keep, pager));
                    assert!(world.shard.pageable_bytes() <= keep);
                }
            }
        }
    }
    world.handle(detach(connection));
    world.subscribe(consumer(connection + 1), true, 0);
    assert_eq!((counts(&world), world.shard.pageable_bytes()), ((0, 0), 0));
    assert_eq!(pager.map_or(0, |pager| pager.live_pages()), 0);
    world.events
}

proptest! {
    #[test]
    fn clients_cannot_tell_whether_messages_were_paged(steps in prop::collection::vec(step(), 1..40)) {
        let with_paging = events_of(&steps, Some(&mut FakePager::default()));
        prop_assert!(with_paging == events_of(&steps, None));
    }
}
