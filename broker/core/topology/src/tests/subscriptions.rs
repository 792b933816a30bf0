//! Subscriptions of one virtual host to an exchange of another.

use alloc::format;

use warren_amqp::Value;

use super::*;
use crate::limits::SUBSCRIBER_ROUTING_COST;

/// The virtual host `/` has the topic exchange `orders`.
fn with_source() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.exchange("orders", "topic");
    fixture
}

/// Lets these virtual hosts subscribe to all exchanges of `vhost`.
fn open(fixture: &mut Fixture, vhost: &str, subscribers: &[&str]) {
    let policy = policy("open", |policy| {
        policy.definition = table(|table| {
            table.array("subscribers", |array| {
                for name in subscribers {
                    array.push(Value::LongString(name.as_bytes()));
                }
            });
        });
    });
    fixture.administer(vhost, Administration::PutPolicy(policy));
}

/// Declares `exchange` in a new virtual host, with `source` as its argument, and binds the queue `copies` to it.
fn subscribe(fixture: &mut Fixture, vhost: &str, exchange: &str, source: &str, key: &str) {
    fixture.put_vhost(vhost);
    let arguments = table(|table| _ = table.put("x-source-vhost", source));
    fixture.execute_in(
        vhost,
        declare_exchange(exchange, "topic", |it| it.arguments = arguments),
    );
    fixture.execute_in(vhost, declare_queue("copies", |_| {}));
    fixture.execute_in(vhost, Action::BindQueue(bind(exchange, "copies", key)));
}

fn routes(fixture: &Fixture, exchange: &str, key: &str) -> Routes {
    let mut routes = Routes::new();
    let message = envelope(exchange, key);
    fixture
        .topology
        .route(fixture.vhost(), &message, &mut || 0, &mut routes)
        .unwrap();
    routes
}

/// Returns the virtual hosts of all queues for a message to `orders`, sorted.
fn receivers(fixture: &Fixture, key: &str) -> Vec<String> {
    let routes = routes(fixture, "orders", key).with_copies(|_| true);
    let vhost = |route: &Route| {
        fixture
            .topology
            .queue_by_id(route.queue)
            .unwrap()
            .vhost
            .to_string()
    };
    let mut vhosts: Vec<String> = routes.as_slice().iter().map(vhost).collect();
    vhosts.sort();
    vhosts
}

#[test]
fn copies_need_the_consent_of_both_sides() {
    let mut fixture = with_source();
    subscribe(&mut fixture, "billing", "//orders", "/", "paid");
    subscribe(&mut fixture, "unlisted", "//orders", "/", "#");
    subscribe(&mut fixture, "unwilling", "//orders", "other", "#");
    assert!(receivers(&fixture, "paid").is_empty());
    open(&mut fixture, "/", &["billing", "unwilling", "absent"]);
    assert_eq!(receivers(&fixture, "paid"), ["billing"]);
    assert!(receivers(&fixture, "refunded").is_empty());
    open(&mut fixture, "/", &[]);
    assert!(receivers(&fixture, "paid").is_empty());
}

#[test]
fn subscriber_cannot_pass_copies_on() {
    let mut fixture = with_source();
    subscribe(&mut fixture, "billing", "//orders", "/", "#");
    subscribe(&mut fixture, "rival", "billing///orders", "billing", "#");
    open(&mut fixture, "/", &["billing"]);
    open(&mut fixture, "billing", &["rival"]);
    assert_eq!(receivers(&fixture, "paid"), ["billing"]);
}

#[test]
fn queue_gets_one_copy_of_a_message_that_passes_two_subscribed_exchanges() {
    let mut fixture = with_source();
    fixture.exchange("all", "topic");
    fixture.bind_exchange("orders", "all", "#");
    subscribe(&mut fixture, "billing", "//orders", "/", "#");
    subscribe(&mut fixture, "billing", "//all", "/", "#");
    open(&mut fixture, "/", &["billing", "billing"]);
    assert_eq!(receivers(&fixture, "paid"), ["billing"]);
}

#[test]
fn subscriber_does_not_change_the_routes_of_the_source() {
    let mut fixture = Fixture::new();
    let arguments = table(|table| _ = table.put("alternate-exchange", "amq.fanout"));
    fixture.execute(declare_exchange("orders", "topic", |it| {
        it.arguments = arguments
    }));
    fixture.queue("unrouted");
    fixture.bind("amq.fanout", "unrouted", "");
    subscribe(&mut fixture, "billing", "//orders", "/", "#");
    open(&mut fixture, "/", &["billing"]);
    assert_eq!(receivers(&fixture, "paid"), ["/", "billing"]);
    assert_eq!(
        routes(&fixture, "orders", "paid")
            .with_copies(|_| true)
            .own_len(),
        1
    );
}

#[test]
fn message_with_dropped_copies_is_not_unroutable() {
    let mut fixture = with_source();
    subscribe(&mut fixture, "billing", "//orders", "/", "paid");
    open(&mut fixture, "/", &["billing"]);
    let dropped = routes(&fixture, "orders", "paid").with_copies(|_| false);
    assert!(dropped.is_empty() && !dropped.is_unroutable());
    assert!(routes(&fixture, "orders", "refunded").is_unroutable());
}

#[test]
fn expensive_bindings_cost_the_subscriber_its_copies_and_cause_no_error() {
    let mut fixture = with_source();
    subscribe(&mut fixture, "billing", "//orders", "/", "#");
    subscribe(&mut fixture, "hostile", "//orders", "/", "#");
    fixture.execute_in(
        "hostile",
        Action::BindExchange(bind("//orders", "amq.fanout", "#")),
    );
    for key in 0..SUBSCRIBER_ROUTING_COST {
        fixture.execute_in(
            "hostile",
            Action::BindQueue(bind("amq.fanout", "copies", &format!("{key}"))),
        );
    }
    open(&mut fixture, "/", &["hostile", "billing"]);
    assert_eq!(receivers(&fixture, "paid"), ["billing"]);
}

#[test]
fn few_wide_header_bindings_of_a_subscriber_cost_the_publisher_little() {
    let arguments = table(|table| {
        table.put("x-match", "any");
        for number in 0..200 {
            table.put(&format!("{number:030}"), "never");
        }
    });
    let mut fixture = with_source();
    subscribe(&mut fixture, "hostile", "//orders", "/", "#");
    fixture.execute_in(
        "hostile",
        Action::BindExchange(bind("//orders", "amq.headers", "#")),
    );
    for number in 0..100 {
        let binding = Bind {
            arguments: arguments.clone(),
            ..bind("amq.headers", "copies", &format!("{number}"))
        };
        fixture.execute_in("hostile", Action::BindQueue(binding));
    }
    open(&mut fixture, "/", &["hostile"]);
    let cost = routes(&fixture, "orders", "paid").cost();
    assert!(cost <= 3 * SUBSCRIBER_ROUTING_COST, "{cost}");
}

#[test]
fn dead_letters_have_no_copies() {
    let mut fixture = with_source();
    subscribe(&mut fixture, "billing", "//orders", "/", "#");
    open(&mut fixture, "/", &["billing"]);
    let mut routes = Routes::new();
    fixture
        .vhost()
        .route_internal(&envelope("orders", "paid"), &mut || 0, &mut routes);
    assert_eq!(routes.len_with_subscribers(), 0);
}
