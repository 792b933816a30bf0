use alloc::{format, vec};

use proptest::prelude::*;
use warren_amqp::Value;

use super::super::topic;
use super::*;

#[test]
fn default_exchange_routes_by_queue_name() {
    let mut fixture = Fixture::new();
    fixture.queue("q");
    fixture.queue("r");
    assert_eq!(fixture.route("", "q"), ["q"]);
    assert!(fixture.route("", "no").is_empty());
    assert!(fixture.route("", "").is_empty());
}

#[test]
fn publish_to_missing_or_internal_exchange_is_rejected() {
    let mut fixture = Fixture::new();
    fixture.execute(declare_exchange("inner", "fanout", |declaration| {
        declaration.internal = true
    }));
    fixture.queue("q");
    fixture.bind("inner", "q", "");
    fixture.bind_exchange("amq.fanout", "inner", "");
    let refusal = |name: &str| {
        fixture
            .vhost()
            .route(&envelope(name, ""), &mut || 0, &mut Routes::new())
            .unwrap_err()
    };
    assert_eq!(refusal("no"), RouteError::NoSuchExchange);
    assert_eq!(refusal("inner"), RouteError::Internal);
    let told = |name: &str| Err::<(), _>(refusal(name).into_exception(name, "/"));
    assert_channel_exception(told("no"), 404, "no exchange 'no' in vhost '/'");
    assert_channel_exception(
        told("inner"),
        403,
        "cannot publish to internal exchange 'inner' in vhost '/'",
    );
    assert_eq!(
        fixture.route("amq.fanout", ""),
        ["q"],
        "exchanges may publish to it"
    );
}

#[test]
fn direct_exchange_compares_keys() {
    let mut fixture = Fixture::new();
    for (queue, key) in [("a", "k"), ("b", "k"), ("c", "other"), ("d", "")] {
        fixture.queue(queue);
        fixture.bind("amq.direct", queue, key);
    }
    assert_eq!(fixture.route("amq.direct", "k"), ["a", "b"]);
    assert_eq!(fixture.route("amq.direct", ""), ["d"]);
    assert!(fixture.route("amq.direct", "K").is_empty());
}

#[test]
fn fanout_exchange_ignores_keys() {
    let mut fixture = Fixture::new();
    for queue in ["a", "b"] {
        fixture.queue(queue);
        fixture.bind("amq.fanout", queue, queue);
    }
    assert_eq!(fixture.route("amq.fanout", "whatever"), ["a", "b"]);
}

#[test]
fn topic_keys_match_word_by_word() {
    let check = |pattern: &str, key: &str, matched: bool| {
        let mut fixture = Fixture::new();
        fixture.queue("q");
        fixture.bind("amq.topic", "q", pattern);
        assert_eq!(
            !fixture.route("amq.topic", key).is_empty(),
            matched,
            "{pattern} against {key}"
        );
        assert_eq!(
            naive(pattern, key),
            matched,
            "the model: {pattern} against {key}"
        );
    };
    check("", "", true);
    check("*", "", false);
    check("#", "", true);
    check("#.#", "", true);
    check("", "a", false);
    check("a", "a", true);
    check("a.*", "a.", true);
    check("a.*", "a", false);
    check("a.*", "a.b", true);
    check("a.*", "a.b.c", false);
    check("a.#", "a", true);
    check("a.#", "a.b.c", true);
    check("#.a", "b.a.a", true);
    check("#.a.#", "b.a.b", true);
    check("#.a.#", "b.b", false);
    check("*.#.b", "a.b", true);
    check("*.#.b", "b", false);
    check(".", ".", true);
    check("*.*", ".", true);
    check("a..b", "a..b", true);
    check("a.*.b", "a..b", true);
    check("a*", "ab", false);
    check("a.#", "#.a", false);
    check("*", "*", true);
    check("x", "*", false);
}

/// A recursive matcher that follows the definition of topic patterns.
fn naive(pattern: &str, key: &str) -> bool {
    fn step(pattern: &[&str], key: &[&str]) -> bool {
        match (pattern.split_first(), key.split_first()) {
            (None, None) => true,
            (Some((&"#", rest)), None) => step(rest, key),
            (Some((&"#", rest)), Some((_, tail))) => step(rest, key) || step(pattern, tail),
            (Some((&"*", rest)), Some((_, tail))) => step(rest, tail),
            (Some((word, rest)), Some((head, tail))) => word == head && step(rest, tail),
            _ => false,
        }
    }
    step(
        &topic::words(pattern).collect::<Vec<_>>(),
        &topic::words(key).collect::<Vec<_>>(),
    )
}

