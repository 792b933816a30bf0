//! The frames that a sidecar sends to its application and to the broker.

mod arbitrary;
mod claims;
mod closing;
mod memory;
mod outage;
mod restoration;
mod script;
