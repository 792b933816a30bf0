//! The frames that a sidecar sends to its program and to the broker.

mod arbitrary;
mod claims;
mod closing;
mod memory;
mod outage;
mod restoration;
mod script;
