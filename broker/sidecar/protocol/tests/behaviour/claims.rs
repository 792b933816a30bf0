//! Edge cases of resuming: deliveries that must not be resumed, or must be requeued. The `claims`
//! simulation covers the rest.

use warren_amqp::{
    BasicProperties, Failure, ToClient, ToServer, basic, channel, claim, connection, job, tx,
};
use warren_sidecar_protocol::Settings;

use super::script::Script;

/// The ways in which an application can stop consuming.
#[derive(Debug, Clone, Copy)]
enum Ending {
    ChannelClose,
    ConnectionClose,
    Exit,
}

const ENDINGS: [Ending; 3] = [Ending::ChannelClose, Ending::ConnectionClose, Ending::Exit];

const IDENTITY: ToClient<'_> = ToClient::ClaimIdentity(claim::Identity {
    token: 1,
    sequence: 0,
});

fn end(script: &mut Script, ending: Ending) {
    match ending {
        Ending::ChannelClose => {
            let close = channel::Close {
                reply_code: 200,
                reply_text: "",
                class_id: 0,
                method_id: 0,
            };
            script.application(1, &ToServer::ChannelClose(close));
        }
        Ending::ConnectionClose => {
            let close = connection::Close {
                reply_code: 200,
                reply_text: "",
                class_id: 0,
                method_id: 0,
            };
            script.application(0, &ToServer::ConnectionClose(close));
        }
        Ending::Exit => script.connection.application_left(&mut script.output),
    }
}

/// The broker delivers a resumable message.
fn deliver(script: &mut Script) {
    script.broker(1, &IDENTITY);
    script.deliver(1, "c", &BasicProperties::default());
}

/// The application acknowledges the message of [`deliver`].
fn acknowledge(script: &mut Script) {
    let ack = basic::Ack {
        delivery_tag: 1,
        multiple: false,
    };
    script.application(1, &ToServer::BasicAck(ack));
}

/// After a reconnect, the broker opens the channel and resumes one message under the new token 3.
fn grant(script: &mut Script) {
    script.broker(1, &ToClient::ChannelOpenOk(channel::OpenOk));
    let granted = claim::RequestOk {
        token: 3,
        first_tag: 1,
        granted: &[1],
    };
    script.broker(1, &ToClient::ClaimRequestOk(granted));
}

/// Returns the `claim.request`s that the sidecar has sent since the last call.
fn sent_claims(script: &mut Script) -> Vec<String> {
    let mut sent = script.sent_to_broker();
    sent.retain(|it| it.starts_with("claim.request"));
    sent
}

/// Reconnects, and returns whether the sidecar sends a `claim.request`.
fn claims_after_a_reconnect(script: &mut Script) -> bool {
    script.reconnect();
    !sent_claims(script).is_empty()
}

/// Returns an application whose consumer has the token 1.
fn consumer_with_token() -> Script {
    let mut script = Script::with_channel(Settings::default());
    script.broker(1, &IDENTITY);
    script.consume("q", "c");
    script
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
            script.application(1, &ToServer::TxSelect(tx::Select));
            script.broker(1, &ToClient::TxSelectOk(tx::SelectOk));
        }
        acknowledge(&mut script);
        end(&mut script, Ending::ChannelClose);
        assert_eq!(claims_after_a_reconnect(&mut script), !in_transaction);
    }
}

#[test]
fn delivery_that_has_crossed_basic_recover_is_not_claimed() {
    let mut script = consumer();
    script.application(1, &ToServer::BasicRecover(basic::Recover { requeue: true }));
    deliver(&mut script);
    script.broker(1, &ToClient::BasicRecoverOk(basic::RecoverOk));
    assert!(!claims_after_a_reconnect(&mut script));
}

#[test]
fn messages_of_an_application_that_ends_during_an_outage_are_returned_with_the_reconnect() {
    for ending in ENDINGS {
        let mut script = consumer();
        deliver(&mut script);
        script.disconnect();
        script.publish(b"last words");
        end(&mut script, ending);
        script.connect();
        let claims = sent_claims(&mut script);
        assert_eq!(claims, ["claim.request token=1 messages=0"], "{ending:?}");
    }
}

