//! Publishers and consumers with stock clients, which run during the whole migration.
//!
//! The arguments of a program are `publish` or `consume`, a URI and a queue. A publisher sends ascending numbers, each only once,
//! and prints the confirmed ones. A consumer prints each number that it gets, with `flagged` if it may be a repetition. Both
//! connect again after an error.

use std::collections::BTreeSet;
use std::fs::{File, read_to_string};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};
use tempfile::TempDir;
use warren_testkit::applications::client::python;
use warren_testkit::applications::stock_clients::{GO_MODULE, NODE_PACKAGE};
use warren_testkit::machine::nodejs;
use warren_testkit::third_party::go;
use warren_testkit::third_party::suite::put;
use warren_testkit::{HANG, wait_until};

use super::steps::check_numbers;

/// The languages, which are also the names of their queues, with the types of these.
pub(super) const LANGUAGES: [(&str, &str); 3] =
    [("python", "classic"), ("node", "quorum"), ("go", "quorum")];

/// A publisher and a consumer of one queue.
pub(super) struct Programs {
    queue: &'static str,
    directory: TempDir,
    publisher: Child,
    consumer: Child,
}

impl Programs {
    /// Starts both programs of a language, and waits for the first message.
    pub(super) fn start(language: &'static str, address: SocketAddr) -> Result<Self> {
        let directory = TempDir::new()?;
        let program = install(language, directory.path())?;
        let start = |role: &str| {
            let mut command = Command::new(&program[0]);
            let uri = format!("amqp://guest:guest@{address}/%2f");
            command.args(&program[1..]).args([role, &uri, language]);
            command.stdout(File::create(directory.path().join(role))?);
            command
                .stdin(Stdio::null())
                .spawn()
                .context("start a program")
        };
        let programs = Self {
            queue: language,
            publisher: start("publish")?,
            consumer: start("consume")?,
            directory,
        };
        programs.wait_for_progress()?;
        Ok(programs)
    }

    /// Waits until the consumer has got a message that is confirmed after this call.
    pub(super) fn wait_for_progress(&self) -> Result<()> {
        let newest = |role| anyhow::Ok(self.output(role)?.iter().map(|(number, _)| *number).max());
        let before = newest("publish")?;
        wait_until(HANG, || {
            Ok(newest("consume")? > before && newest("publish")? > before)
        })
        .with_context(|| format!("{} gets no messages", self.queue))
    }

    /// Stops the publisher, and checks the messages of the consumer. Returns the number of confirmed and of repeated ones.
    pub(super) fn finish(&mut self) -> Result<(usize, usize)> {
        self.publisher.kill()?;
        self.publisher.wait()?;
        let confirmed = self.output("publish")?;
        let confirmed: BTreeSet<u64> = confirmed.iter().map(|(number, _)| *number).collect();
        let mut received = Vec::new();
        wait_until(HANG, || {
            received = self.output("consume")?;
            // A message without a confirm may or may not arrive.
            received.retain(|(number, _)| confirmed.contains(number));
            Ok(received
                .iter()
                .any(|(number, _)| Some(number) == confirmed.last()))
        })?;
        let repeated = check_numbers(&received, confirmed.len()).context(self.queue)?;
        Ok((confirmed.len(), repeated))
    }

    /// Returns the numbers in the complete lines of a program, each with its flag.
    fn output(&self, role: &str) -> Result<Vec<(u64, bool)>> {
        let text = read_to_string(self.directory.path().join(role))?;
        let lines = text
            .split_inclusive('\n')
            .filter_map(|line| line.strip_suffix('\n'));
        let parse = |line: &str| {
            let number = line.trim_end_matches(" flagged");
            Ok((number.parse()?, number != line))
        };
        lines.map(parse).collect()
    }
}

impl Drop for Programs {
    fn drop(&mut self) {
        for process in [&mut self.publisher, &mut self.consumer] {
            // Both calls fail only if the process has ended already.
            process.kill().ok();
            process.wait().ok();
        }
    }
}

/// Installs the program of a language, and returns its command line.
fn install(language: &str, directory: &Path) -> Result<Vec<String>> {
    let path = |name| directory.join(name).display().to_string();
    Ok(match language {
        "python" => {
            put(directory, "program.py", include_str!("program.py"))?;
            let flag = "-Wignore:BlockingConnection".to_owned();
            vec![python()?.display().to_string(), flag, path("program.py")]
        }
        "node" => {
            put(directory, "program.mjs", include_str!("program.mjs"))?;
            nodejs::install(directory, NODE_PACKAGE)?;
            vec!["node".to_owned(), path("program.mjs")]
        }
        _ => {
            go::build(directory, GO_MODULE, include_str!("program.go"), "program")?;
            vec![path("program")]
        }
    })
}
