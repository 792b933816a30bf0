//! Detects the death of a client from which the node does not read.
//!
//! | the client | sign |
//! | --- | --- |
//! | has closed its socket | the end of the stream, which the kernel reports before the data is read |
//! | has closed it with unsent data, behind which the end waits | its host answers a heartbeat with a reset |
//! | has lost its host or network | nobody acknowledges heartbeats or TCP keepalive probes |

use tokio::time::Instant;
use tracing::debug;
use warren_amqp::frame::HEARTBEAT;

use super::Connection;
use crate::limits::{CLOSED_CHECK_INTERVAL, PROBE_INTERVAL, PROBED_UNREAD_BYTES};
use crate::network::client_stream::ClientStream;

impl<S: ClientStream> Connection<S> {
    /// Sets the time of the next check. Deliveries and other events do not postpone it.
    pub(super) fn schedule_check(&mut self, is_reading: bool) {
        if is_reading {
            self.end_probes();
        }
        if is_reading || !self.has_alarm() {
            self.check_at = None;
        } else if self.check_at.is_none() {
            self.check_at = Some(Instant::now() + CLOSED_CHECK_INTERVAL);
        }
    }

    /// Returns whether the connection has ended. Otherwise probes a blocked client for a later call.
    pub(super) fn has_client_died(&mut self) -> bool {
        if self.socket.stream().is_closed_by_client() {
            return true;
        }
        let is_due = self
            .probed_at
            .is_none_or(|at| at.elapsed() >= PROBE_INTERVAL);
        if !is_due || !self.session.is_blocked() {
            return false;
        }
        if self.probed_at.is_none() {
            self.set_keepalive(true);
        }
        self.probed_at = Some(Instant::now());
        // Clients skip heartbeats that they have not asked for, but some log them. So they get none without a need.
        if self.unsent() == 0 && self.socket.stream().unread_bytes() >= PROBED_UNREAD_BYTES {
            self.output.frames.extend_from_slice(&HEARTBEAT);
        }
        false
    }

    /// Ends the probes of a client from which the node reads again.
    fn end_probes(&mut self) {
        if self.probed_at.take().is_some() {
            self.set_keepalive(false);
        }
    }

    fn set_keepalive(&self, is_on: bool) {
        // A worker does not read its prefetched messages during a long job.
        let limits_sending = self.session.consumer_count() == 0;
        if let Err(error) = self.socket.stream().set_keepalive(is_on, limits_sending) {
            debug!(%error, "cannot set TCP keepalive on the socket");
        }
    }
}
