//! Shares this node's consensus state between the log, the shards and the peer connections.

pub mod proof;

use std::num::NonZeroU64;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::{Notify, watch};
use warren_config::ClusterConfig;
use warren_contract::node;
use warren_platform::random::random;
use warren_platform::wall_clock::wall_clock_ms;
use warren_replication::{
    Corruption, Event, LogTerms, Member, MemberFile, Output, Progress, Proof, SharedMember, Start,
    Timeouts, View,
};
use warren_resources::clock::boot_time::now;
use warren_resources::clock::lease::Lease;
use warren_storage::{Kind, LogEnd};

use crate::mailbox::signal::ShardSignal;

/// Shared handle to this node's [`Member`] state machine.
#[derive(Clone)]
pub struct Consensus(Arc<Shared>);

/// Weak handle for reading the proof from a [`Consensus`].
struct ProofSource(Weak<Shared>);

impl ProofSource {
    /// See [`Node::proof`](warren_replication::Node::proof).
    fn proof(&self) -> Option<Proof> {
        self.0.upgrade()?.member.lock().node().proof()
    }
}

struct Shared {
    member: Mutex<Member>,
    /// Channels to the shards, indexed by shard number. Unset until this node serves clients.
    shards: OnceLock<Vec<UnboundedSender<ShardSignal>>>,
    lease: Lease,
    /// Notified when the member may have [outputs](Member::next_output).
    changed: Notify,
    view: watch::Sender<View>,
    progress: watch::Sender<Progress>,
}

impl Consensus {
    /// Starts consensus from the member file's contents and the log's terms. `settings` is the `[cluster]` section, and `corruption`
    /// is set if the log failed to open.
    pub fn new(
        content: MemberFile,
        log: LogTerms,
        settings: Option<&ClusterConfig>,
        corruption: Option<Corruption>,
    ) -> Self {
        let start = Start {
            now: now(),
            election_delay: election_delay(),
            listed: settings.map(|it| it.nodes.clone()).unwrap_or_default(),
            location: settings.and_then(location),
            process: proof::process(),
            time_of_day: Duration::from_millis(wall_clock_ms()),
            random: random() as u64,
            corruption,
            proof: proof::inherited(),
        };
        let member = Member::start(content, log, start, Timeouts::default());
        Self(Arc::new(Shared {
            member: Mutex::new(member),
            shards: OnceLock::new(),
            lease: Lease::default(),
            changed: Notify::new(),
            view: watch::Sender::default(),
            progress: watch::Sender::default(),
        }))
    }

    /// Starts delivering committed records to `shards`, which is indexed by shard number. The shards must have replayed the log
    /// up to `end`.
    pub(crate) fn serve(&self, shards: Vec<UnboundedSender<ShardSignal>>, end: LogEnd) {
        // Only set once per process.
        let _ = self.0.shards.set(shards);
        self.step(|member| member.serve(end));
    }

    fn proof_source(&self) -> ProofSource {
        ProofSource(Arc::downgrade(&self.0))
    }

    /// Returns the lease, which permits this node to serve clients.
    pub fn lease(&self) -> Lease {
        self.0.lease.clone()
    }

    /// Subscribes to leadership changes.
    pub fn view(&self) -> watch::Receiver<View> {
        self.0.view.subscribe()
    }

    /// Subscribes to new records and checkpoints.
    pub fn progress(&self) -> watch::Receiver<Progress> {
        self.0.progress.subscribe()
    }

    /// Returns the next action for the driver to perform. See [`Member::next_output`].
    pub fn next_output(&self) -> Option<Output> {
        self.step_quietly(Member::next_output)
    }

    /// Returns the next event to log.
    pub fn next_event(&self) -> Option<Event> {
        self.0.member.lock().next_event()
    }

    /// Waits until there may be new outputs, or until the next timer fires.
    pub async fn wait(&self) {
        let changed = self.0.changed.notified();
        let Some(next) = self.read(Member::next_tick) else {
            return changed.await;
        };
        // Check the deadline first: `timeout` favours the notification, so a busy node would never send heartbeats.
        let is_due = match next.checked_sub(now()) {
            Some(time) => tokio::time::timeout(time, changed).await.is_err(),
            None => true,
        };
        if is_due {
            self.step(|member| member.tick(election_delay()));
        }
    }

    /// Applies `change`, delivers newly committed records to their shards and updates the watch channels, without waking the
    /// driver.
    fn step_quietly<T>(&self, change: impl FnOnce(&mut Member) -> T) -> T {
        let mut member = self.0.member.lock();
        member.set_time(now());
        let result = change(&mut member);
        let shards = self.0.shards.get();
        while let Some(record) = member.next_committed() {
            let shards = shards.map_or(&[][..], |shards| &shards[..]);
            let own = usize::from(record.tag.shard);
            // Sending under the lock ensures that every shard sees a compaction record before any later checkpoint request.
            let receivers = match record.tag.kind {
                Kind::Entry => shards.get(own..=own),
                Kind::Compaction => shards.get(1..),
                _ => None,
            };
            for shard in receivers.unwrap_or_default() {
                // A shard that has stopped needs no signal.
                let _ = shard.send(ShardSignal::Committed(record));
            }
        }
        let view = member.view();
        if view.leads {
            self.0.lease.set_end(member.lease_end());
        } else {
            self.0.lease.revoke();
        }
        let progress = member.progress();
        drop(member);
        replace(&self.0.view, view);
        replace(&self.0.progress, progress);
        result
    }
}

impl SharedMember for Consensus {
    /// Applies `change` and wakes the driver to handle the outputs.
    fn step<T>(&self, change: impl FnOnce(&mut Member) -> T) -> T {
        let result = self.step_quietly(change);
        self.0.changed.notify_one();
        result
    }

    fn read<T>(&self, read: impl FnOnce(&Member) -> T) -> T {
        let mut member = self.0.member.lock();
        member.set_time(now());
        read(&member)
    }
}

/// Updates a watch channel, notifying receivers only if the value changed.
fn replace<T: PartialEq>(sender: &watch::Sender<T>, value: T) {
    sender.send_if_modified(|last| {
        let is_new = *last != value;
        *last = value;
        is_new
    });
}

/// Returns a random time between 1 and 2 seconds.
fn election_delay() -> Duration {
    Duration::from_micros(1_000_000 + (random() % 1_000_000) as u64)
}

/// Returns the value for [`Start::location`]. Pods differ in their host names, and nodes on one host in their ports.
fn location(settings: &ClusterConfig) -> Option<NonZeroU64> {
    let text = format!("{} {}", node::name(), settings.listen);
    NonZeroU64::new(crc32c::crc32c(text.as_bytes()).into())
}
