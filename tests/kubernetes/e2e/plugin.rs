//! `kubectl warren` with the MessageQueue `orders`.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::json;
use warren_testkit::broker::remove_inherited_settings;
use warren_testkit::command::output_of;
use warren_testkit::kubernetes::Kubernetes;
use warren_testkit::release::{Profile, Release};

use crate::orders::{NAMESPACE, Orders};

/// Uses the commands without a password and without a forwarded port.
pub(crate) fn check(orders: Orders<'_>) -> Result<()> {
    let Orders(kubernetes) = orders;
    let mut publish = for_orders(kubernetes, &["publish", "notes", "--body=x"])?;
    let refused = publish.stdin(Stdio::null()).output()?;
    ensure!(
        refused.status.code() == Some(3),
        "the queue does not exist: {refused:?}"
    );

    orders.patch(&json!({"topology": {"queues": [{"name": "notes"}]}}))?;
    orders.wait_for("condition=TopologyReady=true", "mq/orders")?;
    let mut publish = for_orders(kubernetes, &["publish", "notes"])?
        .stdin(Stdio::piped())
        .spawn()?;
    publish
        .stdin
        .take()
        .context("an input")?
        .write_all(b"hello")?;
    ensure!(publish.wait()?.success(), "the message is not published");
    for (arguments, expected) in [
        (&["peek", "notes"][..], "hello"),
        (&["queues", "name", "messages"], "notes  1"),
        // Unlike the others, this command runs locally, through a port-forward.
        (&["consume", "notes"], "hello"),
        (&["status"], "connections"),
        (&["explain-scale"], "no consumers are autoscaled"),
    ] {
        let output = output_of(&mut for_orders(kubernetes, arguments)?)?;
        ensure!(output.contains(expected), "{arguments:?}: {output}");
    }
    let drained = for_orders(kubernetes, &["drain", "orders-0"])?.output()?;
    let errors = String::from_utf8_lossy(&drained.stderr);
    ensure!(
        drained.status.code() == Some(3) && errors.contains("no connections from"),
        "the broker's pod is no client: {drained:?}"
    );
    check_page(kubernetes)
}

/// Reads the user of the address that the command prints.
fn check_page(kubernetes: &Kubernetes) -> Result<()> {
    // A terminal ends the command together with the kubectl that it has started.
    let mut page = for_orders(kubernetes, &["ui", "--print"])?
        .process_group(0)
        .stdout(Stdio::piped())
        .spawn()?;
    let mut address = String::new();
    BufReader::new(page.stdout.take().context("an output")?).read_line(&mut address)?;
    let (url, code) = address
        .trim()
        .split_once("#code=")
        .context("the address has a login code")?;
    let authorization = format!("authorization: Code {code}");
    let user = output_of(Command::new("curl").args([
        "-sS",
        "-H",
        &authorization,
        &format!("{url}api/whoami"),
    ]));
    kill_process_group(Pid::from_child(&page), Signal::TERM)?;
    page.wait()?;
    ensure!(user?.contains("administrator"), "the code is not accepted");
    Ok(())
}

fn for_orders(kubernetes: &Kubernetes, arguments: &[&str]) -> Result<Command> {
    let mut command = warren(kubernetes, arguments)?;
    command.arg("--message-queue=orders");
    Ok(command)
}

/// A command of the plugin, as kubectl starts it.
pub(crate) fn warren(kubernetes: &Kubernetes, arguments: &[&str]) -> Result<Command> {
    let mut command = plugin(kubernetes)?;
    command.args(arguments).args(["--namespace", NAMESPACE]);
    Ok(command)
}

/// The plugin without arguments.
pub(crate) fn plugin(kubernetes: &Kubernetes) -> Result<Command> {
    let program = Release::broker_program(Profile::Dev)?;
    let path = std::env::var_os("PATH").unwrap_or_default();
    let directories = [kubernetes.bin().to_owned()]
        .into_iter()
        .chain(std::env::split_paths(&path));
    let mut command = Command::new(program);
    remove_inherited_settings(&mut command);
    command
        .arg0("kubectl-warren")
        .envs(kubernetes.client_environment())
        .env("PATH", std::env::join_paths(directories)?);
    Ok(command)
}
