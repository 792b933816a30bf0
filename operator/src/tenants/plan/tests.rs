use std::sync::Arc;

use serde_json::{Value, json};

use super::*;
use crate::tenants::cache::{shrink_access, shrink_queue};
use warren_crds::ForeignExchange;
use warren_crds::names::MessageQueueKey;

fn tenant() -> Tenant {
    Tenant {
        queue: MessageQueueKey::new("platform", "shared"),
        namespace: "shop".into(),
    }
}

/// An object whose UID is its name, created in this second.
fn object<K: serde::de::DeserializeOwned>(name: &str, second: u8, mut spec: Value) -> Arc<K> {
    spec["messageQueue"] = json!({"name": "shared", "namespace": "platform"});
    let created = format!("2026-01-01T00:00:{second:02}Z");
    let metadata = json!({"name": name, "uid": name, "creationTimestamp": created});
    Arc::new(serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap())
}

fn offer(exchange: &str, is_declared: bool) -> (ForeignExchange, crate::tenants::Offer) {
    let source = ForeignExchange {
        namespace: "billing".into(),
        exchange: exchange.into(),
    };
    let type_ = "topic".into();
    (source, crate::tenants::Offer { type_, is_declared })
}

fn plan_of(queues: Vec<Arc<NamespaceQueue>>, accesses: Vec<Arc<QueueAccess>>) -> TenantPlan {
    let input = TenantInput {
        queues,
        accesses,
        opened: [offer("open", true), offer("refused", false)].into(),
        ..TenantInput::default()
    };
    let broker = BrokerSettings {
        own_users: ["system:serviceaccount:shop:admin".to_owned()].into(),
        ..BrokerSettings::default()
    };
    TenantPlan::new(&tenant(), &broker, &input)
}

fn reason(plan: &TenantPlan, name: &str) -> Reason {
    plan.verdicts(&SyncReport::default())[name].reason
}

#[test]
fn selector_admits_namespaces_except_those_with_a_declared_virtual_host() {
    let labels = BTreeMap::from([("messaging".to_owned(), "yes".to_owned())]);
    let unknown = json!({"matchExpressions": [{"key": "a", "operator": "Near"}]});
    let not_allowed = Some(Reason::NotAllowed);
    for (selector, vhost, expected) in [
        (json!({}), "other", None),
        (json!({"matchLabels": labels}), "other", None),
        (
            json!({"matchLabels": {"messaging": "no"}}),
            "other",
            not_allowed,
        ),
        (unknown, "other", not_allowed),
        (Value::Null, "other", not_allowed),
        (json!({}), "shop", Some(Reason::VirtualHostTaken)),
    ] {
        let broker = BrokerSettings {
            allowed_namespaces: serde_json::from_value(selector.clone()).unwrap(),
            own_vhosts: [vhost.to_owned()].into(),
            ..BrokerSettings::default()
        };
        let refusal = admit(&tenant(), &broker, &labels).err();
        assert_eq!(refusal.map(|it| it.reason), expected, "{selector}");
    }
}

#[test]
fn oldest_object_owns_a_queue_and_its_deletion_policy() {
    let newer = object("a", 2, json!({"name": "q", "deletionPolicy": "Delete"}));
    let plan = plan_of(vec![newer, object("b", 1, json!({"name": "q"}))], vec![]);
    assert_eq!(
        [reason(&plan, "a"), reason(&plan, "b")],
        [Reason::NameConflict, Reason::Declared]
    );
    assert_eq!(plan.desired.state.topology.queues.len(), 1);
    assert!(plan.desired.disposable.is_empty());
}

#[test]
fn only_the_owner_of_a_queue_pauses_it() {
    let queues = vec![
        object("a", 1, json!({"paused": true})),
        object("b", 1, json!({})),
        object("c", 2, json!({"name": "b", "paused": true})),
    ];
    let paused = plan_of(queues, vec![]).desired.paused;
    assert_eq!(paused, ["a".to_owned()].into());
}

