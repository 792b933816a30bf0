//! Consensus intervals and timeouts.

use core::time::Duration;

/// Interval between leader heartbeats.
pub const HEARTBEAT: Duration = Duration::from_millis(200);

/// How long the leader may serve clients after sending a heartbeat that a majority responds to.
pub const LEASE: Duration = Duration::from_millis(900);

/// How long a node refuses to vote after hearing from a leader. Longer than [`LEASE`] to allow for clock drift.
pub const SILENCE: Duration = Duration::from_secs(1);

/// How long an unproven majority waits for the remaining nodes before electing a leader without them.
pub const WAIT: Duration = Duration::from_secs(15);

/// Default for how long followers wait for an unresponsive leader, and a leader for an unresponsive majority. Nodes may use
/// different values, because only [`LEASE`] and [`SILENCE`] are needed to keep two leaders from serving at once.
pub const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);
