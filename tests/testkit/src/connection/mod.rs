//! An AMQP client for tests. It sends any method, valid or not, and returns each method and message
//! from the broker.

mod requests;

use std::fmt;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
pub use requests::{to_exchange, to_queue};
use rustix::net::sockopt::set_socket_recv_buffer_size;
use rustix::net::{AddressFamily, SocketType, connect, socket};
use warren_amqp::frame::PROTOCOL_HEADER;
use warren_amqp::{
    Frame, Header, Table, TableBuilder, ToClient, ToServer, connection, decode_frame, limits,
};

use crate::machine::process::HANG;

const FRAME_MAX: u32 = 131_072;

/// A connection to a broker, over TCP or another stream, such as TLS.
#[derive(Debug)]
pub struct Connection<S = TcpStream> {
    stream: S,
    /// Received bytes.
    buffer: Vec<u8>,
    consumed: usize,
    /// A message whose content is incomplete, and its missing bytes.
    incoming: Option<(Message, u64)>,
    /// See [`has_ended`](Self::has_ended).
    has_ended: bool,
}

/// A method, a message or the end of the connection.
#[derive(Clone, PartialEq, Eq)]
pub enum Event {
    /// A method without content.
    Method {
        /// Channel number.
        channel: u16,
        /// Payload of the frame.
        payload: Vec<u8>,
    },
    /// A complete message from `basic.deliver`, `basic.get-ok` or `basic.return`.
    Message(Message),
    /// The broker has closed the socket.
    End,
}

/// Decodes methods, so that a failed test shows the broker's reply text.
impl fmt::Debug for Event {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Method { channel, payload } => match ToClient::decode(payload) {
                Ok(method) => write!(formatter, "{method:?} on channel {channel}"),
                Err(error) => write!(formatter, "{payload:?} on channel {channel} ({error})"),
            },
            Self::Message(message) => message.fmt(formatter),
            Self::End => formatter.write_str("the end of the connection"),
        }
    }
}

/// A received message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// Channel number.
    pub channel: u16,
    /// Delivery tag, or 0 for a returned message.
    pub delivery_tag: u64,
    /// The redelivered flag.
    pub redelivered: bool,
    /// Routing key, with replacement characters for invalid UTF-8.
    pub routing_key: String,
    /// Payload of the method frame.
    pub method: Vec<u8>,
    /// Payload of the content header frame.
    pub header: Vec<u8>,
    /// Body.
    pub body: Vec<u8>,
}

impl Connection {
    /// Connects without sending any byte.
    ///
    /// # Errors
    /// The broker does not accept connections.
    pub fn raw(address: SocketAddr) -> Result<Self> {
        Self::over_tcp(TcpStream::connect_timeout(&address, HANG).context("connect")?)
    }

    fn over_tcp(stream: TcpStream) -> Result<Self> {
        // A login consists of several small messages. Nagle's algorithm would delay each by 40 ms.
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(HANG))?;
        Ok(Self::over(stream))
    }

    /// Connects as `guest` to the virtual host `/`, without heartbeats, with the limits that the
    /// broker offers.
    ///
    /// # Errors
    /// The broker does not accept connections, or rejects this one.
    pub fn open(address: SocketAddr) -> Result<Self> {
        Self::raw(address)?.log_in("guest", "guest", "/")
    }

    /// Connects as another user to another virtual host, and opens channel 1.
    ///
    /// # Errors
    /// The broker does not accept connections, or rejects this one. The error contains its reason.
    pub fn open_as(address: SocketAddr, user: &str, password: &str, vhost: &str) -> Result<Self> {
        let mut connection = Self::raw(address)?.log_in(user, password, vhost)?;
        connection.open_channel(1)?;
        Ok(connection)
    }

    /// Connects and opens channel 1.
    ///
    /// # Errors
    /// As for [`Self::open`].
    pub fn with_channel(address: SocketAddr) -> Result<Self> {
        let mut connection = Self::open(address)?;
        connection.open_channel(1)?;
        Ok(connection)
    }

    /// Connects with a receive buffer of a few kilobytes, as on a slow network, and opens channel
    /// 1.
    ///
    /// # Errors
    /// As for [`Self::open`].
    pub fn with_small_window(address: SocketAddr) -> Result<Self> {
        let family = if address.is_ipv4() {
            AddressFamily::INET
        } else {
            AddressFamily::INET6
        };
        let socket = socket(family, SocketType::STREAM, None).context("make a socket")?;
        set_socket_recv_buffer_size(&socket, 4096).context("shrink the receive buffer")?;
        connect(&socket, &address).context("connect")?;
        let mut connection = Self::over_tcp(socket.into())?.log_in("guest", "guest", "/")?;
        connection.open_channel(1)?;
        Ok(connection)
    }

    /// A second handle on the socket, to send while another thread receives. Do not receive from
    /// it.
    ///
    /// # Errors
    /// The process has no free file descriptor.
    pub fn sender(&self) -> Result<Self> {
        Ok(Self::over(self.stream.try_clone()?))
    }

    /// Sets the timeout of a blocked send, which then fails with [`ErrorKind::WouldBlock`].
    ///
    /// # Errors
    /// The socket rejects the option.
    pub fn set_send_timeout(&self, timeout: Duration) -> Result<()> {
        self.stream
            .set_write_timeout(Some(timeout))
            .context("set a timeout")
    }
}

