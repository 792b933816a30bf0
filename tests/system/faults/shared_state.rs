//! State that the clients of a fault test share: the addresses of brokers, the messages and the stop flags.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use warren_amqp::{ToClient, basic};
use warren_testkit::{Connection, Event, HANG, History, Message, to_exchange};

/// Limit of unconfirmed publishes of each publisher.
const UNCONFIRMED: u64 = 200;

/// Number of undelivered confirmed messages at which publishers wait.
const BACKLOG: u64 = 20_000;

/// The body of the message that ends a consumer.
pub(crate) const STOP: &[u8] = b"stop";

/// The shared state of a test.
#[derive(Default)]
pub(crate) struct SharedState {
    /// Clients connect to these addresses in turn. Without an address, they wait.
    addresses: Mutex<Vec<SocketAddr>>,
    /// Number of connections so far, which selects the next address.
    connections: AtomicUsize,
    /// Counts beginnings and ends of faults: odd during a fault.
    generation: AtomicU64,
    history: Mutex<History>,
    /// Publishers stop sending, wait for their last confirms and end.
    pub(crate) publishers_stop: AtomicBool,
    pub(crate) consumers_stop: AtomicBool,
    /// The first unexpected error of a client.
    failure: OnceLock<String>,
}

/// A message of a publisher's sequence.
pub(crate) struct Outgoing {
    pub(crate) exchange: &'static str,
    pub(crate) routing_key: &'static str,
    /// Queues that receive the message.
    pub(crate) queues: &'static [&'static str],
    pub(crate) persistent: bool,
}

impl SharedState {
    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether publishers must end.
    pub(crate) fn publishers_stopped(&self) -> bool {
        self.publishers_stop.load(Ordering::Relaxed)
    }

    /// Returns whether consumers must end.
    pub(crate) fn consumers_stopped(&self) -> bool {
        self.consumers_stop.load(Ordering::Relaxed)
    }

    /// Records that the only broker is about to end.
    pub(crate) fn broker_ends(&self) {
        self.addresses().clear();
        self.fault_begins();
    }

    /// Records that a broker runs.
    pub(crate) fn broker_runs(&self, address: SocketAddr) {
        self.brokers_run(vec![address]);
    }

