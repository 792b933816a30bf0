//! Deliveries that the sidecar must not claim. The simulation of claims covers the others.

use warren_amqp::{BasicProperties, ToClient, ToServer, basic, channel, claim, tx};
use warren_sidecar_protocol::Settings;

use super::script::Script;

/// The broker delivers a message that the sidecar can claim.
fn deliver(script: &mut Script) {
    let identity = claim::Identity {
        token: 1,
        sequence: 0,
    };
    script.broker(1, &ToClient::ClaimIdentity(identity));
    script.deliver(1, "c", &BasicProperties::default());
}

/// Reconnects, and returns whether the sidecar claims a message.
fn claims_after_a_reconnect(script: &mut Script) -> bool {
    script.reconnect();
    let sent = script.sent_to_broker();
    sent.iter().any(|it| it.starts_with("claim.request"))
}

fn consumer() -> Script {
    let mut script = Script::with_channel(Settings::default());
    script.consume("q", "c");
    script
}

#[test]
fn acknowledgement_is_repeated_unless_it_belongs_to_a_transaction() {
    for in_transaction in [false, true] {
        let mut script = consumer();
        deliver(&mut script);
        if in_transaction {
            script.program(1, &ToServer::TxSelect(tx::Select));
            script.broker(1, &ToClient::TxSelectOk(tx::SelectOk));
        }
        let ack = basic::Ack {
            delivery_tag: 1,
            multiple: false,
        };
        script.program(1, &ToServer::BasicAck(ack));
        let close = channel::Close {
            reply_code: 200,
            reply_text: "",
            class_id: 0,
            method_id: 0,
        };
        script.program(1, &ToServer::ChannelClose(close));
        assert_eq!(claims_after_a_reconnect(&mut script), !in_transaction);
    }
}

#[test]
fn delivery_that_has_crossed_basic_recover_is_not_claimed() {
    let mut script = consumer();
    script.program(1, &ToServer::BasicRecover(basic::Recover { requeue: true }));
    deliver(&mut script);
    script.broker(1, &ToClient::BasicRecoverOk(basic::RecoverOk));
    assert!(!claims_after_a_reconnect(&mut script));
}

#[test]
fn messages_of_a_program_that_ends_during_an_outage_are_returned_with_the_reconnect() {
    let mut script = consumer();
    deliver(&mut script);
    script.disconnect();
    script.publish(b"last words");
    let close = channel::Close {
        reply_code: 200,
        reply_text: "",
        class_id: 0,
        method_id: 0,
    };
    script.program(1, &ToServer::ChannelClose(close));
    script.connect();
    let sent = script.sent_to_broker();
    assert!(
        sent.iter().any(|it| it.starts_with("claim.request")),
        "{sent:?}"
    );
}