fn topic_key(words: &'static [&'static str]) -> impl Strategy<Value = String> {
    prop::collection::vec(prop::sample::select(words), 0..6).prop_map(|words| words.join("."))
}

fn topic_binding(id: u32, pattern: &str) -> Arc<Binding> {
    let target = BindingTarget::Queue(Route {
        shard: ShardId(1),
        queue: QueueId(id),
        logging: Logging::Nothing,
        deduplicates: false,
        is_copy: false,
        stream: false,
    });
    Arc::new(Binding::new(
        target,
        Arc::from("x"),
        Arc::from(pattern),
        Bytes::new(),
        false,
    ))
}

proptest! {
    /// Includes patterns with three and more `#`, which clients cannot bind, and deleted bindings.
    #[test]
    fn topic_tree_equals_the_naive_matcher(
        patterns in prop::collection::vec((topic_key(&["a", "b", "*", "#", "#", ""]), any::<bool>()), 0..12),
        keys in prop::collection::vec(topic_key(&["a", "b", "", "#", "*"]), 1..12),
    ) {
        let numbered = (1..).zip(&patterns);
        let all: Vec<_> = numbered.map(|(id, (pattern, stays))| (topic_binding(id, pattern), *stays)).collect();
        let mut tree = topic::TopicTree::new();
        all.iter().for_each(|(binding, _)| tree.insert(Arc::clone(binding)));
        let full = tree.clone();
        all.iter().filter(|(_, stays)| !stays).for_each(|(binding, _)| tree.remove(binding));
        for key in &keys {
            for (tree, with_gone) in [(&tree, false), (&full, true)] {
                let mut found = Vec::new();
                tree.matches(key, |binding| found.push(Arc::clone(binding)));
                found.sort();
                let expected: Vec<_> = all.iter()
                    .filter(|(binding, stays)| (*stays || with_gone) && naive(&binding.routing_key, key))
                    .map(|(binding, _)| Arc::clone(binding))
                    .collect();
                prop_assert_eq!(&found, &expected, "key {:?}", key);
            }
        }
        all.iter().for_each(|(binding, _)| tree.remove(binding));
        prop_assert!(tree.is_unused(), "removed bindings free their nodes");
    }
}

/// A backtracking matcher would not finish this test.
#[test]
fn wildcards_do_not_cause_exponential_work() {
    let mut tree = topic::TopicTree::new();
    let pattern = vec!["#.a"; 20].join(".");
    for (id, end) in [(1, "b"), (2, "c"), (3, "#")] {
        tree.insert(topic_binding(id, &format!("{pattern}.{end}")));
    }
    let key = format!("{}.b", vec!["a"; 126].join("."));
    let mut found = Vec::new();
    tree.matches(&key, |binding| {
        found.push(binding.routing_key.rsplit('.').next().unwrap_or_default())
    });
    found.sort_unstable();
    assert_eq!(found, ["#", "b"]);
}

#[test]
fn headers_exchange_matches_binding_arguments() {
    let check = |arguments: &Bytes, headers: Option<&Bytes>, matched: bool| {
        let mut fixture = Fixture::new();
        fixture.queue("q");
        fixture.execute(Action::BindQueue(Bind {
            arguments: arguments.clone(),
            ..bind("amq.headers", "q", "ignored")
        }));
        let routed = !fixture.route_with("amq.headers", "k", headers).is_empty();
        assert_eq!(routed, matched, "{arguments:?} against {headers:?}");
    };
    let two =
        |mode: &str| table(|table| _ = table.put("x-match", mode).put("a", 1).put("b", "two"));
    let a = table(|table| _ = table.put("a", 1));
    let both = table(|table| _ = table.put("z", 0).put("b", "two").put("a", 1));
    let neither = table(|table| _ = table.put("a", 2).put("b", true));
    check(&two("all"), Some(&both), true);
    check(&two("all"), Some(&a), false);
    check(&two("all"), None, false);
    check(&two("any"), Some(&a), true);
    check(&two("any"), Some(&neither), false);
    check(&a, Some(&both), true);
    check(&a, Some(&neither), false);

    let none = |mode: &str| table(|table| _ = table.put("x-match", mode));
    check(&Bytes::new(), None, true);
    check(&none("all"), Some(&a), true);
    check(&none("any"), Some(&a), false);

    let x = |mode: &str| table(|table| _ = table.put("x-match", mode).put("x-a", 1));
    let header = table(|table| _ = table.put("x-a", 1));
    check(&x("all"), None, true);
    check(&x("any"), Some(&header), false);
    check(&x("all-with-x"), None, false);
    check(&x("all-with-x"), Some(&header), true);
    check(&x("any-with-x"), Some(&header), true);
    check(&none("any-with-x"), Some(&none("any-with-x")), false);
}

