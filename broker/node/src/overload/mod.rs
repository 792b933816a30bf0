//! Limits on the messages of all connections together.
//!
//! - Publishers with a small `publish_volume` continue during a memory alarm.
//! - [`input_memory`] limits incomplete messages, `large_messages` those that leave their queues, and `routing_budget`
//!   expensive routes.
//! - [`vhost_quotas`] limit the stored and published bytes of single virtual hosts, and `workers` knows who may use their reserves.
//! - [`dropped_messages`] counts the copies and dead letters that did not reach their queues, and `recent_drops` stores
//!   their times for the next leader.

pub mod dropped_messages;
pub mod input_memory;
pub(crate) mod large_messages;
pub(crate) mod publish_volume;
pub(crate) mod recent_drops;
pub(crate) mod routing_budget;
pub(crate) mod stored_bytes;
pub mod vhost_quotas;
pub(crate) mod workers;
