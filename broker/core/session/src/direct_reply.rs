//! Direct reply-to: RPC replies that pass between connections without a queue, as in RabbitMQ.
//!
//! A client consumes from the pseudo-queue `amq.rabbitmq.reply-to` and publishes requests with that
//! name as `reply-to`. The broker rewrites the property to the channel's *reply address*. A message
//! published to the default exchange with that address as its routing key is delivered to the
//! consumer at most once, or dropped if the consumer is gone.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt::{self, Debug, Formatter};

use warren_amqp::ReplyCode;
use warren_model::command::Message;
use warren_model::{ConnectionId, Exception};

use crate::consume::consumer_tag;
use crate::shard_inputs::Parts;
use crate::{Answer, Client, OutgoingMessage, SessionContext, SessionOutput, Subscribe, base64url};

/// Name of the pseudo-queue.
pub(super) const DIRECT_REPLY_TO: &str = "amq.rabbitmq.reply-to";
/// Length of the encoded connection and channel in an address.
const PLACE_LEN: usize = 14;

/// Address for direct replies to a channel.
///
/// Its routing key is `amq.rabbitmq.reply-to.`, followed by 14 characters for connection (64 bits)
/// and channel (16 bits), and 22 characters for the key.
#[derive(Clone, PartialEq, Eq)]
pub struct ReplyAddress {
    /// Connection of the requesting client.
    pub connection: ConnectionId,
    /// Channel of the requesting client.
    pub channel: u16,
    /// Virtual host shared by requester and responder. Not encoded in the routing key.
    vhost: Arc<str>,
    /// Random secret, so that other clients cannot guess the address.
    key: u128,
}

/// A message for a reply address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirectReply {
    /// Where to deliver the reply.
    pub address: ReplyAddress,
    /// The message as published.
    pub message: Message,
}

/// Consumer of the pseudo-queue.
#[derive(Debug)]
pub(super) struct ReplyConsumer {
    tag: Arc<str>,
    pub(super) address: ReplyAddress,
}

impl Debug for ReplyAddress {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        // Do not print the key, because anyone with the key can send replies.
        formatter
            .debug_struct("ReplyAddress")
            .field("connection", &self.connection)
            .field("channel", &self.channel)
            .finish()
    }
}

impl ReplyAddress {
    /// Returns the routing key of the address.
    pub(super) fn routing_key(&self) -> String {
        let place = u128::from(self.connection.0) << 16 | u128::from(self.channel);
        let place = base64url::encode(place, PLACE_LEN);
        let key = base64url::encode(self.key, base64url::KEY_LEN);
        format!("{DIRECT_REPLY_TO}.{place}{key}")
    }

    /// Parses a routing key. Returns `None` if it is not an address.
    pub(super) fn parse(routing_key: &str, vhost: &Arc<str>) -> Option<Self> {
        let rest = routing_key
            .strip_prefix(DIRECT_REPLY_TO)?
            .strip_prefix('.')?;
        let (place, key) = rest.split_at_checked(PLACE_LEN)?;
        let place = base64url::decode(place)?;
        let connection = ConnectionId(u64::try_from(place >> 16).ok()?);
        let vhost = Arc::clone(vhost);
        let address = Self {
            connection,
            channel: place as u16,
            vhost,
            key: base64url::decode(key)?,
        };
        (key.len() == base64url::KEY_LEN).then_some(address)
    }
}

