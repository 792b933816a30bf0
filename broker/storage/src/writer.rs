//! The log thread, which implements group commit with a bounded queue.
//!
//! Records that arrive during an `fdatasync` wait in the queue, and are then written together and
//! made durable by a single sync. The thread never waits for a batch to fill: a lone record is
//! synced immediately, and batches grow with the load. When single records arrive in quick
//! succession, the thread spins briefly before sleeping.
//!
//! A full volume is not fatal. The thread reports it through [`Completion::out_of_space`] and waits
//! for space.
//!
//! A second thread prepares the next segment's file, so that the log thread only has to rename it.

use std::hint;
use std::io;
use std::mem;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use warren_consensus::RecordId;

use crate::directory::{Directory, Preparation};
use crate::disk::Disk;
use crate::error::LogError;
use crate::log::{Log, Record};
use crate::segment::{Kind, LogEnd, Position, Tag};

/// Default limit of the records in the queue and in the current batch, in bytes on disk.
pub const QUEUE_BYTES_MAX: usize = 64 << 20;

/// Idle time after which the log thread appends a mark ([`Log::mark`]).
const IDLE: Duration = Duration::from_secs(1);

/// How long the log thread spins after a single record. When a client waits for each confirm before
/// publishing again, sleeping and waking would add a large fraction of a sync to the latency. An
/// idle log does not spin.
const SPIN_TIME: Duration = Duration::from_micros(200);

/// Maximum length of a batch that is treated as a single record, in bytes on disk. Larger batches
/// occur under load, when spinning would only take time from other threads.
const SINGLE_RECORD_BYTES_MAX: u64 = 4096;

/// If one iteration of the spin loop takes longer than this, we assume that another thread needed
/// the core.
const PREEMPTED: Duration = Duration::from_micros(20);

/// Interval at which the log tries to create the next segment when the volume is full.
pub const SPACE_RETRY: Duration = Duration::from_millis(100);

/// Callbacks for appended records, in the order of appending. The log thread calls them, so they
/// must return quickly. They must not call [`LogHandle::append`], which may wait for the log
/// thread.
pub trait Completion: Send + 'static {
    /// All records up to `last` have been written, but may not be durable yet. They can now be
    /// replicated.
    fn written(&mut self, _last: RecordId) {}

    /// The log has appended `record`, a membership change. Called before the record can be
    /// replicated.
    fn members_changed(&mut self, _record: RecordId) {}

    /// All records of the batch are durable.
    fn synced(&mut self, batch: Batch<'_>);

    /// A write or sync failed, or the log was closed while it was [out of
    /// space](Self::out_of_space). This is the last callback. Records that were not reported as
    /// synced may be lost, and the log accepts no more records. The process should exit.
    fn failed(&mut self, error: LogError);

    /// The queue has drained to half of its limit or less after rejecting a record.
    fn writable(&mut self) {}

    /// The log has run out of space for the next segment (`true`), or has space again (`false`). In
    /// between, it keeps pending records, accepts more until the queue is full, and retries
    /// [every 100 ms](SPACE_RETRY). A checkpoint can free space by deleting segments.
    fn out_of_space(&mut self, _out: bool) {}
}

/// Records made durable by one sync.
#[derive(Debug)]
pub struct Batch<'a> {
    /// The records of all shards, in the order of appending.
    pub records: &'a [AppendedRecord],
    /// Length of the records on disk, in bytes, with headers and padding.
    pub bytes: u64,
    /// Duration of the sync, without the writes before it.
    pub sync_duration: Duration,
    /// Time that the log thread spent encoding, writing and syncing the batch, excluding waits for
    /// disk space.
    pub busy_duration: Duration,
    /// End of the durable part of the log.
    pub end: LogEnd,
}

/// A durable record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppendedRecord {
    /// Kind and shard of the record.
    pub tag: Tag,
    /// Term and index of the record.
    pub id: RecordId,
    /// Position of its payload.
    pub position: Position,
}

/// Errors from appending a record.
#[derive(Debug, thiserror::Error)]
pub enum AppendError {
    /// The queue is full. Contains the rejected record. The log calls [`Completion::writable`] when
    /// there is space.
    #[error("the message log's write queue is full: the disk cannot keep up with publishers")]
    Full(Record),
    /// The log failed or was closed.
    #[error("cannot append to the message log: it has been closed or has failed")]
    Stopped,
}

