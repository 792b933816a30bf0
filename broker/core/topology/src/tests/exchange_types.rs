//! Exchanges that select one binding by hash or at random.

use alloc::collections::BTreeMap;
use alloc::format;

use warren_amqp::BasicProperties;
use warren_amqp::content::encode_header_payload;

use super::*;

const HASH: &str = "x-consistent-hash";

fn hashing(fixture: &mut Fixture, weights: &[(&str, &str)]) {
    fixture.exchange("x", HASH);
    for (queue, weight) in weights {
        fixture.queue(queue);
        fixture.bind("x", queue, weight);
    }
}

/// Returns the queue for each of the keys 0 to `count`.
fn placed(fixture: &Fixture, count: usize) -> Vec<String> {
    let place = |key: usize| {
        let queues = fixture.route("x", &format!("key {key}"));
        assert_eq!(queues.len(), 1, "the exchange selects one queue");
        queues.into_iter().next().unwrap()
    };
    (0..count).map(place).collect()
}

fn counted(places: &[String]) -> BTreeMap<&str, usize> {
    let mut counts = BTreeMap::new();
    places
        .iter()
        .for_each(|queue| *counts.entry(queue.as_str()).or_default() += 1);
    counts
}

#[test]
fn consistent_hash_exchange_distributes_by_weight() {
    let mut fixture = Fixture::new();
    hashing(
        &mut fixture,
        &[("a", "1"), ("b", "1"), ("c", "2"), ("d", "4")],
    );
    let places = placed(&fixture, 16_000);
    for (queue, expected) in [("a", 2_000), ("b", 2_000), ("c", 4_000), ("d", 8_000)] {
        let count = counted(&places)[queue];
        assert!(
            count.abs_diff(expected) < expected / 10,
            "{queue} has {count} of {expected}"
        );
    }
    assert_eq!(
        placed(&fixture, 100),
        places[..100],
        "each key keeps its queue"
    );
}

#[test]
fn new_hash_binding_moves_only_its_own_share() {
    let mut fixture = Fixture::new();
    hashing(&mut fixture, &[("a", "10"), ("b", "10"), ("c", "10")]);
    let before = placed(&fixture, 4_000);
    fixture.queue("new");
    fixture.bind("x", "new", "10");
    let after = placed(&fixture, 4_000);
    let moved = before
        .iter()
        .zip(&after)
        .filter(|(before, after)| before != after);
    assert!(
        moved.clone().all(|(_, after)| after == "new"),
        "keys move only to the new queue"
    );
    assert!(
        (800..1_200).contains(&moved.count()),
        "the new queue takes its share"
    );
    fixture.execute(Action::UnbindQueue(bind("x", "new", "10")));
    assert_eq!(placed(&fixture, 4_000), before);
}

#[test]
fn hash_distribution_survives_a_restart() {
    let mut fixture = Fixture::new();
    fixture.execute(declare_exchange("x", HASH, |declaration| {
        declaration.durable = true
    }));
    for queue in ["c", "a", "b"] {
        fixture.queue_with(queue, |declaration| declaration.durable = true);
        fixture.bind("x", queue, "1");
    }
    let mut again = Fixture::new();
    again.topology.replay(&fixture.topology.snapshot()).unwrap();
    assert_eq!(placed(&again, 200), placed(&fixture, 200));
}

#[test]
fn hash_exchange_without_bindings_routes_to_no_queue() {
    let mut fixture = Fixture::new();
    for kind in [HASH, "x-modulus-hash", "x-random", "x-local-random"] {
        fixture.exchange(kind, kind);
        assert!(fixture.route(kind, "k").is_empty(), "{kind}");
    }
}

