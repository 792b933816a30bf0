//! The durations on which all nodes of a cluster have to agree.

use std::time::Duration;

/// Interval between the heartbeats of a leader.
pub const HEARTBEAT: Duration = Duration::from_millis(200);

/// Time for which a heartbeat permits the leader to serve clients, if a majority answers it.
pub const LEASE: Duration = Duration::from_millis(900);

/// Time without a leader after which a node may vote. It is longer than [`LEASE`] for clocks that
/// differ in speed.
pub const SILENCE: Duration = Duration::from_secs(1);

/// Time for which a majority that is not proven waits for the other nodes.
pub const WAIT: Duration = Duration::from_secs(15);
