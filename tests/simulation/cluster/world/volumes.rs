//! Faults of volumes, and the limit that the specification puts on their number.

use std::ops::Range;

use warren_replication::{MemberFile, SLOT_LEN, SharedMember};
use warren_storage::segment::SEGMENT_HEADER_LEN;
use warren_storage::{Disk, FaultyDisk, Random, checkpoint};

use super::World;
use super::machine::empty_disk;
use crate::cluster::process::{MEMBER_FILE, Process, read_member_file};

/// Length of the blocks that a disk loses or misdirects, in bytes.
const BLOCK_LENS: [usize; 2] = [512, 4096];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum VolumeFault {
    /// Random bytes replace a part of a file of the log.
    ChangedBytes,
    /// A block of a segment is also written to a wrong place.
    MisdirectedBlock,
    /// The last block with records reads as zeros.
    LostLastBlock,
    ShortenedFile,
    DeletedNewestSegment,
    DeletedSegment,
    DeletedCheckpoint,
    DeletedLog,
    /// One slot or both are overwritten, or the file is shortened.
    CorruptMemberFile,
    DeletedMemberFile,
    OldVolume,
    /// Only the log returns to an old copy.
    OldLog,
    /// Only the member file returns to an old copy.
    OldMemberFile,
    /// A copy of another node's volume replaces the volume.
    Twin,
    LostVolume,
}

/// All faults with their frequencies.
pub(super) const VOLUME_FAULTS: [(VolumeFault, usize); 15] = [
    (VolumeFault::ChangedBytes, 6),
    (VolumeFault::MisdirectedBlock, 3),
    (VolumeFault::LostLastBlock, 3),
    (VolumeFault::ShortenedFile, 2),
    (VolumeFault::DeletedNewestSegment, 2),
    (VolumeFault::DeletedSegment, 2),
    (VolumeFault::DeletedCheckpoint, 2),
    (VolumeFault::DeletedLog, 2),
    (VolumeFault::CorruptMemberFile, 3),
    (VolumeFault::DeletedMemberFile, 2),
    (VolumeFault::OldVolume, 10),
    (VolumeFault::OldLog, 3),
    (VolumeFault::OldMemberFile, 3),
    (VolumeFault::Twin, 4),
    (VolumeFault::LostVolume, 4),
];

impl World {
    /// Returns whether a fault of this volume is within the guarantee.
    pub(super) fn may_fail(&self, number: usize) -> bool {
        let machine = &self.machines[number];
        // Until its growth is committed, the only voter can have the only copy of a confirmed record.
        if !self.members.has_grown && machine.node == Some(self.members.founder) {
            return false;
        }
        let bad = self.machines.iter().filter(|it| it.is_bad).count();
        if self.ledger.is_remaining_case && !(machine.is_bad && bad == 1) {
            return false;
        }
        let tolerated = if self.members.was_complete {
            self.machines.len() / 2
        } else {
            1
        };
        bad + usize::from(!machine.is_bad) <= tolerated
    }

    /// Permits the next fault of a volume if this node is proven again, and knows that its place among the voters is committed.
    pub(super) fn note_recovery(&mut self, number: usize) {
        let machine = &self.machines[number];
        let has_same_id = self.machines.iter().filter(|it| it.node == machine.node);
        if machine.is_bad
            && self.is_proven_voter(number)
            && self.process(number).is_some_and(has_no_corruption)
            && has_same_id.count() == 1
        {
            self.trace(number, &"the volume is good again");
            self.machines[number].is_bad = false;
            self.coverage.add("recovered volumes", 1);
        }
    }

    /// Returns whether a process is proven, and knows that its place among the voters is committed.
    pub(super) fn is_proven_voter(&self, number: usize) -> bool {
        self.process(number).is_some_and(|process| {
            process.consensus.read(|member| {
                let node = member.node();
                let is_committed = node.membership().changed_by <= node.known_commit();
                node.is_proven() && member.votes() && is_committed
            })
        })
    }

    /// Takes a snapshot of a volume.
    ///
    /// The specification begins after the first term of a new or recovered cluster. Before it, the volume has the permission to
    /// lead alone, which each of its copies would use again.
    pub(super) fn copy_volume(&mut self, number: usize) {
        let copy = self.machines[number].disk.crash(&mut |_| 0);
        let Some(file) = copy.contents(MEMBER_FILE) else {
            return;
        };
        let mut slots = file.chunks(SLOT_LEN).map(MemberFile::decode);
        if !slots.any(|slot| slot.is_ok_and(|content| content.may_lead_alone)) {
            self.machines[number].copies.push(copy);
        }
    }

