//! Permissions of publishers.

use std::string::ToString;
use std::vec;
use std::vec::Vec;

use warren_amqp::{BasicProperties, Table, TableBuilder, ToServer, basic, exchange};
use warren_topology::Administration;

use super::test_broker::*;

const USER: &str = "bob";

fn tagged(tags: &[&str]) -> Administration {
    let tags = tags.iter().map(ToString::to_string).collect();
    Administration::PutUser {
        name: USER.to_string(),
        password: None,
        previous_until_ms: None,
        tags,
    }
}

fn may_write(pattern: &str) -> Administration {
    Administration::SetPermissions {
        user: USER.to_string(),
        configure: "".to_string(),
        write: pattern.to_string(),
        read: "".to_string(),
    }
}

/// Creates a broker with the queue `q` and the topic exchange `news`. Returns the connection of a
/// user with write permission for `pattern`.
fn with_user(pattern: &str) -> (TestBroker, usize) {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    let declare = exchange::Declare {
        exchange: "news",
        kind: "topic",
        passive: false,
        durable: true,
        auto_delete: false,
        internal: false,
        no_wait: false,
        arguments: NO_ARGUMENTS,
    };
    broker.call(ME, 1, ToServer::ExchangeDeclare(declare));
    broker.administer(tagged(&[]));
    broker.administer(may_write(pattern));
    let user = broker.connect();
    broker.log_in_as(user, USER);
    broker.open_channel(user, 1);
    (broker, user)
}

fn to_exchange<'a>(exchange: &'a str, routing_key: &'a str) -> basic::Publish<'a> {
    basic::Publish {
        exchange,
        ..to_queue(routing_key)
    }
}

#[track_caller]
fn refused(broker: &mut TestBroker, user: usize, text: &str) {
    let text = std::format!("ACCESS_REFUSED - {text} refused for user 'bob'");
    broker.received(user)[0].closes_channel(403, &text, basic::Publish::ID);
}

#[test]
fn publish_needs_write_permission_on_its_exchange() {
    let (mut broker, user) = with_user("^news$");
    broker.publish_with(user, to_exchange("news", "a"), &persistent(), "m");
    assert_eq!(broker.received(user), []);
    broker.publish(user, "q", "m");
    refused(
        &mut broker,
        user,
        "write access to exchange 'amq.default' in vhost '/'",
    );
    assert_eq!(broker.count(ME, "q"), (0, 0));
}

#[test]
fn permissions_are_checked_first() {
    let wrong = [
        (to_exchange("nowhere", "a"), persistent()),
        (
            to_exchange("amq.fanout", "a"),
            BasicProperties {
                expiration: Some("abc"),
                ..persistent()
            },
        ),
        (
            to_exchange("amq.fanout", "a"),
            BasicProperties {
                user_id: Some("al"),
                ..persistent()
            },
        ),
    ];
    for (publish, properties) in wrong {
        let (mut broker, user) = with_user("^news$");
        broker.publish_with(user, publish, &properties, "m");
        let text = std::format!(
            "write access to exchange '{}' in vhost '/'",
            publish.exchange
        );
        refused(&mut broker, user, &text);
    }
}

#[test]
fn permission_changes_apply_to_the_next_message() {
    let (mut broker, user) = with_user("^amq.default$");
    broker.publish(user, "q", "m");
    broker.publish(user, "q", "m");
    assert_eq!(broker.count(ME, "q"), (2, 0));
    broker.administer(may_write("^news$"));
    broker.publish(user, "q", "m");
    refused(
        &mut broker,
        user,
        "write access to exchange 'amq.default' in vhost '/'",
    );
}

#[test]
fn topic_permissions_apply_to_every_routing_key() {
    let copies = |name: &str, key: &str| -> Vec<u8> {
        TableBuilder::build(|table| _ = table.array(name, |array| _ = array.push(key)))
    };
    let cases = [
        ("a.b", vec![], None),
        ("b.b", vec![], Some("b.b")),
        ("a.b", copies("CC", "a.c"), None),
        ("a.b", copies("CC", "b.c"), Some("b.c")),
        ("a.b", copies("BCC", "b.d"), Some("b.d")),
    ];
    for (routing_key, headers, offending) in cases {
        let (mut broker, user) = with_user("^news$");
        broker.administer(Administration::SetTopicPermissions {
            user: USER.to_string(),
            exchange: "news".to_string(),
            write: "^a".to_string(),
            read: "".to_string(),
        });
        let properties = BasicProperties {
            headers: Some(Table::new(&headers)),
            ..persistent()
        };
        for _ in 0..2 {
            broker.publish_with(user, to_exchange("news", routing_key), &properties, "m");
        }
        match offending {
            None => assert_eq!(broker.received(user), []),
            Some(key) => {
                let text =
                    std::format!("write access to topic '{key}' in exchange 'news' in vhost '/'");
                refused(&mut broker, user, &text);
            }
        }
    }
}

#[test]
fn only_impersonators_may_set_another_user_id() {
    let named = |name| BasicProperties {
        user_id: Some(name),
        ..persistent()
    };
    let (mut broker, user) = with_user("^amq.default$");
    broker.publish_with(user, to_queue("q"), &named(USER), "own");
    broker.administer(tagged(&["impersonator"]));
    broker.publish_with(user, to_queue("q"), &named("al"), "another's");
    assert_eq!(broker.count(ME, "q"), (2, 0));
    broker.administer(tagged(&["administrator"]));
    broker.publish_with(user, to_queue("q"), &named("al"), "another's");
    let text =
        "PRECONDITION_FAILED - user_id property set to 'al' but authenticated user was 'bob'";
    broker.received(user)[0].closes_channel(406, text, basic::Publish::ID);
}

#[test]
fn direct_replies_need_no_permission() {
    let (mut broker, user) = with_user("^$");
    let replies = basic::Consume {
        no_ack: true,
        ..consume("amq.rabbitmq.reply-to", "replies")
    };
    broker.call(user, 1, ToServer::BasicConsume(replies));
    assert_eq!(broker.count(user, "amq.rabbitmq.reply-to"), (0, 1));
}