#[test]
fn another_queue_can_own_the_dead_letters() {
    let source = object(
        "q",
        1,
        json!({"deadLetters": {}, "deletionPolicy": "Delete"}),
    );
    let letters = object(
        "q.dead-letters",
        2,
        json!({"arguments": {"x-single-active-consumer": "true"}}),
    );
    let plan = plan_of(vec![source, letters], vec![]);
    let queues = &plan.desired.state.topology.queues;
    assert_eq!(queues.len(), 2);
    assert_eq!(queues[0].settings.arguments["x-queue-type"], "quorum");
    assert_eq!(
        queues[1].settings.arguments["x-single-active-consumer"],
        true
    );
    assert_eq!(
        plan.desired.disposable,
        [MessageStore::Queue("q".into())].into()
    );
}

#[test]
fn queues_share_equal_exchanges_and_report_others() {
    let with_type = |type_| json!({"exchanges": [{"name": "x", "type": type_}]});
    let queues = vec![
        object(
            "bound",
            1,
            json!({"bindings": [{"exchange": "x"}, {"exchange": "amq.topic"}]}),
        ),
        object("first", 2, with_type("topic")),
        object("same", 3, with_type("topic")),
        object("other", 4, with_type("fanout")),
        object("lost", 5, json!({"bindings": [{"exchange": "y"}]})),
    ];
    let plan = plan_of(queues, vec![]);
    for name in ["bound", "first", "same"] {
        assert_eq!(reason(&plan, name), Reason::Declared, "{name}");
    }
    assert_eq!(reason(&plan, "other"), Reason::ExchangeConflict);
    assert_eq!(reason(&plan, "lost"), Reason::ExchangeMissing);
    assert_eq!(plan.desired.state.topology.exchanges.len(), 1);
}

#[test]
fn sender_is_ready_only_with_its_receiver_and_can_only_publish_there() {
    for (exchange, expected) in [
        ("open", Reason::Declared),
        ("refused", Reason::ExchangeNotShared),
    ] {
        let target = json!({"namespace": "billing", "exchange": exchange});
        let spec = json!({"serviceAccount": "w", "declare": ["*"], "publishTo": [target]});
        let plan = plan_of(vec![], vec![object("a", 1, spec)]);
        assert_eq!(reason(&plan, "a"), expected);
        assert_eq!(
            json!(plan.desired.state.users[0].rights.permissions[1]),
            json!({"vhost": "billing", "configure": "", "write": format!("^({exchange})$"), "read": ""})
        );
    }
}

#[test]
fn accesses_of_an_account_add_up_to_literal_names_and_opened_exchanges() {
    let foreign = ["open", "closed"].map(|it| json!({"namespace": "billing", "exchange": it}));
    let accesses = vec![
        object(
            "a",
            1,
            json!({"serviceAccount": "w", "consume": ["q"], "publish": ["q"]}),
        ),
        object("b", 2, json!({"serviceAccount": "w", "consume": [".*"]})),
        object("c", 3, json!({"serviceAccount": "w", "publishTo": foreign})),
    ];
    let plan = plan_of(vec![object("q", 1, json!({}))], accesses);
    let expected = [
        Reason::Declared,
        Reason::QueueMissing,
        Reason::ExchangeNotShared,
    ];
    assert_eq!(["a", "b", "c"].map(|name| reason(&plan, name)), expected);
    let [user] = &plan.desired.state.users[..] else {
        panic!("one user");
    };
    assert_eq!(user.name, "system:serviceaccount:shop:w");
    let expected = json!({"permissions": [
        {"vhost": "shop", "configure": r"^(amq\.gen-.*)$", "write": r"^(amq\.default|amq\.gen-.*|q)$", "read": r"^(\.\*|amq\.gen-.*|q)$"},
        {"vhost": "billing", "configure": "", "write": "^(open)$", "read": ""},
    ]});
    assert_eq!(json!(user.rights), expected);
}

#[test]
fn refused_accesses_grant_nothing() {
    let taken = object("taken", 2, json!({"serviceAccount": "admin"}));
    let plan = plan_of(vec![], vec![taken]);
    assert_eq!(reason(&plan, "taken"), Reason::NameConflict);
    assert!(plan.desired.state.users.is_empty());
}

