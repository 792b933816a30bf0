//! The log thread: group commit, backpressure, full disks and I/O errors.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, IoSlice};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};

use warren_consensus::RecordId;
use warren_storage::faulty::FaultyFile;
use warren_storage::{
    AppendError, AppendedRecord, Batch, CheckpointPlan, Completion, Disk, FaultyDisk, Files, Log,
    LogEnd, LogError, LogWriter, Options, Space,
};

use crate::world::{item, open, record, small};

#[derive(Debug)]
enum Event {
    Synced(Vec<AppendedRecord>),
    Failed(LogError),
    Writable,
    OutOfSpace(bool),
}

struct EventSender(Sender<Event>);

impl Completion for EventSender {
    fn synced(&mut self, batch: Batch<'_>) {
        self.0.send(Event::Synced(batch.records.to_vec())).unwrap();
    }

    fn failed(&mut self, error: LogError) {
        self.0.send(Event::Failed(error)).unwrap();
    }

    fn writable(&mut self) {
        self.0.send(Event::Writable).unwrap();
    }

    fn out_of_space(&mut self, out: bool) {
        self.0.send(Event::OutOfSpace(out)).unwrap();
    }
}

/// A disk whose syncs can be delayed. While the gate is set, each sync sends a message and waits
/// for permission.
struct GatedDisk {
    disk: FaultyDisk,
    gate: Arc<Mutex<Option<Gate>>>,
}

struct Gate {
    begun: Sender<()>,
    pass: Receiver<()>,
}

impl Files for GatedDisk {
    type File = FaultyFile;

    fn list(&self) -> io::Result<Vec<String>> {
        self.disk.list()
    }
    fn open(&self, name: &str) -> io::Result<FaultyFile> {
        self.disk.open(name)
    }
    fn len(&self, file: &FaultyFile) -> io::Result<u64> {
        self.disk.len(file)
    }
    fn read_at(&self, file: &FaultyFile, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.disk.read_at(file, buf, offset)
    }
}

