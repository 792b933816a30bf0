//! Selection, merging and validation of policies. The expected results are those of RabbitMQ 4.3.6.

use alloc::vec;

use proptest::prelude::*;
use warren_amqp::Value;

use super::*;

type Definition = Vec<(&'static str, Value<'static>)>;

fn number(value: i64) -> Value<'static> {
    Value::I64(value)
}

fn text(value: &'static str) -> Value<'static> {
    Value::LongString(value.as_bytes())
}

fn defined(entries: &[(&'static str, Value<'static>)]) -> Bytes {
    table(|table| {
        entries
            .iter()
            .for_each(|(key, value)| _ = table.put(key, *value))
    })
}

/// Creates an exchange and queues of all types.
fn fixture() -> Fixture {
    let mut fixture = Fixture::new();
    for kind in ["classic", "quorum"] {
        fixture.queue_with(kind, |declaration| {
            declaration.durable = true;
            declaration.arguments = table(|table| _ = table.put("x-queue-type", kind));
        });
    }
    let mut stream = QueueRecord::clone(fixture.topology.queue("/", "quorum").unwrap());
    stream.id = QueueId(100);
    stream.name = Arc::from("stream");
    stream.arguments = table(|table| _ = table.put("x-queue-type", "stream"));
    fixture
        .topology
        .apply(&Change::CreateQueue(Arc::new(stream)));
    fixture
}

fn effective(fixture: &Fixture, queue: &str) -> EffectivePolicy {
    fixture
        .topology
        .policy_of(fixture.topology.queue("/", queue).unwrap())
}

/// Returns true for each of classic queue, quorum queue, stream and exchange that has the policy.
fn objects_with_policy(fixture: &Fixture, policy: &str) -> [bool; 4] {
    let is =
        |effective: EffectivePolicy| effective.policy.is_some_and(|found| *found.name == *policy);
    let [classic, quorum, stream] =
        ["classic", "quorum", "stream"].map(|queue| is(effective(fixture, queue)));
    [
        classic,
        quorum,
        stream,
        is(fixture.vhost().policy_of_exchange("amq.topic")),
    ]
}

#[test]
fn highest_priority_policy_applies_as_a_whole() {
    let mut fixture = fixture();
    fixture.put_policy("low", |policy| {
        policy.definition = defined(&[("max-length", number(7)), ("expires", number(9))])
    });
    fixture.put_policy("high", |policy| {
        policy.definition = defined(&[("max-length", number(5))]);
        policy.priority = 1;
    });
    let found = effective(&fixture, "classic");
    assert_eq!(found.get("max-length"), Some(number(5)));
    assert_eq!(found.get("expires"), None);
    fixture.put_policy("high", |policy| {
        policy.definition = defined(&[("max-length", number(5))]);
        policy.priority = -1;
    });
    assert_eq!(
        effective(&fixture, "classic").get("max-length"),
        Some(number(7))
    );
    fixture.put_policy("a-first-name", |policy| {
        policy.definition = defined(&[("max-length", number(1))])
    });
    assert_eq!(
        effective(&fixture, "classic").get("max-length"),
        Some(number(1))
    );
    let delete = |name: &str| Administration::DeletePolicy {
        operator: false,
        name: name.to_string(),
    };
    ["a-first-name", "low", "high"]
        .iter()
        .for_each(|name| fixture.administer("/", delete(name)));
    assert_eq!(effective(&fixture, "classic"), EffectivePolicy::default());
}

#[test]
fn policy_selects_names_and_object_types() {
    let mut fixture = fixture();
    for (apply_to, expected) in [
        (ApplyTo::All, [true, true, true, true]),
        (ApplyTo::Queues, [true, true, true, false]),
        (ApplyTo::ClassicQueues, [true, false, false, false]),
        (ApplyTo::QuorumQueues, [false, true, false, false]),
        (ApplyTo::Streams, [false, false, true, false]),
        (ApplyTo::Exchanges, [false, false, false, true]),
    ] {
        fixture.put_policy("p", |policy| {
            policy.apply_to = apply_to;
            policy.definition = defined(&[("max-length-bytes", number(5))]);
        });
        assert_eq!(objects_with_policy(&fixture, "p"), expected, "{apply_to:?}");
    }
    fixture.put_policy("p", |policy| {
        policy.pattern = String::from("^(quo|amq)");
        policy.definition = defined(&[("max-length-bytes", number(5))]);
    });
    assert_eq!(
        objects_with_policy(&fixture, "p"),
        [false, true, false, true]
    );
}

#[test]
fn policy_with_an_unsupported_key_skips_the_queue_type() {
    let check = |definition: &[(&'static str, Value<'static>)], expected: [bool; 3]| {
        let mut fixture = fixture();
        fixture.put_policy("p", |policy| policy.definition = defined(definition));
        assert_eq!(
            objects_with_policy(&fixture, "p")[..3],
            expected,
            "{definition:?}"
        );
        assert!(objects_with_policy(&fixture, "p")[3]);
    };
    check(&[("message-ttl", number(5))], [true, true, false]);
    check(&[("max-length", number(5))], [true, true, false]);
    check(&[("max-length-bytes", number(5))], [true, true, true]);
    check(&[("max-in-memory-length", number(5))], [false, true, false]);
    check(&[("delivery-limit", number(5))], [false, true, false]);
    check(
        &[("dead-letter-strategy", text("at-least-once"))],
        [false, true, false],
    );
    check(&[("dead-letter-exchange", text("x"))], [true, true, false]);
    check(&[("alternate-exchange", text("x"))], [true, true, true]);
    check(&[("max-age", text("7D"))], [false, false, true]);
    check(&[("queue-mode", text("lazy"))], [true, false, false]);
    check(&[("initial-cluster-size", number(3))], [false, false, true]);
    check(&[("target-group-size", number(3))], [false, true, false]);
    check(&[("ha-mode", text("all"))], [true, false, false]);
    check(
        &[("federation-upstream-set", text("all"))],
        [true, true, true],
    );
    check(&[("consumer-timeout", number(3))], [true, true, true]);
    check(&[("ordering-key", text("header:a"))], [true, true, false]);
    check(
        &[("max-length", number(5)), ("delivery-limit", number(3))],
        [false, true, false],
    );
}

#[test]
fn operator_policies_are_merged_key_by_key() {
    let merged = |user: Definition, operator: Definition, key: &str| {
        let mut fixture = fixture();
        fixture.put_policy("u", |policy| policy.definition = defined(&user));
        fixture.put_policy("o", |policy| {
            policy.definition = defined(&operator);
            policy.operator = true;
        });
        effective(&fixture, "quorum")
            .get(key)
            .and_then(|value| value.as_integer())
    };
    for (key, user, operator, expected) in [
        ("message-ttl", 5, 9, 5),
        ("message-ttl", 9, 5, 5),
        ("max-length", 9, 5, 5),
        ("max-unacked", 9, 5, 5),
        ("max-unacked", 5, 9, 5),
        ("delivery-limit", 5, 9, 5),
        ("delivery-limit", -1, 5, 5),
        ("delivery-limit", 5, -1, 5),
        ("delivery-limit", -1, -1, -1),
        ("target-group-size", 3, 5, 5),
        ("target-group-size", 5, 3, 5),
        ("delayed-retry-min", 9, 5, 9),
        ("delayed-retry-max", 9, 5, 5),
    ] {
        let found = merged(
            vec![(key, number(user))],
            vec![(key, number(operator))],
            key,
        );
        assert_eq!(found, Some(expected), "{key} {user} {operator}");
    }
    let mut fixture = fixture();
    fixture.put_policy("u", |policy| {
        policy.definition = defined(&[("overflow", text("reject-publish"))])
    });
    fixture.put_policy("o", |policy| {
        policy.definition = defined(&[("overflow", text("drop-head")), ("expires", number(4))]);
        policy.operator = true;
    });
    let found = effective(&fixture, "quorum");
    assert_eq!(
        (found.get("overflow"), found.get("expires")),
        (Some(text("drop-head")), Some(number(4)))
    );
}

#[test]
fn lower_rate_of_policy_and_operator_policy_applies() {
    for (user, operator) in [("2/s", "90/m"), ("90/m", "2/s")] {
        let mut fixture = fixture();
        fixture.put_policy("u", |policy| {
            policy.definition = defined(&[("max-delivery-rate", text(user))]);
        });
        fixture.put_policy("o", |policy| {
            policy.definition = defined(&[("max-delivery-rate", text(operator))]);
            policy.operator = true;
        });
        let found = effective(&fixture, "quorum");
        assert_eq!(found.get("max-delivery-rate"), Some(text("90/m")));
    }
}

#[test]
fn definitions_are_checked() {
    let refused = |operator, definition: &[(&'static str, Value<'static>)], expected: &str| {
        let asked = policy("p", |policy| {
            policy.operator = operator;
            policy.definition = defined(definition);
        });
        Fixture::new().refused(
            Action::Administer(Administration::PutPolicy(asked)),
            406,
            expected,
        );
    };
    refused(false, &[], "no policy provided");
    refused(
        false,
        &[("message-ttl", number(-1))],
        "-1 is not a valid message TTL",
    );
    refused(
        false,
        &[("expires", number(0))],
        "0 is not a valid queue expiry",
    );
    refused(
        false,
        &[("max-length", text("x"))],
        "'x' is not a valid maximum length",
    );
    refused(
        false,
        &[("ordering-key", text("header:"))],
        "'header:' is not a valid ordering key. Must be routing-key or header:NAME",
    );
    refused(
        false,
        &[("fairness-key", text("tenant"))],
        "'tenant' is not a valid fairness key. Must be routing-key or header:NAME",
    );
    refused(
        false,
        &[("max-unacked", number(0))],
        "0 is not a valid maximum of unacknowledged messages. Must be an integer from 1 to 4294967295",
    );
    refused(
        false,
        &[("max-delivery-rate", number(30))],
        "30 is not a valid delivery rate. Must be a count per s, m, h or d, such as 30/m or 100/15m",
    );
    refused(
        false,
        &[("max-unacked-per-key", number(2))],
        "max-unacked-per-key requires fairness-key: add it, or use max-unacked to limit the whole queue",
    );
    refused(
        false,
        &[("max-age", text("5x"))],
        "'5x' is not a valid max age",
    );
    refused(
        false,
        &[("max-age", text("h"))],
        "'h' is not a valid max age",
    );
    refused(
        false,
        &[("overflow", text("none"))],
        "'none' is not a valid overflow value",
    );
    refused(
        false,
        &[("dead-letter-exchange", number(1))],
        "1 is not a valid dead letter exchange name",
    );
    refused(
        false,
        &[("ha-nodes", text("all"))],
        "'ha-nodes' is not a recognised policy setting",
    );
    refused(
        true,
        &[("max-age", text("1h"))],
        "'max-age' is not a recognised operator policy setting",
    );
    let size = "is not a valid filter size. Valid range is 16-255";
    refused(
        false,
        &[("stream-filter-size-bytes", number(15))],
        &alloc::format!("15 {size}"),
    );
    refused(
        false,
        &[("stream-filter-size-bytes", number(256))],
        &alloc::format!("256 {size}"),
    );
    let least = ("delayed-retry-min", number(9));
    let most = ("delayed-retry-max", number(5));
    refused(
        false,
        &[least, most],
        "delayed-retry-max (5) must not be smaller than delayed-retry-min (9)",
    );
    let text_of = "delayed-retry-min is required when delayed-retry-type is all";
    refused(false, &[("delayed-retry-type", text("all"))], text_of);
    refused(
        false,
        &[("delayed-retry-backoff", text("fibonacci"))],
        "'fibonacci' is not a valid delayed retry backoff. Must be linear or exponential",
    );
    refused(
        false,
        &[("delayed-retry-backoff", text("exponential"))],
        "delayed-retry-backoff requires delayed-retry-type: set it to failed, returned or all",
    );
    let mut fixture = fixture();
    for (key, value) in [
        ("stream-filter-size-bytes", number(16)),
        ("max-age", text("12M")),
        ("queue-version", number(2)),
    ] {
        fixture.put_policy("p", |policy| policy.definition = defined(&[(key, value)]));
    }
}

/// A simple model: the first matching policy by priority and name applies.
fn model(policies: &[PolicyDeclaration], operator: bool, queue: &str) -> Option<String> {
    let quorum_only = |policy: &PolicyDeclaration| {
        Table::new(&policy.definition)
            .get("delivery-limit")
            .unwrap()
            .is_some()
    };
    let mut matching: Vec<_> = policies
        .iter()
        .filter(|policy| policy.operator == operator && queue.contains(&policy.pattern))
        .filter(|policy| match policy.apply_to {
            ApplyTo::All | ApplyTo::Queues => true,
            ApplyTo::ClassicQueues => queue.ends_with("classic"),
            ApplyTo::QuorumQueues => queue.ends_with("quorum"),
            ApplyTo::Streams | ApplyTo::Exchanges => false,
        })
        .filter(|policy| !quorum_only(policy) || queue.ends_with("quorum"))
        .collect();
    matching.sort_by(|one, other| {
        other
            .priority
            .cmp(&one.priority)
            .then(one.name.cmp(&other.name))
    });
    matching.first().map(|policy| policy.name.clone())
}

fn any_policy() -> impl Strategy<Value = PolicyDeclaration> {
    let name = prop::sample::select(&["a", "b", "c", "d"][..]);
    let pattern = prop::sample::select(&["", "a", "b", "ab", "-"][..]);
    let key = prop::sample::select(&["max-length", "delivery-limit"][..]);
    let apply_to = prop::sample::select(&ApplyTo::ALL[..]);
    (
        name,
        any::<bool>(),
        pattern,
        apply_to,
        -1..2_i64,
        key,
        0..4_i64,
    )
        .prop_map(
            |(name, operator, pattern, apply_to, priority, key, value)| {
                policy(name, |policy| {
                    policy.operator = operator;
                    policy.pattern = pattern.to_string();
                    policy.apply_to = apply_to;
                    policy.priority = priority;
                    policy.definition = defined(&[(key, number(value))]);
                })
            },
        )
}

proptest! {
    #[test]
    fn policies_match_a_simple_model(steps in prop::collection::vec((any_policy(), 0..4_u8), 0..30)) {
        let mut fixture = Fixture::new();
        let queues = ["a-classic", "ab-classic", "a-quorum", "b-quorum"];
        for queue in queues {
            let kind = queue.rsplit('-').next().unwrap();
            fixture.queue_with(queue, |declaration| {
                declaration.durable = true;
                declaration.arguments = table(|table| _ = table.put("x-queue-type", kind));
            });
        }
        let mut policies: Vec<PolicyDeclaration> = Vec::new();
        for (asked, operation) in steps {
            let operator = asked.operator;
            let name = asked.name.clone();
            policies.retain(|policy| (policy.operator, &policy.name) != (operator, &name));
            if operation == 0 {
                fixture.administer("/", Administration::DeletePolicy { operator, name });
            } else {
                fixture.administer("/", Administration::PutPolicy(asked.clone()));
                policies.push(asked);
            }
            for queue in queues {
                let found = effective(&fixture, queue);
                let name = |policy: &Option<Arc<Policy>>| policy.as_ref().map(|policy| policy.name.to_string());
                prop_assert_eq!(name(&found.policy), model(&policies, false, queue));
                prop_assert_eq!(name(&found.operator), model(&policies, true, queue));
                let value = |operator: bool| {
                    let name = model(&policies, operator, queue)?;
                    let policy = policies.iter().find(|policy| policy.operator == operator && policy.name == name)?;
                    Table::new(&policy.definition).get("max-length").unwrap()?.as_integer()
                };
                let least = value(false).into_iter().chain(value(true)).min();
                prop_assert_eq!(found.get("max-length").and_then(|value| value.as_integer()), least);
            }
        }
    }
}
