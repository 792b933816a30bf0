//! Test harness that plays both the application and the broker of a [`Connection`].

use std::sync::Arc;

use warren_amqp::content::{encode_body_frames, encode_header};
use warren_amqp::frame::PROTOCOL_HEADER;
use warren_amqp::{
    BasicProperties, CLAIM_CAPABILITY, CLAIM_IF_HELD, Failure, Frame, Table, TableBuilder,
    ToClient, ToServer, basic, channel, confirm, connection, decode_frame, queue,
};
use warren_sidecar_protocol::{Connection, Output, SendQueue, Settings, limits};

const FRAME_MAX: u32 = 131_072;

/// Drains a send queue.
pub(crate) fn take(queue: &mut SendQueue) -> Vec<u8> {
    let mut bytes = Vec::new();
    while !queue.is_empty() {
        bytes.extend_from_slice(queue.first());
        queue.remove(queue.first().len());
    }
    bytes
}

/// A connection between an application and a broker.
pub(crate) struct Script {
    pub(crate) connection: Connection,
    pub(crate) output: Output,
    pub(crate) now: u64,
}

impl Script {
    /// Returns a connection on which the application has sent nothing yet.
    pub(crate) fn new(settings: Settings) -> Self {
        Self {
            connection: Connection::new(Arc::new(settings), 7, 0),
            output: Output::default(),
            now: 0,
        }
    }

    /// Runs the application's handshake up to `connection.open`.
    pub(crate) fn opening(settings: Settings) -> Self {
        let mut script = Self::new(settings);
        script.application_bytes(&PROTOCOL_HEADER);
        let capabilities = TableBuilder::build(|table| {
            table.table("capabilities", |table| {
                table.put("connection.blocked", true);
            });
        });
        script.application(
            0,
            &ToServer::ConnectionStartOk(connection::StartOk {
                client_properties: Table::new(&capabilities),
                mechanism: "PLAIN",
                response: b"\0guest\0guest",
                locale: "en_US",
            }),
        );
        let tune_ok = connection::TuneOk {
            channel_max: 100,
            frame_max: FRAME_MAX,
            heartbeat: 60,
        };
        script.application(0, &ToServer::ConnectionTuneOk(tune_ok));
        script.application(
            0,
            &ToServer::ConnectionOpen(connection::Open { virtual_host: "/" }),
        );
        assert_eq!(
            script.sent_to_application(),
            ["connection.start", "connection.tune"]
        );
        script
    }

    /// Returns a connected application with channel 1 open.
    pub(crate) fn with_channel(settings: Settings) -> Self {
        let mut script = Self::opening(settings);
        script.connect();
        assert_eq!(script.sent_to_application(), ["connection.open-ok"]);
        script.application(1, &ToServer::ChannelOpen(channel::Open { out_of_band: "" }));
        script.broker(1, &ToClient::ChannelOpenOk(channel::OpenOk));
        assert_eq!(script.sent_to_application(), ["channel.open-ok"]);
        script.sent_to_broker();
        script
    }

    /// Connects to the broker, which accepts the login.
    pub(crate) fn connect(&mut self) {
        self.connection
            .broker_connected(b"token", self.now, &mut self.output);
        let properties = TableBuilder::build(|table| {
            table.table("capabilities", |table| {
                table.put(CLAIM_CAPABILITY, true);
            });
        });
        let start = connection::Start {
            version_major: 0,
            version_minor: 9,
            server_properties: Table::new(&properties),
            mechanisms: b"PLAIN",
            locales: b"en_US",
        };
        self.broker(0, &ToClient::ConnectionStart(start));
        let tune = connection::Tune {
            channel_max: 2_047,
            frame_max: FRAME_MAX,
            heartbeat: 60,
        };
        self.broker(0, &ToClient::ConnectionTune(tune));
        self.output.broker.clear();
        self.broker(0, &ToClient::ConnectionOpenOk(connection::OpenOk));
    }

    pub(crate) fn disconnect(&mut self) {
        self.connection.broker_lost(self.now, &mut self.output);
    }

    /// Drops the broker connection and opens a new one.
    pub(crate) fn reconnect(&mut self) {
        self.disconnect();
        self.connect();
    }

    /// Advances the clock and runs the timers.
    pub(crate) fn wait(&mut self, millis: u64) {
        self.now += millis;
        self.connection.tick(self.now, &mut self.output);
    }

