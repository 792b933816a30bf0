//! The `warren-sidecar` binary: `warren sidecar` without the broker linked in.
//!
//! A separate binary saves memory in every pod. The kernel pages executables in 64 KiB at a time,
//! and in the full binary the sidecar's code is scattered among the broker's. With 100 connections,
//! this one uses 6.5 MB instead of 10 MB.

use std::process::ExitCode;

use clap::Parser;
use tikv_jemallocator::Jemalloc;
use warren_sidecar::Flags;

/// glibc's allocator would hold on to the memory freed by large messages.
#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

/// Expose a MessageQueue to a pod as `localhost:5672`, with no passwords or certificates to manage.
#[derive(Debug, Parser)]
#[command(version)]
struct Cli {
    #[command(flatten)]
    flags: Flags,
}

fn main() -> ExitCode {
    match Cli::parse().flags.run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}
