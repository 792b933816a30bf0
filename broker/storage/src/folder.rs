//! The log directory: open segments, which the log and its readers share, and spare files for new
//! segments.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::{Duration, Instant};

use warren_consensus::RecordId;

use crate::checkpoint::{self, Checkpoint};
use crate::damage::BitRepairs;
use crate::disk::{Disk, Space, is_no_space, write_synced};
use crate::log::{LogError, Options};
use crate::segment::{LogEnd, LogPoint, Salt, SegmentHeader, file_name};

/// An open segment file.
pub(crate) struct Segment<F> {
    pub(crate) seq: u32,
    /// Length of the whole file, in bytes.
    pub(crate) len: u32,
    pub(crate) epoch: u64,
    pub(crate) salt: Salt,
    /// Epoch of the segment before.
    pub(crate) prev_epoch: u64,
    /// The last record before the segment. Unknown in format version 1.
    pub(crate) previous: RecordId,
    /// Format version of the file.
    pub(crate) version: u32,
    /// End of the part that was written before the segment began. The rest is only reserved. A sync takes longer there,
    /// because the file system also has to store that the space is in use.
    pub(crate) filled: u32,
    pub(crate) file: F,
}

impl<F> Segment<F> {
    pub(crate) fn new(header: &SegmentHeader, file: F) -> Self {
        Self {
            seq: header.seq,
            len: header.segment_len,
            epoch: header.epoch,
            salt: Salt::new(header.seq, header.epoch),
            prev_epoch: header.prev_epoch,
            previous: header.previous,
            version: header.version,
            filled: header.segment_len,
            file,
        }
    }
}

impl<F> Segment<F> {
    /// Returns whether `len` bytes at `offset` are inside the file.
    pub(crate) fn contains(&self, offset: u32, len: u64) -> bool {
        let end = u64::from(offset) + len;
        end <= u64::from(self.len)
    }

    /// Returns the location of a byte in this segment.
    pub(crate) fn point(&self, offset: u32) -> LogPoint {
        LogPoint {
            segment: self.seq,
            offset,
        }
    }

    /// Returns whether this segment is the next one after `before`.
    pub(crate) fn continues(&self, before: &Self) -> bool {
        before.seq.checked_add(1) == Some(self.seq) && self.prev_epoch == before.epoch
    }
}

pub(crate) struct Folder<D: Disk> {
    pub(crate) disk: D,
    pub(crate) bit_repairs: BitRepairs,
    /// True if each checkpoint has a [second copy](crate::checkpoint_copy).
    pub(crate) has_checkpoint_copy: bool,
    /// Open segments by sequence number. The log writes to the last one.
    segments: RwLock<BTreeMap<u32, Arc<Segment<D::File>>>>,
    spares: Mutex<Spares>,
    /// Locked while a spare file is filled.
    filling: Mutex<()>,
    /// Length of a spare file, in bytes.
    spare_len: u32,
    /// Minimum free space on the volume after a new file is created, in bytes.
    reserve: u64,
    /// Further free space in bytes, for one segment.
    spare_segment: AtomicU64,
    /// Locked while a checkpoint is written, because only one can be written at a time.
    checkpoints: Mutex<Checkpoints>,
    /// Number of the first segment that the next checkpoint keeps for followers.
    kept_from: Mutex<Option<u32>>,
    /// Length of the last checkpoint's file, in bytes.
    checkpoint_len: AtomicU64,
    ends: Mutex<Ends>,
    /// Set when the log closes. It stops the filling of a spare file.
    closing: AtomicBool,
}

/// The ends of the log for other threads.
#[derive(Clone, Copy, Default)]
pub(crate) struct Ends {
    /// The end of the written records. Copies may contain them before they are synced.
    pub(crate) written: LogEnd,
    /// The last synced record.
    pub(crate) synced: RecordId,
    /// The last point from which a checkpoint may replay.
    pub(crate) replay: LogPoint,
}

/// The last checkpoint of a log.
#[derive(Default)]
pub(crate) struct Checkpoints {
    pub(crate) last: Option<Checkpoint>,
    /// True if a write or sync of a checkpoint failed.
    pub(crate) failed: bool,
}

