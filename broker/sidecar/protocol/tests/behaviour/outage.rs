//! What applications see while the broker is unreachable or refuses them.

use warren_amqp::{ToClient, ToServer, channel, connection, tx};
use warren_sidecar_protocol::{Output, Settings, limits};

use super::script::Script;

fn refused(reply_code: u16, reply_text: &str) -> ToClient<'_> {
    ToClient::ConnectionClose(connection::Close {
        reply_code,
        reply_text,
        class_id: 0,
        method_id: 0,
    })
}

#[test]
fn application_is_connected_before_the_broker_and_gets_the_reason_after_a_minute() {
    let mut script = Script::opening(Settings::default());
    script
        .connection
        .connect_failed("cannot connect", script.now);
    script.wait(limits::OPEN_MILLIS - 1);
    assert!(script.sent_to_application().is_empty());
    script.wait(1);
    assert_eq!(script.sent_to_application(), ["connection.open-ok"]);
    script.wait(limits::ACCEPT_MILLIS - limits::OPEN_MILLIS - 1);
    assert!(
        script
            .sent_to_application()
            .iter()
            .all(|method| method == "heartbeat")
    );
    script.wait(1);
    let expected = "connection.close NOT_ALLOWED - failed to connect to the broker within 60 s: cannot connect";
    assert_eq!(script.sent_to_application(), [expected]);
    assert!(!script.connection.needs_broker());
    script.wait(1);
    let is_closed = script.connection.is_application_closed();
    assert!(!is_closed, "the application has time for its answer");
}

#[test]
fn requests_before_the_first_connection_reach_the_broker() {
    let mut script = Script::opening(Settings::default());
    script.wait(limits::OPEN_MILLIS);
    script.application(1, &ToServer::ChannelOpen(channel::Open { out_of_band: "" }));
    assert_eq!(script.sent_to_application(), ["connection.open-ok"]);
    script.connect();
    assert_eq!(script.sent_to_broker(), ["channel.open"]);
    script.broker(1, &ToClient::ChannelOpenOk(channel::OpenOk));
    assert_eq!(script.sent_to_application(), ["channel.open-ok"]);
    script.wait(limits::ACCEPT_MILLIS);
    assert!(script.connection.needs_broker());
}

/// The broker rejects a token with 403 if the MessageQueue lists no ServiceAccounts, and with 530
/// if it only lists other ones.
#[test]
fn refused_login_names_the_remedy() {
    let settings = Settings {
        login_refused: "add the account".into(),
        ..Settings::default()
    };
    for (code, text, reason) in [
        (403, "ACCESS_REFUSED - Login was refused", "add the account"),
        (
            530,
            "NOT_ALLOWED - access to vhost '/' refused for user 'system:serviceaccount:shop:worker'",
            "add the account, with permissions for virtual host /",
        ),
        (530, "NOT_ALLOWED - vhost / not found", "vhost / not found"),
    ] {
        let mut script = Script::opening(settings.clone());
        for _ in 0..2 {
            script
                .connection
                .broker_connected(b"token", script.now, &mut script.output);
            script.broker(0, &refused(code, text));
            assert!(script.output.close_broker.is_some());
            script.disconnect();
        }
        let notice = format!("the broker refused the connection: {reason}");
        assert_eq!(script.output.notices, [notice]);
        assert!(
            script.connection.needs_broker(),
            "the account may be added in a moment"
        );
        script.wait(limits::ACCEPT_MILLIS);
        let closed = script.sent_to_application().concat();
        assert!(
            closed.ends_with(&format!("within 60 s: {reason}")),
            "{closed}"
        );
    }
}