    /// Ends the process of a machine and changes its volume, if the cluster has to tolerate that.
    pub(super) fn fail_volume(&mut self, fault: VolumeFault, number: usize) {
        if self.may_fail(number) {
            self.change_volume(fault, number);
        }
    }

    /// As [`fail_volume`](Self::fail_volume), without a limit.
    pub(super) fn change_volume(&mut self, fault: VolumeFault, number: usize) {
        let has_no_power = self.random.once_in(2);
        self.end_process(number, has_no_power);
        let Some(disk) = self.changed_volume(fault, number) else {
            return;
        };
        self.machines[number].disk = disk;
        self.machines[number].note_bad_volume();
        self.trace(number, &fault);
        self.coverage.add(&format!("{fault:?}"), 1);
    }

    /// Returns a volume after a fault. `None`: the fault needs a file or a snapshot that does not exist.
    fn changed_volume(&mut self, fault: VolumeFault, number: usize) -> Option<FaultyDisk> {
        let disk = self.machines[number].disk.restart();
        let random = &mut self.random;
        let segments = segments(&disk);
        match fault {
            VolumeFault::ChangedBytes => {
                let name = choose(&log_files(&disk), random)?;
                let len = disk.contents(&name)?.len();
                change_bytes(&disk, &name, 0..len, random)?;
            }
            VolumeFault::MisdirectedBlock => misdirect_block(&disk, &segments, random)?,
            VolumeFault::LostLastBlock => zero_last_block(&disk, segments.last()?, random)?,
            VolumeFault::ShortenedFile => {
                shorten(&disk, &choose(&log_files(&disk), random)?, random)?;
            }
            VolumeFault::DeletedNewestSegment => delete(&disk, segments.last()?)?,
            VolumeFault::DeletedSegment => delete(&disk, &choose(&segments, random)?)?,
            VolumeFault::DeletedCheckpoint => delete(&disk, checkpoint::FILE_NAME)?,
            VolumeFault::DeletedLog => return with_member_file(empty_disk(random), &disk),
            VolumeFault::CorruptMemberFile => corruption_member_file(&disk, random)?,
            VolumeFault::DeletedMemberFile => delete(&disk, MEMBER_FILE)?,
            VolumeFault::OldVolume => return self.old_copy(number),
            VolumeFault::OldLog => {
                return with_member_file(self.old_copy_of_generation(number)?, &disk);
            }
            VolumeFault::OldMemberFile => {
                return with_member_file(disk, &self.old_copy_of_generation(number)?);
            }
            VolumeFault::Twin => {
                let count = self.machines.len();
                let other = (number + 1 + random.below(count - 1)) % count;
                self.copy_volume(other);
                return self.old_copy(other);
            }
            VolumeFault::LostVolume => return Some(empty_disk(random)),
        }
        Some(disk)
    }

    /// Returns the newest snapshot of a volume, or any other.
    fn old_copy(&mut self, number: usize) -> Option<FaultyDisk> {
        let copies = &self.machines[number].copies;
        if self.random.once_in(2) {
            return Some(copies.last()?.restart());
        }
        Some(choose(copies, &mut self.random)?.restart())
    }

    /// Returns a snapshot whose files may be combined with the current ones. The log of another generation is no earlier
    /// state of this node's log.
    fn old_copy_of_generation(&mut self, number: usize) -> Option<FaultyDisk> {
        let copy = self.old_copy(number)?;
        let (_, old) = read_member_file(&copy)?;
        let current = self.machines[number].member_file()?;
        (old.generation == current.generation).then_some(copy)
    }

    /// Overwrites a block with old messages by another one, while the leader delivers them.
    pub(super) fn misdirect_block_in_use(&mut self, number: usize) {
        if !self.may_fail(number) {
            return;
        }
        let machine = &mut self.machines[number];
        let Some(process) = machine.process.as_mut().filter(|it| it.serves()) else {
            return;
        };
        let mut sealed = segments(&machine.disk);
        sealed.pop();
        misdirect_block(&machine.disk, &sealed, &mut self.random);
        process.is_intact = false;
        machine.is_bad = true;
        self.trace(number, &"a block in use is overwritten");
    }

