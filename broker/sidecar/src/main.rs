//! The `warren-sidecar` binary: `warren sidecar` without the broker linked in. Under the name
//! `work`, it is `warren work`.
//!
//! A separate binary saves memory in every pod. The kernel pages executables in 64 KiB at a time,
//! and in the full binary the sidecar's code is scattered among the broker's. With 100 connections,
//! this one uses 6.5 MB instead of 10 MB.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use clap::Parser;
use tikv_jemallocator::Jemalloc;
use warren_sidecar::{Flags, WorkFlags};

/// glibc's allocator would hold on to the memory freed by large messages.
#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

/// The file name under which this binary is `warren work`.
const WORK: &str = "work";

/// Expose a MessageQueue to a pod as `localhost:5672`, with no passwords or certificates to manage.
#[derive(Debug, Parser)]
#[command(version)]
struct Sidecar {
    /// Copy the `work` program into this directory, for the pod's other containers.
    #[arg(long, value_name = "DIRECTORY")]
    install: Option<PathBuf>,
    #[command(flatten)]
    flags: Flags,
}

/// Run a command for each message of a queue.
#[derive(Debug, Parser)]
#[command(name = WORK, version)]
struct Work {
    #[command(flatten)]
    flags: WorkFlags,
}

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> anyhow::Result<()> {
    let program = std::env::args_os().next().unwrap_or_default();
    if Path::new(&program).ends_with(WORK) {
        return Work::parse().flags.run();
    }
    let sidecar = Sidecar::try_parse().unwrap_or_else(|error| {
        // The user of an injected sidecar has written annotations, not flags.
        if error.use_stderr() && std::env::var_os("WARREN_POD_NAME").is_some() {
            eprintln!("Check the pod's annotations: warrenmq.dev/NAME becomes the flag --NAME.");
        }
        error.exit()
    });
    if let Some(directory) = sidecar.install {
        install(&directory)
            .with_context(|| format!("cannot install {WORK} in {}", directory.display()))?;
    }
    sidecar.flags.run()
}

/// Copies this binary, which is static and so runs in any image.
fn install(directory: &Path) -> io::Result<()> {
    // After a restart of the sidecar, the old copy is running and can't be overwritten.
    let partial = directory.join(".partial");
    fs::copy(std::env::current_exe()?, &partial)?;
    fs::set_permissions(&partial, Permissions::from_mode(0o755))?;
    fs::rename(partial, directory.join(WORK))
}
