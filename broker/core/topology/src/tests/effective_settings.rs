//! Effective settings of declared queues.

use warren_amqp::Value;
use warren_model::queue_settings::{
    Backoff, DeadLettering, Deduplication, KeySource, Limits, Overflow, QueueKind, QueueSettings,
    Rate, RetryDelay, RetryType,
};

use super::*;

fn settings(queue_type: &str, arguments: impl FnOnce(&mut TableBuilder<'_>)) -> QueueSettings {
    let mut fixture = Fixture::new();
    let Outcome::Queue(queue) = fixture
        .execute(declare_typed("q", queue_type, arguments))
        .outcome
    else {
        panic!("no queue");
    };
    fixture.topology.settings(&queue)
}

#[test]
fn classic_queue_without_arguments_has_default_settings() {
    assert_eq!(
        settings("classic", |_| {}),
        QueueSettings {
            logged: true,
            ..QueueSettings::default()
        }
    );
    let mut fixture = Fixture::new();
    let transient = fixture.queue_with("q", |declaration| declaration.auto_delete = true);
    let expected = QueueSettings {
        auto_delete: true,
        ..QueueSettings::default()
    };
    assert_eq!(fixture.topology.settings(&transient), expected);
}

#[test]
fn quorum_queue_has_the_defaults_of_rabbitmq() {
    let expected = QueueSettings {
        logged: true,
        kind: QueueKind::Quorum,
        max_priority: 31,
        delivery_limit: Some(20),
        consumer_timeout: Some(1_800_000),
        ..QueueSettings::default()
    };
    assert_eq!(settings("quorum", |_| {}), expected);
}

#[test]
fn stream_arguments_become_retention_settings() {
    let expected = QueueSettings {
        logged: true,
        kind: QueueKind::Stream,
        max_length_bytes: Some(1_000),
        max_age: Some(2 * 86_400_000),
        ..QueueSettings::default()
    };
    let arguments = |table: &mut TableBuilder<'_>| {
        _ = table
            .put("x-max-length-bytes", 1_000)
            .put("x-max-age", "2D")
    };
    assert_eq!(settings("stream", arguments), expected);
}

#[test]
fn arguments_of_a_classic_queue_become_settings() {
    let arguments = |table: &mut TableBuilder<'_>| {
        table
            .put("x-message-ttl", 1)
            .put("x-expires", 2)
            .put("x-max-length", 3)
            .put("x-max-length-bytes", 4);
        table
            .put("x-overflow", "reject-publish-dlx")
            .put("x-max-priority", 5)
            .put("x-dead-letter-exchange", "dlx");
        table
            .put("x-single-active-consumer", true)
            .put("x-message-deduplication", true);
        table.put("x-cache-size", 6).put("x-cache-ttl", 7);
    };
    let expected = QueueSettings {
        logged: true,
        message_ttl: Some(1),
        expires: Some(2),
        max_length: Some(3),
        max_length_bytes: Some(4),
        overflow: Overflow::RejectPublishDeadLetter,
        max_priority: 5,
        dead_lettering: DeadLettering::AtMostOnce,
        single_active_consumer: true,
        deduplication: Some(Deduplication {
            cache_size: 6,
            cache_millis: Some(7),
        }),
        ..QueueSettings::default()
    };
    assert_eq!(settings("classic", arguments), expected);
    let of = |name: &'static str| {
        settings("classic", |table| _ = table.put("x-overflow", name)).overflow
    };
    assert_eq!(
        (of("drop-head"), of("reject-publish")),
        (Overflow::DropHead, Overflow::RejectPublish)
    );
    let deduplicates = settings("classic", |table| {
        _ = table.put("x-message-deduplication", true)
    })
    .deduplication;
    assert_eq!(
        deduplicates,
        Some(Deduplication {
            cache_size: 128,
            cache_millis: None
        })
    );
    assert_eq!(
        settings("classic", |table| _ = table.put("x-cache-size", 6)).deduplication,
        None
    );
}