/// Totals since the log thread started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Statistics {
    /// Number of records that were written and synced.
    pub records: u64,
    /// Length of these records on disk, in bytes, with headers and padding.
    pub bytes: u64,
    /// Number of syncs.
    pub syncs: u64,
    /// Total duration of these syncs.
    pub sync_duration: Duration,
}

/// Owns the log thread. Dropping it tells the thread to stop; use [`close`](Self::close) to also
/// wait for it.
pub struct LogWriter {
    handle: LogHandle,
    thread: Option<JoinHandle<()>>,
}

impl LogWriter {
    /// Starts the log thread.
    pub fn spawn<D: Disk>(log: Log<D>, completion: impl Completion) -> io::Result<Self> {
        Self::spawn_bounded(log, completion, QUEUE_BYTES_MAX)
    }

    /// Like [`spawn`](Self::spawn), with `bytes_max` as the limit of the queue. If the queue is at
    /// most half full, it accepts a record of any length.
    pub fn spawn_bounded<D: Disk>(
        log: Log<D>,
        completion: impl Completion,
        bytes_max: usize,
    ) -> io::Result<Self> {
        let shared = Arc::new(Shared {
            bytes_max,
            queue: Mutex::default(),
            work: Condvar::new(),
            room: Condvar::new(),
            has_work: AtomicBool::new(false),
            counters: Counters::default(),
        });
        let preparer = SegmentPreparer::spawn(Arc::clone(log.directory()))?;
        let worker = Worker {
            log,
            completion,
            preparer,
            shared: Arc::clone(&shared),
            batch: Vec::new(),
            records: 0,
            bytes: 0,
            done: Vec::new(),
            busy_since: Instant::now(),
            is_busy: false,
            has_other_cores: thread::available_parallelism()
                .is_ok_and(|processors| processors.get() > 1),
            prepared_after: None,
        };
        let thread = thread::Builder::new()
            .name("log".to_owned())
            .spawn(move || worker.run())?;
        Ok(Self {
            handle: LogHandle { shared },
            thread: Some(thread),
        })
    }

    /// Returns a handle for appending records. It can be cloned.
    pub fn handle(&self) -> LogHandle {
        self.handle.clone()
    }

    /// Stops accepting records, and waits until the thread has synced and reported all accepted
    /// ones and exited.
    pub fn close(mut self) {
        self.handle.shared.close();
        if let Some(thread) = self.thread.take() {
            // If a callback panicked, its thread has printed the panic, and the log is closed.
            let _ = thread.join();
        }
    }
}

impl Drop for LogWriter {
    fn drop(&mut self) {
        self.handle.shared.close();
    }
}

/// Appends records, from any thread.
#[derive(Clone)]
pub struct LogHandle {
    shared: Arc<Shared>,
}

impl LogHandle {
    /// Queues a record. Returns [`AppendError::Full`] with the record if the queue is full. Never
    /// waits for the disk.
    pub fn try_append(&self, record: Record) -> Result<(), AppendError> {
        let mut queue = self.shared.lock();
        if queue.stopped {
            return Err(AppendError::Stopped);
        }
        if !self.shared.fits(&queue, record.disk_len() as usize) {
            queue.has_rejected = true;
            return Err(AppendError::Full(record));
        }
        self.shared.push(queue, record);
        Ok(())
    }

    /// Reserves the next slot in the log for a record of about `len` bytes, so that its content can
    /// depend on the records before it. Returns `None` if the queue is full, in which case
    /// [`Completion::writable`] is called later. Never waits for the disk.
    ///
    /// # Errors
    /// [`AppendError::Stopped`] if the log has failed or been closed.
    pub fn try_reserve(&self, len: usize) -> Result<Option<AppendGuard<'_>>, AppendError> {
        let mut queue = self.shared.lock();
        if queue.stopped {
            return Err(AppendError::Stopped);
        }
        if !self.shared.fits(&queue, len) {
            queue.has_rejected = true;
            return Ok(None);
        }
        let shared = &self.shared;
        Ok(Some(AppendGuard { shared, queue }))
    }

    /// Queues a record, and waits for space if the queue is full. Do not call this from async
    /// tasks.
    pub fn append(&self, record: Record) -> Result<(), AppendError> {
        let mut queue = self.shared.lock();
        while !queue.stopped && !self.shared.fits(&queue, record.disk_len() as usize) {
            queue.waiting_for_room += 1;
            queue = self
                .shared
                .room
                .wait(queue)
                .unwrap_or_else(PoisonError::into_inner);
            queue.waiting_for_room -= 1;
        }
        if queue.stopped {
            return Err(AppendError::Stopped);
        }
        self.shared.push(queue, record);
        Ok(())
    }

    /// Returns how long the oldest unsynced record has been waiting. Use this to detect a stalled
    /// disk.
    pub fn unsynced_for(&self) -> Option<Duration> {
        let queue = self.shared.lock();
        queue
            .committing_since
            .or(queue.waiting_since)
            .map(|since| since.elapsed())
    }

    /// Returns whether the log is waiting for disk space.
    pub fn waits_for_space(&self) -> bool {
        self.shared.lock().waits_for_space
    }

    /// Returns the length of the records in the queue and in the current batch, in bytes on disk.
    pub fn queued_bytes(&self) -> usize {
        self.shared.lock().bytes
    }

    /// Returns the totals for the metrics.
    pub fn statistics(&self) -> Statistics {
        self.shared.counters.load()
    }
}

