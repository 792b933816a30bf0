//! The follower's side of log replication: receives the leader's records and appends them to the local log.

use std::fmt::Display;
use std::future::pending;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, anyhow};
use tokio::io::AsyncRead;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, error, info, warn};
use warren_engine::consensus::Consensus;
use warren_net::node_stream::NodeStream;
use warren_platform::logging;
use warren_replication::{
    FollowerLog, FromLeader, LogTerms, Member, NodeId, ReceivedPiece, RecordId, SharedMember,
};
use warren_storage::{FileDisk, Log, LogError, Retention};
use warren_telemetry::problems::ProblemKind;

use super::LocalNode;
use super::peers::NeedsFiles;
use super::problems::sleep_running;
use super::wire::{self, Purpose};

/// Budget for received chunks that are waiting to be written. A larger chunk takes the whole budget.
const WAITING_BYTES: usize = 8 << 20;

/// Estimated memory overhead per chunk, in bytes.
const PIECE_OVERHEAD: usize = 512;

/// How often to retry a write while the volume is full.
pub(super) const SPACE_RETRY: Duration = Duration::from_millis(100);

/// How often a node with a full volume polls the leader's status.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// Delay before reconnecting after replication fails.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The reconnect delay once replication has been failing for [`FAILURE_TIMEOUT`].
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// How long replication must keep failing before it is reported. Brief failures are normal after a leader change.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long received records may stay unwritten before the disk is reported as stalled.
const DISK_TIMEOUT: Duration = Duration::from_secs(10);

const DISK_STALLED: &str = "this node's disk is not responding, so the node is not replicating new messages. Check the volume, or replace it";

const VOLUME_FULL: &str = "this node's volume has no space for the leader's message log, so the node is not replicating new \
    messages. Enlarge the volume to the size of the leader's, or delete other files on it";

/// Maximum number of terms per request. After many elections, the full list would exceed the frame size limit.
const REQUESTED_TERMS: usize = 1_000;

/// Work for the thread that owns the log.
enum Work {
    /// Reply with the log's terms.
    Terms(oneshot::Sender<LogTerms>),
    /// Append a chunk from the given leader. The permit holds the chunk's share of [`WAITING_BYTES`].
    Copy(NodeId, Box<ReceivedPiece>, OwnedSemaphorePermit),
    /// Stop the thread and hand back the log.
    End(oneshot::Sender<Log<FileDisk>>),
}

/// Handle to the thread that owns the log while this node is a follower.
pub(super) struct Follower {
    work: mpsc::Sender<Work>,
}

impl Follower {
    /// Starts replicating from whichever node is the leader.
    pub(super) fn start(log: Log<FileDisk>, node: Arc<LocalNode>) -> anyhow::Result<Self> {
        let (link, received) = Link::new(Arc::clone(&node), log.retention());
        let copier = Copier {
            log: FollowerLog::new(log, node.consensus.clone()),
            refused: link.refused.clone(),
            node,
        };
        thread::Builder::new()
            .name("log-copy".to_owned())
            .spawn(move || {
                // Abort on panic: without this thread, the node would keep running but never store another record.
                if catch_unwind(AssertUnwindSafe(|| copier.run(received))).is_err() {
                    logging::abort();
                }
            })?;
        let work = link.work.clone();
        tokio::spawn(link.run());
        Ok(Self { work })
    }

    /// Stops replicating and returns the log.
    pub(super) async fn end(self) -> anyhow::Result<Log<FileDisk>> {
        let (sender, log) = oneshot::channel();
        let _ = self.work.send(Work::End(sender)).await;
        log.await.context("the message log thread has stopped")
    }
}

/// Receives records from the leader.
#[derive(Clone)]
struct Link {
    work: mpsc::Sender<Work>,
    /// Limits queued chunks by size rather than count. They share one fsync, so a count limit would keep a slow disk from
    /// catching up with a leader that sends many small chunks.
    room: Arc<Semaphore>,
    node: Arc<LocalNode>,
    retention: Retention<FileDisk>,
    /// Set to the reason when the log rejects records from the current connection.
    refused: watch::Sender<Option<String>>,
    /// Index of the last record received on the current connection.
    received: Arc<AtomicU64>,
}

impl Link {
    /// Returns the link and the receiving end of the log thread's work queue.
    fn new(node: Arc<LocalNode>, retention: Retention<FileDisk>) -> (Self, mpsc::Receiver<Work>) {
        let (work, receiver) = mpsc::channel(WAITING_BYTES / PIECE_OVERHEAD);
        let link = Self {
            work,
            room: Arc::new(Semaphore::new(WAITING_BYTES)),
            node,
            retention,
            refused: watch::Sender::default(),
            received: Arc::default(),
        };
        (link, receiver)
    }

