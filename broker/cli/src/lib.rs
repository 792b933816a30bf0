//! Command-line clients of the management API: `warren`, `kubectl warren`, and stand-ins for RabbitMQ's tools.
//!
//! They are all one binary, which dispatches on the name it was started under. It tries [`rabbitmq::run`] first, then
//! [`kubectl::is_plugin`], and otherwise parses its own command line, which includes the [`commands`]. A command that fails
//! returns a [`CommandError`](error::CommandError), which carries a hint for the user and the exit code.
//!
//! This crate must not depend on the server crates. Commands that open the message log or start a node live in
//! `broker/src/commands` instead. It must also compile for macOS, where `src/bin/warren-cli.rs` is released as `warren`.
//!
//! # Modules
//!
//! | modules | contain |
//! | --- | --- |
//! | `rabbitmq`, `kubectl` | `rabbitmqctl`, `rabbitmqadmin` and RabbitMQ's other tools; the kubectl plugin |
//! | `commands` | the `warren` commands, one file per subject |
//! | `management_client`, `manual` | the HTTP client and authentication; shell completions and the man page |
//! | `data_directory`, `output`, `stdout`, `stderr` | locating the data directory; JSON, numbers and escaping; standard output and error |
//! | `table`, `progress`, `live` | tables; progress bars; the refreshing screen of `top` and `--watch` |
//! | `error` | errors and exit codes |

pub mod commands;
pub mod data_directory;
pub mod error;
pub mod kubectl;
mod live;
pub mod management_client;
pub mod manual;
pub mod output;
pub mod progress;
pub mod rabbitmq;
pub mod stderr;
pub mod stdout;
pub mod table;
