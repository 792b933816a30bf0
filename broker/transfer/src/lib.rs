//! Moves messages between queues and brokers: an AMQP client, and the shovels built on it.
//!
//! Local queues are reached through in-process AMQP connections, so a transfer is subject to the same permissions and limits as any
//! other client. Migrations and the management API use the client too.
//!
//! # Modules
//!
//! A module imports only from the rows below its own.
//!
//! | modules | contain |
//! | --- | --- |
//! | `shovel` | dynamic shovels, one task each |
//! | `amqp_client` | an AMQP 0-9-1 client for this broker and remote ones |
//! | `limits` | size limits and timeouts |

pub mod amqp_client;
pub mod limits;
pub mod shovel;