#[test]
fn at_least_once_dead_lettering_needs_reject_publish() {
    let with = |overflow: &'static str, strategy: &'static str| {
        let settings = settings("quorum", |table| {
            table
                .put("x-dead-letter-exchange", "dlx")
                .put("x-overflow", overflow);
            table.put("x-dead-letter-strategy", strategy);
        });
        (settings.overflow, settings.dead_lettering)
    };
    assert_eq!(
        with("reject-publish", "at-least-once"),
        (Overflow::RejectPublish, DeadLettering::AtLeastOnce)
    );
    assert_eq!(
        with("reject-publish", "at-most-once"),
        (Overflow::RejectPublish, DeadLettering::AtMostOnce)
    );
    assert_eq!(
        with("drop-head", "at-least-once"),
        (Overflow::DropHead, DeadLettering::AtMostOnce)
    );
    assert_eq!(
        with("reject-publish-dlx", "at-least-once"),
        (Overflow::DropHead, DeadLettering::AtMostOnce)
    );
    let without_exchange = settings("quorum", |table| {
        _ = table.put("x-dead-letter-strategy", "at-most-once")
    });
    assert_eq!(without_exchange.dead_lettering, DeadLettering::None);
}

#[test]
fn negative_delivery_limit_is_unlimited() {
    let limit = |value: Value<'static>| {
        settings("quorum", |table| _ = table.put("x-delivery-limit", value)).delivery_limit
    };
    assert_eq!(limit(Value::I32(0)), Some(0));
    assert_eq!(limit(Value::I32(-1)), None);
    assert_eq!(limit(Value::I64(1 << 40)), Some(u32::MAX));
    assert_eq!(
        limit(Value::from("x")),
        Some(20),
        "other types than integers are ignored"
    );
}

#[test]
fn retry_delay_needs_a_type_and_a_minimum() {
    let delay = |of: &'static str, min: i32, max: i32| {
        let arguments = |table: &mut TableBuilder<'_>| {
            table
                .put("x-delayed-retry-type", of)
                .put("x-delayed-retry-min", min)
                .put("x-delayed-retry-max", max);
        };
        settings("quorum", arguments).retry_delay
    };
    let expected = |retry_type, max_millis| {
        Some(RetryDelay {
            retry_type,
            backoff: Backoff::Linear,
            min_millis: 10,
            max_millis,
        })
    };
    assert_eq!(delay("all", 10, 50), expected(RetryType::All, 50));
    assert_eq!(delay("failed", 10, 50), expected(RetryType::Failed, 50));
    assert_eq!(delay("returned", 10, 50), expected(RetryType::Returned, 50));
    assert_eq!(
        delay("all", 10, 0),
        expected(RetryType::All, 10),
        "the default maximum is the minimum"
    );
    assert_eq!(
        (
            delay("disabled", 10, 50),
            delay("x", 10, 50),
            delay("all", 0, 50)
        ),
        (None, None, None)
    );
    assert_eq!(
        settings("quorum", |table| _ =
            table.put("x-delayed-retry-type", "all"))
        .retry_delay,
        None
    );
}

#[test]
fn consumer_timeout_comes_from_the_declaration() {
    let given = settings("quorum", |table| {
        _ = table.put("x-consumer-timeout", 60_000)
    });
    assert_eq!(given.consumer_timeout, Some(60_000));
}

