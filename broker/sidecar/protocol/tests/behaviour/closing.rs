//! Closing channels and connections, and shutting down.

use warren_amqp::{BasicProperties, ToClient, ToServer, basic, channel, connection};
use warren_sidecar_protocol::{Settings, limits};

use super::script::{Script, consume, exclusive_queue};

fn close_connection() -> ToServer<'static> {
    ToServer::ConnectionClose(connection::Close {
        reply_code: 200,
        reply_text: "",
        class_id: 0,
        method_id: 0,
    })
}

fn close_channel() -> ToServer<'static> {
    ToServer::ChannelClose(channel::Close {
        reply_code: 200,
        reply_text: "",
        class_id: 0,
        method_id: 0,
    })
}

#[test]
fn channel_closes_after_the_last_confirm() {
    let mut script = Script::with_channel(Settings::default());
    script.publish(b"without confirms of its own");
    script.application(1, &close_channel());
    assert_eq!(script.sent_to_broker(), ["confirm.select", "basic.publish"]);
    script.broker(
        1,
        &ToClient::ConfirmSelectOk(warren_amqp::confirm::SelectOk),
    );
    script.confirm(1);
    assert_eq!(script.sent_to_broker(), ["channel.close"]);
    assert!(script.sent_to_application().is_empty());
    script.broker(1, &ToClient::ChannelCloseOk(channel::CloseOk));
    assert_eq!(script.sent_to_application(), ["channel.close-ok"]);
}

#[test]
fn publishes_outlive_an_application_that_closes_during_an_outage() {
    let mut script = Script::with_channel(Settings::default());
    script.disconnect();
    script.publish(b"last words");
    script.application(0, &close_connection());
    assert!(script.sent_to_application().is_empty() && script.connection.needs_broker());
    script.connect();
    let expected = ["channel.open", "confirm.select", "basic.publish"];
    assert_eq!(script.sent_to_broker(), expected);
    script.broker(1, &ToClient::ChannelOpenOk(channel::OpenOk));
    script.broker(
        1,
        &ToClient::ConfirmSelectOk(warren_amqp::confirm::SelectOk),
    );
    script.confirm(1);
    assert_eq!(script.sent_to_broker(), ["connection.close"]);
    script.broker(0, &ToClient::ConnectionCloseOk(connection::CloseOk));
    script.disconnect();
    assert_eq!(script.sent_to_application(), ["connection.close-ok"]);
    assert!(script.connection.is_finished());
}

#[test]
fn application_that_vanishes_leaves_its_publishes() {
    let mut script = Script::with_channel(Settings::default());
    script.consume("q", "a");
    script.publish(b"last words");
    script.connection.application_left(&mut script.output);
    script.reconnect();
    let repeated = script.sent_to_broker();
    assert!(repeated.contains(&"basic.publish".to_owned()));
    assert!(
        !repeated
            .iter()
            .any(|method| method.starts_with("basic.consume")),
        "{repeated:?}"
    );
}

/// The application opens a channel, consumes, publishes and exits, all before the broker is up.
#[test]
fn publishes_of_an_ended_application_keep_the_requests_before_them() {
    let ends: [fn(&mut Script); 2] = [
        |script| script.connection.application_left(&mut script.output),
        |script| script.application(0, &close_connection()),
    ];
    for end in ends {
        let mut script = Script::opening(Settings::default());
        script.wait(limits::OPEN_MILLIS);
        script.application(1, &ToServer::ChannelOpen(channel::Open { out_of_band: "" }));
        script.application(1, &ToServer::QueueDeclare(exclusive_queue("q")));
        script.application(1, &consume("q", "a"));
        script.publish(b"last words");
        end(&mut script);
        for _ in 0..2 {
            script.connect();
            let expected = [
                "channel.open",
                "queue.declare q",
                "confirm.select",
                "basic.publish",
            ];
            assert_eq!(script.sent_to_broker(), expected);
            script.disconnect();
        }
    }
}

/// The broker connection is lost while `basic.consume` is in flight.
#[test]
fn ended_application_does_not_consume_after_an_outage() {
    let mut script = Script::with_channel(Settings::default());
    script.application(1, &consume("q", "a"));
    script.publish(b"last words");
    script.connection.application_left(&mut script.output);
    script.reconnect();
    let expected = ["channel.open", "confirm.select", "basic.publish"];
    assert_eq!(script.sent_to_broker(), expected);
}

