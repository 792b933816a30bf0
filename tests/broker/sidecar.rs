//! Applications that use a broker through a sidecar, without a password, a certificate or code for
//! reconnects.

use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use warren_amqp::{Failure, RabbitMqVersion, ToClient, ToServer, job};
use warren_testkit::machine::reserved_port::ReservedPort;
use warren_testkit::services::Switch;
use warren_testkit::{
    Broker, Connection, DataDirectory, Event, HANG, PodFiles, PodSidecar, request_as, to_queue,
    wait_until,
};

/// A broker with TLS that keeps its port over restarts, and the files that a pod has.
struct SidecarSetup {
    directory: DataDirectory,
    files: PodFiles,
    port: ReservedPort,
    claim_timeout: Duration,
}

impl SidecarSetup {
    /// Starts a broker that waits for claims until the test hangs.
    fn new() -> Result<(Self, Broker)> {
        Self::with_claim_timeout(HANG / 2)
    }

    fn with_claim_timeout(claim_timeout: Duration) -> Result<(Self, Broker)> {
        let setup = Self {
            directory: DataDirectory::new()?,
            files: PodFiles::new()?,
            port: ReservedPort::new()?,
            claim_timeout,
        };
        let broker = setup.start_broker()?;
        Ok((setup, broker))
    }

    fn start_broker(&self) -> Result<Broker> {
        let millis = self.claim_timeout.as_millis();
        let tls = self.files.broker_config(self.port.address);
        Broker::start_with_config(
            &self.directory,
            &format!("claim_timeout_ms = {millis}\n{tls}"),
        )
    }

    fn start_sidecar(&self) -> Result<PodSidecar> {
        self.files.start_sidecar(self.port.address.port())
    }
}

/// Bit of the last message. Its other bits are the number of messages before it.
const LAST: u64 = 1 << 63;

/// Publishes numbers to the queue `q`, each after the confirm of the one before, until `stop`.
fn publish_until(sidecar: SocketAddr, stop: &AtomicBool) -> Result<()> {
    let mut application = Connection::with_channel(sidecar)?;
    application.declare_queue("q", true, false)?;
    application.confirm_select()?;
    let mut published = 0_u64;
    loop {
        let is_last = stop.load(Ordering::SeqCst);
        let number = published | if is_last { LAST } else { 0 };
        application.publish(to_queue("q"), true, &number.to_be_bytes())?;
        published += 1;
        application.wait_for_confirms_after(published - 1, published)?;
        if is_last {
            return application.close();
        }
    }
}

/// Consumes until all messages have arrived. Repeated deliveries must have the flag `redelivered`.
fn consume_all(sidecar: SocketAddr) -> Result<()> {
    let mut application = Connection::with_channel(sidecar)?;
    application.declare_queue("q", true, false)?;
    application.consume("q", false, 10)?;
    let mut received = BTreeSet::new();
    let mut last = None;
    while last != Some(received.len() as u64) {
        let Event::Message(message) = application.receive()? else {
            continue;
        };
        let number = u64::from_be_bytes(message.body[..].try_into()?);
        ensure!(
            received.insert(number) || message.redelivered,
            "message {number} was published twice"
        );
        if number & LAST != 0 {
            last = Some((number & !LAST) + 1);
        }
        application.ack(message.delivery_tag, false)?;
    }
    application.close()
}

#[test]
fn applications_notice_no_restart_of_the_broker() -> Result<()> {
    const KILLS: u64 = 5;
    const RECEIVED: &str = "rabbitmq_global_messages_received_total{protocol=\"amqp091\"}";
    let (setup, broker) = SidecarSetup::new()?;
    let sidecar = setup.start_sidecar()?;
    let address = sidecar.address;
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let publisher = scope.spawn(|| publish_until(address, &stop));
        let consumer = scope.spawn(|| consume_all(address));
        let killed: Result<Broker> = (0..KILLS).try_fold(broker, |broker, _| {
            wait_until(HANG, || {
                let received = broker.metric(RECEIVED)?;
                Ok(received >= 20.0)
            })?;
            broker.kill()?;
            setup.start_broker()
        });
        stop.store(true, Ordering::SeqCst);
        // The applications need a broker until they end.
        let _broker = killed?;
        publisher.join().expect("no panic")?;
        consumer.join().expect("no panic")
    })
}

