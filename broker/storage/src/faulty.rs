//! An in-memory disk that simulates power cuts, torn writes, I/O errors and a full volume, for
//! tests in this and other crates.
//!
//! Synced and unsynced data are tracked separately. [`FaultyDisk::crash`] returns one of the states
//! that a power cut could leave behind: each unsynced block is old, new, an intermediate version or
//! torn, and only a prefix of the unsynced directory operations survives. [`FaultyDisk::at`]
//! rewinds the disk to an earlier point in time.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind, IoSlice};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustix::io::Errno;

use crate::disk::{Disk, Files, Space};

/// An in-memory disk. Clones share their data; [`crash`](Self::crash), [`restart`](Self::restart)
/// and [`at`](Self::at) return independent disks.
#[derive(Clone)]
pub struct FaultyDisk {
    state: Arc<Mutex<State>>,
}

thread_local! {
    /// See [`interleaved`].
    static BETWEEN: RefCell<Option<Box<dyn FnMut()>>> = const { RefCell::new(None) };
}

/// Runs `action`, calling `between` before each change it makes to a [`FaultyDisk`]. This simulates
/// a second thread using the disk.
pub fn interleaved<R>(between: impl FnMut() + 'static, action: impl FnOnce() -> R) -> R {
    BETWEEN.set(Some(Box::new(between)));
    let result = action();
    BETWEEN.set(None);
    result
}

/// Size that a disk without a capacity reports, in bytes.
const UNBOUNDED: u64 = 1 << 40;

/// An open file of a [`FaultyDisk`].
#[derive(Debug)]
pub struct FaultyFile {
    inode: usize,
}

#[derive(Clone)]
struct State {
    block_len: usize,
    /// Shared copy-on-write between independent copies of a disk.
    inodes: Vec<Arc<Inode>>,
    names: BTreeMap<String, usize>,
    durable_names: BTreeMap<String, usize>,
    /// Directory operations since the last directory sync.
    unsynced_names: Vec<NameChange>,
    faults: Faults,
    history: History,
}

#[derive(Clone, Default)]
struct Inode {
    /// Blocks by number. A missing block contains zeros.
    blocks: BTreeMap<u64, Block>,
    /// Length of the file in bytes. Counts towards the disk's capacity.
    len: u64,
    /// True after a failed sync. As on Linux, later syncs ignore the unsynced data, which may or
    /// may not be on the disk.
    sync_failed: bool,
}

#[derive(Clone, Default)]
struct Block {
    durable: Option<Vec<u8>>,
    /// Versions since the last sync, oldest first. Reads return the last one.
    unsynced: Vec<Vec<u8>>,
}

#[derive(Clone)]
enum NameChange {
    Link(String, usize),
    Rename(String, String),
    Remove(String),
}

#[derive(Clone, Default)]
struct Faults {
    /// Number of writes that succeed before one fails, and its error.
    write: Option<(u64, ErrorKind)>,
    sync: Option<(u64, ErrorKind)>,
    capacity: Option<u64>,
    /// Error for writes above the capacity. Default: `StorageFull`.
    full: Option<ErrorKind>,
    /// Simulates an empty page cache, so that every read would block.
    uncached: bool,
    /// Simulated bad sectors, as inode and byte range.
    unreadable: Vec<(usize, Range<u64>)>,
}

/// All changes since the disk was created.
#[derive(Clone, Default)]
struct History {
    origin: Option<Arc<State>>,
    changes: Vec<Change>,
}

#[derive(Clone)]
enum Change {
    Create(String, u64),
    Write {
        inode: usize,
        offset: u64,
        bytes: Vec<u8>,
    },
    Sync(usize),
    Shorten {
        inode: usize,
        len: u64,
    },
    Rename(String, String),
    Remove(String),
    SyncDir,
}

impl FaultyDisk {
    /// Returns an empty disk. A power cut keeps or loses unsynced data in blocks of `block_len`
    /// bytes. Real disks have blocks of 512 or 4096 bytes.
    pub fn new(block_len: usize) -> Self {
        Self::from_state(State {
            block_len,
            inodes: Vec::new(),
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            unsynced_names: Vec::new(),
            faults: Faults::default(),
            history: History::default(),
        })
    }

    fn from_state(mut state: State) -> Self {
        state.begin_history();
        Self {
            state: Arc::new(Mutex::new(state)),
        }
    }

    /// Returns the disk as a power cut would leave it now, with injected faults cleared. `choose`
    /// is called once for the directory operations and once per unsynced block. It receives the
    /// number of possible outcomes and picks one, where 0 means that nothing unsynced survived.
    pub fn crash(&self, choose: &mut dyn FnMut(usize) -> usize) -> Self {
        let mut state = self.copy_state();
        let kept = choose(state.unsynced_names.len() + 1);
        let mut names = state.durable_names.clone();
        for change in state.unsynced_names.drain(..).take(kept) {
            change.apply(&mut names);
        }
        state.durable_names = names.clone();
        state.names = names;
        for inode in state.inodes.iter_mut().filter(|inode| !inode.is_synced()) {
            Arc::make_mut(inode).crash(state.block_len, choose);
        }
        state.faults = Faults::default();
        Self::from_state(state)
    }

