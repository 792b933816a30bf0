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

<!-- `make conformance PUBLISH=1` writes this page. -->

We test Warren with the test suites of popular AMQP 0-9-1 clients. If a client's package includes no tests, we run a small application \
of our own with it instead. Each suite gets a new broker.

For comparison, the last column shows the same suite against RabbitMQ 4.3.6. To repeat that run, use \
`make conformance CONFORMANCE=\"--broker rabbitmq\"`.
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
