//! Resource alarms and `connection.blocked`.

use std::vec;

use warren_amqp::{ToClient, ToServer, basic, connection};
use warren_session::limits::UNCONFIRMED_PUBLISHES;

use super::test_broker::*;

const REASON: Option<&str> = Some("low on disk");

/// Creates a broker with the queue `q`, and a third connection with `capabilities` and a heartbeat
/// interval of 2 s.
fn with_client(capabilities: &[&str]) -> (TestBroker, usize) {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    let client = broker.connect();
    broker.log_in_with(client, capabilities, 2);
    broker.open_channel(client, 1);
    (broker, client)
}

#[test]
fn publisher_is_blocked_during_an_alarm() {
    let (mut broker, client) = with_client(&["connection.blocked"]);
    broker.alarm(REASON);
    assert_eq!(
        broker.received(client),
        [],
        "the client has not published yet"
    );
    broker.publish(client, "q", "a");
    let blocked = connection::Blocked {
        reason: "low on disk",
    };
    let received = broker.received(client);
    assert_eq!(
        (received.len(), received[0].channel, received[0].method()),
        (1, 0, ToClient::ConnectionBlocked(blocked))
    );
    broker.publish(client, "q", "b");
    assert_eq!(
        (broker.received(client), broker.is_reading(client)),
        (vec![], false)
    );
    assert_eq!(broker.count(ME, "q"), (0, 0));
    broker.alarm(None);
    let received = broker.received(client);
    assert_eq!(
        (received.len(), received[0].method()),
        (1, ToClient::ConnectionUnblocked(connection::Unblocked))
    );
    assert_eq!(bodies(&broker.consume(OTHER, "q", "t")), ["a", "b"]);
}

#[test]
fn client_without_the_capability_is_blocked_silently() {
    let (mut broker, client) = with_client(&[]);
    broker.alarm(REASON);
    broker.publish(client, "q", "a");
    assert_eq!(
        (broker.received(client), broker.is_reading(client)),
        (vec![], false)
    );
    broker.alarm(None);
    assert_eq!(
        (broker.received(client), broker.count(ME, "q")),
        (vec![], (1, 0))
    );
}

#[test]
fn publish_started_before_the_alarm_is_finished() {
    let (mut broker, client) = with_client(&["connection.blocked"]);
    broker.send_bytes(client, &publish_head("q", 2));
    broker.alarm(REASON);
    broker.send_bytes(client, &body_frame(1, b"ab"));
    assert_eq!(
        (broker.received(client), broker.count(ME, "q")),
        (vec![], (1, 0))
    );
}

#[test]
fn consuming_connections_are_not_blocked() {
    let (mut broker, client) = with_client(&["connection.blocked"]);
    for body in ["a", "b"] {
        broker.publish(ME, "q", body);
    }
    broker.alarm(REASON);
    broker.publish(client, "nowhere", "blocks");
    broker.received(client);
    let held = broker.consume(OTHER, "q", "t");
    broker.send(OTHER, 1, ack(1, false));
    assert_eq!(
        (bodies(&held), broker.is_reading(OTHER)),
        (vec!["a", "b"], true)
    );
    broker.disconnect(OTHER);
    assert_eq!(broker.count(ME, "q"), (1, 0));
}

#[test]
fn blocked_connection_still_gets_deliveries() {
    let (mut broker, client) = with_client(&["connection.blocked"]);
    broker.publish(ME, "q", "a");
    assert!(broker.get(OTHER, "q").is_some());
    assert_eq!(broker.consume(client, "q", "t"), []);
    broker.alarm(REASON);
    broker.publish(client, "q", "blocks");
    broker.received(client);
    broker.disconnect(OTHER);
    assert_eq!(bodies(&messages(&broker.received(client))), ["a"]);
}

#[test]
fn blocked_connection_does_not_time_out() {
    let (mut broker, client) = with_client(&["connection.blocked"]);
    broker.alarm(REASON);
    broker.publish(client, "q", "a");
    broker.received(client);
    broker.pass_millis(client, 20_000);
    let received = broker.received(client);
    assert!(
        received.len() >= 19 && received.iter().all(SentFrame::is_heartbeat),
        "{received:?}"
    );
    assert!(!broker.is_closed(client));
    broker.alarm(None);
    broker.received(client);
    broker.pass_millis(client, 6_000);
    assert!(
        broker.is_closed(client),
        "the client is silent while the session reads"
    );
}

#[test]
fn short_alarm_is_not_reported_to_idle_publishers() {
    let (mut broker, client) = with_client(&["connection.blocked"]);
    broker.alarm(REASON);
    broker.alarm(None);
    broker.publish(client, "q", "a");
    assert_eq!(
        (broker.received(client), broker.count(ME, "q")),
        (vec![], (1, 0))
    );
}

#[test]
fn server_can_close_a_blocked_connection() {
    let (mut broker, client) = with_client(&["connection.blocked"]);
    broker.alarm(REASON);
    broker.publish(client, "q", "a");
    broker.received(client);
    broker.shut_down(client);
    broker.received(client)[0].closes_connection(320, "CONNECTION_FORCED - stopping", (0, 0));
    broker.send(client, 0, ToServer::ConnectionCloseOk(connection::CloseOk));
    assert!(broker.is_closed(client));
    assert_eq!(broker.count(ME, "q"), (0, 0));
}

#[test]
fn too_many_unconfirmed_publishes_pause_reading() {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    broker.confirms(ME, 1);
    broker.commits = false;
    let one = publish_head("q", 0);
    let all = usize::try_from(UNCONFIRMED_PUBLISHES).expect("a small limit");
    broker.send_bytes(ME, &one.repeat(all));
    assert!(!broker.is_reading(ME));
    broker.send_bytes(ME, &one);
    broker.commit();
    assert!(broker.is_reading(ME));
    let received = broker.received(ME);
    let last = ToClient::BasicAck(basic::Ack {
        delivery_tag: UNCONFIRMED_PUBLISHES + 1,
        multiple: false,
    });
    assert_eq!((received.len(), received[1].method()), (2, last));
}
