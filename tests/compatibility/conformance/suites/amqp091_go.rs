//! amqp091-go, RabbitMQ's client for Go, with the tests in its module.

use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use warren_testkit::third_party::broker::{Product, rabbitmqctl};
use warren_testkit::third_party::case::{Case, CaseCounts};
use warren_testkit::third_party::go;
use warren_testkit::third_party::suite::{Exception, Installation, Quick, Run, Suite};

use crate::gateway::{self, GATEWAY_PORT};

pub(crate) const SUITE: Suite = Suite {
    name: "amqp091-go",
    version: "1.14.0",
    covers: "negotiation, all channels in use, transactions, all field types, blocked connections, recovery",
    rabbitmq: CaseCounts {
        passed: 245,
        failed: 0,
        skipped: 0,
    },
    left_out: LEFT_OUT,
    limit: Duration::from_secs(600),
    quick: Quick::Part,
    manages: false,
    install,
    recipe: &[MODULE],
    run,
};

const MODULE: &str = "github.com/rabbitmq/amqp091-go@v1.14.0";

const LEFT_OUT: &[Exception] = &[
    Exception {
        case: "TestNotifyClosesAllChansAfterConnectionClose",
        reason: "it uses no broker, and fails if the client needs more than a millisecond",
    },
    Exception {
        case: "TestPublishAndShutdownDeadlockIssue84",
        reason: "it uses no broker, and fails if the client needs more than half a second",
    },
];

/// Tests that take seconds each, because they wait for timeouts.
const SLOW: &str = "Recovery|Reconnect|Alarm|Heartbeat";

fn install(installation: &Installation<'_>) -> Result<()> {
    let source = go::source(installation, MODULE)?;
    go::go(
        &source,
        &[
            "test",
            "-c",
            "-tags",
            "integration",
            "-o",
            "../amqp091.test",
            ".",
        ],
    )
}

fn run(run: &Run<'_>) -> Result<Vec<Case>> {
    let mut tests = Command::new(run.directory.join("amqp091.test"));
    tests
        .args(["-test.v", "-test.timeout=9m"])
        .current_dir(run.directory.join("source"));
    let mut skipped: Vec<_> = LEFT_OUT.iter().map(|exception| exception.case).collect();
    if run.is_quick {
        skipped.push(SLOW);
    }
    tests.args(["-test.skip", &skipped.join("|")]);
    gateway::open()?;
    tests.env(
        "AMQP_URL",
        format!("amqp://guest:guest@127.0.0.1:{GATEWAY_PORT}/"),
    );
    tests.env("RABBITMQ_RABBITMQCTL_PATH", alarm(run)?);
    tests
        .env("DATA", run.broker.join("data"))
        .env("SAID", run.broker.join("broker.log"));
    let said = tests
        .stdin(Stdio::null())
        .stderr(Stdio::inherit())
        .output()
        .context("start the tests")?
        .stdout;
    let said = String::from_utf8_lossy(&said);
    eprintln!("{said}");
    Ok(Case::from_go(&said))
}

/// Writes the program that starts and ends a resource alarm.
fn alarm(run: &Run<'_>) -> Result<std::path::PathBuf> {
    let program = run.scratch.join("rabbitmqctl");
    let text = match run.product {
        Product::Warren | Product::Sidecar | Product::Follower => {
            include_str!("../programs/alarm.sh").to_owned()
        }
        Product::Rabbitmq => rabbitmqctl()?,
    };
    std::fs::write(&program, text).context("write a program that raises an alarm")?;
    std::fs::set_permissions(&program, PermissionsExt::from_mode(0o755))
        .context("make it a program")?;
    Ok(program)
}