#[test]
fn consumer_timeout_of_the_node_applies_without_argument_and_policy() {
    for of_node in [Some(1_000), Some(540_000_000), None] {
        let mut fixture = Fixture::new();
        fixture.topology = fixture.topology.with_consumer_timeout(of_node);
        let timeout = |fixture: &Fixture, name: &str| {
            let queue = fixture.topology.queue("/", name).expect("declared");
            fixture.topology.settings(queue).consumer_timeout
        };
        fixture.execute(declare_typed("classic", "classic", |_| {}));
        fixture.execute(declare_typed("plain", "quorum", |_| {}));
        fixture.execute(declare_typed("own", "quorum", |table| {
            table.put("x-consumer-timeout", 60_000);
        }));
        assert_eq!(timeout(&fixture, "classic"), None);
        assert_eq!(timeout(&fixture, "plain"), of_node);
        assert_eq!(timeout(&fixture, "own"), Some(60_000));
        let definition = table(|table| _ = table.put("consumer-timeout", 90_000));
        fixture.put_policy("p", |it| it.definition = definition);
        assert_eq!(timeout(&fixture, "plain"), Some(90_000));
        assert_eq!(timeout(&fixture, "own"), Some(60_000));
    }
}

#[test]
fn dead_letter_target_comes_from_the_declaration() {
    let mut fixture = Fixture::new();
    let arguments = table(|table| {
        _ = table
            .put("x-dead-letter-exchange", "")
            .put("x-dead-letter-routing-key", "k")
    });
    let queue = fixture.queue_with("q", |declaration| declaration.arguments = arguments);
    assert_eq!(
        fixture.topology.dead_letter(&queue),
        Some((Arc::from(""), Some(Arc::from("k"))))
    );
    let arguments = table(|table| _ = table.put("x-dead-letter-exchange", "dlx"));
    let queue = fixture.queue_with("own key", |declaration| declaration.arguments = arguments);
    assert_eq!(
        fixture.topology.dead_letter(&queue),
        Some((Arc::from("dlx"), None))
    );
    let queue = fixture.queue("none");
    assert_eq!(fixture.topology.dead_letter(&queue), None);
}

#[test]
fn routes_contain_the_attributes_that_queues_need() {
    let mut fixture = Fixture::new();
    fixture.execute(declare_typed("stream", "stream", |_| {}));
    fixture.execute(declare_typed("once", "classic", |table| {
        _ = table.put("x-message-deduplication", true)
    }));
    fixture.execute(declare_typed("twice", "classic", |table| {
        _ = table.put("x-message-deduplication", false)
    }));
    let route = |name: &str| {
        let mut routes = Routes::new();
        fixture
            .vhost()
            .route(&envelope("", name), &mut || 0, &mut routes)
            .unwrap();
        (
            routes.as_slice()[0].logging,
            routes.deduplicates(),
            routes.has_stream(),
        )
    };
    assert_eq!(route("stream"), (Logging::Everything, false, true));
    assert_eq!(route("once"), (Logging::Persistent, true, false));
    assert_eq!(route("twice"), (Logging::Persistent, false, false));
}

#[test]
fn node_of_a_cluster_logs_messages_of_every_delivery_mode() {
    let topology = Fixture::new().topology;
    for (mode, logged) in [(None, false), (Some(1), false), (Some(2), true)] {
        assert_eq!(topology.logs_delivery_mode(mode), logged);
    }
    assert!(topology.with_all_messages_logged().logs_delivery_mode(None));
}

