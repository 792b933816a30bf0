//! Finds or installs the brokers and load generators, and describes them and the machine for the results.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use warren_testkit::command::{find_installed, output_of};
use warren_testkit::machine::packages::install_missing;
use warren_testkit::release::workspace;
use warren_testkit::services::rabbitmq::Chroot;

use crate::cores::Cores;
use crate::nats::Nats;
use crate::perf_test::PerfTest;
use crate::product::Product;
use crate::usage::field;

/// Everything that a run needs. The optional programs are present if some planned run uses them.
#[derive(Debug)]
pub(crate) struct Installation {
    pub(crate) warren: PathBuf,
    pub(crate) rabbitmq: Option<Chroot>,
    pub(crate) lavinmq: Option<PathBuf>,
    pub(crate) nats: Option<Nats>,
    pub(crate) perf_test: Option<PerfTest>,
    /// Directory for the brokers' data and output.
    pub(crate) data: PathBuf,
    pub(crate) cores: Cores,
}

impl Installation {
    /// Installs what is missing. That needs the network, unless an earlier call has done it.
    ///
    /// # Errors
    /// An installation fails, or LavinMQ is among `products` but not in `PATH`.
    pub(crate) fn prepare(
        warren: PathBuf,
        products: &[Product],
        needs_perf_test: bool,
        data: PathBuf,
    ) -> Result<Self> {
        install_missing(&[
            ("ip", "iproute2"),
            ("unshare", "util-linux"),
            ("taskset", "util-linux"),
        ])?;
        let has = |product| products.contains(&product);
        let lavinmq = || {
            find_installed("lavinmq").context(
                "lavinmq is not in PATH. Install it from https://lavinmq.com, or leave it out with --products.",
            )
        };
        Ok(Self {
            warren,
            lavinmq: has(Product::LavinMq).then(lavinmq).transpose()?,
            rabbitmq: has(Product::RabbitMq)
                .then(Chroot::of_rabbitmq)
                .transpose()?,
            nats: has(Product::Nats).then(Nats::prepare).transpose()?,
            perf_test: needs_perf_test.then(PerfTest::prepare).transpose()?,
            data,
            cores: Cores::find()?,
        })
    }

    /// Directory of the certificates for TLS.
    pub(crate) fn certificates(&self) -> PathBuf {
        self.data.join("certificates")
    }

    /// Returns the versions of the brokers.
    ///
    /// # Errors
    /// A program doesn't run.
    pub(crate) fn versions(&self) -> Result<BTreeMap<Product, String>> {
        let mut git = Command::new("git");
        git.args(["describe", "--always", "--dirty"]);
        // A source archive has no commit.
        let commit = line_of(git.current_dir(workspace()));
        let warren = commit.unwrap_or_else(|_| env!("CARGO_PKG_VERSION").to_owned());
        let mut versions = BTreeMap::from([(Product::Warren, warren)]);
        if let Some(lavinmq) = &self.lavinmq {
            let version = line_of(Command::new(lavinmq).arg("--version"))?;
            versions.insert(Product::LavinMq, version);
        }
        if let Some(rabbitmq) = &self.rabbitmq {
            versions.insert(Product::RabbitMq, rabbitmq.version.clone());
        }
        if let Some(nats) = &self.nats {
            versions.insert(Product::Nats, nats.version.clone());
        }
        Ok(versions)
    }

    /// Describes the CPUs, the memory, the kernel and the file system.
    ///
    /// # Errors
    /// `/proc` or util-linux is missing.
    pub(crate) fn machine(&self) -> Result<String> {
        let read = |name| std::fs::read_to_string(Path::new("/proc").join(name));
        let cpuinfo = read("cpuinfo")?;
        let model = cpuinfo
            .lines()
            .find_map(|line| line.strip_prefix("model name\t: "))
            .unwrap_or(std::env::consts::ARCH);
        let memory = field(&read("meminfo")?, "MemTotal:").context("read the memory's size")?;
        let mut findmnt = Command::new("findmnt");
        findmnt.args(["--noheadings", "--output=FSTYPE", "--target"]);
        Ok(format!(
            "{} × {model}, {:.0} GB of memory, Linux {}, {}",
            self.cores.count(),
            memory as f64 * 1024.0 / 1e9,
            read("sys/kernel/osrelease")?.trim(),
            line_of(findmnt.arg(&self.data))?
        ))
    }
}

/// Returns the single line that a command prints.
pub(crate) fn line_of(command: &mut Command) -> Result<String> {
    Ok(output_of(command)?.trim().to_owned())
}
