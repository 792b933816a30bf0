//! Cycles of dead letters, and the size limit of `x-death`.

use alloc::vec::Vec;

use warren_model::QueueId;
use warren_model::limits::DEAD_LETTER_DOUBLINGS;
use warren_queue::{DeadLetterReason, Settlement};
use warren_topology::ExchangeKind;

use super::*;
use crate::limits::{FRAME_MAX, X_DEATH_BYTES};

#[test]
fn cycle_without_a_rejection_ends() {
    let mut node = Node::new();
    node.exchange("all", ExchangeKind::Fanout);
    let one = node.queue("one", &[("x-dead-letter-exchange", "all")]);
    let two = node.queue("two", &[("x-dead-letter-exchange", "all")]);
    let (outgoing, queues) = {
        node.bind("all", one, "");
        node.bind("all", two, "");
        node.route_one(one, DeadLetterReason::Expired, &plain("", "one"))
    };
    assert_eq!(queues, [two], "not back to where it has just expired");
    node.dead_letter(two, 1, DeadLetterReason::Expired, &outgoing);
    let output = node.take_output();
    assert!(
        output.sent.is_empty(),
        "both queues dead-lettered it before"
    );
    assert_eq!(output.settled, [(two, 1, Settlement::Ack)]);
    assert_eq!(node.router.counts.dropped, 1);
    assert_eq!(
        node.route_one(two, DeadLetterReason::Rejected, &outgoing).1,
        [one, two]
    );
}

/// Queues that dead-letter expired messages to each other have a route for each order of the queues.
#[test]
fn copies_of_one_message_are_bounded() {
    let mut node = Node::new();
    node.exchange("all", ExchangeKind::Fanout);
    let names: Vec<_> = (0..14).map(|number| alloc::format!("q{number}")).collect();
    let arguments = [("x-dead-letter-exchange", "all")];
    let queues: Vec<_> = names
        .iter()
        .map(|name| node.queue(name, &arguments))
        .collect();
    for queue in &queues {
        node.bind("all", *queue, "");
    }
    let mut copies = Vec::from([(queues[0], plain("", "q0"))]);
    let mut count = 0;
    while let Some((queue, message)) = copies.pop() {
        count += 1;
        node.dead_letter(queue, count, DeadLetterReason::Expired, &message);
        for sent in node.take_output().sent {
            node.answer(&sent, true);
            let of_message = sent
                .queues
                .iter()
                .map(|queue| (*queue, sent.message.clone()));
            copies.extend(of_message);
        }
        assert!(copies.len() < 1 << DEAD_LETTER_DOUBLINGS);
    }
    assert!(count < 10_000, "{count} dead letters");
}

#[test]
fn dead_letters_without_room_to_grow_wait_in_their_queues() {
    let mut node = Node::new();
    node.exchange("all", ExchangeKind::Fanout);
    let arguments = [("x-dead-letter-exchange", "all")];
    let queues = ["one", "two", "three", "four"].map(|name| node.queue(name, &arguments));
    for queue in queues {
        node.bind("all", queue, "");
    }
    node.has_room = |demand| !demand.is_repeated;
    let (copy, targets) = node.route_one(queues[0], DeadLetterReason::Expired, &plain("", "one"));
    assert_eq!(
        targets,
        queues[1..],
        "the first exchange copies the message"
    );
    node.dead_letter(queues[1], 1, DeadLetterReason::Expired, &copy);
    let output = node.take_output();
    assert!(output.sent.is_empty());
    assert_eq!(output.settled, [(queues[1], 1, Settlement::Requeue)]);
    node.has_room = |_| false;
    node.dead_letter(queues[0], 2, DeadLetterReason::Expired, &plain("", "one"));
    let output = node.take_output();
    assert_eq!(
        output.settled,
        [(queues[0], 2, Settlement::Requeue)],
        "the queue retries later"
    );
    node.has_room = |_| true;
    let (_, targets) = node.route_one(queues[1], DeadLetterReason::Expired, &copy);
    assert_eq!(targets, queues[2..]);
}

#[test]
fn x_death_counts_as_growth_only_when_it_gets_an_entry() {
    let mut node = Node::new();
    let work = node.queue("work", &[("x-dead-letter-exchange", "")]);
    node.has_room = |_| false;
    node.dead_letter(work, 1, DeadLetterReason::Rejected, &plain("", "work"));
    assert_eq!(node.take_output().settled, [(work, 1, Settlement::Requeue)]);
    node.has_room = |demand| (100..1_000).contains(&demand.stored_growth);
    let (again, _) = node.route_one(work, DeadLetterReason::Rejected, &plain("", "work"));
    node.has_room = |demand| demand.stored_growth == 0 && demand.memory_growth == 0;
    let (_, targets) = node.route_one(work, DeadLetterReason::Rejected, &again);
    assert_eq!(targets, [work]);
}

#[test]
fn unroutable_dead_letter_needs_no_room() {
    let mut node = Node::new();
    let work = node.queue("work", &[("x-dead-letter-exchange", "")]);
    node.has_room = |_| false;
    node.dead_letter(work, 2, DeadLetterReason::Rejected, &plain("", "none"));
    assert_eq!(node.take_output().settled, [(work, 2, Settlement::Ack)]);
}

