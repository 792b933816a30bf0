//! Repeated declarations in a virtual host with the tag `predeclared`.

use alloc::vec;

use super::*;

/// A topology with the durable queues `invoices` and `secrets`, of which the first is bound to the exchange `orders`.
fn declared(tag: &str) -> Fixture {
    let mut fixture = Fixture::new();
    let vhost = Administration::PutVhost {
        description: String::new(),
        tags: vec![tag.to_string()],
        default_queue_type: None,
    };
    fixture.administer("/", vhost);
    for name in ["invoices", "secrets"] {
        fixture.execute(declare_queue(name, |queue| queue.durable = true));
    }
    fixture.exchange("orders", "topic");
    fixture.exchange("refunds", "topic");
    fixture.bind("orders", "invoices", "paid");
    fixture
}

/// Returns the reply code for a user with these permissions. No request may change the topology.
fn code(fixture: &mut Fixture, [configure, write, read]: [&str; 3], action: Action) -> u16 {
    let user = fixture.put_user("program", &[]);
    fixture.permit("program", configure, write, read);
    match fixture.prepare_in(&user, "/", action) {
        Ok(prepared) => {
            assert!(prepared.changes.is_empty());
            200
        }
        Err(Exception::Channel { code, .. }) => code.code(),
        Err(other) => panic!("{other:?}"),
    }
}

const CONSUMER: [&str; 3] = ["", "", "^invoices$"];

fn declarations_of_a_consumer() -> [Action; 3] {
    [
        declare_queue("invoices", |_| {}),
        declare_exchange("orders", "direct", |_| {}),
        Action::BindQueue(bind("orders", "invoices", "paid")),
    ]
}

#[test]
fn consumer_repeats_declarations_with_other_arguments_only_with_the_tag() {
    for (tag, expected) in [("predeclared", 200), ("other", 403)] {
        for action in declarations_of_a_consumer() {
            assert_eq!(code(&mut declared(tag), CONSUMER, action), expected);
        }
    }
}

#[test]
fn consumer_learns_of_an_exchange_that_routes_differently() {
    for (passive, expected) in [(false, 406), (true, 200)] {
        let action = declare_exchange("orders", "fanout", |it| it.passive = passive);
        assert_eq!(
            code(&mut declared("predeclared"), CONSUMER, action),
            expected
        );
    }
}

#[test]
fn consumer_learns_that_its_dead_letters_would_be_dropped() {
    let with_exchange = |queue, exchange: &str| {
        declare_queue(queue, |it| {
            it.durable = true;
            it.arguments = table(|table| _ = table.put("x-dead-letter-exchange", exchange));
        })
    };
    let mut fixture = declared("predeclared");
    fixture.execute(with_exchange("safe", "refunds"));
    for (queue, expected) in [("invoices", 406), ("safe", 200)] {
        assert_eq!(
            code(&mut fixture, ["", "", ".*"], with_exchange(queue, "own")),
            expected
        );
    }
}

#[test]
fn new_objects_and_those_of_other_users_are_refused() {
    let mut fixture = declared("predeclared");
    for action in [
        declare_queue("secrets", |_| {}),
        declare_queue("new", |_| {}),
        declare_queue("invoices", |queue| queue.exclusive = true),
        declare_exchange("new", "topic", |_| {}),
        Action::BindQueue(bind("orders", "invoices", "#")),
    ] {
        assert_eq!(code(&mut fixture, CONSUMER, action), 403);
    }
    for (exchange, expected) in [("orders", 200), ("refunds", 403)] {
        let action = declare_exchange(exchange, "topic", |_| {});
        assert_eq!(code(&mut fixture, ["", "^orders$", ""], action), expected);
    }
}

#[test]
fn user_who_may_declare_learns_of_other_arguments() {
    let [queue, exchange, _] = declarations_of_a_consumer();
    for action in [queue, exchange] {
        assert_eq!(code(&mut declared("predeclared"), [".*"; 3], action), 406);
    }
}

#[test]
fn write_permission_reveals_no_bindings_and_without_any_read_permission_no_queue() {
    let mut fixture = declared("predeclared");
    for (read, queue_code) in [("", 403), ("^replies$", 200)] {
        let [queue, _, binding] = declarations_of_a_consumer();
        let publisher = ["", "^invoices$", read];
        assert_eq!(code(&mut fixture, publisher, queue), queue_code);
        assert_eq!(code(&mut fixture, publisher, binding), 403);
    }
}

#[test]
fn user_who_may_declare_repeats_only_managed_objects_with_other_arguments() {
    let mut fixture = declared("predeclared");
    let managed = table(|table| _ = table.put("x-managed-by", "operator"));
    fixture.execute(declare_queue("managed", |it| {
        it.durable = true;
        it.arguments = managed.clone();
    }));
    fixture.execute(declare_exchange("managed", "topic", |it| {
        it.arguments = managed.clone()
    }));
    for (action, expected) in [
        (declare_queue("managed", |_| {}), 200),
        (declare_exchange("managed", "direct", |_| {}), 200),
        (declare_exchange("managed", "fanout", |_| {}), 406),
        (declare_queue("invoices", |_| {}), 406),
        (declare_exchange("orders", "fanout", |_| {}), 406),
    ] {
        assert_eq!(code(&mut fixture, [".*"; 3], action.clone()), expected);
        assert!(
            fixture.prepare_as(ME, action).is_err(),
            "an administrator sees the difference"
        );
    }
}

#[test]
fn publisher_of_another_tenant_does_not_see_the_virtual_host() {
    for (tag, read, sees) in [
        ("predeclared", "", false),
        ("predeclared", "^q$", true),
        ("other", "", true),
    ] {
        let mut fixture = declared(tag);
        let user = fixture.put_user("publisher", &["management"]);
        fixture.permit("publisher", "", "^orders$", read);
        assert_eq!(fixture.topology.may_access_vhost(&user, "/"), sees);
    }
}
