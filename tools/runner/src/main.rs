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
//! | `part`, `fuzz`, `mistakes`, `junit` | the table of all parts; the parts with their own steps; the report of nextest |
//! | `need`, `tool`, `result` | the requirements of parts, installed tools, and results |
#![expect(clippy::print_stdout, reason = "the report is the runner's output")]

mod fuzz;
mod junit;
mod kubernetes;
mod mistakes;
mod need;
mod part;
mod plan;
mod report;
mod result;
mod run;
mod tool;

use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;

use need::Need;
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
    /// Take full samples: more kills, more random scripts, whole suites of other projects.
    #[arg(long)]
    full: bool,
}

fn main() -> Result<ExitCode> {
    let Arguments { parts, list, full } = Arguments::parse();
    if list {
        report::print_parts(part::ALL);
        return Ok(ExitCode::SUCCESS);
    }
    let is_ci = std::env::var("CI").is_ok_and(|value| !["", "0", "false"].contains(&&*value));
    let plan = Plan::new(&parts, is_ci, Need::is_met)?;
    report::print_plan(&plan);
    let steps = run::run(&plan.parts, full)?;
    Ok(report::print_summary(&steps, &plan.skipped))
}
