//! Detects dead clients while the node isn't reading from them.
//!
//! | the client | detected by |
//! | --- | --- |
//! | has closed its socket | the end of the stream, which the kernel reports before the data is read |
//! | has closed it, but the FIN is stuck behind unsent data | its host answers a heartbeat with a reset |
//! | has lost its host or network | nobody acknowledges heartbeats or TCP keepalive probes |

use tokio::time::Instant;
use tracing::debug;
use warren_net::client_stream::ClientStream;
use warren_net::limits::PROBE_INTERVAL;

use super::Connection;
use crate::limits::{CLOSED_CHECK_INTERVAL, PROBED_UNREAD_BYTES};

impl<S: ClientStream> Connection<S> {
    /// Schedules the next liveness check. Deliveries and other events don't postpone it.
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

    /// Returns whether the client has disconnected. If it is still blocked, sends a probe whose
    /// result a later call will see.
    pub(super) fn has_client_died(&mut self) -> bool {
        if self.socket.stream().is_closed_by_client() {
            return true;
        }
        let is_due = self
            .probed_at
            .is_none_or(|at| at.elapsed() >= PROBE_INTERVAL);
        if !is_due || !self.session.client.is_blocked() {
            return false;
        }
        if self.probed_at.is_none() {
            self.set_keepalive(true);
        }
        self.probed_at = Some(Instant::now());
        // Clients ignore heartbeats they didn't negotiate, but some log them, so send one only if a
        // FIN could be stuck.
        if self.unsent() == 0 && self.socket.stream().unread_bytes() >= PROBED_UNREAD_BYTES {
            self.session.send_heartbeat(&mut self.output);
        }
        false
    }

    /// Stops probing once the node resumes reading from the client.
    fn end_probes(&mut self) {
        if self.probed_at.take().is_some() {
            self.set_keepalive(false);
        }
    }

    fn set_keepalive(&self, is_on: bool) {
        // No send timeout for consumers: a worker may not read its prefetched messages during a
        // long job.
        let limits_sending = self.session.client.consumer_count() == 0;
        if let Err(error) = self.socket.stream().set_keepalive(is_on, limits_sending) {
            debug!(%error, "cannot set TCP keepalive on the socket");
        }
    }
}