#[test]
fn sidecar_keeps_its_ca_while_the_file_is_missing() -> Result<()> {
    let (setup, _broker) = SidecarSetup::new()?;
    let sidecar = setup.start_sidecar()?;
    application_with_queue(&sidecar)?.close()?;
    std::fs::remove_file(setup.files.path("ca.crt"))?;
    application_with_queue(&sidecar)?.close()
}

/// Returns an application that has published the jobs 1 and 2 to the queue `q`.
fn application_with_queue(sidecar: &PodSidecar) -> Result<Connection> {
    let mut application = Connection::with_channel(sidecar.address)?;
    application.declare_queue("q", true, false)?;
    application.confirm_select()?;
    for body in [b"1", b"2"] {
        application.publish(to_queue("q"), true, body)?;
    }
    application.wait_for_confirms(2)?;
    Ok(application)
}

/// Like [`application_with_queue`], after the application has received the first job.
fn application_with_job(sidecar: &PodSidecar) -> Result<Connection> {
    let mut application = application_with_queue(sidecar)?;
    application.consume("q", false, 1)?;
    ensure!(application.receive_message()?.body == b"1");
    Ok(application)
}

#[test]
fn running_job_is_not_delivered_again_after_a_restart() -> Result<()> {
    let (setup, broker) = SidecarSetup::new()?;
    let sidecar = setup.start_sidecar()?;
    let mut application = application_with_job(&sidecar)?;
    broker.kill()?;
    let broker = setup.start_broker()?;
    // The answer follows the restoration.
    ensure!(application.declare_queue("q", true, false)? == (1, 1));
    let mut other = Connection::with_channel(broker.address)?;
    let second = other.get("q")?.context("the second job is ready")?;
    ensure!(second.body == b"2", "{second:?}");
    application.ack(1, false)?;
    application.close()?;
    ensure!(other.get("q")?.is_none(), "the acknowledgement was lost");
    Ok(())
}

#[test]
fn acknowledgement_during_an_outage_reaches_the_next_broker() -> Result<()> {
    let (setup, broker) = SidecarSetup::new()?;
    let sidecar = setup.start_sidecar()?;
    let mut application = application_with_job(&sidecar)?;
    broker.kill()?;
    application.ack(1, false)?;
    let _broker = setup.start_broker()?;
    let next = application.receive_message()?;
    ensure!(next.body == b"2", "{next:?}");
    Ok(())
}

/// Returns an application that holds the only message of `q`. Its first failed delivery moves that message to `dead`.
fn application_with_last_attempt(sidecar: &PodSidecar) -> Result<Connection> {
    let mut application = Connection::with_channel(sidecar.address)?;
    application.declare_queue("dead", true, false)?;
    application.declare_queue_with("q", |arguments| {
        arguments
            .put("x-queue-type", "quorum")
            .put("x-delivery-limit", 0)
            .put("x-dead-letter-exchange", "")
            .put("x-dead-letter-routing-key", "dead");
    })?;
    application.confirm_select()?;
    application.publish(to_queue("q"), true, b"1")?;
    application.wait_for_confirms(1)?;
    application.get_to_acknowledge("q")?.context("the job")?;
    Ok(application)
}