    /// The application sends a method.
    pub(crate) fn application(&mut self, channel: u16, method: &ToServer<'_>) {
        let mut bytes = Vec::new();
        method.encode(channel, &mut bytes);
        self.application_bytes(&bytes);
    }

    /// The application publishes to the queue `q` on channel 1.
    pub(crate) fn publish(&mut self, body: &[u8]) {
        let publish = basic::Publish {
            exchange: "",
            routing_key: b"q",
            mandatory: false,
            immediate: false,
        };
        let mut bytes = Vec::new();
        ToServer::BasicPublish(publish).encode(1, &mut bytes);
        encode_content(1, body, &BasicProperties::default(), &mut bytes);
        self.application_bytes(&bytes);
    }

    /// Makes the sidecar close the application's connection with an error. If the application has
    /// already disconnected, the broker rejects its login until the sidecar shuts down.
    pub(crate) fn refuse(&mut self) {
        let invalid = [0; 8];
        self.connection.set_buffer_full(false, &mut self.output);
        self.connection
            .read_application(&invalid, self.now, &mut self.output);
        if self.connection.has_application_left() {
            self.disconnect();
            self.connection
                .broker_connected(b"token", self.now, &mut self.output);
            let close = connection::Close {
                reply_code: 403,
                reply_text: "ACCESS_REFUSED - Login was refused",
                class_id: 10,
                method_id: 11,
            };
            self.broker(0, &ToClient::ConnectionClose(close));
            self.disconnect();
            self.connection.stop();
            self.wait(limits::ACCEPT_MILLIS);
        }
    }

    pub(crate) fn application_bytes(&mut self, bytes: &[u8]) {
        let read = self
            .connection
            .read_application(bytes, self.now, &mut self.output);
        assert_eq!(read, bytes.len(), "the sidecar does not read");
    }

    /// The broker sends a method.
    pub(crate) fn broker(&mut self, channel: u16, method: &ToClient<'_>) {
        let mut bytes = Vec::new();
        method.encode(channel, &mut bytes);
        self.broker_bytes(&bytes);
    }

    /// The broker confirms a publish on channel 1.
    pub(crate) fn confirm(&mut self, delivery_tag: u64) {
        let ack = basic::Ack {
            delivery_tag,
            multiple: false,
        };
        self.broker(1, &ToClient::BasicAck(ack));
    }

    /// The broker delivers a message on channel 1.
    pub(crate) fn deliver(
        &mut self,
        tag: u64,
        consumer_tag: &str,
        properties: &BasicProperties<'_>,
    ) {
        let deliver = basic::Deliver {
            consumer_tag,
            delivery_tag: tag,
            redelivered: false,
            exchange: "",
            routing_key: b"q",
        };
        let mut bytes = Vec::new();
        ToClient::BasicDeliver(deliver).encode(1, &mut bytes);
        encode_content(1, b"body", properties, &mut bytes);
        self.broker_bytes(&bytes);
    }

    pub(crate) fn broker_bytes(&mut self, bytes: &[u8]) {
        let read = self
            .connection
            .read_broker(bytes, self.now, &mut self.output);
        assert_eq!(read, bytes.len(), "{:?}", self.output.close_broker);
    }

    /// Returns the methods sent to the application since the last call.
    pub(crate) fn sent_to_application(&mut self) -> Vec<String> {
        let bytes = take(&mut self.output.application);
        frames(&bytes, |payload| {
            describe_answer(&ToClient::decode(payload).expect("a method"))
        })
    }

    /// Returns the methods sent to the broker since the last call.
    pub(crate) fn sent_to_broker(&mut self) -> Vec<String> {
        let bytes = take(&mut self.output.broker);
        frames(&bytes, |payload| {
            describe_request(&ToServer::decode(payload).expect("a method"))
        })
    }

    /// The application declares an exclusive queue, and the broker accepts it.
    pub(crate) fn declare_exclusive(&mut self, name: &str, accepted: &str) {
        self.declare(exclusive_queue(name), accepted);
    }

    /// The application declares a queue, and the broker accepts it under the name `accepted`.
    pub(crate) fn declare(&mut self, declare: queue::Declare<'_>, accepted: &str) {
        self.application(1, &ToServer::QueueDeclare(declare));
        let declared = queue::DeclareOk {
            queue: accepted,
            message_count: 0,
            consumer_count: 0,
        };
        self.broker(1, &ToClient::QueueDeclareOk(declared));
    }