    /// Records that brokers run, and that they work without a fault.
    pub(crate) fn brokers_run(&self, addresses: Vec<SocketAddr>) {
        *self.addresses() = addresses;
        if self.has_fault() {
            self.generation.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Records that connections may fail from now on. Clients continue to connect.
    pub(crate) fn fault_begins(&self) {
        if !self.has_fault() {
            self.generation.fetch_add(1, Ordering::SeqCst);
        }
    }

    fn has_fault(&self) -> bool {
        self.generation.load(Ordering::SeqCst) % 2 == 1
    }

    fn addresses(&self) -> MutexGuard<'_, Vec<SocketAddr>> {
        self.addresses
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the address for the next connection.
    fn next_address(&self) -> Option<SocketAddr> {
        let number = self.connections.fetch_add(1, Ordering::Relaxed);
        let addresses = self.addresses();
        let index = number.checked_rem(addresses.len())?;
        addresses.get(index).copied()
    }

    /// Calls `work` with new connections until `stop` returns true.
    ///
    /// Ignores errors of connections that existed during a fault. Any other error is a defect of the broker. A cluster
    /// may end connections at any time, because another node takes over if the leader's disk is slow.
    pub(crate) fn work_until(
        &self,
        stop: impl Fn(&Self) -> bool,
        mut work: impl FnMut(&mut Connection) -> Result<()>,
    ) -> Result<()> {
        while !stop(self) {
            let generation = self.generation.load(Ordering::SeqCst);
            let Some(address) = self.next_address() else {
                thread::sleep(Duration::from_millis(1));
                continue;
            };
            let (outcome, has_ended) = with_connection(address, &mut work);
            let Err(error) = outcome else { continue };
            let is_expected = self.has_fault()
                || self.generation.load(Ordering::SeqCst) != generation
                || has_ended && self.addresses().len() > 1;
            if !is_expected {
                // The first failure explains the others.
                let _ = self.failure.set(format!("{error:#}"));
                return Err(error.context("a connection failed without a fault"));
            }
            // A node without a leader may refuse connections at once.
            thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }

    /// Publishes over new connections until publishers stop. Messages without a confirm are not
    /// sent again after a lost connection.
    pub(crate) fn publish_until_stopped(
        &self,
        publisher: u64,
        outgoing: impl Fn(u64) -> Outgoing,
    ) -> Result<()> {
        let mut last = 0;
        self.work_until(Self::publishers_stopped, |connection| {
            connection.confirm_select()?;
            self.publish_over(connection, publisher, &mut last, &outgoing)
        })
    }

    /// Publishes over one connection until it is lost, or until all messages are confirmed at the
    /// end. `last` is the last number sent.
    fn publish_over(
        &self,
        connection: &mut Connection,
        publisher: u64,
        last: &mut u64,
        outgoing: impl Fn(u64) -> Outgoing,
    ) -> Result<()> {
        let before = *last;
        let mut confirmed = before;
        loop {
            let stops = self.publishers_stop.load(Ordering::Relaxed);
            let waits = stops || self.history().due_count() > BACKLOG;
            if !waits && *last - confirmed <= UNCONFIRMED / 2 {
                let first = *last + 1;
                *last = confirmed + UNCONFIRMED;
                self.publish_all(connection, publisher, first..=*last, &outgoing)?;
            }
            if confirmed == *last {
                if stops {
                    return Ok(());
                }
                thread::sleep(Duration::from_millis(1));
                continue;
            }
            let ack = next_confirm(connection)?;
            let first = if ack.multiple {
                confirmed + 1
            } else {
                before + ack.delivery_tag
            };
            confirmed = before + ack.delivery_tag;
            let mut history = self.history();
            for number in first..=confirmed {
                let Outgoing {
                    queues, persistent, ..
                } = outgoing(number);
                // Transient messages may be lost.
                if persistent {
                    history.confirms(queues, publisher, number);
                }
            }
        }
    }

    fn publish_all(
        &self,
        connection: &mut Connection,
        publisher: u64,
        numbers: impl Iterator<Item = u64> + Clone,
        outgoing: impl Fn(u64) -> Outgoing,
    ) -> Result<()> {
        let mut history = self.history();
        numbers
            .clone()
            .for_each(|number| history.sends(outgoing(number).queues, publisher, number));
        drop(history);
        connection.publish_all(numbers.map(|number| {
            let Outgoing {
                exchange,
                routing_key,
                persistent,
                ..
            } = outgoing(number);
            let publish = to_exchange(exchange, routing_key);
            (publish, persistent, body(publisher, number))
        }))?;
        Ok(())
    }

    /// Waits until the broker has confirmed `copies` further messages.
    pub(crate) fn wait_for_confirms(&self, copies: u64) -> Result<()> {
        let total = self.history().confirmed_count() + copies;
        self.wait_until_confirmed(total)
    }

    /// Waits until the broker has confirmed `total` messages since the start of the test.
    pub(crate) fn wait_until_confirmed(&self, total: u64) -> Result<()> {
        self.wait_for_all("confirms", |history| {
            total.saturating_sub(history.confirmed_count())
        })
    }

    /// Waits until consumers have received every confirmed message.
    pub(crate) fn wait_for_deliveries(&self) -> Result<()> {
        self.wait_for_all("deliveries of confirmed messages", History::due_count)
    }

    /// Waits until `missing` returns 0. Fails if the number does not change for [`HANG`], or if a client fails.
    fn wait_for_all(&self, what: &str, missing: impl Fn(&History) -> u64) -> Result<()> {
        loop {
            let before = missing(&self.history());
            if before == 0 {
                return Ok(());
            }
            wait_until(&format!("{before} {what} are missing"), || {
                if let Some(failure) = self.failure.get() {
                    bail!("a client has failed while {before} {what} are missing: {failure}");
                }
                Ok(missing(&self.history()) != before)
            })?;
        }
    }

    /// Records a delivery from `queue` and checks each byte of the body. Returns publisher and
    /// number.
    pub(crate) fn delivered(&self, queue: &str, message: &Message) -> Result<(u64, u64)> {
        let mut words = message
            .body
            .split(|octet| *octet == b' ')
            .map(|word| str::from_utf8(word).ok()?.parse().ok());
        let (Some(Some(publisher)), Some(Some(number))) = (words.next(), words.next()) else {
            bail!("a body does not start with two numbers");
        };
        ensure!(
            message.body == body(publisher, number),
            "message {number} of publisher {publisher} is corrupt"
        );
        self.history()
            .delivers(queue, publisher, number, message.redelivered);
        Ok((publisher, number))
    }
}

/// Calls `work` with a new connection. Returns its result, and whether the broker has ended or refused the connection.
pub(crate) fn with_connection(
    address: SocketAddr,
    work: impl FnOnce(&mut Connection) -> Result<()>,
) -> (Result<()>, bool) {
    match Connection::with_channel(address) {
        Ok(mut connection) => (work(&mut connection), connection.has_ended()),
        Err(error) => {
            let has_ended = !is_timeout(&error);
            (Err(error), has_ended)
        }
    }
}

/// Returns whether a broker did not answer in time.
fn is_timeout(error: &anyhow::Error) -> bool {
    let error = error.downcast_ref::<io::Error>();
    error.is_some_and(|error| matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut))
}

/// Waits for the next confirm. A broker with too little memory or disk space sends it after its alarm.
pub(crate) fn next_confirm(connection: &mut Connection) -> Result<basic::Ack> {
    loop {
        let event = connection.receive()?;
        let Event::Method { payload, .. } = event else {
            bail!("expected a confirm, got {event:?}")
        };
        match ToClient::decode(&payload)? {
            ToClient::BasicAck(ack) => return Ok(ack),
            ToClient::ConnectionBlocked(_) | ToClient::ConnectionUnblocked(_) => {}
            other => bail!("expected a confirm, not {other:?}"),
        }
    }
}

/// The body of a message: publisher, number and padding. Some bodies are long.
pub(crate) fn body(publisher: u64, number: u64) -> Vec<u8> {
    let length = match number % 97 {
        0 => 20_000,
        odd => 20 + odd * 5,
    };
    let filler = b'a' + u8::try_from((publisher + number) % 26).expect("a letter");
    let mut body = format!("{publisher} {number} ").into_bytes();
    body.resize(usize::try_from(length).expect("a length"), filler);
    body
}

/// Waits until `is_so` returns true.
pub(crate) fn wait_until(what: &str, mut is_so: impl FnMut() -> Result<bool>) -> Result<()> {
    let start = Instant::now();
    while !is_so()? {
        ensure!(
            start.elapsed() < HANG,
            "timeout after {} s: {what}",
            HANG.as_secs()
        );
        thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}

pub(crate) fn in_thread(
    shared: &Arc<SharedState>,
    work: impl FnOnce(&SharedState) -> Result<()> + Send + 'static,
) -> JoinHandle<Result<()>> {
    let shared = shared.clone();
    thread::spawn(move || work(&shared))
}

pub(crate) fn join(threads: Vec<JoinHandle<Result<()>>>) -> Result<()> {
    for thread in threads {
        match thread.join() {
            Ok(result) => result?,
            Err(_) => bail!("a thread panicked"),
        }
    }
    Ok(())
}

/// Returns the seed of a test. It repeats the faults of a run; threads and disks decide their exact moments.
pub(crate) fn start_seed() -> u64 {
    // The generator needs a state other than 0.
    warren_testkit::sample::first_seed(1).max(1)
}