#[test]
fn unreachable_broker_is_awaited_without_limit_and_refusal_is_not() {
    let mut script = Script::with_channel(Settings::default());
    script.disconnect();
    script
        .connection
        .connect_failed("cannot connect", script.now);
    for _ in 0..200 {
        script.wait(limits::ACCEPT_MILLIS / 2);
        script.application_bytes(&warren_amqp::frame::HEARTBEAT);
    }
    assert!(
        script
            .sent_to_application()
            .iter()
            .all(|method| method == "heartbeat")
    );
    script
        .connection
        .broker_connected(b"token", script.now, &mut script.output);
    script.broker(0, &refused(530, "NOT_ALLOWED - vhost / not found"));
    script.disconnect();
    // The operator gets this long to recreate a lost virtual host.
    script.wait(limits::ACCEPT_MILLIS - 1);
    let kept = script.sent_to_application().concat();
    assert!(!kept.contains("connection.close"), "{kept}");
    script.wait(1);
    let closed = script.sent_to_application().concat();
    assert!(closed.contains("vhost / not found"), "{closed}");
}

/// A broker that is slow to start can be reachable shortly before the operator has created the
/// users.
#[test]
fn first_refusal_starts_the_time_limit_again() {
    let settings = Settings {
        accept_millis: 10_000,
        ..Settings::default()
    };
    let mut script = Script::opening(settings);
    script.connection.connect_failed("cannot connect", 0);
    script.wait(9_999);
    for _ in 0..2 {
        script
            .connection
            .broker_connected(b"token", script.now, &mut script.output);
        script.broker(0, &refused(403, "ACCESS_REFUSED - Login was refused"));
        script.disconnect();
        script.wait(5_000);
    }
    let closed = script.sent_to_application().concat();
    assert!(
        closed.contains("within 10 s: the broker refused"),
        "{closed}"
    );
}

#[test]
fn full_buffer_blocks_the_application_until_the_broker_is_back() {
    let mut script = Script::with_channel(Settings::default());
    script.select_confirms();
    script.disconnect();
    script.sent_to_application();
    script.publish(&[0; 900]);
    assert!(script.connection.buffered() > 900);
    script.connection.set_buffer_full(true, &mut script.output);
    assert!(!script.connection.reads_application(&script.output));
    assert_eq!(script.sent_to_application(), ["connection.blocked"]);
    script.connect();
    assert!(
        script
            .sent_to_broker()
            .contains(&"basic.publish".to_owned())
    );
    for answer in [
        ToClient::ChannelOpenOk(channel::OpenOk),
        ToClient::ConfirmSelectOk(warren_amqp::confirm::SelectOk),
    ] {
        script.broker(1, &answer);
    }
    script.confirm(1);
    assert_eq!(script.connection.buffered(), 0);
    script.connection.set_buffer_full(false, &mut script.output);
    assert_eq!(
        script.sent_to_application(),
        ["basic.ack 1", "connection.unblocked"]
    );
    assert!(script.connection.reads_application(&script.output));
}

/// When an application misses its heartbeats, the sidecar closes the connection but keeps the
/// publishes.
#[test]
fn publishes_of_a_silent_application_reach_the_broker_after_a_long_outage() {
    let mut script = Script::with_channel(Settings::default());
    script.disconnect();
    script.publish(b"during the outage");
    script.wait(180_001);
    assert!(script.connection.has_application_left());
    let late = [1, 0, 1, 0, 0];
    let read = script
        .connection
        .read_application(&late, script.now, &mut script.output);
    assert_eq!(read, 0, "the application has left");
    script.connect();
    let sent = script.sent_to_broker();
    assert!(sent.contains(&"basic.publish".to_owned()), "{sent:?}");
}

#[test]
fn channel_waits_for_confirms_beyond_the_numbers_that_the_broker_remembers() {
    let mut script = Script::with_channel(Settings::default());
    for _ in 0..limits::UNCONFIRMED_PUBLISHES {
        script.publish(b"x");
        script.sent_to_broker();
    }
    assert!(!script.connection.reads_application(&Output::default()));
    script.confirm(1);
    assert!(script.connection.reads_application(&Output::default()));
}

