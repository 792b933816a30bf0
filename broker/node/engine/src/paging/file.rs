//! The temporary files that hold paged-out data.
//!
//! A file is unlinked right after it is created, so the kernel frees its space when the last page
//! is dropped or the process ends. Pages are appended, and no byte of a file is written twice. A
//! page of a queue is a series of messages:
//!
//! ```text
//! message  checksum u32 | layout, 8 bytes | bytes of the message
//! ```
//!
//! The checksum is a CRC-32C of the message's offset in the file, its [layout](Message::layout) and
//! its bytes.

use std::fs::{self, File};
use std::io::{self, IoSliceMut};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use bytes::{Buf, Bytes};
use rustix::fs::{Mode, OFlags};
use rustix::io::{ReadWriteFlags, preadv2};
use tokio::task::block_in_place;
use tracing::error;
use warren_model::Message;
use warren_queue::{Page, PagedMessage};

use super::upkeep::{PageFile, Upkeep};
use crate::limits::PAGE_BYTES;

/// Temporary name of a page file, until it is unlinked.
const FILE_NAME: &str = "pages";

/// File size at which a new page file is started. File systems without hole punching can free only
/// whole files.
const FILE_BYTES: u64 = 256 << 20;

/// Size of the checksum and layout that precede each paged message.
const HEAD_LEN: usize = 12;

/// Appends pages to the newest file.
pub(super) struct PageFiles {
    directory: PathBuf,
    upkeep: Upkeep,
    newest: Weak<PageFile>,
    /// Length of the newest file.
    end: u64,
}

impl PageFiles {
    pub(super) fn new(directory: PathBuf, upkeep: Upkeep) -> Self {
        Self {
            directory,
            upkeep,
            newest: Weak::new(),
            end: 0,
        }
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Writes `messages` as one page and returns their locations. Doesn't sync.
    pub(super) fn write(&mut self, messages: &[Message]) -> io::Result<Vec<PagedMessage>> {
        let size: usize = messages.iter().map(Message::size).sum();
        let len = HEAD_LEN * messages.len() + size;
        let page = self.append(len, size, |file, start| {
            write_messages(file, start, messages)
        })?;
        let page: Arc<dyn Page> = Arc::new(page);
        let mut places = Vec::with_capacity(messages.len());
        let mut offset = 0;
        for message in messages {
            let size = message.size() as u32;
            places.push(PagedMessage {
                page: Arc::clone(&page),
                offset,
                size,
            });
            offset += HEAD_LEN as u32 + size;
        }
        Ok(places)
    }

    /// Writes `bytes` as one raw page. Doesn't sync.
    pub(super) fn write_bytes(&mut self, bytes: &[u8]) -> io::Result<FilePage> {
        let len = bytes.len();
        self.append(len, len, |file, start| file.write_all_at(bytes, start))
    }

    /// Appends a page of `len` bytes, which `write` fills starting at the given offset. For `size`,
    /// see [`Page::size`].
    fn append(
        &mut self,
        len: usize,
        size: usize,
        write: impl FnOnce(&File, u64) -> io::Result<()>,
    ) -> io::Result<FilePage> {
        let file = self.file()?;
        let range = self.end..self.end + len as u64;
        self.end = range.end;
        let written = write(&file.file, range.start);
        // If the write has failed, dropping the page frees what was written.
        self.upkeep.written(&file, len as u64);
        let page = FilePage {
            file,
            range,
            size: size as u64,
            upkeep: self.upkeep.clone(),
        };
        written?;
        Ok(page)
    }

    /// Returns the file for the next page.
    fn file(&mut self) -> io::Result<Arc<PageFile>> {
        if let Some(file) = self.newest.upgrade()
            && self.end < FILE_BYTES
        {
            return Ok(file);
        }
        let path = self.directory.join(FILE_NAME);
        let flags =
            OFlags::RDWR | OFlags::CREATE | OFlags::TRUNC | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::open(&path, flags, Mode::RUSR | Mode::WUSR)?);
        fs::remove_file(&path)?;
        let file = Arc::new(PageFile::new(file));
        self.newest = Arc::downgrade(&file);
        self.end = 0;
        Ok(file)
    }
}

/// Writes `messages` from the offset `start` on.
fn write_messages(file: &File, mut start: u64, messages: &[Message]) -> io::Result<()> {
    let mut buffer = Vec::new();
    for message in messages {
        let layout = message.layout();
        let bytes = message.as_bytes();
        let offset = start + buffer.len() as u64;
        buffer.extend_from_slice(&checksum(offset, layout, bytes).to_le_bytes());
        buffer.extend_from_slice(&layout);
        if bytes.len() <= PAGE_BYTES {
            buffer.extend_from_slice(bytes);
            continue;
        }
        // Write a large message directly rather than copying it, since memory is already short.
        for part in [&buffer[..], bytes] {
            file.write_all_at(part, start)?;
            start += part.len() as u64;
        }
        buffer.clear();
    }
    file.write_all_at(&buffer, start)
}