#[test]
fn header_values_are_compared_by_value() {
    let check = |wanted: Value<'_>, value: Value<'_>, matched: bool| {
        let arguments = table(|table| _ = table.put("n", wanted));
        let headers = table(|table| _ = table.put("n", value));
        let mut fixture = Fixture::new();
        fixture.queue("q");
        fixture.execute(Action::BindQueue(Bind {
            arguments,
            ..bind("amq.match", "q", "")
        }));
        let routed = !fixture
            .route_with("amq.match", "", Some(&headers))
            .is_empty();
        assert_eq!(routed, matched, "{wanted:?} against {value:?}");
    };
    check(Value::Void, Value::Bool(false), true);
    check(Value::Bool(false), Value::Void, false);
    check(Value::I8(1), Value::I64(1), true);
    check(Value::I32(1), Value::F64(1.0), false);
    check(Value::F32(1.0), Value::I8(1), false);
    check(Value::F32(1.5), Value::F64(1.5), true);
    check(Value::I32(1), Value::F32(1.5), false);
    check(Value::I32(1), Value::Bool(true), false);
    check(Value::from("1"), Value::I32(1), false);
    check(Value::from("a"), Value::Binary(b"a"), true);
    check(Value::from("a"), Value::from("A"), false);
    check(Value::Timestamp(5), Value::I64(5), true);
    check(
        Value::Decimal {
            scale: 1,
            unscaled: 5,
        },
        Value::Decimal {
            scale: 1,
            unscaled: 5,
        },
        true,
    );
    check(
        Value::Decimal {
            scale: 1,
            unscaled: 5,
        },
        Value::Decimal {
            scale: 2,
            unscaled: 50,
        },
        false,
    );
}

#[test]
fn route_that_depends_on_names_only_is_cacheable() {
    let mut fixture = Fixture::new();
    fixture.queue("q");
    fixture.bind("amq.headers", "q", "");
    fixture.bind_exchange("amq.fanout", "amq.headers", "");
    fixture.bind("amq.direct", "q", "k");
    let mut routes = Routes::new();
    fixture
        .vhost()
        .route(&envelope("amq.direct", "k"), &mut || 0, &mut routes)
        .unwrap();
    assert_eq!((routes.len(), routes.is_cacheable()), (1, true));
    fixture
        .vhost()
        .route(&envelope("amq.fanout", "k"), &mut || 0, &mut routes)
        .unwrap();
    assert_eq!((routes.len(), routes.is_cacheable()), (1, false));
    routes.clear();
    assert!(routes.is_cacheable(), "cleared routes are cacheable");
}

#[test]
fn queue_gets_one_copy_despite_several_routes_and_cycles() {
    let mut fixture = Fixture::new();
    fixture.queue("q");
    fixture.queue("r");
    fixture.exchange("a", "fanout");
    fixture.exchange("b", "direct");
    fixture.bind_exchange("a", "b", "");
    fixture.bind_exchange("b", "a", "k");
    fixture.bind_exchange("b", "b", "k");
    fixture.bind("a", "q", "1");
    fixture.bind("a", "q", "2");
    fixture.bind("b", "q", "k");
    fixture.bind("b", "r", "k");
    assert_eq!(fixture.route("a", "k"), ["q", "r"]);
    assert_eq!(fixture.route("b", "k"), ["q", "r"]);
    assert_eq!(fixture.route("a", "no"), ["q"]);
}

#[test]
fn routes_accumulate_over_calls() {
    let mut fixture = Fixture::new();
    let ids = ["q", "r"].map(|name| fixture.queue(name).id);
    let mut routes = Routes::new();
    for key in ["q", "r", "q"] {
        fixture
            .vhost()
            .route(&envelope("", key), &mut || 0, &mut routes)
            .unwrap();
    }
    assert_eq!(
        routes
            .as_slice()
            .iter()
            .map(|route| route.queue)
            .collect::<Vec<_>>(),
        ids
    );
    assert_eq!(routes.by_shard().count(), 2);
    routes.clear();
    assert!(routes.is_empty());
}

