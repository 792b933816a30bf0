//! The handshake, from the protocol header to `connection.open-ok`.

use std::vec::Vec;

use warren_amqp::frame::PROTOCOL_HEADER;
use warren_amqp::{Table, TableBuilder, ToClient, ToServer, Value, connection};
use warren_session::limits::{
    CHANNEL_MAX, FRAME_MAX, FRAME_MAX_BEFORE_OPEN, FRAME_MIN, HEARTBEAT_SECS,
};

use super::test_broker::*;

const LOGIN_REFUSED: &str = "ACCESS_REFUSED - Login was refused using authentication mechanism PLAIN. For details see the broker logfile.";

/// Returns a connection that has received `connection.start`.
fn started() -> TestBroker {
    let mut broker = TestBroker::empty();
    broker.connect();
    broker.send_bytes(ME, &PROTOCOL_HEADER);
    broker.received(ME);
    broker
}

fn log_in(
    broker: &mut TestBroker,
    capabilities: &[&str],
    mechanism: &str,
    response: &[u8],
) -> Vec<SentFrame> {
    let properties = client_properties(capabilities);
    broker.send(
        ME,
        0,
        ToServer::ConnectionStartOk(start_ok(Table::new(&properties), mechanism, response)),
    );
    broker.received(ME)
}

/// Returns a connection that has received `connection.tune`.
fn tuned() -> TestBroker {
    let mut broker = started();
    let received = log_in(
        &mut broker,
        &["authentication_failure_close"],
        "PLAIN",
        b"\0guest\0guest",
    );
    let tune = connection::Tune {
        channel_max: CHANNEL_MAX,
        frame_max: FRAME_MAX,
        heartbeat: HEARTBEAT_SECS,
    };
    assert_eq!(received[0].method(), ToClient::ConnectionTune(tune));
    broker
}

fn tune_ok(broker: &mut TestBroker, channel_max: u16, frame_max: u32) {
    let tune_ok = connection::TuneOk {
        channel_max,
        frame_max,
        heartbeat: 0,
    };
    broker.send(ME, 0, ToServer::ConnectionTuneOk(tune_ok));
}

#[test]
fn start_announces_capabilities_and_product() {
    let mut broker = TestBroker::empty();
    broker.connect();
    broker.send_bytes(ME, &PROTOCOL_HEADER);
    let received = broker.received(ME);
    let ToClient::ConnectionStart(start) = received[0].method() else {
        panic!("{received:?}")
    };
    assert_eq!(
        (start.version_major, start.version_minor, start.mechanisms),
        (0, 9, &b"PLAIN AMQPLAIN"[..])
    );
    let text = |name| {
        start
            .server_properties
            .get(name)
            .unwrap()
            .and_then(|value| value.as_str())
    };
    assert_eq!(text("product"), Some("RabbitMQ"));
    assert!(text("version").unwrap().starts_with("3.13."));
    let capabilities = start
        .server_properties
        .get("capabilities")
        .unwrap()
        .unwrap()
        .as_table()
        .unwrap();
    for name in [
        "publisher_confirms",
        "basic.nack",
        "consumer_cancel_notify",
        "authentication_failure_close",
    ] {
        assert_eq!(
            capabilities.get(name),
            Ok(Some(Value::Bool(true))),
            "{name}"
        );
    }
}

#[test]
fn protocol_header_may_arrive_in_pieces() {
    let mut broker = TestBroker::empty();
    broker.connect();
    broker.send_bytes(ME, &PROTOCOL_HEADER[..3]);
    assert!(broker.received_bytes(ME).is_empty());
    broker.send_bytes(ME, &PROTOCOL_HEADER[3..]);
    assert_eq!(broker.received(ME).len(), 1);
}

#[test]
fn wrong_protocol_header_is_answered_with_the_supported_one() {
    for bytes in [
        &b"GET / HTTP/1.1\r\n"[..],
        b"AMQP\x00\x01\x00\x00",
        b"\x16\x03\x01",
        b"AMQP\x00\x00\x09\x02",
    ] {
        let mut broker = TestBroker::empty();
        broker.connect();
        broker.send_bytes(ME, bytes);
        assert_eq!(broker.received_bytes(ME), PROTOCOL_HEADER, "{bytes:?}");
        assert!(broker.is_closed(ME));
    }
}

#[test]
fn plain_and_amqplain_are_accepted() {
    let table = TableBuilder::build(|table| {
        table
            .put("LOGIN", Value::LongString(b"guest"))
            .put("PASSWORD", Value::LongString(b"guest"));
    });
    for (mechanism, response) in [("PLAIN", &b"\0guest\0guest"[..]), ("AMQPLAIN", &table)] {
        let received = log_in(&mut started(), &[], mechanism, response);
        assert!(
            matches!(received[0].method(), ToClient::ConnectionTune(_)),
            "{mechanism}"
        );
    }
}

#[test]
fn login_failure_sends_close_with_the_capability() {
    for response in [&b"\0guest\0wrong"[..], b"\0nobody\0guest"] {
        let mut broker = started();
        let received = log_in(
            &mut broker,
            &["authentication_failure_close"],
            "PLAIN",
            response,
        );
        received[0].closes_connection(403, LOGIN_REFUSED, (0, 0));
        assert!(!broker.is_closed(ME), "waits for close-ok");
        broker.send(ME, 0, ToServer::ConnectionCloseOk(connection::CloseOk));
        assert!(broker.is_closed(ME));
    }
}

