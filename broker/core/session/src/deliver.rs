//! Delivers messages to consumers and `basic.get`, and handles broker-initiated consumer
//! cancellation.

use alloc::format;

use warren_amqp::delivery::{Content, encode_deliver, encode_get_ok};
use warren_amqp::{ReplyCode, ToClient, basic};
use warren_model::{ChannelKey, ConsumerKey, Exception, QueueId, ShardId};
use warren_queue::{Delivery, GotMessage, PositionRange, Settlement};
use warren_topology::QueueRecord;

use super::channel::Channel;
use super::claims::send_identity;
use super::consume::{Consumer, count_field};
use super::declare::Reply;
use super::prefetch::DeferredDelivery;
use super::trace::{MessageView, Tracing};
use super::unacked::{HeldDelivery, ReceivedBy};
use super::{Origin, Session, SessionOutput, Waiting};

impl Session {
    /// Sends `basic.get-ok`.
    pub(super) fn got(
        &mut self,
        origin: Origin,
        queue: &QueueRecord,
        got: &GotMessage,
        no_ack: bool,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        let GotMessage { delivery, ready } = got;
        let number = origin.channel;
        let frame_max = self.frame_max;
        let channel = self.open_channel(origin)?;
        let held = HeldDelivery {
            shard: queue.shard,
            queue: queue.id,
            position: delivery.position,
            holder: ReceivedBy::GET,
        };
        let delivery_tag = channel.next_delivery_tag((!no_ack).then_some(held));
        let message = &delivery.message;
        let method = basic::GetOk {
            delivery_tag,
            redelivered: delivery.is_redelivered(),
            exchange: message.exchange(),
            routing_key: message.short_routing_key(),
            message_count: count_field(*ready),
        };
        let header = delivery.header();
        let content = Content {
            header_payload: &header,
            body: message.body(),
        };
        out.count_get(method.redelivered, no_ack, &mut channel.counters);
        encode_get_ok(number, &method, content, frame_max, &mut out.frames);
        if let Some(tracing) = &mut self.tracing {
            tracing.sent(
                number,
                queue.id,
                MessageView::sent(message),
                (!no_ack).then_some(delivery_tag),
                out,
            );
        }
        Ok(())
    }

    /// Sends a message to a consumer. If the prefetch limit of the channel is reached, the message
    /// is deferred.
    pub(super) fn deliver(
        &mut self,
        shard: ShardId,
        key: ConsumerKey,
        delivery: Delivery,
        out: &mut SessionOutput,
    ) {
        let serial = key.serial;
        let Some(consumer) = self.consumers.get_mut(serial) else {
            // The consumer has ended. Return the message, unless the connection has already
            // detached from the queue.
            if self.used_queues.contains(shard, delivery.queue) {
                return_delivery(shard, key.on_channel(), &delivery, out);
            }
            return;
        };
        let Some(channel) = self.channels.get_mut(consumer.channel) else {
            return;
        };
        if consumer.is_paused {
            // The deferred messages went back to the queue, and this one must not overtake them.
            consumer.sent(delivery.message.size());
            return return_delivery(shard, key.on_channel(), &delivery, out);
        }
        let deferred = DeferredDelivery {
            shard,
            serial,
            delivery,
        };
        if channel.is_full() && consumer.shares_prefetch {
            channel.deferred.push_back(deferred);
            self.full_channels.note_deferred();
        } else {
            let sender = Sender {
                consumer,
                channel,
                frame_max: self.frame_max,
                tracing: self.tracing.as_deref_mut(),
            };
            if sender.send(&deferred, out) {
                self.grants_due.push(serial);
            }
        }
        if channel.is_full() {
            self.full_channels.note_full();
        }
    }

    /// Sends deferred deliveries up to the channel's prefetch limit. If capacity remains, unpauses
    /// the next paused consumer.
    pub(super) fn resume_deliveries(&mut self, number: u16, out: &mut SessionOutput) {
        let Some(channel) = self.channels.get_mut(number) else {
            return;
        };
        while !channel.is_full()
            && let Some(deferred) = channel.deferred.pop_front()
        {
            // Skip deliveries for a removed consumer: they have already been requeued.
            let Some(consumer) = self.consumers.get_mut(deferred.serial) else {
                continue;
            };
            let sender = Sender {
                consumer,
                channel,
                frame_max: self.frame_max,
                tracing: self.tracing.as_deref_mut(),
            };
            if sender.send(&deferred, out) {
                self.grants_due.push(deferred.serial);
            }
        }
        if channel.is_full() {
            self.full_channels.note_full();
        } else if let Some(serial) = channel.paused.pop_next() {
            self.resume_consumer(serial, out);
        }
    }

    /// Removes a consumer whose queue was deleted, and sends `basic.cancel` if the client
    /// advertised `consumer_cancel_notify`.
    pub(super) fn consumer_cancelled(&mut self, serial: u32, out: &mut SessionOutput) {
        let Some(consumer) = self.remove_consumer(serial) else {
            return;
        };
        match &mut self.waiting {
            Some(Waiting::Metadata {
                origin,
                reply: Reply::QueueDeleteOk { cancelled, .. },
            }) if origin.channel == consumer.channel => {
                cancelled.push(consumer);
            }
            _ => self.notify_of_cancel(&consumer, out),
        }
    }

