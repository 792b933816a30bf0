//! The tutorials with the clients for Go and Rust, as programs from this repository. The clients'
//! own tests are other suites.

use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use warren_testkit::command::output_of;
use warren_testkit::third_party::case::{Case, CaseCounts};
use warren_testkit::third_party::go;
use warren_testkit::third_party::rust::cargo;
use warren_testkit::third_party::suite::{Installation, Quick, Run, Suite, cases_of, put};

pub(crate) const GO: Suite = Suite {
    name: "amqp091-go-tutorials",
    version: "1.14.0",
    covers: "the six tutorials, confirms and returns, exceptions, dead letters, transactions, all field types",
    rabbitmq: CaseCounts {
        passed: 13,
        failed: 0,
        skipped: 0,
    },
    left_out: &[],
    limit: Duration::from_secs(300),
    quick: Quick::All,
    manages: false,
    install: |to| go::build(to.directory, GO_MODULE, GO_PROGRAM, "tutorials"),
    recipe: &[GO_MODULE, GO_PROGRAM],
    run: |run| launch(run, "tutorials"),
};

pub(crate) const RUST: Suite = Suite {
    name: "lapin-tutorials",
    version: "4.12.3",
    covers: "the six tutorials, confirms and returns, exceptions, dead letters",
    rabbitmq: CaseCounts {
        passed: 10,
        failed: 0,
        skipped: 0,
    },
    left_out: &[],
    limit: Duration::from_secs(300),
    quick: Quick::None,
    manages: false,
    install: install_rust,
    recipe: &[RUST_MANIFEST, RUST_PROGRAM],
    run: |run| launch(run, "target/debug/tutorials"),
};

const GO_MODULE: &str =
    "module tutorials\n\ngo 1.27\n\nrequire github.com/rabbitmq/amqp091-go v1.14.0\n";
const GO_PROGRAM: &str = include_str!("../programs/tutorials.go");
const RUST_MANIFEST: &str = include_str!("../programs/lapin/Cargo.toml");
const RUST_PROGRAM: &str = include_str!("../programs/lapin/src/main.rs");

fn install_rust(installation: &Installation<'_>) -> Result<()> {
    put(installation.directory, "Cargo.toml", RUST_MANIFEST)?;
    put(installation.directory, "src/main.rs", RUST_PROGRAM)?;
    output_of(
        cargo()
            .args(["build", "--quiet"])
            .current_dir(installation.directory),
    )
    .map(drop)
}

fn launch(run: &Run<'_>, program: &str) -> Result<Vec<Case>> {
    cases_of(&mut Command::new(run.directory.join(program)))
}
