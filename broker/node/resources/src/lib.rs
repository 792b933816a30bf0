//! The machine's resources as a node sees them: memory, disk space and time.
//!
//! - [`alarms`] measures memory and disk space, and raises the alarms that block publishers.
//! - [`clock`] provides the wall clock, the time that a node spent stalled, and the leader's lease.
//! - [`throttling`] has the rate limiters and permits with which other crates bound each client's work.

pub mod alarms;
pub mod clock;
pub mod limits;
pub mod throttling;
