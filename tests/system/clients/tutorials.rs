//! Follows the tutorials that need no Kubernetes. Each runs in its own network namespace, where the
//! broker's default ports are free.

use std::path::Path;

use anyhow::{Context, Result};
use warren_testkit::applications::{client, shop};
use warren_testkit::broker::remove_inherited_settings;
use warren_testkit::machine::sandbox;
use warren_testkit::tutorial::Tutorial;
use warren_testkit::{Broker, HANG};

/// Stands for the reader's first terminal: stops the broker there with Ctrl-C, if one is running,
/// and starts it again.
const SERVE_IN_BACKGROUND: &str = r#"
ip link set lo up
if [ "$broker" ]; then kill -INT $broker; wait $broker; fi
: > broker.log
warren serve >> broker.log 2>&1 &
broker=$!
until grep -q 'is running' broker.log; do kill -0 $broker; sleep 0.1; done
cat broker.log
```"#;

fn follow(python: &Path, tutorial: Tutorial) -> Result<()> {
    let warren = Broker::command(&["serve"])?;
    let mut path = Vec::new();
    for program in [Path::new(warren.get_program()), python] {
        path.push(program.parent().context("a directory")?.to_owned());
    }
    path.extend(std::env::split_paths(
        &std::env::var_os("PATH").unwrap_or_default(),
    ));
    let mut bash = sandbox::inside("bash".as_ref());
    remove_inherited_settings(&mut bash);
    bash.env("PATH", std::env::join_paths(path)?);
    tutorial
        .replace("\nwarren serve\n```", SERVE_IN_BACKGROUND)?
        .follow(bash)
}

#[test]
fn quickstart() -> Result<()> {
    let tutorial = Tutorial::read("quickstart")?.skip(&[
        "cargo install",
        "python3 -m venv",
        ". .venv",
        "pip install",
        "docker",
    ])?;
    follow(&client::python()?, tutorial)
}

#[test]
fn coming_from_rabbitmq() -> Result<()> {
    follow(&client::python()?, Tutorial::read("coming-from-rabbitmq")?)
}

/// The end-to-end tests follow the sections that need Kubernetes.
#[test]
fn script_worker() -> Result<()> {
    let tutorial = Tutorial::read("script-worker")?.skip_sections(&[3, 4, 5])?;
    follow(&client::python()?, tutorial)
}

#[test]
fn fair_queues() -> Result<()> {
    // The limit holds nothing back at the instant when a delivery is due, so look until it does.
    const SHOW_LIMIT: &str = "warren describe queue sms | grep 'Limited by'";
    let show_limit = format!("until {SHOW_LIMIT}; do (( ++tries < 100 )); done");
    let tutorial = Tutorial::read("fair-queues")?
        .skip(&["python3 -m venv", ". .venv", "pip install"])?
        .replace(SHOW_LIMIT, &show_limit)?
        .replace("\ntail ", &format!("\ntimeout {} tail ", HANG.as_secs()))?;
    follow(&shop::python()?, tutorial)
}
