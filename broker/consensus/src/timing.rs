//! The durations of the consensus.

use core::time::Duration;

/// Interval between the heartbeats of a leader.
pub const HEARTBEAT: Duration = Duration::from_millis(200);

/// Time for which a heartbeat permits the leader to serve clients, if a majority answers it.
pub const LEASE: Duration = Duration::from_millis(900);

/// Time without a leader after which a node may vote. It is longer than [`LEASE`] for clocks that
/// differ in speed.
pub const SILENCE: Duration = Duration::from_secs(1);

/// Time for which a majority that is not proven waits for the other nodes.
pub const WAIT: Duration = Duration::from_secs(15);

/// Default time for which followers wait for a silent leader, and a leader for a silent majority. Nodes may differ in it,
/// because only [`LEASE`] and [`SILENCE`] keep two leaders from serving at once.
pub const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);
