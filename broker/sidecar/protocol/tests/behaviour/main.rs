//! Scripted tests of the frames that the sidecar sends to the application and to the broker.

mod arbitrary;
mod chain;
mod claims;
mod closing;
mod memory;
mod outage;
mod restoration;
mod script;
