//! Work of routing and memory of the topology, with their limits.

use alloc::{format, vec};

use proptest::prelude::*;
use warren_amqp::Value;

use super::super::binding::{Binding, BindingTarget};
use super::super::header_index::HeaderIndex;
use super::super::headers::MessageHeaders;
use super::super::topic::TopicTree;
use super::super::vhost::route_to;
use super::*;
use crate::limits::ROUTING_COST;

fn binding(queue: u32, key: &str, arguments: &Bytes) -> Arc<Binding> {
    let record = QueueRecord {
        id: QueueId(queue),
        shard: ShardId(1),
        vhost: Arc::from("/"),
        name: Arc::from("q"),
        durable: false,
        auto_delete: false,
        exclusive_owner: None,
        arguments: Bytes::new(),
    };
    let target = BindingTarget::Queue(route_to(&record));
    let source = Arc::from("x");
    let key = Arc::from(key);
    Arc::new(Binding::new(target, source, key, arguments.clone(), false))
}

fn key(words: &'static [&'static str]) -> impl Strategy<Value = String> {
    prop::collection::vec(prop::sample::select(words), 0..5).prop_map(|words| words.join("."))
}

fn value() -> impl Strategy<Value = Value<'static>> {
    prop::sample::select(vec![
        Value::Void,
        Value::I32(1),
        Value::I64(1),
        Value::F64(1.0),
        Value::F32(-0.0),
        Value::I8(0),
        Value::Timestamp(1),
        Value::LongString(b"1"),
        Value::Binary(b"1"),
        Value::Bool(true),
        Value::Bool(false),
    ])
}

fn arguments(max: usize) -> impl Strategy<Value = Vec<(&'static str, Value<'static>)>> {
    let name = prop::sample::select(vec!["a", "b", "c", "x-d"]);
    prop::collection::vec((name, value()), 0..max)
}

