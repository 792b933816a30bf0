//! Turns the broker's frames into events, assembling messages within a memory limit.

use std::mem::take;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use warren_amqp::{Header, ToClient};
use warren_amqp_client::{AmqpClient, ClientError, ReceivedFrame};

use crate::message::Message;

/// Something that the broker has sent.
#[derive(Debug)]
pub(crate) enum Event {
    /// A message with its body.
    Delivery(Message, Bytes),
    /// `basic.consume-ok`
    Subscribed,
    /// `basic.cancel-ok`
    Unsubscribed,
    /// `basic.cancel`
    Cancelled,
}

/// The receiving side of a worker's channel.
pub(crate) struct Inbox {
    /// One permit for each byte of the memory limit.
    memory: Arc<Semaphore>,
    buffer_bytes: u32,
    /// The message that is being assembled.
    message: Message,
    expected: Expected,
}

/// What has to happen next for the current delivery.
enum Expected {
    Method,
    Header,
    /// There has to be memory for a body of this size.
    Memory(u32),
    Body(u32, Body),
}

/// A body that counts towards the memory limit until it is dropped.
#[derive(Default)]
struct Body {
    bytes: Vec<u8>,
    _memory: Option<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for Body {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Inbox {
    pub(crate) fn new(buffer_bytes: u32) -> Self {
        Self {
            memory: Arc::new(Semaphore::new(buffer_bytes as usize)),
            buffer_bytes,
            message: Message::default(),
            expected: Expected::Method,
        }
    }

    /// Waits for the next event. Cancel safe.
    pub(crate) async fn next(&mut self, client: &mut AmqpClient) -> Result<Event, ClientError> {
        loop {
            match &mut self.expected {
                Expected::Method => {
                    let ReceivedFrame::Method(payload) = client.receive().await? else {
                        return Err(ClientError::Malformed);
                    };
                    match ToClient::decode(&payload)? {
                        ToClient::BasicDeliver(deliver) => {
                            self.message = Message::from(deliver);
                            self.expected = Expected::Header;
                        }
                        ToClient::BasicConsumeOk(_) => return Ok(Event::Subscribed),
                        ToClient::BasicCancelOk(_) => return Ok(Event::Unsubscribed),
                        ToClient::BasicCancel(_) => return Ok(Event::Cancelled),
                        _ => {}
                    }
                }
                Expected::Header => {
                    let ReceivedFrame::Header(payload) = client.receive().await? else {
                        return Err(ClientError::Malformed);
                    };
                    let header = Header::decode(&payload)?;
                    self.message.properties = header.properties.to_utf8_lossy()?.into();
                    let size = header.body_size.try_into();
                    self.expected = Expected::Memory(size.map_err(|_| ClientError::Malformed)?);
                }
                &mut Expected::Memory(size) => {
                    let memory = Arc::clone(&self.memory);
                    let permit = memory.acquire_many_owned(size.min(self.buffer_bytes)).await;
                    let body = Body {
                        bytes: Vec::with_capacity(size as usize),
                        // The semaphore is never closed.
                        _memory: permit.ok(),
                    };
                    self.expected = Expected::Body(size, body);
                }
                Expected::Body(size, body) if body.bytes.len() < *size as usize => {
                    let ReceivedFrame::Body(part) = client.receive().await? else {
                        return Err(ClientError::Malformed);
                    };
                    body.bytes.extend_from_slice(&part);
                }
                Expected::Body(_, body) => {
                    let body = Bytes::from_owner(take(body));
                    self.expected = Expected::Method;
                    return Ok(Event::Delivery(take(&mut self.message), body));
                }
            }
        }
    }
}
