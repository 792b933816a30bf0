//! NATS JetStream: its server, and a load generator that uses its official Go client.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use warren_testkit::command::output_of;
use warren_testkit::machine::programs::Programs;

use crate::broker::PORT;
use crate::load::{Load, Outcome};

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

    /// Writes the configuration of one of `servers` into `data`, and returns the command that runs it.
    ///
    /// # Errors
    /// The file cannot be written.
    pub(crate) fn server(&self, data: &Path, server: u16, servers: u16) -> Result<Command> {
        let port = PORT + server;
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

    /// Runs a load with one consumer on a stream with `replicas`.
    ///
    /// # Errors
    /// The server rejects a request, or a message is lost, duplicate, out of order or unconfirmed.
    pub(crate) fn run(&self, replicas: u16, load: &Load) -> Result<Outcome> {
        let printed = output_of(Command::new(self.programs.path("nats-load")).args([
            format!("-address=127.0.0.1:{PORT}"),
            format!("-replicas={replicas}"),
            format!("-size={}", load.size),
            format!("-window={}", load.window),
            format!("-ack={}", load.ack),
            format!("-prefetch={}", load.prefetch),
            format!("-rate={}", load.rate.unwrap_or(0)),
            format!("-warm-up={}s", load.warm_up),
            format!("-duration={}s", load.seconds),
        ]))?;
        serde_json::from_str(&printed).context("read the outcome of nats-load")
    }
}
