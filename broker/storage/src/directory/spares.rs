//! Preallocates spare files for future segments, and enforces the free-space reserve.

use std::io::{self, IoSlice};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::Directory;
use crate::checkpoint::{self};
use crate::disk::{Disk, Space, is_no_space};
use crate::error::LogError;
use crate::segment::{Segment, file_name};

/// Preallocated or recycled files, ready to become segments.
#[derive(Default)]
pub(super) struct Spares {
    ready: Vec<Spare>,
    /// Counter for unique file names.
    next: u64,
}

#[derive(Clone, PartialEq, Eq)]
struct Spare {
    name: String,
    len: u32,
    /// See [`Segment::filled`].
    filled: u32,
}

/// A file that is about to become a segment, still under its temporary name.
pub(super) struct UnfinishedFile<F> {
    pub(super) name: String,
    pub(super) file: F,
    /// See [`Segment::filled`].
    pub(super) filled: u32,
}

/// How to prepare a spare file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Preparation {
    /// Zero-fill the file, which makes later syncs faster.
    Fill,
    /// Only allocate the space. Used while the log grows quickly, when zero-filling would consume
    /// half of the disk's throughput.
    Reserve,
}

/// Maximum number of spare files. Surplus files are deleted to free space.
const SPARES_MAX: usize = 2;

/// Largest file that the log thread zero-fills inline when no spare is ready.
const ZEROED_MAX: u32 = 1 << 20;

/// Bytes to zero-fill between syncs. A concurrent log sync may have to wait behind this much.
pub(crate) const FILL_STEP: u32 = 128 << 10;

/// Pause after each zero-fill step, as a multiple of the step's duration. Without pauses, log syncs
/// took eight times as long while a spare file was being filled.
const FILL_PAUSE: u32 = 3;

/// Upper limit for the pause between zero-fill steps. A disk stall can make a step arbitrarily
/// long, and closing the log waits for the pause to end.
const FILL_PAUSE_MAX: Duration = Duration::from_secs(1);

/// The zeros for one write call. The page cache stores each call's data as one folio, and larger
/// folios slow down later writes and syncs: writing a single record took 10 µs with 1 MiB, and 5 µs
/// with 64 KiB.
static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

impl<D: Disk> Directory<D> {
    /// Returns the space on the volume, counting spare files as available.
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