#[test]
fn stopped_sidecar_delivers_nothing_and_passes_acknowledgements() {
    let mut script = Script::with_channel(Settings::default());
    script.consume("q", "a");
    script.deliver(1, "a", &BasicProperties::default());
    script.sent_to_application();
    script.sent_to_broker();
    script.connection.stop();
    script.deliver(2, "a", &BasicProperties::default());
    assert!(script.sent_to_application().is_empty());
    // With `multiple`, 0 means the deliveries that the application has seen.
    let ack = basic::Ack {
        delivery_tag: 0,
        multiple: true,
    };
    script.application(1, &ToServer::BasicAck(ack));
    assert_eq!(script.sent_to_broker(), ["basic.ack 1"]);
}

#[test]
fn too_large_message_only_closes_its_channel() {
    let settings = Settings {
        message_bytes: 10,
        ..Settings::default()
    };
    let mut script = Script::with_channel(settings);
    script.sent_to_broker();
    script.publish(&[0; 11]);
    assert_eq!(script.sent_to_broker(), ["channel.close"]);
    script.broker(1, &ToClient::ChannelCloseOk(channel::CloseOk));
    let expected = "channel.close PRECONDITION_FAILED - message size 11 is larger than max size 10";
    assert_eq!(script.sent_to_application(), [expected]);
    script.application(1, &ToServer::ChannelCloseOk(channel::CloseOk));
    script.application(1, &ToServer::ChannelOpen(channel::Open { out_of_band: "" }));
    assert_eq!(script.sent_to_broker(), ["channel.open"]);
}

#[test]
fn late_frames_on_a_channel_with_an_error_are_ignored() {
    let mut script = Script::with_channel(Settings::default());
    script.broker(1, &ToClient::ChannelClose(channel_error(404)));
    let publish = basic::Publish {
        exchange: "",
        routing_key: b"q",
        mandatory: false,
        immediate: false,
    };
    // The content arrives with the next read.
    script.application(1, &ToServer::BasicPublish(publish));
    script.application(1, &ToServer::ChannelCloseOk(channel::CloseOk));
    assert_eq!(
        script.sent_to_application(),
        ["channel.close CODE - reason"]
    );
    assert_eq!(script.sent_to_broker(), ["channel.close-ok"]);
}

#[test]
fn channel_that_both_sides_close_can_be_opened_again() {
    let mut script = Script::with_channel(Settings::default());
    script.application(1, &close_channel());
    script.broker(1, &ToClient::ChannelClose(channel_error(406)));
    script.broker(1, &ToClient::ChannelCloseOk(channel::CloseOk));
    assert_eq!(script.sent_to_application(), ["channel.close-ok"]);
    script.application(1, &ToServer::ChannelOpen(channel::Open { out_of_band: "" }));
    script.broker(1, &ToClient::ChannelOpenOk(channel::OpenOk));
    assert_eq!(script.sent_to_application(), ["channel.open-ok"]);
}

#[test]
fn refused_publish_of_an_ended_application_is_not_repeated() {
    let mut script = Script::with_channel(Settings::default());
    script.publish(b"the broker does not accept it");
    script.application(0, &close_connection());
    script.broker(0, &broker_closes(540, 60));
    script.disconnect();
    assert!(!script.connection.needs_broker());
    assert_eq!(script.sent_to_application(), ["connection.close-ok"]);
}

#[test]
fn broker_with_little_memory_does_not_end_applications() {
    let mut script = Script::with_channel(Settings::default());
    script.broker(0, &broker_closes(506, 0));
    script.disconnect();
    assert!(script.sent_to_application().is_empty() && script.connection.needs_broker());
}

fn channel_error(reply_code: u16) -> channel::Close<'static> {
    channel::Close {
        reply_code,
        reply_text: "CODE - reason",
        class_id: 60,
        method_id: 40,
    }
}

fn broker_closes(reply_code: u16, class_id: u16) -> ToClient<'static> {
    ToClient::ConnectionClose(connection::Close {
        reply_code,
        reply_text: "CODE - reason",
        class_id,
        method_id: 0,
    })
}