fn checksum(offset: u64, layout: [u8; 8], bytes: &[u8]) -> u32 {
    let parts = [&offset.to_le_bytes()[..], &layout, bytes];
    parts.into_iter().fold(0, crc32c::crc32c_append)
}

/// A range of a file.
#[derive(Debug)]
pub(super) struct FilePage {
    file: Arc<PageFile>,
    range: Range<u64>,
    /// See [`Page::size`].
    size: u64,
    upkeep: Upkeep,
}

impl FilePage {
    /// Reads `len` bytes at `offset` in this page.
    pub(super) fn read_bytes(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        read_at(&self.file.file, self.range.start + offset, len)
    }
}

impl Page for FilePage {
    fn read(&self, offset: u32, size: u32) -> Option<Message> {
        let offset = self.range.start + u64::from(offset);
        let mut bytes = match read_at(&self.file.file, offset, HEAD_LEN + size as usize) {
            Ok(bytes) => bytes,
            Err(error) => {
                error!(%error, "cannot read a transient message from the disk");
                return None;
            }
        };
        let expected = bytes.get_u32_le();
        let mut layout = [0; 8];
        bytes.copy_to_slice(&mut layout);
        if checksum(offset, layout, &bytes) != expected {
            return None;
        }
        Message::from_layout(layout, bytes)
    }

    fn read_start(&self, offset: u32, len: u32) -> Option<Message> {
        let offset = self.range.start + u64::from(offset);
        let mut bytes = read_at(&self.file.file, offset, HEAD_LEN + len as usize).ok()?;
        let _checksum = bytes.get_u32_le();
        let mut layout = [0; 8];
        bytes.copy_to_slice(&mut layout);
        Message::from_layout(layout, bytes)
    }

    fn size(&self) -> u64 {
        self.size
    }
}

impl Drop for FilePage {
    fn drop(&mut self) {
        self.upkeep.release(&self.file, self.range.clone());
    }
}

/// Reads from the page cache if possible. Otherwise the runtime moves other tasks off this thread while it waits for the
/// disk.
fn read_at(file: &File, offset: u64, len: usize) -> io::Result<Bytes> {
    let mut bytes = vec![0; len];
    let slices = &mut [IoSliceMut::new(&mut bytes)];
    let cached = preadv2(file, slices, offset, ReadWriteFlags::NOWAIT).unwrap_or(0);
    if cached < len {
        block_in_place(|| file.read_exact_at(&mut bytes[cached..], offset + cached as u64))?;
    }
    Ok(Bytes::from(bytes))
}

#[cfg(test)]
mod tests {
    use prometheus::IntGauge;
    use tempfile::TempDir;
    use warren_model::command::{Attributes, PublishHead};

    use super::*;

    fn message(body: &[u8]) -> Message {
        let head = PublishHead {
            exchange_len: 1,
            routing_key_len: 2,
            header_len: 3,
            body_len: body.len() as u32,
            attributes: Attributes {
                dead_letter: true,
                ..Attributes::default()
            },
        };
        let mut command = Vec::new();
        head.encode(std::iter::empty(), &mut command);
        command.extend_from_slice(b"ekkhhh");
        command.extend_from_slice(body);
        Message::from_publish(command.into()).unwrap()
    }

    fn files_in(directory: &TempDir) -> PageFiles {
        let upkeep = Upkeep::start(IntGauge::new("paged", "paged").unwrap()).unwrap();
        PageFiles::new(directory.path().to_owned(), upkeep)
    }

    fn read(paged: &PagedMessage) -> Option<Message> {
        paged.page.read(paged.offset, paged.size)
    }

    #[test]
    fn start_of_a_message_is_read_without_its_body() {
        let directory = TempDir::new().unwrap();
        let messages = [message(b"first"), message(b"second")];
        let paged = files_in(&directory).write(&messages).unwrap().remove(1);
        let start = paged.page.read_start(paged.offset, 7).unwrap();
        assert_eq!((start.header(), start.body()), (&b"hhh"[..], &b"s"[..]));
        assert_eq!(paged.page.read_start(paged.offset, 5), None);
    }

    #[test]
    fn messages_of_any_size_return_unchanged_and_leave_no_file() {
        let directory = TempDir::new().unwrap();
        let mut files = files_in(&directory);
        let messages = [0, 10, PAGE_BYTES + 1, 5].map(|len| message(&vec![7; len]));
        for _ in 0..2 {
            let paged = files.write(&messages).unwrap();
            assert!(paged.iter().map(read).eq(messages.clone().map(Some)));
        }
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    }

    #[test]
    fn changed_or_misplaced_message_is_not_returned() {
        let directory = TempDir::new().unwrap();
        let mut files = files_in(&directory);
        let paged = files
            .write(&[b"a", b"b", b"c"].map(|body| message(body)))
            .unwrap();
        let file = &files.file().unwrap().file;
        let first = read_at(file, 0, paged[1].offset as usize).unwrap();
        file.write_all_at(&first, paged[1].offset.into()).unwrap();
        file.write_all_at(b"x", files.end - 1).unwrap();
        assert!(paged.iter().map(read).eq([Some(message(b"a")), None, None]));
    }
}