/// A reservation of the next slot in the log. Other threads can't append until it is used or
/// dropped.
pub struct AppendGuard<'a> {
    shared: &'a Shared,
    queue: MutexGuard<'a, Queue>,
}

impl AppendGuard<'_> {
    /// Queues a record.
    pub fn append(self, record: Record) {
        self.shared.push(self.queue, record);
    }
}

struct Shared {
    bytes_max: usize,
    queue: Mutex<Queue>,
    /// Notified when there are records to write, or the queue was closed.
    work: Condvar,
    /// Notified when the queue has space, or the log stopped.
    room: Condvar,
    /// Set if records were queued or the queue was closed. The log thread reads it without the
    /// lock.
    has_work: AtomicBool,
    counters: Counters,
}

#[derive(Default)]
struct Queue {
    records: Vec<Record>,
    /// Length of the queued records and of the current batch, in bytes on disk.
    bytes: usize,
    waiting_since: Option<Instant>,
    committing_since: Option<Instant>,
    waits_for_space: bool,
    /// True if a record was rejected, so that [`Completion::writable`] must be called later.
    has_rejected: bool,
    /// True if the log was closed or failed, and accepts no more records.
    stopped: bool,
    /// Whether the log thread is waiting on `work` and hasn't been notified yet. Avoids redundant
    /// notifications, each of which is a system call.
    asleep: bool,
    /// Number of threads waiting on `room`.
    waiting_for_room: usize,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn fits(&self, queue: &Queue, len: usize) -> bool {
        // Rejected callers retry when the queue is half full. It must then accept a record of any
        // length, or a record above the limit could never be appended.
        queue.bytes <= self.bytes_max / 2 || queue.bytes + len <= self.bytes_max
    }

    fn push(&self, mut queue: MutexGuard<'_, Queue>, record: Record) {
        if queue.records.is_empty() {
            queue.waiting_since = Some(Instant::now());
            self.has_work.store(true, Release);
        }
        queue.bytes += record.disk_len() as usize;
        queue.records.push(record);
        let asleep = mem::take(&mut queue.asleep);
        // Unlock before notifying, because the woken thread needs the lock immediately.
        drop(queue);
        if asleep {
            self.work.notify_one();
        }
    }

    fn close(&self) {
        self.lock().stopped = true;
        self.has_work.store(true, Release);
        self.work.notify_one();
        self.room.notify_all();
    }
}

#[derive(Default)]
struct Counters {
    records: AtomicU64,
    bytes: AtomicU64,
    syncs: AtomicU64,
    sync_nanos: AtomicU64,
}

impl Counters {
    fn load(&self) -> Statistics {
        Statistics {
            records: self.records.load(Relaxed),
            bytes: self.bytes.load(Relaxed),
            syncs: self.syncs.load(Relaxed),
            sync_duration: Duration::from_nanos(self.sync_nanos.load(Relaxed)),
        }
    }
}

/// State of the log thread.
struct Worker<D: Disk, C> {
    log: Log<D>,
    completion: C,
    preparer: SegmentPreparer,
    shared: Arc<Shared>,
    batch: Vec<Record>,
    /// Number and length on disk of the records that were appended since the last report.
    records: u64,
    bytes: u64,
    done: Vec<AppendedRecord>,
    /// When work on the current batch started.
    busy_since: Instant,
    /// Whether the last batch was a single record that arrived within [`SPIN_TIME`], which makes
    /// spinning for the next one worthwhile.
    is_busy: bool,
    /// Whether there is more than one core. On a single core, spinning would only delay the threads
    /// that append.
    has_other_cores: bool,
    /// The segment that was active when the next segment's file was last requested.
    prepared_after: Option<u32>,
}

