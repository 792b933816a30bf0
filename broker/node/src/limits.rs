//! The limits of this crate, and what happens when each is reached.

use std::time::Duration;

/// Samples in each chunk of a streamed per-object metrics page.
pub(crate) const SCRAPE_CHUNK_SAMPLES: usize = 512;

/// Total time that the node waits for a client to read a per-object metrics page before aborting
/// the response.
pub(crate) const SCRAPE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the `/metrics` page is cached.
pub(crate) const SUMS_LIFETIME: Duration = Duration::from_secs(1);

/// Deadline for all shards to answer a readiness probe. Just under Kubernetes' one-second timeout.
pub(crate) const READY_TIMEOUT: Duration = Duration::from_millis(900);

/// The liveness probe fails if memory hasn't been measured for this long. It is normally measured
/// at least four times a second.
pub(crate) const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(30);

/// How often the configuration file is checked for changes.
pub(crate) const CONFIG_POLL_INTERVAL: Duration = Duration::from_secs(5);