    /// Returns a file for a new segment, preferring a spare.
    pub(super) fn unfinished_file(&self, len: u32) -> Result<UnfinishedFile<D::File>, LogError> {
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

    /// Creates a segment file while the log thread waits. Zero-filling speeds up later syncs, but
    /// is only quick enough for small files.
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

    /// Returns whether a new file of `len` bytes would leave enough space for the next checkpoint,
    /// without which the log could never delete a segment. Allows for a checkpoint twice the size
    /// of the last one.
    fn leaves_reserve(&self, len: u32) -> bool {
        let next_checkpoint = 2 * self.checkpoint_len.load(Relaxed);
        let needed = self
            .reserve
            .max(next_checkpoint)
            .saturating_add(self.spare_segment.load(Relaxed))
            .saturating_add(len.into());
        match self.disk.space() {
            Ok(space) => space.available >= needed,
            // Free space is unknown, so just try.
            Err(_) => true,
        }
    }

    /// Releases the space reserved for one extra segment, or reserves it again.
    pub(crate) fn use_spare_segment(&self, is_permitted: bool) {
        let bytes = if is_permitted { 0 } else { self.spare_len };
        self.spare_segment.store(u64::from(bytes), Relaxed);
    }

    /// Deletes a spare file to free its space. Returns false if there was none.
    pub(crate) fn discard_spare(&self) -> bool {
        let Some(spare) = self.spares().ready.pop() else {
            return false;
        };
        self.disk.remove(&spare.name).is_ok()
    }

    /// Creates a spare file unless one is ready. `pause` is called between zero-fill steps, and
    /// should sleep for the given duration.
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

    /// Creates the file `name` with the length of `spare`, and zero-fills its first `spare.filled`
    /// bytes.
    fn create_filled(&self, name: &str, spare: &Spare, pause: impl Fn(Duration)) -> io::Result<()> {
        let file = self.disk.create(name, u64::from(spare.len))?;
        for offset in (0..spare.filled).step_by(FILL_STEP as usize) {
            if self.closing.load(Relaxed) {
                return Err(io::ErrorKind::Interrupted.into());
            }
            let begun = Instant::now();
            self.fill(&file, offset, FILL_STEP.min(spare.filled - offset))?;
            pause((begun.elapsed() * FILL_PAUSE).min(FILL_PAUSE_MAX));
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

    /// Returns a unique temporary file name. Files with such names are deleted on the next start.
    pub(crate) fn unfinished_name(&self) -> String {
        format!("new-{}", self.spares().next_number())
    }

    /// Creates a file, dipping into the checkpoint reserve and deleting spare files if necessary.
    pub(crate) fn create_with_reserve(&self, name: &str, len: u64) -> io::Result<D::File> {
        loop {
            match self.disk.create(name, len) {
                Err(error) if is_no_space(&error) && self.discard_spare() => {}
                done => return done,
            }
        }
    }

    pub(super) fn recycle_or_delete(&self, segment: Arc<Segment<D::File>>) -> Result<(), LogError> {
        let name = file_name(segment.seq);
        let len = segment.len;
        // Don't recycle a file that a reader still has open, or it would see the next segment's
        // data.
        let has_readers = Arc::into_inner(segment).is_none();
        let has_enough_spares = self.spares().ready.len() >= SPARES_MAX;
        if has_readers {
            return self.remove(&name);
        }
        if has_enough_spares || len != self.spare_len {
            // `discard` shrinks the file in steps. Rename it first, so that a concurrent inspection
            // doesn't report a truncated segment.
            let unfinished = self.unfinished_name();
            return self
                .disk
                .rename(&name, &unfinished)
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
    /// Adopts up to [`SPARES_MAX`] spare files of `len` bytes from `names`. Deletes all other spare
    /// files and all unfinished files.
    pub(super) fn find(disk: &impl Disk, names: &[String], len: u32) -> Result<Self, LogError> {
        let mut spares = Self::default();
        for name in names {
            if name.starts_with("new-") || name == checkpoint::UNFINISHED_NAME {
                disk.remove(name)
                    .map_err(LogError::io("remove the unfinished file", name))?;
                continue;
            }
            let Some(spare) = Spare::parse(name) else {
                continue;
            };
            spares.next = spares.next.max(spare.number() + 1);
            if spare.len == len && spares.ready.len() < SPARES_MAX {
                spares.ready.push(spare);
            } else {
                disk.remove(name)
                    .map_err(LogError::io("remove the file", name))?;
            }
        }
        Ok(spares)
    }

    fn next_number(&mut self) -> u64 {
        let number = self.next;
        self.next += 1;
        number
    }
}

/// Spare files are named `spare-<number>-<len>`, both in decimal, with the length in bytes.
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

    use warren_consensus::RecordId;

    use super::*;
    use crate::faulty::FaultyDisk;
    use crate::options::Options;

    const LEN: u32 = 12_288;

    /// A directory with segments 0 to 4.
    fn directory_with_five_segments() -> Directory<FaultyDisk> {
        let options = Options {
            segment_len: LEN,
            first_segment_len: LEN,
            ..Options::default()
        };
        let directory = Directory::open(FaultyDisk::new(512), &options).unwrap().0;
        for seq in 0..5 {
            let header = options.header(seq, 0, RecordId::default(), 0);
            directory.create_segment(&header).unwrap();
        }
        directory
    }

    #[test]
    fn segment_with_readers_is_not_reused() {
        let directory = directory_with_five_segments();
        let read = directory.segment(0).unwrap();
        assert_eq!(directory.delete_segments(|seq| seq != 0).unwrap(), 1);
        assert!(directory.spares().ready.is_empty());
        assert_eq!(directory.disk.names().len(), 4);
        assert_eq!(read.len, LEN);
        assert_eq!(directory.delete_segments(|seq| seq != 1).unwrap(), 1);
        assert_eq!(directory.spares().ready.len(), 1);
    }

    #[test]
    fn at_most_two_spare_files_are_kept() {
        let directory = directory_with_five_segments();
        assert_eq!(directory.delete_segments(|seq| seq == 4).unwrap(), 4);
        assert_eq!(
            directory.disk.names(),
            ["spare-5-12288", "spare-6-12288", "wal-00000004"]
        );
        assert_eq!(directory.delete_segments(|seq| seq == 4).unwrap(), 0);
    }

    #[test]
    fn segment_is_not_shortened_under_its_name() {
        let directory = directory_with_five_segments();
        let before = directory.disk.changes();
        directory.delete_segments(|seq| seq == 4).unwrap();
        for moment in before..=directory.disk.changes() {
            let disk = directory.disk.at(moment);
            for name in disk.names().iter().filter(|name| name.starts_with("wal-")) {
                let len = disk.contents(name).map(|bytes| bytes.len());
                assert_eq!(len, Some(LEN as usize), "{name} at {moment}");
            }
        }
    }

    #[test]
    fn reserved_spare_file_is_not_written() {
        let directory = directory_with_five_segments();
        let before = directory.disk.changes();
        directory
            .prepare_spare(Preparation::Reserve, |_| panic!("the file is not filled"))
            .unwrap();
        assert_eq!(
            directory.disk.changes() - before,
            2,
            "the file is created and renamed"
        );
        assert_eq!(directory.take_spare(LEN).unwrap().filled, 0);
        let pauses = Cell::new(0);
        directory
            .prepare_spare(Preparation::Fill, |_| pauses.set(pauses.get() + 1))
            .unwrap();
        assert_eq!(pauses.get(), LEN.div_ceil(FILL_STEP));
        assert_eq!(directory.take_spare(LEN).unwrap().filled, LEN);
    }
}
