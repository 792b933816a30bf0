//! Property test: an application stays connected while the broker connection is repeatedly cut at
//! arbitrary bytes.

mod broker;

use std::collections::BTreeSet;
use std::sync::Arc;

use proptest::prelude::*;
use warren_amqp::content::{encode_body_frames, encode_header};
use warren_amqp::frame::PROTOCOL_HEADER;
use warren_amqp::{
    BasicProperties, Frame, Table, ToClient, ToServer, basic, channel, confirm, connection,
    decode_frame, queue,
};
use warren_sidecar_protocol::{Connection, Output, SendQueue, Settings};

use broker::Broker;

const FRAME_MAX: u32 = 131_072;

/// An application that publishes with confirms on channel 1 and consumes on channel 2.
#[derive(Debug, Default)]
struct Application {
    output: Vec<u8>,
    input: Vec<u8>,
    published: u64,
    confirmed: u64,
    /// Received messages.
    received: BTreeSet<u64>,
    last_tag: u64,
    /// The `redelivered` flag of the last delivery.
    is_redelivered: bool,
    is_closed: bool,
}

/// An application, its sidecar and a broker.
struct World {
    connection: Connection,
    output: Output,
    application: Application,
    broker: Broker,
    is_connected: bool,
    /// Bytes from the broker that the sidecar hasn't consumed yet.
    received: Vec<u8>,
    now: u64,
}

#[derive(Debug, Clone)]
enum Step {
    /// The application publishes this many messages.
    Publish(u8),
    /// This many bytes travel from the sidecar to the broker.
    ToBroker(u16),
    /// This many bytes travel from the broker to the sidecar.
    FromBroker(u16),
    /// The application reads all output and acknowledges up to this many deliveries.
    Acknowledge(u8),
    Disconnect,
    Connect,
}

fn encode_content(channel: u16, body: &[u8], out: &mut Vec<u8>) {
    encode_header(channel, body.len() as u64, &BasicProperties::default(), out);
    encode_body_frames(channel, body, FRAME_MAX, out);
}

impl Application {
    fn send(&mut self, channel: u16, method: &ToServer<'_>) {
        method.encode(channel, &mut self.output);
    }

    /// Opens and sets up both channels without waiting for replies.
    fn start(&mut self) {
        self.output.extend_from_slice(&PROTOCOL_HEADER);
        self.send(
            0,
            &ToServer::ConnectionStartOk(connection::StartOk {
                client_properties: Table::EMPTY,
                mechanism: "PLAIN",
                response: b"\0guest\0guest",
                locale: "en_US",
            }),
        );
        self.send(
            0,
            &ToServer::ConnectionTuneOk(connection::TuneOk {
                channel_max: 2_046,
                frame_max: FRAME_MAX,
                heartbeat: 60,
            }),
        );
        self.send(
            0,
            &ToServer::ConnectionOpen(connection::Open { virtual_host: "/" }),
        );
        for number in [1, 2] {
            self.send(
                number,
                &ToServer::ChannelOpen(channel::Open { out_of_band: "" }),
            );
        }
        self.send(
            1,
            &ToServer::ConfirmSelect(confirm::Select { no_wait: false }),
        );
        self.send(
            2,
            &ToServer::QueueDeclare(queue::Declare {
                queue: "q",
                passive: false,
                durable: true,
                exclusive: false,
                auto_delete: false,
                no_wait: false,
                arguments: Table::EMPTY,
            }),
        );
        self.send(
            2,
            &ToServer::BasicConsume(basic::Consume {
                queue: "q",
                consumer_tag: "",
                no_local: false,
                no_ack: false,
                exclusive: false,
                no_wait: false,
                arguments: Table::EMPTY,
            }),
        );
    }

    fn publish(&mut self) {
        self.published += 1;
        let publish = basic::Publish {
            exchange: "",
            routing_key: b"q",
            mandatory: false,
            immediate: false,
        };
        self.send(1, &ToServer::BasicPublish(publish));
        let body = self.published.to_string();
        encode_content(1, body.as_bytes(), &mut self.output);
    }

    /// Handles the sidecar's output and checks each frame.
    fn read(&mut self, bytes: &[u8], mut acknowledges: u8) {
        self.input.extend_from_slice(bytes);
        let input = std::mem::take(&mut self.input);
        let mut at = 0;
        while let Some((frame, len)) = decode_frame(&input[at..], FRAME_MAX).expect("a valid frame")
        {
            at += len;
            match frame {
                Frame::Method { payload, .. } => {
                    let method = ToClient::decode(payload).expect("a valid method");
                    if let ToClient::BasicDeliver(deliver) = method
                        && acknowledges > 0
                    {
                        acknowledges -= 1;
                        let ack = basic::Ack {
                            delivery_tag: deliver.delivery_tag,
                            multiple: false,
                        };
                        self.send(2, &ToServer::BasicAck(ack));
                    }
                    self.method(&method);
                }
                Frame::Body { payload, .. } => {
                    let number: u64 = std::str::from_utf8(payload)
                        .ok()
                        .and_then(|text| text.parse().ok())
                        .expect("a number");
                    let is_new = self.received.insert(number);
                    assert!(is_new || self.is_redelivered, "message {number} came twice");
                }
                Frame::Header { .. } | Frame::Heartbeat { .. } => {}
            }
        }
        self.input = input[at..].to_vec();
    }