#[test]
fn weights_are_integers_from_1_to_10000() {
    let mut fixture = Fixture::new();
    hashing(&mut fixture, &[("q", "1")]);
    for key in ["10000", "01", "+1"] {
        fixture.bind("x", "q", key);
    }
    let refused = |key: &str, text: &str| {
        fixture.refused(Action::BindQueue(bind("x", "q", key)), 406, text);
    };
    for key in ["0", "-1", "-99999999999999999999"] {
        refused(key, "The binding key must be greater than 0");
    }
    for key in ["10001", "99999999999999999999"] {
        refused(key, "The binding key must not exceed 10000");
    }
    refused("", "The binding key must be an integer: <<>>");
    refused("abc", "The binding key must be an integer: <<\"abc\">>");
    refused("1.5", "The binding key must be an integer: <<\"1.5\">>");
    refused(" 1", "The binding key must be an integer: <<\" 1\">>");
    refused("١", "The binding key must be an integer: <<\"١\"/utf8>>");
    assert!(
        fixture
            .prepare_as(ME, Action::UnbindQueue(bind("x", "q", "abc")))
            .is_ok(),
        "a missing binding can be deleted"
    );
}

#[test]
fn hash_exchange_can_use_a_header() {
    let mut fixture = Fixture::new();
    let arguments = table(|table| _ = table.put("hash-header", "id"));
    fixture.execute(declare_exchange("x", HASH, |declaration| {
        declaration.arguments = arguments
    }));
    for queue in ["a", "b", "c", "d"] {
        fixture.queue(queue);
        fixture.bind("x", queue, "1");
    }
    let by = |key: &str, id: Option<i32>| {
        let headers = id.map(|id| table(|table| _ = table.put("id", id)));
        fixture.route_with("x", key, headers.as_ref())
    };
    let queues: BTreeMap<_, ()> = (0..100).map(|id| (by("k", Some(id)), ())).collect();
    assert_eq!(queues.len(), 4, "all queues get messages");
    assert!(
        (0..100).all(|id| by("k", Some(id)) == by("other", Some(id))),
        "the routing key has no effect"
    );
    assert_eq!(
        by("k", None),
        by("other", None),
        "messages without the header go to the same queue"
    );
    let headers = table(|table| _ = table.put("id", 1));
    let mut routes = Routes::new();
    let message = Envelope {
        headers: Some(Table::new(&headers)),
        ..envelope("x", "k")
    };
    fixture
        .vhost()
        .route(&message, &mut || 0, &mut routes)
        .unwrap();
    assert!(!routes.is_cacheable());
}

#[test]
fn hash_exchange_can_use_a_property() {
    let properties = |id: u64| {
        let text = id.to_string();
        let properties = BasicProperties {
            message_id: Some(&text),
            correlation_id: Some(&text),
            timestamp: Some(id),
            ..BasicProperties::default()
        };
        let mut payload = Vec::new();
        encode_header_payload(0, &properties, &mut payload);
        payload
    };
    for property in ["message_id", "correlation_id", "timestamp"] {
        let mut fixture = Fixture::new();
        let arguments = table(|table| _ = table.put("hash-property", property));
        fixture.execute(declare_exchange("x", HASH, |declaration| {
            declaration.arguments = arguments
        }));
        let queues: Vec<_> = ["a", "b", "c", "d"]
            .map(|queue| fixture.queue(queue).id)
            .into();
        ["a", "b", "c", "d"]
            .iter()
            .for_each(|queue| fixture.bind("x", queue, "1"));
        let mut places = Vec::new();
        for id in 0..50 {
            let payload = properties(id);
            let properties = warren_amqp::Header::decode(&payload).unwrap().properties;
            for key in ["k", "other"] {
                let mut routes = Routes::new();
                let message = Envelope {
                    properties,
                    ..envelope("x", key)
                };
                fixture
                    .vhost()
                    .route(&message, &mut || 0, &mut routes)
                    .unwrap();
                assert!(!routes.is_cacheable());
                places.push(routes.as_slice()[0].queue);
            }
        }
        assert!(
            places.chunks(2).all(|pair| pair[0] == pair[1]),
            "{property}: the routing key has no effect"
        );
        assert!(
            queues.iter().all(|queue| places.contains(queue)),
            "{property}: all queues get messages"
        );
    }
}