/// Prepared files without data, for the next segments.
#[derive(Default)]
struct Spares {
    ready: Vec<Spare>,
    /// Number in the next new file's name.
    next: u64,
}

#[derive(Clone, PartialEq, Eq)]
struct Spare {
    name: String,
    len: u32,
    /// See [`Segment::filled`].
    filled: u32,
}

/// A file that has no `wal` name yet.
struct UnfinishedFile<F> {
    name: String,
    file: F,
    /// See [`Segment::filled`].
    filled: u32,
}

/// Preparation of a spare file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Preparation {
    /// Fills the file with zeros, so that later syncs take less time.
    Fill,
    /// Only reserves the space. While the log grows quickly, zeros would take half of the disk's throughput.
    Reserve,
}

/// Maximum number of spare files. The log deletes further ones to free their space.
const SPARES_MAX: usize = 2;

/// Number of bytes that are copied between two syncs.
const STEP: usize = 1 << 20;

/// Length of the largest file that the log thread fills with zeros.
const ZEROED_MAX: u32 = 1 << 20;

/// Number of bytes that are filled with zeros between two syncs. A sync of the log may have to wait for them.
pub(crate) const FILL_STEP: u32 = 128 << 10;

/// Pause after each step of a spare file, as a multiple of the step's duration. Without pauses, syncs of the log took
/// eight times as long while a spare file was filled.
const FILL_PAUSE: u32 = 3;

/// Number of zeros in one write call. The page cache stores the data of one call as one folio, and
/// later writes and syncs take longer in a larger folio. A single record's write took 10 µs with 1
/// MiB and takes 5 µs with 64 KiB.
static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

impl<D: Disk> Folder<D> {
    /// Lists the directory, deletes unfinished files and keeps up to [`SPARES_MAX`] spare files. Also
    /// returns the names of all files that it found.
    pub(crate) fn open(disk: D, options: &Options) -> Result<(Self, Vec<String>), LogError> {
        let mut names = disk
            .list()
            .map_err(LogError::io("list the files of", "the log directory"))?;
        names.sort_unstable();
        let mut spares = Spares::default();
        for name in &names {
            if name.starts_with("new-") || name == checkpoint::UNFINISHED_NAME {
                disk.remove(name)
                    .map_err(LogError::io("remove the unfinished file", name))?;
                continue;
            }
            let Some(spare) = Spare::parse(name) else {
                continue;
            };
            spares.next = spares.next.max(spare.number() + 1);
            if spare.len == options.segment_len && spares.ready.len() < SPARES_MAX {
                spares.ready.push(spare);
            } else {
                disk.remove(name)
                    .map_err(LogError::io("remove the file", name))?;
            }
        }
        let folder = Self {
            disk,
            bit_repairs: BitRepairs::new(options.is_valid),
            has_checkpoint_copy: options.accepts_loss,
            segments: RwLock::default(),
            spares: Mutex::new(spares),
            filling: Mutex::default(),
            spare_len: options.segment_len,
            reserve: options.reserve,
            spare_segment: AtomicU64::new(if options.has_spare_segment {
                u64::from(options.segment_len)
            } else {
                0
            }),
            checkpoints: Mutex::default(),
            kept_from: Mutex::default(),
            checkpoint_len: AtomicU64::new(0),
            ends: Mutex::default(),
            closing: AtomicBool::new(false),
        };
        Ok((folder, names))
    }

    pub(crate) fn segment(&self, seq: u32) -> Option<Arc<Segment<D::File>>> {
        self.segments
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .get(&seq)
            .cloned()
    }

    /// All segments, oldest first.
    pub(crate) fn segments(&self) -> Vec<Arc<Segment<D::File>>> {
        self.segments
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .values()
            .cloned()
            .collect()
    }

    pub(crate) fn insert(&self, segment: Segment<D::File>) -> Arc<Segment<D::File>> {
        let segment = Arc::new(segment);
        let mut segments = self
            .segments
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        segments.insert(segment.seq, Arc::clone(&segment));
        segment
    }

    pub(crate) fn ends(&self) -> MutexGuard<'_, Ends> {
        self.ends.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn kept_from(&self) -> MutexGuard<'_, Option<u32>> {
        self.kept_from
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn checkpoints(&self) -> MutexGuard<'_, Checkpoints> {
        self.checkpoints
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set_checkpoint(&self, checkpoints: &mut Checkpoints, checkpoint: Checkpoint) {
        self.checkpoint_len.store(checkpoint.len, Relaxed);
        checkpoints.last = Some(checkpoint);
    }