enum Work {
    Batch,
    Idle,
    Closed,
}

impl<D: Disk, C: Completion> Worker<D, C> {
    fn run(mut self) {
        let result = loop {
            let done = match self.next_work() {
                Work::Batch => self.commit().and_then(|()| self.fill_segment()),
                Work::Idle => self.mark(),
                Work::Closed => break self.mark(),
            };
            if done.is_err() {
                break done;
            }
        };
        self.shared.close();
        if let Err(error) = result {
            self.completion.failed(error);
        }
    }

    /// Waits for records, and moves all queued records into the batch.
    fn next_work(&mut self) -> Work {
        let begun = Instant::now();
        let is_uninterrupted = self.spin(begun);
        let mut queue = self.shared.lock();
        while queue.records.is_empty() {
            if queue.stopped {
                return Work::Closed;
            }
            queue.asleep = true;
            if self.log.wants_mark() {
                let (reacquired, timeout) = self
                    .shared
                    .work
                    .wait_timeout(queue, IDLE)
                    .unwrap_or_else(PoisonError::into_inner);
                queue = reacquired;
                if timeout.timed_out() && queue.records.is_empty() {
                    queue.asleep = false;
                    return Work::Idle;
                }
            } else {
                queue = self
                    .shared
                    .work
                    .wait(queue)
                    .unwrap_or_else(PoisonError::into_inner);
            }
        }
        queue.asleep = false;
        mem::swap(&mut queue.records, &mut self.batch);
        queue.committing_since = queue.waiting_since.take();
        self.shared.has_work.store(false, Relaxed);
        drop(queue);
        self.is_busy = is_uninterrupted && begun.elapsed() <= SPIN_TIME;
        Work::Batch
    }

    /// Spins for a short time after a single record. Returns false if another thread needed the
    /// core.
    fn spin(&self, begun: Instant) -> bool {
        let end = begun + SPIN_TIME;
        let mut last = begun;
        while self.is_busy
            && self.has_other_cores
            && last < end
            && !self.shared.has_work.load(Acquire)
        {
            hint::spin_loop();
            let now = Instant::now();
            if now - last > PREEMPTED {
                return false;
            }
            last = now;
        }
        true
    }

    fn commit(&mut self) -> Result<(), LogError> {
        self.busy_since = Instant::now();
        self.prepare_next_segment();
        let mut batch = mem::take(&mut self.batch);
        for record in batch.drain(..) {
            let position = match self.log.append(&record) {
                Err(LogError::NoSpace { .. }) => self.append_when_there_is_space(&record)?,
                done => done?,
            };
            if record.tag.kind == Kind::Members {
                self.completion.members_changed(self.log.last());
            }
            self.records += 1;
            self.bytes += u64::from(record.disk_len());
            self.done.push(AppendedRecord {
                tag: record.tag,
                id: self.log.last(),
                position,
            });
        }
        self.batch = batch;
        self.is_busy &= self.bytes <= SINGLE_RECORD_BYTES_MAX;
        self.report()?;
        self.shared.lock().committing_since = None;
        Ok(())
    }

    /// Appends a [mark](Log::mark), and reports it, because followers copy it.
    fn mark(&mut self) -> Result<(), LogError> {
        self.log.mark()?;
        self.completion.written(self.log.last());
        Ok(())
    }

    /// Writes, syncs and reports the records that were appended so far.
    fn report(&mut self) -> Result<(), LogError> {
        self.log.write()?;
        // Report before syncing, so that replication overlaps with the local sync.
        self.completion.written(self.log.last());
        if self.done.is_empty() {
            self.release_space();
            return Ok(());
        }
        let begun = Instant::now();
        self.log.sync()?;
        let sync_duration = begun.elapsed();
        self.count(sync_duration);
        let bytes = self.release_space();
        let end = self.log.end();
        self.completion.synced(Batch {
            records: &self.done,
            bytes,
            sync_duration,
            busy_duration: self.busy_since.elapsed(),
            end,
        });
        self.done.clear();
        Ok(())
    }

