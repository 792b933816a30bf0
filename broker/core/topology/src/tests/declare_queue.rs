use alloc::format;

use warren_amqp::{ReplyCode, Value};

use super::*;

#[test]
fn declaring_twice_finds_the_same_queue() {
    let mut fixture = Fixture::new();
    let first = fixture.execute(declare_queue("q", |_| {}));
    let again = fixture.execute(declare_queue("q", |_| {}));
    assert_eq!(first.changes.len(), 1);
    assert!(again.changes.is_empty());
    assert_eq!(first.outcome, again.outcome);
}

#[test]
fn empty_name_uses_the_generated_one() {
    let mut fixture = Fixture::new();
    let queue = fixture.queue("");
    assert_eq!(&*queue.name, "amq.gen-JzTY20BRgKO-HjmUJj0wLg");
    assert!(fixture.topology.queue("/", &queue.name).is_some());
}

#[test]
fn existing_generated_name_is_not_shared() {
    let mut fixture = Fixture::new();
    fixture.queue("");
    let text =
        "the generated queue name 'amq.gen-JzTY20BRgKO-HjmUJj0wLg' exists; declare the queue again";
    fixture.refused(declare_queue("", |_| {}), 541, text);
}

#[test]
fn line_breaks_are_removed_from_declared_names() {
    let mut fixture = Fixture::new();
    assert_eq!(&*fixture.queue("a\r\nb\n").name, "ab");
    fixture.execute(declare_queue("a\nb", |declaration| {
        declaration.passive = true
    }));
}

#[test]
fn invalid_queue_names_are_rejected() {
    let fixture = Fixture::new();
    let refused =
        |name: &str, code, text: &str| fixture.refused(declare_queue(name, |_| {}), code, text);
    refused(
        "amq.mine",
        403,
        "queue name 'amq.mine' contains reserved prefix 'amq.*'",
    );
    refused(
        "a\tb",
        406,
        r"queue name 'a\tb' contains control characters",
    );
    refused(
        "a\u{85}",
        406,
        r"queue name 'a\u{85}' contains control characters",
    );
    refused(
        &"x".repeat(256),
        406,
        "queue name of 256 bytes is longer than 255",
    );
    let mut fixture = fixture;
    fixture.queue(&"x".repeat(255));
    fixture.queue("amq");
    fixture.queue("AMQ.upper");
}

#[test]
fn passive_declare_checks_only_name_and_owner() {
    let mut fixture = Fixture::new();
    fixture.queue_with("q", |declaration| declaration.durable = true);
    fixture.queue_with("mine", |declaration| declaration.exclusive = true);
    let passive = |name: &str| {
        declare_queue(name, |declaration| {
            declaration.passive = true;
            declaration.auto_delete = true;
            declaration.arguments = table(|table| _ = table.put("x-max-length", 5));
        })
    };
    assert!(
        fixture
            .prepare_as(OTHER, passive("q"))
            .unwrap()
            .changes
            .is_empty()
    );
    fixture.refused(passive("nope"), 404, "no queue 'nope' in vhost '/'");
    fixture.refused(passive(""), 404, "no queue '' in vhost '/'");
    fixture.refused_as(OTHER, passive("mine"), 405, &locked("mine"));
}

fn locked(name: &str) -> String {
    format!(
        "cannot obtain exclusive access to locked queue '{name}' in vhost '/'. It could be originally declared on \
         another connection or the exclusive property value does not match that of the original declaration."
    )
}

#[test]
fn exclusive_queue_belongs_to_its_connection() {
    let mut fixture = Fixture::new();
    fixture.queue_with("mine", |declaration| declaration.exclusive = true);
    fixture.queue("shared");
    let exclusive = |name: &str| declare_queue(name, |declaration| declaration.exclusive = true);
    fixture.refused_as(OTHER, exclusive("mine"), 405, &locked("mine"));
    fixture.refused_as(OTHER, declare_queue("mine", |_| {}), 405, &locked("mine"));
    fixture.refused_as(ME, declare_queue("mine", |_| {}), 405, &locked("mine"));
    fixture.refused_as(ME, exclusive("shared"), 405, &locked("shared"));
    assert_channel_exception(
        fixture
            .topology
            .accessible_queue(&node(), "/", "mine", OTHER, Verb::Get),
        405,
        &locked("mine"),
    );
    assert_channel_exception(
        fixture
            .topology
            .accessible_queue(&node(), "/", "no", ME, Verb::Get),
        404,
        "no queue 'no' in vhost '/'",
    );
    assert!(
        fixture
            .topology
            .accessible_queue(&node(), "/", "mine", ME, Verb::Get)
            .is_ok()
    );
    assert!(fixture.execute(exclusive("mine")).changes.is_empty());
}

