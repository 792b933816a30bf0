//! Proxies between the nodes of a cluster, which tests use to interrupt and delay connections.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

/// Parts of a connection's data that wait in a proxy. The sender's socket keeps the rest.
const WAITING_PARTS: usize = 64;

/// Length above which a part of a connection's data counts as a large packet.
const PACKET_BYTES: usize = 16 << 10;

/// The connections between the nodes of a cluster.
///
/// Each node reaches each other node through a proxy of its own, so a test can interrupt single directions.
#[derive(Debug)]
pub struct Network {
    /// Addresses of the proxies, by the node that connects and the node that it reaches.
    proxies: Vec<Vec<SocketAddr>>,
    state: Arc<State>,
}

#[derive(Debug, Default)]
struct State {
    faults: Mutex<Faults>,
    /// Signals changes of `faults`.
    changed: Condvar,
    /// Bytes of all connections.
    transferred: AtomicU64,
}

#[derive(Debug, Default)]
struct Faults {
    /// Pairs of sender and receiver whose data waits.
    interrupted: BTreeSet<(usize, usize)>,
    /// The node whose large packets are lost.
    loses_large_packets: Option<usize>,
    /// The node that receives only 50 kB/s on each connection.
    slow_receiver: Option<usize>,
    /// Time that data spends on its way.
    delay: Duration,
    /// Bytes in one direction after which a connection ends.
    connection_bytes: Option<usize>,
    /// The test has ended.
    ended: bool,
}

impl Network {
    /// Starts proxies for nodes that listen at these addresses.
    ///
    /// # Errors
    /// No port is free.
    pub fn new(nodes: &[SocketAddr]) -> Result<Self> {
        let state = Arc::new(State::default());
        let proxies_of = |from: usize| {
            let proxy = |(to, target): (usize, &SocketAddr)| {
                if from == to {
                    return Ok(*target);
                }
                start_proxy((from, to), *target, &state)
            };
            nodes.iter().enumerate().map(proxy).collect()
        };
        let proxies = (0..nodes.len()).map(proxies_of).collect::<Result<_>>()?;
        Ok(Self { proxies, state })
    }

    /// Returns the addresses under which a node reaches all nodes.
    pub fn addresses(&self, node: usize) -> &[SocketAddr] {
        &self.proxies[node]
    }

    /// Holds all data between these pairs of sender and receiver, and no other data.
    ///
    /// The connections stay open, as they do when a network loses packets. The data arrives after
    /// [`Self::repair`].
    pub fn interrupt(&self, pairs: impl IntoIterator<Item = (usize, usize)>) {
        self.state.faults().interrupted = pairs.into_iter().collect();
        self.state.changed.notify_all();
    }

    /// Loses the large packets of a node from now on, like a network with a wrong MTU. A connection stalls at the first one.
    pub fn lose_large_packets_of(&self, node: usize) {
        self.state.faults().loses_large_packets = Some(node);
    }

    /// Limits each connection to this node to 50 kB/s. `None` ends the limit.
    pub fn set_slow_receiver(&self, node: Option<usize>) {
        self.state.faults().slow_receiver = node;
    }

    /// Continues all connections.
    pub fn repair(&self) {
        self.interrupt([]);
    }

    /// Returns the number of bytes that the nodes have sent to each other.
    pub fn transferred(&self) -> u64 {
        self.state.transferred.load(Ordering::Relaxed)
    }

    /// Ends each connection when it has carried this number of bytes in one direction.
    pub fn end_connections_after(&self, bytes: usize) {
        self.state.faults().connection_bytes = Some(bytes);
    }

    /// Delays all data by this time in each direction.
    pub fn set_delay(&self, delay: Duration) {
        self.state.faults().delay = delay;
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.state.faults().ended = true;
        self.state.changed.notify_all();
        for (from, proxies) in self.proxies.iter().enumerate() {
            for (to, proxy) in proxies.iter().enumerate() {
                if from != to {
                    // Each listener checks `ended` after its next connection.
                    TcpStream::connect(proxy).ok();
                }
            }
        }
    }
}