impl<S: Read + Write> Connection<S> {
    /// Returns a connection over a stream, without sending any byte.
    pub fn over(stream: S) -> Self {
        Self {
            stream,
            buffer: Vec::new(),
            consumed: 0,
            has_ended: false,
            incoming: None,
        }
    }

    /// Returns the stream and the unread bytes.
    pub fn into_parts(mut self) -> (S, Vec<u8>) {
        self.buffer.drain(..self.consumed);
        (self.stream, self.buffer)
    }

    /// Sends the protocol header, and returns the mechanisms that the broker offers.
    ///
    /// # Errors
    /// The broker does not answer with `connection.start`.
    pub fn greet(&mut self) -> Result<String> {
        self.send_bytes(&PROTOCOL_HEADER)?;
        let mut mechanisms = Vec::new();
        self.expect(0, |method| match method {
            ToClient::ConnectionStart(start) => {
                mechanisms = start.mechanisms.to_vec();
                true
            }
            _ => false,
        })?;
        Ok(String::from_utf8(mechanisms)?)
    }

    /// Logs in on a raw connection, like [`Self::open`].
    ///
    /// # Errors
    /// The broker rejects the login. The error contains its reason.
    pub fn log_in(self, user: &str, password: &str, vhost: &str) -> Result<Self> {
        self.log_in_with("PLAIN", &format!("\0{user}\0{password}"), vhost)
    }

    /// [`Self::log_in`] with another mechanism.
    ///
    /// # Errors
    /// The broker does not offer the mechanism, or rejects the login. The error contains its reason.
    pub fn log_in_with(mut self, mechanism: &str, response: &str, vhost: &str) -> Result<Self> {
        let offered = self.greet()?;
        ensure!(
            offered.split(' ').any(|offered| offered == mechanism),
            "{mechanism} is not among {offered}"
        );
        let properties = TableBuilder::build(|table| {
            table.table("capabilities", |table| {
                table
                    .put("authentication_failure_close", true)
                    .put("consumer_cancel_notify", true);
                table.put("connection.blocked", true);
            });
        });
        let client_properties = Table::new(&properties);
        let start_ok = connection::StartOk {
            client_properties,
            mechanism,
            response: response.as_bytes(),
            locale: "en_US",
        };
        self.send(0, ToServer::ConnectionStartOk(start_ok))?;
        self.expect(0, |method| matches!(method, ToClient::ConnectionTune(_)))?;
        let tune_ok = connection::TuneOk {
            channel_max: 2047,
            frame_max: FRAME_MAX,
            heartbeat: 0,
        };
        self.send(0, ToServer::ConnectionTuneOk(tune_ok))?;
        self.send(
            0,
            ToServer::ConnectionOpen(connection::Open {
                virtual_host: vhost,
            }),
        )?;
        self.expect(0, |method| matches!(method, ToClient::ConnectionOpenOk(_)))?;
        Ok(self)
    }

