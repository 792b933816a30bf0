//! Headers that record dead-lettering.

use super::*;

#[test]
fn dead_letter_has_x_death_headers() {
    let mut node = Node::new();
    node.exchange("dlx", ExchangeKind::Fanout);
    let work = node.queue("work", &[("x-dead-letter-exchange", "dlx")]);
    let dead = node.queue("dead", &[]);
    node.bind("dlx", dead, "");
    let properties = BasicProperties {
        expiration: Some("60000"),
        priority: Some(3),
        delivery_mode: Some(2),
        message_id: Some("m"),
        ..BasicProperties::default()
    };
    node.dead_letter(
        work,
        7,
        DeadLetterReason::Expired,
        &message("x", "rk", &properties, b"body"),
    );
    let output = node.take_output();
    let [sent] = &output.sent[..] else {
        panic!("{output:?}")
    };
    assert_eq!(
        (
            sent.queues.as_slice(),
            sent.expiration,
            sent.priority,
            sent.logged
        ),
        (&[dead][..], None, Some(3), true)
    );
    let message = &sent.message;
    assert_eq!(
        (message.exchange(), message.routing_key(), message.body()),
        ("dlx", &b"rk"[..], &b"body"[..])
    );
    assert!(message.is_dead_letter());
    let properties = Header::decode(message.header())
        .expect("a header")
        .properties;
    assert_eq!(properties.expiration(), Ok(None));
    assert_eq!(x_death(message), ["work expired 1 x>rk"]);
    let headers = headers(message);
    for when in ["first", "last"] {
        let field = |field: &str| text(headers, &alloc::format!("x-{when}-death-{field}"));
        assert_eq!(
            (field("queue"), field("reason"), field("exchange")),
            ("work", "expired", "x")
        );
    }
    let array = headers
        .get("x-death")
        .expect("readable")
        .and_then(|value| value.as_array())
        .expect("an array");
    let death = array
        .iter()
        .next()
        .expect("one")
        .expect("readable")
        .as_table()
        .expect("a table");
    assert_eq!(death.get("time"), Ok(Some(Value::Timestamp(1_700_000_000))));
    assert_eq!(text(death, "original-expiration"), "60000");
    let fields: Vec<&str> = death
        .iter()
        .map(|entry| entry.expect("readable").0)
        .collect();
    assert_eq!(
        fields,
        [
            "original-expiration",
            "count",
            "reason",
            "queue",
            "time",
            "exchange",
            "routing-keys"
        ]
    );
}

#[test]
fn reasons_have_the_names_of_rabbitmq() {
    let mut node = Node::new();
    let work = node.queue(
        "work",
        &[
            ("x-dead-letter-exchange", ""),
            ("x-dead-letter-routing-key", "dead"),
        ],
    );
    node.queue("dead", &[]);
    for (reason, name) in [
        (DeadLetterReason::Expired, "expired"),
        (DeadLetterReason::Rejected, "rejected"),
        (DeadLetterReason::MaxLength, "maxlen"),
        (DeadLetterReason::DeliveryLimit, "delivery_limit"),
    ] {
        let (outgoing, _) = node.route_one(work, reason, &plain("", "work"));
        assert_eq!(x_death(&outgoing), [alloc::format!("work {name} 1 >work")]);
        assert_eq!(text(headers(&outgoing), "x-first-death-reason"), name);
    }
    let counts = node.router.counts;
    assert_eq!(
        (counts.confirmed, counts.at_least_once, counts.dropped),
        (4, 0, 0)
    );
}

#[test]
fn x_death_counts_by_queue_and_reason_with_the_newest_first() {
    let mut node = Node::new();
    let to = |key| {
        [
            ("x-dead-letter-exchange", ""),
            ("x-dead-letter-routing-key", key),
        ]
    };
    let (work, wait) = (
        node.queue("work", &to("wait")),
        node.queue("wait", &to("work")),
    );
    let mut outgoing = plain("x", "first");
    for round in 1..=3 {
        (outgoing, _) = node.route_one(work, DeadLetterReason::Rejected, &outgoing);
        (outgoing, _) = node.route_one(wait, DeadLetterReason::Expired, &outgoing);
        let waited = alloc::format!("wait expired {round} >wait");
        let worked = alloc::format!("work rejected {round} x>first");
        assert_eq!(x_death(&outgoing), [waited, worked]);
    }
    let headers = headers(&outgoing);
    assert_eq!(
        (
            text(headers, "x-first-death-queue"),
            text(headers, "x-last-death-queue")
        ),
        ("work", "wait")
    );
}

#[test]
fn x_death_of_a_client_is_replaced() {
    let mut node = Node::new();
    node.queue("dead", &[]);
    let work = node.queue(
        "work",
        &[
            ("x-dead-letter-exchange", ""),
            ("x-dead-letter-routing-key", "dead"),
        ],
    );
    let invented = with_headers("k", |table| {
        table.array("x-death", |array| {
            array.table(|death| {
                death
                    .put("count", 7_i64)
                    .put("reason", "expired")
                    .put("queue", "dead");
            });
        });
        table
            .put("x-first-death-queue", "invented")
            .put("x-last-death-reason", "invented")
            .put("kept", "kept");
    });
    let (outgoing, queues) = node.route_one(work, DeadLetterReason::Expired, &invented);
    assert_eq!(queues.len(), 1, "x-death of a client is no cycle");
    assert_eq!(x_death(&outgoing), ["work expired 1 x>k"]);
    let headers = headers(&outgoing);
    assert_eq!(
        (
            text(headers, "x-first-death-queue"),
            text(headers, "x-last-death-reason")
        ),
        ("work", "expired")
    );
    assert_eq!(text(headers, "kept"), "kept");
}

#[test]
fn last_failure_describes_only_the_latest_death() {
    let mut node = Node::new();
    node.exchange("dlx", ExchangeKind::Fanout);
    let work = node.queue("work", &[("x-dead-letter-exchange", "dlx")]);
    let dead = node.queue("dead", &[]);
    node.bind("dlx", dead, "");
    let mut message = plain("x", "rk");
    for (failure, expected) in [
        (Some(Failure::ExitCode(3)), Some("exit code 3")),
        (Some(Failure::HttpStatus(400)), Some("HTTP 400")),
        (None, None),
    ] {
        node.failure = failure;
        message = node.route_one(work, DeadLetterReason::Rejected, &message).0;
        let header = headers(&message).get("x-last-failure");
        assert_eq!(header, Ok(expected.map(Value::from)));
    }
}