fn encode(entries: &[(&str, Value<'_>)]) -> Bytes {
    table(|table| {
        for (name, value) in entries {
            table.put(name, *value);
        }
    })
}

proptest! {
    #[test]
    fn topic_cost_bounds_the_visited_nodes(
        steps in prop::collection::vec((any::<bool>(), key(&["a", "b", "*", "#", ""])), 1..40),
        keys in prop::collection::vec(key(&["a", "b", "c", ""]), 1..10),
    ) {
        let mut tree = TopicTree::new();
        let mut bindings: Vec<Arc<Binding>> = Vec::new();
        for (number, (removes, pattern)) in steps.into_iter().enumerate() {
            if removes && !bindings.is_empty() {
                let last = bindings.swap_remove(number % bindings.len());
                tree.remove(&last);
            } else {
                let expected = tree.cost_with(&pattern);
                let added = binding(number as u32, &pattern, &Bytes::new());
                tree.insert(Arc::clone(&added));
                bindings.push(added);
                prop_assert!(tree.cost_with("") <= expected);
            }
            let mut rebuilt = TopicTree::new();
            bindings.iter().for_each(|binding| rebuilt.insert(Arc::clone(binding)));
            prop_assert_eq!(tree.cost_with(""), rebuilt.cost_with(""), "after removals too");
            for key in &keys {
                let visited = tree.matches(key, |_| ());
                prop_assert!(visited <= tree.cost_with("") as usize + bindings.len());
            }
        }
    }

    #[test]
    fn header_index_equals_a_comparison_with_all_bindings(
        steps in prop::collection::vec((0..4_u8, 0..5_usize, arguments(3)), 1..40),
        headers in arguments(5),
    ) {
        let modes = [None, Some("any"), Some("all-with-x"), Some("any-with-x"), Some("all")];
        let mut index = HeaderIndex::new();
        let mut bindings: Vec<Arc<Binding>> = Vec::new();
        for (number, (action, mode, mut arguments)) in steps.into_iter().enumerate() {
            if action == 0 && !bindings.is_empty() {
                let last = bindings.swap_remove(number % bindings.len());
                index.remove(&last);
                continue;
            }
            let mode = modes[mode].map(|mode| ("x-match", Value::LongString(mode.as_bytes())));
            arguments.extend(mode);
            let added = binding(number as u32, "", &encode(&arguments));
            index.insert(Arc::clone(&added));
            bindings.push(added);
        }
        let headers = encode(&headers);
        let headers = MessageHeaders::new(Table::new(&headers));
        let mut found = Vec::new();
        index.matches(&headers, ROUTING_COST, |binding| found.push(Arc::clone(binding)));
        let mut expected: Vec<_> = bindings
            .iter()
            .filter(|binding| headers.match_binding(binding.mode, Table::new(&binding.arguments)))
            .cloned()
            .collect();
        expected.sort();
        found.sort();
        found.dedup();
        prop_assert_eq!(found, expected);
        prop_assert_eq!(index.iter().count(), bindings.len());
    }
}

#[test]
fn headers_exchange_compares_only_bindings_with_a_common_argument() {
    let mut index = HeaderIndex::new();
    for customer in 0..10_000_i64 {
        let arguments = encode(&[
            ("type", Value::LongString(b"invoice")),
            ("customer", Value::I64(customer)),
        ]);
        index.insert(binding(customer as u32, "", &arguments));
    }
    let headers = encode(&[
        ("customer", Value::I32(7)),
        ("type", Value::LongString(b"invoice")),
    ]);
    let mut found = 0;
    let headers = MessageHeaders::new(Table::new(&headers));
    let compared = index.matches(&headers, ROUTING_COST, |_| found += 1);
    assert_eq!(found, 1);
    assert!(compared <= 2, "{compared} bindings were compared");
}

#[test]
fn long_arguments_count_towards_the_cost_of_a_message() {
    let names: Vec<String> = (0..1_000).map(|number| format!("{number}")).collect();
    for mode in ["all", "any"] {
        let mut index = HeaderIndex::new();
        let mut entries: Vec<_> = names.iter().map(|name| (&**name, Value::Void)).collect();
        let headers = encode(&entries);
        entries.push(("x-match", Value::LongString(mode.as_bytes())));
        let arguments = encode(&entries);
        let bindings = (0..5_000).map(|queue| binding(queue, "", &arguments));
        bindings.for_each(|binding| index.insert(binding));
        let mut found = 0;
        let headers = MessageHeaders::new(Table::new(&headers));
        let cost = index.matches(&headers, ROUTING_COST, |_| found += 1);
        assert!(cost > ROUTING_COST && found < 4_000, "{mode}: {found}");
        let all: Vec<_> = index.iter().map(Arc::clone).collect();
        all.iter().for_each(|binding| index.remove(binding));
        assert_eq!(index.matches(&headers, ROUTING_COST, |_| found += 1), 0);
    }
}

#[test]
fn long_headers_count_towards_the_cost_of_a_message() {
    let mut fixture = Fixture::new();
    for number in 0..1_000 {
        let name = format!("x{number}");
        fixture.exchange(&name, "headers");
        fixture.bind_exchange("amq.fanout", &name, "");
    }
    let route = |length: usize| {
        let headers = encode(&[("long", Value::LongString(&b"x".repeat(length)))]);
        let mut message = envelope("amq.fanout", "");
        message.headers = Some(Table::new(&headers));
        fixture
            .vhost()
            .route(&message, &mut || 0, &mut Routes::new())
    };
    assert_eq!(route(1_000), Ok(()));
    assert_eq!(route(100_000), Err(RouteError::TooExpensive));
}

/// Keys of `a` and `*` between two `#` match at every word of the routing key `a.a.a…`.
#[test]
fn topic_binding_that_makes_routing_slow_is_rejected() {
    let mut fixture = Fixture::new();
    fixture.queue("q");
    let mut rejected = 0;
    for number in 0..2_000_u32 {
        let words = (0..60).map(|bit| {
            if number >> (bit % 11) & 1 == 1 {
                "a"
            } else {
                "*"
            }
        });
        let words = words.collect::<Vec<_>>().join(".");
        match fixture.execute_as(
            ME,
            Action::BindQueue(bind("amq.topic", "q", &format!("#.{words}.#"))),
        ) {
            Ok(_) => {}
            Err(exception) => {
                let Exception::Channel { text, .. } = exception else {
                    panic!("{exception:?}")
                };
                assert!(
                    text.contains("would make routing in exchange 'amq.topic'"),
                    "{text}"
                );
                rejected += 1;
            }
        }
    }
    assert!(rejected > 1_000, "{rejected}");
    let key = ["a"; 127].join(".");
    let mut routes = Routes::new();
    let message = envelope("amq.topic", &key);
    fixture
        .vhost()
        .route(&message, &mut || 0, &mut routes)
        .unwrap();
    assert!(routes.cost() <= ROUTING_COST);
}

#[test]
fn binding_with_one_multi_word_wildcard_is_compared_once() {
    let mut fixture = Fixture::new();
    fixture.queue("q");
    for number in 0..2_000_u32 {
        let words = (0..120).map(|bit| {
            if number >> (bit % 11) & 1 == 1 {
                "a"
            } else {
                "*"
            }
        });
        let words = words.collect::<Vec<_>>().join(".");
        fixture.bind("amq.topic", "q", &format!("#.{words}"));
    }
    let key = ["a"; 127].join(".");
    let mut routes = Routes::new();
    let message = envelope("amq.topic", &key);
    fixture
        .vhost()
        .route(&message, &mut || 0, &mut routes)
        .unwrap();
    assert_eq!(routes.len(), 1);
    assert!(routes.cost() < 10_000, "{} comparisons", routes.cost());
}

#[test]
fn subscribers_with_common_wildcards_are_accepted() {
    let mut fixture = Fixture::new();
    fixture.queue("q");
    for number in 0..8_000 {
        for pattern in ["#.device", "site.*.device", "*.#.device", "device"] {
            fixture.bind("amq.topic", "q", &format!("{pattern}{number}"));
        }
        fixture.bind("amq.topic", "q", &format!("device{number}.#"));
    }
}

#[test]
fn message_that_compares_too_many_bindings_is_rejected() {
    let mut fixture = Fixture::new();
    fixture.queue("q");
    for number in 0..=ROUTING_COST / 40_000 {
        let name = format!("x{number}");
        fixture.exchange(&name, "fanout");
        fixture.bind_exchange("amq.fanout", &name, "");
        for key in 0..40_000 {
            fixture.bind(&name, "q", &key.to_string());
        }
    }
    let mut routes = Routes::new();
    let message = envelope("amq.fanout", "");
    let result = fixture.vhost().route(&message, &mut || 0, &mut routes);
    assert_eq!(result, Err(RouteError::TooExpensive));
    routes.clear();
    fixture
        .vhost()
        .route_internal(&message, &mut || 0, &mut routes);
    assert_eq!(routes.len(), 1, "accepted messages are not lost");
}

#[test]
fn deleted_objects_return_their_memory() {
    let mut fixture = Fixture::new();
    let empty = fixture.topology.memory_bytes();
    fixture.put_vhost("other");
    fixture.exchange("x", "topic");
    for name in ["one", "two"] {
        fixture.queue(name);
        fixture.bind("x", name, "a.*.#");
        fixture.bind("amq.headers", name, "");
    }
    assert!(fixture.topology.memory_bytes() > empty + 4_000);
    let one = fixture.vhost().queue("one").unwrap().id;
    for change in fixture.topology.prepare_removal(one) {
        fixture.topology.apply(&change);
    }
    fixture.execute(Action::DeleteExchange {
        name: "x".into(),
        if_unused: false,
    });
    let two = fixture.vhost().queue("two").unwrap().id;
    for change in fixture.topology.prepare_removal(two) {
        fixture.topology.apply(&change);
    }
    fixture.administer("other", Administration::DeleteVhost { if_empty: false });
    assert_eq!(fixture.topology.memory_bytes(), empty);
}

#[test]
fn virtual_host_leaves_topology_memory_for_others() {
    let mut fixture = Fixture::with_limits(TopologyLimits {
        memory_bytes: 200_000,
        ..TopologyLimits::default()
    });
    fixture.put_vhost("other");
    let declare = |number: usize| declare_queue(&number.to_string(), |_| {});
    let mut count = 0;
    while fixture.prepare_in(&node(), "/", declare(count)).is_ok() {
        fixture.execute(declare(count));
        count += 1;
    }
    assert!(fixture.topology.memory_bytes() > 140_000);
    (0..20).for_each(|number| drop(fixture.execute_in("other", declare(number))));
}

#[test]
fn virtual_host_gets_its_part_of_the_topology_memory_after_all_others() {
    const LIMIT: u64 = 2 << 20;
    let mut fixture = Fixture::with_limits(TopologyLimits {
        memory_bytes: LIMIT,
        ..TopologyLimits::default()
    });
    let others = ["a", "b", "c"];
    for vhost in others {
        fixture.put_vhost(vhost);
    }
    for vhost in others.into_iter().chain(["/"]) {
        for number in 0_u32.. {
            let declare = || declare_queue(&number.to_string(), |_| {});
            if fixture.prepare_in(&node(), vhost, declare()).is_err() {
                break;
            }
            fixture.execute_in(vhost, declare());
        }
    }
    let part = LIMIT / 16 / 4;
    assert!(fixture.vhost().memory_bytes() > part * 9 / 10);
}

#[test]
fn deduplication_keys_count_towards_the_topology_memory() {
    let mut fixture = Fixture::with_limits(TopologyLimits {
        memory_bytes: 1 << 20,
        ..TopologyLimits::default()
    });
    let declare = |name: &str, size: i32| {
        declare_queue(name, |declaration| {
            declaration.arguments = table(|table| {
                table
                    .put("x-message-deduplication", true)
                    .put("x-cache-size", size);
            });
        })
    };
    assert!(
        fixture
            .prepare_in(&node(), "/", declare("large", 1_000_000))
            .is_err()
    );
    fixture.execute(declare("small", 1_000));
    assert!(fixture.topology.memory_bytes() > 100_000);
}

#[test]
fn topology_memory_is_limited() {
    let mut fixture = Fixture::with_limits(TopologyLimits {
        memory_bytes: 30_000,
        ..TopologyLimits::default()
    });
    let large = table(|table| _ = table.put("note", "n".repeat(10_000).as_str()));
    let declare = declare_queue("large", |declaration| declaration.arguments = large.clone());
    fixture.queue("small");
    fixture.execute(declare);
    let used = fixture.topology.memory_bytes();
    let reason = format!(
        "exchanges, queues and bindings use {used} of 30000 bytes of memory; delete unused ones or give the broker \
         more memory"
    );
    let another = declare_queue("another", |declaration| {
        declaration.arguments = large.clone()
    });
    fixture.refused(
        another,
        406,
        &format!("cannot declare queue 'another' in vhost '/': {reason}"),
    );
    let exchange = declare_exchange("x", "fanout", |declaration| {
        declaration.arguments = large.clone()
    });
    fixture.refused(
        exchange,
        406,
        &format!("cannot declare exchange 'x' in vhost '/': {reason}"),
    );
    let binding = Bind {
        arguments: large,
        ..bind("amq.fanout", "small", "")
    };
    let text = format!("cannot declare a binding to exchange 'amq.fanout' in vhost '/': {reason}");
    fixture.refused(Action::BindQueue(binding), 406, &text);
    fixture.queue("small");
}
