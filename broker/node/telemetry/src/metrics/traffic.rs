//! Counters of messages, channels and queues since the process started. Connections and the
//! metadata task count locally and add their counts at intervals.

use std::sync::atomic::{AtomicU64, Ordering};

use warren_session::{Counts, MESSAGE_SIZES};

macro_rules! traffic {
    ($($(#[$doc:meta])* $field:ident,)*) => {
        /// Numbers of events.
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
        pub struct Traffic {
            $($(#[$doc])* pub $field: u64,)*
        }

        /// Counters that many tasks update.
        #[derive(Debug, Default)]
        pub(super) struct SharedTraffic {
            $($field: AtomicU64,)*
            sizes: [AtomicU64; MESSAGE_SIZES.len() + 1],
        }

        impl Traffic {
            /// Returns the difference to an earlier reading.
            #[must_use]
            pub fn since(&self, before: &Self) -> Self {
                Self { $($field: self.$field.saturating_sub(before.$field),)* }
            }
        }

        impl SharedTraffic {
            pub(super) fn add(&self, more: &Traffic) {
                $(add(&self.$field, more.$field);)*
            }

            pub(super) fn read(&self) -> Traffic {
                Traffic { $($field: self.$field.load(Ordering::Relaxed),)* }
            }
        }
    };
}

traffic! {
    /// Messages published by clients.
    published,
    /// Published messages on channels with confirms.
    published_with_confirm,
    /// Body bytes of published messages.
    published_bytes,
    /// Messages confirmed to publishers.
    confirmed,
    /// Message copies routed to queues.
    routed,
    /// Unroutable messages returned to publishers.
    returned,
    /// Unroutable messages dropped.
    dropped,
    /// Messages delivered to consumers with manual acknowledgement.
    delivered,
    /// Messages delivered to consumers with automatic acknowledgement.
    delivered_no_ack,
    /// Messages fetched by `basic.get` with manual acknowledgement.
    got,
    /// Messages fetched by `basic.get` with automatic acknowledgement.
    got_no_ack,
    /// `basic.get` requests that found no message.
    get_empty,
    /// Redelivered messages.
    redelivered,
    /// Messages acknowledged by clients.
    acknowledged,
    /// Opened channels.
    channels_opened,
    /// Closed channels.
    channels_closed,
    /// Queue declarations, including those of existing queues.
    queues_declared,
    /// Created queues.
    queues_created,
    /// Deleted queues.
    queues_deleted,
    /// Bytes received by closed connections.
    closed_received_bytes,
    /// Reads by closed connections.
    closed_received_count,
    /// Bytes sent by closed connections.
    closed_sent_bytes,
    /// Writes by closed connections.
    closed_sent_count,
}

impl SharedTraffic {
    /// Adds the counts of a session.
    pub(super) fn count(&self, counts: &Counts) {
        self.add(&Traffic {
            published: counts.received,
            published_with_confirm: counts.received_confirm,
            published_bytes: counts.received_bytes,
            confirmed: counts.confirmed,
            routed: counts.routed,
            returned: counts.unroutable_returned,
            dropped: counts.unroutable_dropped,
            delivered: counts.delivered - counts.delivered_no_ack,
            delivered_no_ack: counts.delivered_no_ack,
            got: counts.got,
            got_no_ack: counts.got_no_ack,
            get_empty: counts.get_empty,
            redelivered: counts.redelivered,
            acknowledged: counts.acknowledged,
            channels_opened: counts.channels_opened,
            channels_closed: counts.channels_closed,
            ..Traffic::default()
        });
        self.sizes
            .iter()
            .zip(counts.sizes)
            .for_each(|(size, more)| add(size, more));
    }

    /// Returns the number of published messages by size, as in [`Counts::sizes`].
    pub(super) fn sizes(&self) -> [u64; MESSAGE_SIZES.len() + 1] {
        std::array::from_fn(|size| self.sizes[size].load(Ordering::Relaxed))
    }
}

fn add(count: &AtomicU64, more: u64) {
    if more > 0 {
        count.fetch_add(more, Ordering::Relaxed);
    }
}
