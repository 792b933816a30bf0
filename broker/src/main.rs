//! The binary `warren`, which joins the crates under `broker/`. It is also `kubectl warren` and RabbitMQ's tools, by the name
//! under which it is called.
//!
//! Only code that needs several of these crates belongs here.
//!
//! # Modules
//!
//! | modules | contain |
//! | --- | --- |
//! | `commands` | the command line, with the commands that start a node or open its files |
//! | `broker` | the order in which a node, its backup and its management API start and stop |

mod broker;
mod commands;

use std::process::ExitCode;

use tikv_jemallocator::Jemalloc;

#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

fn main() -> ExitCode {
    commands::run()
}
