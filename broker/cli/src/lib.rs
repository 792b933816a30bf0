//! The commands that reach a broker through its management API: those of `warren`, `kubectl warren`, and RabbitMQ's tools.
//!
//! The binary first offers its arguments to [`rabbitmq::run`] and [`kubectl::is_plugin`], which recognise the name under which it was
//! called. Otherwise it parses its own command line, which contains the [`commands`]. A failed command returns a
//! [`CommandError`](error::CommandError) with a remedy and an exit code.
//!
//! This crate imports `warren-config`, `warren-contract` and `warren-platform`, and no crate of the server. Commands that open a log
//! or start a node are in `broker/src/commands`.
//!
//! # Modules
//!
//! A module imports only from the rows below its own.
//!
//! | modules | contain |
//! | --- | --- |
//! | `rabbitmq`, `kubectl` | `rabbitmqctl`, `rabbitmqadmin` and their kin; the plugin of `kubectl` |
//! | `commands` | the commands of `warren`, with a file for each subject; `list` has all that list objects |
//! | `management_client`, `manual` | requests with their logins; completions and the manual page |
//! | `data_directory`, `output`, `stdout`, `stderr` | the flags that name a data directory; tables and JSON; standard output and error |
//! | `error` | errors and exit codes |

pub mod commands;
pub mod data_directory;
pub mod error;
pub mod kubectl;
pub mod management_client;
pub mod manual;
pub mod output;
pub mod rabbitmq;
pub mod stderr;
pub mod stdout;
