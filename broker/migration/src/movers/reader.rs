//! Takes messages from a queue, in rounds.
//!
//! A round asks for no more messages than the queue has, and cancels its consumer before it acknowledges them. So no message
//! returns to the queue, which would count towards its delivery limit.

use std::time::Duration;

use anyhow::{Result, bail};
use bytes::Bytes;
use tokio::time::timeout;
use warren_amqp::{Header, Table, TableBuilder, ToClient, ToServer, Value, basic, queue};
use warren_platform::random::random;
use warren_transfer::amqp_client::{
    CHANNEL, ClientError, ReceivedFrame, SettleMode, durable_queue,
};

use super::{Client, in_time, no_answer};
use crate::limits::MIGRATION_TIMEOUT;

/// The consumer argument and the header with a position in a stream.
pub(super) const STREAM_OFFSET: &str = "x-stream-offset";

/// Time without a delivery after which a round asks whether its queue still has messages.
const SILENCE: Duration = Duration::from_millis(500);

/// Time after which a round stops waiting for a queue of Warren that answers, has messages, and delivers none.
const WITHHELD_TIME: Duration = Duration::from_secs(2);

/// The error for such a queue.
#[derive(Debug, thiserror::Error)]
#[error(
    "the queue delivers no messages, because it is paused, has another active consumer, or is waiting for a retry delay"
)]
pub(super) struct Withheld;

/// A message of a queue.
#[derive(Debug)]
pub(crate) struct Message {
    pub(super) tag: u64,
    /// A consumer or the destination may have received the message before.
    pub(super) is_redelivered: bool,
    /// The message comes from a quarantine queue.
    pub(super) was_quarantined: bool,
    pub(super) exchange: String,
    pub(super) routing_key: Vec<u8>,
    /// The payload of the header frame.
    pub(super) header: Bytes,
    pub(super) body_bytes: u64,
    /// The parts of the body that have been read.
    pub(super) body: Vec<Bytes>,
}

impl Message {
    pub(super) fn header_value(&self, name: &str) -> Option<Value<'_>> {
        let headers = Header::decode(&self.header)
            .ok()?
            .properties
            .headers()
            .ok()??;
        headers.get(name).ok()?
    }

    pub(super) fn has_expiration(&self) -> bool {
        Header::decode(&self.header)
            .is_ok_and(|it| matches!(it.properties.expiration(), Ok(Some(_))))
    }

    /// Returns whether a quorum queue has counted two or more returns. RabbitMQ 4.3 counts some only in `x-acquired-count`.
    pub(super) fn has_returned_twice(&self) -> bool {
        self.is_redelivered
            && ["x-delivery-count", "x-acquired-count"]
                .into_iter()
                .filter_map(|name| self.header_value(name)?.as_integer())
                .any(|returns| returns >= 2)
    }

    /// Returns the offset of a message from a stream.
    pub(crate) fn offset(&self) -> Result<i64, ClientError> {
        self.header_value(STREAM_OFFSET)
            .and_then(|it| it.as_integer())
            .ok_or(ClientError::Malformed)
    }
}

/// The current numbers of a queue.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Count {
    /// For a stream, all messages. RabbitMQ's number is then inexact, and can be five seconds old.
    pub(crate) ready: u64,
    pub(crate) consumers: u32,
}

/// Counts the messages of a queue. This also restarts the expiry time of a classic queue.
pub(crate) async fn count(client: &mut Client, queue: &str) -> Result<Count> {
    let is_ok = |answer: &ToClient<'_>| matches!(answer, ToClient::QueueDeclareOk(_));
    let answer = in_time(client.request(CHANNEL, find(queue), is_ok)).await?;
    let ToClient::QueueDeclareOk(found) = ToClient::decode(&answer)? else {
        bail!(ClientError::Malformed);
    };
    Ok(Count {
        ready: found.message_count.into(),
        consumers: found.consumer_count,
    })
}

fn find(queue: &str) -> ToServer<'_> {
    ToServer::QueueDeclare(queue::Declare {
        passive: true,
        ..durable_queue(queue, Table::EMPTY)
    })
}

/// Returns the newest message of a stream, without its body. `None`: the stream is empty.
pub(crate) async fn last_message(client: &mut Client, stream: &str) -> Result<Option<Message>> {
    if client.is_warren() && count(client, stream).await?.ready == 0 {
        return Ok(None);
    }
    // RabbitMQ delivers its whole last chunk before it handles the cancellation.
    let mut round =
        Round::consume(client, stream, u16::MAX, Some(Value::LongString(b"last"))).await?;
    let mut last = None;
    while let Some(message) = round.next().await? {
        round.stop().await;
        last = Some(message);
    }
    if let Some(last) = &last {
        round.acknowledge(last.tag).await;
    }
    Ok(last)
}

/// The delivery of a limited number of messages.
pub(super) struct Round<'a> {
    client: &'a mut Client,
    queue: &'a str,
    /// `None`: the round uses `basic.get`.
    consumer_tag: Option<String>,
    /// Messages after which the round stops.
    wanted: u16,
    is_stopped: bool,
    /// A `basic.get` has no answer yet.
    is_getting: bool,
    /// A method that [`Self::has_next_within`] has received.
    received: Option<Bytes>,
    /// Bytes of the last message's body that have not been read.
    unread_bytes: u64,
}

impl<'a> Round<'a> {
    /// Begins a round without a consumer, whose end would delete an auto-delete queue.
    pub(super) fn get(client: &'a mut Client, queue: &'a str, wanted: u16) -> Self {
        Self {
            client,
            queue,
            consumer_tag: None,
            wanted,
            is_stopped: false,
            is_getting: false,
            received: None,
            unread_bytes: 0,
        }
    }