#[test]
fn queue_does_not_wait_for_a_consumer_that_has_ended_just_before_an_outage() {
    for ending in ENDINGS {
        let mut script = consumer_with_token();
        script.publish(b"last words");
        end(&mut script, ending);
        script.reconnect();
        let claims = sent_claims(&mut script);
        assert_eq!(claims, ["claim.request token=1 messages=0"], "{ending:?}");
    }
}

/// An empty claim with the original token would requeue the acknowledged message.
#[test]
fn last_acknowledgement_of_an_ended_application_survives_a_second_outage() {
    for ending in ENDINGS {
        let mut script = consumer_with_token();
        deliver(&mut script);
        acknowledge(&mut script);
        end(&mut script, ending);
        script.reconnect();
        grant(&mut script);
        script.reconnect();
        let claims = sent_claims(&mut script);
        assert_eq!(claims, ["claim.request token=3 messages=1"], "{ending:?}");
    }
}

#[test]
fn consumer_has_its_new_token_before_basic_consume_ok() {
    let mut script = consumer_with_token();
    deliver(&mut script);
    script.reconnect();
    grant(&mut script);
    script.reconnect();
    let claims = sent_claims(&mut script);
    assert_eq!(claims, ["claim.request token=3 messages=1"]);
}

#[test]
fn consumer_that_ends_during_its_claim_is_not_awaited_after_a_second_outage() {
    for ending in ENDINGS {
        let mut script = consumer_with_token();
        deliver(&mut script);
        script.reconnect();
        script.publish(b"last words");
        end(&mut script, ending);
        grant(&mut script);
        script.reconnect();
        let claims = sent_claims(&mut script);
        assert_eq!(claims, ["claim.request token=3 messages=0"], "{ending:?}");
    }
}

/// The two ways in which a worker requeues a job, and how they reach the broker with its tag 1.
fn job_outcomes(delivery_tag: u64) -> [(ToServer<'static>, &'static str); 2] {
    let fail = Failure::ExitCode(3).method(delivery_tag, true);
    [
        (ToServer::JobFail(fail), "job.fail 1 exit code 3"),
        (
            ToServer::JobRelease(job::Release { delivery_tag }),
            "job.release 1",
        ),
    ]
}

#[test]
fn job_outcome_gets_the_tag_of_the_current_connection() {
    for (outcome, expected) in job_outcomes(2) {
        let mut script = consumer();
        script.deliver(1, "c", &BasicProperties::default());
        script.reconnect();
        script.deliver(1, "c", &BasicProperties::default());
        script.sent_to_broker();
        script.application(1, &outcome);
        assert_eq!(script.sent_to_broker(), [expected]);
    }
}

#[test]
fn job_outcome_during_an_outage_is_delivered_even_if_the_worker_ends() {
    for ending in ENDINGS {
        for (outcome, expected) in job_outcomes(1) {
            let mut script = consumer_with_token();
            deliver(&mut script);
            script.disconnect();
            script.application(1, &outcome);
            end(&mut script, ending);
            script.connect();
            let claims = sent_claims(&mut script);
            assert_eq!(claims, ["claim.request token=1 messages=1"], "{ending:?}");
            grant(&mut script);
            assert_eq!(script.sent_to_broker(), [expected, "claim.sync"]);
        }
    }
}

#[test]
fn uncommitted_job_outcome_is_repeated_only_if_the_worker_still_holds_the_message() {
    for (outcome, expected) in job_outcomes(1) {
        let mut script = consumer_with_token();
        deliver(&mut script);
        script.application(1, &outcome);
        script.reconnect();
        let claims = sent_claims(&mut script);
        assert_eq!(claims, ["claim.request token=1 messages=1 if-held"]);
        grant(&mut script);
        assert_eq!(script.sent_to_broker(), [expected]);
    }
}

#[test]
fn job_outcome_is_not_repeated_for_the_next_attempt() {
    for (outcome, _) in job_outcomes(1) {
        let mut script = consumer_with_token();
        deliver(&mut script);
        script.application(1, &outcome);
        script.broker(1, &IDENTITY);
        script.deliver(2, "c", &BasicProperties::default());
        script.reconnect();
        let claims = sent_claims(&mut script);
        assert_eq!(claims, ["claim.request token=1 messages=1"]);
        grant(&mut script);
        assert_eq!(script.sent_to_broker(), [""; 0]);
    }
}