#[test]
fn long_access_keeps_its_user_and_the_names_that_fit() {
    let names: Vec<String> = (0..64).map(|number| format!("{number:0250}")).collect();
    let mut long: Arc<QueueAccess> =
        object("long", 1, json!({"serviceAccount": "w", "consume": names}));
    shrink_access(Arc::make_mut(&mut long));
    assert!(long.spec.consume.len() < 10);
    let other = "q".repeat(200);
    let short = object(
        "short",
        2,
        json!({"serviceAccount": "w", "consume": [other]}),
    );
    let plan = plan_of(vec![object(&other, 1, json!({}))], vec![long, short]);
    assert_eq!(
        [reason(&plan, "long"), reason(&plan, "short")],
        [Reason::SizeLimitExceeded, Reason::Declared]
    );
    let expected = format!(r"^({}|amq\.gen-.*|{other})$", names[..3].join("|"));
    assert_eq!(
        plan.desired.state.users[0].rights.permissions[0].read,
        expected
    );
}

#[test]
fn queues_leave_room_for_users() {
    let queues = (0..2_000).map(|number| object(&format!("{number:0120}"), 1, json!({})));
    let access = object("a", 2, json!({"serviceAccount": "w".repeat(128)}));
    let plan = plan_of(queues.collect(), vec![access]);
    assert!(plan.desired.keeps_topology);
    assert_eq!(reason(&plan, "a"), Reason::Declared);
}

#[test]
fn long_specification_is_not_cached_and_deletes_nothing() {
    let binding = |number| json!({"exchange": "amq.topic", "routingKey": format!("{number:0255}")});
    let spec = json!({"name": "q", "bindings": (0..32).map(binding).collect::<Vec<_>>()});
    let mut queues: Vec<Arc<NamespaceQueue>> =
        vec![object("long", 1, spec), object("short", 1, json!({}))];
    for queue in &mut queues {
        let queue = Arc::make_mut(queue);
        queue.metadata.finalizers = Some(vec!["f".repeat(1_000)]);
        shrink_queue(queue);
        assert!(json!(queue).to_string().len() < 1_000);
    }
    let plan = plan_of(queues, vec![]);
    assert_eq!(
        [reason(&plan, "long"), reason(&plan, "short")],
        [Reason::SizeLimitExceeded, Reason::Declared]
    );
    assert!(plan.desired.keeps_topology);
}

#[test]
fn delayed_exchange_is_disposable_if_all_its_queues_are() {
    let [own, shared] = ["own", "shared"].map(|it| json!({"name": it, "type": DELAYED_EXCHANGE}));
    let queues = vec![
        object("kept", 1, json!({"exchanges": [shared]})),
        object(
            "q",
            2,
            json!({"exchanges": [own, shared], "deletionPolicy": "Delete"}),
        ),
    ];
    let expected = [
        MessageStore::Queue("q".into()),
        MessageStore::Exchange("own".into()),
    ];
    assert_eq!(plan_of(queues, vec![]).desired.disposable, expected.into());
}

#[test]
fn queues_beyond_the_limit_are_refused_and_nothing_is_deleted() {
    let binding = |number| json!({"exchange": "amq.topic", "routingKey": format!("{number:0255}")});
    let spec = json!({"bindings": (0..32).map(binding).collect::<Vec<_>>()});
    let queues = (0..30).map(|number| object(&format!("q{number}"), number, spec.clone()));
    let plan = plan_of(queues.collect(), vec![]);
    assert_eq!(
        [reason(&plan, "q0"), reason(&plan, "q29")],
        [Reason::Declared, Reason::SizeLimitExceeded]
    );
    assert!(plan.desired.keeps_topology);
}

#[test]
fn problem_in_the_broker_belongs_to_the_object_that_declares_it() {
    let plan = plan_of(
        vec![object("a", 1, json!({})), object("b", 1, json!({}))],
        vec![],
    );
    let report = SyncReport {
        topology: vec![ObjectProblem {
            object: "queue a in shop".into(),
            reason: ObjectReason::ArgumentsDiffer,
            message: "inequivalent arg".into(),
        }],
        ..SyncReport::default()
    };
    let verdicts = plan.verdicts(&report);
    assert_eq!(verdicts["a"].reason, Reason::ArgumentsDiffer);
    assert!(verdicts["b"].is_ready());
}

