//! Records what all clients of the soak send and receive, and checks each queue against its [`Promise`].
//!
//! The ledger keeps one byte per message and no bodies, because a body follows from its message's [`Id`].

use std::collections::BTreeMap;
use std::fmt::Write;
use std::mem;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use warren_storage::Random;
use warren_testkit::{History, Verdict};

use super::flows::{Flow, Promise};

/// Names a message within its flow. Order is promised only among messages of the same `sequence`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Id {
    pub(super) sequence: u64,
    pub(super) number: u64,
}

impl Id {
    /// Reads the start of a body.
    pub(super) fn of(body: &[u8]) -> Result<Self> {
        let mut words = body.split(|byte| *byte == b' ');
        let mut next = || str::from_utf8(words.next()?).ok()?.parse().ok();
        Ok(Self {
            sequence: next().context("a body has no sequence")?,
            number: next().context("a body has no number")?,
        })
    }

    /// Returns the body, one line of text. It repeats a random pattern, so backups compress well and the client stays cheap.
    pub(super) fn body(self, flow: &Flow) -> Vec<u8> {
        let Self { sequence, number } = self;
        let mut pattern = format!("{sequence} {number} {} ", flow.queues[0]);
        let mut random = Random(sequence << 32 | number);
        for _ in 0..8 {
            write!(pattern, "{:016x}", random.next_u64()).expect("a string grows");
        }
        let size = (flow.size)(number) as usize;
        let mut body = pattern.as_bytes().repeat(size.div_ceil(pattern.len()));
        body.truncate(size);
        body
    }
}

/// The messages of all queues, and the first failure of any client.
pub(super) struct Ledger {
    queues: BTreeMap<&'static str, Mutex<Account>>,
    /// Confirm latencies since the last sample.
    latencies: Mutex<Vec<Duration>>,
    failure: OnceLock<String>,
}

struct Account {
    promise: Promise,
    history: History,
    /// The number of different messages that have arrived.
    arrived: u64,
}

impl Ledger {
    pub(super) fn new(flows: &[Flow]) -> Self {
        let mut queues = BTreeMap::new();
        for flow in flows {
            for queue in &flow.queues {
                let mut history = History::default();
                if flow.promise == Promise::Ordered {
                    history.allow_late_redeliveries(queue);
                }
                let account = Account {
                    promise: flow.promise,
                    history,
                    arrived: 0,
                };
                queues.insert(*queue, Mutex::new(account));
            }
        }
        Self {
            queues,
            latencies: Mutex::default(),
            failure: OnceLock::new(),
        }
    }

    fn account(&self, queue: &str) -> MutexGuard<'_, Account> {
        lock(&self.queues[queue])
    }

    pub(super) fn sends(&self, flow: &Flow, id: Id) {
        for queue in &flow.queues {
            let history = &mut self.account(queue).history;
            history.sends(&[queue], id.sequence, id.number);
        }
    }

    pub(super) fn confirms(&self, flow: &Flow, id: Id) {
        for queue in &flow.queues {
            let history = &mut self.account(queue).history;
            history.confirms(&[queue], id.sequence, id.number);
        }
    }

    /// Records a delivery. A changed body, or a repetition that the promise rules out, fails the run.
    pub(super) fn delivers(&self, flow: &Flow, queue: &str, body: &[u8], redelivered: bool) {
        let id = Id::of(body).ok().filter(|id| id.body(flow) == body);
        let Some(id) = id else {
            let start = String::from_utf8_lossy(&body[..body.len().min(1_000)]);
            let size = body.len();
            return self.fail(format!(
                "{queue} delivered a corrupt body of {size} bytes: {start}"
            ));
        };
        let account = &mut *self.account(queue);
        if !account.history.has_delivered(queue, id.sequence, id.number) {
            account.arrived += 1;
        } else if account.promise == Promise::Once {
            self.fail(format!("{queue} delivered {id:?} twice"));
        }
        let history = &mut account.history;
        history.delivers(queue, id.sequence, id.number, redelivered);
    }

    /// Fails the run. The first failure usually explains the others.
    pub(super) fn fail(&self, failure: String) {
        println!("FAILED: {failure}");
        self.failure.get_or_init(|| failure);
    }

    pub(super) fn add_latency(&self, latency: Duration) {
        lock(&self.latencies).push(latency);
    }

    pub(super) fn take_latencies(&self) -> Vec<Duration> {
        mem::take(&mut lock(&self.latencies))
    }

    /// Returns the number of confirmed messages that `queue` has yet to deliver.
    pub(super) fn due(&self, queue: &str) -> u64 {
        self.account(queue).history.due_count()
    }

    /// Returns the number of confirmed messages in all queues since the start.
    pub(super) fn confirmed(&self) -> u64 {
        let accounts = self.queues.values();
        accounts.map(|it| lock(it).history.confirmed_count()).sum()
    }

    /// Waits until each queue has delivered a new message.
    pub(super) fn wait_for_progress(&self, patience: Duration) -> Result<()> {
        let arrived = |queue: &str| self.account(queue).arrived;
        let before: Vec<_> = self.queues.keys().map(|it| (*it, arrived(it))).collect();
        for (queue, before) in before {
            let waited = self.wait_for_zero(patience, || u64::from(arrived(queue) == before));
            waited.with_context(|| format!("{queue} delivers no new messages"))?;
        }
        Ok(())
    }

    /// Waits until `missing` returns 0. Fails if a client does, or if the number doesn't change within `patience`.
    pub(super) fn wait_for_zero(
        &self,
        patience: Duration,
        missing: impl Fn() -> u64,
    ) -> Result<()> {
        let mut last = (missing(), Instant::now());
        warren_testkit::wait_until(Duration::MAX, || {
            if let Some(failure) = self.failure.get() {
                bail!("{failure}");
            }
            let now = missing();
            if now != last.0 {
                last = (now, Instant::now());
            }
            ensure!(
                last.1.elapsed() < patience,
                "{now} missing after {patience:?}"
            );
            Ok(now == 0)
        })
    }

    /// Checks everything except for losses, which show only when the queues are drained.
    pub(super) fn check_deliveries(&self) -> Result<()> {
        for (queue, account) in &self.queues {
            let account = lock(account);
            let Verdict {
                unexpected,
                unflagged,
                disordered,
                ..
            } = account.history.verdict();
            let rules = [
                (Promise::AtLeastOnce, unexpected, "that were never sent"),
                (Promise::Flagged, unflagged, "again without a flag"),
                (Promise::Ordered, disordered, "out of order"),
            ];
            for (promise, violations, how) in rules {
                let is_kept = account.promise < promise || violations.is_empty();
                ensure!(is_kept, "{queue} delivered messages {how}: {violations:?}");
            }
        }
        match self.failure.get() {
            Some(failure) => bail!("{failure}"),
            None => Ok(()),
        }
    }

    /// Returns one line for each queue.
    pub(super) fn report(&self) -> String {
        let line = |(queue, account): (&&str, &Mutex<Account>)| {
            let history = &lock(account).history;
            let verdict = history.verdict();
            let due = history.due_count();
            let oldest = verdict
                .lost
                .first()
                .map(|(_, sequence, number)| (sequence, number));
            format!(
                "{queue}: {} confirmed, {} deliveries, {} redelivered, {due} undelivered (first: {oldest:?})\n",
                verdict.confirmed, verdict.deliveries, verdict.redeliveries
            )
        };
        self.queues.iter().map(line).collect()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
