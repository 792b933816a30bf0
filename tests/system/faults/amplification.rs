//! Few bytes from a client that could become many in the broker.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::thread;

use anyhow::{Context, Result, ensure};
use warren_amqp::{Table, TableBuilder, ToServer, basic, queue};
use warren_testkit::pki::{self, Authority, Volume};
use warren_testkit::{Broker, Connection, DataDirectory, HANG, MemoryGroup, Settings, to_queue};

use crate::memory::small_broker;
use crate::shared_state::wait_until;

const MIB: u64 = 1 << 20;

#[test]
fn priorities_of_a_queue_count_at_its_declaration() -> Result<()> {
    let group = MemoryGroup::new(128 * MIB)?;
    let directory = DataDirectory::new()?;
    let broker = small_broker(&directory, &group)?;
    let mut client = Connection::with_channel(broker.address)?;
    let declare = |number: &u32| {
        let declared = client.declare_queue_with(&format!("queue-{number}"), |table| {
            table.put("x-max-priority", 255);
        });
        declared.is_ok()
    };
    let declared = (0..1_000).take_while(declare).count();
    ensure!((100..300).contains(&declared), "{declared} queues");
    Ok(())
}

/// Starts a broker with a TLS port. Returns it with its TLS files.
fn tls_broker(
    directory: &DataDirectory,
    group: &MemoryGroup,
    authority: &Authority,
) -> Result<(Broker, Volume)> {
    let server = authority.sign(|_| ())?;
    let volume = Volume::new(&[("tls.crt", &server.certificate), ("tls.key", &server.key)])?;
    let config = format!(
        "listeners.amqps = ['127.0.0.1:0']\ntls = {{ certificate = '{}', key = '{}' }}",
        volume.path("tls.crt").display(),
        volume.path("tls.key").display(),
    );
    let settings = Settings {
        config: &config,
        memory: Some(group),
        ..Settings::default()
    };
    Ok((Broker::start_with(directory, settings)?, volume))
}

/// Returns two TLS records with the first half of a long `ClientHello` (RFC 8446, sections 4 and 5.1).
fn unfinished_client_hello() -> Vec<u8> {
    const RECORD_BYTES: u16 = 16_000;
    let mut message = vec![1, 0x00, 0xff, 0x00];
    message.resize(2 * usize::from(RECORD_BYTES), 0);
    let mut records = Vec::new();
    for fragment in message.chunks(RECORD_BYTES.into()) {
        records.extend([22, 3, 1]);
        records.extend(RECORD_BYTES.to_be_bytes());
        records.extend(fragment);
    }
    records
}

#[test]
fn unfinished_tls_handshakes_cannot_use_all_memory() -> Result<()> {
    let group = MemoryGroup::new(80 * MIB)?;
    let directory = DataDirectory::new()?;
    let (broker, _files) = tls_broker(&directory, &group, &Authority::new()?)?;
    let address = broker.tls_address.context("the broker has no TLS port")?;
    let hello = unfinished_client_hello();

    let mut clients = Vec::new();
    for _ in 0..2_000 {
        let mut client = TcpStream::connect(address)?;
        // The broker may have closed the connection already.
        let _ = client.write_all(&hello);
        clients.push(client);
    }
    for mut client in clients {
        client.set_read_timeout(Some(HANG))?;
        let read = client.read_to_end(&mut Vec::new());
        let is_open = read.is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
        ensure!(!is_open, "an unfinished handshake stays open");
    }
    ensure!(group.kills()? == 0, "the kernel has ended the broker");
    Connection::with_channel(broker.address)?;
    Ok(())
}

#[test]
fn tls_buffers_of_a_connection_count_at_its_login() -> Result<()> {
    let group = MemoryGroup::new(128 * MIB)?;
    let directory = DataDirectory::new()?;
    let authority = Authority::new()?;
    let (broker, _files) = tls_broker(&directory, &group, &authority)?;
    let address = broker.tls_address.context("the broker has no TLS port")?;
    let tls = pki::client_config(&authority.pem(), None)?;
    let log_in = || pki::connect(address, &tls)?.log_in("guest", "guest", "/");

    let mut clients: Vec<_> = (0..900).map_while(|_| log_in().ok()).collect();
    ensure!(
        (600..700).contains(&clients.len()),
        "{} clients",
        clients.len()
    );
    let share = broker.metric("warren_memory_budget_limit_bytes{class=\"connections\"}")?;
    let used = broker.metric("warren_memory_budget_used_bytes{class=\"connections\"}")? / share;
    ensure!((0.95..1.05).contains(&used), "{used} of the share");
    clients.truncate(590);
    wait_until("closed connections have freed their share", || {
        clients.extend(log_in().ok());
        Ok(clients.len() == 630)
    })
}