#[test]
fn declare_permits_names_with_wildcards_and_the_default_exchange() {
    let access = json!({"serviceAccount": "a", "declare": ["spring.gen-*"], "consume": ["spring.gen-1"], "management": true});
    let plan = plan_of(Vec::new(), vec![object("a", 0, access)]);
    let rights = &plan.desired.state.users[0].rights;
    assert_eq!(
        rights.permissions[0].configure,
        r"^(amq\.gen-.*|spring\.gen-.*)$"
    );
    assert_eq!(
        rights.permissions[0].write,
        r"^(amq\.default|amq\.gen-.*|spring\.gen-.*)$"
    );
    assert_eq!(rights.tags, ["management"]);
    assert_eq!(reason(&plan, "a"), Reason::Declared);
    for (entry, name, matches) in [
        ("*", "", true),
        ("a*b*c", "a-b-c", true),
        ("a*b*c", "ac", false),
        ("a*a", "a", false),
        ("a", "ab", false),
    ] {
        assert_eq!(permissions::permits(entry, name), matches, "{entry} {name}");
    }
}

#[test]
fn subscribers_of_all_queues_become_one_policy() {
    let queue = |name, subscribers: Value| {
        object(
            name,
            0,
            json!({"exchanges": [{"name": "orders", "subscribers": subscribers}]}),
        )
    };
    let plan = plan_of(
        vec![
            queue("a", json!(["billing"])),
            queue("b", json!(["audit", "billing"])),
        ],
        Vec::new(),
    );
    let [policy] = &plan.desired.state.topology.policies[..] else {
        panic!("{:?}", plan.desired);
    };
    assert_eq!(
        json!(policy.definition),
        json!({"subscribers": ["audit", "billing"]})
    );
    assert_eq!(policy.pattern, "^orders$");
    assert_eq!(
        [reason(&plan, "a"), reason(&plan, "b")],
        [Reason::Declared; 2]
    );
}

#[test]
fn subscription_keeps_its_binding_while_the_owner_is_not_ready() {
    let source = ForeignExchange {
        namespace: "billing".into(),
        exchange: "invoices".into(),
    };
    let spec =
        json!({"bindings": [{"namespace": "billing", "exchange": "invoices", "routingKey": "#"}]});
    let mut subscribed = Vec::new();
    for (is_declared, expected, exchanges) in [
        (Some(true), Reason::Declared, 1),
        (Some(false), Reason::ExchangeNotShared, 0),
        (None, Reason::ExchangeNotShared, 0),
    ] {
        let offer = is_declared.map(|is_declared| crate::tenants::Offer {
            type_: "fanout".into(),
            is_declared,
        });
        let input = TenantInput {
            queues: vec![object("copies", 0, spec.clone())],
            offered: offer
                .map(|offer| (source.clone(), offer))
                .into_iter()
                .collect(),
            ..TenantInput::default()
        };
        let plan = TenantPlan::new(&tenant(), &BrokerSettings::default(), &input);
        let topology = &plan.desired.state.topology;
        assert_eq!(
            (reason(&plan, "copies"), topology.exchanges.len()),
            (expected, exchanges)
        );
        assert_eq!(topology.bindings.len(), 1, "an edited binding is declared");
        assert!(
            topology
                .bindings
                .iter()
                .all(|it| it.source == "billing/invoices" && it.vhost == "shop")
        );
        assert!(
            topology
                .exchanges
                .iter()
                .all(|it| it.type_ == "fanout" && it.internal)
        );
        let mut objects = plan.desired.state.objects();
        objects.extend(plan.desired.kept);
        if subscribed.is_empty() {
            subscribed.clone_from(&objects);
        }
        assert!(
            subscribed.iter().all(|it| objects.contains(it)),
            "{objects:?}"
        );
    }
}

