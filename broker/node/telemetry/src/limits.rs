//! The limits of this crate, and what happens when each is reached.

use std::time::Duration;

/// Maximum number of concurrent per-object metrics scrapes. Further requests get status 503.
pub const SCRAPES: usize = 2;

/// Maximum number of finished spans queued for export. Further spans are dropped and counted.
pub(crate) const SPANS_WAITING: usize = 2_048;

/// Maximum number of spans per request to the trace collector.
pub const SPANS_AT_ONCE: usize = 512;

/// How long the trace exporter waits for more spans to fill a batch.
pub(crate) const SPANS_DELAY: Duration = Duration::from_secs(1);

/// How long shutdown waits for the remaining spans to be exported before discarding them.
pub const TRACES_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