    /// Space on the volume. Spare files are included.
    pub(crate) fn space(&self) -> io::Result<Space> {
        let spares = self
            .spares()
            .ready
            .iter()
            .map(|spare| u64::from(spare.len))
            .sum::<u64>();
        let space = self.disk.space()?;
        Ok(Space {
            available: space.available.saturating_add(spares),
            ..space
        })
    }

    /// Creates a durable, empty segment from a spare file or a new file. The file gets its `wal`
    /// name last, so that every `wal` file has a complete header. If there is no space, the directory
    /// does not change.
    pub(crate) fn create_segment(
        &self,
        header: &SegmentHeader,
    ) -> Result<Arc<Segment<D::File>>, LogError> {
        let name = file_name(header.seq);
        let UnfinishedFile {
            name: unfinished,
            file,
            filled,
        } = self.unfinished_file(header.segment_len)?;
        let created = write_synced(&self.disk, &file, &header.encode(), 0)
            .and_then(|()| self.disk.rename(&unfinished, &name));
        if let Err(source) = created {
            let action = "create the segment";
            return Err(self.creation_error(&unfinished, action, &name, source));
        }
        self.sync_name(&name)?;
        Ok(self.insert(Segment {
            filled,
            ..Segment::new(header, file)
        }))
    }

    /// Makes a new, changed or removed name durable.
    pub(crate) fn sync_name(&self, name: &str) -> Result<(), LogError> {
        self.disk
            .sync_dir()
            .map_err(LogError::io("sync the directory of", name))
    }

    /// Removes a file. The caller may have to make this durable.
    pub(crate) fn remove(&self, name: &str) -> Result<(), LogError> {
        self.disk
            .remove(name)
            .map_err(LogError::io("remove the file", name))
    }

    /// Returns an unfinished file for a segment: a spare file or a new one.
    fn unfinished_file(&self, len: u32) -> Result<UnfinishedFile<D::File>, LogError> {
        if let Some(spare) = self.take_spare(len) {
            return self.open_spare(spare);
        }
        let created = self.new_file(len);
        if !matches!(created, Err(LogError::NoSpace { .. })) {
            return created;
        }
        // Another thread may be filling a spare file with the last free space. Wait for that file.
        drop(self.filling.lock());
        match self.take_spare(len) {
            Some(spare) => self.open_spare(spare),
            None => created,
        }
    }

    fn open_spare(&self, spare: Spare) -> Result<UnfinishedFile<D::File>, LogError> {
        let file = self
            .disk
            .open(&spare.name)
            .map_err(LogError::io("open the spare file", &spare.name))?;
        Ok(UnfinishedFile {
            name: spare.name,
            file,
            filled: spare.filled,
        })
    }

    /// Creates a file for a segment while the log waits. Only short files are zero-filled, because
    /// that makes their syncs faster and takes little time.
    fn new_file(&self, len: u32) -> Result<UnfinishedFile<D::File>, LogError> {
        let name = self.unfinished_name();
        while !self.leaves_reserve(len) {
            if !self.discard_spare() {
                return Err(LogError::NoSpace {
                    action: "create the file",
                    file: name,
                    source: no_space_error(),
                });
            }
        }
        match self.create_zeroed(&name, len) {
            Ok((file, filled)) => Ok(UnfinishedFile { name, file, filled }),
            Err(source) => Err(self.creation_error(&name, "create the file", &name, source)),
        }
    }

    fn create_zeroed(&self, name: &str, len: u32) -> io::Result<(D::File, u32)> {
        let file = self.disk.create(name, len.into())?;
        if len > ZEROED_MAX {
            return Ok((file, 0));
        }
        self.zero(&file, 0, len as usize)?;
        Ok((file, len))
    }

    /// Deletes the unfinished file and returns the error for `source`. If the deletion fails too,
    /// the next start deletes the file.
    pub(crate) fn creation_error(
        &self,
        unfinished: &str,
        action: &'static str,
        file: &str,
        source: io::Error,
    ) -> LogError {
        let _ = self.disk.remove(unfinished);
        let file = file.to_owned();
        if is_no_space(&source) {
            LogError::NoSpace {
                action,
                file,
                source,
            }
        } else {
            LogError::Io {
                action,
                file,
                source,
            }
        }
    }