#[test]
fn release_on_a_broken_connection_is_not_a_failed_delivery() -> Result<()> {
    let (setup, broker) = SidecarSetup::new()?;
    let network = Switch::new(setup.port.address)?;
    let sidecar = setup.files.start_sidecar(network.address.port())?;
    let mut application = application_with_last_attempt(&sidecar)?;
    network.lead_to(&[]);
    application.send(1, ToServer::JobRelease(job::Release { delivery_tag: 1 }))?;
    network.lead_to(&[setup.port.address]);
    application.close()?;
    let mut other = Connection::with_channel(broker.address)?;
    ensure!(other.get("q")?.is_some(), "the job was dead-lettered");
    Ok(())
}

#[test]
fn failure_during_an_outage_keeps_its_cause() -> Result<()> {
    let (setup, broker) = SidecarSetup::new()?;
    let network = Switch::new(setup.port.address)?;
    let sidecar = setup.files.start_sidecar(network.address.port())?;
    let mut application = application_with_last_attempt(&sidecar)?;
    broker.kill()?;
    // A sidecar only tries another connection once it has noticed the outage.
    let listener = TcpListener::bind("127.0.0.1:0")?;
    network.lead_to(&[listener.local_addr()?]);
    listener.accept()?;
    application.send(1, ToServer::JobFail(Failure::ExitCode(3).method(1, true)))?;
    let broker = setup.start_broker()?;
    network.lead_to(&[setup.port.address]);
    wait_until(HANG, || {
        let messages = broker.api("/api/warren/queues/%2F/dead/messages")?;
        Ok(messages[0]["death"]["failure"] == "exit code 3")
    })
}

#[test]
fn job_of_an_application_that_exits_during_an_outage_keeps_its_place_in_the_queue() -> Result<()> {
    let (setup, broker) = SidecarSetup::new()?;
    let mut sidecar = setup.start_sidecar()?;
    let mut application = application_with_job(&sidecar)?;
    broker.kill()?;
    application.publish(to_queue("q"), true, b"3")?;
    drop(application);
    kill_process(Pid::from_child(&sidecar.process), Signal::TERM)?;
    let broker = setup.start_broker()?;
    ensure!(sidecar.process.wait()?.success());
    let mut other = Connection::with_channel(broker.address)?;
    let mut bodies = Vec::new();
    while let Some(message) = other.get("q")? {
        bodies.push(String::from_utf8(message.body)?);
    }
    ensure!(bodies == ["1", "2", "3"], "the queue has {bodies:?}");
    Ok(())
}

#[test]
fn job_of_a_killed_pod_is_delivered_again_after_the_claim_timeout() -> Result<()> {
    let (setup, broker) = SidecarSetup::with_claim_timeout(Duration::from_millis(500))?;
    let sidecar = setup.start_sidecar()?;
    let _application = application_with_job(&sidecar)?;
    let mut other = Connection::with_channel(broker.address)?;
    other.consume("q", false, 0)?;
    ensure!(other.receive_message()?.body == b"2");
    drop(sidecar);
    let again = other.receive_message()?;
    ensure!(again.body == b"1" && again.redelivered, "{again:?}");
    Ok(())
}

#[test]
fn drain_counts_the_job_of_a_sidecar_without_a_connection() -> Result<()> {
    let (setup, broker) = SidecarSetup::new()?;
    let sidecar = setup.start_sidecar()?;
    let _application = application_with_job(&sidecar)?;
    drop(sidecar);
    wait_until(HANG, || Ok(broker.api("/api/connections")? == json!([])))?;
    let path = "/api/warren/drains/127.0.0.1";
    let drain = json!({"seconds": 60});
    let (_, answer) = request_as("guest:guest", broker.management, "PUT", path, Some(&drain))?;
    ensure!(answer["unacked"] == 1, "{answer}");
    Ok(())
}

#[test]
fn claim_needs_the_permission_to_consume() -> Result<()> {
    ensure!(jobs_after_an_acknowledged_claim(".*")? == 1);
    ensure!(jobs_after_an_acknowledged_claim("")? == 2);
    Ok(())
}

