//! Decides whether a message may be received, and accounts for it until its last frame has arrived.
//!
//! For each message, a protocol calls [`Client::may_publish`] at the first frame, [`Client::admit`] at every frame from
//! the one that tells the size, and [`Client::publish_admitted`] after the last. If the whole message is at hand and
//! [`Client::accepts_publish`] returns true, it can call [`Client::publish`] instead.

use alloc::format;
use alloc::vec::Vec;

use warren_amqp::ReplyCode;
use warren_model::Exception;
use warren_topology::Routes;

use crate::channel::Channel;
use crate::limits::{BODY_GROWTH, UNFINISHED_BYTES};
use crate::properties::{CheckedProperties, check_size};
use crate::route_cache::{PublishAddress, Publisher, RoutingProperties};
use crate::{Client, PublishedMessage, SessionContext, SessionOutput, SpaceAnswer, SpaceRequest};

/// The quota decision and the buffered size of one partially received message. The protocol keeps it with the message's
/// buffers.
#[derive(Debug, Default)]
pub struct Admission {
    space: Space,
    /// Bytes added by [`Client::buffer`].
    buffered: u64,
}

/// The outcome of the storage quota check for a message.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Space {
    /// The virtual host hasn't been full since the message began.
    #[default]
    NotAsked,
    Granted,
    /// The message is nacked after its last frame.
    Refused,
}

/// How much of a message's body has arrived, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct Progress {
    /// Size of the body in earlier frames.
    pub received: u64,
    /// Size of the rest of the body, including its part in the current frame.
    pub missing: u64,
    /// Size of the current frame's payload.
    pub frame: u64,
}

impl Client {
    /// Returns true if `channel` is open and no alarm or quota applies, so that a message needs no admission.
    #[inline]
    pub fn accepts_publish(&self, channel: u16) -> bool {
        !self.alarm.is_on()
            && !self.alarm.is_vhost_full()
            && self.channels.get(channel).is_some_and(Channel::is_open)
    }

    /// Returns whether a new message may begin. During a resource alarm, it blocks the connection and returns false.
    pub fn may_publish(&mut self, out: &mut SessionOutput) -> bool {
        self.block(out);
        !self.alarm.is_on()
    }

    /// Returns the body size that a content header announces, in bytes.
    ///
    /// # Errors
    /// The header is malformed, or the size exceeds a limit.
    pub fn body_size(&self, header: &[u8]) -> Result<u64, Exception> {
        check_size(header, self.options.message_limits.body_bytes)
    }

    /// Returns whether the current frame of `message` may be processed. If the virtual host has no space for the message,
    /// it blocks the connection and returns false, unless the publisher can be sent a nack later. The body of `message`
    /// is ignored.
    ///
    /// This also checks messages that began before the virtual host filled up. Otherwise a client could bypass the quota
    /// by announcing large messages on thousands of channels and sending the bodies later. Messages that are at least half
    /// received are exempt: the limit on partially received messages already bounds them, and blocking them would pin that
    /// memory.
    #[inline]
    pub fn admit(
        &mut self,
        admission: &mut Admission,
        message: PublishedMessage<'_>,
        progress: Progress,
        context: &mut SessionContext<'_>,
        out: &mut SessionOutput,
    ) -> bool {
        let is_half_received = progress.received > 0 && progress.received >= progress.missing;
        if !self.alarm.is_vhost_full() || admission.space != Space::NotAsked || is_half_received {
            return true;
        }
        let answer = self.reserve_space(message, progress.received + progress.missing, context);
        // Block internal clients such as shovels instead of nacking, since they would just retry.
        let channel = self.channels.get(message.channel);
        let may_nack = !self.options.is_internal && channel.is_some_and(|it| it.reports_nacks);
        admission.space = match answer {
            SpaceAnswer::Granted => Space::Granted,
            SpaceAnswer::Full if may_nack => Space::Refused,
            SpaceAnswer::Full | SpaceAnswer::Wait => {
                self.wait_for_space(progress.frame, out);
                return false;
            }
        };
        true
    }