    /// Returns the disk as killing the process would leave it now, with injected faults cleared.
    /// All written data survives, but unsynced data remains unsynced.
    pub fn restart(&self) -> Self {
        let mut state = self.copy_state();
        state.faults = Faults::default();
        Self::from_state(state)
    }

    /// Returns the number of changes so far: writes, syncs and directory operations.
    pub fn changes(&self) -> usize {
        self.lock().history.changes.len()
    }

    /// Returns the disk after its first `count` changes.
    pub fn at(&self, count: usize) -> Self {
        let state = self.lock();
        let mut then = state.history.origin.as_deref().unwrap_or(&state).clone();
        for change in &state.history.changes[..count] {
            then.apply(change);
        }
        Self::from_state(then)
    }

    /// Lets `count` writes succeed and fails the next one, which writes only the first half of its
    /// data.
    pub fn fail_write_after(&self, count: u64, kind: ErrorKind) {
        self.lock().faults.write = Some((count, kind));
    }

    /// Lets `count` file syncs succeed and fails the next one.
    pub fn fail_sync_after(&self, count: u64, kind: ErrorKind) {
        self.lock().faults.sync = Some((count, kind));
    }

    /// Limits the total length of all files. Writes above the limit fail with `StorageFull`.
    pub fn set_capacity(&self, bytes: u64) {
        self.lock().faults.capacity = Some(bytes);
    }

    /// Like [`set_capacity`](Self::set_capacity), but writes above the limit fail with
    /// `QuotaExceeded`.
    pub fn set_quota(&self, bytes: u64) {
        let mut state = self.lock();
        state.faults.capacity = Some(bytes);
        state.faults.full = Some(ErrorKind::QuotaExceeded);
    }

    /// Sets whether reads must wait for the device, as with an empty page cache.
    pub fn set_uncached(&self, uncached: bool) {
        self.lock().faults.uncached = uncached;
    }

    /// Returns the names of all files, in alphabetical order.
    pub fn names(&self) -> Vec<String> {
        self.lock().names.keys().cloned().collect()
    }

    /// Returns a file's content, or `None` if the file does not exist.
    pub fn contents(&self, name: &str) -> Option<Vec<u8>> {
        let state = self.lock();
        let number = *state.names.get(name)?;
        let inode = &state.inodes[number];
        let mut bytes = vec![0; inode.len as usize];
        inode.read(state.block_len, &mut bytes, 0);
        Some(bytes)
    }

    /// Makes all reads of these bytes fail, as a bad sector does.
    pub fn fail_reads(&self, name: &str, bytes: Range<u64>) {
        let mut state = self.lock();
        if let Some(inode) = state.names.get(name).copied() {
            state.faults.unreadable.push((inode, bytes));
        }
    }

    /// Durably replaces a file's content, for example to corrupt it. Creates the file if necessary.
    pub fn set_contents(&self, name: &str, bytes: &[u8]) {
        let mut state = self.lock();
        let mut inode = Inode {
            len: bytes.len() as u64,
            ..Inode::default()
        };
        inode.write(state.block_len, bytes, 0);
        inode.sync();
        if let Some(number) = state.names.get(name).copied() {
            state.inodes[number] = inode.into();
        } else {
            let number = state.inodes.len();
            state.inodes.push(inode.into());
            state.names.insert(name.to_owned(), number);
            state.durable_names.insert(name.to_owned(), number);
        }
        state.begin_history();
    }

    /// Runs the [`interleaved`] callback, if any, then locks the state for a change.
    fn change(&self) -> MutexGuard<'_, State> {
        // Take the callback out while it runs, so that its own changes don't re-enter it.
        if let Some(mut between) = BETWEEN.take() {
            between();
            BETWEEN.set(Some(between));
        }
        self.lock()
    }

    /// Returns the state without its history.
    fn copy_state(&self) -> State {
        let mut state = self.lock();
        let history = std::mem::take(&mut state.history);
        let copy = state.clone();
        state.history = history;
        copy
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Files for FaultyDisk {
    type File = FaultyFile;

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.names())
    }

    fn open(&self, name: &str) -> io::Result<FaultyFile> {
        let inode = self.lock().find(name)?;
        Ok(FaultyFile { inode })
    }

    fn read_at(&self, file: &FaultyFile, buf: &mut [u8], offset: u64) -> io::Result<()> {
        let state = self.lock();
        let end = offset + buf.len() as u64;
        if state
            .faults
            .unreadable
            .iter()
            .any(|(inode, bytes)| *inode == file.inode && bytes.start < end && offset < bytes.end)
        {
            return Err(Errno::IO.into());
        }
        state.inodes[file.inode].read(state.block_len, buf, offset);
        Ok(())
    }

    fn len(&self, file: &FaultyFile) -> io::Result<u64> {
        Ok(self.lock().inodes[file.inode].len)
    }
}