/// Declares the stream `events`, and returns a publisher with confirms.
fn declare_stream(broker: &Broker) -> Result<Connection> {
    let mut publisher = Connection::with_channel(broker.address)?;
    publisher.declare_queue_with("events", |table| {
        table.put("x-queue-type", "stream");
    })?;
    publisher.confirm_select()?;
    Ok(publisher)
}

/// Returns a connection with 2,000 consumers of that stream.
fn many_consumers(broker: &Broker) -> Result<Connection> {
    let mut client = Connection::with_channel(broker.address)?;
    consume_stream(&mut client, 2_000)?;
    // The answer to `basic.qos`.
    client.receive()?;
    // The broker handles methods in order.
    client.declare_queue("events", true, true)?;
    Ok(client)
}

/// Adds consumers that begin at the first message of that stream.
fn consume_stream(client: &mut Connection, consumers: usize) -> Result<()> {
    let qos = basic::Qos {
        prefetch_size: 0,
        prefetch_count: u16::MAX,
        global: false,
    };
    client.send(1, ToServer::BasicQos(qos))?;
    let arguments = TableBuilder::build(|table| {
        table.put("x-stream-offset", "first");
    });
    let consume = basic::Consume {
        queue: "events",
        consumer_tag: "",
        no_local: false,
        no_ack: false,
        exclusive: false,
        no_wait: true,
        arguments: Table::new(&arguments),
    };
    for _ in 0..consumers {
        client.send(1, ToServer::BasicConsume(consume))?;
    }
    Ok(())
}

#[test]
fn connections_that_wait_for_a_shard_keep_no_uncounted_buffers() -> Result<()> {
    let group = MemoryGroup::new(128 * MIB)?;
    let directory = DataDirectory::new()?;
    let broker = small_broker(&directory, &group)?;
    let mut publisher = declare_stream(&broker)?;
    publisher.publish_all((0..1_000).map(|_| (to_queue("events"), true, vec![0; 10_000])))?;
    publisher.wait_for_confirms(1_000)?;
    // The inbox of a shard has room for the credit of 256 connections.
    let clients = (0..900).map(|_| Connection::with_small_window(broker.address));
    let mut clients = clients.collect::<Result<Vec<_>>>()?;
    for client in &mut clients {
        consume_stream(client, 1)?;
    }
    wait_until("the output of all clients is on disk", || {
        let in_memory = broker.metric("warren_memory_budget_used_bytes{class=\"output\"}")?;
        Ok(broker.metric("warren_paged_bytes")? > 0.0 && in_memory < MIB as f64)
    })?;
    ensure!(!broker.has_logged("other clients need the memory"));
    ensure!(group.kills()? == 0 && !broker.has_logged("memory use is near the limit"));
    Ok(())
}

#[test]
fn consumers_of_one_stream_do_not_get_their_whole_credit_at_once() -> Result<()> {
    let group = MemoryGroup::new(128 * MIB)?;
    let directory = DataDirectory::new()?;
    let broker = small_broker(&directory, &group)?;
    let mut publisher = declare_stream(&broker)?;
    let mut client = many_consumers(&broker)?;
    // The client has to read meanwhile. A broker that is short of memory closes clients that do not.
    let publisher = thread::spawn(move || {
        publisher.publish_all((0..10_000).map(|_| (to_queue("events"), true, Vec::new())))?;
        anyhow::Ok(publisher)
    });
    for delivery_tag in 1..=500_000 {
        client.receive_message()?;
        if delivery_tag % 1_000 == 0 {
            client.ack(delivery_tag, true)?;
        }
    }
    drop(client);
    publisher.join().expect("no panic")?;
    ensure!(group.kills()? == 0);
    Ok(())
}

