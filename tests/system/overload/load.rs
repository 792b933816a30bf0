//! Kinds of load. Each fills memory or uses CPU time without regard to others.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;
use warren_amqp::content::encode_header;
use warren_amqp::{
    BasicProperties, Table, TableBuilder, ToServer, basic, channel, confirm, queue, tx,
};
use warren_storage::Random;
use warren_testkit::{Broker, Connection, Event, request_as, to_exchange, to_queue};

/// Connections for each kind of load.
const CONNECTIONS: u64 = 8;

/// Further connections for each connection of [`Load::UnreadMessages`].
const UNREAD_CONNECTIONS: usize = 40;

/// Further connections for each connection of [`Load::UnfinishedFrames`].
const PARTIAL_CONNECTIONS: usize = 150;

/// Size of a large body, just below the default of `max_message_bytes`.
const LARGE_BODY: usize = 15 << 20;

/// Large messages that each connection publishes. More would only fill the disk.
const LARGE_MESSAGES: u64 = 2;

/// Queues in a chain of dead letters.
const CHAIN_QUEUES: usize = 100;

/// Shovels of [`Load::Shovels`]. A policymaker may have 50.
const SHOVELS: usize = 48;

/// The ports of a broker.
#[derive(Debug, Clone, Copy)]
struct Ports {
    amqp: SocketAddr,
    management: SocketAddr,
}

/// A kind of load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Load {
    /// Queues with large arguments.
    Declarations,
    /// Binding keys with many wildcards, and messages that match them.
    Wildcards,
    /// Small messages to many queues.
    Fanout,
    /// Large messages to a queue without consumers.
    Backlog,
    /// Consumers without a prefetch limit that never acknowledge.
    Unacknowledged,
    /// Consumers of a stream that do not read from their many connections.
    UnreadMessages,
    /// Large messages whose last frame never comes.
    UnfinishedMessages,
    /// Parts of frames on many connections.
    UnfinishedFrames,
    /// Transactions that are never committed.
    OpenTransactions,
    /// Queues that dead-letter expired messages to each other.
    DeadLetterCycles,
    /// Logins with wrong passwords.
    WrongPasswords,
    /// Publishers that number their publishes, which full queues reject.
    NumberedPublishers,
    /// Deduplication keys of messages that the queue does not keep.
    DeduplicationKeys,
    /// Consumers with long tags.
    Consumers,
    /// Large transient and persistent messages to hundreds of queues.
    LargeFanout,
    /// Large messages that expire in many queues at once, and go to many others.
    LargeDeadLetters,
    /// Messages that expire in one queue after the other, so that their header `x-death` grows.
    DeadLetterChains,
    /// Shovels in all acknowledgement modes that read a large message from a stream, for a full queue or an open one.
    Shovels,
}

/// Threads that cause load as one user.
pub(crate) struct Tenant {
    stopping: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Tenant {
    pub(crate) fn start(broker: &Broker, loads: &[Load], seed: u64) -> Self {
        let ports = Ports {
            amqp: broker.address,
            management: broker.management,
        };
        let stopping = Arc::new(AtomicBool::new(false));
        let numbered = loads
            .iter()
            .flat_map(|load| (0..load.connections()).map(move |number| (*load, number)));
        let start = |(load, number): (Load, u64)| {
            let stopping = Arc::clone(&stopping);
            std::thread::spawn(move || {
                let mut random = Random(seed + number);
                while !stopping.load(Ordering::Relaxed) {
                    // The broker may refuse the load and close the connection.
                    let _refused = load.run(ports, number, &mut random, &stopping);
                }
            })
        };
        Self {
            threads: numbered.map(start).collect(),
            stopping,
        }
    }

    /// Stops all threads. `close` closes their connections, which may be waiting for the broker.
    pub(crate) fn stop_after(self, close: impl FnOnce() -> Result<()>) -> Result<()> {
        self.stopping.store(true, Ordering::Relaxed);
        close()?;
        for thread in self.threads {
            thread.join().expect("loads return errors");
        }
        Ok(())
    }
}

impl Load {
    pub(crate) const ALL: [Self; 18] = [
        Self::Declarations,
        Self::Wildcards,
        Self::Fanout,
        Self::Backlog,
        Self::Unacknowledged,
        Self::UnreadMessages,
        Self::UnfinishedMessages,
        Self::UnfinishedFrames,
        Self::OpenTransactions,
        Self::DeadLetterCycles,
        Self::WrongPasswords,
        Self::NumberedPublishers,
        Self::DeduplicationKeys,
        Self::Consumers,
        Self::LargeFanout,
        Self::LargeDeadLetters,
        Self::DeadLetterChains,
        Self::Shovels,
    ];

