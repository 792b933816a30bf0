//! lapin, the client for Rust, with the tests in its crate.

use std::time::Duration;

use anyhow::Result;
use warren_testkit::third_party::case::{Case, CaseCounts};
use warren_testkit::third_party::rust::{self, CargoTest};
use warren_testkit::third_party::suite::{Installation, Quick, Run, Suite};

pub(crate) const SUITE: Suite = Suite {
    name: "lapin",
    version: "4.12.3",
    covers: "connections refused, confirms, recovery, acknowledgements that race with the end of a channel",
    rabbitmq: CaseCounts {
        passed: 34,
        failed: 0,
        skipped: 0,
    },
    left_out: &[],
    limit: Duration::from_secs(300),
    quick: Quick::None,
    manages: false,
    install,
    recipe: rust::SETTINGS,
    run,
};

fn install(installation: &Installation<'_>) -> Result<()> {
    let source = rust::source(installation, "lapin")?;
    rust::compile(&source, &["--tests"])
}

fn run(run: &Run<'_>) -> Result<Vec<Case>> {
    let tests = CargoTest {
        arguments: &["--tests"],
        left_out: &[],
        threads: 1,
        // Log lines would separate a test's name from its result.
        environment: &[
            ("AMQP_ADDR", "amqp://127.0.0.1:5672/%2f"),
            ("RUST_LOG", "off"),
        ],
    };
    tests.cases(run)
}