    /// Begins a round with a consumer. `offset`: the position in a stream.
    pub(super) async fn consume(
        client: &'a mut Client,
        queue: &'a str,
        wanted: u16,
        offset: Option<Value<'_>>,
    ) -> Result<Self> {
        let arguments = TableBuilder::build(|table| {
            if let Some(offset) = offset {
                table.put(STREAM_OFFSET, offset);
            } else if !client.is_warren() {
                // For a consumer with a higher priority, a federated queue would fetch the backlog of its upstream.
                table.put("x-priority", -1);
            }
        });
        // A quorum queue would take the same tag for the consumer of the last round.
        let consumer_tag = format!("warren-migration-{:x}", random() as u64);
        in_time(client.consume(
            wanted,
            basic::Consume {
                queue,
                consumer_tag: &consumer_tag,
                no_local: false,
                no_ack: false,
                exclusive: false,
                no_wait: false,
                arguments: Table::new(&arguments),
            },
        ))
        .await?;
        Ok(Self {
            consumer_tag: Some(consumer_tag),
            ..Self::get(client, queue, wanted)
        })
    }

    /// Requests no further messages. Those on their way still arrive.
    pub(super) async fn stop(&mut self) {
        if !std::mem::replace(&mut self.is_stopped, true)
            && let Some(consumer_tag) = &self.consumer_tag
        {
            let cancel = ToServer::BasicCancel(basic::Cancel {
                consumer_tag,
                no_wait: false,
            });
            self.client.send_method(CHANNEL, &cancel).await;
        }
    }

    /// Acknowledges all messages up to this delivery tag.
    pub(super) async fn acknowledge(&mut self, tag: u64) {
        self.client.settle(tag, SettleMode::Ack).await;
    }

    /// Waits until the broker sends its next method, and returns false if that takes longer than `time`.
    pub(super) async fn has_next_within(&mut self, time: Duration) -> Result<bool> {
        while self.body_part().await?.is_some() {}
        if self.consumer_tag.is_none() && !self.is_stopped && !self.is_getting {
            self.is_getting = true;
            let get = ToServer::BasicGet(basic::Get {
                queue: self.queue,
                no_ack: false,
            });
            self.client.send_method(CHANNEL, &get).await;
        }
        if self.received.is_none()
            && let Ok(frame) = timeout(time, self.client.receive()).await
        {
            let ReceivedFrame::Method(payload) = frame? else {
                bail!(ClientError::Malformed);
            };
            self.received = Some(payload);
        }
        Ok(self.received.is_some())
    }

    /// Returns the next message without its body. `None`: the round has ended.
    pub(super) async fn next(&mut self) -> Result<Option<Message>> {
        if self.is_stopped && self.consumer_tag.is_none() {
            return Ok(None);
        }
        let mut waited = Duration::ZERO;
        while waited < MIGRATION_TIMEOUT {
            self.has_next_within(SILENCE).await?;
            let Some(payload) = self.received.take() else {
                waited += SILENCE;
                // The missing messages may have expired.
                if !self.is_stopped && !self.is_getting {
                    self.client.send_method(CHANNEL, &find(self.queue)).await;
                }
                continue;
            };
            match ToClient::decode(&payload)? {
                ToClient::BasicDeliver(it) => {
                    return self
                        .message(it.delivery_tag, it.redelivered, it.exchange, it.routing_key)
                        .await
                        .map(Some);
                }
                ToClient::BasicGetOk(it) => {
                    self.is_getting = false;
                    return self
                        .message(it.delivery_tag, it.redelivered, it.exchange, it.routing_key)
                        .await
                        .map(Some);
                }
                ToClient::BasicGetEmpty(_) | ToClient::BasicCancelOk(_) => return Ok(None),
                ToClient::BasicCancel(_) => bail!("the queue was deleted, or its node has stopped"),
                ToClient::QueueDeclareOk(found) if found.message_count == 0 => self.stop().await,
                ToClient::QueueDeclareOk(_)
                    if waited >= WITHHELD_TIME && self.client.is_warren() =>
                {
                    bail!(Withheld)
                }
                _ => {}
            }
        }
        Err(no_answer()
            .context("the queue delivers no messages; it may have another active consumer"))
    }

    async fn message(
        &mut self,
        tag: u64,
        is_redelivered: bool,
        exchange: &str,
        routing_key: &[u8],
    ) -> Result<Message> {
        let ReceivedFrame::Header(header) = in_time(self.client.receive()).await? else {
            bail!(ClientError::Malformed);
        };
        self.unread_bytes = Header::decode(&header)?.body_size;
        self.wanted = self.wanted.saturating_sub(1);
        if self.wanted == 0 {
            self.stop().await;
        }
        Ok(Message {
            tag,
            is_redelivered,
            was_quarantined: false,
            exchange: exchange.to_owned(),
            routing_key: routing_key.to_vec(),
            header,
            body_bytes: self.unread_bytes,
            body: Vec::new(),
        })
    }

    /// Returns the next part of the last message's body. `None`: the body is complete.
    pub(super) async fn body_part(&mut self) -> Result<Option<Bytes>> {
        if self.unread_bytes == 0 {
            return Ok(None);
        }
        let ReceivedFrame::Body(part) = in_time(self.client.receive()).await? else {
            bail!(ClientError::Malformed);
        };
        self.unread_bytes = self
            .unread_bytes
            .checked_sub(part.len() as u64)
            .ok_or(ClientError::Malformed)?;
        Ok(Some(part))
    }
}