    /// The application consumes, and the broker accepts it.
    pub(crate) fn consume(&mut self, queue: &str, consumer_tag: &str) {
        self.application(1, &consume(queue, consumer_tag));
        self.broker(
            1,
            &ToClient::BasicConsumeOk(basic::ConsumeOk { consumer_tag }),
        );
    }

    /// The application enables confirms, and the broker accepts it.
    pub(crate) fn select_confirms(&mut self) {
        let select = confirm::Select { no_wait: false };
        self.application(1, &ToServer::ConfirmSelect(select));
        // The sidecar sends its own `confirm.select` first.
        for _ in 0..2 {
            self.broker(1, &ToClient::ConfirmSelectOk(confirm::SelectOk));
        }
    }
}

pub(crate) fn consume<'a>(queue: &'a str, consumer_tag: &'a str) -> ToServer<'a> {
    ToServer::BasicConsume(basic::Consume {
        queue,
        consumer_tag,
        no_local: false,
        no_ack: false,
        exclusive: false,
        no_wait: false,
        arguments: Table::EMPTY,
    })
}

pub(crate) fn exclusive_queue(name: &str) -> queue::Declare<'_> {
    queue::Declare {
        queue: name,
        passive: false,
        durable: false,
        exclusive: true,
        auto_delete: false,
        no_wait: false,
        arguments: Table::EMPTY,
    }
}

pub(crate) fn encode_content(
    channel: u16,
    body: &[u8],
    properties: &BasicProperties<'_>,
    out: &mut Vec<u8>,
) {
    encode_header(channel, body.len() as u64, properties, out);
    encode_body_frames(channel, body, FRAME_MAX, out);
}

/// Describes each method and heartbeat frame, skipping content frames.
fn frames(mut bytes: &[u8], describe: impl Fn(&[u8]) -> String) -> Vec<String> {
    let mut methods = Vec::new();
    while let Some((frame, len)) = decode_frame(bytes, FRAME_MAX).expect("a frame") {
        match frame {
            Frame::Method { payload, .. } => methods.push(describe(payload)),
            Frame::Heartbeat { .. } => methods.push("heartbeat".to_owned()),
            Frame::Header { .. } | Frame::Body { .. } => {}
        }
        bytes = &bytes[len..];
    }
    methods
}

fn describe_answer(method: &ToClient<'_>) -> String {
    let name = method.name();
    match method {
        ToClient::BasicAck(ack) => format!("{name} {}", ack.delivery_tag),
        ToClient::BasicNack(nack) => format!("{name} {}", nack.delivery_tag),
        ToClient::BasicDeliver(deliver) => format!("{name} {}", deliver.delivery_tag),
        ToClient::ChannelClose(close) => format!("{name} {}", close.reply_text),
        ToClient::ConnectionClose(close) => format!("{name} {}", close.reply_text),
        _ => name.to_owned(),
    }
}

fn describe_request(method: &ToServer<'_>) -> String {
    let name = method.name();
    match method {
        ToServer::BasicAck(ack) => format!("{name} {}", ack.delivery_tag),
        ToServer::ClaimRequest(claim) => {
            let (sequences, _) = claim.sequences.as_chunks();
            let mut text = format!("{name} token={} messages={}", claim.token, sequences.len());
            if sequences
                .iter()
                .any(|it| u64::from_be_bytes(*it) & CLAIM_IF_HELD != 0)
            {
                text += " if-held";
            }
            text
        }
        ToServer::JobFail(fail) => {
            let failure = Failure::of(fail).expect("a known cause");
            format!("{name} {} {failure}", fail.delivery_tag)
        }
        ToServer::JobRelease(release) => format!("{name} {}", release.delivery_tag),
        ToServer::QueueDeclare(declare) => format!("{name} {}", declare.queue),
        ToServer::QueueBind(bind) => format!("{name} {} {}", bind.queue, bind.exchange),
        ToServer::BasicQos(qos) if qos.global => format!("{name} {} global", qos.prefetch_count),
        ToServer::BasicQos(qos) => format!("{name} {}", qos.prefetch_count),
        ToServer::BasicConsume(consume) => match consume.arguments.get("x-stream-offset") {
            Ok(Some(offset)) => format!("{name} {} from {:?}", consume.queue, offset.as_integer()),
            _ => format!("{name} {}", consume.queue),
        },
        _ => name.to_owned(),
    }
}