impl Disk for GatedDisk {
    fn create(&self, name: &str, len: u64) -> io::Result<FaultyFile> {
        self.disk.create(name, len)
    }
    fn read_cached_at(&self, file: &FaultyFile, buf: &mut [u8], offset: u64) -> io::Result<bool> {
        self.disk.read_cached_at(file, buf, offset)
    }
    fn write_at(
        &self,
        file: &FaultyFile,
        slices: &mut [IoSlice<'_>],
        offset: u64,
    ) -> io::Result<()> {
        self.disk.write_at(file, slices, offset)
    }
    fn sync_data(&self, file: &FaultyFile) -> io::Result<()> {
        // The thread that prepares segments also syncs, and must not wait.
        if std::thread::current().name() == Some("log")
            && let Some(gate) = &*self.gate.lock().unwrap()
        {
            gate.begun.send(()).unwrap();
            gate.pass.recv().unwrap();
        }
        self.disk.sync_data(file)
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(from, to)
    }
    fn remove(&self, name: &str) -> io::Result<()> {
        self.disk.remove(name)
    }
    fn sync_dir(&self) -> io::Result<()> {
        self.disk.sync_dir()
    }
    fn space(&self) -> io::Result<Space> {
        self.disk.space()
    }
}

/// A log thread with delayed syncs.
struct Gated {
    writer: LogWriter,
    events: Receiver<Event>,
    begun: Receiver<()>,
    pass: Sender<()>,
}

fn gated(bytes_max: usize) -> Gated {
    let gate = Arc::new(Mutex::new(None));
    let disk = GatedDisk {
        disk: FaultyDisk::new(512),
        gate: Arc::clone(&gate),
    };
    let log = Log::open(disk, small(1 << 20, 1), |_| {}).unwrap();
    let (begun_sender, begun) = channel();
    let (pass, pass_receiver) = channel();
    *gate.lock().unwrap() = Some(Gate {
        begun: begun_sender,
        pass: pass_receiver,
    });
    let (sender, events) = channel();
    let writer = LogWriter::spawn_bounded(log, EventSender(sender), bytes_max).unwrap();
    Gated {
        writer,
        events,
        begun,
        pass,
    }
}

/// Returns the numbers of the records in the next batch.
fn synced_numbers(events: &Receiver<Event>) -> Vec<u16> {
    match events.recv().unwrap() {
        Event::Synced(records) => records.iter().map(|record| record.tag.shard).collect(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn appends_during_a_sync_share_the_next_one() {
    let Gated {
        writer,
        events,
        begun,
        pass,
    } = gated(1 << 20);
    let handle = writer.handle();
    handle.try_append(record(&item(0, 10))).unwrap();
    begun.recv().unwrap();
    for index in 1..100 {
        handle.try_append(record(&item(index, 10))).unwrap();
    }
    assert!(handle.unsynced_for().is_some());
    pass.send(()).unwrap();
    assert_eq!(synced_numbers(&events), [0]);
    begun.recv().unwrap();
    pass.send(()).unwrap();
    assert_eq!(synced_numbers(&events), (1..100).collect::<Vec<_>>());
    assert_eq!(handle.statistics().syncs, 2);
    assert_eq!(handle.statistics().records, 100);
    assert_eq!(handle.statistics().bytes, 100 * 56);
    writer.close();
}

#[test]
fn full_queue_rejects_and_reports_free_space() {
    let Gated {
        writer,
        events,
        begun,
        pass,
    } = gated(1000);
    let handle = writer.handle();
    handle
        .try_append(record(&item(0, 5000)))
        .expect("an empty queue accepts a record of any size");
    begun.recv().unwrap();
    let rejected = handle.try_append(record(&item(1, 10)));
    let Err(AppendError::Full(rejected)) = rejected else {
        panic!("{rejected:?}")
    };
    assert_eq!(rejected.tag(), item(1, 10).0);
    pass.send(()).unwrap();
    assert!(matches!(events.recv().unwrap(), Event::Writable));
    assert_eq!(synced_numbers(&events), [0]);
    assert_eq!(handle.queued_bytes(), 0);
    handle.try_append(rejected).unwrap();
    begun.recv().unwrap();
    pass.send(()).unwrap();
    assert_eq!(synced_numbers(&events), [1]);
    writer.close();
}

#[test]
fn oversized_record_is_accepted_when_half_the_queue_is_free() {
    let Gated {
        writer,
        events,
        begun,
        pass,
    } = gated(1000);
    let handle = writer.handle();
    handle.try_append(record(&item(0, 300))).unwrap();
    begun.recv().unwrap();
    handle
        .try_append(record(&item(1, 5000)))
        .expect("the queue is less than half full");
    assert!(matches!(
        handle.try_append(record(&item(2, 10))),
        Err(AppendError::Full(_))
    ));
    pass.send(()).unwrap();
    assert_eq!(synced_numbers(&events), [0]);
    begun.recv().unwrap();
    pass.send(()).unwrap();
    assert!(matches!(events.recv().unwrap(), Event::Writable));
    assert_eq!(synced_numbers(&events), [1]);
    writer.close();
}

#[test]
fn waiting_append_continues_when_space_is_free() {
    let Gated {
        writer,
        events,
        begun,
        pass,
    } = gated(1000);
    let handle = writer.handle();
    handle.append(record(&item(0, 900))).unwrap();
    begun.recv().unwrap();
    let waiting = std::thread::spawn(move || handle.append(record(&item(1, 900))));
    pass.send(()).unwrap();
    assert_eq!(synced_numbers(&events), [0]);
    begun.recv().unwrap();
    pass.send(()).unwrap();
    assert_eq!(synced_numbers(&events), [1]);
    waiting.join().unwrap().unwrap();
    writer.close();
}

#[test]
fn close_syncs_and_reports_all_records() {
    let disk = FaultyDisk::new(512);
    let (log, _) = open(disk.clone(), small(20 << 10, 1)).unwrap();
    let (sender, events) = channel();
    let writer = LogWriter::spawn(log, EventSender(sender)).unwrap();
    let handle = writer.handle();
    for index in 0..200 {
        handle.append(record(&item(index, 500))).unwrap();
    }
    writer.close();
    assert!(matches!(
        handle.append(record(&item(200, 1))),
        Err(AppendError::Stopped)
    ));
    let reported: Vec<u16> = events
        .iter()
        .flat_map(|events| match events {
            Event::Synced(records) => records
                .into_iter()
                .map(|record| record.tag.shard)
                .collect::<Vec<_>>(),
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(reported, (0..200).collect::<Vec<_>>());
    let (_, found) = open(disk.crash(&mut |_| 0), small(20 << 10, 2)).unwrap();
    assert_eq!(found.len(), 200);
}

/// The last record that the log thread reported as written.
struct LastWritten(Arc<Mutex<RecordId>>);

impl Completion for LastWritten {
    fn written(&mut self, last: RecordId) {
        *self.0.lock().unwrap() = last;
    }

    fn synced(&mut self, _batch: Batch<'_>) {}

    fn failed(&mut self, error: LogError) {
        panic!("{error}");
    }
}

/// A leader that was not told about the mark would reject followers that have replicated it.
#[test]
fn mark_is_reported_as_written() {
    let disk = FaultyDisk::new(512);
    let (log, _) = open(disk.clone(), small(20 << 10, 1)).unwrap();
    let written = Arc::<Mutex<RecordId>>::default();
    let writer = LogWriter::spawn(log, LastWritten(Arc::clone(&written))).unwrap();
    writer.handle().append(record(&item(0, 500))).unwrap();
    writer.close();
    let (log, _) = open(disk, small(20 << 10, 2)).unwrap();
    assert_eq!(*written.lock().unwrap(), log.last());
}

#[test]
fn failed_sync_is_reported_once() {
    let disk = FaultyDisk::new(512);
    let (log, _) = open(disk.clone(), small(1 << 20, 1)).unwrap();
    let (sender, events) = channel();
    let writer = LogWriter::spawn_bounded(log, EventSender(sender), 1000).unwrap();
    let handle = writer.handle();
    handle.append(record(&item(0, 10))).unwrap();
    assert_eq!(synced_numbers(&events), [0]);
    disk.fail_write_after(0, ErrorKind::Other);
    // The fault may hit the thread that prepares segments, which does not report it. So set it
    // again for each record.
    let rejected = (1..100_000).find(|index| {
        handle.append(record(&item(*index, 10))).is_err() || {
            disk.fail_sync_after(0, ErrorKind::Other);
            disk.fail_write_after(0, ErrorKind::Other);
            false
        }
    });
    assert!(rejected.is_some());
    let rest: Vec<Event> = events.iter().collect();
    assert!(
        matches!(rest.last(), Some(Event::Failed(LogError::Io { .. }))),
        "{rest:?}"
    );
    assert_eq!(
        rest.iter()
            .filter(|events| matches!(events, Event::Failed(_)))
            .count(),
        1
    );
    assert!(matches!(
        handle.try_append(record(&item(9, 10))),
        Err(AppendError::Stopped)
    ));
}

#[test]
fn prepared_segments_are_used_when_rolling_over() {
    let disk = FaultyDisk::new(4096);
    let (log, _) = open(disk.clone(), small(64 << 10, 1)).unwrap();
    let (sender, events) = channel();
    let writer = LogWriter::spawn(log, EventSender(sender)).unwrap();
    let handle = writer.handle();
    for index in 0..500 {
        handle.append(record(&item(index, 1000))).unwrap();
    }
    writer.close();
    drop(events);
    let (log, found) = open(disk.restart(), small(64 << 10, 2)).unwrap();
    assert_eq!(found.len(), 500);
    assert_eq!(log.active_segment(), 9);
}

/// Returns a log on a disk with space for two segments of 8 KiB. Three records of 3000 bytes were
/// appended.
fn full_disk() -> (FaultyDisk, LogWriter, Receiver<Event>) {
    let disk = FaultyDisk::new(512);
    disk.set_capacity(2 * 12_288 + 100);
    let (log, _) = open(disk.clone(), small(12_288, 1)).unwrap();
    let (sender, events) = channel();
    let writer = LogWriter::spawn(log, EventSender(sender)).unwrap();
    for index in 0..3 {
        writer.handle().append(record(&item(index, 3000))).unwrap();
    }
    (disk, writer, events)
}

/// Waits until the log is out of space, and returns the records that were synced before.
fn synced_until_full(events: &Receiver<Event>) -> Vec<u16> {
    let mut synced = Vec::new();
    loop {
        match events.recv().unwrap() {
            Event::Synced(records) => synced.extend(records.iter().map(|record| record.tag.shard)),
            Event::OutOfSpace(true) => return synced,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn full_disk_is_reported_and_retried() {
    let (disk, writer, events) = full_disk();
    assert_eq!(
        synced_until_full(&events),
        [0, 1],
        "synced records are reported before the log waits"
    );
    let handle = writer.handle();
    handle.append(record(&item(3, 10))).unwrap();
    assert_eq!(handle.queued_bytes(), 3040 + 56);
    assert!(handle.unsynced_for().is_some());
    assert_eq!(
        open(disk.crash(&mut |_| 0), small(12_288, 2)).unwrap().1,
        [item(0, 3000), item(1, 3000)]
    );
    disk.set_capacity(1 << 20);
    assert!(matches!(events.recv().unwrap(), Event::OutOfSpace(false)));
    let mut synced = synced_numbers(&events);
    if synced.len() == 1 {
        synced.extend(synced_numbers(&events));
    }
    assert_eq!(synced, [2, 3]);
    writer.close();
    assert_eq!(open(disk.restart(), small(12_288, 3)).unwrap().1.len(), 4);
}

#[test]
fn checkpoint_deletes_segments_and_frees_space() {
    let disk = FaultyDisk::new(512);
    disk.set_capacity(4 * 12_288 + 1000);
    let (log, _) = open(
        disk.clone(),
        Options {
            reserve: 500,
            ..small(12_288, 1)
        },
    )
    .unwrap();
    let (sender, events) = channel();
    let ends = Arc::new(Mutex::new(Vec::new()));
    let retention = log.retention();
    let writer = LogWriter::spawn(
        log,
        EndRecorder {
            events: EventSender(sender),
            ends: Arc::clone(&ends),
        },
    )
    .unwrap();
    let handle = writer.handle();
    for index in 0..16 {
        handle.append(record(&item(index, 3000))).unwrap();
    }
    let mut synced = 0;
    while synced < 16 {
        match events.recv().unwrap() {
            Event::Synced(records) => synced += records.len(),
            Event::OutOfSpace(true) => {
                let replay_from = *ends.lock().unwrap().last().unwrap();
                let plan = CheckpointPlan {
                    replay_from,
                    snapshots: Vec::new(),
                    live: BTreeMap::new(),
                };
                assert!(retention.checkpoint(plan).unwrap().deleted > 0);
            }
            Event::OutOfSpace(false) => {}
            other => panic!("{other:?}"),
        }
    }
    writer.close();
    assert!(retention.segments().len() <= 4);
    let (_, found) = open(disk.restart(), small(12_288, 2)).unwrap();
    assert_eq!(found.last(), Some(&item(15, 3000)));
}

/// Forwards all events and stores the end of each batch.
struct EndRecorder {
    events: EventSender,
    ends: Arc<Mutex<Vec<LogEnd>>>,
}

impl Completion for EndRecorder {
    fn synced(&mut self, batch: Batch<'_>) {
        let last = batch.records.last().unwrap();
        assert_eq!(batch.end.point.segment, last.position.segment);
        assert_eq!(
            batch.end.point.offset,
            (last.position.offset + last.position.len).next_multiple_of(8)
        );
        assert_eq!(batch.end.last, last.id);
        self.ends.lock().unwrap().push(batch.end);
        self.events.synced(batch);
    }

    fn failed(&mut self, error: LogError) {
        self.events.failed(error);
    }

    fn out_of_space(&mut self, out: bool) {
        self.events.out_of_space(out);
    }
}

#[test]
fn closing_a_full_log_reports_lost_records() {
    let (disk, writer, events) = full_disk();
    assert_eq!(synced_until_full(&events), [0, 1]);
    assert!(writer.handle().waits_for_space());
    writer.close();
    assert!(matches!(
        events.recv().unwrap(),
        Event::Failed(LogError::NoSpace { .. })
    ));
    assert!(
        events.recv().is_err(),
        "there was an event after the failure"
    );
    assert_eq!(open(disk.restart(), small(12_288, 2)).unwrap().1.len(), 2);
}

#[test]
fn concurrent_checkpoints_keep_later_records() {
    let disk = FaultyDisk::new(4096);
    let (log, _) = open(disk.clone(), small(20 << 10, 1)).unwrap();
    let (sender, events) = channel();
    let ends = Arc::new(Mutex::new(Vec::new()));
    let retention = log.retention();
    let reader = log.reader();
    let writer = LogWriter::spawn(
        log,
        EndRecorder {
            events: EventSender(sender),
            ends: Arc::clone(&ends),
        },
    )
    .unwrap();
    let handle = writer.handle();
    let appending = std::thread::spawn(move || {
        for index in 0..2000 {
            handle.append(record(&item(index, 700))).unwrap();
        }
    });
    let mut next = 0;
    let mut kept = None;
    while next < 2000 {
        let Event::Synced(records) = events.recv().unwrap() else {
            panic!("the log failed")
        };
        next += records.len() as u64;
        // One body stays in its original segment and must remain readable.
        let body = *kept.get_or_insert(records[0].position);
        assert_eq!(reader.read(body).unwrap(), item(0, 700).1);
        let replay_from = *ends.lock().unwrap().last().unwrap();
        let live = BTreeMap::from([(body.segment, 700)]);
        retention
            .checkpoint(CheckpointPlan {
                replay_from,
                snapshots: Vec::new(),
                live,
            })
            .unwrap();
    }
    appending.join().unwrap();
    writer.close();
    assert!(
        retention.segments().len() <= 3,
        "{:?}",
        retention.segments()
    );
    let (log, found) = open(disk.restart(), small(20 << 10, 2)).unwrap();
    assert!(found.len() < 2000);
    assert_eq!(log.reader().read(kept.unwrap()).unwrap(), item(0, 700).1);
}
