//! Routes of dead letters and delayed messages, and their settlement.

use super::*;

#[test]
fn dead_letter_keeps_its_routing_keys_by_default() {
    let mut node = Node::new();
    node.exchange("dlx", ExchangeKind::Direct);
    let cc = with_headers("rk", |table| {
        table.array("CC", |keys| {
            keys.push("cc1").push("cc2");
        });
    });
    let keeps = node.queue("keeps", &[("x-dead-letter-exchange", "dlx")]);
    let changes = node.queue(
        "changes",
        &[
            ("x-dead-letter-exchange", "dlx"),
            ("x-dead-letter-routing-key", "new"),
        ],
    );
    let [of_rk, of_cc, of_new] = ["rk", "cc2", "new"].map(|key| {
        let queue = node.queue(key, &[]);
        node.bind("dlx", queue, key);
        queue
    });
    let (outgoing, queues) = node.route_one(keeps, DeadLetterReason::Rejected, &cc);
    assert_eq!(
        (queues, outgoing.routing_key()),
        (vec![of_rk, of_cc], &b"rk"[..])
    );
    assert_eq!(x_death(&outgoing), ["keeps rejected 1 x>rk,cc1,cc2"]);
    assert_eq!(
        node.route_one(keeps, DeadLetterReason::Rejected, &outgoing)
            .1,
        [of_rk, of_cc],
        "dead-lettered again"
    );
    let (outgoing, queues) = node.route_one(changes, DeadLetterReason::Rejected, &cc);
    assert_eq!(
        (queues, outgoing.routing_key()),
        (vec![of_new], &b"new"[..])
    );
    let (outgoing, queues) = node.route_one(keeps, DeadLetterReason::Rejected, &outgoing);
    assert_eq!(queues, [of_new], "the header CC remains and is ignored");
    assert_eq!(
        x_death(&outgoing),
        [
            "keeps rejected 1 dlx>new",
            "changes rejected 1 x>rk,cc1,cc2"
        ]
    );
}

#[test]
fn dead_letter_keeps_its_extensions_and_a_long_routing_key() {
    let mut node = Node::new();
    node.exchange("dlx", ExchangeKind::Topic);
    let source = node.queue("source", &[("x-dead-letter-exchange", "dlx")]);
    let target = node.queue("target", &[]);
    node.bind("dlx", target, "k.#.k.#.end");
    let key = "k.".repeat(32_766) + "end";
    let mut encoded = Vec::new();
    let unknown = command::Extension {
        tag: 900,
        value: b"value",
    };
    unknown.encode(&mut encoded);
    let attributes = Attributes {
        extensions: command::Extensions::new(&encoded),
        ..Attributes::default()
    };
    let mut message = message_with(attributes, "x", &key, &BasicProperties::default(), b"body");
    for _ in 0..2 {
        let (outgoing, queues) = node.route_one(source, DeadLetterReason::Rejected, &message);
        assert_eq!(queues, [target]);
        assert_eq!(outgoing.routing_key(), key.as_bytes());
        assert!(outgoing.extensions().list().eq([unknown]));
        assert_eq!(outgoing.body(), b"body");
        assert!(outgoing.header().len() < 1_000, "x-death has a short key");
        message = outgoing;
    }
}

#[test]
fn possible_duplicate_is_flagged_once_and_keeps_the_flag_in_later_queues() {
    let mut node = Node::new();
    node.exchange("next", ExchangeKind::Fanout);
    let delayed = node.queue("amq.delayed.next", &[]);
    let work = node.queue("work", &[("x-dead-letter-exchange", "next")]);
    node.bind("next", work, "");
    let attributes = Attributes {
        extensions: command::Extensions::new(&[99, 0]),
        ..Attributes::default()
    };
    let original = message_with(attributes, "next", "k", &BasicProperties::default(), b"");
    let rejected = DeadLetterReason::Rejected;
    for (source, reason) in [(work, rejected), (delayed, DeadLetterReason::DelayElapsed)] {
        node.may_be_duplicate = true;
        let (first, _) = node.route_one(source, reason, &original);
        let (second, _) = node.route_one(work, rejected, &first);
        node.may_be_duplicate = false;
        let (third, _) = node.route_one(work, rejected, &second);
        for message in [first, second, third] {
            let tags: Vec<u64> = message.extensions().list().map(|it| it.tag).collect();
            assert_eq!(tags, [command::Extension::REDELIVERED, 99], "{reason:?}");
        }
    }
}

