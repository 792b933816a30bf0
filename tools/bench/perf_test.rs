//! PerfTest, RabbitMQ's own load generator, as an independent measurement.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use warren_testkit::cache::{Lock, cache_directory};
use warren_testkit::command::output_of;
use warren_testkit::machine::packages::install_missing;
use warren_testkit::release::workspace;

use crate::broker::PORT;
use crate::load::{Load, Outcome, QUEUE};

/// Directory of the `pom.xml` with PerfTest's version.
const POM: &str = "tools/bench/perf-test";

/// An installation of PerfTest.
#[derive(Debug, Clone)]
pub(crate) struct PerfTest {
    /// Directory of the jars.
    directory: PathBuf,
    /// Version.
    pub(crate) version: String,
}

/// One line of PerfTest's output, for about a second.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Interval {
    time: f64,
    confirmed: f64,
    received: f64,
}

impl PerfTest {
    /// Finds the jars in the cache, or downloads them with Maven. Installs Java and Maven if they
    /// are missing.
    ///
    /// # Errors
    /// A download or an installation fails.
    pub(crate) fn prepare() -> Result<Self> {
        let pom = workspace().join(POM);
        let text =
            std::fs::read_to_string(pom.join("pom.xml")).context("read PerfTest's pom.xml")?;
        let version = version(&text)
            .context("pom.xml names no version of perf-test")?
            .to_owned();
        let directory = cache_directory()?.join(format!("perf-test-{version}"));
        let _lock = Lock::of(
            &directory.with_extension("lock"),
            "another run fetches PerfTest",
        )?;
        install_missing(&[("java", "default-jre-headless")])?;
        if !directory.is_dir() {
            eprintln!("fetching PerfTest {version}");
            install_missing(&[("mvn", "maven")])?;
            let unfinished = directory.with_extension("unfinished");
            let mut maven = Command::new("mvn");
            maven
                .args(["--quiet", "--batch-mode", "dependency:copy-dependencies"])
                .current_dir(&pom);
            output_of(maven.arg(format!("-DoutputDirectory={}", unfinished.display())))?;
            std::fs::rename(&unfinished, &directory).context("keep PerfTest")?;
        }
        Ok(Self { directory, version })
    }

    /// Runs `load` at the maximum rate.
    ///
    /// # Errors
    /// PerfTest fails, or prints no results.
    pub(crate) fn run(&self, load: &Load) -> Result<Outcome> {
        let mut java = Command::new("java");
        java.arg("-cp")
            .arg(format!("{}/*", self.directory.display()))
            .args(["com.rabbitmq.perf.PerfTest", "--quorum-queue"]);
        for (option, value) in [
            ("--uri", format!("amqp://guest:guest@127.0.0.1:{PORT}")),
            ("--queue", QUEUE.to_owned()),
            ("--size", load.size.to_string()),
            ("--confirm", load.window.to_string()),
            ("--consumers", load.consumers.to_string()),
            ("--qos", load.prefetch.to_string()),
            ("--multi-ack-every", load.ack.to_string()),
            ("--time", (load.warm_up + load.seconds).to_string()),
        ] {
            java.args([option, &value]);
        }
        Ok(Outcome {
            rate: rate(&output_of(&mut java)?, load.warm_up as f64)?,
            confirm: None,
            delivery: None,
        })
    }
}

/// Returns confirms or deliveries per second, whichever is lower, in the intervals that end after `warm_up` seconds.
fn rate(printed: &str, warm_up: f64) -> Result<f64> {
    let mut previous = 0.0;
    let mut seconds = 0.0;
    let mut confirmed = 0.0;
    let mut received = 0.0;
    for interval in printed.lines().filter_map(Interval::parse) {
        let length = interval.time - previous;
        previous = interval.time;
        if interval.time > warm_up {
            seconds += length;
            confirmed += interval.confirmed * length;
            received += interval.received * length;
        }
    }
    ensure!(seconds > 0.0, "PerfTest printed no results:\n{printed}");
    Ok(confirmed.min(received) / seconds)
}

impl Interval {
    /// Parses a line such as `id: …, time 3.005 s, sent: 11 msg/s, confirmed: 11 msg/s, received: 12 msg/s, …`.
    fn parse(line: &str) -> Option<Self> {
        let number = |name: &str| {
            let field = line
                .split(", ")
                .find_map(|field| field.strip_prefix(name))?;
            field.split_whitespace().next()?.parse().ok()
        };
        Some(Self {
            time: number("time ")?,
            confirmed: number("confirmed: ")?,
            received: number("received: ")?,
        })
    }
}

/// The version of the dependency on perf-test.
fn version(pom: &str) -> Option<&str> {
    let after = pom.split_once("<artifactId>perf-test</artifactId>")?.1;
    Some(after.split_once("<version>")?.1.split_once("</version>")?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_is_the_lower_of_confirms_and_deliveries_after_the_warm_up() {
        let printed = "id: t, time 1.000 s, sent: 9 msg/s, confirmed: 9000 msg/s, nacked: 0 msg/s, received: 9000 msg/s\n\
                       id: t, time 2.000 s, sent: 9 msg/s, confirmed: 100 msg/s, nacked: 0 msg/s, received: 10 msg/s\n\
                       id: t, time 4.000 s, sent: 9 msg/s, confirmed: 100 msg/s, nacked: 0 msg/s, received: 40 msg/s\n\
                       id: t, sending rate avg: 10790 msg/s";
        assert_eq!(rate(printed, 1.0).unwrap(), 30.0);
        assert!(rate(printed, 4.0).is_err());
    }

    #[test]
    fn pom_has_a_version() {
        let text = std::fs::read_to_string(workspace().join(POM).join("pom.xml")).unwrap();
        assert!(version(&text).unwrap().starts_with(char::is_numeric));
    }
}