#[test]
fn paged_messages_that_return_to_many_queues_are_not_read_at_once() -> Result<()> {
    const QUEUES: usize = 1_000;
    const MESSAGES: u64 = 40_000;
    let group = MemoryGroup::new(128 * MIB)?;
    let directory = DataDirectory::new()?;
    let broker = small_broker(&directory, &group)?;
    let mut client = Connection::with_channel(broker.address)?;
    let names: Vec<_> = (0..QUEUES)
        .map(|number| format!("queue-{number}"))
        .collect();
    client.declare_queues(names.iter().map(String::as_str))?;
    client.confirm_select()?;
    for name in names.iter().cycle().take(MESSAGES as usize) {
        client.publish(to_queue(name), false, &[0; 4_000])?;
    }
    client.wait_for_confirms(MESSAGES)?;
    let mut consumer = Connection::with_channel(broker.address)?;
    for name in &names {
        let consume = basic::Consume {
            queue: name,
            consumer_tag: "",
            no_local: false,
            no_ack: false,
            exclusive: false,
            no_wait: true,
            arguments: Table::default(),
        };
        consumer.send(1, ToServer::BasicConsume(consume))?;
    }
    (0..MESSAGES).try_for_each(|_| consumer.receive_message().map(drop))?;
    // All shards get their messages back at the same time, and have free consumers for them.
    consumer.requeue(MESSAGES, true)?;
    (0..MESSAGES).try_for_each(|_| consumer.receive_message().map(drop))?;
    ensure!(group.kills()? == 0);
    Ok(())
}

#[test]
fn consumers_of_a_stream_that_never_acknowledge_are_closed() -> Result<()> {
    let group = MemoryGroup::new(128 * MIB)?;
    let directory = DataDirectory::new()?;
    let broker = small_broker(&directory, &group)?;
    let mut publisher = declare_stream(&broker)?;
    let mut client = many_consumers(&broker)?;
    // The deliveries of the consumers alternate, so each needs its own entry in the session.
    let is_closed = (0..1_000).any(|_| {
        let published = publisher.publish(to_queue("events"), true, b"");
        published.is_ok() && (0..2_000).any(|_| client.receive_message().is_err())
    });
    ensure!(is_closed);
    wait_until("the broker logs the reason", || {
        Ok(broker.has_logged("closing connections: incomplete or unacknowledged messages"))
    })?;
    ensure!(group.kills()? == 0);
    Ok(())
}

#[test]
fn requests_that_wait_behind_a_declaration_cannot_use_all_memory() -> Result<()> {
    let group = MemoryGroup::new(128 * MIB)?;
    let directory = DataDirectory::new()?;
    let broker = small_broker(&directory, &group)?;
    let declare = ToServer::QueueDeclare(queue::Declare {
        queue: "orders",
        passive: false,
        durable: true,
        exclusive: false,
        auto_delete: false,
        no_wait: true,
        arguments: Table::new(&[]),
    });
    let mut frame = Vec::new();
    declare.encode(1, &mut frame);
    // The session handles one declaration at a time, and the others fill a whole read.
    let frames = frame.repeat((128 << 10) / frame.len());
    let clients = (0..900).map(|_| Connection::with_channel(broker.address));
    let mut clients = clients.collect::<Result<Vec<_>>>()?;
    let mut last = Connection::with_channel(broker.address)?;
    // The input of all clients arrives at once.
    broker.freeze()?;
    for client in &mut clients {
        client.send_bytes(&frames)?;
    }
    broker.resume()?;
    // This declaration waits behind those of the other clients.
    last.declare_queue("other", true, false)?;
    ensure!(group.kills()? == 0 && !broker.has_logged("memory use is near the limit"));
    Ok(())
}

#[test]
fn returned_messages_that_nobody_reads_cannot_use_all_memory() -> Result<()> {
    let group = MemoryGroup::new(128 * MIB)?;
    let directory = DataDirectory::new()?;
    let mut broker = small_broker(&directory, &group)?;
    let address = broker.address;
    let body = &vec![0; 4 << 20];
    let publish = move || -> Result<Vec<Connection>> {
        let mut clients = Vec::new();
        for _ in 0..20 {
            let mut client = Connection::with_small_window(address)?;
            let unroutable = basic::Publish {
                mandatory: true,
                ..to_queue("nowhere")
            };
            // The broker may close the connection.
            client.publish(unroutable, false, body).ok();
            clients.push(client);
        }
        Ok(clients)
    };
    let clients = thread::scope(|scope| {
        let threads = [(); 4].map(|()| scope.spawn(publish));
        threads.map(|thread| thread.join().expect("no panic"))
    });
    let clients: Result<Vec<_>> = clients.into_iter().collect();
    ensure!(broker.is_running()? && group.kills()? == 0);
    ensure!(broker.has_logged("closing the connection: cannot return its unroutable messages"));
    clients.map(drop)
}
