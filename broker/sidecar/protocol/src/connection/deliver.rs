//! Forwards messages from the broker to the application, and cleans up when consumers go away.

use alloc::sync::Arc;

use warren_amqp::{Frame, Header, ReplyCode, ToClient, ToServer, decode_frame};

use super::{Connection, Output};
use crate::channel::{Channel, Consumer, Request, StreamPosition};
use crate::content::{Assembly, content_len, unexpected_content};
use crate::declarations::decode;
use crate::error::Refusal;
use crate::limits::FRAME_MAX;

impl Connection {
    /// Handles a content-carrying method at the start of `bytes`. Returns the number of bytes
    /// consumed.
    pub(super) fn message_method(
        &mut self,
        number: u16,
        method_frame: &[u8],
        bytes: &[u8],
        out: &mut Output,
    ) -> Result<usize, Refusal> {
        let content = &bytes[method_frame.len()..];
        if let Some(len) = content_len(content, number, FRAME_MAX, u64::MAX) {
            let len = method_frame.len() + len;
            let end = out.application.end();
            let start = end.len();
            end.extend_from_slice(&bytes[..len]);
            let is_sent = self.message(number, &mut end[start..]);
            if !matches!(is_sent, Ok(true)) {
                end.truncate(start);
            }
            return is_sent.map(|_| len);
        }
        if let Some(channel) = self.channels.get_mut(&number) {
            channel.delivery = Some(Assembly::new(method_frame));
        }
        Ok(method_frame.len())
    }

    /// Rewrites a complete message's delivery tag for the application and tracks the delivery.
    /// `frames` must begin with the method and header frames. Returns false if the message should
    /// not be forwarded.
    pub(super) fn message(&mut self, number: u16, frames: &mut [u8]) -> Result<bool, Refusal> {
        self.messages += 1;
        let Some(channel) = self.channels.get_mut(&number) else {
            return Ok(false);
        };
        let Some((Frame::Method { payload, .. }, method_len)) = decode_frame(frames, FRAME_MAX)?
        else {
            return Err(unexpected_content());
        };
        let identity = channel.claims.identity.take();
        let (broker_tag, at, queue) = match ToClient::decode(payload)? {
            // The channel or the pod is shutting down. The message stays unacknowledged at the
            // broker.
            ToClient::BasicDeliver(_) if self.is_stopping || !channel.is_usable() => {
                return Ok(false);
            }
            ToClient::BasicDeliver(deliver) => {
                channel.track_stream(deliver.consumer_tag, &frames[method_len..]);
                // The tag follows the frame header, the method ID and the consumer tag.
                let at = 7 + 4 + 1 + deliver.consumer_tag.len();
                let consumer = identity.and_then(|_| channel.consumers.get(deliver.consumer_tag));
                let queue = consumer.map(|consumer| Arc::clone(&consumer.queue));
                (deliver.delivery_tag, at, queue)
            }
            ToClient::BasicGetOk(get_ok) => {
                let request = channel.requests.pop_front();
                self.buffered -= request.as_ref().map_or(0, Request::size);
                (
                    get_ok.delivery_tag,
                    7 + 4,
                    request.as_ref().and_then(queue_of_get),
                )
            }
            _ => return Ok(true),
        };
        let Some(tag) = channel.lost_tags.checked_add(broker_tag) else {
            let text = alloc::format!("the delivery tag {broker_tag} is too large");
            return Err(Refusal::new(ReplyCode::UnexpectedFrame, text));
        };
        channel.last_tag = tag;
        if let (Some(identity), Some(queue), 1..) = (identity, queue, self.claim_room) {
            self.claim_room -= 1;
            channel.claims.add(tag, broker_tag, queue, identity);
        }
        if let Some(bytes) = frames.get_mut(at..at + 8) {
            bytes.copy_from_slice(&tag.to_be_bytes());
        }
        Ok(true)
    }
}

/// Returns the queue name if the request is a `basic.get`.
fn queue_of_get(request: &Request) -> Option<Arc<str>> {
    match decode(&request.frame)? {
        ToServer::BasicGet(get) => Some(get.queue.into()),
        _ => None,
    }
}

impl Channel {
    /// Assigns a consumer the token from the `claim.identity` that preceded its `basic.consume-ok`.
    pub(super) fn record_token(&mut self, consumer_tag: &str) {
        let identity = self.claims.identity.take();
        if let Some(consumer) = self.consumers.get_mut(consumer_tag) {
            consumer.token = identity.map(|identity| identity.token);
        }
    }

    /// Records the offset of a message if the consumer reads a stream.
    fn track_stream(&mut self, consumer_tag: &str, content: &[u8]) {
        let Some(consumer) = self.consumers.get_mut(consumer_tag) else {
            return;
        };
        if consumer.stream == StreamPosition::NoStream {
            return;
        }
        consumer.stream = match stream_offset(content) {
            Some(offset) => StreamPosition::Last(offset),
            None => StreamPosition::NoStream,
        };
    }
}

/// Returns the `x-stream-offset` header, which is present on every message from a stream.
fn stream_offset(content: &[u8]) -> Option<i64> {
    let (frame, _) = decode_frame(content, FRAME_MAX).ok()??;
    let Frame::Header { payload, .. } = frame else {
        return None;
    };
    let headers = Header::decode(payload).ok()?.properties.headers().ok()??;
    headers.get("x-stream-offset").ok()??.as_integer()
}

impl Connection {
    /// Stops restoring auto-delete queues whose last consumer was among `consumers`.
    pub(super) fn forget_ended_queues(&mut self, consumers: impl Iterator<Item = Consumer>) {
        for consumer in consumers {
            let Some(ToServer::BasicConsume(consume)) = decode(&consumer.frame) else {
                continue;
            };
            let queue = consume.queue;
            let mut others = self.channels.values().flat_map(|it| it.consumers.values());
            if self.declarations.ends_with_consumers(queue) && !others.any(|it| it.reads(queue)) {
                self.declarations.forget_queue(queue);
            }
        }
    }

    pub(super) fn consumer_cancelled(&mut self, number: u16, tag: &str) {
        let Some(channel) = self.channels.get_mut(&number) else {
            return;
        };
        // The broker cancels a consumer when its queue is deleted.
        if let Some(consumer) = channel.consumers.remove(tag)
            && let Some(ToServer::BasicConsume(consume)) = decode(&consumer.frame)
        {
            self.declarations.forget_queue(consume.queue);
        }
    }

    /// Removes the consumers of an application that will read no more, along with unsent
    /// `basic.consume` and `basic.get` requests. Other requests, such as `channel.open`, stay
    /// because buffered publishes may depend on them.
    pub(super) fn stop_consuming(&mut self) {
        for channel in self.channels.values_mut() {
            channel.end_consumers();
            // Replies are matched to requests by order, so a request that the broker has received
            // must stay queued.
            if !self.broker.is_open() {
                self.buffered -= channel.drop_message_requests();
            }
        }
    }
}
