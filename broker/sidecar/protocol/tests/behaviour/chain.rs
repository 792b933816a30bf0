//! Two relays in a row, as in a pod where `warren work` connects to the sidecar. Only the sidecar
//! resumes deliveries, so the worker's relay must not notice an outage of the broker.

use warren_amqp::{
    BasicProperties, Failure, ToClient, ToServer, basic, channel, claim, connection, job,
};
use warren_sidecar_protocol::{Settings, limits};

use super::script::{Script, consume, take};

const RENEWAL: ToServer<'_> = ToServer::BasicQos(basic::Qos {
    prefetch_size: 0,
    prefetch_count: 1,
    global: false,
});

/// The test plays the application of `worker` and the broker of `sidecar`.
struct Chain {
    worker: Script,
    sidecar: Script,
}

impl Chain {
    /// Returns a worker that has received one message and then cancelled its consumer.
    fn with_job() -> Self {
        let mut chain = Self {
            worker: Script::opening(Settings::default()),
            sidecar: Script::new(Settings::default()),
        };
        let worker = &mut chain.worker;
        worker
            .connection
            .broker_connected(b"guest", 0, &mut worker.output);
        chain.exchange();
        chain.sidecar.connect();
        chain.exchange();
        chain.send(1, &ToServer::ChannelOpen(channel::Open { out_of_band: "" }));
        chain.reply(1, &ToClient::ChannelOpenOk(channel::OpenOk));
        chain.send(1, &consume("q", "c"));
        let identity = ToClient::ClaimIdentity(claim::Identity {
            token: 1,
            sequence: 0,
        });
        let consumer_tag = "c";
        chain.reply(1, &identity);
        chain.reply(
            1,
            &ToClient::BasicConsumeOk(basic::ConsumeOk { consumer_tag }),
        );
        chain.reply(1, &identity);
        chain.sidecar.deliver(1, "c", &BasicProperties::default());
        let cancel = basic::Cancel {
            consumer_tag,
            no_wait: false,
        };
        chain.send(1, &ToServer::BasicCancel(cancel));
        chain.reply(
            1,
            &ToClient::BasicCancelOk(basic::CancelOk { consumer_tag }),
        );
        let received = chain.worker.sent_to_application();
        assert_eq!(received[3..], ["basic.deliver 1", "basic.cancel-ok"]);
        chain.sidecar.sent_to_broker();
        chain
    }

    /// Passes bytes between the two relays until both are quiet.
    fn exchange(&mut self) {
        loop {
            let up = take(&mut self.worker.output.broker);
            let down = take(&mut self.sidecar.output.application);
            if up.is_empty() && down.is_empty() {
                return;
            }
            if !up.is_empty() {
                self.sidecar.application_bytes(&up);
            }
            if !down.is_empty() {
                self.worker.broker_bytes(&down);
            }
        }
    }

    fn send(&mut self, channel: u16, method: &ToServer<'_>) {
        self.worker.application(channel, method);
        self.exchange();
    }

    fn reply(&mut self, channel: u16, method: &ToClient<'_>) {
        self.sidecar.broker(channel, method);
        self.exchange();
    }

    /// Lets one second pass, in which neither relay may give up on the other.
    fn pass_second(&mut self) {
        self.worker.wait(1_000);
        self.sidecar.wait(1_000);
        self.exchange();
        assert!(!self.worker.connection.needs_replacement());
        assert!(!self.sidecar.connection.has_application_left());
    }

    /// Ends the outage. The broker resumes the job with its tag 1.
    fn resume(&mut self) -> Vec<String> {
        self.sidecar.connect();
        let restored = self.sidecar.sent_to_broker();
        self.reply(1, &ToClient::ChannelOpenOk(channel::OpenOk));
        let granted = claim::RequestOk {
            token: 3,
            first_tag: 1,
            granted: &[1],
        };
        self.reply(1, &ToClient::ClaimRequestOk(granted));
        restored
    }
}

/// Longer than any timeout between the two relays.
const OUTAGE_SECS: usize = 2 * limits::BROKER_SILENCE_MILLIS as usize / 1_000;

#[test]
fn job_of_a_cancelled_consumer_is_renewed_and_resumed_across_an_outage() {
    let mut chain = Chain::with_job();
    chain.sidecar.disconnect();
    for _ in 0..OUTAGE_SECS {
        chain.send(1, &RENEWAL);
        chain.pass_second();
    }
    let restored = chain.resume();
    assert_eq!(
        restored[..2],
        ["channel.open", "claim.request token=1 messages=1"]
    );
    assert_eq!(restored[2..], ["basic.qos 1"; OUTAGE_SECS]);
    for _ in 0..OUTAGE_SECS {
        chain.reply(1, &ToClient::BasicQosOk(basic::QosOk));
    }
    let mut received = chain.worker.sent_to_application();
    received.retain(|it| it != "heartbeat");
    assert_eq!(received, ["basic.qos-ok"; OUTAGE_SECS]);
    chain.send(1, &ToServer::JobFail(Failure::Timeout.method(1, true)));
    assert_eq!(chain.sidecar.sent_to_broker(), ["job.fail 1 timed out"]);
}

#[test]
fn worker_that_closes_during_an_outage_waits_for_the_commit_of_its_release() {
    let mut chain = Chain::with_job();
    chain.sidecar.disconnect();
    chain.send(1, &ToServer::JobRelease(job::Release { delivery_tag: 1 }));
    let close = connection::Close {
        reply_code: 200,
        reply_text: "",
        class_id: 0,
        method_id: 0,
    };
    chain.send(0, &ToServer::ConnectionClose(close));
    for _ in 0..OUTAGE_SECS {
        chain.pass_second();
    }
    chain.resume();
    assert_eq!(
        chain.sidecar.sent_to_broker(),
        ["job.release 1", "claim.sync"]
    );
    assert_eq!(chain.worker.output.close_broker, None);
    chain.reply(0, &ToClient::ClaimSyncOk(claim::SyncOk));
    chain.reply(0, &ToClient::ConnectionCloseOk(connection::CloseOk));
    chain.sidecar.disconnect();
    chain.exchange();
    assert!(chain.worker.output.close_broker.is_some());
}
