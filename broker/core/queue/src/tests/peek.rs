//! Reading of messages without a delivery.

use super::*;

const ALL: PeekRange = range(Selection::Skip(0), usize::MAX);

const fn range(selection: Selection, count: usize) -> PeekRange {
    PeekRange {
        selection,
        count,
        bytes: usize::MAX,
    }
}

impl World {
    fn peeked(&mut self, range: &PeekRange) -> Peeked {
        let peeked = self.shard.peek(QUEUE, range, &mut self.log);
        peeked.expect("the queue exists")
    }

    /// Body and redelivered flag of each message.
    fn peek(&mut self, range: &PeekRange) -> Vec<(String, bool)> {
        let messages = self.peeked(range).messages.into_iter();
        messages
            .map(|(_, it)| (text(&it), it.redelivered))
            .collect()
    }

    /// The IDs of the ready messages with these bodies.
    pub(super) fn ids_of(&mut self, bodies: &[&str]) -> Vec<MessageId> {
        let all = self.peeked(&ALL).messages;
        let id_of = |body: &&str| {
            all.iter()
                .find(|(_, it)| text(it) == *body)
                .expect("ready")
                .0
        };
        bodies.iter().map(id_of).collect()
    }
}

fn text(delivery: &Delivery) -> String {
    String::from_utf8_lossy(delivery.message.body()).into_owned()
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
        let peeked = world.peek(&ALL);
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
    let mut of = |skip, count| -> Vec<String> {
        let peeked = world.peek(&range(Selection::Skip(skip), count));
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
    assert_eq!(world.peek(&range).len(), 2);
}

#[test]
fn peek_returns_the_offsets_of_a_stream() {
    let mut world = World::with(QueueSettings {
        kind: QueueKind::Stream,
        ..logged()
    });
    let bodies: Vec<&str> = core::iter::repeat_n("x", 600).collect();
    world.publish_bodies(&bodies);
    let peeked = world.peeked(&range(Selection::Skip(400), 2)).messages;
    let offsets: Vec<_> = peeked.iter().map(|(_, delivery)| delivery.offset).collect();
    assert_eq!(offsets, [Some(400), Some(401)]);
}

#[test]
fn cursor_visits_each_message_once_and_ids_find_them_again() {
    let stream = QueueSettings {
        kind: QueueKind::Stream,
        ..logged()
    };
    let priorities = |settings| QueueSettings {
        max_priority: 10,
        ..settings
    };
    for settings in [priorities(logged()), priorities(memory()), quorum(), stream] {
        let mut world = World::with(settings);
        let bodies: Vec<String> = (0..1_300).map(|number| format!("{number}")).collect();
        let messages = bodies.iter().zip([0, 0, 0, 9, 5].into_iter().cycle());
        let messages: Vec<_> = messages
            .map(|(body, priority)| (body.as_str(), with_priority(priority)))
            .collect();
        world.publish_with(&messages);

        let mut visited = Vec::new();
        let mut selection = Some(Selection::Skip(0));
        while let Some(next) = selection {
            let page = world.peeked(&range(next, 130));
            assert_eq!(page.ready, 1_300);
            visited.extend(page.messages);
            selection = page.next.map(Selection::After);
        }
        assert_eq!(visited, world.peeked(&ALL).messages);

        visited.reverse();
        let ids = visited.iter().map(|(id, _)| format!("{id}").parse());
        let ids = ids.collect::<Result<_, _>>().expect("IDs can be parsed");
        let found = world.peeked(&range(Selection::Ids(ids), usize::MAX));
        assert_eq!(found.messages, visited);
    }
}

#[test]
fn cursor_does_not_survive_a_restart() {
    let mut world = World::with(logged());
    world.publish_bodies(&["a", "b"]);
    let cursor = world.peeked(&range(Selection::Skip(0), 1)).next;
    let rest = range(Selection::After(cursor.expect("one is left")), 1);
    let mut world = world.restarted();
    world.tick(NOW + 1);
    let peeked = world.shard.peek(QUEUE, &rest, &mut world.log);
    assert_eq!(peeked, Err(PeekError::StaleCursor));
}
