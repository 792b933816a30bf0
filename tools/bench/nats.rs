//! NATS JetStream: its server, and a load generator that uses its official Go client.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use warren_testkit::command::output_of;
use warren_testkit::machine::programs::Programs;

use crate::load::{Edge, Load, Outcome};

/// Port at which the first server of a cluster accepts the others.
const ROUTE_PORT: u16 = 6222;

/// An installation of NATS.
#[derive(Debug)]
pub(crate) struct Nats {
    programs: Programs,
    /// Version of the server.
    pub(crate) version: String,
}

impl Nats {
    /// Finds the server and the load generator in the cache, or builds them.
    ///
    /// # Errors
    /// Go is missing, or the build fails.
    pub(crate) fn prepare() -> Result<Self> {
        let programs = Programs::nats()?;
        let printed = output_of(Command::new(programs.path("nats-server")).arg("--version"))?;
        let version = printed.trim().trim_start_matches("nats-server: v");
        Ok(Self {
            programs,
            version: version.to_owned(),
        })
    }

    /// Writes the configuration of one of `servers` into `data`, and returns the command that runs it. Clients reach the
    /// first server at `first_port`.
    ///
    /// # Errors
    /// The file cannot be written.
    pub(crate) fn server(
        &self,
        data: &Path,
        first_port: u16,
        server: u16,
        servers: u16,
    ) -> Result<Command> {
        let port = first_port + server;
        // The load generator derives the address of a stream's leader from its name.
        let mut config = format!(
            "server_name: \"{port}\"\nlisten: 127.0.0.1:{port}\n\
             jetstream {{ store_dir: \"{}\", sync_interval: always }}\n",
            data.display()
        );
        if servers > 1 {
            let routes: Vec<_> = (0..servers)
                .map(|other| format!("nats://127.0.0.1:{}", ROUTE_PORT + other))
                .collect();
            config += &format!(
                "cluster {{ name: bench, listen: 127.0.0.1:{}, routes: {routes:?} }}\n",
                ROUTE_PORT + server
            );
        }
        let path = data.join("nats.conf");
        std::fs::write(&path, config).context("write nats.conf")?;
        let mut command = Command::new(self.programs.path("nats-server"));
        command.arg("--config").arg(path);
        Ok(command)
    }

    /// Runs a load with one producer and one consumer on a stream with `replicas`. Calls `probe` at the beginning and the
    /// end of the measurement.
    ///
    /// # Errors
    /// The server rejects a request, or a message is lost, duplicate, out of order or unconfirmed.
    pub(crate) fn run(
        &self,
        address: SocketAddr,
        replicas: u16,
        load: &Load,
        mut probe: impl FnMut(Edge) -> Result<()>,
    ) -> Result<Outcome> {
        let mut generator = Command::new(self.programs.path("nats-load"))
            .args([
                format!("-address={address}"),
                format!("-replicas={replicas}"),
                format!("-size={}", load.size),
                format!("-window={}", load.window),
                format!("-ack={}", load.ack),
                format!("-prefetch={}", load.prefetch),
                format!("-rate={}", load.rate),
                format!("-warm-up={}s", load.warm_up),
                format!("-duration={}s", load.seconds),
            ])
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .context("start nats-load")?;
        let printed = generator.stdout.take().context("read from nats-load")?;
        let mut outcome = String::new();
        for line in BufReader::new(printed).lines() {
            let line = line.context("read from nats-load")?;
            match line.as_str() {
                "begin" => probe(Edge::Begin)?,
                "end" => probe(Edge::End)?,
                _ => outcome = line,
            }
        }
        let ended = generator.wait_with_output().context("wait for nats-load")?;
        ensure!(
            ended.status.success(),
            "nats-load failed: {}",
            String::from_utf8_lossy(&ended.stderr).trim()
        );
        serde_json::from_str(&outcome).context("read the outcome of nats-load")
    }
}
