//! Histories of clients during faults of a cluster. Porcupine checks that they are linearizable.

use std::fs::File;
use std::io::Write;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, ensure};
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use warren_storage::Random;
use warren_testkit::command::output_with_input;
use warren_testkit::machine::programs::Programs;
use warren_testkit::sample::sample_size;
use warren_testkit::{Cluster, Connection, DataDirectory, to_queue};

use crate::flipped_bits::{FLIPS, flip_bit};
use crate::kills::CONFIG;
use crate::shared_state::{join, start_seed, wait_until, with_connection};

const NODES: usize = 3;
/// Queues during each fault.
const QUEUES: usize = 25;
/// Operations on each queue before its remaining messages are read. The checker needs short histories.
const OPERATIONS: usize = 16;
const STALL: Duration = Duration::from_secs(2);
const VOLUME_MIB: u32 = 256;

#[derive(Debug, Clone, Copy)]
enum FaultKind {
    Kill,
    Pause,
    /// The node and the next one pause beyond the lease, and continue within the election timeout.
    Stall,
    /// The network loses all data that the node sends.
    SendsNothing,
    /// The network loses all data that is sent to the node.
    ReceivesNothing,
    /// Some bits of the files have changed when the node starts again.
    FlippedBits,
    /// The node loses power, and with it all writes that were not synced.
    PowerCut,
}

const FAULTS: [FaultKind; 7] = [
    FaultKind::Kill,
    FaultKind::Pause,
    FaultKind::Stall,
    FaultKind::SendsNothing,
    FaultKind::ReceivesNothing,
    FaultKind::FlippedBits,
    FaultKind::PowerCut,
];

#[derive(Debug, Clone, Copy)]
struct Fault {
    kind: FaultKind,
    node: usize,
}

impl Fault {
    /// Chooses the leader as often as a follower.
    fn new(kind: FaultKind, cluster: &Cluster, random: &mut Random) -> Result<Self> {
        let node = if random.once_in(2) {
            cluster.leader()?
        } else {
            random.pick(&cluster.followers()?)
        };
        Ok(Self { kind, node })
    }

    fn begin(self, cluster: &mut Cluster) -> Result<()> {
        let node = self.node;
        let others = (0..NODES).filter(|other| *other != node);
        match self.kind {
            FaultKind::Kill | FaultKind::FlippedBits => cluster.kill(node)?,
            FaultKind::PowerCut => {
                cluster.kill(node)?;
                let directory = cluster.directory(node).after_power_cut()?;
                cluster.replace_directory(node, directory);
            }
            FaultKind::Pause => cluster.node(node)?.freeze()?,
            FaultKind::Stall => {
                cluster.node(node)?.freeze()?;
                cluster.node((node + 1) % NODES)?.freeze()?;
            }
            FaultKind::SendsNothing => {
                let pairs = others.map(|other| (node, other));
                cluster.network()?.interrupt(pairs);
            }
            FaultKind::ReceivesNothing => {
                let pairs = others.map(|other| (other, node));
                cluster.network()?.interrupt(pairs);
            }
        }
        Ok(())
    }

    fn end(self, cluster: &mut Cluster, random: &mut Random) -> Result<()> {
        match self.kind {
            FaultKind::Kill | FaultKind::PowerCut => cluster.start_node(self.node)?,
            FaultKind::FlippedBits => {
                for _ in 0..FLIPS {
                    flip_bit(cluster.directory(self.node).path(), random)?;
                }
                cluster.start_node(self.node)?;
            }
            FaultKind::Pause => cluster.node(self.node)?.resume()?,
            FaultKind::Stall => {
                cluster.node(self.node)?.resume()?;
                cluster.node((self.node + 1) % NODES)?.resume()?;
            }
            FaultKind::SendsNothing | FaultKind::ReceivesNothing => cluster.network()?.repair(),
        }
        Ok(())
    }
}

/// The queues of one fault, and the operations on them.
struct Round {
    queues: Vec<Queue>,
    start: Instant,
    /// Clients wait for the fault after half of the operations.
    fault_has_begun: AtomicBool,
    history: Mutex<Vec<Value>>,
}

struct Queue {
    name: String,
    /// Number of operations that clients have started.
    started: AtomicUsize,
}

impl Queue {
    fn new(number: usize) -> Self {
        Self {
            name: format!("queue-{number}"),
            started: AtomicUsize::new(0),
        }
    }
}

impl Round {
    fn new() -> Self {
        Self {
            queues: (0..QUEUES).map(Queue::new).collect(),
            start: Instant::now(),
            fault_has_begun: AtomicBool::new(false),
            history: Mutex::default(),
        }
    }

