//! `management`: runs tools of other projects with Warren's management API.
//!
//! Each tool has its own broker, as in `conformance`. The recorded requests become the table of
//! paths in docs/management-tools.md.
//!
//! # Modules
//!
//! | modules | contain |
//! | --- | --- |
//! | `amqpstorm`, `rabbit_hole`, `rabbitmqadmin`, `telegraf` | one tool each |
//! | `shapes`, `paths` | the comparison of answers with RabbitMQ's; the table of requested paths |

mod amqpstorm;
mod paths;
mod rabbit_hole;
mod rabbitmqadmin;
mod shapes;
mod telegraf;

use std::process::ExitCode;

use warren_testkit::third_party::suite::Suite;
use warren_testkit::third_party::{SuiteProgram, keda};

/// All suites. The longest come first, for parallel runs.
const SUITES: [Suite; 7] = [
    rabbitmqadmin::TOOL,
    rabbitmqadmin::LIBRARY,
    rabbit_hole::SUITE,
    keda::SUITE,
    telegraf::SUITE,
    amqpstorm::SUITE,
    shapes::SUITE,
];

const INTRODUCTION: &str = "\
# Tools that use the management API

<!-- `make management PUBLISH=1` writes this page. -->

We test Warren's management API with tools that were written for RabbitMQ, using each tool's own test suite if its package includes one. \
For comparison, the last column shows the same tests against RabbitMQ 4.3.6.
";

fn main() -> anyhow::Result<ExitCode> {
    let program = SuiteProgram {
        name: "management",
        suites: &SUITES,
        page: "management-tools.md",
        introduction: INTRODUCTION,
        appendix: paths::table,
    };
    program.run()
}
