use alloc::format;

use warren_amqp::Value;

use super::*;

#[test]
fn default_exchange_cannot_be_bound() {
    let mut fixture = Fixture::new();
    fixture.queue("q");
    fixture.exchange("x", "direct");
    let text = "operation not permitted on the default exchange";
    fixture.refused(Action::BindQueue(bind("", "q", "k")), 403, text);
    fixture.refused(Action::UnbindQueue(bind("", "q", "k")), 403, text);
    fixture.refused(Action::BindExchange(bind("", "x", "k")), 403, text);
    fixture.refused(Action::BindExchange(bind("x", "", "k")), 403, text);
    fixture.refused(Action::UnbindExchange(bind("x", "", "k")), 403, text);
}

#[test]
fn binding_needs_both_ends() {
    let mut fixture = Fixture::new();
    fixture.queue("q");
    fixture.exchange("x", "direct");
    fixture.refused(
        Action::BindQueue(bind("no", "q", "k")),
        404,
        "no exchange 'no' in vhost '/'",
    );
    fixture.refused(
        Action::BindQueue(bind("x", "no", "k")),
        404,
        "no queue 'no' in vhost '/'",
    );
    fixture.refused(
        Action::BindExchange(bind("x", "no", "k")),
        404,
        "no exchange 'no' in vhost '/'",
    );
    fixture.refused(
        Action::BindQueue(bind("no", "no", "k")),
        404,
        "no exchange 'no' in vhost '/'",
    );
}

#[test]
fn unbinding_a_missing_binding_succeeds() {
    let mut fixture = Fixture::new();
    fixture.queue_with("theirs", |declaration| declaration.exclusive = true);
    fixture.exchange("x", "direct");
    for (source, queue) in [("x", "theirs"), ("x", "no"), ("no", "theirs")] {
        let unbind = Action::UnbindQueue(bind(source, queue, "k"));
        assert!(
            fixture
                .execute_as(OTHER, unbind)
                .unwrap()
                .changes
                .is_empty()
        );
    }
}

#[test]
fn exclusive_queue_of_another_connection_cannot_be_bound() {
    let mut fixture = Fixture::new();
    fixture.queue_with("mine", |declaration| declaration.exclusive = true);
    fixture.exchange("x", "direct");
    fixture.bind("x", "mine", "k");
    let text = "cannot obtain exclusive access to locked queue 'mine' in vhost '/'. It could be originally declared \
                on another connection or the exclusive property value does not match that of the original declaration.";
    fixture.refused_as(
        OTHER,
        Action::BindQueue(bind("x", "mine", "other")),
        405,
        text,
    );
    fixture.refused_as(
        OTHER,
        Action::UnbindQueue(bind("x", "mine", "k")),
        405,
        text,
    );
}

#[test]
fn binding_identity_is_ends_key_and_arguments() {
    let mut fixture = Fixture::new();
    fixture.queue("q");
    let with = |key: &str, value: i32| Bind {
        arguments: table(|table| _ = table.put("n", value)),
        ..bind("amq.direct", "q", key)
    };
    assert_eq!(
        fixture
            .execute(Action::BindQueue(with("k", 1)))
            .changes
            .len(),
        1
    );
    assert!(
        fixture
            .execute(Action::BindQueue(with("k", 1)))
            .changes
            .is_empty(),
        "a repeated binding has no effect"
    );
    assert_eq!(
        fixture
            .execute(Action::BindQueue(with("k", 2)))
            .changes
            .len(),
        1
    );
    assert_eq!(
        fixture
            .execute(Action::BindQueue(with("l", 1)))
            .changes
            .len(),
        1
    );
    assert_eq!(fixture.vhost().bindings().count(), 3);
    assert_eq!(
        fixture.route("amq.direct", "k"),
        ["q"],
        "the queue gets one copy"
    );
    fixture.execute(Action::UnbindQueue(with("k", 1)));
    assert_eq!(fixture.route("amq.direct", "k"), ["q"]);
    fixture.execute(Action::UnbindQueue(with("k", 2)));
    assert!(fixture.route("amq.direct", "k").is_empty());
}

#[test]
fn argument_order_does_not_matter() {
    let mut fixture = Fixture::new();
    fixture.queue("q");
    let one = table(|table| _ = table.put("a", 1).put("b", 2));
    let other = table(|table| _ = table.put("b", 2).put("a", 1).put("b", 3));
    let with = |arguments: &Bytes| Bind {
        arguments: arguments.clone(),
        ..bind("amq.headers", "q", "")
    };
    fixture.execute(Action::BindQueue(with(&one)));
    assert!(
        fixture
            .execute(Action::BindQueue(with(&other)))
            .changes
            .is_empty()
    );
    fixture.execute(Action::UnbindQueue(with(&other)));
    assert_eq!(fixture.vhost().bindings().count(), 0);
}

