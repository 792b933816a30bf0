//! Applies the [memory budget](warren_budget) and the quotas of virtual hosts to messages.
//!
//! - `input_memory` and `large_messages` keep incoming and outgoing messages within the budget.
//! - `publish_volume` identifies the low-volume publishers that may continue during a memory alarm.
//! - [`vhost_quotas`] limit the bytes that a virtual host stores and publishes, and `workers` tracks who may use its reserve.
//! - [`dropped_messages`] counts the copies and dead letters that didn't reach their queues, and `recent_drops` stores
//!   their times for the next leader.

pub mod dropped_messages;
pub mod input_memory;
pub(crate) mod large_messages;
pub mod publish_volume;
pub mod recent_drops;
pub mod stored_bytes;
pub mod vhost_quotas;
pub mod workers;
