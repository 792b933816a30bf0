//! Tests of a real broker process: logins, TLS, quotas, invalid input, the command line and the sidecar.

mod audit;
mod backlogs;
mod backpressure;
mod cli;
mod cli_everyday;
mod cli_files;
mod cli_lists;
mod cli_messages;
mod cli_objects;
mod cli_tls;
mod cluster_strangers;
mod cold_backlog;
mod consumer_timeout;
mod dead_letter_changes;
mod dead_letters;
mod definitions;
mod fair_queues;
mod hostile_names;
mod identity;
mod legacy_encodings;
mod log_inspect;
mod metrics;
mod migration;
mod ordering;
mod proxies;
mod publish_once;
mod rabbitmq_commands;
mod rabbitmq_conf;
mod rabbitmqadmin;
mod rejected_publishes;
mod shovels;
mod sidecar;
mod slow_consumer;
mod subscriptions;
mod teams;
mod tls;
mod tls_reload;
mod tls_version_1;
mod tls_versions;
mod vhost_quotas;
mod work;

use std::io::{Read, Write};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rustix::fs::{CWD, FileType, Mode, mknodat};
use warren_amqp::content::encode_header;
use warren_amqp::frame::PROTOCOL_HEADER;
use warren_amqp::{BasicProperties, Frame, Table, ToClient, ToServer, basic, connection, queue};
use warren_testkit::fixtures::{MIB, broker, bystander, is_served};
use warren_testkit::{Broker, Connection, DataDirectory, HANG, HTTP_OK, to_queue};

/// Sends `connection.start-ok` with the mechanism PLAIN, even if the broker has not offered it.
fn send_password_of_guest(client: &mut Connection) -> Result<()> {
    let start_ok = connection::StartOk {
        client_properties: Table::EMPTY,
        mechanism: "PLAIN",
        response: b"\0guest\0guest",
        locale: "en_US",
    };
    Ok(client.send(0, ToServer::ConnectionStartOk(start_ok))?)
}

/// Encodes frames.
fn frames(frames: &[Frame<'_>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    frames.iter().for_each(|frame| frame.encode(&mut bytes));
    bytes
}

/// The method and header frames of a publish on channel 1 with `body_size` bytes.
fn publish_frames_without_body(body_size: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    ToServer::BasicPublish(to_queue("q")).encode(1, &mut bytes);
    encode_header(1, body_size, &BasicProperties::default(), &mut bytes);
    bytes
}

#[test]
fn password_mechanism_that_is_not_listed_is_refused() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start_with_config(&directory, "password_mechanisms = ['AMQPLAIN']")?;
    let mut client = Connection::raw(broker.address)?;
    ensure!(client.greet()? == "AMQPLAIN");
    send_password_of_guest(&mut client)?;
    client.wait_for_end()?;
    warren_testkit::wait_until(HANG, || Ok(broker.has_logged("password_mechanisms")))
}

#[test]
fn malformed_input_closes_only_its_connection() -> Result<()> {
    let (_directory, broker) = broker()?;
    let mut bystander = bystander(&broker)?;
    let body = |payload| {
        frames(&[Frame::Body {
            channel: 1,
            payload,
        }])
    };
    let method = |channel, payload| frames(&[Frame::Method { channel, payload }]);
    let cases: [(&str, Vec<u8>, u16); 13] = [
        (
            "a wrong frame end",
            b"\x01\x00\x01\x00\x00\x00\x01Ax".to_vec(),
            501,
        ),
        (
            "an unknown frame type",
            b"\x05\x00\x01\x00\x00\x00\x00\xce".to_vec(),
            501,
        ),
        (
            "a frame of 4 GiB",
            b"\x03\x00\x01\xff\xff\xff\xff".to_vec(),
            501,
        ),
        ("a method without ids", method(1, &[0, 60]), 501),
        (
            "a method with extra bytes",
            method(1, &[0, 60, 0, 20, 0, 0, 0, 0, 0, 0, 0, 0, 0, 7]),
            501,
        ),
        ("an unknown method", method(1, &[0, 60, 0, 200]), 540),
        ("a method for clients", method(1, &[0, 60, 0, 60, 0]), 503),
        (
            "a method of a channel on channel 0",
            method(0, &[0, 20, 0, 10, 0]),
            504,
        ),
        (
            "a channel that is not open",
            method(2, &[0, 60, 0, 110, 1]),
            504,
        ),
        (
            "a heartbeat on channel 1",
            frames(&[Frame::Heartbeat { channel: 1 }]),
            505,
        ),
        ("a body without a publish", body(b"abc"), 505),
        (
            "a publish within a publish",
            [
                publish_frames_without_body(3),
                publish_frames_without_body(3),
            ]
            .concat(),
            505,
        ),
        (
            "a body longer than announced",
            [publish_frames_without_body(3), body(b"abcd")].concat(),
            501,
        ),
    ];
    for (what, bytes, code) in cases {
        let mut connection = Connection::with_channel(broker.address)?;
        connection.send_bytes(&bytes)?;
        let (closed, text) = connection.closed_with().context(what)?;
        ensure!(closed == code, "{what} was answered by {closed} {text}");
        is_served(&mut bystander).context(what)?;
    }
    Ok(())
}

