//! `basic.consume` and `basic.get`, their deliveries, and the broker's `basic.cancel`.

use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use warren_amqp::delivery::{Content, encode_deliver, encode_get_ok};
use warren_amqp::{ReplyCode, ToClient, basic};
use warren_model::Exception;
use warren_queue::Claim;
use warren_session::{
    CancelReason, Client, Fetched, OutgoingMessage, SessionContext, SessionOutput, Subscribe,
};

use crate::claims::send_identity;
use crate::declare::{check_arguments, queue_name};
use crate::origin::Origin;
use crate::reply::{Reply, count_field};
use crate::{Amqp091, send};

impl Amqp091 {
    /// Handles `basic.consume`. When resuming, `claim` lists the messages that the consumer held on
    /// its previous connection.
    pub(crate) fn basic_consume(
        &mut self,
        client: &mut Client,
        context: &mut SessionContext<'_>,
        origin: Origin,
        consume: &basic::Consume<'_>,
        claim: Option<Claim>,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        check_arguments(consume.arguments)?;
        let subscribe = Subscribe {
            channel: origin.channel,
            queue: &queue_name(client, origin.channel, consume.queue)?,
            tag: consume.consumer_tag,
            no_ack: consume.no_ack,
            exclusive: consume.exclusive,
            arguments: consume.arguments,
        };
        client.subscribe(context, &subscribe, claim, out)?;
        self.expect(origin, Reply::ConsumeOk.unless(consume.no_wait));
        Ok(())
    }

    pub(crate) fn basic_get(
        &mut self,
        client: &mut Client,
        context: &mut SessionContext<'_>,
        origin: Origin,
        get: &basic::Get<'_>,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        let queue = queue_name(client, origin.channel, get.queue)?;
        client.get(context, origin.channel, &queue, get.no_ack, out)?;
        self.expect(origin, Reply::GetOk);
        Ok(())
    }

    pub(crate) fn send_get_ok(&self, channel: u16, fetched: &Fetched, out: &mut SessionOutput) {
        if let Some((token, sequence)) = fetched.resume {
            send_identity(channel, token, sequence, &mut out.frames);
        }
        let delivery = &fetched.delivery;
        let message = &delivery.message;
        let method = basic::GetOk {
            delivery_tag: fetched.delivery_tag,
            redelivered: delivery.is_redelivered(),
            exchange: message.exchange(),
            routing_key: message.short_routing_key(),
            message_count: count_field(fetched.ready),
        };
        let content = Content {
            header_payload: &delivery.header(),
            body: message.body(),
        };
        encode_get_ok(channel, &method, content, self.frame_max, &mut out.frames);
    }

    /// Tells the client that the broker has removed one of its consumers.
    pub(crate) fn consumer_cancelled(
        &mut self,
        client: &mut Client,
        channel: u16,
        tag: Arc<str>,
        reason: CancelReason,
        out: &mut SessionOutput,
    ) {
        match (reason, &mut self.pending) {
            (CancelReason::QueueDeleted, Some((origin, Reply::DeleteOk { cancelled, .. })))
                if origin.channel == channel =>
            {
                cancelled.push(tag);
            }
            // As in RabbitMQ, a client that doesn't support `basic.cancel` loses its channel instead.
            (CancelReason::TimedOut, _) if !self.capabilities.consumer_cancel_notify => {
                self.close_timed_out(client, channel, out);
            }
            _ => self.send_cancel(channel, &tag, out),
        }
    }

    /// Sends `basic.cancel` if the client has advertised `consumer_cancel_notify`.
    pub(crate) fn send_cancel(&self, channel: u16, consumer_tag: &str, out: &mut SessionOutput) {
        if self.capabilities.consumer_cancel_notify {
            let cancel = basic::Cancel {
                consumer_tag,
                no_wait: true,
            };
            send(channel, &ToClient::BasicCancel(cancel), out);
        }
    }

    /// Closes a channel whose deliveries weren't acknowledged in time.
    pub(crate) fn close_timed_out(
        &mut self,
        client: &mut Client,
        channel: u16,
        out: &mut SessionOutput,
    ) {
        let text = format!(
            "delivery acknowledgement on channel {channel} timed out. This timeout value can be configured, \
             see consumers doc guide to learn more"
        );
        let code = ReplyCode::PreconditionFailed;
        self.close_channel(client, Origin::none(channel), code, &text, out);
    }
}

/// Sends `basic.deliver` with its content.
#[inline]
pub(crate) fn send_delivery(outgoing: &OutgoingMessage<'_>, frame_max: u32, frames: &mut Vec<u8>) {
    if let Some((token, sequence)) = outgoing.resume {
        send_identity(outgoing.channel, token, sequence, frames);
    }
    let message = outgoing.message;
    let method = basic::Deliver {
        consumer_tag: outgoing.consumer_tag,
        delivery_tag: outgoing.delivery_tag,
        redelivered: outgoing.redelivered,
        exchange: message.exchange(),
        routing_key: message.short_routing_key(),
    };
    let content = Content {
        header_payload: &outgoing.header(),
        body: message.body(),
    };
    encode_deliver(outgoing.channel, &method, content, frame_max, frames);
}