#[test]
fn routes_are_grouped_by_shard() {
    let mut fixture = Fixture::new();
    for index in 0..10 {
        fixture.queue(&format!("q{index}"));
        fixture.bind("amq.fanout", &format!("q{index}"), "");
    }
    let mut routes = Routes::new();
    fixture
        .vhost()
        .route(&envelope("amq.fanout", ""), &mut || 0, &mut routes)
        .unwrap();
    let groups: Vec<_> = routes
        .by_shard()
        .map(|group| (group[0].shard.0, group.len()))
        .collect();
    assert_eq!(groups, [(1, 3), (2, 3), (3, 2), (4, 2)]);
}

fn with_alternate(name: &str, alternate: &str) -> Action {
    let arguments = table(|table| _ = table.put("alternate-exchange", alternate));
    declare_exchange(name, "direct", |declaration| {
        declaration.arguments = arguments
    })
}

#[test]
fn unroutable_messages_go_to_the_alternate_exchange() {
    let mut fixture = Fixture::new();
    for queue in ["q", "rest"] {
        fixture.queue(queue);
    }
    fixture.execute(with_alternate("x", "ae"));
    fixture.bind("x", "q", "k");
    assert!(
        fixture.route("x", "other").is_empty(),
        "a missing alternate exchange routes to no queue"
    );
    fixture.exchange("ae", "fanout");
    fixture.bind("ae", "rest", "");
    assert_eq!(fixture.route("x", "k"), ["q"]);
    assert_eq!(fixture.route("x", "other"), ["rest"]);
}

/// The expected result is that of RabbitMQ 4.3.6.
#[test]
fn default_exchange_as_alternate_routes_no_message() {
    let mut fixture = Fixture::new();
    for queue in ["q", "rest"] {
        fixture.queue(queue);
    }
    fixture.execute(with_alternate("x", ""));
    assert!(fixture.route("x", "q").is_empty());
    fixture.exchange("others", "fanout");
    fixture.bind("others", "rest", "");
    let definition = table(|table| _ = table.put("alternate-exchange", "others"));
    fixture.put_policy("p", |policy| policy.definition = definition);
    assert_eq!(
        fixture.route("x", "q"),
        ["rest"],
        "only the alternate exchange of the policy is used"
    );
    assert_eq!(fixture.route("", "q"), ["q"]);
    assert!(fixture.route("", "other").is_empty());
}

#[test]
fn cyclic_alternate_exchanges_terminate() {
    let mut fixture = Fixture::new();
    fixture.queue("q");
    fixture.execute(with_alternate("a", "b"));
    fixture.execute(with_alternate("b", "a"));
    fixture.bind("b", "q", "k");
    assert_eq!(fixture.route("a", "k"), ["q"]);
    assert!(fixture.route("a", "other").is_empty());
}

#[test]
fn topology_snapshot_is_immutable() {
    let mut fixture = Fixture::new();
    for index in 0..100 {
        fixture.queue(&format!("q{index}"));
        fixture.bind("amq.topic", &format!("q{index}"), &format!("a.{index}.#"));
        fixture.bind("amq.direct", &format!("q{index}"), "k");
    }
    let before = Fixture {
        topology: fixture.topology.clone(),
    };
    let seen = |fixture: &Fixture| {
        (
            fixture.topology.version(),
            fixture.route("amq.direct", "k"),
            fixture.route("amq.topic", "a.7.b"),
            fixture.route("", "q3"),
        )
    };
    let then = seen(&before);
    for index in 0..100 {
        let id = fixture
            .topology
            .queue("/", &format!("q{index}"))
            .unwrap()
            .id;
        fixture
            .topology
            .prepare_removal(id)
            .iter()
            .for_each(|change| fixture.topology.apply(change));
    }
    fixture.queue("new");
    fixture.bind("amq.direct", "new", "k");
    assert_eq!(fixture.route("amq.direct", "k"), ["new"]);
    assert_eq!(seen(&before), then);
    assert!(before.topology.version() < fixture.topology.version());
}

#[test]
fn policy_sets_the_alternate_exchange_without_an_argument() {
    let mut fixture = Fixture::new();
    for queue in ["given", "own"] {
        fixture.queue(queue);
        fixture.exchange(queue, "fanout");
        fixture.bind(queue, queue, "");
    }
    fixture.exchange("x", "direct");
    fixture.execute(with_alternate("y", "own"));
    let definition = table(|table| _ = table.put("alternate-exchange", "given"));
    fixture.put_policy("p", |policy| policy.definition = definition);
    assert_eq!(fixture.route("x", "k"), ["given"]);
    assert_eq!(
        fixture.route("y", "k"),
        ["own"],
        "the argument has precedence"
    );
    assert_eq!(
        fixture.route("amq.topic", "k"),
        ["given"],
        "predeclared exchanges have policies too"
    );
    fixture.queue("q");
    fixture.bind("x", "q", "k");
    assert_eq!(fixture.route("x", "k"), ["q"]);
    let definition = table(|table| _ = table.put("alternate-exchange", "nowhere"));
    fixture.put_policy("p", |policy| policy.definition = definition);
    assert!(fixture.route("x", "other").is_empty());
}