/// Time for which the broker leaves the socket open after `connection.close-ok`.
const CLOSE_GRACE: Duration = Duration::from_secs(1);

#[test]
fn client_closes_the_socket_first_after_close_ok() -> Result<()> {
    let (_directory, broker) = broker()?;
    for closes_socket in [true, false] {
        let mut leaving = Connection::open(broker.address)?;
        let begin = Instant::now();
        let close = connection::Close {
            reply_code: 200,
            reply_text: "",
            class_id: 0,
            method_id: 0,
        };
        leaving.call(0, ToServer::ConnectionClose(close))?;
        let (mut socket, rest) = leaving.into_parts();
        ensure!(rest.is_empty(), "close-ok is followed by {rest:?}");
        if closes_socket {
            socket.shutdown(std::net::Shutdown::Write)?;
        }
        ensure!(
            socket.read(&mut [0])? == 0,
            "the broker sent more after close-ok"
        );
        let open = begin.elapsed();
        println!("client closes its socket: {closes_socket}; end after {open:?}");
        ensure!(
            closes_socket || open >= CLOSE_GRACE,
            "the broker closed the socket first, after {open:?}"
        );
    }
    Ok(())
}

#[test]
fn unknown_protocol_gets_the_amqp_header_and_is_closed() -> Result<()> {
    let (_directory, broker) = broker()?;
    for bytes in [
        &b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"[..],
        b"\x16\x03\x01\x02\x00\x01",
        b"AMQP\x00\x01\x00\x00",
    ] {
        let mut stream = std::net::TcpStream::connect(broker.address)?;
        stream.set_read_timeout(Some(HANG))?;
        stream.write_all(bytes)?;
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer)?;
        ensure!(
            answer == PROTOCOL_HEADER,
            "{bytes:?} was answered by {answer:?}"
        );
    }
    Ok(())
}

/// Total time that the broker allows for a login.
const HANDSHAKE_GRACE: Duration = Duration::from_secs(5);

#[test]
fn connections_without_login_are_dropped() -> Result<()> {
    let (_directory, broker) = broker()?;
    let mut bystander = bystander(&broker)?;
    let first_words: [&[u8]; 4] = [
        b"",
        b"AMQ",
        &PROTOCOL_HEADER,
        b"AMQP\x00\x00\x09\x01\x01\x00\x00\x00\x00\x00",
    ];
    let waiting = first_words.map(|bytes| {
        // The broker's clock starts later, when it accepts the connection.
        let start = Instant::now();
        let connection = Connection::raw(broker.address);
        thread::spawn(move || -> Result<Duration> {
            let mut connection = connection?;
            connection.send_bytes(bytes)?;
            connection.wait_for_end()?;
            Ok(start.elapsed())
        })
    });
    let port_scan: Vec<_> = (0..200)
        .map(|_| Connection::raw(broker.address))
        .collect::<Result<_>>()?;
    drop(port_scan);
    is_served(&mut bystander)?;
    for thread in waiting {
        let Ok(waited) = thread.join() else {
            bail!("a waiting thread panicked")
        };
        let waited = waited?;
        println!("dropped after {waited:?}");
        ensure!(waited >= HANDSHAKE_GRACE, "dropped after {waited:?}");
    }
    is_served(&mut bystander)
}