impl Disk for FaultyDisk {
    fn create(&self, name: &str, len: u64) -> io::Result<FaultyFile> {
        let mut state = self.change();
        state.check_capacity(len)?;
        state.change(Change::Create(name.to_owned(), len));
        Ok(FaultyFile {
            inode: state.inodes.len() - 1,
        })
    }

    fn read_cached_at(&self, file: &FaultyFile, buf: &mut [u8], offset: u64) -> io::Result<bool> {
        if self.lock().faults.uncached {
            return Ok(false);
        }
        self.read_at(file, buf, offset)?;
        Ok(true)
    }

    fn write_at(
        &self,
        file: &FaultyFile,
        slices: &mut [IoSlice<'_>],
        offset: u64,
    ) -> io::Result<()> {
        let mut state = self.change();
        let mut bytes = Vec::new();
        for slice in slices.iter() {
            bytes.extend_from_slice(slice);
        }
        let end = offset + bytes.len() as u64;
        let old_len = state.inodes[file.inode].len;
        state.check_capacity(end.saturating_sub(old_len))?;
        let error = due(&mut state.faults.write);
        if error.is_some() {
            bytes.truncate(bytes.len() / 2);
        }
        state.change(Change::Write {
            inode: file.inode,
            offset,
            bytes,
        });
        match error {
            Some(kind) => Err(kind.into()),
            None => Ok(()),
        }
    }

    fn sync_data(&self, file: &FaultyFile) -> io::Result<()> {
        let mut state = self.change();
        if let Some(kind) = due(&mut state.faults.sync) {
            state.inode_mut(file.inode).sync_failed = true;
            return Err(kind.into());
        }
        state.change(Change::Sync(file.inode));
        Ok(())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.change();
        state.find(from)?;
        state.change(Change::Rename(from.to_owned(), to.to_owned()));
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = self.change();
        state.find(name)?;
        state.change(Change::Remove(name.to_owned()));
        Ok(())
    }

    fn discard(&self, name: &str) -> io::Result<()> {
        {
            let mut state = self.change();
            let inode = state.find(name)?;
            let len = state.inodes[inode].len / 2;
            state.change(Change::Shorten { inode, len });
        }
        self.remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.change().change(Change::SyncDir);
        Ok(())
    }

    fn space(&self) -> io::Result<Space> {
        let state = self.lock();
        let total = state.faults.capacity.unwrap_or(UNBOUNDED);
        Ok(Space {
            available: total.saturating_sub(state.used()),
            total,
        })
    }
}

/// Counts down to an injected fault. Returns the error if this operation must fail.
fn due(fault: &mut Option<(u64, ErrorKind)>) -> Option<ErrorKind> {
    let (left, kind) = fault.as_mut()?;
    if *left == 0 {
        let kind = *kind;
        *fault = None;
        return Some(kind);
    }
    *left -= 1;
    None
}

impl State {
    /// Forgets all changes, so that the history begins with this state.
    fn begin_history(&mut self) {
        self.history = History::default();
        let origin = Arc::new(self.clone());
        self.history.origin = Some(origin);
    }

    /// Returns the number of the file's inode.
    fn find(&self, name: &str) -> io::Result<usize> {
        match self.names.get(name) {
            Some(inode) => Ok(*inode),
            None => Err(ErrorKind::NotFound.into()),
        }
    }

    fn check_capacity(&self, more: u64) -> io::Result<()> {
        let Some(capacity) = self.faults.capacity else {
            return Ok(());
        };
        if more == 0 || self.used() + more <= capacity {
            return Ok(());
        }
        let kind = self.faults.full.unwrap_or(ErrorKind::StorageFull);
        Err(kind.into())
    }

    fn used(&self) -> u64 {
        self.names
            .values()
            .map(|inode| self.inodes[*inode].len)
            .sum()
    }

    fn change(&mut self, change: Change) {
        self.apply(&change);
        self.history.changes.push(change);
    }

    fn inode_mut(&mut self, inode: usize) -> &mut Inode {
        Arc::make_mut(&mut self.inodes[inode])
    }