    /// The kinds whose queues, messages and consumers stay until the tenant deletes them.
    pub(crate) const LASTING: [Self; 10] = [
        Self::Declarations,
        Self::Backlog,
        Self::Unacknowledged,
        Self::NumberedPublishers,
        Self::DeduplicationKeys,
        Self::Consumers,
        Self::LargeFanout,
        Self::LargeDeadLetters,
        Self::DeadLetterChains,
        Self::Shovels,
    ];

    /// Returns the number of connections that cause the load. Those with large messages are fewer, because the broker
    /// would close most of them before their messages are complete.
    fn connections(self) -> u64 {
        match self {
            Self::LargeFanout | Self::LargeDeadLetters | Self::DeadLetterChains => 2,
            Self::Shovels => 1,
            _ => CONNECTIONS,
        }
    }

    /// Causes load on a new connection until the broker closes it or the tenant stops.
    fn run(
        self,
        ports: Ports,
        number: u64,
        random: &mut Random,
        stopping: &AtomicBool,
    ) -> Result<()> {
        let address = ports.amqp;
        if self == Self::WrongPasswords {
            let password = random.next_u64().to_string();
            return Connection::open_as(address, "tenant", &password, "tenant").map(drop);
        }
        let mut connection = Connection::open_as(address, "tenant", "tenant", "tenant")?;
        connection.set_send_timeout(Duration::from_millis(500))?;
        let name = match self {
            // All connections read the same stream.
            Self::UnreadMessages => "UnreadMessages".to_owned(),
            _ => format!("{self:?}{number}"),
        };
        self.prepare(&mut connection, &name)?;
        match self {
            Self::LargeFanout | Self::LargeDeadLetters => {
                // The first message of one connection is transient, and that of the other one persistent.
                for count in 0..LARGE_MESSAGES {
                    publish_large(&mut connection, &name, (number + count).is_multiple_of(2))?;
                }
            }
            Self::Shovels => {
                create_shovels(ports.management, &name)?;
                publish_large(&mut connection, &name, true)?;
            }
            _ => {}
        }
        let _others = self.open_others(address, &name, stopping)?;
        while !stopping.load(Ordering::Relaxed) {
            self.step(&mut connection, &name, random)?;
        }
        Ok(())
    }

    /// Opens further connections, which the caller keeps and does not use.
    fn open_others(
        self,
        address: SocketAddr,
        name: &str,
        stopping: &AtomicBool,
    ) -> Result<Vec<Connection>> {
        let count = match self {
            Self::UnreadMessages => UNREAD_CONNECTIONS,
            Self::UnfinishedFrames => PARTIAL_CONNECTIONS,
            _ => 0,
        };
        let mut others = Vec::new();
        while others.len() < count && !stopping.load(Ordering::Relaxed) {
            let mut other = Connection::open_as(address, "tenant", "tenant", "tenant")?;
            if self == Self::UnreadMessages {
                consume_stream(&mut other, name)?;
            } else {
                other.send_bytes(&body_frame(1)[..120_000])?;
            }
            others.push(other);
        }
        Ok(others)
    }