#[test]
fn consumer_that_does_not_read_uses_no_memory() -> Result<()> {
    let (_directory, broker) = broker()?;
    let mut publisher = bystander(&broker)?;
    publisher.declare_queue("q", false, false)?;
    let body = vec![b'x'; 64 << 10];
    for _ in 0..1_000 {
        publisher.publish(to_queue("q"), false, &body)?;
    }
    ensure!(publisher.wait_for_confirms(1_000)? == 1_000);
    let before = broker.resident_bytes()?;
    let mut consumer = Connection::with_channel(broker.address)?;
    consumer.consume("q", false, 0)?;
    is_served(&mut publisher)?;
    let grown = broker.resident_bytes()?.saturating_sub(before);
    println!(
        "resident for a consumer that does not read 62 MiB: {} KiB",
        grown / 1024
    );
    ensure!(grown < 16 * MIB, "{grown} bytes");
    for number in 1..=1_000 {
        let message = consumer.receive_message()?;
        ensure!(message.delivery_tag == number && message.body.len() == body.len());
    }
    Ok(())
}

#[test]
fn publisher_that_does_not_read_returns_is_blocked_and_dropped() -> Result<()> {
    let (_directory, broker) = broker()?;
    let mut bystander = bystander(&broker)?;
    let mut publisher = Connection::with_channel(broker.address)?;
    let mut sender = publisher.sender()?;
    sender.set_send_timeout(HANG)?;
    let before = broker.resident_bytes()?;
    let start = Instant::now();
    // The broker stops reading, so a publish blocks. Then the broker closes the socket, so the
    // publish fails.
    let publishing = thread::spawn(move || {
        let unroutable = basic::Publish {
            mandatory: true,
            ..to_queue("unroutable")
        };
        let body = vec![b'x'; 64 << 10];
        (0..4_000)
            .take_while(|_| sender.publish(unroutable, false, &body).is_ok())
            .count()
    });
    let mut grown = 0;
    while !publishing.is_finished() {
        is_served(&mut bystander)?;
        grown = grown.max(broker.resident_bytes()?.saturating_sub(before));
        thread::sleep(Duration::from_millis(10));
    }
    let Ok(sent) = publishing.join() else {
        bail!("the publisher panicked")
    };
    println!(
        "resident for a publisher that does not read {} MiB: {} KiB; dropped after {:?}",
        sent >> 4,
        grown / 1024,
        start.elapsed()
    );
    ensure!(sent < 4_000, "the broker did not block the publisher");
    ensure!(grown < 16 * MIB, "{grown} bytes");
    // The client can still read the returns that the broker sent before.
    publisher.wait_for_end()
}

#[test]
fn client_that_reads_slowly_uses_no_memory() -> Result<()> {
    const MESSAGES: usize = 3_000;
    let (_directory, broker) = broker()?;
    let mut reader = Connection::with_small_window(broker.address)?;
    let mut sender = reader.sender()?;
    let before = broker.resident_bytes()?;
    let body = vec![b'x'; 64 << 10];
    let writing = thread::spawn(move || -> Result<()> {
        let unroutable = basic::Publish {
            mandatory: true,
            ..to_queue("unroutable")
        };
        (0..MESSAGES)
            .try_for_each(|_| sender.publish(unroutable, false, &body))
            .context("publish")
    });
    let mut most = 0;
    for number in 0..MESSAGES {
        reader.receive_message()?;
        if number % 100 == 0 {
            most = most.max(broker.resident_bytes()?.saturating_sub(before));
        }
    }
    let Ok(written) = writing.join() else {
        bail!("the writing thread panicked")
    };
    written?;
    println!(
        "resident at most while {} MiB went in and out: {} KiB",
        MESSAGES >> 4,
        most / 1024
    );
    ensure!(most < 12 * MIB, "{most} bytes");
    Ok(())
}

#[test]
fn publisher_that_reads_confirms_late_gets_all() -> Result<()> {
    const MESSAGES: u64 = 100_000;
    let (_directory, broker) = broker()?;
    let mut publisher = bystander(&broker)?;
    for _ in 0..MESSAGES {
        publisher.publish(to_queue("bystander"), true, b"a message of some bytes")?;
    }
    ensure!(publisher.wait_for_confirms(MESSAGES)? == MESSAGES);
    ensure!(publisher.declare_queue("bystander", true, true)?.0 == 100_000);
    Ok(())
}