#[test]
fn exclusive_queue_is_never_durable() {
    let mut fixture = Fixture::new();
    let queue = fixture.queue_with("mine", |declaration| {
        declaration.exclusive = true;
        declaration.durable = true;
    });
    assert!(!queue.durable);
    let plain = fixture.execute(declare_queue("mine", |declaration| {
        declaration.exclusive = true
    }));
    assert!(
        plain.changes.is_empty(),
        "exclusive queues ignore the durable flag"
    );
}

#[test]
fn only_durable_non_exclusive_queues_are_logged() {
    let check = |durable, exclusive, auto_delete, logged| {
        let mut fixture = Fixture::new();
        let queue = fixture.queue_with("q", |declaration| {
            declaration.durable = durable;
            declaration.exclusive = exclusive;
            declaration.auto_delete = auto_delete;
        });
        assert_eq!(queue.is_logged(), logged);
        assert_eq!(
            queue.id.0 < FIRST_UNLOGGED_ID,
            logged,
            "ids of logged queues are in the lower half"
        );
        assert_eq!(Change::CreateQueue(queue).is_logged(), logged);
    };
    check(true, false, false, true);
    check(false, false, false, false);
    check(true, true, false, false);
    check(true, false, true, true);
}

#[test]
fn first_different_property_is_reported() {
    let mut fixture = Fixture::new();
    fixture.queue_with("q", |declaration| declaration.durable = true);
    let check = |adjust: fn(&mut QueueDeclaration), text: &str| {
        fixture.refused(declare_queue("q", adjust), 406, text);
    };
    check(
        |_| {},
        "inequivalent arg 'durable' for queue 'q' in vhost '/': received 'false' but current is 'true'",
    );
    check(
        |declaration| declaration.auto_delete = true,
        "inequivalent arg 'durable' for queue 'q' in vhost '/': received 'false' but current is 'true'",
    );
    check(
        |declaration| {
            declaration.durable = true;
            declaration.auto_delete = true;
        },
        "inequivalent arg 'auto_delete' for queue 'q' in vhost '/': received 'true' but current is 'false'",
    );
    check(
        |declaration| {
            declaration.durable = true;
            declaration.arguments = table(|table| _ = table.put("x-message-ttl", 60_000));
        },
        "inequivalent arg 'x-message-ttl' for queue 'q' in vhost '/': received the value '60000' of type 'signedint' \
         but current is none",
    );
    check(
        |declaration| {
            declaration.durable = true;
            declaration.arguments = table(|table| _ = table.put("x-queue-type", "quorum"));
        },
        "inequivalent arg 'x-queue-type' for queue 'q' in vhost '/': received 'quorum' but current is 'classic'",
    );
}

#[test]
fn unknown_arguments_are_stored_and_not_compared() {
    let mut fixture = Fixture::new();
    let with = |value| {
        let arguments = table(|table| _ = table.put("x-mine", value));
        declare_queue("q", |declaration| declaration.arguments = arguments)
    };
    fixture.execute(with(1));
    assert!(fixture.execute(with(2)).changes.is_empty());
    let queue = fixture.topology.queue("/", "q").unwrap();
    assert_eq!(queue.argument("x-mine"), Some(Value::I32(1)));
}

#[test]
fn classic_is_the_default_queue_type() {
    let mut fixture = Fixture::new();
    let classic = |name: &str| {
        declare_queue(name, |declaration| {
            declaration.arguments = table(|table| _ = table.put("x-queue-type", "classic"));
        })
    };
    fixture.execute(declare_queue("a", |_| {}));
    assert!(fixture.execute(classic("a")).changes.is_empty());
    fixture.execute(classic("b"));
    assert!(
        fixture
            .execute(declare_queue("b", |_| {}))
            .changes
            .is_empty()
    );
}