/// Returns the names of the queues for a message with several routing keys, sorted.
fn route_by_keys(fixture: &Fixture, exchange: &str, keys: &[&str]) -> Vec<String> {
    let mut routes = Routes::new();
    let (routing_key, further_keys) = keys.split_first().unwrap();
    let message = Envelope {
        further_keys,
        ..envelope(exchange, routing_key)
    };
    fixture
        .vhost()
        .route(&message, &mut || 0, &mut routes)
        .unwrap();
    let name = |route: &Route| {
        fixture
            .topology
            .queue_by_id(route.queue)
            .unwrap()
            .name
            .to_string()
    };
    let mut names: Vec<String> = routes.as_slice().iter().map(name).collect();
    names.sort();
    names
}

#[test]
fn several_keys_route_to_the_union_of_their_queues() {
    let mut fixture = Fixture::new();
    for queue in ["a", "b", "c"] {
        fixture.queue(queue);
        fixture.bind("amq.fanout", queue, "");
    }
    for (queue, key) in [("a", "x.*"), ("a", "#"), ("b", "*.y"), ("c", "z")] {
        fixture.bind("amq.topic", queue, key);
        fixture.bind("amq.direct", queue, key);
    }
    assert_eq!(route_by_keys(&fixture, "amq.topic", &["n", "m"]), ["a"]);
    assert_eq!(
        route_by_keys(&fixture, "amq.topic", &["x.y", "x.y", "n"]),
        ["a", "b"]
    );
    assert_eq!(
        route_by_keys(&fixture, "amq.topic", &["n", "x.y", "z"]),
        ["a", "b", "c"]
    );
    assert_eq!(
        route_by_keys(&fixture, "amq.direct", &["z", "#", "n", "x.*"]),
        ["a", "c"]
    );
    assert_eq!(
        route_by_keys(&fixture, "amq.fanout", &["n", "m"]),
        ["a", "b", "c"]
    );
    assert_eq!(
        route_by_keys(&fixture, "", &["n", "c", "a", "c"]),
        ["a", "c"]
    );
}

/// As in RabbitMQ 4.3.6, an exchange matches all keys of a message at once.
#[test]
fn alternate_exchange_is_used_if_no_key_routes() {
    let mut fixture = Fixture::new();
    ["a", "other"]
        .iter()
        .for_each(|queue| drop(fixture.queue(queue)));
    fixture.bind("amq.fanout", "other", "");
    let arguments = table(|table| _ = table.put("alternate-exchange", "amq.fanout"));
    fixture.execute(declare_exchange("x", "direct", |declared| {
        declared.arguments = arguments
    }));
    fixture.bind("x", "a", "a");
    assert_eq!(route_by_keys(&fixture, "x", &["a", "n"]), ["a"]);
    assert_eq!(route_by_keys(&fixture, "x", &["n", "a"]), ["a"]);
    assert_eq!(route_by_keys(&fixture, "x", &["n", "m"]), ["other"]);
    fixture.exchange("hub", "direct");
    ["a", "n"]
        .iter()
        .for_each(|key| fixture.bind_exchange("hub", "x", key));
    assert_eq!(route_by_keys(&fixture, "hub", &["n", "a"]), ["a"]);
}

/// As in RabbitMQ 4.3.6, such an exchange selects one queue for any number of keys. RabbitMQ does
/// not document which key it uses.
#[test]
fn selecting_exchange_selects_once_for_all_keys() {
    for kind in ["x-random", "x-consistent-hash", "x-modulus-hash"] {
        let mut fixture = Fixture::new();
        fixture.exchange("x", kind);
        for queue in ["a", "b", "c", "d", "e", "f"] {
            fixture.queue(queue);
            fixture.bind("x", queue, "1");
        }
        let chosen = fixture.route("x", "k");
        assert_eq!(
            route_by_keys(&fixture, "x", &["k", "l", "m", "n", "o", "p", "q"]),
            chosen,
            "{kind}"
        );
        assert_eq!(chosen.len(), 1, "{kind}");
    }
}