#[test]
fn hash_arguments_are_checked_at_declaration() {
    let fixture = Fixture::new();
    let refused = |write: fn(&mut TableBuilder<'_>), text: &str| {
        let arguments = table(write);
        fixture.refused(
            declare_exchange("x", HASH, |declaration| declaration.arguments = arguments),
            406,
            text,
        );
    };
    refused(
        |it| _ = it.put("hash-property", "app_id"),
        "Unsupported property: app_id",
    );
    refused(
        |it| _ = it.put("hash-property", ""),
        "Unsupported property: ",
    );
    refused(
        |it| {
            _ = it
                .put("hash-header", "h")
                .put("hash-property", "message_id")
        },
        "hash-header and hash-property are mutually exclusive",
    );
    refused(
        |it| _ = it.put("hash-header", 1),
        "invalid type 'signedint' for arg 'hash-header' in exchange 'x' in vhost '/'",
    );
}

#[test]
fn hash_arguments_are_not_compared() {
    let mut fixture = Fixture::new();
    fixture.exchange("x", HASH);
    let arguments = table(|table| _ = table.put("hash-header", "h"));
    let again = declare_exchange("x", HASH, |declaration| declaration.arguments = arguments);
    assert!(
        fixture.execute(again).changes.is_empty(),
        "RabbitMQ does not compare it"
    );
}

#[test]
fn modulus_hash_exchange_uses_the_routing_key_only() {
    let mut fixture = Fixture::new();
    fixture.exchange("x", "x-modulus-hash");
    for queue in ["a", "b", "c"] {
        fixture.queue(queue);
        fixture.bind("x", queue, "ignored");
    }
    let places = placed(&fixture, 3_000);
    assert!(
        counted(&places)
            .values()
            .all(|count| (900..1_100).contains(count)),
        "{:?}",
        counted(&places)
    );
    assert_eq!(placed(&fixture, 3_000), places);
}

#[test]
fn random_exchange_selects_one_binding() {
    for kind in ["x-random", "x-local-random"] {
        let mut fixture = Fixture::new();
        fixture.exchange("x", kind);
        let queues: Vec<_> = ["a", "b", "c"].map(|queue| fixture.queue(queue).id).into();
        ["a", "b", "c"]
            .iter()
            .for_each(|queue| fixture.bind("x", queue, ""));
        let drawn: Vec<_> = (0..6_u128)
            .map(|number| {
                let mut routes = Routes::new();
                fixture
                    .vhost()
                    .route(&envelope("x", "any"), &mut || number, &mut routes)
                    .unwrap();
                assert_eq!((routes.len(), routes.is_cacheable()), (1, false));
                routes.as_slice()[0].queue
            })
            .collect();
        assert_eq!(
            drawn[..3],
            drawn[3..],
            "the selection repeats after three messages"
        );
        assert!(queues.iter().all(|queue| drawn.contains(queue)));
    }
}

#[test]
fn local_random_exchange_binds_classic_queues_without_key() {
    let mut fixture = Fixture::new();
    fixture.exchange("x", "x-local-random");
    fixture.queue("q");
    fixture.execute(declare_typed("quorum", "quorum", |_| {}));
    fixture.execute(declare_typed("stream", "stream", |_| {}));
    let refused = |action: Action, text: &str| fixture.refused(action, 406, text);
    refused(
        Action::BindQueue(bind("x", "q", "k")),
        "Non empty binding 'k' key not permitted",
    );
    refused(
        Action::BindExchange(bind("x", "amq.fanout", "")),
        "Destination not found",
    );
    for queue_type in ["quorum", "stream"] {
        let text = format!("Queue type rabbit_{queue_type}_queue not valid for this exchange type");
        refused(Action::BindQueue(bind("x", queue_type, "")), &text);
    }
    fixture.bind("x", "q", "");
    assert_eq!(fixture.route("x", "any"), ["q"]);
}

#[test]
fn hash_and_random_exchanges_can_bind_exchanges() {
    let mut fixture = Fixture::new();
    fixture.queue("q");
    fixture.bind("amq.fanout", "q", "");
    for kind in [HASH, "x-modulus-hash", "x-random"] {
        fixture.exchange(kind, kind);
        fixture.bind_exchange(kind, "amq.fanout", "1");
        assert_eq!(fixture.route(kind, "k"), ["q"]);
    }
}
