//! Applies the per-user and per-virtual-host byte rate limits to a connection.

use tokio::time::Instant;
use warren_net::client_stream::ClientStream;
use warren_resources::throttling::rate_limiter::ByteRateLimiter;

use super::Connection;
use crate::limits::ALARM_READ_BYTES;

impl<S: ClientStream> Connection<S> {
    /// Counts a read against the rate limits. Returns when the connection may read again, or `None`
    /// if it needn't wait.
    pub(super) fn consume_rates(&self, bytes: usize) -> Option<Instant> {
        let has_publishes =
            self.output.counts.received > 0 || self.session.client.publish_bytes() > 0;
        // Acknowledgements and heartbeats do not count as published bytes.
        let of_vhost = match self.vhost_rate() {
            Some(rate) if has_publishes || self.has_large_frame() => Some(rate),
            _ => None,
        };
        let rates = self.user_rate().into_iter().chain(of_vhost);
        rates
            .filter_map(|rate| rate.consume(bytes, Instant::now()))
            .max()
    }

    /// Returns when reading may resume if a rate limit is exhausted, possibly by other connections.
    pub(super) fn rates_exhausted_until(&self) -> Option<Instant> {
        let of_vhost = if self.pause.is_some() {
            self.vhost_rate()
        } else {
            None
        };
        let rates = self.user_rate().into_iter().chain(of_vhost);
        rates
            .filter_map(|rate| rate.exhausted_until(Instant::now()))
            .max()
    }

    /// Caps a read at roughly what the rate limits still allow, so that many connections can't
    /// overshoot them together.
    pub(super) fn limit_to_rates(&self, bytes: usize) -> usize {
        let rates = self.user_rate().into_iter().chain(self.vhost_rate());
        let left = rates.map(|rate| rate.available(Instant::now()).max(ALARM_READ_BYTES));
        left.fold(bytes, usize::min)
    }

    /// Returns whether the incomplete frame is too long for an acknowledgement.
    fn has_large_frame(&self) -> bool {
        self.partial.len() > ACKNOWLEDGEMENT_BYTES
    }

    fn user_rate(&self) -> Option<&ByteRateLimiter> {
        self.accounting.opened.as_ref()?.rate.as_deref()
    }

    fn vhost_rate(&self) -> Option<&ByteRateLimiter> {
        self.accounting.quota.as_ref()?.rate()
    }
}

/// Length of the frames `basic.ack`, `basic.nack` and `basic.reject`.
const ACKNOWLEDGEMENT_BYTES: usize = 21;
