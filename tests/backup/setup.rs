//! Brokers with a backup, and the commands that read it.

use std::fs;
use std::net::SocketAddr;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tempfile::TempDir;
use warren_storage::Random;
use warren_testkit::machine::process::retry;
use warren_testkit::machine::reserved_port::ReservedPort;
use warren_testkit::{Broker, Connection, DataDirectory, HANG, Settings, to_queue, wait_until};

/// Settings with which a few messages cause new segments, checkpoints and compaction.
pub(crate) const SMALL_LOG: &str = "[log]\nsegment_bytes = 65536\ncheckpoint_bytes = 131072\n";

/// The place of a backup.
pub(crate) struct Store {
    pub(crate) url: String,
    /// The credentials, and for `file://` the backup.
    pub(crate) directory: TempDir,
}

impl Store {
    pub(crate) fn in_directory() -> Result<Self> {
        let directory = TempDir::with_prefix("warren-backup-")?;
        let url = format!("file://{}/backup", directory.path().display());
        Ok(Self { url, directory })
    }

    /// Returns the path of an object or directory of a `file://` backup.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join("backup").join(name)
    }

    /// Returns the objects in a directory of a `file://` backup, oldest first.
    pub(crate) fn objects(&self, directory: &str) -> Result<Vec<PathBuf>> {
        let entries = fs::read_dir(self.path(directory))?;
        let mut paths: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
        paths.sort();
        Ok(paths)
    }

    /// Returns the section `[backup]` with an interval of a second. Further keys can follow it.
    pub(crate) fn backup(&self) -> String {
        self.section("backup", "destination") + "interval_seconds = 1\n"
    }

    /// Returns the section `[restore]`. Further keys can follow it.
    pub(crate) fn source(&self) -> String {
        self.section("restore", "source")
    }

    pub(crate) fn section(&self, name: &str, key: &str) -> String {
        let url = &self.url;
        let directory = self.directory.path();
        format!("[{name}]\n{key} = {url:?}\ncredentials = {directory:?}\n")
    }

    /// Runs `warren backup` with a command for this backup. The error is its message.
    pub(crate) fn run(&self, command: &str, flags: &[&str]) -> Result<Value> {
        let mut command = Broker::command(&["backup", command, &self.url, "--json"])?;
        command.arg("--credentials").arg(self.directory.path());
        let output = command.args(flags).output()?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{errors}");
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    /// Restores a moment to a new directory. Returns the directory and the output of the command.
    pub(crate) fn restore(&self, time: Option<&str>) -> Result<(DataDirectory, Value)> {
        let directory = DataDirectory::new()?;
        let mut flags = vec!["--data-dir", text(directory.path())];
        flags.extend(time.into_iter().flat_map(|time| ["--time", time]));
        let output = self.run("restore", &flags)?;
        Ok((directory, output))
    }

    /// Restores the latest moment, and returns the numbers of the messages in a queue.
    pub(crate) fn messages(&self, queue: &str) -> Result<Vec<u64>> {
        let (directory, _) = self.restore(None)?;
        let broker = Broker::start(&directory)?;
        take_messages(broker.address, queue)
    }
}

/// A broker that keeps its addresses when its program starts again.
pub(crate) struct Node {
    pub(crate) broker: Broker,
    pub(crate) directory: DataDirectory,
    ports: [ReservedPort; 3],
}

impl Node {
    pub(crate) fn start(config: &str) -> Result<Self> {
        Self::start_on(DataDirectory::new()?, config)
    }

    pub(crate) fn start_on(directory: DataDirectory, config: &str) -> Result<Self> {
        let ports = [
            ReservedPort::new()?,
            ReservedPort::new()?,
            ReservedPort::new()?,
        ];
        Self::start_at(directory, ports, config)
    }

    /// Starts a standby of `source`, and promotes it with the setting `promotion`.
    pub(crate) fn promoted(source: &Store, promotion: &str) -> Result<Self> {
        let following = format!("{}standby = true\n", source.source());
        Self::start(&following)?.restart(&format!("{following}{promotion}"))
    }

    /// Kills the broker, and starts it with another configuration.
    pub(crate) fn restart(self, config: &str) -> Result<Self> {
        self.broker.kill()?;
        Self::start_at(self.directory, self.ports, config)
    }

    fn start_at(directory: DataDirectory, ports: [ReservedPort; 3], config: &str) -> Result<Self> {
        let settings = Settings {
            config,
            addresses: Some(ports.each_ref().map(|port| port.address)),
            ..Settings::default()
        };
        Ok(Self {
            broker: Broker::start_with(&directory, settings)?,
            directory,
            ports,
        })
    }

    /// Runs `warren backup` with a command for this node, and returns its output.
    pub(crate) fn run(&self, arguments: &[&str]) -> Result<String> {
        let mut command = Broker::command(&["backup"])?;
        command.args(arguments).arg("--data-dir");
        let output = command.arg(self.directory.path()).output()?;
        ensure!(output.status.success(), "{output:?}");
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    }
}

/// Waits until the answer to `GET /api/warren/backup` is as expected, and returns it.
pub(crate) fn wait_for(broker: &Broker, is_so: impl Fn(&Value) -> bool) -> Result<Value> {
    retry(HANG, || {
        let state = broker.api("/api/warren/backup")?;
        ensure!(is_so(&state), "{state}");
        Ok(state)
    })
}