/// Lets an application get job 1, and acknowledge it after a restart, with the permission `read`. Returns the number of remaining jobs.
fn jobs_after_an_acknowledged_claim(read: &str) -> Result<Value> {
    let (setup, broker) = SidecarSetup::new()?;
    let sidecar = setup.start_sidecar()?;
    let mut application = application_with_queue(&sidecar)?;
    let job = application
        .get_to_acknowledge("q")?
        .context("job 1 is ready")?;
    let permissions = json!({"configure": ".*", "write": ".*", "read": read});
    broker.put("/api/permissions/%2F/guest", &permissions)?;
    broker.kill()?;
    let broker = setup.start_broker()?;
    // The answer follows the restoration.
    application.declare_queue("q", true, false)?;
    application.ack(job.delivery_tag, false)?;
    application.close()?;
    Ok(broker.api("/api/queues/%2F/q")?["messages"].take())
}

#[test]
fn application_connects_before_the_broker_runs() -> Result<()> {
    let (setup, broker) = SidecarSetup::new()?;
    broker.kill()?;
    let sidecar = setup.start_sidecar()?;
    let address = sidecar.address;
    let application = thread::spawn(move || publish_until(address, &AtomicBool::new(true)));
    let _broker = setup.start_broker()?;
    application.join().expect("no panic")
}

#[test]
fn sidecar_ends_after_its_applications_and_requeues_their_messages() -> Result<()> {
    let (setup, broker) = SidecarSetup::new()?;
    let mut sidecar = setup.start_sidecar()?;
    let mut application = Connection::with_channel(sidecar.address)?;
    application.declare_queue("q", true, false)?;
    for body in [b"1", b"2"] {
        application.publish(to_queue("q"), true, body)?;
    }
    application.consume("q", false, 0)?;
    for _ in 0..2 {
        let event = application.receive()?;
        ensure!(matches!(event, Event::Message(_)), "{event:?}");
    }
    let process = Pid::from_child(&sidecar.process);
    kill_process(process, Signal::TERM)?;
    application.ack(1, false)?;
    application.close()?;
    ensure!(sidecar.process.wait()?.success());
    let mut other = Connection::with_channel(broker.address)?;
    let left = other
        .get("q")?
        .context("the second message is in the queue")?;
    ensure!(left.body == b"2" && left.redelivered, "{left:?}");
    ensure!(other.get("q")?.is_none(), "the acknowledgement was lost");
    Ok(())
}

#[test]
fn sidecar_ends_after_an_application_that_has_not_read_its_messages() -> Result<()> {
    const MESSAGES: u64 = 1_000;
    let (setup, broker) = SidecarSetup::new()?;
    let mut sidecar = setup.start_sidecar()?;
    let mut application = Connection::with_channel(sidecar.address)?;
    application.declare_queue("q", true, false)?;
    let message = || (to_queue("q"), true, vec![0; 1_024]);
    application.publish_all((0..MESSAGES).map(|_| message()))?;
    application.consume("q", false, 0)?;
    application.publish_all([message()])?;
    drop(application);
    kill_process(Pid::from_child(&sidecar.process), Signal::TERM)?;
    ensure!(sidecar.process.wait()?.success());
    let mut other = Connection::with_channel(broker.address)?;
    let (ready, consumers) = other.declare_queue("q", true, false)?;
    ensure!(u64::from(ready) >= MESSAGES && consumers == 0, "{ready}");
    Ok(())
}

