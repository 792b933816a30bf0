//! The engine that transfers messages, and the shovels built on it.
//!
//! Shovels, migrations, `move`, replay and queue restores differ in where their messages come from and in what they do
//! when one is refused. Everything in between is shared:
//!
//! 1. [`capacity::Capacity`] says whether the destination queue would drop a message after confirming it.
//! 2. [`message::Changes`] rewrites the address and properties of a [`message::Message`].
//! 3. [`publisher::Publisher`] publishes it and holds it until the destination has answered. Only then may the caller
//!    acknowledge it at the source.
//!
//! Local queues are reached through in-process AMQP connections, so a transfer is subject to the same permissions and
//! limits as any other client.
//!
//! # Modules
//!
//! | modules | contain |
//! | --- | --- |
//! | `shovel` | dynamic shovels, one task each |
//! | `publisher` | publishing with confirms and retries |
//! | `message`, `capacity` | a message in transit; the drop rules of a destination |
//! | `json_properties` | message properties in RabbitMQ's JSON format |
//! | `limits` | size limits and timeouts |

pub mod capacity;
pub mod json_properties;
pub mod limits;
pub mod message;
pub mod publisher;
pub mod shovel;
