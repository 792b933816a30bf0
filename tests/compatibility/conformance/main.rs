//! `conformance`: runs the tests of other projects' clients, and programs that use them, with
//! Warren.
//!
//! Each suite has its own broker, network and processes, so `localhost:5672` is free and suites do
//! not affect each other. All versions are pinned. Packages are downloaded once from their
//! registries into the cache and are not part of this repository.
//!
//! # Modules
//!
//! | modules | contain |
//! | --- | --- |
//! | `suites` | one file for each client |
//! | `gateway` | a proxy that drops connections |

mod gateway;
mod suites;

use std::process::ExitCode;

use warren_testkit::third_party::SuiteProgram;

const INTRODUCTION: &str = "\
# Conformance

Written by `make conformance PUBLISH=1`; not edited. All numbers of this page come from one run.

Each suite tests Warren with a client of another project. It runs the tests in the client's package. If there are none, it runs an application
of this repository that uses the client. Each suite has a new broker in its own network namespace. Versions are pinned, and packages come
from their registries.

The last column has the results of the same suite with RabbitMQ 4.3.6, from `make conformance CONFORMANCE=\"--broker rabbitmq\"`.
";

fn main() -> anyhow::Result<ExitCode> {
    let program = SuiteProgram {
        name: "conformance",
        suites: &suites::ALL,
        page: "conformance.md",
        introduction: INTRODUCTION,
        appendix: |_| String::new(),
    };
    program.run()
}