#[test]
fn delayed_message_keeps_its_expiration_and_gets_no_x_death() {
    let mut node = Node::new();
    node.exchange("later", ExchangeKind::Direct);
    let store = node.queue("amq.delayed.later", &[]);
    let target = node.queue("target", &[]);
    let other = node.queue("other", &[]);
    node.bind("later", target, "k");
    node.bind("later", other, "bcc");
    let headers_table = TableBuilder::build(|table| {
        table.put("x-delay", 5_000_i32).array("BCC", |keys| {
            keys.push("bcc");
        });
    });
    let properties = BasicProperties {
        headers: Some(Table::new(&headers_table)),
        expiration: Some("60"),
        ..BasicProperties::default()
    };
    node.dead_letter(
        store,
        3,
        DeadLetterReason::DelayElapsed,
        &message("first", "k", &properties, b"body"),
    );
    let output = node.take_output();
    let queues: Vec<_> = output
        .sent
        .iter()
        .flat_map(|sent| sent.queues.clone())
        .collect();
    assert!(
        queues.contains(&target) && queues.contains(&other) && queues.len() == 2,
        "{queues:?}"
    );
    let sent = &output.sent[0];
    assert_eq!((sent.expiration, sent.logged), (Some(60), false));
    assert_eq!(
        (sent.message.exchange(), sent.message.routing_key()),
        ("first", &b"k"[..])
    );
    assert!(!sent.message.is_dead_letter());
    assert_eq!(
        headers(&sent.message).get("x-delay"),
        Ok(Some(Value::I32(-5_000)))
    );
    assert_eq!(headers(&sent.message).get("BCC"), Ok(None));
    assert_eq!(x_death(&sent.message), [""; 0]);
}

#[test]
fn delay_may_be_a_string_of_digits() {
    let mut node = Node::new();
    node.exchange("later", ExchangeKind::Direct);
    let store = node.queue("amq.delayed.later", &[]);
    let target = node.queue("target", &[]);
    node.bind("later", target, "k");
    let headers_table = TableBuilder::build(|table| {
        table.put("x-delay", "5000");
    });
    let properties = BasicProperties {
        headers: Some(Table::new(&headers_table)),
        ..BasicProperties::default()
    };
    node.dead_letter(
        store,
        3,
        DeadLetterReason::DelayElapsed,
        &message("first", "k", &properties, b"body"),
    );
    let output = node.take_output();
    assert_eq!(
        headers(&output.sent[0].message).get("x-delay"),
        Ok(Some(Value::I64(-5_000)))
    );
}

#[test]
fn dead_letter_is_settled_after_the_last_confirm() {
    let mut node = Node::new();
    node.exchange("dlx", ExchangeKind::Fanout);
    let work = node.queue("work", &[("x-dead-letter-exchange", "dlx")]);
    for name in ["a", "b", "c", "d"] {
        let queue = node.queue(name, &[]);
        node.bind("dlx", queue, "");
    }
    node.dead_letter(work, 5, DeadLetterReason::Rejected, &plain("", "work"));
    let output = node.take_output();
    assert!(output.settled.is_empty());
    assert_eq!(
        output.sent.len(),
        usize::from(SHARDS),
        "one publish per shard"
    );
    for (index, sent) in output.sent.iter().enumerate() {
        assert_eq!(node.router.in_flight_count(), 1);
        node.answer(sent, true);
        let settled = node.take_output().settled;
        let is_last = index + 1 == output.sent.len();
        assert_eq!(
            settled,
            if is_last {
                vec![(work, 5, Settlement::Ack)]
            } else {
                vec![]
            }
        );
    }
    assert_eq!(node.router.in_flight_count(), 0);
}