#[test]
fn bodies_of_5_mib_survive_a_kill() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let mut publisher = bystander(&broker)?;
    let body: Vec<u8> = (0..5 * MIB).map(|at| (at % 251) as u8).collect();
    for _ in 0..3 {
        publisher.publish(to_queue("bystander"), true, &body)?;
    }
    ensure!(publisher.wait_for_confirms(3)? == 3);
    ensure!(publisher.get("bystander")?.context("the first")?.body == body);
    broker.kill()?;
    let broker = Broker::start(&directory)?;
    let mut consumer = Connection::with_channel(broker.address)?;
    consumer.consume("bystander", false, 1)?;
    let message = consumer.receive_message()?;
    ensure!(message.body == body);
    Ok(())
}

#[test]
fn durable_auto_delete_queue_survives_a_kill() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let mut connection = Connection::with_channel(broker.address)?;
    let declare = queue::Declare {
        queue: "temporary",
        passive: false,
        durable: true,
        exclusive: false,
        auto_delete: true,
        no_wait: false,
        arguments: Table::default(),
    };
    connection.call(1, ToServer::QueueDeclare(declare))?;
    connection.confirm_select()?;
    connection.publish(to_queue("temporary"), true, b"body")?;
    connection.wait_for_confirms(1)?;
    connection.consume("temporary", false, 1)?;
    broker.kill()?;
    let broker = Broker::start(&directory)?;
    let mut connection = Connection::with_channel(broker.address)?;
    let message = connection.get("temporary")?;
    ensure!(message.context("it was confirmed")?.body == b"body");
    // The broker still deletes the queue with its last consumer.
    connection.consume("temporary", false, 1)?;
    connection.close()?;
    let mut connection = Connection::with_channel(broker.address)?;
    ensure!(connection.declare_queue("temporary", true, true).is_err());
    Ok(())
}

#[test]
fn connection_has_up_to_2047_channels() -> Result<()> {
    let (_directory, broker) = broker()?;
    let mut connection = Connection::open(broker.address)?;
    (1..=2_047).try_for_each(|number| connection.open_channel(number))?;
    is_served_on_channel_1(&mut connection)?;
    connection.send(
        2_048,
        ToServer::ChannelOpen(warren_amqp::channel::Open { out_of_band: "" }),
    )?;
    let (code, text) = connection.closed_with()?;
    ensure!(code == 530, "{code} {text}");
    Ok(())
}

fn is_served_on_channel_1(connection: &mut Connection) -> Result<()> {
    connection.declare_queue("bystander", true, false)?;
    connection.confirm_select()?;
    is_served(connection)
}

#[test]
fn sigterm_closes_connections_with_320_and_exits_with_0() -> Result<()> {
    let (_directory, broker) = broker()?;
    let mut open = Connection::with_channel(broker.address)?;
    let mut in_handshake = Connection::raw(broker.address)?;
    in_handshake.send_bytes(&PROTOCOL_HEADER)?;
    in_handshake.expect(0, |method| matches!(method, ToClient::ConnectionStart(_)))?;
    ensure!(broker.http("/readyz")?.0 == HTTP_OK);
    broker.terminate()?;
    let (code, text) = open.closed_with()?;
    let expected = "CONNECTION_FORCED - broker forced connection closure with reason 'shutdown'";
    ensure!((code, text.as_str()) == (320, expected), "{code} {text}");
    in_handshake.wait_for_end()?;
    let status = broker.wait()?;
    ensure!(status.code() == Some(0), "{status}");
    Ok(())
}

#[test]
fn readiness_fails_while_a_stopping_node_waits_for_clients() -> Result<()> {
    let directory = DataDirectory::new()?;
    // The node waits five seconds for `connection.close-ok`. The grace period must be longer.
    let config = "[shutdown]\ngrace_seconds = 3600\n";
    let broker = Broker::start_with_config(&directory, config)?;
    for probe in ["/startupz", "/readyz", "/livez"] {
        ensure!(broker.http(probe)?.0 == HTTP_OK, "{probe}");
    }
    // This client never answers `connection.close`.
    let mut stubborn = Connection::with_channel(broker.address)?;
    let begin = Instant::now();
    broker.terminate()?;
    stubborn.expect(0, |method| matches!(method, ToClient::ConnectionClose(_)))?;
    let (status, reason) = broker.http("/readyz")?;
    ensure!(
        status == "HTTP/1.1 503 Service Unavailable" && reason == "stopping\n",
        "{status} {reason}"
    );
    ensure!(
        broker.http("/livez")?.0 == HTTP_OK,
        "the liveness probe fails"
    );
    ensure!(
        Connection::open(broker.address).is_err(),
        "the readiness probe succeeds"
    );
    let status = broker.wait()?;
    println!("the node stopped after {:?}", begin.elapsed());
    ensure!(status.code() == Some(0), "{status}");
    Ok(())
}