#[test]
fn quorum_queue_must_be_durable_and_named() {
    let fixture = Fixture::new();
    let quorum = |adjust: fn(&mut QueueDeclaration)| {
        declare_queue("q", |declaration| {
            declaration.durable = true;
            declaration.arguments = table(|table| _ = table.put("x-queue-type", "quorum"));
            adjust(declaration);
        })
    };
    let refused = |adjust: fn(&mut QueueDeclaration), property: &str| {
        let text = format!("invalid property '{property}' for queue 'q' in vhost '/'");
        fixture.refused(quorum(adjust), 406, &text);
    };
    assert!(fixture.prepare_as(ME, quorum(|_| {})).is_ok());
    refused(|declaration| declaration.durable = false, "non-durable");
    refused(
        |declaration| declaration.exclusive = true,
        "exclusive-owner",
    );
    refused(|declaration| declaration.auto_delete = true, "auto-delete");
    fixture.refused(
        quorum(|declaration| declaration.name.clear()),
        406,
        "Cannot declare a server-named queue for type rabbit_quorum_queue",
    );
    let with = |name: &str| {
        let arguments = table(|table| _ = table.put("x-queue-type", "quorum").put(name, 1));
        declare_queue("q", |declaration| {
            declaration.durable = true;
            declaration.arguments = arguments;
        })
    };
    for name in ["x-max-priority", "x-queue-mode", "x-queue-version"] {
        let text = format!(
            "invalid arg '{name}' for queue 'q' in vhost '/' of queue type rabbit_quorum_queue"
        );
        fixture.refused(with(name), 406, &text);
    }
}

#[test]
fn queues_are_limited() {
    let mut fixture = Fixture::with_limits(TopologyLimits {
        queues: 2,
        ..TopologyLimits::default()
    });
    fixture.queue("a");
    fixture.queue("b");
    fixture.refused(
        declare_queue("c", |_| {}),
        406,
        "cannot declare queue 'c': queue limit in vhost '/' (2) is reached",
    );
    assert!(
        fixture
            .execute(declare_queue("b", |_| {}))
            .changes
            .is_empty(),
        "an existing queue can be redeclared at the limit"
    );
}

#[test]
fn arguments_are_limited() {
    let mut fixture = Fixture::new();
    let of_size = |size: usize| {
        let value = "x".repeat(size - "\u{1}nS....".len());
        let arguments = table(|table| _ = table.put("n", value.as_str()));
        assert_eq!(arguments.len(), size);
        declare_queue("q", |declaration| declaration.arguments = arguments)
    };
    let limit = limits::ARGUMENTS_BYTES;
    let text = "arguments of queue 'q' in vhost '/' are 16385 bytes, more than 16384";
    fixture.refused(of_size(limit + 1), 406, text);
    fixture.execute(of_size(limit));
}

#[test]
fn new_queue_goes_to_the_shard_with_the_fewest_queues() {
    let mut fixture = Fixture::new();
    let shards: Vec<u16> = (0..8)
        .map(|index| fixture.queue(&format!("q{index}")).shard.0)
        .collect();
    assert_eq!(shards, [1, 2, 3, 4, 1, 2, 3, 4]);
    let gone = fixture.topology.queue("/", "q2").unwrap().id;
    fixture
        .topology
        .prepare_removal(gone)
        .iter()
        .for_each(|change| fixture.topology.apply(change));
    assert_eq!(fixture.queue("next").shard, ShardId(3));
}

#[test]
fn ids_of_logged_queues_are_not_reused() {
    let mut fixture = Fixture::new();
    let durable = |declaration: &mut QueueDeclaration| declaration.durable = true;
    let first = fixture.queue_with("q", durable).id;
    fixture
        .topology
        .prepare_removal(first)
        .iter()
        .for_each(|change| fixture.topology.apply(change));
    assert_eq!(
        (first, fixture.queue_with("q", durable).id),
        (QueueId(1), QueueId(2))
    );
    fixture.topology.apply(&Change::QueueIds {
        next: FIRST_UNLOGGED_ID - 1,
    });
    assert_eq!(
        fixture.queue_with("last", durable).id,
        QueueId(FIRST_UNLOGGED_ID - 1)
    );
    fixture.refused(
        declare_queue("more", durable),
        506,
        "no queue id is left; export the definitions and import them into a new data directory",
    );
    fixture.queue("transient queues have ids of their own");
}

#[test]
fn ids_of_transient_queues_wrap_around_and_skip_used_ones() {
    let mut fixture = Fixture::new();
    let first = fixture.queue("first").id;
    assert_eq!(first, QueueId(FIRST_UNLOGGED_ID));
    fixture.topology.next_unlogged_id = u32::MAX;
    assert_eq!(fixture.queue("last").id, QueueId(u32::MAX));
    assert_eq!(fixture.queue("next").id, QueueId(FIRST_UNLOGGED_ID + 1));
}

#[test]
fn unknown_virtual_host_closes_the_connection() {
    let fixture = Fixture::new();
    let request = Request {
        connection: ME,
        identity: node(),
        vhost: Arc::from("nope"),
        action: declare_queue("q", |_| {}),
    };
    let refusal = fixture.topology.prepare(&request).unwrap_err();
    assert_eq!(
        refusal,
        Exception::connection(ReplyCode::NotAllowed, "vhost nope not found")
    );
}
