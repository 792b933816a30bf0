//! Power cuts that lose or tear unsynced blocks. Synced records must survive in order with nothing
//! added, and discarded records must never reappear.

use warren_storage::FaultyDisk;

use crate::world::{Item, for_each_seed, item, open, record, small};
use warren_storage::Random;

#[derive(Clone, Copy)]
enum Step {
    /// Appends a payload with this number of bytes.
    Append(usize),
    /// Writes the staged records to the disk.
    Write,
    Sync,
}
use Step::{Append, Sync, Write};

/// The records that were written to a disk, and the number that was reported as synced over time.
struct History {
    disk: FaultyDisk,
    appended: Vec<Item>,
    /// Pairs of (disk changes so far, records synced by then).
    synced_counts: Vec<(usize, usize)>,
}

impl History {
    /// Opens the disk, which must contain the records `found`, and runs the steps.
    fn new(disk: FaultyDisk, segment_len: u32, seed: u64, found: &[Item], steps: &[Step]) -> Self {
        let (mut log, before) = open(disk.clone(), small(segment_len, seed)).unwrap();
        assert_eq!(before, found);
        let mut history = Self {
            appended: before,
            synced_counts: vec![(disk.changes(), found.len())],
            disk,
        };
        for step in steps {
            match *step {
                Append(len) => {
                    let next = item(history.appended.len() as u64, len);
                    log.append(&record(&next)).unwrap();
                    history.appended.push(next);
                }
                Write => log.write().unwrap(),
                Sync => {
                    log.sync().unwrap();
                    history
                        .synced_counts
                        .push((history.disk.changes(), history.appended.len()));
                }
            }
        }
        history
    }

    fn synced_at(&self, changes: usize) -> usize {
        self.synced_counts
            .iter()
            .rev()
            .find(|(then, _)| *then <= changes)
            .map_or(0, |(_, count)| *count)
    }

    /// Opens the log after a crash, checks its records and appends another one.
    fn check(&self, crashed: &FaultyDisk, changes: usize, segment_len: u32) -> Vec<Item> {
        let (mut log, found) = open(crashed.clone(), small(segment_len, 1001)).unwrap();
        let synced_counts = self.synced_at(changes);
        assert!(
            found.len() >= synced_counts,
            "after {changes} changes: {} of {synced_counts} are there",
            found.len()
        );
        assert_eq!(
            found,
            self.appended[..found.len()],
            "after {changes} changes"
        );

        // The new record is as long as the lost one, so that both end at the same offset.
        let len = self
            .appended
            .get(found.len())
            .map_or(24, |(_, payload)| payload.len());
        let next = item(1_000_000, len);
        log.append(&record(&next)).unwrap();
        log.write().unwrap();
        let all = [found.as_slice(), &[next]].concat();
        for kept in 0..3 {
            // Only some of the new record's blocks reach the disk.
            let mut asked = 0;
            let mut some = |outcomes: usize| {
                asked += 1;
                if asked <= 1 + kept {
                    outcomes.saturating_sub(3)
                } else {
                    0
                }
            };
            let (_, again) = open(crashed.crash(&mut some), small(segment_len, 1002)).unwrap();
            assert_eq!(again, all[..again.len()], "a discarded record returned");
        }
        log.sync().unwrap();
        drop(log);
        let (_, again) = open(crashed.crash(&mut |_| 0), small(segment_len, 1002)).unwrap();
        assert_eq!(again, all, "a discarded record returned");
        found
    }
}

/// Enumerates all combinations of outcomes. The number of choices in a combination is only known
/// after it was tried.
#[derive(Default)]
pub(crate) struct Outcomes {
    choices: Vec<(usize, usize)>,
    at: usize,
}

impl Outcomes {
    pub(crate) fn choose(&mut self, outcomes: usize) -> usize {
        if self.at == self.choices.len() {
            self.choices.push((0, outcomes));
        }
        self.at += 1;
        self.choices[self.at - 1].0
    }

    /// Advances to the next combination. Returns false after the last one.
    pub(crate) fn advance(&mut self) -> bool {
        self.at = 0;
        while let Some((outcome, outcomes)) = self.choices.pop() {
            if outcome + 1 < outcomes {
                self.choices.push((outcome + 1, outcomes));
                return true;
            }
        }
        false
    }
}

/// Tests every possible result of a power cut at every point in these steps. Returns the number of
/// tested crashes.
fn test_every_crash(block_len: usize, segment_len: u32, steps: &[Step]) -> usize {
    let history = History::new(FaultyDisk::new(block_len), segment_len, 1, &[], steps);
    let mut crashes = 0;
    let mut lost = 0;
    let mut kept_unsynced = 0;
    for changes in 0..=history.disk.changes() {
        let then = history.disk.at(changes);
        let mut outcomes = Outcomes::default();
        loop {
            let crashed = then.crash(&mut |count| outcomes.choose(count));
            let found = history.check(&crashed, changes, segment_len);
            crashes += 1;
            lost += usize::from(found.len() < history.appended.len());
            kept_unsynced += usize::from(found.len() > history.synced_at(changes));
            if !outcomes.advance() {
                break;
            }
        }
    }
    assert!(
        lost > 0 && kept_unsynced > 0,
        "of {crashes} crashes {lost} lost something and {kept_unsynced} kept something unsynced"
    );
    crashes
}

