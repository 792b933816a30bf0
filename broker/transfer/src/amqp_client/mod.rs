//! An AMQP client with one channel, for other brokers and for this one.
//!
//! The management API publishes and fetches messages with it, so AMQP's rules apply. Shovels and migrations prepare their
//! connections with it, and then move the messages themselves.

mod confirms;
mod properties;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};
use warren_amqp::{
    BasicProperties, DecodeError, Frame, ReplyCode, Table, TableBuilder, ToClient, ToServer, basic,
    channel, confirm, content, decode_frame, queue,
};

use confirms::{Confirms, Refusals};
pub use properties::JsonProperties;

/// The maximum frame size in bytes, as RabbitMQ and Warren propose it.
pub const FRAME_MAX: u32 = 131_072;

/// The name with which the client introduces itself to brokers.
pub const PRODUCT: &str = "Warren";

/// The channel of all requests.
pub const CHANNEL: u16 = 1;

/// A channel for requests that may close it.
const ATTEMPT: u16 = 2;

/// Bytes before a frame's payload.
const FRAME_HEAD: usize = 7;

/// A connection with one channel.
#[derive(Debug)]
pub struct AmqpClient<S = DuplexStream> {
    stream: S,
    received: BytesMut,
    /// The negotiated frame size in bytes.
    frame_max: u32,
    confirms: Confirms,
    /// Free bytes in `received` before each read.
    read_bytes: usize,
    /// The broker has introduced itself as [`PRODUCT`].
    is_warren: bool,
}

/// The SASL mechanism of a login.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mechanism {
    /// A user and a password.
    Plain,
    /// The user is the name in the client's certificate.
    External,
}

/// The credentials and options of a new connection.
#[derive(Debug, Clone, Copy)]
pub struct ClientLogin<'a> {
    /// SASL mechanism to authenticate with.
    pub mechanism: Mechanism,
    /// User name for the PLAIN mechanism.
    pub user: &'a str,
    /// Password for the PLAIN mechanism.
    pub password: &'a [u8],
    /// The virtual host to open.
    pub vhost: &'a str,
    /// The name of the connection in the broker's lists.
    pub name: &'a str,
    /// Interval of heartbeats in seconds. 0: the client sends none.
    pub heartbeat: u16,
    /// The largest frame in bytes.
    pub frame_max: u32,
    /// The reserved field of `channel.open`.
    pub channel_options: &'a str,
}

impl ClientLogin<'_> {
    /// The login of a client whose user is authenticated already.
    pub const INSIDE: ClientLogin<'static> = ClientLogin {
        mechanism: Mechanism::Plain,
        user: "",
        password: b"",
        vhost: "/",
        name: "",
        heartbeat: 0,
        frame_max: FRAME_MAX,
        channel_options: "",
    };
}

/// An error of a request to a broker.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// The broker has closed the channel or the connection.
    #[error("{text}")]
    Closed {
        /// The reply code of the close method.
        code: ReplyCode,
        /// The reply text, without the leading name of the code.
        text: String,
    },
    /// A published message was not accepted.
    #[error(
        "a queue has refused the message, because it is full or unavailable, or has seen the message before; other queues \
         on its route may have accepted it"
    )]
    Refused,
    /// The broker closes the connection without a reason if it refuses the user, and when it stops.
    #[error(
        "the connection has ended without a reason; check the network and the broker, and for a login the user and its password"
    )]
    Lost,
    /// With TLS 1.3, a broker refuses the client's certificate only after the handshake.
    #[error(
        "the TLS connection has failed: {0}; check that the broker trusts the client certificate, and that it has not expired"
    )]
    Tls(String),
    /// The broker sent a frame that is malformed or out of sequence.
    #[error("the broker's response is invalid")]
    Malformed,
}

impl ClientError {
    fn of_read(error: std::io::Error) -> Self {
        match error.downcast::<rustls::Error>() {
            Ok(error) => Self::Tls(error.to_string()),
            Err(_) => Self::Lost,
        }
    }

    /// Returns whether the broker refuses the size, the properties or the headers of a message.
    pub fn is_about_content(&self) -> bool {
        use ReplyCode::{ContentTooLarge, FrameError, PreconditionFailed, SyntaxError};
        matches!(
            self,
            Self::Closed {
                code: ContentTooLarge | FrameError | PreconditionFailed | SyntaxError,
                ..
            }
        )
    }

    /// Returns whether the broker refuses the request itself, and does not merely stop.
    pub fn is_about_request(&self) -> bool {
        matches!(self, Self::Closed { code, .. } if *code != ReplyCode::ConnectionForced)
    }
}