#[test]
fn queue_that_is_too_long_keeps_its_subscribers_and_senders() {
    let exchanges = json!([{"name": "orders", "subscribers": ["billing"]}, {"name": "commands", "openTo": ["billing"]}]);
    let spec =
        json!({"exchanges": exchanges, "arguments": {"x-note": "x".repeat(SPEC_LENGTH_MAX)}});
    let mut queue: Arc<NamespaceQueue> = object("a", 0, spec);
    shrink_queue(Arc::make_mut(&mut queue));
    assert_eq!(queue.spec.exchanges[1].open_to, ["billing"]);
    let plan = plan_of(vec![queue], Vec::new());
    assert_eq!(reason(&plan, "a"), Reason::SizeLimitExceeded);
    assert_eq!(plan.desired.state.topology.policies.len(), 1);
}

#[test]
fn dead_letter_exchange_without_a_binding_is_reported() {
    let spec =
        json!({"exchanges": [{"name": "failed"}], "policy": {"dead-letter-exchange": "failed"}});
    let source: Arc<NamespaceQueue> = object("jobs", 0, spec);
    let bound = object(
        "letters",
        1,
        json!({"bindings": [{"exchange": "failed", "routingKey": "#"}]}),
    );
    let declaring = object(
        "worker",
        1,
        json!({"serviceAccount": "w", "declare": ["*"]}),
    );
    for (queues, accesses, expected) in [
        (vec![source.clone()], vec![], Reason::QueueMissing),
        (vec![source.clone(), bound], vec![], Reason::Declared),
        (vec![source], vec![declaring], Reason::Declared),
    ] {
        assert_eq!(reason(&plan_of(queues, accesses), "jobs"), expected);
    }
}

#[test]
fn routing_key_of_dead_letters_needs_a_binding() {
    for (exchange, bound_key, expected) in [
        ("failed", "job", Reason::Declared),
        ("failed", "*", Reason::Declared),
        ("failed", "jbo", Reason::QueueMissing),
        ("amq.direct", "#", Reason::QueueMissing),
        ("amq.fanout", "", Reason::Declared),
    ] {
        let policy = json!({"dead-letter-exchange": exchange, "dead-letter-routing-key": "job"});
        let binding = json!({"exchange": exchange, "routingKey": bound_key});
        let queues = vec![
            object(
                "jobs",
                0,
                json!({"exchanges": [{"name": "failed"}], "policy": policy}),
            ),
            object("letters", 1, json!({"bindings": [binding]})),
        ];
        assert_eq!(
            reason(&plan_of(queues, vec![]), "jobs"),
            expected,
            "{binding}"
        );
    }
}

#[test]
fn producer_reaches_a_queue_that_its_worker_declares() {
    for (name, has_default_exchange) in [("jobs", true), ("events", false)] {
        let queue = object("q", 1, json!({"exchanges": [{"name": "events"}]}));
        let accesses = vec![
            object(
                "producer",
                1,
                json!({"serviceAccount": "producer", "publish": [name]}),
            ),
            object(
                "worker",
                1,
                json!({"serviceAccount": "worker", "declare": ["*"]}),
            ),
        ];
        let plan = plan_of(vec![queue], accesses);
        let write = &plan.desired.state.users[0].rights.permissions[0].write;
        assert_eq!(
            write.contains(r"amq\.default"),
            has_default_exchange,
            "{write}"
        );
    }
}

#[test]
fn deleted_queue_keeps_what_another_queue_declares() {
    let input = TenantInput {
        queues: vec![object("new", 2, json!({"name": "renamed"}))],
        deleting: ["renamed", "gone"]
            .map(|name| object(name, 1, json!({})))
            .into(),
        ..TenantInput::default()
    };
    let expected = ["gone", "gone.dead-letters"].map(|name| MessageStore::Queue(name.into()));
    assert_eq!(input.deleted_stores(), expected.into());
}

#[test]
fn queue_is_not_ready_in_a_broker_that_its_namespace_has_left() {
    let input = TenantInput {
        queues: vec![object("q", 1, json!({}))],
        accessed_instead: Some(MessageQueueKey::new("platform", "new")),
        ..TenantInput::default()
    };
    let plan = TenantPlan::new(&tenant(), &BrokerSettings::default(), &input);
    assert_eq!(reason(&plan, "q"), Reason::QueueAccessMissing);
}