    fn method(&mut self, method: &ToClient<'_>) {
        match method {
            ToClient::BasicAck(ack) => {
                assert_eq!(
                    ack.delivery_tag,
                    self.confirmed + 1,
                    "confirms in order, once"
                );
                self.confirmed = ack.delivery_tag;
            }
            ToClient::BasicDeliver(deliver) => {
                assert_eq!(
                    deliver.delivery_tag,
                    self.last_tag + 1,
                    "tags without a gap"
                );
                self.last_tag = deliver.delivery_tag;
                self.is_redelivered = deliver.redelivered;
            }
            ToClient::ConnectionCloseOk(_) => self.is_closed = true,
            ToClient::ConnectionClose(_) | ToClient::ChannelClose(_) | ToClient::BasicNack(_) => {
                panic!("the application sees an error: {method:?}")
            }
            _ => {}
        }
    }
}

/// Removes up to `len` bytes of a queue and returns them.
fn take(queue: &mut SendQueue, len: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    while !queue.is_empty() && bytes.len() < len {
        let part = queue.first().len().min(len - bytes.len());
        bytes.extend_from_slice(&queue.first()[..part]);
        queue.remove(part);
    }
    bytes
}

impl World {
    fn new() -> Self {
        let mut world = Self {
            connection: Connection::new(Arc::new(Settings::default()), 7, 0),
            output: Output::default(),
            application: Application::default(),
            broker: Broker::default(),
            is_connected: false,
            received: Vec::new(),
            now: 0,
        };
        world.application.start();
        world
    }

    fn run(&mut self, step: Step) {
        match step {
            Step::Publish(count) => (0..count).for_each(|_| self.application.publish()),
            Step::ToBroker(len) => self.send_to_broker(len.into()),
            Step::FromBroker(len) => self.read_from_broker(len.into()),
            Step::Acknowledge(count) => self.read_application(count),
            Step::Disconnect => self.disconnect(),
            Step::Connect => self.connect(),
        }
        self.pass_application();
    }

    /// Passes the application's output to the sidecar.
    fn pass_application(&mut self) {
        let bytes = std::mem::take(&mut self.application.output);
        let consumed = self
            .connection
            .read_application(&bytes, self.now, &mut self.output);
        self.application.output = bytes[consumed..].to_vec();
    }

    fn read_application(&mut self, acknowledges: u8) {
        let bytes = take(&mut self.output.application, usize::MAX);
        self.application.read(&bytes, acknowledges);
    }

    fn send_to_broker(&mut self, len: usize) {
        if self.is_connected {
            let bytes = take(&mut self.output.broker, len);
            self.broker.read(&bytes);
        }
    }

    /// Passes up to `len` bytes from the broker to the sidecar. The rest stays in `received`.
    fn read_from_broker(&mut self, len: usize) {
        if !self.is_connected {
            return;
        }
        self.received.extend(self.broker.take_output());
        let len = len.min(self.received.len());
        let consumed =
            self.connection
                .read_broker(&self.received[..len], self.now, &mut self.output);
        self.received.drain(..consumed);
        if let Some(reason) = &self.output.close_broker {
            assert!(
                self.application.is_closed
                    || self.connection.is_finished()
                    || reason.contains("closed"),
                "{reason}"
            );
            self.disconnect();
        }
    }

    fn disconnect(&mut self) {
        if std::mem::take(&mut self.is_connected) {
            self.received.clear();
            self.broker.disconnect();
            self.connection.broker_lost(self.now, &mut self.output);
        }
    }

    fn connect(&mut self) {
        if !self.is_connected && self.connection.needs_broker() {
            self.is_connected = true;
            self.connection
                .broker_connected(b"token", self.now, &mut self.output);
        }
    }

    /// Exchanges data until all replies have arrived.
    fn settle(&mut self) {
        for _ in 0..20 {
            self.connect();
            self.pass_application();
            self.send_to_broker(usize::MAX);
            self.read_from_broker(usize::MAX);
            self.read_application(u8::MAX);
        }
    }
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => (1..5_u8).prop_map(Step::Publish),
        6 => (1..800_u16).prop_map(Step::ToBroker),
        6 => (1..800_u16).prop_map(Step::FromBroker),
        3 => (0..5_u8).prop_map(Step::Acknowledge),
        1 => Just(Step::Disconnect),
        3 => Just(Step::Connect),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn each_publish_is_confirmed_and_stored_once(steps in prop::collection::vec(step(), 1..120)) {
        let mut world = World::new();
        steps.into_iter().for_each(|step| world.run(step));
        world.settle();
        prop_assert_eq!(world.application.confirmed, world.application.published);
        let received: Vec<u64> = world.application.received.iter().copied().collect();
        let published: Vec<u64> = (1..=world.application.published).collect();
        prop_assert_eq!(received, published);

        let close = connection::Close { reply_code: 200, reply_text: "", class_id: 0, method_id: 0 };
        world.application.send(0, &ToServer::ConnectionClose(close));
        world.settle();
        prop_assert!(world.application.is_closed && world.connection.is_finished());
    }
}