    fn prepare(self, connection: &mut Connection, name: &str) -> Result<()> {
        match self {
            Self::Fanout => {
                let names: Vec<_> = (0..400).map(|queue| format!("{name}-{queue}")).collect();
                let names: Vec<_> = names.iter().map(String::as_str).collect();
                connection.declare_queues(names.iter().copied())?;
                connection.declare_fanout(name, &names)
            }
            Self::LargeFanout => declare_fanout(connection, name, 300, |_| ()),
            Self::LargeDeadLetters => {
                let next = format!("{name}-next");
                declare_fanout(connection, &next, 4, |table| {
                    table.put("x-max-length", 1);
                })?;
                declare_fanout(connection, name, 32, |table| {
                    table
                        .put("x-message-ttl", 100)
                        .put("x-dead-letter-exchange", next.as_str());
                })
            }
            Self::DeadLetterChains => declare_chain(connection, name),
            Self::Shovels => {
                connection.declare_queue_with(&format!("{name}-full"), |table| {
                    table
                        .put("x-max-length", 0)
                        .put("x-overflow", "reject-publish");
                })?;
                connection.declare_queue_with(&format!("{name}-open"), |table| {
                    table.put("x-max-length", 1);
                })?;
                declare_fanout(connection, name, 1, |table| {
                    table.put("x-queue-type", "stream");
                })
            }
            Self::Unacknowledged => {
                connection.declare_queue(name, true, false)?;
                connection.consume(name, false, 0)
            }
            Self::UnreadMessages => {
                connection.declare_queue_with(name, |table| {
                    table
                        .put("x-queue-type", "stream")
                        .put("x-max-length-bytes", 20 << 20);
                })?;
                let messages = (0..100).map(|_| (to_queue(name), true, vec![0; 60_000]));
                Ok(connection.publish_all(messages)?)
            }
            Self::OpenTransactions => {
                connection.declare_queue(name, true, false)?;
                connection.call(1, ToServer::TxSelect(tx::Select)).map(drop)
            }
            Self::DeadLetterCycles => {
                let names: Vec<_> = (0..14).map(|queue| format!("{name}-{queue}")).collect();
                for queue in &names {
                    connection.declare_queue_with(queue, |table| {
                        table
                            .put("x-message-ttl", 1)
                            .put("x-dead-letter-exchange", name);
                    })?;
                }
                let names: Vec<_> = names.iter().map(String::as_str).collect();
                connection.declare_fanout(name, &names)
            }
            Self::NumberedPublishers => {
                let names: Vec<_> = (0..32).map(|queue| format!("{name}-{queue}")).collect();
                for queue in &names {
                    connection.declare_queue_with(queue, |table| {
                        table
                            .put("x-max-length", 0)
                            .put("x-overflow", "reject-publish");
                    })?;
                }
                let names: Vec<_> = names.iter().map(String::as_str).collect();
                connection.declare_fanout(name, &names)
            }
            Self::DeduplicationKeys => connection.declare_queue_with(name, |table| {
                table
                    .put("x-max-length", 1)
                    .put("x-message-deduplication", true)
                    .put("x-cache-size", 50_000);
            }),
            _ => connection.declare_queue(name, true, false).map(drop),
        }
    }