#[test]
fn transaction_ends_with_the_broker() {
    let mut script = Script::with_channel(Settings::default());
    script.application(1, &ToServer::TxSelect(tx::Select));
    script.broker(1, &ToClient::TxSelectOk(tx::SelectOk));
    script.publish(b"in the transaction");
    script.sent_to_application();
    script.disconnect();
    let closed = script.sent_to_application().concat();
    assert!(
        closed.starts_with("channel.close PRECONDITION_FAILED - "),
        "{closed}"
    );
    script.connect();
    assert!(script.sent_to_broker().is_empty());
    script.application(1, &ToServer::ChannelCloseOk(channel::CloseOk));
    assert!(
        script.sent_to_broker().is_empty(),
        "the broker does not know the channel"
    );
    script.application(1, &ToServer::ChannelOpen(channel::Open { out_of_band: "" }));
    assert_eq!(script.sent_to_broker(), ["channel.open"]);
}

#[test]
fn errors_of_the_application_reach_it_and_shutdowns_do_not() {
    let mut script = Script::with_channel(Settings::default());
    script.broker(0, &refused(320, "CONNECTION_FORCED - shutdown"));
    script.disconnect();
    assert!(script.sent_to_application().is_empty() && script.connection.needs_broker());
    script.connect();
    script.broker(0, &refused(540, "NOT_IMPLEMENTED - immediate=true"));
    let expected = ["connection.close NOT_IMPLEMENTED - immediate=true"];
    assert_eq!(script.sent_to_application(), expected);
}

/// Returns a connection whose broker has just missed two heartbeat intervals.
fn with_silent_broker() -> Script {
    let mut script = Script::with_channel(Settings::default());
    script.wait(1_500);
    assert_eq!(script.sent_to_broker(), ["heartbeat"]);
    script.wait(4_500);
    assert!(!script.connection.needs_replacement());
    script.wait(1);
    assert!(script.connection.needs_replacement());
    script
}

#[test]
fn silent_connection_ends_one_heartbeat_after_the_answer_to_its_replacement() {
    let mut script = with_silent_broker();
    script.wait(20_000);
    script.connection.replacement_answered(script.now);
    script.wait(3_000);
    assert_eq!(script.output.close_broker, None);
    assert_eq!(script.connection.next_deadline(), Some(script.now + 1));
    script.wait(1);
    assert!(script.output.close_broker.is_some());
    script.disconnect();
    assert!(!script.connection.needs_replacement());
}

#[test]
fn silent_connection_that_continues_is_not_replaced() {
    let mut script = with_silent_broker();
    script.connection.replacement_answered(script.now);
    script.wait(2_000);
    script.connection.read_broker(
        &warren_amqp::frame::HEARTBEAT,
        script.now,
        &mut script.output,
    );
    assert!(!script.connection.needs_replacement());
    // The earlier replacement must not shorten the timeout for the next stall.
    script.wait(20_000);
    assert_eq!(script.output.close_broker, None);
}

#[test]
fn silent_connection_without_a_replacement_ends_after_a_minute() {
    let mut script = with_silent_broker();
    script.wait(53_999);
    assert_eq!(script.output.close_broker, None);
    script.wait(1);
    assert!(script.output.close_broker.is_some());
}

#[test]
fn silent_connection_ends_with_its_application() {
    let mut script = with_silent_broker();
    script.connection.application_left(&mut script.output);
    script.wait(1_500);
    assert!(script.output.close_broker.is_some());
}

#[test]
fn stall_of_the_sidecar_is_not_the_silence_of_the_broker() {
    let mut script = Script::with_channel(Settings::default());
    script.connection.discount_stall(script.now + 600_000);
    script.wait(600_000);
    assert_eq!(script.sent_to_application(), ["heartbeat"]);
    assert_eq!(script.sent_to_broker(), ["heartbeat"]);
    script.wait(4_500);
    assert!(!script.connection.needs_replacement());
    script.wait(1);
    assert!(script.connection.needs_replacement());
}

/// The ways in which a broker connection can end after ten seconds without traffic.
const ENDS_OF_SILENCE: [fn(&mut Script); 3] = [
    // The sidecar replaces it.
    |script| script.wait(10_000),
    // The network recovers, but the broker has already given up on the connection.
    |script| {
        script.wait(10_000);
        let heartbeat = &warren_amqp::frame::HEARTBEAT;
        script
            .connection
            .read_broker(heartbeat, script.now, &mut script.output);
    },
    // The sidecar itself has stalled.
    |script| {
        script.connection.discount_stall(script.now + 10_000);
        script.wait(10_000);
    },
];