    /// Returns whether a new file of `len` bytes leaves space for the next checkpoint. Without a
    /// checkpoint the log could not delete any segments. The next checkpoint may be twice as large
    /// as the last one.
    fn leaves_reserve(&self, len: u32) -> bool {
        let next_checkpoint = 2 * self.checkpoint_len.load(Relaxed);
        let needed = self
            .reserve
            .max(next_checkpoint)
            .saturating_add(self.spare_segment.load(Relaxed))
            .saturating_add(len.into());
        match self.disk.space() {
            Ok(space) => space.available >= needed,
            // Only the attempt can show whether there is enough space.
            Err(_) => true,
        }
    }

    /// Permits or forbids the use of the space for one more segment.
    pub(crate) fn use_spare_segment(&self, is_permitted: bool) {
        let bytes = if is_permitted { 0 } else { self.spare_len };
        self.spare_segment.store(u64::from(bytes), Relaxed);
    }

    /// Deletes a spare file to free its space. Returns false if there was none.
    pub(crate) fn discard_spare(&self) -> bool {
        let spare = self.spares().ready.pop();
        spare.is_some_and(|spare| self.disk.remove(&spare.name).is_ok())
    }

    /// Creates a spare file if there is none. `pause` is called while the file is filled, and should wait for the given
    /// time.
    pub(crate) fn prepare_spare(
        &self,
        preparation: Preparation,
        pause: impl Fn(Duration),
    ) -> io::Result<()> {
        let len = self.spare_len;
        let _filling = self.filling.lock().unwrap_or_else(PoisonError::into_inner);
        if !self.spares().ready.is_empty() {
            return Ok(());
        }
        if !self.leaves_reserve(len) {
            return Err(no_space_error());
        }
        let number = self.spares().next_number();
        let unfinished = format!("new-{number}");
        let filled = if preparation == Preparation::Fill {
            len
        } else {
            0
        };
        let spare = Spare {
            name: Spare::name(number, len),
            len,
            filled,
        };
        let made = self
            .create_filled(&unfinished, &spare, pause)
            .and_then(|()| self.disk.rename(&unfinished, &spare.name));
        if let Err(error) = made {
            // If the deletion fails too, the next start deletes the file.
            let _ = self.disk.remove(&unfinished);
            return Err(error);
        }
        self.spares().ready.push(spare);
        Ok(())
    }

    /// Cancels a running [`prepare_spare`](Self::prepare_spare) and all later ones.
    pub(crate) fn close(&self) {
        self.closing.store(true, Relaxed);
    }

    /// Creates a file with the attributes of `spare`.
    fn create_filled(&self, name: &str, spare: &Spare, pause: impl Fn(Duration)) -> io::Result<()> {
        let file = self.disk.create(name, u64::from(spare.len))?;
        for offset in (0..spare.filled).step_by(FILL_STEP as usize) {
            if self.closing.load(Relaxed) {
                return Err(io::ErrorKind::Interrupted.into());
            }
            let begun = Instant::now();
            self.fill(&file, offset, FILL_STEP.min(spare.filled - offset))?;
            pause(begun.elapsed() * FILL_PAUSE);
        }
        Ok(())
    }

    /// Writes and syncs `len` zeros at `offset`.
    pub(crate) fn fill(&self, file: &D::File, offset: u32, len: u32) -> io::Result<()> {
        self.zero(file, offset as usize, len as usize)?;
        self.disk.sync_data(file)
    }

    /// Writes `len` zeros at `offset`.
    fn zero(&self, file: &D::File, offset: usize, len: usize) -> io::Result<()> {
        let end = offset + len;
        for at in (offset..end).step_by(ZEROS.len()) {
            let count = ZEROS.len().min(end - at);
            let zeros = IoSlice::new(&ZEROS[..count]);
            self.disk.write_at(file, &mut [zeros], at as u64)?;
        }
        Ok(())
    }