#[test]
fn node_stops_although_a_volume_hangs() -> Result<()> {
    let directory = DataDirectory::new()?;
    let [name, password, pipe] =
        ["name", "password", "pipe"].map(|file| directory.path().join(file));
    std::fs::write(&name, "operator")?;
    std::fs::write(&password, "secret")?;
    let config = format!(
        "[default_user]\nname_file = {name:?}\npassword_file = {password:?}\n[shutdown]\ngrace_seconds = 60\n"
    );
    let broker = Broker::start_with_config(&directory, &config)?;
    Connection::open_as(broker.address, "operator", "secret", "/")?;
    // From now on, a read of the password blocks until the test writes to the pipe.
    mknodat(CWD, &pipe, FileType::Fifo, Mode::RWXU, 0)?;
    std::fs::rename(&pipe, &password)?;
    ensure!(Connection::open_as(broker.address, "operator", "secret", "/").is_err());
    // A node that waits for the volume would exit with 1 after the grace period.
    println!("the node stopped after {:?}", broker.stop()?);
    Ok(())
}

#[test]
fn second_signal_ends_a_node_immediately() -> Result<()> {
    let directory = DataDirectory::new()?;
    let config = "[shutdown]\ngrace_seconds = 3600\n";
    let broker = Broker::start_with_config(&directory, config)?;
    let mut stubborn = Connection::with_channel(broker.address)?;
    broker.terminate()?;
    stubborn.expect(0, |method| matches!(method, ToClient::ConnectionClose(_)))?;
    broker.terminate()?;
    let status = broker.wait()?;
    ensure!(status.code() == Some(130), "{status}");
    Ok(())
}

/// Runs the broker with these arguments, which must fail, and returns its errors.
fn failure(arguments: &[&std::ffi::OsStr]) -> Result<String> {
    let output = Broker::output(arguments)?;
    ensure!(!output.status.success(), "the broker accepts {arguments:?}");
    Ok(String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
fn second_broker_on_a_data_directory_fails() -> Result<()> {
    let (directory, broker) = broker()?;
    let free_ports = [
        "--amqp",
        "127.0.0.1:0",
        "--metrics",
        "127.0.0.1:0",
        "--management",
        "127.0.0.1:0",
        "--data-dir",
    ]
    .map(AsRef::as_ref);
    let arguments = [
        &["serve".as_ref()],
        &free_ports[..],
        &[directory.path().as_os_str()],
    ]
    .concat();
    let errors = failure(&arguments)?;
    let path = directory.path().display().to_string();
    ensure!(
        errors.contains(&path) && errors.contains("in use by another broker"),
        "{errors}"
    );
    is_served(&mut bystander(&broker)?)
}

#[test]
fn error_names_a_port_in_use() -> Result<()> {
    let (_directory, broker) = broker()?;
    let other = DataDirectory::new()?;
    let address = broker.address.to_string();
    let arguments = [
        "serve",
        "--amqp",
        &address,
        "--metrics",
        "127.0.0.1:0",
        "--management",
        "127.0.0.1:0",
        "--data-dir",
    ]
    .map(AsRef::as_ref);
    let errors = failure(&[&arguments[..], &[other.path().as_os_str()]].concat())?;
    ensure!(
        errors.contains(&format!("cannot listen on {address}"))
            && errors.contains("another process"),
        "{errors}"
    );
    Ok(())
}

#[test]
fn configuration_errors_name_file_and_key() -> Result<()> {
    let directory = DataDirectory::new()?;
    let file = directory.path().join("warren.toml");
    let arguments = ["serve".as_ref(), "--config".as_ref(), file.as_os_str()];
    let path = file.display().to_string();
    let errors = failure(&arguments)?;
    ensure!(
        errors.contains(&path) && errors.contains("No such file"),
        "{errors}"
    );
    for (text, expected) in [
        ("data_dri = 1", "data_dri"),
        (
            "[listeners]\namqp = []",
            "listeners.amqp: must contain at least one address",
        ),
        ("data_dir =", "line 1"),
    ] {
        std::fs::write(&file, text)?;
        let errors = failure(&arguments)?;
        ensure!(errors.contains(expected), "{text} led to {errors}");
    }
    Ok(())
}