/// Returns the settings and the dead-letter target of a queue with arguments and a policy.
fn settings_with_policy(
    queue_type: &str,
    arguments: impl FnOnce(&mut TableBuilder<'_>),
    policy: impl FnOnce(&mut TableBuilder<'_>),
) -> (QueueSettings, Option<DeadLetter>) {
    let mut fixture = Fixture::new();
    let definition = table(policy);
    fixture.put_policy("p", |it| it.definition = definition);
    let Outcome::Queue(queue) = fixture
        .execute(declare_typed("q", queue_type, arguments))
        .outcome
    else {
        panic!("no queue");
    };
    (
        fixture.topology.settings(&queue),
        fixture.topology.dead_letter(&queue),
    )
}

type DeadLetter = (Arc<str>, Option<Arc<str>>);

#[test]
fn smaller_number_of_argument_and_policy_applies() {
    let numbers = |ttl: i32, length: i32| {
        move |table: &mut TableBuilder<'_>| {
            _ = table.put("message-ttl", ttl).put("max-length", length)
        }
    };
    for queue_type in ["classic", "quorum"] {
        let arguments =
            |table: &mut TableBuilder<'_>| _ = table.put("x-message-ttl", 50).put("x-expires", 9);
        let (settings, _) = settings_with_policy(queue_type, arguments, numbers(60, 3));
        assert_eq!(
            (settings.message_ttl, settings.expires, settings.max_length),
            (Some(50), Some(9), Some(3))
        );
        let (settings, _) = settings_with_policy(queue_type, arguments, numbers(40, 3));
        assert_eq!(settings.message_ttl, Some(40));
    }
    let timeout = |table: &mut TableBuilder<'_>| _ = table.put("x-consumer-timeout", 5_000);
    let (settings, _) = settings_with_policy("quorum", timeout, |table| {
        _ = table.put("consumer-timeout", 4_000)
    });
    assert_eq!(settings.consumer_timeout, Some(4_000));
}

#[test]
fn policy_sets_the_ordering_key_unless_the_declaration_has_one() {
    let policy = |table: &mut TableBuilder<'_>| _ = table.put("ordering-key", "header:customer");
    let argument = |table: &mut TableBuilder<'_>| _ = table.put("x-ordering-key", "routing-key");
    for queue_type in ["classic", "quorum"] {
        let (settings, _) = settings_with_policy(queue_type, |_| {}, policy);
        assert_eq!(settings.ordering_key, Some(KeySource::header("customer")));
        let (settings, _) = settings_with_policy(queue_type, argument, policy);
        assert_eq!(settings.ordering_key, Some(KeySource::ROUTING_KEY));
    }
}

#[test]
fn stricter_delivery_limits_of_argument_and_policy_apply() {
    let arguments = |table: &mut TableBuilder<'_>| {
        table
            .put("x-fairness-key", "header:tenant")
            .put("x-max-unacked", 10)
            .put("x-max-delivery-rate", "2/s")
            .put("x-max-unacked-per-key", 3)
            .put("x-max-delivery-rate-per-key", "9/h");
    };
    let policy = |table: &mut TableBuilder<'_>| {
        table
            .put("fairness-key", "routing-key")
            .put("max-unacked", 20)
            .put("max-delivery-rate", "90/m")
            .put("max-unacked-per-key", 2)
            .put("max-delivery-rate-per-key", "1/m");
    };
    let limits = |max_unacked, rate| Limits {
        max_unacked: Some(max_unacked),
        max_rate: Rate::parse(rate),
    };
    for queue_type in ["classic", "quorum"] {
        let (settings, _) = settings_with_policy(queue_type, arguments, policy);
        assert_eq!(settings.fairness_key, Some(KeySource::header("tenant")));
        assert_eq!(settings.limits, limits(10, "90/m"));
        assert_eq!(settings.key_limits, limits(2, "9/h"));

        let (settings, _) = settings_with_policy(queue_type, |_| {}, policy);
        assert_eq!(settings.fairness_key, Some(KeySource::ROUTING_KEY));
        assert_eq!(settings.limits, limits(20, "90/m"));
        assert_eq!(settings.key_limits, limits(2, "1/m"));
    }
}

#[test]
fn delivery_limit_overrides_unlimited() {
    let limit = |argument: i32, policy: i32| {
        let arguments = |table: &mut TableBuilder<'_>| _ = table.put("x-delivery-limit", argument);
        settings_with_policy("quorum", arguments, |table| {
            _ = table.put("delivery-limit", policy)
        })
        .0
        .delivery_limit
    };
    assert_eq!(
        (limit(5, 3), limit(3, 5), limit(-1, 5), limit(5, -1)),
        (Some(3), Some(3), Some(5), Some(5))
    );
    assert_eq!(limit(-1, -1), None);
}

