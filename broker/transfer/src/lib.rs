//! The features for administrators: the management API and UI, definitions, shovels and migrations.
//!
//! They are clients of a node. They read snapshots of the topology, send requests to the metadata task, and move messages over AMQP
//! connections inside the process. So they are not on the way of an application's message, and cannot bypass its rules.
//! This crate imports all other crates of the broker, except for the command line and the sidecar. Only the binary imports it.
//!
//! # Order of calls
//!
//! 1. [`check_definitions`] checks the files of the configuration at the start, and [`read_definitions`] reads them when the node leads.
//! 2. [`Admin::new`] takes the handles of a node whose tasks run, and [`Admin::create_configured`] applies the definitions.
//! 3. The node serves [`Admin::router`].
//! 4. [`Admin::start_moves`] starts the shovels and the migration. They end when the node stops.
//!
//! # Modules
//!
//! A module imports only from the rows below its own.
//!
//! | modules | contain |
//! | --- | --- |
//! | `startup` | the handles of each feature |
//! | `management` | the API, whose `routes` have a file for each noun, and the UI |
//! | `migration` | the move of virtual hosts from a running RabbitMQ or Warren |
//! | `definitions` | RabbitMQ's export format |
//! | `shovel` | tasks that move messages between queues and brokers |
//! | `amqp_client` | an AMQP client for this broker and others |
//! | `json`, `cluster_name` | fields, arguments and the memory of JSON; the name of the cluster |
//! | `limits` | sizes and timeouts, with the effect of reaching each |

mod amqp_client;
mod cluster_name;
pub mod definitions;
mod json;
mod limits;
pub mod management;
mod migration;
mod shovel;
mod startup;

pub use startup::{Admin, check_definitions, read_definitions};
