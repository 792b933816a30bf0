//! The sidecar's HTTP delivery. The test plays the application, one request at a time.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use warren_testkit::machine::reserved_port::ReservedPort;
use warren_testkit::{Connection, HANG, to_queue, wait_until};

use super::{Setup, Worker};

struct Application(TcpListener);

/// A request that the application has read.
struct Request {
    /// The request line and the headers.
    head: String,
    body: String,
    stream: TcpStream,
}

impl Application {
    fn listen(port: &ReservedPort) -> Result<Self> {
        let listener = TcpListener::bind(port.address)?;
        listener.set_nonblocking(true)?;
        Ok(Self(listener))
    }

    /// Returns the next connection that has a request, skipping those that only probe the port.
    fn accept(&self) -> Result<TcpStream> {
        let mut accepted = None;
        wait_until(HANG, || match self.0.accept() {
            Ok((stream, _)) => {
                stream.set_read_timeout(Some(HANG))?;
                let has_request = stream.peek(&mut [0])? > 0;
                accepted = Some(stream);
                Ok(has_request)
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(false),
            Err(error) => Err(error.into()),
        })?;
        accepted.context("no request")
    }

    fn receive(&self) -> Result<Request> {
        let mut reader = BufReader::new(self.accept()?);
        let mut head = String::new();
        while reader.read_line(&mut head)? > 2 {}
        let length = head
            .lines()
            .find_map(|it| it.strip_prefix("content-length: "));
        let mut body = vec![0; length.unwrap_or("0").parse()?];
        reader.read_exact(&mut body)?;
        Ok(Request {
            head,
            body: String::from_utf8(body)?,
            stream: reader.into_inner(),
        })
    }

    /// Receives a request, and checks its body and attempt.
    fn expect(&self, body: &str, attempt: u32) -> Result<Request> {
        let request = self.receive()?;
        let has_attempt = request.head.contains(&format!("ce-attempt: {attempt}\r\n"));
        ensure!(
            request.body == body && has_attempt,
            "expected attempt {attempt} of '{body}', but got:\n{}{}",
            request.head,
            request.body
        );
        Ok(request)
    }
}

impl Request {
    fn respond(mut self, status: u16) -> Result<()> {
        let response = format!(
            "HTTP/1.1 {status} \r\nretry-after: 2\r\nconnection: close\r\ncontent-length: 0\r\n\r\n"
        );
        Ok(self.stream.write_all(response.as_bytes())?)
    }
}

fn start_sidecar(setup: &Setup, flags: &[&str]) -> Result<Worker> {
    let upstream = format!("--upstream=localhost:{}", setup.tls_port.address.port());
    let token = format!("--token={}", setup.files.path("password"));
    let ca = format!("--ca={}", setup.files.path("ca.crt"));
    let login = [
        "--listen=127.0.0.1:0",
        "--user=guest",
        &upstream,
        &token,
        &ca,
    ];
    Worker::start(&[&["sidecar"], &login[..], flags].concat())
}

/// Starts a sidecar that delivers `jobs` to `port`.
fn deliver_to(setup: &Setup, port: &ReservedPort, flags: &[&str]) -> Result<Worker> {
    let port = format!("--port={}", port.address.port());
    start_sidecar(setup, &[&["--queue=jobs", &port], flags].concat())
}

#[test]
fn message_arrives_as_a_cloud_event() -> Result<()> {
    let (setup, port) = (Setup::with_attempts(1)?, ReservedPort::new()?);
    let application = Application::listen(&port)?;
    let mut sidecar = deliver_to(&setup, &port, &["--path=/events"])?;
    let properties = json!({
        "message_id": "7",
        "type": "shop.order",
        "content_type": "application/json",
        "timestamp": 1_800_000_000,
        "headers": {"tenant": "acme", "traceparent": "00-1-2-01"},
    });
    setup.publish_with("{}", properties)?;
    let request = application.expect("{}", 1)?;
    for line in [
        "POST /events HTTP/1.1",
        "connection: close",
        "ce-specversion: 1.0",
        "ce-id: 7",
        "ce-source: /queues/jobs",
        "ce-type: shop.order",
        "ce-time: 2027-01-15T08:00:00Z",
        "content-type: application/json",
        "traceparent: 00-1-2-01",
        "warren-header-tenant: acme",
    ] {
        let head = &request.head;
        ensure!(head.lines().any(|it| it == line), "no '{line}' in:\n{head}");
    }
    // A running request may finish after SIGTERM.
    sidecar.terminate()?;
    sidecar.wait_for("after the running jobs finish")?;
    request.respond(204)?;
    sidecar.succeed()?;
    setup.check_empty()
}

#[test]
fn status_decides_between_retry_back_off_and_dead_letter() -> Result<()> {
    let (setup, port) = (Setup::with_attempts(3)?, ReservedPort::new()?);
    let application = Application::listen(&port)?;
    let _sidecar = deliver_to(&setup, &port, &[])?;
    setup.publish("retried")?;
    let start = Instant::now();
    for (attempt, status) in [(1, 429), (1, 404), (2, 503), (2, 302), (3, 500)] {
        application.expect("retried", attempt)?.respond(status)?;
    }
    ensure!(start.elapsed().as_secs() >= 4, "Retry-After was ignored");
    assert_eq!(setup.take_dead_letter()?, "retried: HTTP 500");
    setup.publish("invalid")?;
    application.expect("invalid", 1)?.respond(422)?;
    assert_eq!(setup.take_dead_letter()?, "invalid: HTTP 422");
    Ok(())
}

#[test]
fn starting_or_stopping_application_costs_no_attempt() -> Result<()> {
    let (setup, port) = (Setup::with_attempts(1)?, ReservedPort::new()?);
    setup.publish("first")?;
    let mut sidecar = deliver_to(&setup, &port, &[])?;
    sidecar.wait_for("waiting for the application to listen")?;
    let application = Application::listen(&port)?;
    // It opens its port, but exits before reading the request.
    drop(application.accept()?);
    application.expect("first", 1)?.respond(200)?;

    // It restarts between two messages.
    drop(application);
    setup.publish("second")?;
    let waits = |count| Ok(sidecar.output().matches("application to listen").count() == count);
    wait_until(HANG, || waits(2))?;
    let application = Application::listen(&port)?;

    // It exits in the middle of a request, and then Kubernetes stops the sidecar.
    let request = application.expect("second", 1)?;
    drop((application, request));
    wait_until(HANG, || waits(3))?;
    sidecar.terminate()?;
    sidecar.succeed()?;
    assert_eq!(setup.take("jobs")?["payload"], "second");
    setup.check_empty()
}

#[test]
fn message_that_crashes_the_application_is_dead_lettered() -> Result<()> {
    let (setup, port) = (Setup::with_attempts(1)?, ReservedPort::new()?);
    let application = Application::listen(&port)?;
    let sidecar = deliver_to(&setup, &port, &[])?;
    setup.publish("poison")?;
    let request = application.expect("poison", 1)?;
    drop((application, request));
    sidecar.wait_for("waiting for the application to listen")?;
    let _restarted = Application::listen(&port)?;
    assert_eq!(setup.take_dead_letter()?, "poison: no HTTP response");
    Ok(())
}

#[test]
fn request_that_exceeds_the_timeout_is_a_failed_attempt() -> Result<()> {
    let (setup, port) = (Setup::with_attempts(1)?, ReservedPort::new()?);
    let _application = Application::listen(&port)?;
    let url = format!("http://{}", port.address);
    let _worker = setup.work(&["--post", &url, "--timeout=100ms"])?;
    setup.publish("slow")?;
    assert_eq!(setup.take_dead_letter()?, "slow: timed out");
    Ok(())
}

#[test]
fn application_that_never_reads_does_not_hold_the_buffer() -> Result<()> {
    let (setup, port) = (Setup::with_attempts(2)?, ReservedPort::new()?);
    let _application = Application::listen(&port)?;
    let _sidecar = deliver_to(&setup, &port, &["--timeout=1s"])?;
    let mut client = Connection::with_channel(setup.broker.address)?;
    client.publish(to_queue("jobs"), true, &vec![0; 15 << 20])?;
    wait_until(HANG, || Ok(client.get("dead")?.is_some()))
}

#[test]
fn wrong_port_or_path_costs_no_attempt() -> Result<()> {
    let (setup, port) = (Setup::with_attempts(1)?, ReservedPort::new()?);
    let application = Application::listen(&port)?;
    let mut sidecar = deliver_to(&setup, &port, &[])?;
    setup.publish("job")?;
    application
        .receive()?
        .stream
        .write_all(b"-ERR unknown command\r\n")?;
    sidecar.wait_for("does not speak plain HTTP/1.1; check the port")?;
    application.expect("job", 1)?.respond(405)?;
    sidecar.wait_for("does not accept POST requests (HTTP 405); check the path")?;
    sidecar.terminate()?;
    sidecar.succeed()?;
    assert_eq!(setup.take("jobs")?["payload"], "job");
    setup.check_empty()
}

#[test]
fn sidecar_waits_for_a_queue_that_it_may_consume() -> Result<()> {
    let (setup, port) = (Setup::with_attempts(1)?, ReservedPort::new()?);
    let _application = Application::listen(&port)?;
    let port = format!("--port={}", port.address.port());
    let sidecar = start_sidecar(&setup, &["--queue=late", &port])?;
    sidecar.wait_for("no queue 'late'")?;
    setup
        .broker
        .put("/api/queues/%2F/late", &json!({"durable": true}))?;
    sidecar.wait_for("warrenmq.dev/allow-no-dead-letters")?;
    let opt_out = "--allow-no-dead-letters=true";
    start_sidecar(&setup, &["--queue=late", &port, opt_out])?.wait_for("waiting for messages")
}

#[test]
fn invalid_annotation_ends_the_sidecar() -> Result<()> {
    for (flags, error) in [
        (["--queue=jobs", "--port=http"], "--port"),
        (["--queue=jobs", "--path=events"], "such as /jobs"),
        (["--queue=jobs", "--timeout=30"], "such as 30s"),
        (["--queue=jobs", "--concurrency=0"], "--concurrency"),
        (["--path=/", "--port=80"], "--queue"),
    ] {
        let arguments = [&["sidecar", "--upstream=localhost:1"], &flags[..]].concat();
        Worker::start(&arguments)?.fail_with(error)?;
    }
    Ok(())
}
