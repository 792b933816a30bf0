//! Backpressure while the sidecar's memory is full.

use warren_amqp::{BasicProperties, ToClient, ToServer, basic};
use warren_sidecar_protocol::Settings;

use crate::script::{Script, encode_content};

/// Size of a body that arrives in several frames.
const BODY: usize = 300_000;

#[test]
fn one_connection_finishes_its_publish_while_the_buffer_is_full() {
    let mut script = Script::with_channel(Settings::default());
    script.select_confirms();
    let publish = basic::Publish {
        exchange: "",
        routing_key: b"q",
        mandatory: false,
        immediate: false,
    };
    let mut message = Vec::new();
    ToServer::BasicPublish(publish).encode(1, &mut message);
    encode_content(1, &[0; BODY], &BasicProperties::default(), &mut message);
    let (begin, end) = message.split_at(BODY / 2);
    let consumed = script
        .connection
        .read_application(begin, 0, &mut script.output);
    assert!(script.connection.used_memory(&script.output).publishes >= begin.len());
    script.connection.set_buffer_full(true, &mut script.output);
    assert!(!script.connection.reads_application(&script.output));
    assert!(script.connection.needs_turn(&script.output));
    script.connection.begin_turn(0);
    assert!(script.connection.reads_application(&script.output));
    let rest = [&begin[consumed..], end].concat();
    script.application_bytes(&rest);
    assert!(!script.connection.reads_application(&script.output));
    assert_eq!(
        script.sent_to_broker().last().map(String::as_str),
        Some("basic.publish")
    );
    assert!(!script.connection.end_turn(&script.output));
    script.confirm(1);
    script.sent_to_application();
    assert!(script.connection.end_turn(&script.output));
}

#[test]
fn application_that_does_not_finish_its_message_gives_memory_to_others() {
    let mut script = Script::with_channel(Settings::default());
    script
        .connection
        .read_application(&[1], 0, &mut script.output);
    script.connection.set_buffer_full(true, &mut script.output);
    script.wait(60_000);
    assert!(
        !script.connection.has_application_left(),
        "it waits for others"
    );
    script.connection.begin_turn(script.now);
    script.wait(9_999);
    assert!(!script.connection.has_application_left());
    script.wait(1);
    assert!(script.connection.has_application_left());
    script.sent_to_broker();
    assert_eq!(script.connection.used_memory(&script.output).publishes, 0);
}

#[test]
fn wait_for_the_broker_does_not_count_for_the_turn_of_an_application() {
    let mut script = Script::with_channel(Settings::default());
    script.select_confirms();
    script.publish(b"first");
    script
        .connection
        .read_application(&[1], 0, &mut script.output);
    script.connection.set_buffer_full(true, &mut script.output);
    script.connection.begin_turn(0);
    script.wait(20_000);
    script.confirm(1);
    script.wait(1);
    assert!(!script.connection.has_application_left());
}

#[test]
fn one_connection_gets_its_delivery_while_others_wait() {
    let mut script = Script::with_channel(Settings::default());
    let deliver = basic::Deliver {
        consumer_tag: "c",
        delivery_tag: 1,
        redelivered: false,
        exchange: "",
        routing_key: b"q",
    };
    let mut message = Vec::new();
    ToClient::BasicDeliver(deliver).encode(1, &mut message);
    encode_content(1, &[0; BODY], &BasicProperties::default(), &mut message);
    script.connection.set_deliveries_full(true);
    assert!(
        script.connection.reads_broker(&script.output),
        "for confirms"
    );
    let consumed = script
        .connection
        .read_broker(&message[..BODY / 2], 0, &mut script.output);
    assert!(!script.connection.reads_broker(&script.output));
    assert!(script.connection.needs_turn(&script.output));
    script.connection.begin_turn(0);
    assert!(script.connection.reads_broker(&script.output));
    script
        .connection
        .read_broker(&message[consumed..], 0, &mut script.output);
    assert!(
        !script.connection.end_turn(&script.output),
        "the application has not read the message"
    );
    assert_eq!(script.output.application.len(), message.len());
    script.output.application.clear();
    assert!(script.connection.end_turn(&script.output));
}
