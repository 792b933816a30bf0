//! A single-channel AMQP client, for both remote brokers and this one.
//!
//! The management API publishes and gets messages through it, so the usual AMQP rules apply. Shovels, migrations and
//! workers use it to set up their connections, then drive the message flow themselves.

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use warren_amqp::{
    DecodeError, Frame, ReplyCode, Table, TableBuilder, ToClient, ToServer, basic, channel,
    confirm, decode_frame, queue,
};

/// Maximum frame size in bytes, the default of both RabbitMQ and Warren.
pub const FRAME_MAX: u32 = 131_072;

/// The `product` client property.
pub const PRODUCT: &str = "Warren";

/// The client's main channel.
pub const CHANNEL: u16 = 1;

/// A throwaway channel for requests that may fail and close it.
const ATTEMPT: u16 = 2;

/// Size of a frame header in bytes.
const FRAME_HEAD: usize = 7;

/// A transport to a broker: TCP, TLS or an in-process pipe.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A connection with one channel.
pub struct AmqpClient {
    stream: Box<dyn Stream>,
    received: BytesMut,
    /// The negotiated frame size in bytes.
    frame_max: u32,
    /// Capacity to reserve in `received` before each read.
    read_bytes: usize,
    /// Whether the peer is Warren rather than RabbitMQ.
    is_warren: bool,
}

/// A SASL mechanism.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mechanism {
    /// A user and a password.
    Plain,
    /// Authentication by client certificate.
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
    /// The `connection_name` client property.
    pub name: &'a str,
    /// Heartbeat interval in seconds, or 0 to disable heartbeats.
    pub heartbeat: u16,
    /// Maximum frame size in bytes.
    pub frame_max: u32,
    /// Sent in the reserved field of `channel.open`, where Warren looks for extensions.
    pub channel_options: &'a str,
}

impl ClientLogin<'_> {
    /// Defaults for an in-process connection, which is already authenticated.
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

/// Why a request to a broker failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// The broker closed the channel or the connection.
    #[error("{text}")]
    Closed {
        /// The reply code of the close method.
        code: ReplyCode,
        /// The reply text, without the leading name of the code.
        text: String,
    },
    /// The broker nacked a published message.
    #[error(
        "a queue rejected the message because it is full or unavailable, or the message is a duplicate; other queues \
         may have accepted it"
    )]
    Nacked,
    /// The broker returned a mandatory message because no queue would take it.
    #[error("the destination queue was deleted")]
    Returned,
    /// The connection ended without a close method, as happens on failed authentication or broker shutdown.
    #[error(
        "the connection closed unexpectedly; check the network, the broker and the credentials"
    )]
    Lost,
    /// A TLS error after the handshake. This is how TLS 1.3 reports a rejected client certificate.
    #[error(
        "TLS error: {0}; check that the client certificate is trusted by the broker and has not expired"
    )]
    Tls(String),
    /// The broker sent a frame that is malformed or out of sequence.
    #[error("invalid response from the broker")]
    Malformed,
}

impl ClientError {
    fn of_read(error: std::io::Error) -> Self {
        match error.downcast::<rustls::Error>() {
            Ok(error) => Self::Tls(error.to_string()),
            Err(_) => Self::Lost,
        }
    }

    /// Returns whether the broker rejected a message because of its size, properties or headers.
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
}

/// The payload of a received frame.
#[derive(Debug)]
pub enum ReceivedFrame {
    /// A method frame.
    Method(Bytes),
    /// A content header frame.
    Header(Bytes),
    /// A content body frame.
    Body(Bytes),
}

/// What to do with fetched messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SettleMode {
    /// Acknowledge them.
    Ack,
    /// Requeue them.
    Requeue,
    /// Drop or dead-letter them.
    Reject,
}

/// Connection setup and teardown.
impl AmqpClient {
    /// Performs the AMQP handshake on `stream` and opens [`CHANNEL`].
    pub async fn open(
        stream: Box<dyn Stream>,
        login: &ClientLogin<'_>,
    ) -> Result<Self, ClientError> {
        let mut client = Self {
            stream,
            received: BytesMut::new(),
            frame_max: login.frame_max,
            read_bytes: 0,
            is_warren: false,
        };
        client.send(b"AMQP\x00\x00\x09\x01").await;
        let start = client
            .answer(|answer| matches!(answer, ToClient::ConnectionStart(_)))
            .await?;
        if let ToClient::ConnectionStart(start) = decode(&start)? {
            // Warren also reports its product as RabbitMQ, so look for its own version property.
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

    /// Authenticates and negotiates connection limits.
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

    /// Closes the connection gracefully. On success, the broker has processed all earlier requests.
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

    /// Sets the read size. Larger reads trade memory for fewer system calls.
    pub fn set_read_bytes(&mut self, bytes: usize) {
        self.read_bytes = bytes;
    }

    /// Returns the negotiated frame size in bytes.
    pub fn frame_max(&self) -> u32 {
        self.frame_max
    }

    /// Returns the underlying stream and any buffered, unparsed input.
    pub fn into_stream(self) -> (Box<dyn Stream>, BytesMut) {
        (self.stream, self.received)
    }
}

/// Queues.
impl AmqpClient {
    /// Declares a queue and returns its name and number of ready messages.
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

    /// Returns whether a queue exists. Uses a throwaway channel, since a failed passive declare closes it.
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
impl AmqpClient {
    /// Enables confirms for all further publishes.
    pub async fn confirm_publishes(&mut self) -> Result<(), ClientError> {
        let select = ToServer::ConfirmSelect(confirm::Select { no_wait: false });
        self.request(CHANNEL, select, |answer| {
            matches!(answer, ToClient::ConfirmSelectOk(_))
        })
        .await
        .map(drop)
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

    /// Acknowledges exactly these delivery tags.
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
impl AmqpClient {
    /// Sends a method and returns the payload of the first reply matching `is_answer`, discarding other frames.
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
        // Ignore write errors: if the broker closed the connection, the next read yields its reason.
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

    /// Receives the next frame, turning a channel or connection close into an error. Cancel safe.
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

/// Turns `channel.close` and `connection.close` into errors.
pub fn refuse_close(method: &ToClient<'_>) -> Result<(), ClientError> {
    let (code, text) = match method {
        ToClient::ChannelClose(close) => (close.reply_code, close.reply_text),
        ToClient::ConnectionClose(close) => (close.reply_code, close.reply_text),
        _ => return Ok(()),
    };
    // Strip the prefix, as in "NOT_FOUND - no queue".
    let text = text.split_once(" - ").map_or(text, |(_, text)| text);
    Err(ClientError::Closed {
        code: ReplyCode::from_code(code).unwrap_or(ReplyCode::InternalError),
        text: text.to_owned(),
    })
}

fn decode(payload: &Bytes) -> Result<ToClient<'_>, ClientError> {
    Ok(ToClient::decode(payload)?)
}

/// Encodes the client properties for `connection.start-ok`.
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