impl State {
    fn faults(&self) -> MutexGuard<'_, Faults> {
        self.faults.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until data can pass from a sender to a receiver. Returns false after the end of the test.
    fn wait_until_open(&self, pair: (usize, usize)) -> bool {
        let is_held = |faults: &mut Faults| !faults.ended && faults.interrupted.contains(&pair);
        let faults = self.changed.wait_while(self.faults(), is_held);
        !faults.unwrap_or_else(PoisonError::into_inner).ended
    }
}

/// Starts a proxy for connections of the first node to the second one, which listens at `target`.
fn start_proxy(
    (from, to): (usize, usize),
    target: SocketAddr,
    state: &Arc<State>,
) -> Result<SocketAddr> {
    let listener =
        TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).context("open a port for a proxy")?;
    let address = listener.local_addr()?;
    let state = Arc::clone(state);
    thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            if state.faults().ended {
                return;
            }
            // Without a process at `target`, the client's connection closes.
            if let Ok(server) = TcpStream::connect(target) {
                forward(&client, &server, (from, to), &state);
                forward(&server, &client, (to, from), &state);
            }
        }
    });
    Ok(address)
}

/// Forwards the data of one direction in two threads: one reads, and the other writes after the delay.
///
/// After a sender resets its connection, a kernel does not repeat lost data. The data that waits here is lost, too.
fn forward(source: &TcpStream, target: &TcpStream, pair: (usize, usize), state: &Arc<State>) {
    let (Ok(source), Ok(target)) = (source.try_clone(), target.try_clone()) else {
        return;
    };
    target.set_nodelay(true).ok();
    let (sender, receiver) = sync_channel(WAITING_PARTS);
    let is_reset = Arc::new(AtomicBool::new(false));
    let (state, reader_state) = (Arc::clone(state), Arc::clone(state));
    let set_reset = Arc::clone(&is_reset);
    thread::spawn(move || {
        let ended = read_parts(source, &sender, &reader_state);
        set_reset.store(ended.is_err(), Ordering::Relaxed);
    });
    thread::spawn(move || {
        write_parts(&target, &receiver, &is_reset, pair, &state);
        // The end of a connection is lost like its data while the direction is interrupted.
        state.wait_until_open(pair);
        target.shutdown(Shutdown::Both).ok();
    });
}

/// Reads until the connection ends, and adds the time at which each part arrives.
fn read_parts(
    mut source: TcpStream,
    parts: &SyncSender<(Instant, Vec<u8>)>,
    state: &State,
) -> io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    let mut carried = 0;
    loop {
        let length = source.read(&mut buffer)?;
        carried += length;
        let limit = state.faults().connection_bytes;
        if limit.is_some_and(|limit| carried > limit) {
            return source.shutdown(Shutdown::Both);
        }
        let arrives = Instant::now() + state.faults().delay;
        state
            .transferred
            .fetch_add(length as u64, Ordering::Relaxed);
        let has_ended = length == 0 || parts.send((arrives, buffer[..length].to_vec())).is_err();
        if has_ended {
            return Ok(());
        }
    }
}

/// Writes all parts while the direction is open.
fn write_parts(
    mut target: &TcpStream,
    parts: &Receiver<(Instant, Vec<u8>)>,
    is_reset: &AtomicBool,
    pair: (usize, usize),
    state: &State,
) {
    for (arrives, part) in parts {
        if part.len() > PACKET_BYTES && state.faults().loses_large_packets == Some(pair.0) {
            // The receiver gets no later data either.
            parts.iter().for_each(drop);
            return;
        }
        if state.faults().slow_receiver == Some(pair.1) {
            thread::sleep(Duration::from_micros(20 * part.len() as u64));
        }
        thread::sleep(arrives.saturating_duration_since(Instant::now()));
        if !state.wait_until_open(pair)
            || is_reset.load(Ordering::Relaxed)
            || target.write_all(&part).is_err()
        {
            return;
        }
    }
}
