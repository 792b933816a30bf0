//! Dead letters that the next leader sends again, because the log lacks their removal.

use super::dead_letters::dead_lettering;
use super::*;
use crate::limits::CLOCK_LAG_MILLIS;

impl World {
    /// Returns whether each dead letter since the last call is marked as a possible duplicate.
    fn take_duplicate_marks(&mut self) -> Vec<bool> {
        let mark = |(_, event)| match event {
            Event::DeadLetter(dead_letter) => Some(dead_letter.may_be_duplicate),
            _ => None,
        };
        self.events.drain(..).filter_map(mark).collect()
    }

    fn reject_next(&mut self) -> Vec<bool> {
        let (_, _, position) = self.get_one().expect("a message is ready");
        self.settle_position(position, Settlement::Reject);
        self.take_duplicate_marks()
    }
}

#[test]
fn second_rejection_is_marked_and_that_of_a_new_message_is_not() {
    let mut first = World::with(dead_lettering(logged()));
    first.publish_bodies(&["old"]);
    assert_eq!(first.reject_next(), [false]);
    for mut second in first.after_restarts() {
        second.tick(NOW);
        second.publish_bodies(&["new"]);
        assert_eq!(second.reject_next(), [true]);
        assert_eq!(second.reject_next(), [false]);
    }
}

#[test]
fn message_that_was_due_is_marked_and_a_later_one_is_not() {
    const DUE: u64 = 5_000;
    let expiring = [DUE, DUE + 1].map(with_expiration);
    let waiting = [DUE, DUE + 1].map(with_delay);
    for (settings, [due, later]) in [(dead_lettering(logged()), expiring), (delayed(), waiting)] {
        let mut first = World::with(settings);
        first.publish_with(&[("due", due), ("later", later)]);
        first.tick(NOW + DUE);
        assert_eq!(first.take_duplicate_marks(), [false]);
        for mut second in first.after_restarts() {
            second.tick(NOW + DUE - CLOCK_LAG_MILLIS);
            second.tick(NOW + DUE + 1);
            assert_eq!(second.take_duplicate_marks(), [true, false]);
        }
    }
}

#[test]
fn message_beyond_a_length_limit_is_marked_also_if_it_leaves_for_another_reason() {
    for overflow in [Overflow::DropHead, Overflow::RejectPublishDeadLetter] {
        let mut first = World::with(dead_lettering(QueueSettings {
            max_length: Some(0),
            message_ttl: Some(5_000),
            overflow,
            ..logged()
        }));
        first.publish_bodies(&["old"]);
        assert_eq!(first.take_duplicate_marks(), [false]);
        for mut second in first.after_restarts() {
            second.tick(NOW);
            second.tick(NOW + 5_000);
            assert_eq!(second.take_duplicate_marks(), [true], "{overflow:?}");
            second.publish_bodies(&["new"]);
            assert_eq!(second.take_duplicate_marks(), [false], "{overflow:?}");
        }
    }
}

#[test]
fn message_without_an_earlier_reason_to_leave_is_not_marked() {
    let mut first = World::with(dead_lettering(QueueSettings {
        max_length: Some(1),
        overflow: Overflow::RejectPublish,
        ..logged()
    }));
    first.publish_bodies(&["old"]);
    for mut second in first.after_restarts() {
        second.tick(NOW);
        assert_eq!(second.reject_next(), [false]);
    }
}