    /// Closes the connection and waits for `connection.close-ok`.
    ///
    /// # Errors
    /// The connection is lost.
    pub fn close(mut self) -> Result<()> {
        let close = connection::Close {
            reply_code: 200,
            reply_text: "",
            class_id: 0,
            method_id: 0,
        };
        self.send(0, ToServer::ConnectionClose(close))?;
        self.expect(0, |method| matches!(method, ToClient::ConnectionCloseOk(_)))
    }

    /// Sends raw bytes.
    ///
    /// # Errors
    /// The socket is lost.
    pub fn send_bytes(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        let sent = self.stream.write_all(bytes);
        let is_lost = |error: &std::io::Error| error.kind() != ErrorKind::WouldBlock;
        self.has_ended |= sent.as_ref().is_err_and(is_lost);
        sent
    }

    /// Returns whether the socket is lost, or the broker closes the connection because it stops.
    pub fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Sends a method.
    ///
    /// # Errors
    /// The socket is lost.
    pub fn send(&mut self, channel: u16, method: ToServer<'_>) -> std::io::Result<()> {
        let mut bytes = Vec::new();
        method.encode(channel, &mut bytes);
        self.send_bytes(&bytes)
    }

    /// Returns the next event.
    ///
    /// # Errors
    /// The broker hangs, or sends invalid AMQP.
    pub fn receive(&mut self) -> Result<Event> {
        loop {
            let frame = decode_frame(
                &self.buffer[self.consumed..],
                FRAME_MAX + limits::FRAME_OVERHEAD,
            )?;
            let Some((frame, len)) = frame else {
                if !self.read()? {
                    return Ok(Event::End);
                }
                continue;
            };
            let event = event(frame, &mut self.incoming)?;
            self.consumed += len;
            self.has_ended |= event.as_ref().is_some_and(is_forced_close);
            if let Some(event) = event {
                return Ok(event);
            }
        }
    }

    /// Returns the next message.
    ///
    /// # Errors
    /// The broker sends a method first, closes the socket or hangs.
    pub fn receive_message(&mut self) -> Result<Message> {
        match self.receive()? {
            Event::Message(message) => Ok(message),
            Event::Method { payload, .. } => {
                bail!("expected a message, not {:?}", ToClient::decode(&payload)?)
            }
            Event::End => bail!("expected a message, but the broker has closed the connection"),
        }
    }

    /// Reads from the socket. Returns false at its end.
    fn read(&mut self) -> Result<bool> {
        self.buffer.drain(..self.consumed);
        self.consumed = 0;
        let mut bytes = [0; 64 << 10];
        match self.stream.read(&mut bytes) {
            Ok(0) => {
                self.has_ended = true;
                Ok(false)
            }
            Ok(len) => {
                self.buffer.extend_from_slice(&bytes[..len]);
                Ok(true)
            }
            // The broker closed the socket before it read all sent bytes.
            Err(error) if error.kind() == ErrorKind::ConnectionReset => {
                self.has_ended = true;
                Ok(false)
            }
            // A signal interrupted the call. The caller reads again.
            Err(error) if error.kind() == ErrorKind::Interrupted => Ok(true),
            Err(error) => Err(error).context("the broker sends no data"),
        }
    }

    /// Reads until the broker closes the socket.
    ///
    /// # Errors
    /// The broker hangs.
    pub fn wait_for_end(&mut self) -> Result<()> {
        while self.read()? {
            self.consumed = self.buffer.len();
        }
        Ok(())
    }

    /// Sends a method and returns the answer.
    ///
    /// # Errors
    /// The broker sends a message or closes the socket.
    pub fn call(&mut self, channel: u16, method: ToServer<'_>) -> Result<Vec<u8>> {
        self.send(channel, method)?;
        match self.receive()? {
            Event::Method {
                channel: answered,
                payload,
            } if answered == channel => Ok(payload),
            other => bail!("{} was answered by {other:?}", method.name()),
        }
    }