/// A frame from the broker, without its envelope.
#[derive(Debug)]
pub enum ReceivedFrame {
    /// A method frame.
    Method(Bytes),
    /// A content header frame.
    Header(Bytes),
    /// A content body frame.
    Body(Bytes),
}

/// A message from `basic.get`.
#[derive(Debug)]
pub struct FetchedMessage {
    /// The delivery tag, for settling the message.
    pub tag: u64,
    /// Whether the message may have been delivered before.
    pub redelivered: bool,
    /// The exchange it was published to.
    pub exchange: String,
    /// The routing key it was published with.
    pub routing_key: Vec<u8>,
    /// Messages left in the queue.
    pub message_count: u32,
    /// The payload of the header frame.
    pub header: Bytes,
    /// Empty until [`AmqpClient::receive_body`] fills it.
    pub body: Vec<u8>,
}

impl FetchedMessage {
    /// Returns the size of the body in bytes, as the header announces it.
    pub fn body_size(&self) -> Result<usize, ClientError> {
        let size = warren_amqp::Header::decode(&self.header)?.body_size;
        usize::try_from(size).map_err(|_| ClientError::Malformed)
    }
}

/// The fate of fetched messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SettleMode {
    /// Acknowledge them.
    Ack,
    /// Put them back into the queue.
    Requeue,
    /// Drop or dead-letter them.
    Reject,
}

/// Connects, and opens the channel.
impl<S: AsyncRead + AsyncWrite + Unpin> AmqpClient<S> {
    /// Performs the AMQP handshake on `stream` and opens [`CHANNEL`].
    pub async fn open(stream: S, login: &ClientLogin<'_>) -> Result<Self, ClientError> {
        let mut client = Self {
            stream,
            received: BytesMut::new(),
            frame_max: login.frame_max,
            confirms: Confirms::default(),
            read_bytes: 0,
            is_warren: false,
        };
        client.send(b"AMQP\x00\x00\x09\x01").await;
        let start = client
            .answer(|answer| matches!(answer, ToClient::ConnectionStart(_)))
            .await?;
        if let ToClient::ConnectionStart(start) = decode(&start)? {
            // Both brokers name RabbitMQ as their product.
            client.is_warren = matches!(start.server_properties.get("warren_version"), Ok(Some(_)));
        }
        client.log_in(login).await?;
        let open = ToServer::ConnectionOpen(warren_amqp::connection::Open {
            virtual_host: login.vhost,
        });
        client
            .request(0, open, |answer| {
                matches!(answer, ToClient::ConnectionOpenOk(_))
            })
            .await?;
        client.open_channel(CHANNEL, login.channel_options).await?;
        Ok(client)
    }

    /// Sends the credentials, and accepts the broker's limits.
    async fn log_in(&mut self, login: &ClientLogin<'_>) -> Result<(), ClientError> {
        let properties = client_properties(login.name);
        let (mechanism, response) = match login.mechanism {
            Mechanism::Plain => {
                let parts = [b"\0", login.user.as_bytes(), b"\0", login.password];
                ("PLAIN", parts.concat())
            }
            Mechanism::External => ("EXTERNAL", Vec::new()),
        };
        let start_ok = ToServer::ConnectionStartOk(warren_amqp::connection::StartOk {
            client_properties: Table::new(&properties),
            mechanism,
            response: &response,
            locale: "en_US",
        });
        let tune = self
            .request(0, start_ok, |answer| {
                matches!(answer, ToClient::ConnectionTune(_))
            })
            .await?;
        if let ToClient::ConnectionTune(tune) = decode(&tune)?
            && tune.frame_max > 0
        {
            self.frame_max = tune.frame_max.min(login.frame_max);
        }
        let tune_ok = warren_amqp::connection::TuneOk {
            channel_max: ATTEMPT,
            frame_max: self.frame_max,
            heartbeat: login.heartbeat,
        };
        self.send_method(0, &ToServer::ConnectionTuneOk(tune_ok))
            .await;
        Ok(())
    }

    async fn open_channel(&mut self, number: u16, options: &str) -> Result<(), ClientError> {
        let open = ToServer::ChannelOpen(channel::Open {
            out_of_band: options,
        });
        self.request(number, open, |answer| {
            matches!(answer, ToClient::ChannelOpenOk(_))
        })
        .await
        .map(drop)
    }

    /// Closes the connection after the broker has handled all earlier requests.
    pub async fn close(mut self) -> Result<(), ClientError> {
        let close = ToServer::ConnectionClose(warren_amqp::connection::Close {
            reply_code: 200,
            reply_text: "",
            class_id: 0,
            method_id: 0,
        });
        self.request(0, close, |answer| {
            matches!(answer, ToClient::ConnectionCloseOk(_))
        })
        .await
        .map(drop)
    }

