//! Presents the files of an unfinished restore as a log directory, so that their checksums can be verified.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind};

use warren_storage::segment::file_name;
use warren_storage::{Files, ReadOnlyDirectory, checkpoint, inspect, lost_segments};

use crate::manifest::{LOST_SEGMENT, RecoveryPoint};

/// The files of a downloaded recovery point.
pub(crate) struct DownloadedLog {
    pub(crate) directory: ReadOnlyDirectory,
    pub(crate) recovery_point: RecoveryPoint,
    /// Name of the checkpoint file.
    pub(crate) checkpoint: Option<String>,
    /// How many bytes of each file belong to the recovery point. The rest reads as zeros.
    pub(crate) used: BTreeMap<String, u64>,
}

pub(crate) struct OpenFile {
    file: File,
    used: u64,
}

impl DownloadedLog {
    /// Returns the corrupt files by name, each with a reason. They can mask further corruption. Blocks the thread.
    pub(crate) fn corrupt_files(&self) -> anyhow::Result<BTreeMap<String, String>> {
        let mut corrupt = BTreeMap::new();
        for name in self.used.keys() {
            if let Err(error) = self.directory.open(name) {
                corrupt.insert(name.clone(), format!("cannot open {name}: {error}"));
            }
        }
        if !corrupt.is_empty() {
            return Ok(corrupt);
        }
        let found = inspect(self)?;
        for fault in found.faults {
            let name = self.name_on_disk(&fault.file);
            let reason = format!(
                "{name} is corrupt at byte {}: {}",
                fault.offset, fault.reason
            );
            corrupt.entry(name.to_owned()).or_insert(reason);
        }
        // Corruption in the last records looks like a torn write, so also check where the log ends.
        let expected = self.recovery_point.last();
        if corrupt.is_empty() && found.tail.and_then(|tail| tail.last) != Some(expected) {
            let name = file_name(self.recovery_point.segment);
            let reason = format!("{name} does not end with record {expected}");
            corrupt.insert(name, reason);
        }
        if corrupt.is_empty()
            && let Some(name) = &self.checkpoint
            && lost_segments(self)? > 0
        {
            corrupt.insert(name.clone(), LOST_SEGMENT.to_owned());
        }
        Ok(corrupt)
    }

    fn name_on_disk<'a>(&'a self, name: &'a str) -> &'a str {
        match &self.checkpoint {
            Some(stored) if name == checkpoint::FILE_NAME => stored,
            _ => name,
        }
    }
}

impl Files for DownloadedLog {
    type File = OpenFile;

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for name in self.used.keys() {
            if self.checkpoint.as_ref() == Some(name) {
                names.push(checkpoint::FILE_NAME.to_owned());
            } else {
                names.push(name.clone());
            }
        }
        Ok(names)
    }

    fn open(&self, name: &str) -> io::Result<OpenFile> {
        let name = self.name_on_disk(name);
        Ok(OpenFile {
            used: *self.used.get(name).ok_or(ErrorKind::NotFound)?,
            file: self.directory.open(name)?,
        })
    }

    fn len(&self, open: &OpenFile) -> io::Result<u64> {
        self.directory.len(&open.file)
    }

    fn read_at(&self, open: &OpenFile, buf: &mut [u8], offset: u64) -> io::Result<()> {
        let len = open.used.saturating_sub(offset).min(buf.len() as u64);
        let (used, later) = buf.split_at_mut(len as usize);
        later.fill(0);
        self.directory.read_at(&open.file, used, offset)
    }
}
