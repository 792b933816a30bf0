//! Admits new consumers to a queue, and removes those that time out.

use alloc::vec::Vec;

use warren_model::ConsumerKey;

use super::consumers::DispatchMode;
use super::dispatch::QueueContext;
use super::event::{Event, SubscribeError};
use super::{Queue, QueueKind, Settlement, Subscription};
use crate::limits::STREAM_CONSUMERS;

impl Queue {
    /// Returns why the queue must refuse this consumer, if there is a reason.
    ///
    /// As in RabbitMQ, only classic queues support exclusive consumers, and not in combination with single active
    /// consumer.
    pub(super) fn refusal(&self, subscription: &Subscription) -> Option<SubscribeError> {
        let exclusive = self.settings.kind == QueueKind::Classic
            && (self.consumers.has_exclusive_consumer()
                || subscription.exclusive
                    && (self.settings.single_active_consumer
                        || self.consumers.consumer_count() > 0));
        let too_many = self.stream.is_some() && self.consumers.count() >= STREAM_CONSUMERS as usize;
        let lacks_acks = subscription.no_ack && self.settings.requires_acks();
        let refusals = [
            (exclusive, SubscribeError::ExclusiveUse),
            (too_many, SubscribeError::TooManyConsumers),
            (lacks_acks, SubscribeError::NoAcknowledgements),
        ];
        refusals
            .into_iter()
            .find(|(refuses, _)| *refuses)
            .map(|(_, refusal)| refusal)
    }

    pub(super) fn add_consumer(
        &mut self,
        key: ConsumerKey,
        mut subscription: Subscription,
        now_ms: u64,
    ) {
        if self.consumers.consumer_count() == 0 {
            let mode = self.dispatch_mode();
            self.consumers.set_dispatch_mode(mode);
        }
        let Some(stream) = &mut self.stream else {
            subscription.consumer_timeout = subscription
                .consumer_timeout
                .or(self.settings.consumer_timeout);
            self.consumers.subscribe(key, subscription);
            return;
        };
        // An unacknowledged stream message doesn't block other consumers, so no timeout is needed.
        subscription.consumer_timeout = None;
        let stream_options = subscription.stream.take().unwrap_or_default();
        let number = self.consumers.subscribe(key, subscription);
        stream
            .readers
            .attach(number, &stream_options, &stream.messages, now_ms);
    }

    /// Cancels no-ack consumers if a policy has made the queue depend on acknowledgements since they subscribed.
    pub(super) fn cancel_no_ack_consumers(&mut self, context: &mut QueueContext<'_>) {
        if !self.settings.requires_acks() {
            return;
        }
        let mut no_ack = Vec::new();
        for (_, consumer) in self.consumers.statistics() {
            if !consumer.ack_required {
                no_ack.push(consumer.key);
            }
        }
        for key in no_ack {
            self.unsubscribe(key, context.now_ms);
            context
                .out
                .send(key.connection, Event::ConsumerCancelled(key));
            if self.is_unused() {
                context.out.unused.push(self.id);
            }
        }
    }

    /// Returns the dispatch mode for the settings of the queue.
    fn dispatch_mode(&self) -> DispatchMode {
        match self.settings.kind {
            QueueKind::Stream => DispatchMode::Readers,
            kind if self.settings.single_active_consumer => DispatchMode::SingleActive {
                takeover: kind == QueueKind::Quorum,
            },
            _ => DispatchMode::RoundRobin,
        }
    }

    /// Removes consumers that exceeded their acknowledgement timeout and requeues their messages. As in RabbitMQ, this
    /// doesn't increase the delivery count.
    pub(super) fn remove_timed_out(&mut self, context: &mut QueueContext<'_>) {
        let timed_out = self.consumers.timed_out(context.now_ms);
        if timed_out.is_empty() {
            return;
        }
        for key in timed_out {
            self.activity.count_consumer_timeout();
            let held = self.consumers.remove(key);
            self.requeue_held(held, Settlement::Requeue, context, |consumers, token| {
                consumers.is_held_by(token, key)
            });
            self.consumers.remove_holder(key);
            context
                .out
                .send(key.connection, Event::ConsumerTimedOut(key, self.id));
        }
        self.record_use(context.now_ms);
        if self.is_unused() {
            context.out.unused.push(self.id);
        }
    }
}
