//! `demo`: shows workers scaling from zero, and a job that survives the loss of the broker's leader.
//!
//! `make demo` runs `start.sh`, which checks the prerequisites, compiles the binaries and then starts this one.
//!
//! To update the recording in the README, run the demo once so that everything is compiled, and then:
//!
//! ```sh
//! asciinema rec --cols 90 --rows 30 --idle-time-limit 3 --command 'make demo; sleep 3; echo' demo.cast
//! sed -i "s|$HOME|~|g" demo.cast
//! npx svg-term-cli --window --no-cursor --in demo.cast --out docs/demo.svg
//! ```
//!
//! # Modules
//!
//! | modules | contain |
//! | --- | --- |
//! | `kubernetes`, `local` | the whole story on Kubernetes; only the failover, with local processes |
//! | `ledger`, `terminal` | the demo's own count of jobs; its output |
#![expect(clippy::print_stdout, reason = "the demo's purpose is its output")]

mod kubernetes;
mod ledger;
mod local;
mod terminal;

use std::process::ExitCode;

use clap::Parser;
use warren_testkit::kubernetes::DEFAULT_NAME;

/// Show Warren at work.
#[derive(Parser)]
struct Arguments {
    /// Show only the failover, with local processes instead of Kubernetes.
    #[arg(long)]
    local: bool,
    /// Name of the Kubernetes cluster. The demo starts it unless it is running.
    #[arg(long, default_value = DEFAULT_NAME)]
    name: String,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let result = if arguments.local {
        local::run()
    } else {
        kubernetes::run(&arguments.name)
    };
    if let Err(error) = result {
        eprintln!("\nThe demo failed: {error:#}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}
