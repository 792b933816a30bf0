//! `runner`: does for the Makefile what cargo and cargo-nextest can't do on their own.
//!
//! nextest selects, schedules and reports the system tests; its settings are in `.config/nextest.toml`. The runner
//! installs nextest, provides a Kubernetes for the operator's tests, and cleans up after tests that were killed.
//! `make test` does not use it.
//!
//! # Modules
//!
//! | modules | contain |
//! | --- | --- |
//! | `nextest`, `fuzz`, `mistakes` | the subcommands |
//! | `kubernetes`, `temporary`, `control_groups` | resources of tests, and their removal after a killed run |
//! | `tool`, `disk`, `interrupt` | pinned tools, the check for free disk space, and Ctrl-C |
#![expect(clippy::print_stdout, reason = "the runner reports its progress")]

mod control_groups;
mod disk;
mod fuzz;
mod interrupt;
mod kubernetes;
mod mistakes;
mod nextest;
mod temporary;
mod tool;

use std::process::ExitCode;

use clap::Parser;

/// Run the tests and tools that need more than cargo.
#[derive(Parser)]
enum Arguments {
    /// Run tests with cargo-nextest.
    Nextest {
        /// The profile in .config/nextest.toml, which selects the tests.
        profile: nextest::Profile,
        /// A filterset that narrows the selection, such as 'binary(faults) & test(disk)'.
        #[arg(default_value = "all()")]
        filter: String,
    },
    /// Run biome, cargo-deny, lychee, mdbook or tsc in its pinned version, and install it first if necessary.
    Tool {
        /// The name of the program.
        program: String,
        /// Its arguments.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Run each fuzz target for a minute.
    Fuzz,
    /// Check that the cluster simulation finds each bug in tests/simulation/mistakes.txt.
    Mistakes {
        /// Plant only the bugs whose names contain this text.
        #[arg(default_value = "")]
        name: String,
    },
}

fn main() -> ExitCode {
    let result = match Arguments::parse() {
        Arguments::Nextest { profile, filter } => nextest::run(profile, &filter),
        Arguments::Tool { program, arguments } => tool::run(&program, &arguments),
        Arguments::Fuzz => fuzz::run(),
        Arguments::Mistakes { name } => mistakes::run(&name),
    };
    if let Err(error) = result {
        eprintln!("error: {error:#}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}
