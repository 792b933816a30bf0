//! Telegraf's input plugin for RabbitMQ, compiled from its module and called like by Telegraf's
//! agent.

use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use warren_testkit::machine::packages::install_missing;
use warren_testkit::third_party::case::CaseCounts;
use warren_testkit::third_party::go;
use warren_testkit::third_party::suite::{Installation, Quick, Suite, cases_of, put};

pub(crate) const SUITE: Suite = Suite {
    name: "telegraf",
    version: "1.37.2",
    covers: "what its plugin makes of overview, nodes, memory, queues and exchanges",
    rabbitmq: CaseCounts {
        passed: 26,
        failed: 0,
        skipped: 0,
    },
    left_out: &[],
    limit: Duration::from_secs(600),
    quick: Quick::None,
    manages: true,
    install,
    recipe: &[MODULE, PROGRAM],
    run: |run| cases_of(&mut Command::new(run.directory.join("telegraf"))),
};

const MODULE: &str = "module telegraf\n\ngo 1.27\n\nrequire (\n\tgithub.com/influxdata/telegraf v1.37.2\n\
                      \tgithub.com/rabbitmq/amqp091-go v1.10.0\n)\n";
const PROGRAM: &str = include_str!("programs/telegraf.go");

fn install(installation: &Installation<'_>) -> Result<()> {
    install_missing(&[("go", "golang-go")])?;
    put(installation.directory, "go.mod", MODULE)?;
    put(installation.directory, "main.go", PROGRAM)?;
    eprintln!("compiling Telegraf's plugin: about two minutes");
    go::go(
        installation.directory,
        &["build", "-mod=mod", "-o", "telegraf", "."],
    )
}