    fn history(&self) -> MutexGuard<'_, Vec<Value>> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until clients have completed this number of operations.
    fn wait_for(&self, operations: usize) -> Result<()> {
        wait_until("clients complete operations", || {
            Ok(self.history().len() >= operations)
        })
    }

    fn nanoseconds(&self) -> u128 {
        self.start.elapsed().as_nanos()
    }
}

/// A client of one queue.
struct Client {
    round: Arc<Round>,
    queue: usize,
    number: usize,
}

impl Client {
    fn queue(&self) -> &Queue {
        &self.round.queues[self.queue]
    }

    /// Publishes and gets until clients have started all operations on the queue.
    fn work(&self, connection: &mut Connection, random: &mut Random) -> Result<()> {
        connection.confirm_select()?;
        let mut published = 0;
        loop {
            let number = self.queue().started.fetch_add(1, Ordering::SeqCst);
            if number >= OPERATIONS {
                return Ok(());
            }
            if number >= OPERATIONS / 2 {
                wait_until("a fault begins", || {
                    Ok(self.round.fault_has_begun.load(Ordering::SeqCst))
                })?;
            }
            if random.below(5) < 3 {
                published += 1;
                self.publish(connection, &number.to_string(), published)?;
            } else {
                self.get(connection)?;
            }
        }
    }

    /// Publishes a message, which has this number on its connection, and waits for the confirm.
    fn publish(&self, connection: &mut Connection, body: &str, number: u64) -> Result<()> {
        let call = self.round.nanoseconds();
        let publish = to_queue(&self.queue().name);
        let sent = connection.publish(publish, true, body.as_bytes());
        let confirmed = sent
            .map_err(Error::from)
            .and_then(|()| connection.wait_for_confirms_after(number - 1, number));
        let outcome = if confirmed.is_ok() {
            "confirmed"
        } else {
            "unknown"
        };
        self.record(call, "publish", json!({"value": body, "outcome": outcome}));
        confirmed.map(drop)
    }

    /// Gets a message. Returns false if the queue is empty.
    fn get(&self, connection: &mut Connection) -> Result<bool> {
        let call = self.round.nanoseconds();
        let answer = connection.get(&self.queue().name);
        let outcome = match &answer {
            Ok(Some(message)) => json!({
                "outcome": "message",
                "value": String::from_utf8_lossy(&message.body),
                "redelivered": message.redelivered,
            }),
            Ok(None) => json!({"outcome": "empty"}),
            Err(_) => json!({"outcome": "unknown"}),
        };
        self.record(call, "get", outcome);
        answer.map(|message| message.is_some())
    }

    /// Adds an operation that ends now to the history.
    fn record(&self, call: u128, operation: &str, mut fields: Value) {
        fields["queue"] = json!(self.queue().name);
        fields["client"] = json!(self.number);
        fields["operation"] = json!(operation);
        fields["call"] = json!(call);
        fields["return"] = json!(self.round.nanoseconds());
        self.round.history().push(fields);
    }
}

/// Calls `work` with new connections to a node until it succeeds. A cluster may end connections at any time.
fn retry_over_connections(
    address: SocketAddr,
    mut work: impl FnMut(&mut Connection) -> Result<()>,
) -> Result<()> {
    loop {
        let (outcome, has_ended) = with_connection(address, &mut work);
        if outcome.is_ok() || !has_ended {
            return outcome;
        }
        // A stopped node, or one without a leader, refuses connections at once.
        thread::sleep(Duration::from_millis(5));
    }
}

/// Records the operations of clients before, during and after a fault of a node.
fn record_history(cluster: &mut Cluster, fault: Fault, random: &mut Random) -> Result<Vec<Value>> {
    const ALL: usize = QUEUES * OPERATIONS;
    let leader = cluster.addresses()[cluster.leader()?];
    let round = Arc::new(Round::new());
    retry_over_connections(leader, |connection| {
        connection.declare_queues(round.queues.iter().map(|queue| queue.name.as_str()))
    })?;
    let clients = start_clients(&round, &cluster.addresses(), random);
    round.wait_for(random.below(ALL / 2))?;
    fault.begin(cluster)?;
    round.fault_has_begun.store(true, Ordering::SeqCst);
    if matches!(fault.kind, FaultKind::Stall) {
        thread::sleep(STALL);
    } else {
        // Each queue has a client that waits for the faulty node, and two others.
        round.wait_for(ALL / 2 + random.below(ALL / 4))?;
    }
    fault.end(cluster, random)?;
    round.wait_for(ALL)?;
    join(clients)?;
    cluster.wait_until_complete()?;
    empty_queues(&round, cluster.addresses()[cluster.leader()?])?;
    let history = std::mem::take(&mut *round.history());
    Ok(history)
}

