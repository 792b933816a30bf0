//! A minimal in-memory broker with durable queues, exclusive queues and publish deduplication.

use std::collections::{BTreeMap, VecDeque};

use warren_amqp::frame::{PROTOCOL_HEADER, decode_protocol_header};
use warren_amqp::{
    Frame, Table, ToClient, ToServer, basic, channel, confirm, connection, decode_frame,
    decode_whole_publish, queue,
};

const FRAME_MAX: u32 = 131_072;

/// The broker's state. [`Self::disconnect`] keeps the state that a real broker has on disk.
#[derive(Debug, Default)]
pub(crate) struct Broker {
    queues: BTreeMap<String, Queue>,
    /// Last publish number seen from each publisher.
    publishers: BTreeMap<String, u64>,
    session: Session,
}

#[derive(Debug, Default)]
struct Queue {
    ready: VecDeque<Message>,
    is_exclusive: bool,
}

#[derive(Debug, Clone)]
struct Message {
    body: Vec<u8>,
    redelivered: bool,
}

/// State of the current connection.
#[derive(Debug, Default)]
struct Session {
    is_started: bool,
    input: Vec<u8>,
    output: Vec<u8>,
    channels: BTreeMap<u16, Channel>,
}

#[derive(Debug, Default)]
struct Channel {
    publisher: String,
    next: u64,
    confirmed: u64,
    delivered: u64,
    /// Queue by consumer tag.
    consumers: BTreeMap<String, String>,
    unacked: BTreeMap<u64, (String, Message)>,
}

impl Broker {
    /// Drops the connection and requeues unacknowledged messages.
    pub(crate) fn disconnect(&mut self) {
        for channel in std::mem::take(&mut self.session).channels.into_values() {
            for (queue, mut message) in channel.unacked.into_values().rev() {
                message.redelivered = true;
                self.queue(&queue).ready.push_front(message);
            }
        }
        self.queues.retain(|_, queue| !queue.is_exclusive);
    }

    /// Handles bytes from the sidecar.
    pub(crate) fn read(&mut self, bytes: &[u8]) {
        self.session.input.extend_from_slice(bytes);
        let input = std::mem::take(&mut self.session.input);
        let mut at = 0;
        if !self.session.is_started {
            let Ok(Some(len)) = decode_protocol_header(&input) else {
                self.session.input = input;
                return;
            };
            assert_eq!(input[..len], PROTOCOL_HEADER);
            at = len;
            self.session.is_started = true;
            self.send(
                0,
                &ToClient::ConnectionStart(connection::Start {
                    version_major: 0,
                    version_minor: 9,
                    server_properties: Table::EMPTY,
                    mechanisms: b"PLAIN",
                    locales: b"en_US",
                }),
            );
        }
        loop {
            if let Some((publish, len)) = decode_whole_publish(&input[at..], FRAME_MAX) {
                self.publish(publish.channel, publish.routing_key, publish.body);
                at += len;
                continue;
            }
            let Some((frame, len)) = decode_frame(&input[at..], FRAME_MAX).expect("a valid frame")
            else {
                break;
            };
            if let Frame::Method { channel, payload } = frame {
                let method = ToServer::decode(payload).expect("a valid method");
                if matches!(method, ToServer::BasicPublish(_)) {
                    // The publish's content hasn't fully arrived yet.
                    break;
                }
                self.method(channel, &method);
            }
            at += len;
        }
        self.session.input = input[at..].to_vec();
        self.deliver();
    }

