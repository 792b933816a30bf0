//! A sidecar in front of a broker on this machine.

use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};

use crate::machine::process::wait_for_port;
use crate::pki::certificates::CA;
use crate::release::SIDECAR;

/// A running sidecar. Dropping the value kills it.
#[derive(Debug)]
pub struct Sidecar {
    process: Child,
    log: PathBuf,
}

impl Sidecar {
    /// Starts a sidecar that logs in as `guest` to the broker at `localhost:5671`.
    ///
    /// The program is in the directory of `broker`, the program of the broker. `certificates` contains
    /// the CA of the broker. The sidecar's password and log are in `scratch`.
    ///
    /// # Errors
    /// The program is missing, or `scratch` is not writable.
    pub fn start(
        broker: &Path,
        certificates: &Path,
        scratch: &Path,
        arguments: &[&str],
    ) -> Result<Self> {
        let password = scratch.join("password");
        let log = scratch.join("sidecar.log");
        std::fs::write(&password, "guest").context("write the password")?;
        let output = File::create(&log).context("make the sidecar's log")?;
        let process = Command::new(broker.with_file_name(SIDECAR))
            .args(["--upstream", "localhost:5671", "--user", "guest"])
            .arg("--token")
            .arg(password)
            .arg("--ca")
            .arg(certificates.join(CA))
            .args(arguments)
            .env_clear()
            .stdin(Stdio::null())
            .stderr(output)
            .spawn()
            .context("start the sidecar")?;
        Ok(Self { process, log })
    }

    /// Number of the sidecar's process.
    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    /// Waits until the sidecar accepts connections on `address`.
    ///
    /// # Errors
    /// The sidecar ends or hangs. The error contains the end of its log.
    pub fn wait_for(&mut self, address: SocketAddr) -> Result<()> {
        wait_for_port(&mut self.process, address, &self.log)
    }
}

impl Drop for Sidecar {
    fn drop(&mut self) {
        // Both calls fail only if the process has ended already.
        self.process.kill().ok();
        self.process.wait().ok();
    }
}