    #[cold]
    fn reserve_space(
        &mut self,
        message: PublishedMessage<'_>,
        body_size: u64,
        context: &mut SessionContext<'_>,
    ) -> SpaceAnswer {
        // A transaction reserves space for all its messages at commit.
        let channel = self.channels.get(message.channel);
        let Some(channel) = channel.filter(|channel| channel.transaction.is_none()) else {
            return SpaceAnswer::Granted;
        };
        let size = message.head_len() as u64 + body_size;
        let address = message.address();
        let publisher = Publisher {
            identity: &self.identity,
            vhost: &self.vhost,
        };
        let content = CheckedProperties::of(
            message.header,
            self.options.message_limits,
            self.expected_user(),
            context.topology,
        );
        let routes = match content {
            Ok(_) if channel.kept_addresses.is_some() => {
                let address = PublishAddress {
                    exchange: b"",
                    routing_key: channel.last_queue.as_bytes(),
                };
                self.routes
                    .find(context, publisher, address, RoutingProperties::NONE)
            }
            Ok(content) if content.has_copies() => {
                self.routes.find_all(context, publisher, address, &content)
            }
            Ok(content) => {
                self.routes
                    .find(context, publisher, address, content.routing_properties)
            }
            Err(exception) => Err(exception),
        };
        // Errors are reported after the last frame. Count an unroutable message once, because it
        // may have become routable by then.
        let queues = routes.map(Routes::as_slice).unwrap_or_default();
        let bytes = size * queues.len().max(1) as u64;
        context.connection_counter.reserve_space(SpaceRequest {
            bytes,
            queues: &mut queues.iter().map(|route| route.queue),
            is_commit: false,
        })
    }

    /// Appends part of an unfinished message on `channel` to `buffer`, and counts it against the connection's limit.
    /// `missing` is the number of bytes that will follow in the same buffer.
    ///
    /// # Errors
    /// 506 if the unfinished messages of all channels together are too large.
    pub fn buffer(
        &mut self,
        channel: u16,
        admission: &mut Admission,
        buffer: &mut Vec<u8>,
        part: &[u8],
        missing: u64,
    ) -> Result<(), Exception> {
        let len = buffer.len() + part.len();
        if len > buffer.capacity() {
            // Grow in large steps, because each reallocation briefly holds two copies. But don't
            // trust the announced size until the client has sent a fair part of it.
            let missing = usize::try_from(missing).unwrap_or(usize::MAX);
            let capacity = len.saturating_add(missing).min(len * BODY_GROWTH);
            buffer.reserve_exact(capacity - buffer.len());
        }
        buffer.extend_from_slice(part);

        let bytes = part.len() as u64;
        self.checked_channel(channel)?.unfinished_bytes += bytes;
        admission.buffered += bytes;
        self.unfinished_bytes += bytes;
        // Always allow one maximum-size message.
        let limits = self.options.message_limits;
        let limit = UNFINISHED_BYTES.max(limits.body_bytes + limits.header_bytes as u64);
        if self.unfinished_bytes <= limit {
            return Ok(());
        }
        let text = format!(
            "unfinished bodies on this connection exceed {limit} bytes; complete them before you start more"
        );
        Err(Exception::connection(ReplyCode::ResourceError, text))
    }

    /// Publishes a message after its last frame, or nacks it if there was no space for it.
    ///
    /// # Errors
    /// As for [`Self::publish`].
    pub fn publish_admitted(
        &mut self,
        admission: Admission,
        message: PublishedMessage<'_>,
        context: &mut SessionContext<'_>,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        self.checked_channel(message.channel)?.unfinished_bytes -= admission.buffered;
        self.unfinished_bytes -= admission.buffered;
        if admission.space != Space::Refused {
            return self.publish(&message, context, out);
        }
        self.check_exchange(message, context)?;
        self.refuse_publish(message.channel);
        Ok(())
    }

    /// Nacks the channel's next publish without sending it to a shard.
    #[cold]
    fn refuse_publish(&mut self, number: u16) {
        let Some(channel) = self.channels.get_mut(number) else {
            return;
        };
        let Some(confirms) = &mut channel.confirms else {
            return;
        };
        if let Some(publisher) = &mut channel.publisher {
            publisher.refused(confirms.published_count());
        }
        let sequence = confirms.next();
        confirms.published(0);
        confirms.refused(sequence, 1);
        self.unconfirmed += 1;
        self.confirms_due(number);
    }
}
