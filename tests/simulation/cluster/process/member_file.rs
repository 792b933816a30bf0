//! The member file of a node. See `broker/node/cluster/src/member_file.rs`.

use std::io::IoSlice;
use std::time::Duration;

use warren_replication::{Member, MemberFile, SharedMember, SlotWrite, Slots};
use warren_storage::{Disk, FaultyDisk, Files};

use super::{Environment, Process};

pub(in crate::cluster) const MEMBER_FILE: &str = "members";

/// A slot on its way to the disk.
pub(super) struct Saving {
    /// `None`: the slot is a second copy.
    pub(super) content: Option<Box<MemberFile>>,
    /// `None`: it is written, and not synced.
    pub(super) write: Option<SlotWrite>,
    /// Time before which the disk does not complete the write.
    pub(super) ends_at: Duration,
}

/// Returns `None` if the file is missing, or if both slots are corrupt.
pub(in crate::cluster) fn read_member_file(disk: &FaultyDisk) -> Option<(Slots, MemberFile)> {
    Slots::read(&disk.contents(MEMBER_FILE)?).ok()
}

/// Replaces the file of a node that does not take part in the consensus.
pub(in crate::cluster) fn write_member_file(disk: &FaultyDisk, content: &MemberFile) {
    disk.set_contents(MEMBER_FILE, &content.encode().repeat(2));
}

pub(super) fn write_or_sync(disk: &FaultyDisk, write: Option<SlotWrite>) {
    let file = disk.open(MEMBER_FILE).expect("every node has the file");
    let done = match write {
        Some(write) => disk.write_at(&file, &mut [IoSlice::new(&write.bytes)], write.offset),
        None => disk.sync_data(&file),
    };
    done.expect("the disk works");
}

impl Process {
    /// Begins to save `content`, or the second copy of the last one.
    pub(super) fn begin_save(
        &mut self,
        content: Option<Box<MemberFile>>,
        env: &mut Environment<'_>,
    ) {
        let write = match &content {
            Some(content) => Some(self.slots.save(content)),
            None => self.slots.second_copy(),
        };
        let delay = env.random.below(env.member_file_delay + 1) as u64;
        let ends_at = self.now + Duration::from_millis(delay);
        self.saving.push_back(Saving {
            content,
            write,
            ends_at,
        });
    }

    /// Performs the next write or sync. Returns false while the disk is busy, or if none is due.
    pub(super) fn save(&mut self, env: &mut Environment<'_>) -> bool {
        let now = self.now;
        let is_due = |saving: &mut Saving| now >= saving.ends_at && !env.random.once_in(3);
        let Some(mut saving) = self.saving.pop_front_if(is_due) else {
            return false;
        };
        let is_written = saving.write.is_none();
        write_or_sync(&self.disk, saving.write.take());
        if !is_written {
            self.saving.push_front(saving);
        } else if let Some(content) = saving.content {
            self.saved = *content;
            self.consensus.step(Member::saved);
        }
        true
    }
}
