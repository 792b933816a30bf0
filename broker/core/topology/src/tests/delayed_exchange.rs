//! Exchanges of the type `x-delayed-message` and their internal queues.

use warren_amqp::Value;
use warren_model::queue_settings::QueueKind;

use super::*;
use crate::limits;

const DELAYED: &str = "x-delayed-message";

fn declare_delayed(
    name: &str,
    kind: &str,
    adjust: impl FnOnce(&mut ExchangeDeclaration),
) -> Action {
    let arguments = table(|table| _ = table.put("x-delayed-type", kind));
    declare_exchange(name, DELAYED, |declaration| {
        declaration.arguments = arguments;
        adjust(declaration);
    })
}

/// Creates a topology with a delayed direct exchange and a queue that is bound to it.
fn delayed() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.execute(declare_delayed("x", "direct", |_| {}));
    fixture.queue("q");
    fixture.bind("x", "q", "k");
    fixture
}

/// Returns the queues for a message and its delay.
fn sent(fixture: &Fixture, exchange: &str, delay: Value<'_>) -> (Vec<String>, Option<u64>) {
    let headers = table(|table| _ = table.put("x-delay", delay));
    let mut routes = Routes::new();
    let message = Envelope {
        headers: Some(Table::new(&headers)),
        ..envelope(exchange, "k")
    };
    fixture
        .vhost()
        .route(&message, &mut || 0, &mut routes)
        .unwrap();
    assert!(!routes.is_cacheable());
    (
        fixture.route_with(exchange, "k", Some(&headers)),
        routes.delay(),
    )
}

fn names(names: &[&str]) -> Vec<String> {
    names.iter().map(ToString::to_string).collect()
}

#[test]
fn delayed_messages_go_to_the_delayed_queue() {
    let fixture = delayed();
    let store = names(&["amq.delayed.x"]);
    assert_eq!(
        sent(&fixture, "x", Value::I32(5_000)),
        (store.clone(), Some(5_000))
    );
    assert_eq!(
        sent(&fixture, "x", Value::from("5000")),
        (store.clone(), Some(5_000))
    );
    for millis in [Value::F64(5_000.9), Value::F32(5_000.5)] {
        assert_eq!(sent(&fixture, "x", millis), (store.clone(), Some(5_000)));
    }
    assert_eq!(
        sent(&fixture, "x", Value::I64(i64::MAX)),
        (store, Some(limits::EXPIRATION_MILLIS))
    );
    for none in [
        Value::I32(0),
        Value::I32(-5_000),
        Value::F64(0.5),
        Value::F64(f64::NAN),
        Value::from("soon"),
        Value::Bool(true),
        Value::Void,
    ] {
        assert_eq!(sent(&fixture, "x", none), (names(&["q"]), None), "{none:?}");
    }
    assert_eq!(fixture.route("x", "k"), ["q"]);
}

#[test]
fn inner_exchange_type_routes_due_messages() {
    let mut fixture = Fixture::new();
    fixture.execute(declare_delayed("x", "topic", |_| {}));
    fixture.queue("q");
    fixture.bind("x", "q", "a.*");
    assert_eq!(fixture.route("x", "a.b"), ["q"]);
    assert!(fixture.route("x", "b").is_empty());
    fixture.refused(
        Action::BindQueue(bind("x", "q", "#.#.#")),
        406,
        "Topic binding key '#.#.#' uses 3 '#' wildcards, at most 2 are allowed",
    );
}

#[test]
fn messages_are_delayed_without_bindings_and_through_other_exchanges() {
    let mut fixture = Fixture::new();
    fixture.exchange("alternate", "fanout");
    fixture.queue("rest");
    fixture.bind("alternate", "rest", "");
    let arguments = table(|table| {
        _ = table
            .put("x-delayed-type", "direct")
            .put("alternate-exchange", "alternate")
    });
    fixture.execute(declare_exchange("x", DELAYED, |declaration| {
        declaration.arguments = arguments
    }));
    fixture.bind_exchange("amq.fanout", "x", "");
    assert_eq!(
        sent(&fixture, "amq.fanout", Value::I32(1)),
        (names(&["amq.delayed.x"]), Some(1))
    );
    assert_eq!(
        sent(&fixture, "amq.fanout", Value::I32(-1)),
        (names(&["rest"]), None),
        "only unroutable messages use the alternate exchange"
    );
}