#[test]
fn crash_during_small_batches_keeps_synced_records() {
    let steps = [
        Append(20),
        Append(30),
        Sync,
        Append(50),
        Sync,
        Append(8),
        Append(0),
        Append(300),
        Sync,
        Append(100),
        Append(700),
        Append(100),
        Append(400),
        Write,
    ];
    assert!(test_every_crash(512, 12_288, &steps) > 300);
    assert!(test_every_crash(4096, 12_288, &steps) > 30);
}

#[test]
fn crash_during_rewritten_blocks_keeps_synced_records() {
    let sizes = [20, 20, 20, 200, 60, 100, 600, 100, 30, 900];
    let mut steps: Vec<Step> = sizes.iter().flat_map(|len| [Append(*len), Write]).collect();
    steps.insert(9, Sync);
    assert!(test_every_crash(512, 12_288, &steps) > 300);
    assert!(test_every_crash(4096, 12_288, &steps) > 30);
}

#[test]
fn crash_around_a_new_segment_keeps_synced_records() {
    let steps = [
        Append(1300),
        Sync,
        Append(1300),
        Sync,
        Append(700),
        Write,
        Append(700),
        Append(30),
        Sync,
        Append(40),
    ];
    let then = [Append(1500), Append(200), Write];
    assert!(test_every_crash(512, 12_288, &[steps.as_slice(), &then].concat()) > 1000);
    let steps = [
        Append(1300),
        Append(1300),
        Append(1300),
        Append(1300),
        Append(30),
        Sync,
        Append(2000),
        Append(2000),
    ];
    assert!(test_every_crash(4096, 12_288, &steps) > 30);
}

fn random_steps(random: &mut Random) -> Vec<Step> {
    let long = 1 + random.below(3000);
    (0..10 + random.below(120))
        .map(|_| match random.below(10) {
            0..6 => Append(random.below(long)),
            6 => Write,
            _ => Sync,
        })
        .collect()
}

#[test]
fn random_crashes_keep_synced_records() {
    for_each_seed(40, "crash::random_crashes_keep_synced_records", |seed| {
        let mut random = Random(seed);
        let block_len = [512, 4096][random.below(2)];
        let segment_len = 4096 * (3 + random.below(6) as u32);
        let mut disk = FaultyDisk::new(block_len);
        let mut found = Vec::new();
        for generation in 0..4 {
            let steps = random_steps(&mut random);
            let history = History::new(disk, segment_len, seed * 10 + generation, &found, &steps);
            for _ in 0..12 {
                let changes = random.below(history.disk.changes() + 1);
                let crashed = history
                    .disk
                    .at(changes)
                    .crash(&mut |outcomes| random.below(outcomes));
                history.check(&crashed, changes, segment_len);
            }
            // The next round continues with the disk after one more crash.
            disk = history.disk.crash(&mut |outcomes| random.below(outcomes));
            found = open(
                disk.clone(),
                small(segment_len, 2000 + seed * 10 + generation),
            )
            .unwrap()
            .1;
            disk = disk.crash(&mut |_| 0);
        }
    });
}

#[test]
fn record_after_a_lost_one_stays_discarded() {
    // The first record fills its page, so that a new record in its place does not overwrite the
    // second one.
    let disk = FaultyDisk::new(4096);
    let history = History::new(disk, 20 << 10, 1, &[], &[Append(4056), Append(100), Write]);
    let mut blocks = 0;
    let crashed = history.disk.crash(&mut |outcomes| {
        blocks += 1;
        // There are no unsynced directory operations. Lose the first block and keep the second.
        if blocks == 3 { outcomes - 3 } else { 0 }
    });
    assert_eq!(blocks, 3);
    assert_eq!(
        history.check(&crashed, history.disk.changes(), 20 << 10),
        []
    );
}

#[test]
fn killed_process_loses_no_record_and_recovery_syncs() {
    let steps = [Append(20), Sync, Append(30), Append(40), Write];
    let history = History::new(FaultyDisk::new(512), 12_288, 1, &[], &steps);
    let killed = history.disk.restart();
    let (_, found) = open(killed.clone(), small(12_288, 2)).unwrap();
    assert_eq!(found, history.appended);
    // Records returned by the first recovery must survive a power cut.
    let (_, again) = open(killed.crash(&mut |_| 0), small(12_288, 3)).unwrap();
    assert_eq!(again, found);
}