/// Waits until the progress of a standby or a restore is as expected.
pub(crate) fn wait_for_progress(standby: &Node, is_so: impl Fn(&Value) -> bool) -> Result<()> {
    retry(HANG, || {
        let progress = serde_json::from_str(&standby.broker.http("/restore")?.1)?;
        ensure!(is_so(&progress), "{progress}");
        Ok(())
    })
}

/// Waits until a node that serves no clients yet has a problem with these words.
pub(crate) fn wait_for_reason(node: &Node, words: &str) -> Result<()> {
    wait_for_progress(node, |progress| {
        progress["problem"]
            .as_str()
            .is_some_and(|problem| problem.contains(words))
    })
}

/// Waits until the backup has all committed records, and returns its state.
pub(crate) fn archived(broker: &Broker) -> Result<Value> {
    let mut state = wait_for(broker, |state| state["backup"]["complete"] == true)?;
    Ok(state["backup"].take())
}

/// Waits until the broker has a problem of this kind, or until it has none.
pub(crate) fn wait_for_problem(broker: &Broker, kind: &str, has_it: bool) -> Result<()> {
    let name = format!("warren_problem{{kind=\"{kind}\"}}");
    wait_until(HANG, || Ok((broker.metric(&name)? == 1.0) == has_it))
        .with_context(|| format!("{kind} is not {has_it}: {:?}", broker.log_lines()))
}

/// A client that publishes numbered messages with confirms.
pub(crate) struct Publisher {
    pub(crate) connection: Connection,
    confirmed: u64,
}

impl Publisher {
    pub(crate) fn connect(address: SocketAddr) -> Result<Self> {
        let mut connection = Connection::with_channel(address)?;
        connection.confirm_select()?;
        Ok(Self {
            connection,
            confirmed: 0,
        })
    }

    /// Declares a queue and publishes messages of `len` bytes to it. Returns after their confirms.
    pub(crate) fn publish(&mut self, queue: &str, numbers: Range<u64>, len: usize) -> Result<()> {
        self.connection.declare_queue(queue, true, false)?;
        let last = self.confirmed + numbers.end - numbers.start;
        let messages = numbers.map(|number| (to_queue(queue), true, body(number, len)));
        self.connection.publish_all(messages)?;
        self.confirmed = self
            .connection
            .wait_for_confirms_after(self.confirmed, last)?;
        Ok(())
    }
}

/// Publishes small messages to the queue `orders` with a new connection.
pub(crate) fn publish(broker: &Broker, numbers: Range<u64>) -> Result<()> {
    Publisher::connect(broker.address)?.publish("orders", numbers, 1_000)
}

/// Returns a body that begins with its number. The rest is random for even thousands, and compressible for odd ones.
fn body(number: u64, len: usize) -> Vec<u8> {
    let mut body = number.to_le_bytes().to_vec();
    let mut random = Random(number);
    while body.len() < len && (number / 1_000).is_multiple_of(2) {
        body.extend_from_slice(&random.next_u64().to_le_bytes());
    }
    body.resize(len, b'x');
    body
}

/// Consumes all messages of a queue, verifies their bodies, and returns their numbers.
pub(crate) fn take_messages(address: SocketAddr, queue: &str) -> Result<Vec<u64>> {
    let mut connection = Connection::with_channel(address)?;
    let (count, _) = connection.declare_queue(queue, true, true)?;
    connection.consume(queue, true, 0)?;
    let mut numbers = Vec::new();
    for _ in 0..count {
        let received = connection.receive_message()?.body;
        let number = u64::from_le_bytes(*received.first_chunk().context("a number")?);
        ensure!(received == body(number, received.len()), "body {number}");
        numbers.push(number);
    }
    Ok(numbers)
}

pub(crate) fn flip_bit(path: &Path) -> Result<()> {
    flip_bit_at(path, fs::metadata(path)?.len() / 2)
}

fn flip_bit_at(path: &Path, offset: u64) -> Result<()> {
    let file = fs::File::options().read(true).write(true).open(path)?;
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset)?;
    Ok(file.write_all_at(&[byte[0] ^ 1], offset)?)
}

/// Flips a bit of a message of 1,000 bytes in each file of a directory that has it.
pub(crate) fn corruption_message(directory: &Path, number: u64) -> Result<()> {
    // Compression does not change these random bytes.
    let wanted = &body(number, 1_000)[100..132];
    let mut is_found = false;
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        // A broker may delete or rename other files meanwhile.
        let bytes = fs::read(&path).unwrap_or_default();
        if let Some(offset) = bytes.windows(wanted.len()).position(|it| it == wanted) {
            flip_bit_at(&path, offset as u64)?;
            is_found = true;
        }
    }
    ensure!(is_found, "no file has message {number}");
    Ok(())
}

pub(crate) fn numbers(range: Range<u64>) -> Vec<u64> {
    range.collect()
}

/// Returns the time in milliseconds since 1970.
pub(crate) fn now() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.unwrap_or_default().as_millis() as u64
}

/// Checks that a result is an error with these words.
#[track_caller]
pub(crate) fn assert_fails<T>(result: Result<T>, words: &str) {
    let error = result.err().map(|error| format!("{error:#}"));
    assert!(
        error.as_ref().is_some_and(|error| error.contains(words)),
        "{error:?} lacks {words:?}"
    );
}

pub(crate) fn text(path: &Path) -> &str {
    path.to_str().unwrap_or_default()
}
