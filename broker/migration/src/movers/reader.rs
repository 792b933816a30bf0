//! Consumes messages from a queue, in rounds.
//!
//! A round asks for no more messages than the queue holds, and cancels its consumer before acknowledging them. That way
//! nothing is requeued, which would count towards the delivery limit.

use std::time::Duration;

use anyhow::{Result, bail};
use bytes::Bytes;
use tokio::time::timeout;
use warren_amqp::{Table, TableBuilder, ToClient, ToServer, Value, basic, queue};
use warren_amqp_client::{
    AmqpClient, CHANNEL, ClientError, ReceivedFrame, SettleMode, durable_queue,
};
use warren_platform::random::random;
use warren_transfer::message::{Message, STREAM_OFFSET};

use super::{in_time, no_answer};
use crate::limits::MIGRATION_TIMEOUT;

/// How long a round waits for a delivery before it checks whether the queue is empty.
const SILENCE: Duration = Duration::from_millis(500);

/// How long a round waits for a Warren queue that has messages but delivers none.
const WITHHELD_TIME: Duration = Duration::from_secs(2);

/// A queue has messages, but has delivered none for [`WITHHELD_TIME`].
#[derive(Debug, thiserror::Error)]
#[error(
    "the queue is not delivering messages, because it is paused, has another active consumer, or is waiting for a retry delay or a rate limit"
)]
pub(super) struct Withheld;

/// The result of a passive declare.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Count {
    /// For a stream, all messages. RabbitMQ's number is then inexact, and can be five seconds old.
    pub(crate) ready: u64,
    pub(crate) consumers: u32,
}

/// Counts the messages of a queue. This also restarts the expiry time of a classic queue.
pub(crate) async fn count(client: &mut AmqpClient, queue: &str) -> Result<Count> {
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
pub(crate) async fn last_message(client: &mut AmqpClient, stream: &str) -> Result<Option<Message>> {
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

/// One consumer's lifetime, in which it receives a limited number of messages.
pub(super) struct Round<'a> {
    client: &'a mut AmqpClient,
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
    unread_bytes: usize,
}

impl<'a> Round<'a> {
    /// Begins a round that uses `basic.get`, because cancelling a consumer would delete an auto-delete queue.
    pub(super) fn get(client: &'a mut AmqpClient, queue: &'a str, wanted: u16) -> Self {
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
        client: &'a mut AmqpClient,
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
        // Use a fresh tag, or a quorum queue would mistake us for the previous round's consumer.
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
            let method = ToClient::decode(&payload)?;
            if let Some(message) = Message::announced_by(&method) {
                self.is_getting = false;
                return self.receive_header(message).await.map(Some);
            }
            match method {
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
            .context("the queue is not delivering messages; it may have another active consumer"))
    }

    async fn receive_header(&mut self, mut message: Message) -> Result<Message> {
        in_time(message.receive_header(self.client)).await?;
        self.unread_bytes = message.body_size()?;
        self.wanted = self.wanted.saturating_sub(1);
        if self.wanted == 0 {
            self.stop().await;
        }
        Ok(message)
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
            .checked_sub(part.len())
            .ok_or(ClientError::Malformed)?;
        Ok(Some(part))
    }
}