    /// Changes records in a different sealed segment of each node, so that they have to repair each other. Warren promises
    /// this beyond the specification.
    pub(super) fn corruption_all_logs(&mut self) {
        let count = self.machines.len();
        for number in 0..count {
            self.end_process(number, false);
            let machine = &mut self.machines[number];
            let mut sealed = segments(&machine.disk);
            sealed.pop();
            sealed.retain(|name| segment_number(name).is_some_and(|it| it % count == number));
            if let Some(name) = choose(&sealed, &mut self.random) {
                let records = SEGMENT_HEADER_LEN as usize..super::SEGMENT_LEN as usize;
                change_bytes(&machine.disk, &name, records, &mut self.random);
                machine.note_bad_volume();
            }
        }
        if self.machines.iter().all(|machine| machine.is_bad) {
            self.coverage.add("corruption on all nodes", 1);
        }
    }
}

/// Returns whether the next process would find no corruption on the volume.
fn has_no_corruption(process: &Process) -> bool {
    let Some(log) = process.log() else {
        return false;
    };
    process.is_intact
        && process.saved.corruption.is_none()
        && log
            .reader()
            .is_intact_behind_checkpoint()
            .expect("the disk works")
}

fn choose<T: Clone>(all: &[T], random: &mut Random) -> Option<T> {
    if all.is_empty() {
        return None;
    }
    Some(all[random.below(all.len())].clone())
}

fn segment_number(name: &str) -> Option<usize> {
    usize::from_str_radix(name.strip_prefix("wal-")?, 16).ok()
}

/// Returns the names of the segments, oldest first.
fn segments(disk: &FaultyDisk) -> Vec<String> {
    let mut names = disk.names();
    names.retain(|name| segment_number(name).is_some());
    names
}

/// Returns the names of all files that the log reads.
fn log_files(disk: &FaultyDisk) -> Vec<String> {
    let mut names = disk.names();
    names.retain(|name| {
        name != MEMBER_FILE && !name.starts_with("spare-") && !name.starts_with("quarantined-")
    });
    names
}

/// Returns the volume `log` with the member file of another one.
fn with_member_file(log: FaultyDisk, other: &FaultyDisk) -> Option<FaultyDisk> {
    log.set_contents(MEMBER_FILE, &other.contents(MEMBER_FILE)?);
    Some(log)
}

fn delete(disk: &FaultyDisk, name: &str) -> Option<()> {
    disk.remove(name).ok()?;
    disk.sync_dir().ok()
}

fn shorten(disk: &FaultyDisk, name: &str, random: &mut Random) -> Option<()> {
    let bytes = disk.contents(name)?;
    let len = random.below(bytes.len().max(1));
    disk.set_contents(name, &bytes[..len]);
    Some(())
}

/// Replaces some bytes within a part of a file.
fn change_bytes(
    disk: &FaultyDisk,
    name: &str,
    part: Range<usize>,
    random: &mut Random,
) -> Option<()> {
    let mut bytes = disk.contents(name)?;
    let start = part.start + random.below(part.len().max(1));
    let end = part.end.min(start + random.pick(&[1, 50, 500, 5_000]));
    for byte in bytes.get_mut(start..end)? {
        *byte = random.below(256) as u8;
    }
    disk.set_contents(name, &bytes);
    Some(())
}

/// Copies a block with records to another segment, at the same or another offset.
fn misdirect_block(disk: &FaultyDisk, segments: &[String], random: &mut Random) -> Option<()> {
    let block_len = random.pick(&BLOCK_LENS);
    let source = disk.contents(&choose(segments, random)?)?;
    let name = choose(segments, random)?;
    let mut target = disk.contents(&name)?;
    let header_len = SEGMENT_HEADER_LEN as usize;
    let from = header_len + random.below(4096 / block_len) * block_len;
    let to = if random.once_in(2) {
        from
    } else {
        random.below(1 + target.len() / block_len) * block_len
    };
    let block = source.get(from..from + block_len)?;
    target.get_mut(to..to + block_len)?.copy_from_slice(block);
    disk.set_contents(&name, &target);
    Some(())
}

fn zero_last_block(disk: &FaultyDisk, name: &str, random: &mut Random) -> Option<()> {
    let block_len = random.pick(&BLOCK_LENS);
    let mut bytes = disk.contents(name)?;
    let last = bytes.iter().rposition(|byte| *byte != 0)?;
    bytes[last - last % block_len..=last].fill(0);
    disk.set_contents(name, &bytes);
    Some(())
}

fn corruption_member_file(disk: &FaultyDisk, random: &mut Random) -> Option<()> {
    match random.below(4) {
        0 => shorten(disk, MEMBER_FILE, random),
        1 => change_bytes(disk, MEMBER_FILE, 0..SLOT_LEN, random),
        2 => change_bytes(disk, MEMBER_FILE, SLOT_LEN..2 * SLOT_LEN, random),
        _ => change_bytes(disk, MEMBER_FILE, 0..2 * SLOT_LEN, random),
    }
}
