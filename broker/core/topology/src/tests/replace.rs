//! Queues that are replaced by others with the same name.

use warren_amqp::Value;

use super::*;

fn declaration(name: &str, queue_type: &str) -> QueueDeclaration {
    QueueDeclaration {
        name: name.to_string(),
        generated_name: String::new(),
        passive: false,
        durable: true,
        exclusive: false,
        auto_delete: false,
        arguments: TableBuilder::build(|table| {
            table.put("x-queue-type", queue_type);
        })
        .into(),
    }
}

#[test]
fn replaced_queue_keeps_the_name_that_policies_match() {
    let mut fixture = Fixture::new();
    let old = fixture.queue_with("q", |declaration| declaration.durable = true);
    fixture.execute_in("/", Action::ReplaceQueue(declaration("q", "quorum")));
    let replaced = fixture.topology.queue_by_id(old.id).expect("it stays");
    assert_eq!(replaced.original_name(), "q");
    let other = fixture.queue_with("q.replaced-999", |_| {});
    assert_eq!(other.original_name(), "q.replaced-999");
}

#[test]
fn new_queue_gets_name_and_bindings_and_the_old_one_stays() {
    let mut fixture = Fixture::new();
    let old = fixture.queue_with("q", |declaration| declaration.durable = true);
    for key in ["one", "two"] {
        fixture.execute_in(
            "/",
            Action::BindQueue(Bind {
                source: "amq.direct".to_string(),
                destination: "q".to_string(),
                routing_key: key.to_string(),
                arguments: Bytes::new(),
            }),
        );
    }
    let memory = fixture.topology.memory_bytes();
    fixture.execute_in("/", Action::ReplaceQueue(declaration("q", "quorum")));
    let check = |topology: &Topology| {
        let new = topology.queue("/", "q").expect("it exists");
        assert_eq!(
            new.argument("x-queue-type"),
            Some(Value::LongString(b"quorum"))
        );
        assert_ne!(new.id, old.id);
        let renamed = topology
            .queue("/", &old.replaced_name())
            .expect("it exists");
        assert_eq!(renamed.id, old.id);
        assert_eq!(topology.queue_by_id(old.id), Some(renamed));
        let vhost = topology.vhost("/").expect("it exists");
        let bindings: Vec<_> = vhost
            .bindings()
            .map(|binding| binding.destination)
            .collect();
        assert_eq!(
            bindings,
            [Destination::Queue(new.id), Destination::Queue(new.id)]
        );
    };
    check(&fixture.topology);
    let mut restarted = Fixture::new();
    let snapshot = fixture.topology.snapshot();
    restarted.topology.replay(&snapshot).expect("it is valid");
    check(&restarted.topology);
    // Without the old queue, the memory is that of one queue with its bindings again.
    for change in fixture.topology.prepare_removal(old.id) {
        fixture.topology.apply(&change);
    }
    let difference = fixture.topology.memory_bytes().abs_diff(memory);
    assert!(difference < 100, "{difference}");
}

#[test]
fn only_an_existing_durable_queue_can_be_replaced() {
    let mut fixture = Fixture::new();
    fixture.queue("transient");
    for (name, expected) in [
        ("missing", "no queue 'missing'"),
        ("transient", "only durable queues can be replaced"),
    ] {
        let action = Action::ReplaceQueue(declaration(name, "classic"));
        let refused = fixture.prepare_in(&node(), "/", action).unwrap_err();
        let text = alloc::format!("{refused:?}");
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn dead_letters_of_the_new_queue_need_a_permission_for_their_exchange() {
    let mut fixture = Fixture::new();
    let user = fixture.put_user("tenant", &[]);
    fixture.permit("tenant", "^mine", "^(mine|amq.default)$", "^mine");
    fixture.queue_with("mine", |declaration| declaration.durable = true);
    let with_exchange = |exchange| QueueDeclaration {
        arguments: TableBuilder::build(|table| {
            table.put("x-dead-letter-exchange", exchange);
        })
        .into(),
        ..declaration("mine", "classic")
    };
    let action = Action::ReplaceQueue(with_exchange("payments"));
    let refused = fixture.prepare_in(&user, "/", action).unwrap_err();
    let text = alloc::format!("{refused:?}");
    assert!(text.contains("payments"), "{text}");
    let action = Action::ReplaceQueue(with_exchange("mine"));
    fixture.prepare_in(&user, "/", action).expect("it may");
}

#[test]
fn replacement_needs_the_permissions_to_move_the_messages() {
    for (configure, write, read) in [("^q$", ".*", ".*"), (".*", "^q", ".*"), (".*", ".*", "^q$")] {
        let mut fixture = Fixture::new();
        let user = fixture.put_user("tenant", &[]);
        fixture.permit("tenant", configure, write, read);
        fixture.queue_with("q", |declaration| declaration.durable = true);
        let action = Action::ReplaceQueue(declaration("q", "quorum"));
        let refused = fixture.prepare_in(&user, "/", action).unwrap_err();
        let text = alloc::format!("{refused:?}");
        assert!(text.contains("AccessRefused"), "{text}");
    }
}

#[test]
fn queue_behind_a_hash_exchange_is_not_replaced() {
    for kind in ["x-consistent-hash", "x-modulus-hash"] {
        let mut fixture = Fixture::new();
        fixture.exchange("shards", kind);
        fixture.queue_with("q", |declaration| declaration.durable = true);
        fixture.bind("shards", "q", "1");
        let action = Action::ReplaceQueue(declaration("q", "quorum"));
        let refused = fixture.prepare_in(&node(), "/", action).unwrap_err();
        let text = alloc::format!("{refused:?}");
        assert!(text.contains("the hash exchange 'shards'"), "{text}");
    }
}