#[test]
fn login_failure_closes_the_socket_without_the_capability() {
    let mut broker = started();
    assert!(log_in(&mut broker, &[], "PLAIN", b"\0guest\0wrong").is_empty());
    assert!(broker.is_closed(ME));
}

#[test]
fn unknown_mechanism_or_malformed_response_closes_the_socket() {
    for (mechanism, response) in [
        ("EXTERNAL", &b""[..]),
        ("plain", b"\0guest\0guest"),
        ("PLAIN", b"nonsense"),
    ] {
        let mut broker = started();
        let received = log_in(
            &mut broker,
            &["authentication_failure_close"],
            mechanism,
            response,
        );
        assert!(
            received.is_empty() && broker.is_closed(ME),
            "{mechanism}: {received:?}"
        );
    }
}

#[test]
fn client_may_lower_the_limits() {
    let mut broker = tuned();
    tune_ok(&mut broker, 1, FRAME_MIN);
    let open = ToServer::ConnectionOpen(connection::Open { virtual_host: "/" });
    assert_eq!(
        broker.call(ME, 0, open).method(),
        ToClient::ConnectionOpenOk(connection::OpenOk)
    );
}

#[test]
fn limits_out_of_range_close_the_socket() {
    let pairs = [
        (0, FRAME_MAX),
        (CHANNEL_MAX + 1, FRAME_MAX),
        (1, 0),
        (1, FRAME_MIN - 1),
        (1, FRAME_MAX + 1),
    ];
    for (channel_max, frame_max) in pairs {
        let mut broker = tuned();
        tune_ok(&mut broker, channel_max, frame_max);
        assert!(broker.received_bytes(ME).is_empty());
        assert!(
            broker.is_closed(ME),
            "channel_max {channel_max}, frame_max {frame_max}"
        );
    }
}

#[test]
fn unknown_virtual_host_is_530() {
    let mut broker = tuned();
    tune_ok(&mut broker, 1, FRAME_MAX);
    let sent_frame = broker.call(
        ME,
        0,
        ToServer::ConnectionOpen(connection::Open {
            virtual_host: "nope",
        }),
    );
    sent_frame.closes_connection(
        530,
        "NOT_ALLOWED - vhost nope not found",
        connection::Open::ID,
    );
}

#[test]
fn frame_beyond_the_limit_before_open_is_501() {
    let mut broker = started();
    let [s3, s2, s1, s0] = (FRAME_MAX_BEFORE_OPEN + 1).to_be_bytes();
    broker.send_bytes(ME, &[1, 0, 0, s3, s2, s1, s0]);
    let received = broker.received(ME);
    let text = "FRAME_ERROR - type 1, channel 0: {frame_too_large,18433,18432}";
    received[0].closes_connection(501, text, (0, 0));
}

#[test]
fn unexpected_method_before_tune_ok_closes_the_socket() {
    for (number, method) in [
        (
            0,
            ToServer::ConnectionOpen(connection::Open { virtual_host: "/" }),
        ),
        (
            1,
            ToServer::ChannelOpen(warren_amqp::channel::Open { out_of_band: "" }),
        ),
    ] {
        for mut broker in [started(), tuned()] {
            broker.send(ME, number, method);
            assert!(broker.received_bytes(ME).is_empty());
            assert!(broker.is_closed(ME), "{}", method.name());
        }
    }
}

#[test]
fn unexpected_method_before_open_is_504_or_505() {
    let opening = || {
        let mut broker = tuned();
        tune_ok(&mut broker, 1, FRAME_MAX);
        broker
    };
    let again = connection::TuneOk {
        channel_max: 1,
        frame_max: FRAME_MAX,
        heartbeat: 0,
    };
    let sent_frame = opening().call(ME, 0, ToServer::ConnectionTuneOk(again));
    let text = "CHANNEL_ERROR - unexpected method in connection state opening";
    sent_frame.closes_connection(504, text, connection::TuneOk::ID);
    let sent_frame = opening().call(
        ME,
        1,
        ToServer::ChannelOpen(warren_amqp::channel::Open { out_of_band: "" }),
    );
    sent_frame.closes_connection(
        505,
        "UNEXPECTED_FRAME - channel 1 used before connection.open",
        (20, 10),
    );
}

#[test]
fn client_may_close_before_open() {
    let mut broker = tuned();
    let sent_frame = broker.call(ME, 0, close_connection());
    assert_eq!(
        sent_frame.method(),
        ToClient::ConnectionCloseOk(connection::CloseOk)
    );
    assert!(broker.is_closed(ME));
}

#[test]
fn capabilities_of_another_type_are_ignored() {
    let properties = TableBuilder::build(|table| {
        table.put("capabilities", true);
    });
    let mut broker = started();
    broker.send(
        ME,
        0,
        ToServer::ConnectionStartOk(start_ok(
            Table::new(&properties),
            "PLAIN",
            b"\0guest\0wrong",
        )),
    );
    assert!(broker.received_bytes(ME).is_empty());
    assert!(broker.is_closed(ME));
}

#[test]
fn malformed_client_properties_are_an_error() {
    let mut broker = started();
    let sent_frame = broker.call(
        ME,
        0,
        ToServer::ConnectionStartOk(start_ok(Table::new(b"\x05ab"), "PLAIN", b"")),
    );
    assert!(
        matches!(sent_frame.method(), ToClient::ConnectionClose(close) if close.reply_code == 541),
        "{sent_frame:?}"
    );
}
