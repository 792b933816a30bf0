//! The files with which a sidecar reaches brokers on any port of this machine.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;

use anyhow::{Context, Result};
use warren_host::test_logs;

use super::{program, remove_inherited_settings};
use crate::pki::{Authority, Volume};

/// A CA, the certificate of the brokers, and the password of `guest`.
pub struct PodFiles(Volume);

/// A running sidecar on a free port. Dropping the value kills it.
#[derive(Debug)]
pub struct PodSidecar {
    /// Its process.
    pub process: Child,
    /// The address for applications.
    pub address: SocketAddr,
}

impl PodFiles {
    /// Creates the files.
    ///
    /// # Errors
    /// They cannot be written.
    pub fn new() -> Result<Self> {
        let authority = Authority::new()?;
        let server = authority.sign(|_| ())?;
        let volume = Volume::new(&[
            ("ca.crt", &authority.pem()),
            ("server.crt", &server.certificate),
            ("server.key", &server.key),
            ("password", "guest"),
        ])?;
        Ok(Self(volume))
    }

    /// Returns the settings of a broker that accepts sidecars at `address`. They end in the section `[tls]`.
    pub fn broker_config(&self, address: SocketAddr) -> String {
        let certificate = self.path("server.crt");
        let key = self.path("server.key");
        format!(
            "listeners.amqps = [\"{address}\"]\n[tls]\ncertificate = {certificate:?}\nkey = {key:?}\n"
        )
    }

    /// Starts a sidecar that connects to this port of `localhost`. Its log is part of the test's output.
    ///
    /// # Errors
    /// The sidecar does not start.
    pub fn start_sidecar(&self, port: u16) -> Result<PodSidecar> {
        self.start_sidecar_with(port, &[])
    }

    /// Like [`Self::start_sidecar`], with further flags.
    ///
    /// # Errors
    /// The sidecar does not start.
    pub fn start_sidecar_with(&self, port: u16, flags: &[&str]) -> Result<PodSidecar> {
        self.spawn_sidecar(program()?, port, flags)
    }

    /// Like [`Self::start_sidecar`], with another `warren` than this checkout's.
    ///
    /// # Errors
    /// The sidecar does not start.
    pub fn start_sidecar_of(&self, program: &Path, port: u16) -> Result<PodSidecar> {
        self.spawn_sidecar(program, port, &[])
    }

    fn spawn_sidecar(&self, program: &Path, port: u16, flags: &[&str]) -> Result<PodSidecar> {
        let arguments = [
            "sidecar",
            "--upstream",
            &format!("localhost:{port}"),
            "--listen",
            "127.0.0.1:0",
            "--user",
            "guest",
            "--token",
            &self.path("password"),
            "--ca",
            &self.path("ca.crt"),
        ];
        let mut command = Command::new(program);
        remove_inherited_settings(&mut command);
        let mut process = command
            .args(arguments)
            .args(flags)
            .stdin(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .context("start the sidecar")?;
        let log = process.stderr.take().context("the sidecar has a log")?;
        let mut lines = BufReader::new(log)
            .lines()
            .map_while(Result::ok)
            .inspect(|line| test_logs::print(&format!("sidecar: {line}")));
        let address = lines.find_map(|line| line.split_once("address=")?.1.parse().ok());
        thread::spawn(move || lines.for_each(drop));
        Ok(PodSidecar {
            process,
            address: address.context("the sidecar does not listen")?,
        })
    }

    /// Returns the path of a file of the pod, such as `ca.crt`.
    pub fn path(&self, file: &str) -> String {
        self.0.path(file).display().to_string()
    }
}

impl Drop for PodSidecar {
    fn drop(&mut self) {
        // Both calls fail only if the process has ended already.
        self.process.kill().ok();
        self.process.wait().ok();
    }
}
