//! Double-buffers the member file. Each write replaces the older of two slots, so a power failure always leaves one intact.

use alloc::vec::Vec;

use warren_consensus::{MemberFile, MemberFileError, SLOT_LEN};

/// The two slots of the member file as they are on disk. See [`MemberFile`] for the format.
#[derive(Debug)]
pub struct Slots {
    slots: [Vec<u8>; 2],
    /// Index of the most recently written slot.
    newest: usize,
}

/// A write to the member file. It must be synced before the next one starts.
#[derive(Debug)]
pub struct SlotWrite {
    /// Offset in the file.
    pub offset: u64,
    /// The content of a slot.
    pub bytes: Vec<u8>,
}

impl Slots {
    /// Parses the contents of a member file.
    ///
    /// Sync the file before the next write, because the previous process may have exited between a write and its sync.
    ///
    /// # Errors
    /// Fails if neither slot is valid.
    pub fn read(file: &[u8]) -> Result<(Self, MemberFile), MemberFileError> {
        let mut found = file.chunks(SLOT_LEN).map(<[u8]>::to_vec);
        let first = found.next().unwrap_or_default();
        let second = found.next().unwrap_or_default();
        let slots = [first, second];
        let content = MemberFile::decode(&slots.concat())?;
        let newest = match MemberFile::decode(&slots[0]) {
            Ok(first) if first == content => 0,
            _ => 1,
        };
        Ok((Self { slots, newest }, content))
    }

    /// Returns the write that saves `content`. Call [`second_copy`](Self::second_copy) later.
    pub fn save(&mut self, content: &MemberFile) -> SlotWrite {
        self.replace_older(content.encode())
    }

    /// Returns the write that brings the older slot up to date, or `None` if both match. After that, corruption of one slot can't
    /// lose a vote.
    pub fn second_copy(&mut self) -> Option<SlotWrite> {
        let content = self.slots[self.newest].clone();
        if self.slots.iter().all(|slot| *slot == content) {
            return None;
        }
        Some(self.replace_older(content))
    }

    fn replace_older(&mut self, bytes: Vec<u8>) -> SlotWrite {
        self.newest = 1 - self.newest;
        self.slots[self.newest].clone_from(&bytes);
        let offset = (self.newest * SLOT_LEN) as u64;
        SlotWrite { offset, bytes }
    }
}

#[cfg(test)]
mod tests {
    use warren_consensus::NodeId;

    use super::*;

    fn apply(write: &SlotWrite, file: &mut [u8]) {
        file[write.offset as usize..][..SLOT_LEN].copy_from_slice(&write.bytes);
    }

    /// Checks that the file decodes to `content`, and that both slots hold it after the second copy.
    fn check(mut file: Vec<u8>, content: &MemberFile) -> Vec<u8> {
        let (mut slots, found) = Slots::read(&file).expect("a slot is complete");
        assert_eq!(found, *content);
        while let Some(write) = slots.second_copy() {
            apply(&write, &mut file);
        }
        assert_eq!(file, content.encode().repeat(2));
        file
    }

    #[test]
    fn corruption_loses_no_vote() {
        let mut content = MemberFile::new(NodeId(1));
        let mut file = content.encode().repeat(2);
        let (mut slots, _) = Slots::read(&file).expect("it is new");
        for term in 1..4 {
            content.term = term;
            content.revision = term;
            apply(&slots.save(&content), &mut file);
            for corrupt in [0, SLOT_LEN] {
                let mut copied = check(file.clone(), &content);
                copied[corrupt..][..SLOT_LEN].fill(1);
                check(copied, &content);
            }
        }
    }
}