    /// Replicates from each successive leader until this node is elected.
    async fn run(self) {
        let mut view = self.node.consensus.view();
        let mut failing_since = None;
        while !self.work.is_closed() {
            let current = *view.borrow_and_update();
            if let Some(leader) = current.followed() {
                let begin = Instant::now();
                tokio::select! {
                    Err(error) = self.copy(leader, failing_since.is_some()) => {
                        if error.is::<NeedsFiles>() && self.copy_deleted_records(leader).await {
                            return;
                        }
                        debug!(node = leader.0, error = format!("{error:#}"), "failed to replicate the leader's records");
                        sleep(self.report_failure(&error, begin, &mut failing_since)).await;
                    }
                    () = self.copy_without_space(leader) => return,
                    () = self.node.leader_changed(current) => failing_since = None,
                    () = self.node.stopped() => {}
                    never = self.end_failure() => never,
                    never = self.watch_disk() => never,
                }
            } else if view.changed().await.is_err() {
                return;
            }
        }
    }

    /// Raises a health issue if replication has been failing for a while, and returns the delay before the next attempt. `begin`
    /// is when the last attempt started, and `failing_since` is when the current run of quick failures started.
    fn report_failure(
        &self,
        error: &anyhow::Error,
        begin: Instant,
        failing_since: &mut Option<Instant>,
    ) -> Duration {
        if begin.elapsed() >= FAILURE_TIMEOUT {
            // The last attempt worked for a while, so this starts a new run of failures.
            *failing_since = None;
        }
        let since = failing_since.get_or_insert_with(Instant::now);
        if since.elapsed() < FAILURE_TIMEOUT {
            return RETRY_INTERVAL;
        }
        let message = format!(
            "this node cannot replicate new messages from the leader: {error:#}. If this persists, start all stopped nodes, \
             and then restart the leader"
        );
        self.node
            .dialer
            .problems
            .set(ProblemKind::CopyFailed, message);
        RETRY_INTERVAL_MAX
    }

    /// Clears the health issue once an attempt has lasted long enough. Never returns.
    async fn end_failure(&self) -> ! {
        sleep(FAILURE_TIMEOUT).await;
        self.node.dialer.problems.clear(ProblemKind::CopyFailed);
        pending().await
    }

    /// Raises a health issue while received records are not being written to disk. Never returns.
    async fn watch_disk(&self) -> ! {
        let progress = self.node.consensus.progress();
        loop {
            let before = progress.borrow().written;
            let received = self.received.load(Ordering::Relaxed);
            sleep_running(DISK_TIMEOUT).await;
            let is_stalled = received > before.index && progress.borrow().written == before;
            let problems = &self.node.dialer.problems;
            if is_stalled && !progress.borrow().is_full {
                problems.set(ProblemKind::DiskStalled, DISK_STALLED);
            } else {
                problems.clear(ProblemKind::DiskStalled);
            }
        }
    }

    /// Falls back to a full log copy because the leader has deleted the records that this node needs next. Returns false if that
    /// isn't possible yet.
    async fn copy_deleted_records(&self, leader: NodeId) -> bool {
        let status = self.node.leader_status(leader).await;
        let Some(history) = status.and_then(|status| status.history) else {
            return false;
        };
        self.decide_to_copy(NeedsFiles, |member| member.begin_copy(&history))
    }

    /// Runs `decide` and logs `reason` if it returns true. Logs inside the step, because the process may restart as soon as the
    /// step ends.
    fn decide_to_copy(
        &self,
        reason: impl Display,
        decide: impl FnOnce(&mut Member) -> bool,
    ) -> bool {
        self.node.consensus.step(|member| {
            let has_decided = decide(member);
            if has_decided {
                warn!("{reason}");
            }
            has_decided
        })
    }

    /// Waits until a full volume forces this node to replace its log with the leader's. See [`Member::copy_without_space`].
    async fn copy_without_space(&self, leader: NodeId) {
        let mut progress = self.node.consensus.progress();
        while progress.wait_for(|progress| progress.is_full).await.is_ok() {
            if let Some(status) = self.node.leader_status(leader).await
                && let Some(history) = status.history
            {
                let own_bytes = self.retention.segment_bytes();
                let reason = "the volume is full; replacing the local message log with a copy of the leader's, which is no larger";
                let decide =
                    |it: &mut Member| it.copy_without_space(&history, status.log_bytes, own_bytes);
                if self.decide_to_copy(reason, decide) {
                    return;
                }
            }
            sleep(STATUS_INTERVAL).await;
        }
        pending().await
    }