    /// Retries until there is space for `record`. Reports all earlier records first, because a
    /// checkpoint may need them to free space.
    fn append_when_there_is_space(&mut self, record: &Record) -> Result<Position, LogError> {
        self.report()?;
        self.set_waits_for_space(true);
        loop {
            let queue = self.shared.lock();
            let (queue, waited) = self
                .shared
                .work
                .wait_timeout_while(queue, SPACE_RETRY, |queue| !queue.stopped)
                .unwrap_or_else(PoisonError::into_inner);
            drop(queue);
            let closed = !waited.timed_out();
            match self.log.append(record) {
                Err(LogError::NoSpace { .. }) if !closed => {}
                Err(error) => return Err(error),
                Ok(position) => {
                    self.set_waits_for_space(false);
                    return Ok(position);
                }
            }
        }
    }

    fn set_waits_for_space(&mut self, waits: bool) {
        let mut queue = self.shared.lock();
        queue.waits_for_space = waits;
        // Restart the timers, so that waiting for space isn't mistaken for a stalled disk.
        let now = Instant::now();
        self.busy_since = now;
        queue.committing_since = Some(now);
        if let Some(since) = &mut queue.waiting_since {
            *since = now;
        }
        drop(queue);
        self.completion.out_of_space(waits);
    }

    /// Requests the next segment's file, once per segment. This is deferred until a record arrives,
    /// so that an idle log uses little space.
    fn prepare_next_segment(&mut self) {
        let active = self.log.active_segment();
        if self.prepared_after != Some(active) && self.preparer.prepare(self.log.preparation()) {
            self.prepared_after = Some(active);
        }
    }

    /// Zero-fills some of the segment's preallocated space, unless records are waiting.
    fn fill_segment(&mut self) -> Result<(), LogError> {
        if self.shared.has_work.load(Acquire) {
            return Ok(());
        }
        self.log.fill()
    }

    fn count(&self, sync_duration: Duration) {
        let counters = &self.shared.counters;
        counters.records.fetch_add(self.records, Relaxed);
        counters.bytes.fetch_add(self.bytes, Relaxed);
        counters.syncs.fetch_add(1, Relaxed);
        counters
            .sync_nanos
            .fetch_add(sync_duration.as_nanos() as u64, Relaxed);
    }

    /// Returns the appended records' bytes to the queue's budget, and wakes blocked callers.
    /// Returns the number of bytes released.
    fn release_space(&mut self) -> u64 {
        let bytes = mem::take(&mut self.bytes);
        self.records = 0;
        let mut queue = self.shared.lock();
        queue.bytes -= bytes as usize;
        let is_writable = queue.has_rejected && queue.bytes <= self.shared.bytes_max / 2;
        if is_writable {
            queue.has_rejected = false;
        }
        let has_waiters = queue.waiting_for_room > 0;
        drop(queue);
        if has_waiters {
            self.shared.room.notify_all();
        }
        if is_writable {
            self.completion.writable();
        }
        bytes
    }
}

impl<D: Disk, C> Drop for Worker<D, C> {
    /// Also runs if a callback panics, so that no caller is left waiting for a dead log thread.
    fn drop(&mut self) {
        self.shared.close();
        self.log.directory().close();
    }
}

/// The thread that prepares the next segment file.
struct SegmentPreparer {
    requests: Option<SyncSender<Preparation>>,
    thread: Option<JoinHandle<()>>,
}

impl SegmentPreparer {
    fn spawn<D: Disk>(directory: Arc<Directory<D>>) -> io::Result<Self> {
        let (requests, received): (_, Receiver<Preparation>) = sync_channel(1);
        let thread = thread::Builder::new()
            .name("log-prepare".to_owned())
            .spawn(move || {
                for preparation in received {
                    // If this fails, the log thread creates the file when it needs it, and reports
                    // any error.
                    let _ = directory.prepare_spare(preparation, thread::sleep);
                }
            })?;
        Ok(Self {
            requests: Some(requests),
            thread: Some(thread),
        })
    }

    /// Returns false if the thread is busy. The caller should then try again later.
    fn prepare(&self, preparation: Preparation) -> bool {
        self.requests
            .as_ref()
            .is_some_and(|requests| requests.try_send(preparation).is_ok())
    }
}

impl Drop for SegmentPreparer {
    /// Joins the thread, which holds the directory lock, so that the directory can be reopened
    /// afterwards.
    fn drop(&mut self) {
        drop(self.requests.take());
        if let Some(thread) = self.thread.take() {
            // If the thread panicked, it has printed the panic, and the log is closed.
            let _ = thread.join();
        }
    }
}