#[test]
fn consumers_reset_the_limit_of_copies() {
    let mut node = Node::new();
    node.exchange("all", ExchangeKind::Fanout);
    let arguments = [("x-dead-letter-exchange", "all")];
    let queues = ["work", "audit"].map(|name| node.queue(name, &arguments));
    for queue in queues {
        node.bind("all", queue, "");
    }
    let mut message = plain("", "work");
    for _ in 0..100 {
        let (next, targets) = node.route_one(queues[0], DeadLetterReason::Rejected, &message);
        assert_eq!(targets, queues);
        message = next;
    }
}

#[test]
fn x_death_is_bounded_and_keeps_the_newest_entry() {
    let mut node = Node::new();
    node.queue("dead", &[]);
    let to_dead = [
        ("x-dead-letter-exchange", ""),
        ("x-dead-letter-routing-key", "dead"),
    ];
    let mut outgoing = plain("", "first");
    let filler = "n".repeat(200);
    for index in 0..400 {
        let queue = node.queue(&alloc::format!("{index}-{filler}"), &to_dead);
        (outgoing, _) = node.route_one(queue, DeadLetterReason::Rejected, &outgoing);
        let size = outgoing.header().len();
        assert!(size < X_DEATH_BYTES + 2_048, "{size} bytes of header");
        assert!(x_death(&outgoing)[0].starts_with(&alloc::format!("{index}-")));
    }
    let entries = x_death(&outgoing).len();
    assert!((150..400).contains(&entries), "{entries}");
    assert!(
        text(headers(&outgoing), "x-first-death-queue").starts_with("0-"),
        "x-first-death stays"
    );
}

#[test]
fn headers_of_a_dead_letter_fit_into_a_frame() {
    let mut node = Node::new();
    node.queue("dead", &[]);
    let to_dead = [
        ("x-dead-letter-exchange", ""),
        ("x-dead-letter-routing-key", "dead"),
    ];
    let trace = "t".repeat(111_072);
    let mut outgoing = with_headers("first", |table| {
        table.put("x-exception-stacktrace", trace.as_str());
    });
    let filler = "n".repeat(200);
    for index in 0..100 {
        let queue = node.queue(&alloc::format!("{index}-{filler}"), &to_dead);
        (outgoing, _) = node.route_one(queue, DeadLetterReason::Rejected, &outgoing);
        let size = outgoing.header().len();
        assert!(size < FRAME_MAX as usize, "{size} bytes of header");
        assert!(x_death(&outgoing)[0].starts_with(&alloc::format!("{index}-")));
    }
}

/// Each queue dead-letters to the next one, and the last one to the first. Their names are too long
/// for one header.
#[test]
fn cycle_longer_than_the_header_ends() {
    const RING: usize = 400;
    let mut node = Node::new();
    let filler = "n".repeat(200);
    let name = |index: usize| alloc::format!("{}-{filler}", index % RING);
    let ring: Vec<QueueId> = (0..RING)
        .map(|index| {
            node.queue(
                &name(index),
                &[
                    ("x-dead-letter-exchange", ""),
                    ("x-dead-letter-routing-key", &name(index + 1)),
                ],
            )
        })
        .collect();
    let mut hops = 0;
    let mut outgoing = plain("", "first");
    let end = loop {
        let queue = ring[hops % RING];
        // A rejection allows the message to pass the same queues again.
        let reason = if hops == 100 {
            DeadLetterReason::Rejected
        } else {
            DeadLetterReason::Expired
        };
        node.dead_letter(queue, hops as u64, reason, &outgoing);
        let mut output = node.take_output();
        let Some(sent) = output.sent.pop() else {
            break output.settled;
        };
        node.answer(&sent, true);
        node.take_output();
        outgoing = sent.message;
        hops += 1;
        assert!(hops < 2 * RING, "the cycle does not end");
    };
    assert_eq!(end, [(ring[hops % RING], hops as u64, Settlement::Ack)]);
    assert!(
        hops > 200,
        "{hops}: the cycle continues until the rejection is removed from the header"
    );
}

/// Two entries with these routing keys exceed the limit of the header.
#[test]
fn cycle_ends_if_the_header_holds_one_entry() {
    let mut node = Node::new();
    node.exchange("all", ExchangeKind::Fanout);
    let [one, two] =
        ["one", "two"].map(|name| node.queue(name, &[("x-dead-letter-exchange", "all")]));
    let many = with_headers("k", |table| {
        table.array("CC", |keys| {
            for index in 0..250 {
                keys.push(alloc::format!("{index}-{}", "k".repeat(180)).as_str());
            }
        });
    });
    node.bind("all", two, "");
    let (outgoing, _) = node.route_one(one, DeadLetterReason::Expired, &many);
    node.unbind("all", two, "");
    node.bind("all", one, "");
    node.dead_letter(two, 1, DeadLetterReason::Expired, &outgoing);
    let output = node.take_output();
    assert!(output.sent.is_empty());
    assert_eq!(output.settled, [(two, 1, Settlement::Ack)]);
}
