//! The machine and the versions of a measurement.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};
use serde::Serialize;
use sha2::{Digest, Sha256};
use warren_testkit::command::output_of;
use warren_testkit::release::workspace;

use crate::broker::Installation;

/// Description of the machine for readers of the results.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Machine {
    /// Date and time, UTC.
    pub(crate) date: String,
    /// Number and model of the CPUs.
    pub(crate) processor: String,
    /// Memory in gigabytes.
    pub(crate) memory: f64,
    /// Release of the kernel.
    pub(crate) kernel: String,
    /// File system of the data.
    pub(crate) file_system: String,
    /// CPUs of the broker and of the load.
    pub(crate) cores: String,
    /// Commit of this checkout, and whether it has changes.
    pub(crate) commit: String,
    /// First 12 digits of the SHA-256 of Warren's program.
    pub(crate) program: String,
    /// Versions of RabbitMQ and Erlang.
    pub(crate) rabbitmq: String,
    /// Version of LavinMQ, if it is installed.
    pub(crate) lavinmq: Option<String>,
    /// Version of NATS, if the run measures it.
    pub(crate) nats: Option<String>,
    /// Version of PerfTest.
    pub(crate) perf_test: Option<String>,
}

impl Machine {
    /// Collects the description.
    ///
    /// # Errors
    /// A file in `/proc` is missing or has another format.
    pub(crate) fn describe(installation: &Installation, perf_test: Option<String>) -> Result<Self> {
        let Installation {
            warren,
            rabbitmq,
            lavinmq,
            nats,
            data,
            cores,
        } = installation;
        let version = |program: &PathBuf| output_of(Command::new(program).arg("--version"));
        let output_line = |words: &[&str]| {
            output_of(
                Command::new(words[0])
                    .args(&words[1..])
                    .current_dir(workspace()),
            )
            .map(|text| text.trim().to_owned())
        };
        let cpuinfo = std::fs::read_to_string("/proc/cpuinfo").context("read the CPUs")?;
        let name = |line: &str| {
            Some(
                line.strip_prefix("model name")?
                    .trim_start_matches([' ', '\t', ':'])
                    .to_owned(),
            )
        };
        let count = cpuinfo
            .lines()
            .filter(|line| line.starts_with("processor"))
            .count();
        let model = cpuinfo
            .lines()
            .find_map(name)
            .unwrap_or_else(|| std::env::consts::ARCH.to_owned());
        let meminfo = std::fs::read_to_string("/proc/meminfo").context("read the memory")?;
        let total = meminfo
            .split_whitespace()
            .nth(1)
            .and_then(|kibibytes| kibibytes.parse::<f64>().ok());
        let program =
            std::fs::read(warren).with_context(|| format!("read {}", warren.display()))?;
        let digest = Sha256::digest(&program);
        // A checkout without git has no commit, which is no error.
        let commit = output_line(&["git", "describe", "--always", "--dirty", "--abbrev=10"]);
        Ok(Self {
            date: output_line(&["date", "--utc", "+%F %H:%M"])?,
            processor: format!("{count} × {model}"),
            memory: (total.context("a machine has memory")? * 1024.0 / 1e9).round(),
            kernel: output_line(&["uname", "-r"])?,
            file_system: output_line(&[
                "findmnt",
                "--noheadings",
                "--output=FSTYPE",
                "--target",
                &data.display().to_string(),
            ])?,
            cores: format!("broker on {:?}, load on {:?}", cores.broker, cores.load),
            commit: commit.unwrap_or_else(|_| "unknown".to_owned()),
            program: digest[..6]
                .iter()
                .map(|byte| format!("{byte:02x}"))
                .collect(),
            rabbitmq: rabbitmq.version.clone(),
            lavinmq: lavinmq
                .as_ref()
                .map(version)
                .transpose()?
                .map(|version| version.trim().to_owned()),
            nats: nats.as_ref().map(|nats| nats.version.clone()),
            perf_test,
        })
    }
}