    async fn copy(&self, leader: NodeId, is_retry: bool) -> anyhow::Result<()> {
        let (sender, terms) = oneshot::channel();
        self.work.send(Work::Terms(sender)).await?;
        let terms = terms.await?;
        // The work queue is ordered, so any rejection from the previous connection has already been reported.
        self.refused.send_replace(None);
        self.received.store(0, Ordering::Relaxed);
        let mut stream = self.request_records(leader, &terms).await?;
        if !is_retry {
            info!(node = leader.0, "replicating the leader's records");
        }
        self.receive(&mut stream, leader).await
    }

    /// Requests the records after the last one that both logs share. `terms` describes the local log.
    async fn request_records(
        &self,
        leader: NodeId,
        terms: &LogTerms,
    ) -> anyhow::Result<NodeStream> {
        let mut skipped = 0;
        while let Some(part) = terms.part(skipped, REQUESTED_TERMS) {
            let purpose = if self.node.dialer.settings.borrow().compression {
                Purpose::CompressedRecords(part)
            } else {
                Purpose::Records(part)
            };
            match self.node.open(leader, purpose).await {
                // The logs may match at an older term.
                Err(error) if error.is::<NeedsFiles>() => skipped += REQUESTED_TERMS,
                opened => return opened,
            }
        }
        Err(NeedsFiles.into())
    }

    /// Receives records and checkpoint announcements until the connection closes.
    async fn receive(
        &self,
        stream: &mut (impl AsyncRead + Unpin),
        leader: NodeId,
    ) -> anyhow::Result<()> {
        let mut installation: Option<AbortOnDropHandle<()>> = None;
        let mut refused = self.refused.subscribe();
        loop {
            // `receive_from_leader` is not cancel-safe, so every other branch must end the connection.
            let received = tokio::select! {
                received = wire::receive_from_leader(stream) => received?,
                error = refusal(&mut refused) => return Err(error),
            };
            match received {
                FromLeader::Piece(piece) => {
                    self.received
                        .store(piece.piece.last.index, Ordering::Relaxed);
                    let bytes = WAITING_BYTES.min(piece.piece.records.len() + PIECE_OVERHEAD);
                    let room = Arc::clone(&self.room)
                        .acquire_many_owned(bytes as u32)
                        .await?;
                    self.work.send(Work::Copy(leader, piece, room)).await?;
                }
                FromLeader::Checkpoint(last) => {
                    // Skip a checkpoint announced during an installation. The next one supersedes it.
                    if installation.as_ref().is_none_or(|task| task.is_finished()) {
                        let install = self.clone().install(leader, last);
                        installation = Some(AbortOnDropHandle::new(tokio::spawn(install)));
                    }
                }
            }
        }
    }

    async fn install(self, leader: NodeId, last: RecordId) {
        let installed = self.node.install_checkpoint(leader, self.retention, last);
        match installed.await {
            Ok(()) => debug!("installed a checkpoint from the leader"),
            Err(error) => warn!(
                error = format!("{error:#}"),
                "cannot install the leader's checkpoint; the message log will grow until the next checkpoint"
            ),
        }
    }
}

/// Waits until the log rejects records, and returns the reason.
async fn refusal(refused: &mut watch::Receiver<Option<String>>) -> anyhow::Error {
    match refused.wait_for(Option::is_some).await {
        Ok(reason) => anyhow!(reason.clone().unwrap_or_default()),
        Err(error) => error.into(),
    }
}

/// The thread that owns the log.
struct Copier {
    log: FollowerLog<FileDisk, Consensus>,
    refused: watch::Sender<Option<String>>,
    node: Arc<LocalNode>,
}

impl Copier {
    fn run(mut self, mut received: mpsc::Receiver<Work>) {
        // Group commit: everything that was queued at the last sync shares the next one.
        let mut arrived: usize = 0;
        while let Some(work) = received.blocking_recv() {
            match work {
                Work::Terms(reply) => drop(reply.send(self.log.log().terms().clone())),
                Work::Copy(leader, piece, _room) => self.copy(leader, *piece),
                Work::End(reply) => {
                    self.sync();
                    return drop(reply.send(self.log.into_log()));
                }
            }
            arrived = arrived.saturating_sub(1);
            if arrived == 0 {
                self.sync();
                arrived = received.len();
            }
            if arrived == 0 {
                let filled = self.log.log_mut().fill();
                filled.unwrap_or_else(|error| end_process(&error));
            }
        }
    }

    fn sync(&mut self) {
        self.log.sync().unwrap_or_else(|error| end_process(&error));
    }

    fn copy(&mut self, leader: NodeId, received: ReceivedPiece) {
        let copied = self.log.copy(leader, received);
        copied.unwrap_or_else(|error| end_process(&error));
        if self.log.waits_for_space() {
            self.wait_for_space();
        }
        if let Some(name) = self.log.take_quarantined() {
            warn!(name, "quarantined records that the leader does not have");
        }
        if let Some(reason) = self.log.take_refusal() {
            debug!(reason, "rejected a chunk of the leader's message log");
            self.refused.send_replace(Some(reason));
        }
    }