    /// Returns whether the broker is Warren.
    pub fn is_warren(&self) -> bool {
        self.is_warren
    }

    /// Reads up to `bytes` at once. This needs more memory, and fewer system calls for many messages.
    pub fn set_read_bytes(&mut self, bytes: usize) {
        self.read_bytes = bytes;
    }

    /// Returns the negotiated frame size in bytes.
    pub fn frame_max(&self) -> u32 {
        self.frame_max
    }

    /// Returns the stream and the bytes that were received after the last response.
    pub(crate) fn into_stream(self) -> (S, BytesMut) {
        (self.stream, self.received)
    }
}

/// Queues.
impl<S: AsyncRead + AsyncWrite + Unpin> AmqpClient<S> {
    /// Declares a queue on the client's channel, and returns the number of ready messages.
    pub async fn declare_queue(
        &mut self,
        declare: queue::Declare<'_>,
    ) -> Result<(String, u32), ClientError> {
        let declare = ToServer::QueueDeclare(declare);
        let answer = self
            .request(CHANNEL, declare, |answer| {
                matches!(answer, ToClient::QueueDeclareOk(_))
            })
            .await?;
        match decode(&answer)? {
            ToClient::QueueDeclareOk(declared) => {
                Ok((declared.queue.to_owned(), declared.message_count))
            }
            _ => Err(ClientError::Malformed),
        }
    }

