//! Delivers messages to consumers, returns delivery credit, and handles consumers that the broker has removed.

use warren_model::spare_capacity::SpareCapacity;
use warren_model::{ChannelKey, ConsumerKey, QueueId, ShardId};
use warren_queue::limits::DELIVERY_CREDIT_MESSAGES;
use warren_queue::{Delivery, PositionRange, Settlement};

use crate::consume::Consumer;
use crate::prefetch::DeferredDelivery;
use crate::trace::MessageView;
use crate::unacked::{HeldDelivery, ReceivedBy};
use crate::{CancelReason, Client, ClientEvent, OutgoingMessage, SessionOutput};

impl Client {
    /// Takes a delivery from its queue. Returns the message to send, or `None` if it has gone back to the queue or has been
    /// deferred because of the channel's prefetch limit.
    pub(crate) fn deliver<'a>(
        &'a mut self,
        shard: ShardId,
        key: ConsumerKey,
        delivery: &'a Delivery,
        out: &mut SessionOutput,
    ) -> Option<OutgoingMessage<'a>> {
        let serial = key.serial;
        let Some(consumer) = self.consumers.get_mut(serial) else {
            // The consumer has ended. Return the message, unless the connection has already
            // detached from the queue.
            if self.used_queues.contains(shard, delivery.queue) {
                return_delivery(shard, key.on_channel(), delivery, out);
            }
            return None;
        };
        if consumer.is_paused {
            // The deferred messages went back to the queue, and this one must not overtake them.
            consumer.sent(delivery.message.size());
            return_delivery(shard, key.on_channel(), delivery, out);
            return None;
        }
        let channel = self.channels.get_mut(consumer.channel)?;
        if channel.is_full() && consumer.shares_prefetch {
            channel.deferred.push_back(DeferredDelivery {
                shard,
                serial,
                delivery: delivery.clone(),
            });
            self.full_channels.note_deferred();
            self.full_channels.note_full();
            return None;
        }
        self.send(shard, serial, delivery, out)
    }

    /// Counts a delivery as sent, and returns it for the protocol. Returns `None` if the consumer has been removed, which
    /// has already requeued the message.
    #[inline(always)]
    pub(crate) fn send<'a>(
        &'a mut self,
        shard: ShardId,
        serial: u32,
        delivery: &'a Delivery,
        out: &mut SessionOutput,
    ) -> Option<OutgoingMessage<'a>> {
        let consumer = self.consumers.get_mut(serial)?;
        let channel = self.channels.get_mut(consumer.channel)?;
        let message = &delivery.message;
        let held = HeldDelivery {
            shard,
            queue: delivery.queue,
            position: delivery.position,
            holder: ReceivedBy::of(serial),
        };
        let delivery_tag = channel.next_delivery_tag((!consumer.no_ack).then_some(held));
        channel.paused.last_served = serial;
        if channel.is_full() {
            self.full_channels.note_full();
        }
        let redelivered = delivery.is_redelivered();
        out.count_delivery(redelivered, consumer.no_ack, &mut channel.counters);
        if let Some(tracing) = &mut self.tracing {
            let tag = (!consumer.no_ack).then_some(delivery_tag);
            let view = MessageView::sent(message);
            tracing.sent(consumer.channel, delivery.queue, view, tag, out);
        }
        if consumer.sent(message.size()) {
            self.grants_due.push(serial);
        }
        Some(OutgoingMessage {
            channel: consumer.channel,
            consumer_tag: &consumer.tag,
            delivery_tag,
            redelivered,
            delivery_count: delivery.delivery_count,
            offset: delivery.offset,
            resume: consumer.token.zip(delivery.sequence),
            message,
        })
    }

    /// Limits this connection's unacknowledged messages while the node is low on memory, because
    /// they cost a queue more memory than ready messages.
    pub fn set_memory_low(&mut self, is_low: bool) {
        self.is_memory_low = is_low;
    }

    /// Replenishes delivery credit. Call this once all output has been written to the socket. While
    /// memory is scarce, also call it after [`Session::receive`](crate::Session::receive), which may have processed
    /// acknowledgements.
    pub fn handle_flush(&mut self, out: &mut SessionOutput) {
        if self.is_memory_low && self.unacknowledged() > DELIVERY_CREDIT_MESSAGES.into() {
            return;
        }
        while let Some(serial) = self.grants_due.pop() {
            if let Some(consumer) = self.consumers.get_mut(serial) {
                let (shard, grant) = consumer.grant(self.id, serial);
                out.send_to_shard(shard, grant);
            }
        }
        self.grants_due.release_spare();
    }

    fn unacknowledged(&self) -> u64 {
        self.channels
            .iter()
            .map(|(_, channel)| channel.unacked.len())
            .sum()
    }

    /// Removes a consumer whose queue was deleted.
    pub(super) fn consumer_cancelled(&mut self, serial: u32, out: &mut SessionOutput) {
        if let Some(consumer) = self.remove_consumer(serial) {
            out.emit(consumer.cancelled(CancelReason::QueueDeleted));
        }
    }

    /// Removes a consumer that hit its consumer timeout. The queue has already requeued the messages. Serial 0 stands for
    /// the messages from [`Self::get`].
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
        out.send_deferred(key.channel);
        // If the consumer or the channel that fetched the messages is already gone, report nothing: its number may have
        // been reused.
        if let Some(consumer) = consumer {
            out.emit(consumer.cancelled(CancelReason::TimedOut));
        } else if key.serial == 0 && requeued > 0 {
            out.emit(ClientEvent::GetTimedOut(key.channel));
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