#[test]
fn topic_key_has_at_most_two_hash_wildcards() {
    let mut fixture = Fixture::new();
    fixture.queue("q");
    fixture.bind("amq.topic", "q", "#.a.#");
    fixture.bind("amq.topic", "q", "a#.#b.##.#");
    fixture.refused(
        Action::BindQueue(bind("amq.topic", "q", "#.a.#.b.#")),
        406,
        "Topic binding key '#.a.#.b.#' uses 3 '#' wildcards, at most 2 are allowed",
    );
    fixture.bind("amq.direct", "q", "#.#.#");
}

#[test]
fn x_match_has_four_values() {
    let mut fixture = Fixture::new();
    fixture.queue("q");
    let with = |value: Value<'_>| {
        let arguments = table(|table| _ = table.put("x-match", value));
        Action::BindQueue(Bind {
            arguments,
            ..bind("amq.headers", "q", "")
        })
    };
    fixture.refused(
        with(Value::from("some")),
        406,
        r#"Invalid x-match field value <<"some">>; expected all, any, all-with-x, or any-with-x"#,
    );
    fixture.refused(
        with(Value::Bool(true)),
        406,
        "Invalid x-match field type bool (value true); expected longstr",
    );
    for right in ["all", "any", "all-with-x", "any-with-x"] {
        fixture.execute(with(Value::from(right)));
    }
}

#[test]
fn keys_and_arguments_are_limited() {
    let mut fixture = Fixture::new();
    fixture.queue("q");
    fixture.bind("amq.direct", "q", &"k".repeat(255));
    fixture.refused(
        Action::BindQueue(bind("amq.direct", "q", &"k".repeat(256))),
        406,
        "binding key of 256 bytes is longer than 255",
    );
    let arguments = table(|table| _ = table.put("n", "x".repeat(16_384).as_str()));
    fixture.refused(
        Action::BindQueue(Bind { arguments, ..bind("amq.direct", "q", "") }),
        406,
        "arguments of a binding from exchange 'amq.direct' in vhost '/' are 16391 bytes, more than 16384",
    );
}

#[test]
fn matching_bindings_are_limited() {
    let limits = TopologyLimits {
        matching_bindings: 2,
        ..TopologyLimits::default()
    };
    for exchange in ["amq.fanout", "amq.topic", "amq.headers", "amq.direct"] {
        let mut fixture = Fixture::with_limits(limits);
        (0..3).for_each(|index| _ = fixture.queue(&format!("q{index}")));
        fixture.bind(exchange, "q0", "k");
        fixture.bind(exchange, "q1", "k");
        fixture.bind(exchange, "q1", "k");
        fixture.refused(
            Action::BindQueue(bind(exchange, "q2", "k")),
            406,
            &format!(
                "cannot bind to exchange '{exchange}' in vhost '/': binding limit of 2 is reached"
            ),
        );
        let other_key =
            fixture.prepare_as(ME, Action::BindQueue(bind(exchange, "q2", "another key")));
        assert_eq!(other_key.is_ok(), exchange == "amq.direct");
    }
}

#[test]
fn bindings_are_limited_per_virtual_host() {
    let mut fixture = Fixture::with_limits(TopologyLimits {
        bindings: 2,
        ..TopologyLimits::default()
    });
    fixture.queue("q");
    fixture.bind("amq.direct", "q", "a");
    fixture.bind("amq.topic", "q", "a");
    fixture.refused(
        Action::BindQueue(bind("amq.fanout", "q", "a")),
        406,
        "cannot bind to exchange 'amq.fanout' in vhost '/': binding limit of 2 is reached",
    );
    fixture.execute(Action::UnbindQueue(bind("amq.direct", "q", "a")));
    fixture.bind("amq.fanout", "q", "a");
}

#[test]
fn binding_is_logged_unless_its_queue_is_transient() {
    let mut fixture = Fixture::new();
    fixture.queue("transient");
    fixture.queue_with("durable", |declaration| declaration.durable = true);
    fixture.exchange("x", "direct");
    let logged = |fixture: &mut Fixture, source: &str, queue: &str| {
        let changes = fixture
            .execute(Action::BindQueue(bind(source, queue, "k")))
            .changes;
        changes.iter().all(Change::is_logged)
    };
    assert!(logged(&mut fixture, "amq.direct", "durable"));
    assert!(!logged(&mut fixture, "amq.direct", "transient"));
    assert!(logged(&mut fixture, "x", "durable"));
    let to_exchange = |source, destination| Action::BindExchange(bind(source, destination, "k"));
    assert!(
        fixture
            .execute(to_exchange("amq.direct", "amq.topic"))
            .changes[0]
            .is_logged()
    );
    assert!(fixture.execute(to_exchange("amq.direct", "x")).changes[0].is_logged());
}