#[test]
fn unroutable_dead_letter_is_dropped_or_returned() {
    let mut node = Node::new();
    node.exchange("dlx", ExchangeKind::Fanout);
    let target = node.queue("target", &[]);
    let once = node.queue("once", &[("x-dead-letter-exchange", "dlx")]);
    let sure = [
        ("x-dead-letter-exchange", "dlx"),
        ("x-dead-letter-strategy", "at-least-once"),
        ("x-queue-type", "quorum"),
        ("x-overflow", "reject-publish"),
    ];
    let sure = node.queue("sure", &sure);
    // The exchange has no bindings yet.
    node.dead_letter(once, 1, DeadLetterReason::Expired, &plain("", "q"));
    node.dead_letter(sure, 2, DeadLetterReason::Expired, &plain("", "q"));
    let mut settled = node.take_output().settled;
    settled.sort_by_key(|(queue, ..)| *queue);
    assert_eq!(
        settled,
        [(once, 1, Settlement::Ack), (sure, 2, Settlement::Return)]
    );
    assert_eq!(node.router.in_flight_count(), 0);
    // A full queue is bound.
    node.bind("dlx", target, "");
    for (queue, settlement) in [(once, Settlement::Ack), (sure, Settlement::Return)] {
        node.dead_letter(queue, 3, DeadLetterReason::Expired, &plain("", "q"));
        let sent = node.take_output().sent;
        node.answer(&sent[0], false);
        assert_eq!(node.take_output().settled, [(queue, 3, settlement)]);
    }
    assert_eq!(
        (node.router.in_flight_count(), node.router.counts.dropped),
        (0, 2)
    );
    assert_eq!(node.router.take_dropped(), [(once, 2)].into());
}

#[test]
fn retry_skips_queues_that_have_the_message() {
    let mut node = Node::new();
    node.exchange("dlx", ExchangeKind::Fanout);
    let sure = [
        ("x-dead-letter-exchange", "dlx"),
        ("x-dead-letter-strategy", "at-least-once"),
        ("x-queue-type", "quorum"),
        ("x-overflow", "reject-publish"),
    ];
    let sure = node.queue("sure", &sure);
    // The first and the fourth queue share a shard.
    let targets = ["a", "b", "c", "d"].map(|name| {
        let queue = node.queue(name, &[]);
        node.bind("dlx", queue, "");
        queue
    });
    let full = targets[0];
    let mut copies = [0; 4];
    for _ in 0..5 {
        node.dead_letter(sure, 1, DeadLetterReason::Expired, &plain("", "q"));
        for sent in node.take_output().sent {
            let refused = sent.queues.contains(&full);
            for queue in sent.queues.iter().filter(|queue| **queue != full) {
                copies[targets
                    .iter()
                    .position(|target| target == queue)
                    .expect("a target")] += 1;
            }
            node.answer(&sent, !refused);
        }
        assert_eq!(node.take_output().settled, [(sure, 1, Settlement::Return)]);
    }
    assert_eq!(
        node.router.counts,
        RouterCounts::default(),
        "a queue has not accepted it"
    );
    assert_eq!(
        copies,
        [0, 1, 1, 2],
        "queues that share a shard with the full one may get a duplicate"
    );
    node.delete_queue(full);
    node.dead_letter(sure, 1, DeadLetterReason::Expired, &plain("", "q"));
    let output = node.take_output();
    assert!(output.sent.is_empty(), "all remaining queues have it");
    assert_eq!(output.settled, [(sure, 1, Settlement::Ack)]);
}

#[test]
fn dead_letters_of_deleted_queues_are_acknowledged() {
    let mut node = Node::new();
    let quiet = node.queue("quiet", &[]);
    node.dead_letter(quiet, 1, DeadLetterReason::Expired, &plain("", "quiet"));
    node.dead_letter(
        QueueId(99),
        2,
        DeadLetterReason::Expired,
        &plain("", "gone"),
    );
    let mut settled = node.take_output().settled;
    settled.sort_by_key(|(queue, ..)| *queue);
    assert_eq!(
        settled,
        [
            (quiet, 1, Settlement::Ack),
            (QueueId(99), 2, Settlement::Ack)
        ]
    );
}

#[test]
fn unknown_confirms_are_ignored() {
    let mut node = Node::new();
    node.event(
        ShardId(1),
        Event::Confirmed {
            channel: 0,
            first: 1,
            len: u64::MAX,
        },
    );
    node.event(
        ShardId(1),
        Event::Refused {
            channel: 0,
            first: 0,
            len: 3,
        },
    );
    node.event(ShardId(1), Event::Purged(1));
    assert!(node.take_output().settled.is_empty());
}
