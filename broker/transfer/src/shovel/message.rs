//! A message held by a shovel until the destination confirms it.

use warren_amqp::{Frame, Header, ToServer, basic, content, decode_frame};

use super::definition::{AckMode, Place};
use super::message_changes::MessageChanges;
use crate::amqp_client::{CHANNEL, ClientError, FRAME_MAX};
use crate::limits::SHOVEL_WRITE_BYTES;

/// How to publish to the destination.
#[derive(Debug)]
pub(super) struct Publishing {
    pub(super) place: Place,
    /// See [`super::definition::Destination::keeps_addresses`].
    pub(super) keeps_addresses: bool,
    pub(super) changes: MessageChanges,
    pub(super) ack_mode: AckMode,
}

/// A delivery from the source.
#[derive(Debug)]
pub(super) struct Message {
    pub(super) delivery_tag: u64,
    /// Whether the destination may already have this message.
    pub(super) is_redelivered: bool,
    /// The header `x-stream-offset`.
    pub(super) offset: Option<i64>,
    /// The encoded `basic.publish` frame.
    method: Vec<u8>,
    /// The payload of the header frame, followed by the body.
    content: Vec<u8>,
    /// Header and body lengths in bytes, once the header has arrived.
    lengths: Option<(usize, usize)>,
}

impl Message {
    /// Starts a message from `basic.deliver`. The header and body follow.
    pub(super) fn new(deliver: &basic::Deliver<'_>, publishing: &Publishing) -> Self {
        let (exchange, routing_key) = match &publishing.place {
            Place::Queue { .. } if publishing.keeps_addresses => {
                (deliver.exchange, deliver.routing_key)
            }
            Place::Queue { name, .. } => ("", name.as_bytes()),
            Place::Exchange { name, key } => (
                name.as_deref().unwrap_or(deliver.exchange),
                key.as_deref().map_or(deliver.routing_key, str::as_bytes),
            ),
        };
        let publish = ToServer::BasicPublish(basic::Publish {
            exchange,
            routing_key,
            // Without `mandatory`, messages would be silently dropped if the queue were deleted.
            mandatory: matches!(publishing.place, Place::Queue { .. }),
            immediate: false,
        });
        let mut method =
            Vec::with_capacity(PUBLISH_FRAME_BYTES + exchange.len() + routing_key.len());
        publish.encode(CHANNEL, &mut method);
        Self {
            delivery_tag: deliver.delivery_tag,
            is_redelivered: deliver.redelivered,
            offset: None,
            method,
            content: Vec::new(),
            lengths: None,
        }
    }

    /// Adds the content header and allocates space for the body.
    ///
    /// # Errors
    /// Fails if the header is invalid or a duplicate.
    pub(super) fn add_header(&mut self, payload: &[u8]) -> Result<(), ClientError> {
        let header = Header::decode(payload)?;
        let has_header = self.lengths.is_some();
        if has_header {
            return Err(ClientError::Malformed);
        }
        let body = usize::try_from(header.body_size).map_err(|_| ClientError::Malformed)?;
        self.lengths = Some((payload.len(), body));
        self.content.reserve_exact(payload.len() + body);
        self.content.extend_from_slice(payload);
        Ok(())
    }

    /// Appends a body frame's payload.
    ///
    /// # Errors
    /// Fails if the header hasn't arrived or the body exceeds the declared size.
    pub(super) fn add_body(&mut self, payload: &[u8]) -> Result<(), ClientError> {
        let Some(missing) = self.missing_bytes() else {
            return Err(ClientError::Malformed);
        };
        if payload.len() > missing {
            return Err(ClientError::Malformed);
        }
        self.content.extend_from_slice(payload);
        Ok(())
    }

    /// Returns how many body bytes are still to come, or `None` before the header arrives.
    pub(super) fn missing_bytes(&self) -> Option<usize> {
        let (header, body) = self.lengths?;
        Some(body - (self.content.len() - header))
    }

    /// Returns the memory used in bytes, including space allocated for the rest of the body.
    pub(super) fn memory_bytes(&self) -> usize {
        // Count the struct twice, since the deque holding it may be half empty.
        2 * size_of::<Self>() + self.method.capacity() + self.content.capacity()
    }

    /// Splits a complete message into its publish method, header payload and body.
    pub(super) fn parts(&self) -> Result<(basic::Publish<'_>, &[u8], &[u8]), ClientError> {
        let (header, _) = self.lengths.ok_or(ClientError::Malformed)?;
        let (header, body) = self.content.split_at(header);
        if let Ok(Some((Frame::Method { payload, .. }, _))) = decode_frame(&self.method, FRAME_MAX)
            && let ToServer::BasicPublish(address) = ToServer::decode(payload)?
        {
            return Ok((address, header, body));
        }
        Err(ClientError::Malformed)
    }

    /// Encodes the publish method and content header of a complete message.
    ///
    /// # Errors
    /// Fails if the properties are invalid.
    pub(super) fn encode_head(
        &self,
        changes: &MessageChanges,
        out: &mut Vec<u8>,
    ) -> Result<(), ClientError> {
        let (header, _) = self.lengths.ok_or(ClientError::Malformed)?;
        out.extend_from_slice(&self.method);
        changes.encode(&self.content[..header], self.is_redelivered, out)
    }

    /// Encodes up to [`SHOVEL_WRITE_BYTES`] of the body, starting at `offset`. Returns the next offset, or `None` when
    /// done.
    pub(super) fn encode_body(
        &self,
        offset: usize,
        frame_max: u32,
        out: &mut Vec<u8>,
    ) -> Option<usize> {
        let (header, length) = self.lengths?;
        let end = length.min(offset + SHOVEL_WRITE_BYTES);
        let part = &self.content[header + offset..header + end];
        content::encode_body_frames(CHANNEL, part, frame_max, out);
        (end < length).then_some(end)
    }
}

/// Size of a `basic.publish` frame, excluding the exchange and routing key.
const PUBLISH_FRAME_BYTES: usize = 17;
