//! Heartbeats and deadlines, with a simulated clock.

use warren_amqp::frame::{HEARTBEAT, PROTOCOL_HEADER};
use warren_amqp::{ToServer, connection};
use warren_session::limits::{CLOSE_MILLIS, HANDSHAKE_MILLIS};

use super::test_broker::*;

/// Creates a connection with a heartbeat interval.
fn with_heartbeat(seconds: u16) -> TestBroker {
    let mut broker = TestBroker::empty();
    broker.connect();
    broker.log_in_with(ME, &[], seconds);
    broker
}

#[test]
fn silent_connection_is_dropped_after_ten_seconds() {
    let mut broker = TestBroker::empty();
    broker.connect();
    broker.pass_millis(ME, HANDSHAKE_MILLIS - 1);
    assert!(!broker.is_closed(ME));
    broker.pass_millis(ME, 1);
    assert!(broker.is_closed(ME));
    assert!(broker.received_bytes(ME).is_empty());
}

#[test]
fn slow_handshake_is_dropped_after_ten_seconds() {
    let mut broker = TestBroker::empty();
    broker.connect();
    for byte in PROTOCOL_HEADER {
        broker.send_bytes(ME, &[byte]);
        broker.pass_millis(ME, HANDSHAKE_MILLIS / 9);
    }
    assert!(!broker.is_closed(ME));
    broker.pass_millis(ME, HANDSHAKE_MILLIS / 9 + 9);
    assert!(broker.is_closed(ME));
}

#[test]
fn open_connection_without_heartbeats_has_no_deadline() {
    let broker = TestBroker::new();
    assert_eq!(broker.next_deadline(ME), None);
}

#[test]
fn heartbeats_are_sent_twice_per_interval() {
    let mut broker = with_heartbeat(10);
    broker.pass_millis(ME, 4_999);
    assert_eq!(broker.received(ME), []);
    broker.pass_millis(ME, 5_001);
    let received = broker.received(ME);
    assert!(
        received.len() == 2 && received.iter().all(SentFrame::is_heartbeat),
        "{received:?}"
    );
}

#[test]
fn client_silent_for_three_intervals_is_dropped() {
    let mut broker = with_heartbeat(2);
    broker.pass_millis(ME, 5_999);
    assert!(!broker.is_closed(ME));
    broker.pass_millis(ME, 1);
    assert!(broker.is_closed(ME));
}

#[test]
fn any_traffic_resets_the_heartbeat_deadline() {
    let mut broker = with_heartbeat(2);
    broker.pass_millis(ME, 5_000);
    broker.send_bytes(ME, &HEARTBEAT);
    broker.pass_millis(ME, 5_000);
    broker.send_bytes(ME, &HEARTBEAT[..3]);
    broker.pass_millis(ME, 5_999);
    assert!(!broker.is_closed(ME));
}

#[test]
fn messages_of_a_silent_client_are_requeued() {
    let mut broker = TestBroker::new();
    let silent = broker.connect();
    broker.log_in_with(silent, &[], 2);
    broker.open_channel(silent, 1);
    broker.queue(ME, "q");
    broker.publish(ME, "q", "a");
    assert_eq!(broker.consume(silent, "q", "t").len(), 1);
    broker.pass_millis(silent, 6_000);
    assert_eq!(bodies(&broker.consume(OTHER, "q", "t")), ["a"]);
}

#[test]
fn unanswered_close_drops_the_connection_after_five_seconds() {
    let mut broker = TestBroker::new();
    broker.shut_down(ME);
    broker.received(ME)[0].closes_connection(320, "CONNECTION_FORCED - stopping", (0, 0));
    broker.pass_millis(ME, CLOSE_MILLIS - 1);
    assert!(!broker.is_closed(ME));
    broker.pass_millis(ME, 1);
    assert!(broker.is_closed(ME));
}

#[test]
fn shutdown_closes_unfinished_handshakes_without_a_frame() {
    let mut broker = TestBroker::empty();
    broker.connect();
    broker.shut_down(ME);
    assert!(broker.is_closed(ME));
    assert!(broker.received_bytes(ME).is_empty());
}

#[test]
fn no_frames_are_read_after_close_ok() {
    let mut broker = TestBroker::new();
    broker.shut_down(ME);
    broker.received(ME);
    broker.send(ME, 0, ToServer::ConnectionCloseOk(connection::CloseOk));
    assert!(broker.is_closed(ME));
    broker.send(ME, 1, ToServer::QueueDeclare(declare("q")));
    assert!(broker.received_bytes(ME).is_empty());
}