    /// Removes a consumer that hit its consumer timeout. The queue has already requeued the
    /// messages.
    ///
    /// As in RabbitMQ, this sends `basic.cancel` if the client supports it. If not, or if the
    /// messages came from `basic.get`, it closes the channel.
    pub(super) fn consumer_timed_out(
        &mut self,
        shard: ShardId,
        queue: QueueId,
        key: ConsumerKey,
        out: &mut SessionOutput,
    ) {
        let consumer = self.remove_consumer(key.serial);
        let holder = if key.serial == 0 {
            ReceivedBy::GET
        } else {
            ReceivedBy::of(key.serial)
        };
        let channel = self.channels.get_mut(key.channel);
        let requeued = channel.map_or(0, |channel| {
            channel.unacked.mark_requeued(shard, queue, holder)
        });
        self.resume_deliveries(key.channel, out);
        match consumer {
            Some(consumer) if self.capabilities.consumer_cancel_notify => {
                self.notify_of_cancel(&consumer, out)
            }
            // The consumer, or the channel that issued the `basic.get`, is already gone. Don't
            // close the channel: its number may have been reused.
            None if key.serial != 0 || requeued == 0 => {}
            _ if self.channel(key.channel).is_none() => {}
            _ => {
                let text = format!(
                    "delivery acknowledgement on channel {} timed out. This timeout value can be configured, \
                     see consumers doc guide to learn more",
                    key.channel
                );
                self.close_channel(
                    Origin::none(key.channel),
                    ReplyCode::PreconditionFailed,
                    &text,
                    out,
                );
            }
        }
    }

    pub(super) fn notify_of_cancel(&self, consumer: &Consumer, out: &mut SessionOutput) {
        if self.capabilities.consumer_cancel_notify {
            let cancel = basic::Cancel {
                consumer_tag: &consumer.tag,
                no_wait: true,
            };
            out.send(consumer.channel, &ToClient::BasicCancel(cancel));
        }
    }

    /// Removes a consumer and returns its deferred deliveries to the queue.
    pub(super) fn end_consumer(
        &mut self,
        serial: u32,
        out: &mut SessionOutput,
    ) -> Option<Consumer> {
        let consumer = self.consumers.get(serial)?;
        let holder = self.key_of(consumer.channel);
        if let Some(channel) = self.channels.get_mut(consumer.channel) {
            let of_it = channel
                .deferred
                .iter()
                .filter(|deferred| deferred.serial == serial);
            of_it.for_each(|deferred| {
                return_delivery(deferred.shard, holder, &deferred.delivery, out)
            });
            channel.unacked.record_cancel();
        }
        out.counts.consumers_cancelled += 1;
        self.remove_consumer(serial)
    }

    /// Removes a consumer whose messages were requeued or deleted.
    fn remove_consumer(&mut self, serial: u32) -> Option<Consumer> {
        let consumer = self.consumers.remove(serial)?;
        self.client_table_bytes -= consumer.arguments.len();
        if let Some(channel) = self.channels.get_mut(consumer.channel) {
            channel.consumer_tags.remove(&*consumer.tag);
            channel.paused.remove(serial);
            channel
                .deferred
                .retain(|deferred| deferred.serial != serial);
        }
        Some(consumer)
    }
}

/// The session state needed to send one delivery.
struct Sender<'a> {
    consumer: &'a mut Consumer,
    channel: &'a mut Channel,
    frame_max: u32,
    tracing: Option<&'a mut Tracing>,
}

impl Sender<'_> {
    /// Sends a message. Returns true if that makes a credit grant due for the consumer.
    #[inline(always)]
    fn send(self, deferred: &DeferredDelivery, out: &mut SessionOutput) -> bool {
        let Self {
            consumer,
            channel,
            frame_max,
            tracing,
        } = self;
        let delivery = &deferred.delivery;
        let message = &delivery.message;
        channel.paused.last_served = deferred.serial;
        let held = HeldDelivery {
            shard: deferred.shard,
            queue: delivery.queue,
            position: delivery.position,
            holder: ReceivedBy::of(deferred.serial),
        };
        let method = basic::Deliver {
            consumer_tag: &consumer.tag,
            delivery_tag: channel.next_delivery_tag((!consumer.no_ack).then_some(held)),
            redelivered: delivery.is_redelivered(),
            exchange: message.exchange(),
            routing_key: message.short_routing_key(),
        };
        let header = delivery.header();
        let content = Content {
            header_payload: &header,
            body: message.body(),
        };
        out.count_delivery(method.redelivered, consumer.no_ack, &mut channel.counters);
        if let Some((token, sequence)) = consumer.token.zip(delivery.sequence) {
            send_identity(consumer.channel, token, sequence, out);
        }
        encode_deliver(
            consumer.channel,
            &method,
            content,
            frame_max,
            &mut out.frames,
        );
        if let Some(tracing) = tracing {
            let tag = (!consumer.no_ack).then_some(method.delivery_tag);
            let view = MessageView::sent(message);
            tracing.sent(consumer.channel, delivery.queue, view, tag, out);
        }
        consumer.sent(message.size())
    }
}

/// Returns an unsent message to its position in the queue, without counting a delivery.
pub(super) fn return_delivery(
    shard: ShardId,
    holder: ChannelKey,
    delivery: &Delivery,
    out: &mut SessionOutput,
) {
    let range = PositionRange {
        first: delivery.position,
        len: 1,
    };
    out.shards
        .settle(shard, delivery.queue, holder, range, Settlement::Return);
}