/// Starts a client for each queue and node.
fn start_clients(
    round: &Arc<Round>,
    addresses: &[SocketAddr],
    random: &mut Random,
) -> Vec<JoinHandle<Result<()>>> {
    let mut clients = Vec::new();
    for queue in 0..QUEUES {
        for (number, address) in addresses.iter().copied().enumerate() {
            let round = Arc::clone(round);
            let client = Client {
                round,
                queue,
                number,
            };
            let mut random = Random(random.next_u64());
            clients.push(thread::spawn(move || {
                retry_over_connections(address, |connection| client.work(connection, &mut random))
            }));
        }
    }
    clients
}

/// Gets messages until the queues are empty, and deletes the queues.
fn empty_queues(round: &Arc<Round>, leader: SocketAddr) -> Result<()> {
    retry_over_connections(leader, |connection| {
        for queue in 0..QUEUES {
            let client = Client {
                round: Arc::clone(round),
                queue,
                number: NODES,
            };
            while client.get(connection)? {}
        }
        Ok(())
    })?;
    retry_over_connections(leader, |connection| {
        for queue in &round.queues {
            connection.delete_queue(&queue.name)?;
        }
        Ok(())
    })
}

/// Checks that FIFO queues can give the answers in a history.
fn check(history: &[Value]) -> Result<()> {
    let mut file = NamedTempFile::new()?;
    for operation in history {
        writeln!(file, "{operation}")?;
    }
    let mut checker = Command::new(Programs::history_checker()?.path("checker"));
    output_with_input(&mut checker, File::open(file.path())?).map(drop)
}

#[test]
fn histories_are_linearizable_during_faults() -> Result<()> {
    let seed = start_seed();
    println!("seed {seed}");
    let mut random = Random(seed);
    let volumes = (0..NODES).map(|_| DataDirectory::on_disk(VOLUME_MIB));
    let volumes = volumes.collect::<Result<_>>()?;
    let mut cluster = Cluster::start_on_with_network(volumes, CONFIG, "")?;
    let times = sample_size(2, 40);
    let mut operations = 0;
    let mut unknown = 0;
    for kind in (0..times).flat_map(|_| FAULTS) {
        let fault = Fault::new(kind, &cluster, &mut random)?;
        let history = record_history(&mut cluster, fault, &mut random)
            .with_context(|| format!("{fault:?}: {}", cluster.last_lines()))?;
        check(&history).with_context(|| format!("{fault:?} with seed {seed}"))?;
        let is_unknown = |operation: &&Value| operation["outcome"] == "unknown";
        unknown += history.iter().filter(is_unknown).count();
        operations += history.len();
    }
    println!(
        "{times} faults of each kind: {operations} operations, {unknown} of them without an answer"
    );
    Ok(())
}

/// Returns a history of one client. The words are publishes (`+1`), deliveries (`-1`), redeliveries (`~1`) and
/// answers of an empty queue (`0`).
fn sequence(words: &str) -> Vec<Value> {
    let words = words.split(' ').enumerate();
    words.map(|(index, word)| operation(index, word)).collect()
}

fn operation(index: usize, word: &str) -> Value {
    let (operation, outcome) = match &word[..1] {
        "+" => ("publish", "confirmed"),
        "0" => ("get", "empty"),
        _ => ("get", "message"),
    };
    json!({
        "queue": "orders",
        "client": 0,
        "operation": operation,
        "value": &word[1..],
        "redelivered": word.starts_with('~'),
        "call": 2 * index + 1,
        "return": 2 * index + 2,
        "outcome": outcome,
    })
}

#[test]
fn checker_rejects_answers_that_a_queue_cannot_give() -> Result<()> {
    for correct in [
        "0 +1 +2 -1 -2 0",
        // Another node takes over before the removal of a message is in its log.
        "+1 +2 -1 ~1 ~2 0",
        "+1 -1 +2 ~1 ~2 0",
    ] {
        check(&sequence(correct)).with_context(|| correct.to_owned())?;
    }
    for (wrong, reason) in [
        ("+1 +2 -1 -1 -2 0", "a message is delivered twice"),
        ("+1 +2 -1 +3 -2 ~1", "a removal is lost that is in the log"),
        ("+1 +2 -2 0", "a confirmed message is lost"),
        ("+1 +2 -1 0", "the last message is lost"),
        ("+1 +2 -2 -1 0", "the order is changed"),
        ("+1 -1 -2 0", "a message was never published"),
    ] {
        let error = check(&sequence(wrong)).err();
        let error = error.with_context(|| format!("accepted, although {reason}"))?;
        let error = error.to_string();
        ensure!(
            error.contains("queue orders is not linearizable"),
            "{error}"
        );
    }
    Ok(())
}
