//! Reading of messages without a delivery.

use super::*;

const ALL: PeekRange = PeekRange {
    skip: 0,
    count: usize::MAX,
    bytes: usize::MAX,
};

impl World {
    /// Body and redelivered flag of each message.
    fn peek(&mut self, range: PeekRange) -> Vec<(String, bool)> {
        let peeked = self.shard.peek(QUEUE, range, &mut self.log);
        let text = |body| String::from_utf8_lossy(body).into_owned();
        peeked
            .iter()
            .map(|delivery| (text(delivery.message.body()), delivery.redelivered))
            .collect()
    }
}

#[test]
fn peek_returns_messages_in_the_order_of_delivery_and_changes_nothing() {
    for settings in [logged(), memory(), quorum()] {
        let mut world = World::with(settings);
        world.publish_bodies(&["a", "b", "c"]);
        world.get_one().expect("a message is ready");
        world.settle(&[0], Settlement::Requeue);
        let filter = QueueFilter::default();
        let before = (world.shard.statistics(&filter), world.shard.next_deadline());
        let peeked = world.peek(ALL);
        assert_eq!(
            peeked,
            [("a", true), ("b", false), ("c", false)].map(|(body, flag)| (body.into(), flag))
        );
        assert_eq!(
            before,
            (world.shard.statistics(&filter), world.shard.next_deadline())
        );
        assert_eq!(world.drain(), peeked);
    }
}

#[test]
fn peek_skips_messages_across_priorities() {
    let mut world = World::with(QueueSettings {
        max_priority: 10,
        ..logged()
    });
    let bodies: Vec<String> = (0..1_500).map(|number| format!("{number}")).collect();
    let bodies: Vec<&str> = bodies.iter().map(String::as_str).collect();
    world.publish_bodies(&bodies);
    let high = Attributes {
        priority: Some(9),
        ..Attributes::default()
    };
    world.publish_with(&[("first", high), ("second", high)]);
    let range = |skip, count| PeekRange { skip, count, ..ALL };
    let mut of = |skip, count| -> Vec<String> {
        let peeked = world.peek(range(skip, count));
        peeked.into_iter().map(|(body, _)| body).collect()
    };
    assert_eq!(of(1, 3), ["second", "0", "1"]);
    assert_eq!(of(1_000, 1), ["998"]);
    assert_eq!(of(1_501, 9), ["1499"]);
    assert!(of(1_502, 9).is_empty());
}

#[test]
fn last_peeked_message_may_exceed_the_size() {
    let mut world = World::with(memory());
    world.publish_bodies(&["aaaa", "bbbb", "cccc"]);
    // Each message has four bytes and a header of three.
    let range = PeekRange { bytes: 8, ..ALL };
    assert_eq!(world.peek(range).len(), 2);
}

#[test]
fn peek_returns_the_offsets_of_a_stream() {
    let mut world = World::with(QueueSettings {
        kind: QueueKind::Stream,
        ..logged()
    });
    let bodies: Vec<&str> = core::iter::repeat_n("x", 600).collect();
    world.publish_bodies(&bodies);
    let range = PeekRange {
        skip: 400,
        count: 2,
        ..ALL
    };
    let peeked = world.shard.peek(QUEUE, range, &mut world.log);
    let offsets: Vec<_> = peeked.iter().map(|delivery| delivery.offset).collect();
    assert_eq!(offsets, [Some(400), Some(401)]);
}
