//! Expiry and renewal of credentials. The expected texts are those of RabbitMQ 4.3.6.

use std::format;
use std::sync::Arc;
use std::vec::Vec;

use warren_amqp::frame::PROTOCOL_HEADER;
use warren_amqp::{ReplyCode, ToClient, ToServer, basic, connection};
use warren_model::Instant;
use warren_session::limits::RENEWAL_GRACE_MILLIS;
use warren_session::{AuthenticatedUser, LoginResult, Phase, SessionOutput};
use warren_topology::{Administration, Identity};

use super::test_broker::*;

const ALL: &str = "read:*/* write:*/* configure:*/*";
const UPDATE: (u16, u16) = connection::UpdateSecret::ID;

/// Creates a broker with the queue `q`. The user alice is connected with a token that expires after
/// 10 s.
fn with_token(scopes: &str) -> (TestBroker, usize) {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    let alice = broker.connect();
    broker.log_in_by_token(alice, "alice", 10_000, scopes);
    broker.open_channel(alice, 1);
    (broker, alice)
}

fn update(broker: &mut TestBroker, client: usize, secret: &str) {
    let update = connection::UpdateSecret {
        new_secret: secret.as_bytes(),
        reason: "a newer one",
    };
    broker.send(client, 0, ToServer::ConnectionUpdateSecret(update));
}

/// Sends a method with credentials, and leaves their check unanswered.
fn send_unanswered(broker: &mut TestBroker, client: usize, method: ToServer<'_>) {
    method.encode(0, &mut broker.clients[client].unread);
    broker.read(client);
    assert!(broker.clients[client].output.login.is_some());
}

#[track_caller]
fn is_updated(broker: &mut TestBroker, client: usize) {
    let received = broker.received(client);
    assert_eq!(
        received[0].method(),
        ToClient::ConnectionUpdateSecretOk(connection::UpdateSecretOk)
    );
    assert_eq!(received.len(), 1);
}

/// The connection is closed while its login is checked.
#[test]
fn late_login_does_not_open_a_closed_connection() {
    let mut broker = TestBroker::new();
    let client = broker.connect();
    let topology = broker.topology.clone();
    broker.send_bytes(client, &PROTOCOL_HEADER);
    let start_ok = start_ok(NO_ARGUMENTS, "PLAIN", b"\0alice\0alice");
    send_unanswered(&mut broker, client, ToServer::ConnectionStartOk(start_ok));
    let session = broker.session(client);
    let mut out = SessionOutput::default();
    session.shut_down(ReplyCode::ConnectionForced, "the node stops", &mut out);
    let login = AuthenticatedUser {
        identity: Identity::User("alice".into()),
        expires: None,
    };
    session.handle_login_result(LoginResult::Accepted(login), &topology, &mut out);
    assert!(
        session.client.is_closed() && out.frames.is_empty(),
        "{:?}",
        out.frames
    );
}

#[test]
fn connection_closes_when_its_token_expires() {
    let (mut broker, alice) = with_token(ALL);
    assert_eq!(broker.next_deadline(alice), Some(Instant(10_000)));
    broker.pass_millis(alice, 8_999);
    assert_eq!(broker.received(alice), []);
    broker.publish(alice, "q", "m");
    broker.pass_millis(alice, 1);
    broker.received(alice)[0].closes_connection(
        320,
        "CONNECTION_FORCED - credential expired",
        (0, 0),
    );
    assert_eq!(broker.count(ME, "q"), (1, 0));
}

#[test]
fn messages_are_requeued_when_the_token_expires() {
    let (mut broker, alice) = with_token(ALL);
    broker.consume(alice, "q", "tag");
    broker.publish(ME, "q", "m");
    assert_eq!(messages(&broker.received(alice)).len(), 1);
    broker.pass_millis(alice, 10_000);
    broker.received(alice)[0].closes_connection(
        320,
        "CONNECTION_FORCED - credential expired",
        (0, 0),
    );
    assert_eq!(broker.count(ME, "q"), (1, 0));
}

#[test]
fn newer_token_extends_the_connection() {
    let (mut broker, alice) = with_token(ALL);
    broker.consume(alice, "q", "tag");
    update(&mut broker, alice, &format!("token alice 20000 {ALL}"));
    is_updated(&mut broker, alice);
    broker.pass_millis(alice, 10_000);
    broker.publish(ME, "q", "m");
    assert_eq!(
        bodies(&messages(&broker.received(alice))),
        ["m"],
        "the consumer remains"
    );
    broker.pass_millis(alice, 10_000);
    broker.received(alice)[0].closes_connection(
        320,
        "CONNECTION_FORCED - credential expired",
        (0, 0),
    );
}

#[test]
fn connection_outlives_its_token_for_a_limited_time_while_a_newer_one_is_checked() {
    let (mut broker, alice) = with_token(ALL);
    let update = connection::UpdateSecret {
        new_secret: b"a token with a new key",
        reason: "a newer one",
    };
    send_unanswered(&mut broker, alice, ToServer::ConnectionUpdateSecret(update));
    let session = broker.session(alice);
    let mut out = SessionOutput::default();
    let end = 10_000 + RENEWAL_GRACE_MILLIS;
    assert_eq!(session.client.next_deadline(), Some(Instant(end)));
    session.tick(Instant(end - 1), &mut out);
    assert!(session.client.is_open() && !session.client.is_reading());
    session.close_if_expired(Instant(end), &mut out);
    assert_eq!(session.client.phase(), Phase::Closing);
}