#[test]
fn names_of_arguments_override_policies() {
    let own = |table: &mut TableBuilder<'_>| _ = table.put("x-dead-letter-exchange", "own");
    let policy = |table: &mut TableBuilder<'_>| {
        table
            .put("dead-letter-exchange", "given")
            .put("dead-letter-routing-key", "key");
    };
    let (settings, to) = settings_with_policy("classic", own, policy);
    assert_eq!(to, Some((Arc::from("own"), Some(Arc::from("key")))));
    assert_eq!(settings.dead_lettering, DeadLettering::AtMostOnce);
    assert_eq!(
        settings_with_policy("quorum", |_| {}, policy).1,
        Some((Arc::from("given"), Some(Arc::from("key"))))
    );
}

#[test]
fn overflow_argument_wins_in_classic_and_policy_in_quorum_queues() {
    let overflow = |queue_type| {
        let arguments =
            |table: &mut TableBuilder<'_>| _ = table.put("x-overflow", "reject-publish");
        settings_with_policy(queue_type, arguments, |table| {
            _ = table.put("overflow", "drop-head")
        })
        .0
        .overflow
    };
    assert_eq!(
        (overflow("classic"), overflow("quorum")),
        (Overflow::RejectPublish, Overflow::DropHead)
    );
}

#[test]
fn policy_overrides_the_backoff_of_the_arguments() {
    let own = |table: &mut TableBuilder<'_>| {
        table
            .put("x-delayed-retry-type", "failed")
            .put("x-delayed-retry-min", 10)
            .put("x-delayed-retry-max", 50)
            .put("x-delayed-retry-backoff", "exponential");
    };
    let policy = |table: &mut TableBuilder<'_>| {
        table
            .put("delayed-retry-type", "failed")
            .put("delayed-retry-min", 10)
            .put("delayed-retry-max", 50)
            .put("delayed-retry-backoff", "linear");
    };
    let backoff = |settings: QueueSettings| settings.retry_delay.map(|delay| delay.backoff);
    assert_eq!(backoff(settings("quorum", own)), Some(Backoff::Exponential));
    assert_eq!(
        backoff(settings_with_policy("quorum", own, policy).0),
        Some(Backoff::Linear)
    );
}

#[test]
fn policy_overrides_retry_delay_and_stream_retention() {
    let retry = |kind: &'static str, min: i32| {
        move |table: &mut TableBuilder<'_>| {
            table
                .put("delayed-retry-type", kind)
                .put("delayed-retry-min", min);
        }
    };
    let own = |table: &mut TableBuilder<'_>| {
        table
            .put("x-delayed-retry-type", "all")
            .put("x-delayed-retry-min", 10);
    };
    let delay = settings_with_policy("quorum", own, retry("failed", 20))
        .0
        .retry_delay;
    assert_eq!(
        delay,
        Some(RetryDelay {
            retry_type: RetryType::Failed,
            backoff: Backoff::Linear,
            min_millis: 10,
            max_millis: 10
        })
    );
    assert_eq!(
        settings_with_policy("quorum", own, retry("disabled", 20))
            .0
            .retry_delay,
        None
    );
    let kept = |table: &mut TableBuilder<'_>| {
        _ = table.put("x-max-age", "1D").put("x-max-length-bytes", 10)
    };
    let (settings, _) = settings_with_policy("stream", kept, |table| {
        _ = table.put("max-age", "2D").put("max-length-bytes", 20)
    });
    assert_eq!(
        (settings.max_age, settings.max_length_bytes),
        (Some(2 * 86_400_000), Some(20))
    );
}

#[test]
fn policies_do_not_apply_to_delayed_queues() {
    let mut fixture = Fixture::new();
    let definition = table(|table| _ = table.put("message-ttl", 1));
    fixture.put_policy("p", |it| it.definition = definition);
    let arguments = table(|table| _ = table.put("x-delayed-type", "direct"));
    fixture.execute(declare_exchange("x", "x-delayed-message", |declaration| {
        declaration.arguments = arguments
    }));
    let store = Arc::clone(fixture.topology.queue("/", "amq.delayed.x").unwrap());
    assert_eq!(fixture.topology.settings(&store).message_ttl, None);
}