    /// Returns whether a queue exists. The question costs a channel if it does not.
    pub async fn has_queue(&mut self, name: &str) -> Result<bool, ClientError> {
        self.open_channel(ATTEMPT, "").await?;
        let declare = ToServer::QueueDeclare(queue::Declare {
            passive: true,
            ..durable_queue(name, Table::EMPTY)
        });
        let answer = self
            .request(ATTEMPT, declare, |answer| {
                matches!(answer, ToClient::QueueDeclareOk(_))
            })
            .await;
        match answer {
            Ok(_) => {
                let close = ToServer::ChannelClose(channel::Close {
                    reply_code: 200,
                    reply_text: "",
                    class_id: 0,
                    method_id: 0,
                });
                self.request(ATTEMPT, close, |answer| {
                    matches!(answer, ToClient::ChannelCloseOk(_))
                })
                .await?;
                Ok(true)
            }
            Err(ClientError::Closed {
                code: ReplyCode::NotFound,
                ..
            }) => {
                self.send_method(ATTEMPT, &ToServer::ChannelCloseOk(channel::CloseOk))
                    .await;
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// Drops the ready messages of a queue.
    pub async fn purge(&mut self, queue: &str) -> Result<(), ClientError> {
        let purge = ToServer::QueuePurge(queue::Purge {
            queue,
            no_wait: false,
        });
        self.request(CHANNEL, purge, |answer| {
            matches!(answer, ToClient::QueuePurgeOk(_))
        })
        .await
        .map(drop)
    }
}

/// Messages.
impl<S: AsyncRead + AsyncWrite + Unpin> AmqpClient<S> {
    /// Enables confirms for all further publishes.
    pub async fn confirm_publishes(&mut self) -> Result<(), ClientError> {
        let select = ToServer::ConfirmSelect(confirm::Select { no_wait: false });
        self.request(CHANNEL, select, |answer| {
            matches!(answer, ToClient::ConfirmSelectOk(_))
        })
        .await
        .map(drop)
    }

    /// Publishes a message and waits for the confirm. Returns whether a queue accepted the message.
    pub async fn publish(
        &mut self,
        exchange: &str,
        routing_key: &str,
        properties: &BasicProperties<'_>,
        body: &[u8],
    ) -> Result<bool, ClientError> {
        let mut header = Vec::new();
        content::encode_header(CHANNEL, body.len() as u64, properties, &mut header);
        self.publish_with_header(exchange, routing_key, &header, body)
            .await
    }

    /// Like [`Self::publish`], with a header frame for [`CHANNEL`].
    pub(crate) async fn publish_with_header(
        &mut self,
        exchange: &str,
        routing_key: &str,
        header: &[u8],
        body: &[u8],
    ) -> Result<bool, ClientError> {
        self.confirm_publishes().await?;
        self.send_message(exchange, routing_key.as_bytes(), header, body)
            .await;
        let refusals = self.receive_confirms().await?;
        if !refusals.rejected.is_empty() {
            return Err(ClientError::Refused);
        }
        Ok(refusals.returned == 0)
    }

    /// Sends a mandatory message with a header frame for [`CHANNEL`]. Does not wait for its confirm.
    ///
    /// Call [`Self::confirm_publishes`] before the first message.
    pub async fn send_message(
        &mut self,
        exchange: &str,
        routing_key: &[u8],
        header: &[u8],
        body: &[u8],
    ) {
        let publish = basic::Publish {
            exchange,
            routing_key,
            mandatory: true,
            immediate: false,
        };
        self.confirms.record_publish();
        let mut octets = Vec::new();
        ToServer::BasicPublish(publish).encode(CHANNEL, &mut octets);
        octets.extend_from_slice(header);
        self.send(&octets).await;
        // Frames for the whole body would double its memory.
        for part in body.chunks(FRAME_MAX as usize / 2) {
            octets.clear();
            content::encode_body_frames(CHANNEL, part, self.frame_max, &mut octets);
            self.send(&octets).await;
        }
    }

    /// Waits for the answers to all messages since the last call, and returns those that no queue has accepted.
    ///
    /// Make no other request between a publish and this call, because it would skip the answers.
    pub async fn receive_confirms(&mut self) -> Result<Refusals, ClientError> {
        loop {
            if let Some(refusals) = self.confirms.finish() {
                return Ok(refusals);
            }
            if let ReceivedFrame::Method(payload) = self.receive().await? {
                self.confirms.record_method(&decode(&payload)?);
            }
        }
    }

    /// Fetches the next message of a queue without its body. `None`: the queue is empty.
    ///
    /// The caller reserves memory, and then calls [`Self::receive_body`]. Any other request skips the body.
    pub async fn get_header(&mut self, queue: &str) -> Result<Option<FetchedMessage>, ClientError> {
        let get = ToServer::BasicGet(basic::Get {
            queue,
            no_ack: false,
        });
        let is_answer = |answer: &ToClient<'_>| {
            matches!(answer, ToClient::BasicGetOk(_) | ToClient::BasicGetEmpty(_))
        };
        let payload = self.request(CHANNEL, get, is_answer).await?;
        let ToClient::BasicGetOk(got) = decode(&payload)? else {
            return Ok(None);
        };
        let ReceivedFrame::Header(header) = self.receive().await? else {
            return Err(ClientError::Malformed);
        };
        Ok(Some(FetchedMessage {
            tag: got.delivery_tag,
            redelivered: got.redelivered,
            exchange: got.exchange.to_owned(),
            routing_key: got.routing_key.to_vec(),
            message_count: got.message_count,
            header,
            body: Vec::new(),
        }))
    }

    /// Receives the body of the message that [`Self::get_header`] has just returned.
    pub async fn receive_body(&mut self, message: &mut FetchedMessage) -> Result<(), ClientError> {
        let length = message.body_size()?;
        message.body.reserve_exact(length);
        while message.body.len() < length {
            let ReceivedFrame::Body(part) = self.receive().await? else {
                return Err(ClientError::Malformed);
            };
            message.body.extend_from_slice(&part);
        }
        Ok(())
    }

    /// Starts a consumer that gets up to `prefetch_count` unacknowledged messages.
    pub async fn consume(
        &mut self,
        prefetch_count: u16,
        consume: basic::Consume<'_>,
    ) -> Result<(), ClientError> {
        let qos = basic::Qos {
            prefetch_size: 0,
            prefetch_count,
            global: false,
        };
        self.send_method(CHANNEL, &ToServer::BasicQos(qos)).await;
        let is_ok = |answer: &ToClient<'_>| matches!(answer, ToClient::BasicConsumeOk(_));
        self.request(CHANNEL, ToServer::BasicConsume(consume), is_ok)
            .await
            .map(drop)
    }

    /// Acknowledges the messages with these delivery tags, and no others.
    pub async fn acknowledge(&mut self, delivery_tags: &[u64]) {
        let mut octets = Vec::new();
        for &delivery_tag in delivery_tags {
            let ack = basic::Ack {
                delivery_tag,
                multiple: false,
            };
            ToServer::BasicAck(ack).encode(CHANNEL, &mut octets);
        }
        self.send(&octets).await;
    }

    /// Settles all messages up to this delivery tag.
    pub async fn settle(&mut self, delivery_tag: u64, settle: SettleMode) {
        let nack = |requeue| {
            ToServer::BasicNack(basic::Nack {
                delivery_tag,
                multiple: true,
                requeue,
            })
        };
        let method = match settle {
            SettleMode::Ack => ToServer::BasicAck(basic::Ack {
                delivery_tag,
                multiple: true,
            }),
            SettleMode::Requeue => nack(true),
            SettleMode::Reject => nack(false),
        };
        self.send_method(CHANNEL, &method).await;
    }
}

/// Frames.
impl<S: AsyncRead + AsyncWrite + Unpin> AmqpClient<S> {
    /// Sends a method and returns the payload of its answer.
    pub async fn request(
        &mut self,
        channel: u16,
        method: ToServer<'_>,
        is_answer: impl Fn(&ToClient<'_>) -> bool,
    ) -> Result<Bytes, ClientError> {
        self.send_method(channel, &method).await;
        self.answer(is_answer).await
    }

    /// Sends a method without waiting for a reply.
    pub async fn send_method(&mut self, channel: u16, method: &ToServer<'_>) {
        let mut octets = Vec::new();
        method.encode(channel, &mut octets);
        self.send(&octets).await;
    }

    /// Sends encoded frames. A write failure surfaces on the next read.
    pub async fn send(&mut self, octets: &[u8]) {
        // If the broker has closed the connection, its reason can still be read.
        let _ = self.stream.write_all(octets).await;
        let _ = self.stream.flush().await;
    }

    async fn answer(
        &mut self,
        is_answer: impl Fn(&ToClient<'_>) -> bool,
    ) -> Result<Bytes, ClientError> {
        loop {
            if let ReceivedFrame::Method(payload) = self.receive().await?
                && is_answer(&decode(&payload)?)
            {
                return Ok(payload);
            }
        }
    }

    /// Receives the next frame. A frame that closes the channel or the connection is an error. The caller may cancel the wait.
    pub async fn receive(&mut self) -> Result<ReceivedFrame, ClientError> {
        loop {
            let found = decode_frame(&self.received, self.frame_max);
            let Some((frame, length)) = found.map_err(|_| ClientError::Malformed)? else {
                self.received.reserve(self.read_bytes);
                let read = self.stream.read_buf(&mut self.received).await;
                if read.map_err(ClientError::of_read)? == 0 {
                    return Err(ClientError::Lost);
                }
                continue;
            };
            let kind: fn(Bytes) -> ReceivedFrame = match frame {
                Frame::Method { .. } => ReceivedFrame::Method,
                Frame::Header { .. } => ReceivedFrame::Header,
                Frame::Body { .. } => ReceivedFrame::Body,
                Frame::Heartbeat { .. } => {
                    let _ = self.received.split_to(length);
                    continue;
                }
            };
            let frame = self.received.split_to(length).freeze();
            let received = kind(frame.slice(FRAME_HEAD..length - 1));
            if let ReceivedFrame::Method(payload) = &received {
                refuse_close(&decode(payload)?)?;
            }
            return Ok(received);
        }
    }
}

impl From<DecodeError> for ClientError {
    fn from(_: DecodeError) -> Self {
        Self::Malformed
    }
}

/// Returns the declaration of a durable queue.
pub const fn durable_queue<'a>(name: &'a str, arguments: Table<'a>) -> queue::Declare<'a> {
    queue::Declare {
        queue: name,
        passive: false,
        durable: true,
        exclusive: false,
        auto_delete: false,
        no_wait: false,
        arguments,
    }
}

/// Returns an error if the broker closes the channel or the connection.
pub(crate) fn refuse_close(method: &ToClient<'_>) -> Result<(), ClientError> {
    let (code, text) = match method {
        ToClient::ChannelClose(close) => (close.reply_code, close.reply_text),
        ToClient::ConnectionClose(close) => (close.reply_code, close.reply_text),
        _ => return Ok(()),
    };
    // The text begins with the name of the code.
    let text = text.split_once(" - ").map_or(text, |(_, text)| text);
    Err(ClientError::Closed {
        code: ReplyCode::from_code(code).unwrap_or(ReplyCode::InternalError),
        text: text.to_owned(),
    })
}

fn decode(payload: &Bytes) -> Result<ToClient<'_>, ClientError> {
    Ok(ToClient::decode(payload)?)
}

/// Returns the properties with which a client introduces itself.
fn client_properties(name: &str) -> Vec<u8> {
    const CAPABILITIES: [&str; 5] = [
        "authentication_failure_close",
        "basic.nack",
        "connection.blocked",
        "consumer_cancel_notify",
        "publisher_confirms",
    ];
    TableBuilder::build(|table| {
        table.put("product", PRODUCT);
        table.put("version", env!("CARGO_PKG_VERSION"));
        if !name.is_empty() {
            table.put("connection_name", name);
        }
        table.table("capabilities", |capabilities| {
            for capability in CAPABILITIES {
                capabilities.put(capability, true);
            }
        });
    })
}