/// Runs `prepare`, then returns whether the application gets an error for each of
/// [`ENDS_OF_SILENCE`].
fn errors_after_silence(prepare: impl Fn(&mut Script)) -> [bool; 3] {
    ENDS_OF_SILENCE.map(|end| {
        let mut script = Script::with_channel(Settings::default());
        prepare(&mut script);
        script.publish(b"unconfirmed");
        end(&mut script);
        script.reconnect();
        let repeated = script.sent_to_broker();
        assert!(
            repeated.contains(&"basic.publish".to_owned()),
            "{repeated:?}"
        );
        let received = script.sent_to_application();
        received
            .iter()
            .any(|method| method.starts_with("connection.close"))
    })
}

#[test]
fn application_learns_that_a_silence_has_cost_its_temporary_queue_or_replies() {
    let exclusive = errors_after_silence(|script| script.declare_exclusive("replies", "replies"));
    assert_eq!(exclusive, [true; 3]);
    let direct = errors_after_silence(|script| script.consume("amq.rabbitmq.reply-to", "replies"));
    assert_eq!(direct, [true; 3]);
}

#[test]
fn celery_worker_continues_after_a_silence() {
    let errors = errors_after_silence(|script| {
        for queue in ["celery@host.celery.pidbox", "celeryev.1"] {
            script.declare_exclusive(queue, queue);
        }
        script.consume("jobs", "jobs");
    });
    assert_eq!(errors, [false; 3]);
}

#[test]
fn alarm_of_the_broker_ends_with_its_connection() {
    let mut script = Script::with_channel(Settings::default());
    let blocked = connection::Blocked {
        reason: "low on memory",
    };
    script.broker(0, &ToClient::ConnectionBlocked(blocked));
    script.disconnect();
    let expected = ["connection.blocked", "connection.unblocked"];
    assert_eq!(script.sent_to_application(), expected);
}

/// An application publishes twice while the broker is refusing it, then waits until the sidecar
/// closes its connection.
fn refused_publisher(has_confirms: bool) -> Script {
    let mut script = Script::with_channel(Settings::default());
    if has_confirms {
        script.select_confirms();
    }
    script.disconnect();
    script
        .connection
        .broker_connected(b"token", script.now, &mut script.output);
    script.broker(0, &refused(403, "ACCESS_REFUSED - Login was refused"));
    script.disconnect();
    script.publish(b"first");
    script.publish(b"second");
    script.wait(limits::ACCEPT_MILLIS);
    assert!(
        script
            .sent_to_application()
            .concat()
            .contains("connection.close")
    );
    script.application(0, &ToServer::ConnectionCloseOk(connection::CloseOk));
    script.wait(100 * limits::ACCEPT_MILLIS);
    script
}

#[test]
fn publishes_without_confirms_wait_for_the_return_of_their_permission() {
    assert!(
        refused_publisher(true).connection.is_finished(),
        "the application repeats them"
    );
    let mut script = refused_publisher(false);
    assert!(script.connection.has_application_left() && script.connection.needs_broker());
    script.connect();
    assert_eq!(
        script
            .sent_to_broker()
            .concat()
            .matches("basic.publish")
            .count(),
        2
    );
}

#[test]
fn refused_publishes_block_neither_other_connections_nor_the_end_of_the_pod() {
    for is_stopping in [true, false] {
        let mut script = refused_publisher(false);
        if is_stopping {
            script.connection.stop();
        } else {
            script.connection.set_buffer_full(true, &mut script.output);
        }
        assert!(script.connection.next_deadline().unwrap() <= script.now);
        script.connection.tick(script.now, &mut script.output);
        assert!(script.connection.is_finished());
        assert_eq!(
            script.output.notices.last().unwrap(),
            "dropping publishes that the broker never confirmed: 2"
        );
    }
}
