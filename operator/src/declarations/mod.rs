//! Users and topology that a MessageQueue declares in its broker: `spec.auth` and `spec.topology`.
//!
//! [`tasks`] runs a worker for each MessageQueue. It reads passwords from Secrets, computes the
//! desired objects ([`desired`]), and asks the broker to create, change or delete what differs
//! ([`sync`]).
//!
//! The operator deletes only objects that it declared itself for the same MessageQueue. It keeps
//! their list in the broker ([`inventory`]), on the same volume as the objects.

pub mod backup;
mod definitions;
pub mod desired;
pub mod inventory;
pub(crate) mod migration;
pub mod object;
pub mod password;
pub(crate) mod queues;
mod read_limiter;
pub mod sync;
pub mod tasks;
pub(crate) mod tenant_migration;
mod worker;