    fn wait_for_space(&mut self) {
        warn!("the volume is full: this node is waiting for disk space");
        // Sync first: the leader may need these records acknowledged before it can write the checkpoint that frees space.
        self.sync();
        let problems = &self.node.dialer.problems;
        while self.log.waits_for_space() {
            if self.node.consensus.read(Member::stays_full) {
                problems.set(ProblemKind::VolumeFull, VOLUME_FULL);
            }
            thread::sleep(SPACE_RETRY);
            let retried = self.log.retry();
            retried.unwrap_or_else(|error| end_process(&error));
        }
        problems.clear(ProblemKind::VolumeFull);
    }
}

/// Aborts after a disk error, which leaves the log's contents unknown.
fn end_process(error: &LogError) -> ! {
    error!(%error, "cannot write the message log; ending the process");
    logging::abort()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use tokio::io::{AsyncWriteExt, duplex};
    use warren_storage::{LogPoint, Piece};

    use super::*;

    /// Returns a link for a node with an empty log in `directory`, and its work queue.
    fn link(directory: &Path) -> (Link, mpsc::Receiver<Work>) {
        let (node, log) = LocalNode::alone(directory);
        Link::new(node, log.retention())
    }

    #[tokio::test(start_paused = true)]
    async fn follower_reports_a_disk_that_stores_no_records() {
        let directory = tempfile::tempdir().expect("created");
        let (link, _work) = link(directory.path());
        let is_reported = async || {
            let watched = tokio::time::timeout(DISK_TIMEOUT * 3 / 2, link.watch_disk());
            let _ = watched.await;
            let stalled = link
                .node
                .dialer
                .problems
                .message(&[ProblemKind::DiskStalled]);
            stalled.is_some()
        };
        assert!(!is_reported().await, "the leader sends nothing");
        link.received.store(7, Ordering::Relaxed);
        assert!(is_reported().await);
        link.node
            .consensus
            .step(|member| member.written(RecordId { term: 1, index: 7 }));
        assert!(!is_reported().await);
    }

    /// Returns a chunk with `length` bytes of records, and its wire encoding.
    async fn encoded_piece(length: usize) -> (Piece, Vec<u8>) {
        let piece = Piece {
            start: LogPoint::default(),
            previous: RecordId::default(),
            last: RecordId { term: 1, index: 1 },
            header: None,
            records: vec![1; length].into(),
            rest: None,
            members: None,
        };
        let mut bytes = Vec::new();
        let sent = FromLeader::Piece(Box::new(ReceivedPiece {
            term: 1,
            link: 1,
            piece: piece.clone(),
        }));
        let sent = wire::send_from_leader(&mut bytes, &sent, false).await;
        sent.expect("encoded");
        (piece, bytes)
    }

    #[tokio::test(start_paused = true)]
    async fn bytes_limit_the_pieces_that_wait_for_one_sync() {
        for (length, sent, waiting) in [(100, 1_000, 1_000), (3 << 20, 4, 2), (9 << 20, 2, 1)] {
            let directory = tempfile::tempdir().expect("created");
            let (link, work) = link(directory.path());
            let bytes = encoded_piece(length).await.1.repeat(sent);
            let _ =
                tokio::time::timeout(DISK_TIMEOUT, link.receive(&mut &bytes[..], NodeId(2))).await;
            assert_eq!(work.len(), waiting, "pieces of {length} bytes");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn installation_of_a_checkpoint_does_not_interrupt_a_piece() {
        let directory = tempfile::tempdir().expect("created");
        let (link, mut work) = link(directory.path());
        let (piece, bytes) = encoded_piece(1_000).await;
        let (begin, rest) = bytes.split_at(bytes.len() / 2);

        let (mut leader, mut follower) = duplex(10_000);
        let transfer = async {
            let checkpoint = FromLeader::Checkpoint(RecordId::default());
            wire::send_from_leader(&mut leader, &checkpoint, false).await?;
            leader.write_all(begin).await?;
            // The paused clock only advances once all tasks are idle, so the installation is over after this sleep.
            sleep(Duration::from_secs(1)).await;
            leader.write_all(rest).await?;
            anyhow::Ok(work.recv().await)
        };
        // The leader is not connected, so the installation fails.
        let copied = tokio::select! {
            ended = link.receive(&mut follower, NodeId(2)) => panic!("the link ended: {ended:?}"),
            copied = transfer => copied.expect("sent"),
        };
        let Some(Work::Copy(NodeId(2), copied, _)) = copied else {
            panic!("no piece arrived");
        };
        assert_eq!(copied.piece, piece);
    }
}
