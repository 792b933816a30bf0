//! amqplib, the client for Node. Its package has no tests, so the suite runs programs from this
//! repository.

use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use warren_testkit::machine::nodejs;
use warren_testkit::third_party::case::{Case, CaseCounts};
use warren_testkit::third_party::suite::{Installation, Quick, Run, Suite, cases_of, put};

pub(crate) const SUITE: Suite = Suite {
    name: "amqplib",
    version: "2.3.1",
    covers: "the six tutorials, confirms and returns, exceptions, dead letters, priorities, headers, a megabyte",
    rabbitmq: CaseCounts {
        passed: 15,
        failed: 0,
        skipped: 0,
    },
    left_out: &[],
    limit: Duration::from_secs(300),
    quick: Quick::All,
    manages: false,
    install,
    recipe: &[PACKAGE, PROGRAM],
    run,
};

const PACKAGE: &str = "amqplib@2.3.1";
const PROGRAM: &str = include_str!("../programs/tutorials.mjs");

fn install(installation: &Installation<'_>) -> Result<()> {
    put(installation.directory, "tutorials.mjs", PROGRAM)?;
    nodejs::install(installation.directory, PACKAGE)
}

fn run(run: &Run<'_>) -> Result<Vec<Case>> {
    cases_of(
        Command::new("node")
            .arg("tutorials.mjs")
            .current_dir(run.directory),
    )
}