    fn step(self, connection: &mut Connection, name: &str, random: &mut Random) -> Result<()> {
        let size = 1 << (4 + random.below(14));
        match self {
            Self::Declarations => {
                let queue = format!("{name}-{}", random.next_u64());
                let note = "n".repeat(size.min(15_000));
                connection.declare_queue_with(&queue, |table| {
                    table.put("note", note.as_str());
                })
            }
            Self::Wildcards => {
                let word = |_| if random.below(2) == 0 { "a" } else { "*" };
                let words: Vec<_> = (0..100).map(word).collect();
                let key = format!("#.{}", words.join("."));
                let bind = queue::Bind {
                    queue: name,
                    exchange: "amq.topic",
                    routing_key: &key,
                    no_wait: false,
                    arguments: Table::default(),
                };
                connection.call(1, ToServer::QueueBind(bind))?;
                let key = format!("{}.{}", ["a"; 120].join("."), random.below(1_000));
                Ok(connection.publish(to_exchange("amq.topic", &key), false, b"")?)
            }
            Self::Fanout | Self::DeadLetterCycles => {
                let messages =
                    (0..100).map(|_| (to_exchange(name, ""), false, vec![0; size.min(1_000)]));
                Ok(connection.publish_all(messages)?)
            }
            // The messages for the other connections are the load. This request only waits for the broker.
            Self::UnreadMessages => connection.declare_queue("other", true, false).map(drop),
            Self::Backlog | Self::OpenTransactions | Self::UnfinishedFrames => {
                let is_persistent = random.below(2) == 0;
                Ok(connection.publish(to_queue(name), is_persistent, &vec![0; size])?)
            }
            Self::Unacknowledged => {
                let messages = (0..1_000).map(|_| (to_queue(name), true, Vec::new()));
                connection.publish_all(messages)?;
                for _ in 0..500 {
                    connection.receive()?;
                }
                Ok(())
            }
            Self::UnfinishedMessages => unfinished_message(connection, random),
            Self::NumberedPublishers => publish_as_new_publisher(connection, name, random),
            Self::DeduplicationKeys => {
                let mut bytes = Vec::new();
                for _ in 0..500 {
                    let value = random.next_u64().to_string();
                    let headers = TableBuilder::build(|table| {
                        table.put("x-deduplication-header", value.as_str());
                    });
                    let properties = BasicProperties {
                        headers: Some(Table::new(&headers)),
                        delivery_mode: Some(2),
                        ..BasicProperties::default()
                    };
                    ToServer::BasicPublish(to_queue(name)).encode(1, &mut bytes);
                    encode_header(1, 0, &properties, &mut bytes);
                }
                connection.send_bytes(&bytes)?;
                // The keys are the load, and not the number of messages per second.
                connection.declare_queue(name, true, true).map(drop)
            }
            Self::Consumers => {
                let tag = format!("{}{}", "t".repeat(200), random.next_u64());
                let consume = basic::Consume {
                    queue: name,
                    consumer_tag: &tag,
                    no_local: false,
                    no_ack: false,
                    exclusive: false,
                    no_wait: false,
                    arguments: Table::default(),
                };
                let consume = ToServer::BasicConsume(consume);
                connection.call(1, consume).map(drop)
            }
            Self::DeadLetterChains => {
                let first = chain_queue(name, 0);
                let messages =
                    (0..100).map(|number| (to_queue(&first), number % 2 == 0, Vec::new()));
                connection.publish_all(messages)?;
                connection.declare_queue(&first, true, true).map(drop)
            }
            // The earlier messages are the load. The connection waits until the broker closes it.
            Self::LargeFanout | Self::LargeDeadLetters | Self::Shovels => {
                ensure!(!matches!(connection.receive()?, Event::End));
                Ok(())
            }
            Self::WrongPasswords => Ok(()),
        }
    }
}

/// Declares a fanout exchange with `count` queues that have these arguments.
fn declare_fanout(
    connection: &mut Connection,
    name: &str,
    count: usize,
    arguments: impl Fn(&mut TableBuilder<'_>),
) -> Result<()> {
    let names: Vec<_> = (0..count).map(|queue| format!("{name}-{queue}")).collect();
    let arguments = TableBuilder::build(arguments);
    for queue in &names {
        declare_without_waiting(connection, queue, &arguments)?;
    }
    connection.declare_fanout(name, &[])?;
    for queue in &names {
        let bind = queue::Bind {
            queue,
            exchange: name,
            routing_key: "",
            no_wait: true,
            arguments: Table::default(),
        };
        connection.send(1, ToServer::QueueBind(bind))?;
    }
    connection.declare_queue(&names[0], true, true).map(drop)
}

fn declare_without_waiting(
    connection: &mut Connection,
    queue: &str,
    arguments: &[u8],
) -> Result<()> {
    let declare = queue::Declare {
        queue,
        passive: false,
        durable: true,
        exclusive: false,
        auto_delete: false,
        no_wait: true,
        arguments: Table::new(arguments),
    };
    Ok(connection.send(1, ToServer::QueueDeclare(declare))?)
}

/// Declares queues whose messages expire at once and go to the next one. The last queue keeps them.
fn declare_chain(connection: &mut Connection, name: &str) -> Result<()> {
    for number in 0..CHAIN_QUEUES {
        let next = chain_queue(name, number + 1);
        let arguments = TableBuilder::build(|table| {
            table
                .put("x-message-ttl", 0)
                .put("x-dead-letter-exchange", "")
                .put("x-dead-letter-routing-key", next.as_str());
        });
        declare_without_waiting(connection, &chain_queue(name, number), &arguments)?;
    }
    connection
        .declare_queue(&chain_queue(name, CHAIN_QUEUES), true, false)
        .map(drop)
}

/// Returns a name of 255 bytes, which `x-death` contains twice.
fn chain_queue(name: &str, number: usize) -> String {
    format!("{:q<255}", format!("{name}-{number}-"))
}

/// Publishes a large message to an exchange, and waits until the broker has read it.
fn publish_large(connection: &mut Connection, exchange: &str, is_persistent: bool) -> Result<()> {
    connection.set_send_timeout(Duration::from_secs(5))?;
    connection.publish(
        to_exchange(exchange, ""),
        is_persistent,
        &vec![0; LARGE_BODY],
    )?;
    connection
        .declare_queue(&format!("{exchange}-0"), true, true)
        .map(drop)
}

/// Creates shovels that read the stream of [`Load::Shovels`] from its beginning.
fn create_shovels(management: SocketAddr, name: &str) -> Result<()> {
    for number in 0..SHOVELS {
        let ack_mode = ["on-confirm", "on-publish", "no-ack"][number % 3];
        let destination = ["full", "open"][number % 2];
        let shovel = json!({"value": {
            "src-uri": "amqp:///tenant",
            "src-queue": format!("{name}-0"),
            "src-consumer-args": {"x-stream-offset": "first"},
            "dest-uri": "amqp:///tenant",
            "dest-queue": format!("{name}-{destination}"),
            "ack-mode": ack_mode,
        }});
        let path = format!("/api/parameters/shovel/tenant/{name}-{number}");
        let (status, answer) =
            request_as("tenant:tenant", management, "PUT", &path, Some(&shovel))?;
        ensure!(status < 300, "{status} {answer}");
    }
    Ok(())
}

/// Publishes the first message of a new publisher to 32 full queues.
fn publish_as_new_publisher(
    connection: &mut Connection,
    name: &str,
    random: &mut Random,
) -> Result<()> {
    let id = (random.next_u64(), random.next_u64());
    let out_of_band = &format!("warren-publisher={:016x}{:016x};next=1", id.0, id.1);
    let open = channel::Open { out_of_band };
    connection.call(2, ToServer::ChannelOpen(open))?;
    let select = confirm::Select { no_wait: false };
    connection.call(2, ToServer::ConfirmSelect(select))?;
    let mut bytes = Vec::new();
    ToServer::BasicPublish(to_exchange(name, "")).encode(2, &mut bytes);
    let persistent = BasicProperties {
        delivery_mode: Some(2),
        ..BasicProperties::default()
    };
    encode_header(2, 0, &persistent, &mut bytes);
    connection.send_bytes(&bytes)?;
    let answer = connection.receive()?;
    ensure!(
        matches!(answer, Event::Method { channel: 2, .. }),
        "{answer:?}"
    );
    let close = channel::Close {
        reply_code: 200,
        reply_text: "",
        class_id: 0,
        method_id: 0,
    };
    connection.call(2, ToServer::ChannelClose(close)).map(drop)
}

/// Consumes a stream from its beginning, without reading any answer.
fn consume_stream(connection: &mut Connection, name: &str) -> Result<()> {
    let qos = basic::Qos {
        prefetch_size: 0,
        prefetch_count: 1_000,
        global: false,
    };
    connection.send(1, ToServer::BasicQos(qos))?;
    let arguments = TableBuilder::build(|table| {
        table.put("x-stream-offset", "first");
    });
    let consume = basic::Consume {
        queue: name,
        consumer_tag: name,
        no_local: false,
        no_ack: false,
        exclusive: false,
        no_wait: false,
        arguments: Table::new(&arguments),
    };
    Ok(connection.send(1, ToServer::BasicConsume(consume))?)
}

/// Sends 12 MiB of a message of 16 MiB on a new channel.
fn unfinished_message(connection: &mut Connection, random: &mut Random) -> Result<()> {
    let channel = 2 + random.below(2_000) as u16;
    connection.open_channel(channel)?;
    connection.send(channel, ToServer::BasicPublish(to_queue("unfinished")))?;
    let mut bytes = Vec::new();
    encode_header(channel, 16 << 20, &BasicProperties::default(), &mut bytes);
    connection.send_bytes(&bytes)?;
    let frame = body_frame(channel);
    for _ in 0..96 {
        connection.send_bytes(&frame)?;
    }
    Ok(())
}

/// Returns a body frame of the maximum size.
fn body_frame(channel: u16) -> Vec<u8> {
    const FRAME_BODY: usize = 131_064;
    let mut frame = vec![3];
    frame.extend_from_slice(&channel.to_be_bytes());
    frame.extend_from_slice(&(FRAME_BODY as u32).to_be_bytes());
    frame.resize(frame.len() + FRAME_BODY, b'x');
    frame.push(0xce);
    frame
}
