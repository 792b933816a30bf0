//! Linux namespaces for network, mounts and processes. All ports are free, measurements exclude
//! other programs, and no process outlives a run.

use std::ffi::OsStr;
use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Context, Result};

use crate::command::output_of;

/// The environment variable of processes inside the namespaces. A broker among them refuses unknown
/// variables that begin with `WARREN_`.
const INSIDE: &str = "SANDBOX_INSIDE";

/// Returns whether this process runs inside the namespaces.
pub fn is_inside() -> bool {
    std::env::var_os(INSIDE).is_some()
}

/// Replaces this process by the same command inside new namespaces. Returns only on failure.
pub fn enter() -> anyhow::Error {
    let program = match std::env::current_exe() {
        Ok(program) => program,
        Err(error) => return error.into(),
    };
    // The first process of a namespace ignores Ctrl-C, so a shell takes that place.
    let error = inside("sh".as_ref())
        .args(["-c", r#""$0" "$@"; exit"#])
        .arg(program)
        .args(std::env::args_os().skip(1))
        .exec();
    anyhow::Error::new(error).context("make namespaces: this needs root and util-linux")
}

/// A command that runs `program` inside new namespaces.
///
/// All its processes are killed when the program ends, when the command is killed, or when the
/// thread that started it ends.
pub fn inside(program: &OsStr) -> Command {
    let mut command = Command::new("setpriv");
    command
        .args([
            "--pdeathsig",
            "KILL",
            "unshare",
            "--net",
            "--mount",
            "--pid",
            "--fork",
            "--kill-child",
            "--mount-proc",
            "--",
        ])
        .arg(program);
    command.env(INSIDE, "1");
    command
}

/// Brings up the loopback interface.
///
/// # Errors
/// The program `ip` fails.
pub fn enable_loopback() -> Result<()> {
    output_of(Command::new("ip").args(["link", "set", "lo", "up"])).context("bring up loopback")?;
    Ok(())
}