    /// Waits for a method on `channel`, which must be the next event. `connection.blocked` and `connection.unblocked` can come at
    /// any time, so others may follow them.
    ///
    /// # Errors
    /// Another event comes first.
    pub fn expect(
        &mut self,
        channel: u16,
        mut is_it: impl FnMut(&ToClient<'_>) -> bool,
    ) -> Result<()> {
        loop {
            let event = self.receive()?;
            let Event::Method {
                channel: number,
                payload,
            } = event
            else {
                bail!("expected a method, got {event:?}");
            };
            let method = ToClient::decode(&payload)?;
            if number == channel && is_it(&method) {
                return Ok(());
            }
            let is_notice = matches!(
                method,
                ToClient::ConnectionBlocked(_) | ToClient::ConnectionUnblocked(_)
            );
            ensure!(is_notice, "channel {number} sent {method:?}");
        }
    }

    /// Waits for `connection.close`, answers it, waits for the end of the socket, and returns code
    /// and text.
    ///
    /// # Errors
    /// Another event comes first.
    pub fn closed_with(&mut self) -> Result<(u16, String)> {
        let event = self.receive()?;
        let Event::Method {
            channel: 0,
            payload,
        } = &event
        else {
            bail!("expected connection.close, got {event:?}")
        };
        let ToClient::ConnectionClose(close) = ToClient::decode(payload)? else {
            bail!("expected connection.close, got {event:?}");
        };
        self.send(0, ToServer::ConnectionCloseOk(connection::CloseOk))?;
        self.wait_for_end()?;
        Ok((close.reply_code, close.reply_text.to_owned()))
    }
}

/// Returns whether the event is `connection.close` from a broker that stops.
fn is_forced_close(event: &Event) -> bool {
    const CONNECTION_FORCED: u16 = 320;
    let Event::Method { payload, .. } = event else {
        return false;
    };
    matches!(
        ToClient::decode(payload),
        Ok(ToClient::ConnectionClose(close)) if close.reply_code == CONNECTION_FORCED
    )
}

/// Returns the event that a frame completes, if any.
fn event(frame: Frame<'_>, incoming: &mut Option<(Message, u64)>) -> Result<Option<Event>> {
    match frame {
        Frame::Heartbeat { .. } => return Ok(None),
        Frame::Method { channel, payload } => {
            ensure!(incoming.is_none(), "a method came where content was due");
            let Some(message) = announced(channel, payload)? else {
                return Ok(Some(Event::Method {
                    channel,
                    payload: payload.to_vec(),
                }));
            };
            *incoming = Some((message, 0));
            return Ok(None);
        }
        Frame::Header { payload, .. } => {
            let (message, missing) = incoming
                .as_mut()
                .context("a content header without a method")?;
            message.header = payload.to_vec();
            *missing = Header::decode(payload)?.body_size;
        }
        Frame::Body { payload, .. } => {
            let (message, missing) = incoming
                .as_mut()
                .context("a content body without a method")?;
            *missing = missing
                .checked_sub(payload.len() as u64)
                .context("a body is longer than announced")?;
            message.body.extend_from_slice(payload);
        }
    }
    Ok(incoming
        .take_if(|(_, missing)| *missing == 0)
        .map(|(message, _)| Event::Message(message)))
}

/// Returns the message that a method starts, if any.
fn announced(channel: u16, payload: &[u8]) -> Result<Option<Message>> {
    let (delivery_tag, redelivered, routing_key) = match ToClient::decode(payload)? {
        ToClient::BasicDeliver(method) => {
            (method.delivery_tag, method.redelivered, method.routing_key)
        }
        ToClient::BasicGetOk(method) => {
            (method.delivery_tag, method.redelivered, method.routing_key)
        }
        ToClient::BasicReturn(method) => (0, false, method.routing_key),
        _ => return Ok(None),
    };
    let method = payload.to_vec();
    let routing_key = String::from_utf8_lossy(routing_key).into_owned();
    Ok(Some(Message {
        channel,
        delivery_tag,
        redelivered,
        routing_key,
        method,
        header: Vec::new(),
        body: Vec::new(),
    }))
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;

    #[test]
    fn event_shows_the_reply_text_of_connection_close() {
        let close = connection::Close {
            reply_code: 320,
            reply_text: "CONNECTION_FORCED - the leader has changed",
            class_id: 0,
            method_id: 0,
        };
        let mut bytes = Vec::new();
        ToClient::ConnectionClose(close).encode(0, &mut bytes);
        let event = Connection::over(Cursor::new(bytes)).receive().unwrap();
        let text = format!("{event:?}");
        assert!(text.contains("the leader has changed"), "{text}");
    }
}