    /// Returns the bytes for the sidecar.
    pub(crate) fn take_output(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.session.output)
    }

    fn queue(&mut self, name: &str) -> &mut Queue {
        self.queues.entry(name.to_owned()).or_default()
    }

    fn send(&mut self, channel: u16, method: &ToClient<'_>) {
        method.encode(channel, &mut self.session.output);
    }

    fn channel(&mut self, number: u16) -> &mut Channel {
        let channel = self.session.channels.get_mut(&number);
        channel.expect("the channel is open")
    }

    fn method(&mut self, number: u16, method: &ToServer<'_>) {
        let answer = match *method {
            ToServer::ConnectionStartOk(_) => ToClient::ConnectionTune(connection::Tune {
                channel_max: 2_047,
                frame_max: FRAME_MAX,
                heartbeat: 60,
            }),
            ToServer::ConnectionTuneOk(_) => return,
            ToServer::ConnectionOpen(_) => ToClient::ConnectionOpenOk(connection::OpenOk),
            ToServer::ConnectionClose(_) => ToClient::ConnectionCloseOk(connection::CloseOk),
            ToServer::ChannelOpen(open) => {
                self.open_channel(number, open.out_of_band);
                ToClient::ChannelOpenOk(channel::OpenOk)
            }
            ToServer::ChannelClose(_) => {
                self.session.channels.remove(&number);
                ToClient::ChannelCloseOk(channel::CloseOk)
            }
            ToServer::ConfirmSelect(_) => ToClient::ConfirmSelectOk(confirm::SelectOk),
            ToServer::QueueDeclare(declare) => {
                self.queue(declare.queue).is_exclusive = declare.exclusive;
                ToClient::QueueDeclareOk(queue::DeclareOk {
                    queue: declare.queue,
                    message_count: 0,
                    consumer_count: 0,
                })
            }
            ToServer::BasicQos(_) => ToClient::BasicQosOk(basic::QosOk),
            ToServer::BasicConsume(consume) => {
                assert!(self.queues.contains_key(consume.queue), "{}", consume.queue);
                let tag = consume.consumer_tag;
                let queue = consume.queue;
                self.channel(number)
                    .consumers
                    .insert(tag.to_owned(), queue.to_owned());
                ToClient::BasicConsumeOk(basic::ConsumeOk { consumer_tag: tag })
            }
            ToServer::BasicAck(ack) => {
                let unacked = self.channel(number).unacked.remove(&ack.delivery_tag);
                assert!(
                    unacked.is_some(),
                    "unknown delivery tag {}",
                    ack.delivery_tag
                );
                return;
            }
            ref other => panic!("the test does not use {}", other.name()),
        };
        self.send(number, &answer);
    }

    fn open_channel(&mut self, number: u16, text: &str) {
        let (publisher, next) = text.split_once(";next=").expect("a publisher");
        let channel = Channel {
            publisher: publisher.to_owned(),
            next: next.parse().expect("a number"),
            ..Channel::default()
        };
        let earlier = self.session.channels.insert(number, channel);
        assert!(earlier.is_none(), "channel {number} is open already");
    }

    fn publish(&mut self, number: u16, queue: &[u8], body: &[u8]) {
        let channel = self.channel(number);
        let publisher = channel.publisher.clone();
        let next = channel.next;
        channel.next += 1;
        channel.confirmed += 1;
        let delivery_tag = channel.confirmed;
        let last = self.publishers.entry(publisher).or_default();
        assert!(next <= *last + 1, "a publish is missing before {next}");
        if next == *last + 1 {
            *last = next;
            let message = Message {
                body: body.to_vec(),
                redelivered: false,
            };
            let queue = std::str::from_utf8(queue).expect("a name");
            self.queue(queue).ready.push_back(message);
        }
        let ack = basic::Ack {
            delivery_tag,
            multiple: false,
        };
        self.send(number, &ToClient::BasicAck(ack));
    }

    fn deliver(&mut self) {
        let Self {
            queues, session, ..
        } = self;
        for (number, channel) in &mut session.channels {
            for (tag, name) in &channel.consumers {
                let queue = queues.get_mut(name).expect("the queue exists");
                while let Some(message) = queue.ready.pop_front() {
                    channel.delivered += 1;
                    let deliver = basic::Deliver {
                        consumer_tag: tag,
                        delivery_tag: channel.delivered,
                        redelivered: message.redelivered,
                        exchange: "",
                        routing_key: name.as_bytes(),
                    };
                    let output = &mut session.output;
                    ToClient::BasicDeliver(deliver).encode(*number, output);
                    super::encode_content(*number, &message.body, output);
                    channel
                        .unacked
                        .insert(channel.delivered, (name.clone(), message));
                }
            }
        }
    }
}
