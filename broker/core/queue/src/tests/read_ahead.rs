//! Backlogs that are not in the page cache.

use alloc::collections::BTreeSet;
use std::string::ToString;

use super::*;
use crate::limits::{READ_AHEAD_MESSAGES, READ_AHEAD_MIN_MESSAGES};

fn numbers(count: usize) -> Vec<String> {
    (0..count).map(|number| number.to_string()).collect()
}

/// Returns a shard with these messages after a restart that has emptied the page cache.
fn cold(settings: QueueSettings, messages: &[(&str, Attributes<'_>)]) -> World {
    let mut world = World::with(settings);
    world.publish_with(messages);
    let mut world = world.restarted();
    world.log.cached = Some(BTreeSet::new());
    world
}

fn cold_with(settings: QueueSettings, bodies: &[String]) -> World {
    let messages: Vec<_> = bodies.iter().map(|it| (&**it, no_attributes())).collect();
    cold(settings, &messages)
}

impl World {
    /// Ends the load that has started. Returns false if there is none.
    fn end_load(&mut self) -> bool {
        let Some((queue, _)) = self.log.loads.pop() else {
            return false;
        };
        assert!(self.log.loads.is_empty(), "a queue has one load at a time");
        let mut out = ShardOutput::default();
        self.shard.loaded(queue, &mut self.log, &mut out);
        self.collect(out);
        true
    }

    /// Completes all requests to the disk until no load starts. Returns the delivered bodies and the number of loads.
    pub(super) fn run_disk(&mut self) -> (Vec<String>, usize) {
        let mut loads = 0;
        loop {
            self.log.cached = Some(self.log.requested.concat().into_iter().collect());
            if !self.end_load() {
                let deliveries = self.take_deliveries().into_iter();
                return (deliveries.map(|(_, body, _)| body).collect(), loads);
            }
            loads += 1;
        }
    }
}

#[test]
fn cold_queue_requests_each_message_once_in_growing_batches() {
    let bodies = numbers(2_000);
    let mut world = cold_with(logged(), &bodies);
    world.subscribe(consumer(1), true, 0);
    assert_eq!(world.log.reads(), 0, "the shard does not wait");
    let (delivered, loads) = world.run_disk();
    assert_eq!(delivered, bodies);
    assert!(loads < 10, "{loads}");
    let sizes: Vec<usize> = world.log.requested.iter().map(Vec::len).collect();
    assert_eq!(sizes, [16, 32, 64, 128, 256, 512, 512, 480]);
}

#[test]
fn slow_consumer_waits_only_for_its_first_message() {
    let bodies = numbers(3_000);
    let mut world = cold_with(logged(), &bodies);
    world.subscribe(consumer(1), false, 1);
    for (position, body) in bodies.iter().enumerate() {
        let (delivered, loads) = world.run_disk();
        assert_eq!(delivered, core::slice::from_ref(body));
        assert_eq!(loads, usize::from(position == 0));
        let requested: usize = world.log.requested.iter().map(Vec::len).sum();
        assert!(requested <= position + 2 * usize::from(READ_AHEAD_MESSAGES));
        world.settle(&[position as u64], Settlement::Ack);
    }
}

#[test]
fn inputs_during_a_load_start_no_further_reads() {
    let mut world = cold_with(logged(), &numbers(100));
    for connection in 1..5 {
        world.subscribe(consumer(connection), true, 0);
    }
    assert_eq!((world.log.loads.len(), world.log.requested.len()), (1, 1));
}

#[test]
fn message_is_delivered_after_its_load_even_if_the_page_cache_has_dropped_it() {
    let mut world = cold_with(logged(), &numbers(3));
    world.subscribe(consumer(1), true, 0);
    for _ in 0..3 {
        assert!(world.end_load());
        assert_eq!(world.take_deliveries().len(), 1);
    }
    assert!(!world.end_load());
}

#[test]
fn consumer_gets_messages_while_the_queue_drops_the_loaded_ones() {
    let settings = QueueSettings {
        max_length: Some(1_000),
        // Without an ordering key, the queue would assign these messages.
        ordering_key: Some(KeySource::header("absent")),
        ..logged()
    };
    let mut world = cold_with(settings, &numbers(1_000));
    world.subscribe(consumer(1), false, 0);
    for _ in 0..5 {
        world.publish_bodies(&["new"; 40]);
        let requests = world.log.requested.len();
        assert!(world.end_load());
        assert_eq!(world.take_deliveries().len(), 1);
        assert_eq!(world.log.requested.len(), requests + 1);
    }
}

#[test]
fn length_limit_spares_the_messages_that_wait_for_the_disk() {
    let settings = QueueSettings {
        max_length: Some(100),
        ..logged()
    };
    let mut world = cold_with(settings, &numbers(100));
    world.subscribe(consumer(1), true, 0);
    world.publish_bodies(&["new"; 40]);
    let (delivered, _) = world.run_disk();
    assert_eq!(delivered[..100], numbers(100));
}

#[test]
fn get_waits_for_the_disk_and_requests_a_few_more_messages() {
    let mut world = cold_with(logged(), &numbers(100));
    assert_eq!(world.get_one().map(|(body, ..)| body), Some("0".into()));
    let requested = world.log.requested.concat();
    assert_eq!(requested.len(), usize::from(READ_AHEAD_MIN_MESSAGES));
    assert!(world.log.loads.is_empty());
}

#[test]
fn higher_priorities_are_requested_first() {
    let bodies = numbers(100);
    let messages = bodies.iter().enumerate();
    let messages: Vec<_> = messages
        .map(|(number, body)| (&**body, with_priority(number as u8 % 2 * 9)))
        .collect();
    let mut world = cold(quorum(), &messages);
    world.subscribe(consumer(1), true, 0);
    let (delivered, _) = world.run_disk();
    assert_eq!(delivered[..2], ["1", "3"]);
    let requested = world.log.requested.concat().into_iter();
    let requested = requested.map(|at| world.log.read(at).expect("it is intact"));
    let requested: Vec<_> = requested.map(|message| message.body().to_vec()).collect();
    assert!(requested.iter().eq(delivered.iter().map(String::as_bytes)));
}

#[test]
fn consumer_of_a_stream_reads_ahead_from_its_offset() {
    let bodies = numbers(1_000);
    let settings = QueueSettings {
        kind: QueueKind::Stream,
        ..logged()
    };
    let mut world = cold_with(settings, &bodies);
    world.read_stream(1, StreamOffset::Number(400), 1_000, &[]);
    let (delivered, loads) = world.run_disk();
    assert_eq!(delivered, bodies[400..]);
    assert!(loads < 10, "{loads}");
    assert_eq!(world.log.requested.concat().len(), 600);
}

#[test]
fn backlog_in_the_page_cache_requests_nothing() {
    let mut world = cold_with(logged(), &numbers(100));
    world.log.cached = None;
    assert_eq!(world.drain_bodies().len(), 100);
    assert!(world.log.requested.is_empty() && world.log.loads.is_empty());
}