#[test]
fn delayed_queue_lives_and_is_logged_like_its_exchange() {
    for durable in [true, false] {
        let mut fixture = Fixture::new();
        let declared = fixture.execute(declare_delayed("x", "direct", |declaration| {
            declaration.durable = durable
        }));
        assert_eq!(declared.changes.len(), 2);
        let store = Arc::clone(fixture.topology.queue("/", "amq.delayed.x").unwrap());
        assert_eq!(
            (store.is_logged(), store.delayed_exchange()),
            (true, Some("x"))
        );
        let settings = fixture.topology.settings(&store);
        assert_eq!(
            (settings.kind, settings.logged, settings.consumer_timeout),
            (QueueKind::Delayed, true, None)
        );
        assert!(
            fixture
                .execute(declare_delayed("x", "direct", |it| it.durable = durable))
                .changes
                .is_empty()
        );
        let mut again = Fixture::new();
        again.topology.replay(&fixture.topology.snapshot()).unwrap();
        assert!(again.topology.queue("/", "amq.delayed.x").is_some());
        assert_eq!(
            again.vhost().exchange("x").map(|record| record.type_name()),
            Some(DELAYED)
        );
        let deleted = fixture.execute(Action::DeleteExchange {
            name: "x".to_string(),
            if_unused: false,
        });
        assert_eq!(deleted.changes.len(), 2);
        assert!(fixture.topology.queue("/", "amq.delayed.x").is_none());
    }
}

#[test]
fn delayed_queue_is_deleted_with_an_auto_delete_exchange() {
    let mut fixture = Fixture::new();
    fixture.execute(declare_delayed("x", "direct", |declaration| {
        declaration.auto_delete = true
    }));
    fixture.queue("q");
    fixture.bind("x", "q", "k");
    fixture.execute(Action::UnbindQueue(bind("x", "q", "k")));
    assert!(fixture.vhost().exchange("x").is_none());
    assert!(fixture.topology.queue("/", "amq.delayed.x").is_none());
}

#[test]
fn clients_cannot_use_the_delayed_queue() {
    let mut fixture = delayed();
    assert!(
        fixture.route("", "amq.delayed.x").is_empty(),
        "clients cannot publish to the internal queue"
    );
    let text =
        "queue 'amq.delayed.x' in vhost '/' is reserved for the delayed messages of exchange 'x'";
    fixture.refused(
        Action::BindQueue(bind("amq.fanout", "amq.delayed.x", "")),
        403,
        text,
    );
    assert_channel_exception(
        fixture
            .topology
            .prepare_delete_queue(&node(), "/", "amq.delayed.x", ME),
        403,
        text,
    );
    for verb in [Verb::Consume, Verb::Get] {
        assert_channel_exception(
            fixture
                .topology
                .accessible_queue(&node(), "/", "amq.delayed.x", ME, verb),
            403,
            text,
        );
    }
    assert!(
        fixture
            .topology
            .accessible_queue(&node(), "/", "amq.delayed.x", ME, Verb::Purge)
            .is_ok()
    );
    let count = declare_queue("amq.delayed.x", |declaration| declaration.passive = true);
    assert!(
        fixture.execute(count).changes.is_empty(),
        "a passive declaration is allowed"
    );
}

#[test]
fn inner_exchange_type_is_checked_and_compared() {
    let mut fixture = Fixture::new();
    fixture.refused(
        declare_exchange("x", DELAYED, |_| {}),
        406,
        "Invalid argument, 'x-delayed-type' must be an existing exchange type",
    );
    fixture.refused(
        declare_delayed("x", DELAYED, |_| {}),
        406,
        "Invalid argument, 'x-delayed-message' can't be used for 'x-delayed-type'",
    );
    fixture.refused(
        declare_delayed("x", "nope", |_| {}),
        406,
        "unknown exchange type 'nope'",
    );
    fixture.execute(declare_delayed("x", "direct", |_| {}));
    fixture.refused(
        declare_delayed("x", "fanout", |_| {}),
        406,
        "inequivalent arg 'x-delayed-type' for exchange 'x' in vhost '/': received 'fanout' but current is 'direct'",
    );
    fixture.refused(
        declare_exchange("x", "direct", |_| {}),
        406,
        "inequivalent arg 'type' for exchange 'x' in vhost '/': received 'direct' but current is 'x-delayed-message'",
    );
}

#[test]
fn name_length_of_a_delayed_exchange_is_reduced() {
    let mut fixture = Fixture::new();
    let longest = limits::NAME_BYTES - "amq.delayed.".len();
    fixture.execute(declare_delayed(&"x".repeat(longest), "direct", |_| {}));
    let text = "the name of a delayed exchange is at most 243 bytes long";
    fixture.refused(
        declare_delayed(&"x".repeat(longest + 1), "direct", |_| {}),
        406,
        text,
    );
}

#[test]
fn delayed_queue_counts_towards_the_queue_limit() {
    let fixture = Fixture::with_limits(TopologyLimits {
        queues: 0,
        ..TopologyLimits::default()
    });
    let text = "cannot declare queue 'amq.delayed.x': queue limit in vhost '/' (0) is reached";
    fixture.refused(declare_delayed("x", "direct", |_| {}), 406, text);
}