#[test]
fn stall_of_the_broker_after_a_restart_neither_repeats_a_job_nor_expires_its_queue() -> Result<()> {
    const CLAIM_TIMEOUT: Duration = Duration::from_secs(15);
    let (setup, broker) = SidecarSetup::with_claim_timeout(CLAIM_TIMEOUT)?;
    let policy = json!({"pattern": "^q$", "definition": {"expires": CLAIM_TIMEOUT.as_millis()}});
    broker.put("/api/policies/%2F/expiry", &policy)?;
    let sidecar = setup.start_sidecar()?;
    let mut application = application_with_job(&sidecar)?;
    let signal_sidecar = |signal| kill_process(Pid::from_child(&sidecar.process), signal);

    // The stopped sidecar can't resume before the stall begins.
    signal_sidecar(Signal::STOP)?;
    broker.kill()?;
    let broker = setup.start_broker()?;
    let mut other = Connection::with_channel(broker.address)?;
    other.declare_queue("q", true, true)?;
    broker.freeze()?;
    thread::sleep(CLAIM_TIMEOUT + Duration::from_secs(1));
    broker.resume()?;
    other.declare_queue("q", true, true)?;
    signal_sidecar(Signal::CONT)?;

    application.ack(1, false)?;
    let next = application.receive_message()?;
    ensure!(next.body == b"2", "{next:?}");
    Ok(())
}

#[test]
fn full_virtual_host_nacks_only_applications_that_use_confirms() -> Result<()> {
    let (setup, broker) = SidecarSetup::new()?;
    let sidecar = setup.start_sidecar()?;
    let limit = "/api/vhost-limits/%2F/max-stored-bytes";
    broker.put(limit, &json!({"value": 0}))?;
    wait_until(HANG, || {
        Ok(broker.api("/api/vhosts/%2F")?["publishers_blocked"] == true)
    })?;
    let mut confirming = Connection::with_channel(sidecar.address)?;
    confirming.declare_queue("q", true, false)?;
    confirming.confirm_select()?;
    confirming.publish(to_queue("q"), true, b"nacked")?;
    confirming.expect(1, |method| matches!(method, ToClient::BasicNack(_)))?;

    let mut plain = Connection::with_channel(sidecar.address)?;
    plain.publish(to_queue("q"), true, b"waits")?;
    wait_until(HANG, || {
        Ok(broker
            .api("/api/connections?columns=state")?
            .to_string()
            .contains("blocked"))
    })?;
    broker.put(limit, &json!({"value": 1_000_000}))?;
    confirming.consume("q", true, 0)?;
    assert_eq!(confirming.receive_message()?.body, b"waits");
    Ok(())
}

#[test]
fn announced_version_decides_whether_a_nack_counts_towards_the_delivery_limit() -> Result<()> {
    for (setting, version, remaining) in [
        ("", RabbitMqVersion::V3_13, 0),
        ("rabbitmq_compatibility = 4.3", RabbitMqVersion::V4_3, 1),
    ] {
        let (directory, files, port) = (
            DataDirectory::new()?,
            PodFiles::new()?,
            ReservedPort::new()?,
        );
        let config = format!("{setting}\n{}", files.broker_config(port.address));
        let broker = Broker::start_with_config(&directory, &config)?;
        let sidecar = files.start_sidecar(port.address.port())?;
        for address in [broker.address, sidecar.address] {
            let mut greeted = Connection::raw(address)?;
            greeted.send_bytes(&warren_amqp::frame::PROTOCOL_HEADER)?;
            greeted.expect(0, |method| {
                matches!(method, ToClient::ConnectionStart(start) if RabbitMqVersion::announced_in(start.server_properties) == Some(version))
            })?;

            let mut client = Connection::with_channel(address)?;
            client.declare_queue_with("jobs", |arguments| {
                arguments
                    .put("x-queue-type", "quorum")
                    .put("x-delivery-limit", 2);
            })?;
            client.confirm_select()?;
            client.publish(to_queue("jobs"), true, b"poison")?;
            client.wait_for_confirms(1)?;
            for _ in 0..3 {
                let message = client.get_to_acknowledge("jobs")?.context("a message")?;
                client.requeue(message.delivery_tag, false)?;
            }
            assert_eq!(client.delete_queue("jobs")?, remaining, "{version:?}");
        }
    }
    Ok(())
}