#[test]
fn consumer_without_read_permission_is_cancelled_after_renewal() {
    let (mut broker, alice) = with_token(ALL);
    broker.queue(ME, "r");
    broker.consume(alice, "q", "lost");
    broker.consume(alice, "r", "kept");
    update(&mut broker, alice, "token alice 20000 read:*/r");
    let received = broker.received(alice);
    let cancel = basic::Cancel {
        consumer_tag: "lost",
        no_wait: true,
    };
    assert_eq!(received[0].method(), ToClient::BasicCancel(cancel));
    assert_eq!(
        received[1].method(),
        ToClient::ConnectionUpdateSecretOk(connection::UpdateSecretOk)
    );
    for queue in ["q", "r"] {
        broker.publish(ME, queue, queue);
    }
    assert_eq!(bodies(&messages(&broker.received(alice))), ["r"]);
    assert_eq!(broker.count(ME, "q"), (1, 0));
    broker.consume(alice, "r", "lost");
}

#[test]
fn unsent_messages_of_a_revoked_consumer_are_requeued() {
    let (mut broker, alice) = with_token(ALL);
    let qos = basic::Qos {
        prefetch_size: 0,
        prefetch_count: 1,
        global: true,
    };
    broker.call(alice, 1, ToServer::BasicQos(qos));
    broker.consume(alice, "q", "tag");
    broker.publish_all(ME, "q", &["1", "2", "3"]);
    assert_eq!(bodies(&messages(&broker.received(alice))), ["1"]);
    update(&mut broker, alice, "token alice 20000 write:*/*");
    assert_eq!(broker.received(alice).len(), 2);
    assert_eq!(
        broker.count(ME, "q"),
        (2, 0),
        "the first message remains with the channel"
    );
    broker.disconnect(alice);
    assert_eq!(broker.count(ME, "q"), (3, 0));
}

#[test]
fn cached_publish_permission_ends_immediately() {
    let (mut broker, alice) = with_token(ALL);
    broker.publish(alice, "q", "m");
    broker.publish(alice, "q", "m");
    update(&mut broker, alice, "token alice 20000 read:*/*");
    is_updated(&mut broker, alice);
    broker.publish(alice, "q", "m");
    let text = "ACCESS_REFUSED - write access to exchange 'amq.default' in vhost '/' refused for user 'alice'";
    broker.received(alice)[0].closes_channel(403, text, basic::Publish::ID);
    assert_eq!(broker.count(ME, "q"), (2, 0));
}

#[test]
fn invalid_secret_closes_the_connection() {
    for (secret, text) in [
        ("garbage", "NOT_ALLOWED - Secret update failed"),
        // The password of the stored user with the same name.
        (
            "alice",
            "NOT_ALLOWED - New secret was refused by one of the backends",
        ),
        (
            &format!("token bob 20000 {ALL}"),
            "NOT_ALLOWED - New secret was refused by one of the backends",
        ),
        (
            "token alice 20000 read:other/*",
            "NOT_ALLOWED - access to vhost '/' refused for user 'alice'",
        ),
    ] {
        let (mut broker, alice) = with_token(ALL);
        update(&mut broker, alice, secret);
        broker.received(alice)[0].closes_connection(530, text, UPDATE);
    }
}

#[test]
fn passwords_need_no_renewal() {
    let mut broker = TestBroker::new();
    broker.administer(Administration::PutUser {
        name: "bob".into(),
        password: None,
        previous_until_ms: None,
        tags: Default::default(),
    });
    let [configure, write, read] = [".*", ".*", ".*"].map(Into::into);
    broker.administer(Administration::SetPermissions {
        user: "bob".into(),
        configure,
        write,
        read,
    });
    let bob = broker.connect();
    broker.log_in_as(bob, "bob");
    update(&mut broker, bob, "garbage");
    is_updated(&mut broker, bob);
    assert_eq!(broker.next_deadline(bob), None);
}

#[test]
fn connections_close_with_their_user_or_virtual_host() {
    let users = |names: &[&str]| {
        names
            .iter()
            .map(|name| Arc::from(*name))
            .collect::<Vec<Arc<str>>>()
    };
    let mut broker = TestBroker::new();
    broker.administer(Administration::PutUser {
        name: "bob".into(),
        password: None,
        previous_until_ms: None,
        tags: Default::default(),
    });
    let [configure, write, read] = [".*", ".*", ".*"].map(Into::into);
    broker.administer(Administration::SetPermissions {
        user: "bob".into(),
        configure,
        write,
        read,
    });
    let bob = broker.connect();
    let alice = broker.connect();
    broker.log_in_as(bob, "bob");
    broker.log_in_by_token(alice, "alice", 100_000, ALL);
    for client in [bob, alice, ME] {
        broker.deleted(client, &users(&["alice", "carol"]), &users(&["other"]));
        assert_eq!(broker.received(client), []);
    }
    broker.deleted(bob, &users(&["carol", "bob"]), &[]);
    broker.received(bob)[0].closes_connection(
        320,
        "CONNECTION_FORCED - user 'bob' is deleted",
        (0, 0),
    );
    broker.deleted(alice, &[], &users(&["/"]));
    broker.received(alice)[0].closes_connection(
        320,
        "CONNECTION_FORCED - vhost '/' is deleted",
        (0, 0),
    );
    // The built-in user is converted to an ordinary user before its deletion.
    broker.deleted(ME, &users(&["guest"]), &[]);
    broker.received(ME)[0].closes_connection(
        320,
        "CONNECTION_FORCED - user 'guest' is deleted",
        (0, 0),
    );
}
