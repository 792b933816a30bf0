//! `runner`: the runner of `make check`, `make test` and `make test-all`.
//!
//! It selects [parts](part), skips those whose [needs](need) this machine does not meet, [runs](run) the others, and
//! ends with a [summary](report). cargo-nextest schedules and times the tests; its settings are in
//! `.config/nextest.toml`.
//!
//! # Modules
//!
//! A module imports only from the rows below its own.
//!
//! | modules | contain |
//! | --- | --- |
//! | `run`, `report` | the steps of a run; the plan and the summary on the terminal |
//! | `plan`, `kubernetes` | the selection of parts; Kubernetes for the tests of the operator |
//! | `part`, `fuzz`, `mistakes`, `command`, `junit` | the table of all parts; the parts with their own steps; the report of nextest |
//! | `artifacts`, `temporary`, `disk`, `control_groups` | the directories for logs and for the data of tests, their free space, and the memory limits of tests |
//! | `need`, `tool`, `options`, `result`, `message`, `interrupt` | the requirements of parts, installed tools, options, results, the messages of failures, and Ctrl-C |
#![expect(clippy::print_stdout, reason = "the report is the runner's output")]

mod artifacts;
mod command;
mod control_groups;
mod disk;
mod fuzz;
mod interrupt;
mod junit;
mod kubernetes;
mod message;
mod mistakes;
mod need;
mod options;
mod part;
mod plan;
mod report;
mod result;
mod run;
mod temporary;
mod tool;

use std::process::ExitCode;

use anyhow::{Result, ensure};
use clap::Parser;

use need::Need;
use options::Options;
use plan::Plan;

/// Run parts of the tests, and count the results.
///
/// WARREN_SEED selects other seeds for random tests. If CI is set, a skipped part is a failure.
#[derive(Parser)]
struct Arguments {
    /// Names of parts, or of the groups check, test and all.
    #[arg(required_unless_present = "list")]
    parts: Vec<String>,
    /// List the parts with their group and their needs.
    #[arg(long)]
    list: bool,
    #[command(flatten)]
    options: Options,
}

fn main() -> ExitCode {
    execute(Arguments::parse()).unwrap_or_else(|error| {
        eprintln!("\nerror: {error:#}");
        ExitCode::FAILURE
    })
}

fn execute(arguments: Arguments) -> Result<ExitCode> {
    let Arguments {
        parts,
        list,
        options,
    } = arguments;
    if list {
        report::print_parts(part::ALL);
        return Ok(ExitCode::SUCCESS);
    }
    let is_ci = std::env::var("CI").is_ok_and(|value| !["", "0", "false"].contains(&&*value));
    let plan = Plan::new(&parts, is_ci, Need::is_met)?;
    if let Some(test) = &options.only {
        ensure!(
            plan.parts.len() <= 1 && plan.parts.iter().all(|part| part.tests().is_some()),
            "ONLY={test} needs one part with tests, such as PARTS=broker; `make test-list` shows the parts"
        );
    }
    ensure!(
        std::env::var_os("WARREN_BROKER").is_none(),
        "WARREN_BROKER is set, but this command tests only the broker of the checkout: unset it, or use `cargo test`"
    );
    report::print_plan(&plan);
    let steps = run::run(&plan.parts, options)?;
    Ok(report::print_summary(&steps, &plan.skipped))
}
