//! Shares the state of this node in its cluster between the log, the shards and the connections to other nodes.

pub mod proof;

use std::num::NonZeroU64;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::{Notify, watch};
use warren_config::ClusterConfig;
use warren_contract::node;
use warren_platform::random::random;
use warren_platform::sync::Mutex;
use warren_platform::wall_clock::wall_clock_ms;
use warren_replication::{
    Damage, Event, LogTerms, Member, MemberFile, Output, Progress, Proof, SharedMember, Start,
    Timeouts, View,
};
use warren_storage::{Kind, LogEnd};

use crate::clock::boot_time::now;
use crate::clock::lease::Lease;
use crate::mailbox::signal::ShardSignal;

/// The [`Member`] of this node. Clones share it.
#[derive(Clone)]
pub struct Consensus(Arc<Shared>);

/// Access to the proof of a [`Consensus`], which does not keep it alive.
struct ProofSource(Weak<Shared>);

impl ProofSource {
    /// See [`Node::proof`](warren_replication::Node::proof).
    fn proof(&self) -> Option<Proof> {
        self.0.upgrade()?.member.lock().node().proof()
    }
}

struct Shared {
    member: Mutex<Member>,
    /// The channels to the shards, by shard number. Absent until this node serves clients.
    shards: OnceLock<Vec<UnboundedSender<ShardSignal>>>,
    lease: Lease,
    /// Notified when the member may have [outputs](Member::next_output).
    changed: Notify,
    view: watch::Sender<View>,
    progress: watch::Sender<Progress>,
}

impl Consensus {
    /// Starts the consensus with the content of the member file and the terms of the log. `settings`: the section
    /// `[cluster]`. `damage`: present if the log does not open.
    pub(crate) fn new(
        content: MemberFile,
        log: LogTerms,
        settings: Option<&ClusterConfig>,
        damage: Option<Damage>,
    ) -> Self {
        let start = Start {
            now: now(),
            election_delay: election_delay(),
            listed: settings.map(|it| it.nodes.clone()).unwrap_or_default(),
            location: settings.and_then(location),
            process: proof::process(),
            time_of_day: Duration::from_millis(wall_clock_ms()),
            random: random() as u64,
            damage,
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

    /// Sends committed records to the shards from now on. `shards`: the channels by shard number.
    /// `end`: the end of the log, whose records the shards have replayed.
    pub(crate) fn serve(&self, shards: Vec<UnboundedSender<ShardSignal>>, end: LogEnd) {
        // A process serves clients once.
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

    /// Returns a receiver for changes of the leader.
    pub(crate) fn view(&self) -> watch::Receiver<View> {
        self.0.view.subscribe()
    }

    /// Returns a receiver for new records and checkpoints.
    pub(crate) fn progress(&self) -> watch::Receiver<Progress> {
        self.0.progress.subscribe()
    }

    /// Returns the next task for this node. See [`Member::next_output`].
    pub(crate) fn next_output(&self) -> Option<Output> {
        self.step_quietly(Member::next_output)
    }

    /// Returns the next event for the log.
    pub(crate) fn next_event(&self) -> Option<Event> {
        self.0.member.lock().next_event()
    }

    /// Waits until there may be outputs, or until the next timer of the node.
    pub(crate) async fn wait(&self) {
        let changed = self.0.changed.notified();
        let Some(next) = self.read(Member::next_tick) else {
            return changed.await;
        };
        // A timeout prefers the notification, so a busy node would never send its heartbeats.
        let is_due = match next.checked_sub(now()) {
            Some(time) => tokio::time::timeout(time, changed).await.is_err(),
            None => true,
        };
        if is_due {
            self.step(|member| member.tick(election_delay()));
        }
    }

    /// Changes the member, sends committed records to their shards, and notifies all receivers.
    fn step_quietly<T>(&self, change: impl FnOnce(&mut Member) -> T) -> T {
        let mut member = self.0.member.lock();
        member.set_time(now());
        let result = change(&mut member);
        let shards = self.0.shards.get();
        while let Some(record) = member.next_committed() {
            let shards = shards.map_or(&[][..], |shards| &shards[..]);
            let own = usize::from(record.tag.shard);
            // All shards get a compaction record under this lock, so before the request of a later checkpoint.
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
    /// Also wakes the task that performs the outputs.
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

/// Notifies the receivers only of a new value.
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