    /// Deletes the segments for which `needed` returns false, and returns their number. Segments
    /// without readers become spare files, up to a limit.
    pub(crate) fn delete_segments(&self, needed: impl Fn(u32) -> bool) -> Result<u32, LogError> {
        let deleted: Vec<_> = {
            let mut segments = self
                .segments
                .write()
                .unwrap_or_else(PoisonError::into_inner);
            segments
                .extract_if(.., |seq, _| !needed(*seq))
                .map(|(_, segment)| segment)
                .collect()
        };
        let count = deleted.len() as u32;
        for segment in deleted {
            self.recycle_or_delete(segment)?;
        }
        // The directory needs no sync. If a crash restores the name of a deleted segment, the next
        // start ignores that file, because the checkpoint does not list it.
        Ok(count)
    }

    /// Deletes all segments after `seq`, the last one first. Their files do not become spare files:
    /// the leader may have a segment with the same number and epoch, in which their records are
    /// valid.
    pub(crate) fn delete_segments_after(&self, seq: u32) -> Result<(), LogError> {
        let segments = self.segments();
        for segment in segments.iter().rev().take_while(|last| last.seq > seq) {
            let name = file_name(segment.seq);
            self.remove(&name)?;
            self.sync_name(&name)?;
            self.segments
                .write()
                .unwrap_or_else(PoisonError::into_inner)
                .remove(&segment.seq);
        }
        Ok(())
    }

    /// Replaces a segment's file by a copy of its first `end` bytes. The rest of the copy has
    /// zeros. If there is no space, the directory does not change.
    pub(crate) fn shorten_segment(
        &self,
        segment: &Segment<D::File>,
        end: u32,
    ) -> Result<Arc<Segment<D::File>>, LogError> {
        let name = file_name(segment.seq);
        let unfinished = self.unfinished_name();
        let file = self
            .create_with_reserve(&unfinished, segment.len.into())
            .and_then(|file| {
                self.copy(&segment.file, &file, end)?;
                self.disk.rename(&unfinished, &name)?;
                Ok(file)
            })
            .map_err(|source| {
                self.creation_error(&unfinished, "shorten the segment", &name, source)
            })?;
        self.sync_name(&name)?;
        Ok(self.insert(Segment { file, ..*segment }))
    }

    /// Returns a new name for a file that the next start deletes.
    pub(crate) fn unfinished_name(&self) -> String {
        format!("new-{}", self.spares().next_number())
    }

    /// Creates a file that may take the space of spare files and the reserve for checkpoints.
    pub(crate) fn create_with_reserve(&self, name: &str, len: u64) -> io::Result<D::File> {
        loop {
            match self.disk.create(name, len) {
                Err(error) if is_no_space(&error) && self.discard_spare() => {}
                done => return done,
            }
        }
    }

    /// Copies the first `end` bytes of a file to another file, and syncs them.
    fn copy(&self, from: &D::File, to: &D::File, end: u32) -> io::Result<()> {
        let end = u64::from(end);
        let mut buffer = vec![0; STEP];
        for offset in (0..end).step_by(STEP) {
            let len = (end - offset).min(STEP as u64);
            let bytes = &mut buffer[..len as usize];
            self.disk.read_at(from, bytes, offset)?;
            write_synced(&self.disk, to, bytes, offset)?;
        }
        Ok(())
    }

    fn recycle_or_delete(&self, segment: Arc<Segment<D::File>>) -> Result<(), LogError> {
        let name = file_name(segment.seq);
        let len = segment.len;
        // A reader that still has the segment open must not read the data of the file's next use.
        let has_readers = Arc::into_inner(segment).is_none();
        let has_enough_spares = self.spares().ready.len() >= SPARES_MAX;
        if has_readers {
            return self.remove(&name);
        }
        if has_enough_spares || len != self.spare_len {
            // An inspection would take a shortened segment for a damaged one.
            let unfinished = self.unfinished_name();
            let renamed = self.disk.rename(&name, &unfinished);
            return renamed
                .and_then(|()| self.disk.discard(&unfinished))
                .map_err(LogError::io("remove the file", &name));
        }
        let number = self.spares().next_number();
        let spare = Spare {
            name: Spare::name(number, len),
            len,
            filled: len,
        };
        self.disk
            .rename(&name, &spare.name)
            .map_err(LogError::io("rename the file", &name))?;
        self.spares().ready.push(spare);
        Ok(())
    }

