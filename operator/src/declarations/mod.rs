//! Keeps a broker's users and topology in sync with `spec.auth` and `spec.topology`.
//!
//! [`tasks`] runs one worker per MessageQueue. It reads passwords from Secrets, computes the [`desired`] objects, and has
//! [`sync`] create, update or delete whatever differs. The tenant controller calls [`sync::namespace`] directly.
//!
//! The operator only deletes objects it declared for the same MessageQueue. Their [`inventory`] is stored in the broker, on the
//! same volume as the objects.

pub mod backup;
mod definitions;
pub mod desired;
pub mod inventory;
pub mod migration;
pub mod object;
pub mod password;
pub(crate) mod queues;
mod read_limiter;
pub mod sync;
pub mod tasks;
pub(crate) mod tenant_migration;
mod worker;
