//! Counts the instructions that a broker executes to publish, deliver and acknowledge a message.
//!
//! Throughput on a shared machine varies by more than most regressions. Instruction counts repeat to
//! within a few percent, because the client works in lock-step and Callgrind ignores other processes.
//! They cover the whole broker process, but not the kernel or cache misses.

#![expect(clippy::print_stdout, reason = "a measurement is for reading")]

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use warren_amqp::{Table, ToServer, basic, queue};
use warren_testkit::command::output_of;
use warren_testkit::machine::packages::install_missing;
use warren_testkit::{Broker, Connection, DataDirectory, Settings, to_exchange, to_queue};

/// Counts instructions per message, with one column for each broker.
#[derive(Debug, Parser)]
struct Arguments {
    /// Optimised `warren` binaries to compare.
    #[arg(required = true)]
    brokers: Vec<PathBuf>,
}

#[derive(Debug, Clone, Copy)]
struct Scenario {
    is_persistent: bool,
    body_bytes: usize,
    /// Publishes per round trip. With 1, the cost of waking the broker's tasks dominates.
    window: u16,
    rounds: u64,
    /// Number of routing keys in a fair queue, or 0 for a queue without a fairness key.
    fair_keys: u16,
}

/// Under Valgrind, `prctl(PR_GET_AUXV)` returns Valgrind's own addresses, which crashes rustix. strace
/// makes that call fail, so that rustix reads the file that Valgrind emulates instead.
const LAUNCHER: &str = "strace -D -qq -o /dev/null -e trace=prctl -e inject=prctl:error=EINVAL \
                        valgrind --quiet --tool=callgrind";

/// Body size, window, rounds and fair keys of each [`Scenario`].
const SCENARIOS: [(usize, u16, u64, u16); 4] = [
    (16, 1, 500, 0),
    (16, 100, 200, 0),
    (1_024, 100, 200, 0),
    (16, 100, 200, 100),
];

const PHASES: [&str; 3] = ["publish", "deliver", "ack"];
const QUEUE: &str = "jobs";
const FANOUT: &str = "amq.fanout";

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    install_missing(&[("valgrind", "valgrind"), ("strace", "strace")])?;
    for (column, broker) in arguments.brokers.iter().enumerate() {
        println!("column {}: {}", column + 1, broker.display());
    }
    for is_persistent in [false, true] {
        for (body_bytes, window, rounds, fair_keys) in SCENARIOS {
            let scenario = Scenario {
                is_persistent,
                body_bytes,
                window,
                rounds,
                fair_keys,
            };
            let mut columns = Vec::new();
            for broker in &arguments.brokers {
                columns.push(measure(broker, scenario)?);
            }
            let mode = if is_persistent {
                "persistent"
            } else {
                "transient"
            };
            println!("{mode}, {body_bytes} B, {window} per round trip, {fair_keys} fair keys");
            for (row, phase) in PHASES.iter().enumerate() {
                let cells: String = columns.iter().map(|it| format!("{:>9}", it[row])).collect();
                println!("  {phase:<8}{cells}");
            }
        }
    }
    Ok(())
}

/// Returns the instructions per message for each of the [`PHASES`].
fn measure(program: &Path, scenario: Scenario) -> Result<[u64; 3]> {
    let directory = DataDirectory::new()?;
    let profiles = tempfile::tempdir()?;
    let profile = profiles.path().join("callgrind.out");
    let out_file = format!("--callgrind-out-file={}", profile.display());
    let mut launcher: Vec<&OsStr> = LAUNCHER.split_whitespace().map(OsStr::new).collect();
    launcher.extend([OsStr::new(&out_file), program.as_os_str()]);
    let settings = Settings {
        program: &launcher,
        ..Settings::default()
    };
    let broker = Broker::start_with(&directory, settings)?;
    let mut client = Connection::with_channel(broker.address)?;
    let keys: Vec<String> = (0..scenario.fair_keys).map(|key| key.to_string()).collect();
    let mut routes: Vec<_> = keys.iter().map(|key| to_exchange(FANOUT, key)).collect();
    if routes.is_empty() {
        routes.push(to_queue(QUEUE));
        client.declare_queue(QUEUE, true, false)?;
    } else {
        declare_fair_queue(&mut client)?;
    }
    client.confirm_select()?;

    let window = u64::from(scenario.window);
    let messages = window * scenario.rounds;
    let mut dumps = 0;
    // Returns the instructions per message since the last call.
    let mut take_count = || -> Result<u64> {
        let pid = format!("--pid={}", broker.pid()?.as_raw_nonzero());
        output_of(Command::new("vgdb").args([&pid, "dump"]))?;
        dumps += 1;
        Ok(total(&profile.with_extension(format!("out.{dumps}")))? / messages)
    };
    take_count()?;

    let body = vec![7; scenario.body_bytes];
    for round in 0..scenario.rounds {
        let routes = routes.iter().cycle().take(scenario.window.into());
        let batch = routes.map(|route| (*route, scenario.is_persistent, body.clone()));
        client.publish_all(batch)?;
        client.wait_for_confirms_after(round * window, (round + 1) * window)?;
    }
    let publish = take_count()?;

    // Without a prefetch limit, the whole backlog is delivered before the first ack.
    client.consume(QUEUE, false, 0)?;
    for _ in 0..messages {
        client.receive_message()?;
    }
    let deliver = take_count()?;

    let mut frames = Vec::new();
    for delivery_tag in 1..=messages {
        let multiple = false;
        basic::Ack {
            delivery_tag,
            multiple,
        }
        .encode(1, &mut frames);
    }
    // A single write keeps the number of the broker's reads the same in each run.
    client.send_bytes(&frames)?;
    let (ready, _) = client.declare_queue(QUEUE, true, true)?;
    ensure!(ready == 0, "{ready} messages were not delivered");
    Ok([publish, deliver, take_count()?])
}

fn declare_fair_queue(client: &mut Connection) -> Result<()> {
    client.declare_queue_with(QUEUE, |arguments| {
        arguments.put("x-fairness-key", "routing-key");
    })?;
    let bind = queue::Bind {
        queue: QUEUE,
        exchange: FANOUT,
        routing_key: "",
        no_wait: false,
        arguments: Table::default(),
    };
    client.call(1, ToServer::QueueBind(bind))?;
    Ok(())
}

/// Reads the number of instructions from a Callgrind profile.
fn total(profile: &Path) -> Result<u64> {
    let text =
        std::fs::read_to_string(profile).with_context(|| format!("read {}", profile.display()))?;
    let total = text.lines().find_map(|line| line.strip_prefix("totals: "));
    Ok(total.context("the profile has no totals")?.trim().parse()?)
}