    fn take_spare(&self, len: u32) -> Option<Spare> {
        let mut spares = self.spares();
        let index = spares.ready.iter().position(|spare| spare.len == len)?;
        Some(spares.ready.swap_remove(index))
    }

    fn spares(&self) -> MutexGuard<'_, Spares> {
        self.spares.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn no_space_error() -> io::Error {
    io::ErrorKind::StorageFull.into()
}

impl Spares {
    fn next_number(&mut self) -> u64 {
        let number = self.next;
        self.next += 1;
        number
    }
}

/// Named `spare-<number>-<len>`, with the length in bytes and both numbers in decimal.
impl Spare {
    fn name(number: u64, len: u32) -> String {
        format!("spare-{number}-{len}")
    }

    fn parse(name: &str) -> Option<Self> {
        let (number, len) = name.strip_prefix("spare-")?.split_once('-')?;
        let number = number.parse().ok()?;
        let len = len.parse().ok()?;
        if Self::name(number, len) != name || number >= u64::MAX / 2 {
            return None;
        }
        Some(Self {
            name: name.to_owned(),
            len,
            filled: len,
        })
    }

    fn number(&self) -> u64 {
        self.name
            .split('-')
            .nth(1)
            .and_then(|number| number.parse().ok())
            .unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::faulty::FaultyDisk;

    const LEN: u32 = 8192;

    /// A directory with segments 0 to 4.
    fn folder_with_five_segments() -> Folder<FaultyDisk> {
        let options = Options {
            segment_len: LEN,
            first_segment_len: LEN,
            ..Options::default()
        };
        let folder = Folder::open(FaultyDisk::new(512), &options).unwrap().0;
        for seq in 0..5 {
            let header = options.header(seq, 0, RecordId::default(), 0);
            folder.create_segment(&header).unwrap();
        }
        folder
    }

    #[test]
    fn segment_with_readers_is_not_reused() {
        let folder = folder_with_five_segments();
        let read = folder.segment(0).unwrap();
        assert_eq!(folder.delete_segments(|seq| seq != 0).unwrap(), 1);
        assert!(folder.spares().ready.is_empty());
        assert_eq!(folder.disk.names().len(), 4);
        assert_eq!(read.len, LEN);
        assert_eq!(folder.delete_segments(|seq| seq != 1).unwrap(), 1);
        assert_eq!(folder.spares().ready.len(), 1);
    }

    #[test]
    fn at_most_two_spare_files_are_kept() {
        let folder = folder_with_five_segments();
        assert_eq!(folder.delete_segments(|seq| seq == 4).unwrap(), 4);
        assert_eq!(
            folder.disk.names(),
            ["spare-5-8192", "spare-6-8192", "wal-00000004"]
        );
        assert_eq!(folder.delete_segments(|seq| seq == 4).unwrap(), 0);
    }

    #[test]
    fn segment_is_not_shortened_under_its_name() {
        let folder = folder_with_five_segments();
        let before = folder.disk.changes();
        folder.delete_segments(|seq| seq == 4).unwrap();
        for moment in before..=folder.disk.changes() {
            let disk = folder.disk.at(moment);
            for name in disk.names().iter().filter(|name| name.starts_with("wal-")) {
                let len = disk.contents(name).map(|bytes| bytes.len());
                assert_eq!(len, Some(LEN as usize), "{name} at {moment}");
            }
        }
    }

    #[test]
    fn reserved_spare_file_is_not_written() {
        let folder = folder_with_five_segments();
        let before = folder.disk.changes();
        folder
            .prepare_spare(Preparation::Reserve, |_| panic!("the file is not filled"))
            .unwrap();
        assert_eq!(
            folder.disk.changes() - before,
            2,
            "the file is created and renamed"
        );
        assert_eq!(folder.take_spare(LEN).unwrap().filled, 0);
        let pauses = Cell::new(0);
        folder
            .prepare_spare(Preparation::Fill, |_| pauses.set(pauses.get() + 1))
            .unwrap();
        assert_eq!(pauses.get(), LEN.div_ceil(FILL_STEP));
        assert_eq!(folder.take_spare(LEN).unwrap().filled, LEN);
    }
}