/// Returns true for the name of the pseudo-queue and for names with the prefix of an address.
pub(super) fn is_reply_name(name: &str) -> bool {
    name.strip_prefix(DIRECT_REPLY_TO)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

impl Client {
    /// Adds a consumer of the pseudo-queue.
    pub(super) fn consume_replies(
        &mut self,
        context: &mut SessionContext<'_>,
        consume: &Subscribe<'_>,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        let connection = self.id;
        let vhost = Arc::clone(&self.vhost);
        let channel = self.checked_channel(consume.channel)?;
        if channel.replies.is_some() {
            return Err(Exception::channel(
                ReplyCode::PreconditionFailed,
                "reply consumer already set",
            ));
        }
        if !consume.no_ack {
            return Err(Exception::channel(
                ReplyCode::PreconditionFailed,
                "reply consumer cannot acknowledge",
            ));
        }
        let tag = consumer_tag(consume.tag, context);
        let address = ReplyAddress {
            connection,
            channel: consume.channel,
            vhost,
            key: (context.random)(),
        };
        // Serial number 0 is free, because queue consumers start at 1.
        channel.consumer_tags.insert(Arc::clone(&tag), 0);
        out.reply_addresses.push((address.clone(), true));
        channel.replies = Some(ReplyConsumer {
            tag: Arc::clone(&tag),
            address,
        });
        out.answer(Ok(Answer::Subscribed { tag, token: None }));
        Ok(())
    }

    /// Cancels the channel's direct reply consumer if it has this tag.
    pub(super) fn cancel_replies(&mut self, number: u16, tag: &str, out: &mut SessionOutput) {
        if let Some(channel) = self.channel(number)
            && let Some(consumer) = channel.replies.take_if(|consumer| *consumer.tag == *tag)
        {
            channel.consumer_tags.remove(tag);
            out.reply_addresses.push((consumer.address, false));
        }
    }

    /// Declares the pseudo-queue or a reply address, without creating a queue.
    /// RPC servers use this to check whether the requester is still there.
    pub(super) fn declare_replies(
        &self,
        context: &SessionContext<'_>,
        name: &str,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        let exists = name == DIRECT_REPLY_TO
            || ReplyAddress::parse(name, &self.vhost)
                .is_some_and(|at| (context.accepts_replies)(&at));
        if !exists {
            let text = format!("no queue '{name}' in vhost '{}'", self.vhost);
            return Err(Exception::channel(ReplyCode::NotFound, text));
        }
        out.answer(Ok(Answer::Queue {
            name: name.into(),
            ready: 0,
            consumers: 1,
        }));
        Ok(())
    }

    /// Returns the reply address to put in `reply-to` for requests published on a channel.
    pub(super) fn reply_to(&self, number: u16) -> Result<String, Exception> {
        let consumer = self
            .channels
            .get(number)
            .and_then(|channel| channel.replies.as_ref());
        consumer
            .map(|consumer| consumer.address.routing_key())
            .ok_or_else(|| {
                Exception::channel(
                    ReplyCode::PreconditionFailed,
                    "fast reply consumer does not exist",
                )
            })
    }

    /// Counts a direct reply as delivered and returns it, unless its consumer is gone.
    pub(crate) fn deliver_direct_reply<'a>(
        &'a mut self,
        reply: &'a DirectReply,
        out: &mut SessionOutput,
    ) -> Option<OutgoingMessage<'a>> {
        let DirectReply { address, message } = reply;
        let channel = self.channel(address.channel)?;
        let consumer = channel.replies.as_ref()?;
        if consumer.address != *address {
            return None;
        }
        channel.last_delivery_tag += 1;
        out.count_delivery(false, true, &mut channel.counters);
        Some(OutgoingMessage {
            channel: address.channel,
            consumer_tag: &consumer.tag,
            delivery_tag: channel.last_delivery_tag,
            redelivered: false,
            delivery_count: 0,
            offset: None,
            resume: None,
            message,
        })
    }
}

/// Sends the message to each distinct reply address among its routing keys, and returns how many
/// there were. Only the default exchange supports direct replies.
#[cold]
pub(super) fn send_replies<'k>(
    parts: &Parts<'k>,
    vhost: &Arc<str>,
    further_keys: impl Iterator<Item = &'k [u8]>,
    out: &mut SessionOutput,
) -> usize {
    if !parts.exchange.is_empty() {
        return 0;
    }
    let keys = core::iter::once(parts.routing_key).chain(further_keys);
    let before = out.replies.len();
    let mut addresses: Vec<ReplyAddress> = Vec::new();
    for address in
        keys.filter_map(|key| ReplyAddress::parse(core::str::from_utf8(key).ok()?, vhost))
    {
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    if !addresses.is_empty() {
        let message = parts.to_message();
        out.replies
            .extend(addresses.into_iter().map(|address| DirectReply {
                address,
                message: message.clone(),
            }));
    }
    out.replies.len() - before
}