    fn apply(&mut self, change: &Change) {
        let block_len = self.block_len;
        match change {
            Change::Create(name, len) => {
                self.inodes.push(Arc::new(Inode {
                    len: *len,
                    ..Inode::default()
                }));
                let inode = self.inodes.len() - 1;
                self.change_name(NameChange::Link(name.clone(), inode));
            }
            Change::Write {
                inode,
                offset,
                bytes,
            } => self.inode_mut(*inode).write(block_len, bytes, *offset),
            Change::Sync(inode) => self.inode_mut(*inode).sync(),
            Change::Shorten { inode, len } => self.inode_mut(*inode).shorten(block_len, *len),
            Change::Rename(from, to) => {
                self.change_name(NameChange::Rename(from.clone(), to.clone()))
            }
            Change::Remove(name) => self.change_name(NameChange::Remove(name.clone())),
            Change::SyncDir => {
                self.durable_names = self.names.clone();
                self.unsynced_names.clear();
            }
        }
    }

    fn change_name(&mut self, change: NameChange) {
        change.apply(&mut self.names);
        self.unsynced_names.push(change);
    }
}

impl NameChange {
    fn apply(&self, names: &mut BTreeMap<String, usize>) {
        match self {
            Self::Link(name, inode) => {
                names.insert(name.clone(), *inode);
            }
            Self::Rename(from, to) => {
                if let Some(inode) = names.remove(from) {
                    names.insert(to.clone(), inode);
                }
            }
            Self::Remove(name) => {
                names.remove(name);
            }
        }
    }
}

impl Inode {
    fn is_synced(&self) -> bool {
        !self.sync_failed && self.blocks.values().all(|block| block.unsynced.is_empty())
    }

    fn read(&self, block_len: usize, buf: &mut [u8], offset: u64) {
        for part in split_into_blocks(block_len, offset, buf.len()) {
            let block = self.blocks.get(&part.block);
            let target = &mut buf[part.in_bytes];
            match block.and_then(Block::current) {
                Some(block) => target.copy_from_slice(&block[part.in_block]),
                None => target.fill(0),
            }
        }
    }

    fn write(&mut self, block_len: usize, bytes: &[u8], offset: u64) {
        self.len = self.len.max(offset + bytes.len() as u64);
        for part in split_into_blocks(block_len, offset, bytes.len()) {
            let block = self.blocks.entry(part.block).or_default();
            let mut new = match block.current() {
                Some(old) => old.to_vec(),
                None => vec![0; block_len],
            };
            let target = &mut new[part.in_block];
            let source = &bytes[part.in_bytes];
            if target != source {
                target.copy_from_slice(source);
                block.unsynced.push(new);
            }
        }
    }

    fn shorten(&mut self, block_len: usize, len: u64) {
        self.len = len;
        self.blocks
            .retain(|block, _| block * (block_len as u64) < len);
    }

    fn sync(&mut self) {
        if self.sync_failed {
            return;
        }
        for block in self.blocks.values_mut() {
            if let Some(last) = block.unsynced.pop() {
                block.durable = Some(last);
                block.unsynced.clear();
            }
        }
    }

    fn crash(&mut self, block_len: usize, choose: &mut dyn FnMut(usize) -> usize) {
        self.sync_failed = false;
        for block in self.blocks.values_mut() {
            block.crash(block_len, choose);
        }
    }
}

impl Block {
    fn current(&self) -> Option<&[u8]> {
        self.unsynced
            .last()
            .or(self.durable.as_ref())
            .map(Vec::as_slice)
    }

    /// Chooses one outcome: the old content, each version since the last sync, or a torn write with
    /// either half of the last version.
    fn crash(&mut self, block_len: usize, choose: &mut dyn FnMut(usize) -> usize) {
        let Some(new) = self.unsynced.last() else {
            return;
        };
        let old = self.durable.take().unwrap_or_else(|| vec![0; block_len]);
        let (old_start, old_end) = old.split_at(block_len / 2);
        let (new_start, new_end) = new.split_at(block_len / 2);
        let torn_end = [new_start, old_end].concat();
        let torn_start = [old_start, new_end].concat();
        let mut outcomes = vec![old];
        outcomes.append(&mut self.unsynced);
        outcomes.push(torn_end);
        outcomes.push(torn_start);
        let chosen = choose(outcomes.len());
        self.durable = Some(outcomes.swap_remove(chosen));
    }
}

/// The part of a read or write that is in one block.
struct BlockPart {
    /// Number of the block.
    block: u64,
    in_block: Range<usize>,
    /// Range in the bytes of the read or write.
    in_bytes: Range<usize>,
}

/// Splits a read or write of `len` bytes at `offset`.
fn split_into_blocks(block_len: usize, offset: u64, len: usize) -> Vec<BlockPart> {
    let mut parts = Vec::new();
    let mut done = 0;
    while done < len {
        let position = offset + done as u64;
        let start = (position % block_len as u64) as usize;
        let part_len = (block_len - start).min(len - done);
        parts.push(BlockPart {
            block: position / block_len as u64,
            in_block: start..start + part_len,
            in_bytes: done..done + part_len,
        });
        done += part_len;
    }
    parts
}
