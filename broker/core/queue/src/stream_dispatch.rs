//! Delivers stream messages to consumers and applies retention.

use warren_model::command::Attributes;
use warren_model::{ChannelKey, Location};

use super::dispatch::QueueContext;
use super::event::Event;
use super::store::Body;
use super::stream::{Record, Retention, Stream, fingerprint};
use super::{Delivery, PositionRange, Queue, QueueSettings, Settlement};

impl Retention {
    fn of(settings: &QueueSettings) -> Self {
        Self {
            max_bytes: settings.max_length_bytes,
            max_age: settings.max_age,
        }
    }
}

impl Stream {
    /// Appends a message that was logged at `time_ms`. Streams have no transient messages, because
    /// sessions log all publishes to them.
    pub(super) fn push(&mut self, body: &Body, attributes: &Attributes<'_>, time_ms: u64) {
        if let Body::Log { location, shared } = *body {
            self.messages.push(Record {
                location,
                shared,
                time_ms,
                value: attributes.filter.map(fingerprint),
            });
        }
    }

    /// Returns the time at which retention or a paused scan must continue.
    pub(super) fn deadline(&self, settings: &QueueSettings) -> Option<u64> {
        if self.readers.has_paused() {
            // Time 0 is always due, so the scan continues without a delay.
            return Some(0);
        }
        self.messages.expires(Retention::of(settings))
    }
}

impl Queue {
    /// Continues the scans that were paused to limit the work of one call.
    pub(super) fn resume_readers(&mut self) {
        if let Some(stream) = &mut self.stream {
            stream
                .readers
                .resume(|number| self.consumers.rejoin_turn(number));
        }
    }

    /// Applies the retention and delivers messages to consumers.
    pub(super) fn dispatch_stream(&mut self, stream: &mut Stream, context: &mut QueueContext<'_>) {
        stream.messages.retain(
            context.now_ms,
            Retention::of(&self.settings),
            context.settlements,
        );
        let consumers = &self.consumers;
        stream
            .readers
            .remove_former(consumers.count(), |number| consumers.contains(number));
        if self.settings.paused {
            return;
        }
        stream.readers.wake(&stream.messages, |number| {
            self.consumers.rejoin_turn(number)
        });
        while let Some((number, _)) = self.consumers.next() {
            let source = &mut context.source;
            source.reads.is_cold = stream.readers.is_cold(number);
            let accepts = |at: Location| {
                source.reserve_delivery(at.len, self.consumers.room()) && source.prepare_now(at)
            };
            let read = stream.readers.read(number, &stream.messages, accepts);
            stream.readers.read_ahead(number, &stream.messages, source);
            let Some(read) = read else {
                let awaits_message = source.awaits_repair || source.reads.awaited.is_some();
                if source.awaits_memory || awaits_message {
                    return;
                }
                self.consumers.skip_turn(number);
                continue;
            };
            let Record {
                location, shared, ..
            } = read.record;
            let Some(message) = context.source.message(Body::Log { location, shared }) else {
                context.out.corrupt.push(self.id);
                continue;
            };
            let key = self.consumers.record_delivery(number, message.size());
            let delivery = Delivery {
                queue: self.id,
                position: read.position,
                redelivered: false,
                delivery_count: 0,
                offset: Some(read.offset),
                sequence: None,
                message,
            };
            context
                .out
                .send(key.connection, Event::Deliver(key, delivery));
            self.activity.counters_mut().delivered += 1;
        }
    }

    /// Frees prefetch capacity, whatever the kind of settlement. As in RabbitMQ, a stream keeps its messages even after
    /// `basic.nack` or `basic.reject`.
    pub(super) fn settle_stream(
        &mut self,
        holder: ChannelKey,
        ranges: &[PositionRange],
        settlement: Settlement,
    ) {
        let Some(stream) = &self.stream else {
            return;
        };
        for (number, count) in ranges
            .iter()
            .filter_map(|range| stream.readers.settled(*range))
        {
            let released = self.consumers.release_count(number, count, holder);
            if settlement == Settlement::Ack {
                self.activity.counters_mut().acknowledged += u64::from(released);
            }
        }
    }
}
