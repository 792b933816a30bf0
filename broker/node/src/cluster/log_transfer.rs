//! Transfers all files of the log to another node, and continues after a broken connection.
//!
//! 1. The sender lists its files: a [`FileFrame`] for each, and then `None`.
//! 2. The receiver deletes the files of earlier attempts that are not listed.
//! 3. For each file, the receiver sends the [`Prefix`] that it has. The sender answers with the offset from which it sends the
//!    file, as a little-endian `u64`, and then sends the bytes. The offset is 0 if its file begins with other bytes.
//!
//! The comparison of the bytes makes it safe to continue with another leader.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};

use anyhow::{Context, ensure};
use aws_lc_rs::digest;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::task::block_in_place;
use warren_storage::{Disk, Files, LogFile, begin_file, continue_file};

use super::sender::send_bytes;
use super::wire::{self, FileFrame};

/// Number of bytes that are read at once, and written between two syncs.
const STEP: u64 = 1 << 20;

/// The beginning of a file that the receiver has.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Prefix {
    /// Number of bytes.
    len: u64,
    /// SHA-256 of these bytes. A CRC would not do, because it is the same for all blocks that end with their own CRC.
    digest: Vec<u8>,
}

/// Computes a [`Prefix`].
struct PrefixHasher {
    len: u64,
    context: digest::Context,
}

impl PrefixHasher {
    fn new() -> Self {
        Self {
            len: 0,
            context: digest::Context::new(&digest::SHA256),
        }
    }

    fn add(&mut self, bytes: &[u8]) {
        self.len += bytes.len() as u64;
        self.context.update(bytes);
    }

    fn prefix(&self) -> Prefix {
        Prefix {
            len: self.len,
            digest: self.context.clone().finish().as_ref().to_vec(),
        }
    }
}

/// Sends the parts of `files` that the receiver lacks.
pub(super) async fn send<D: Disk>(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    files: Vec<LogFile<D>>,
) -> anyhow::Result<()> {
    for file in &files {
        let frame = FileFrame {
            name: file.name().to_owned(),
            len: file.file_len(),
            used: file.used_len(),
        };
        wire::send(stream, &Some(frame)).await?;
    }
    wire::send(stream, &None::<FileFrame>).await?;
    for mut file in files {
        let kept: Prefix = wire::receive(stream).await?;
        let mut offset = kept.len;
        if block_in_place(|| read_prefix(&mut file, kept.len))? != kept {
            file.rewind();
            offset = 0;
        }
        stream.write_u64_le(offset).await?;
        send_bytes(stream, file).await?;
    }
    Ok(())
}

/// Reads the first `len` bytes of a file, or all of a shorter one.
fn read_prefix(file: &mut impl Read, len: u64) -> io::Result<Prefix> {
    let mut hasher = PrefixHasher::new();
    let mut buffer = vec![0; len.min(STEP) as usize];
    let mut prefix = file.take(len);
    loop {
        let count = prefix.read(&mut buffer)?;
        if count == 0 {
            return Ok(hasher.prefix());
        }
        hasher.add(&buffer[..count]);
    }
}

/// A copy of another node's log, which can take several connections.
pub(super) struct LogCopy<D> {
    disk: D,
    files: BTreeMap<String, CopiedFile>,
}

/// A file that the copy has created.
struct CopiedFile {
    /// Length of the file. `None`: a write has failed, so its content is unknown.
    len: Option<u64>,
    /// The synced part. The rest of the file has only zeros.
    written: PrefixHasher,
}

impl<D: Disk> LogCopy<D> {
    /// Begins a copy in a directory without a log.
    pub(super) fn new(disk: D) -> Self {
        Self {
            disk,
            files: BTreeMap::new(),
        }
    }

    /// Receives the rest of the log, and returns its size in bytes. `report` gets the number of stored bytes and that size.
    ///
    /// After an error, and after the future is dropped, the next call continues the copy.
    pub(super) async fn receive(
        &mut self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
        mut report: impl FnMut(u64, u64),
    ) -> anyhow::Result<u64> {
        let mut frames = Vec::new();
        while let Some(frame) = wire::receive::<Option<FileFrame>>(stream).await? {
            frames.push(frame);
        }
        block_in_place(|| self.remove_unlisted(&frames))?;
        let total = frames.iter().map(|frame| frame.used).sum();
        let mut complete = 0;
        for frame in &frames {
            self.receive_file(stream, frame, |stored| report(complete + stored, total))
                .await
                .with_context(|| format!("cannot copy {}", frame.name))?;
            complete += frame.used;
        }
        block_in_place(|| self.disk.sync_dir())?;
        Ok(total)
    }

    /// Removes the files that the sender has deleted since the last attempt.
    fn remove_unlisted(&mut self, frames: &[FileFrame]) -> io::Result<()> {
        let listed: BTreeSet<&str> = frames.iter().map(|frame| frame.name.as_str()).collect();
        for name in self.disk.list()? {
            if self.files.contains_key(&name) && !listed.contains(name.as_str()) {
                self.disk.remove(&name)?;
            }
        }
        self.files.retain(|name, _| listed.contains(name.as_str()));
        Ok(())
    }

    /// Receives the rest of a file. `report` gets the number of its stored bytes.
    async fn receive_file(
        &mut self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
        frame: &FileFrame,
        mut report: impl FnMut(u64),
    ) -> anyhow::Result<()> {
        let kept = match self.files.get(&frame.name) {
            Some(copied) if copied.len == Some(frame.len) => copied.written.prefix(),
            _ => PrefixHasher::new().prefix(),
        };
        wire::send(stream, &kept).await?;
        let offset = stream.read_u64_le().await?;
        ensure!(
            offset == 0 || offset == kept.len,
            "the sender continues at byte {offset}, but this node has {} bytes",
            kept.len
        );
        let disk = &self.disk;
        let name = &frame.name;
        let copied = self
            .files
            .entry(name.clone())
            .or_insert_with(|| CopiedFile {
                len: None,
                written: PrefixHasher::new(),
            });
        let file = if offset == 0 {
            copied.len = None;
            copied.written = PrefixHasher::new();
            block_in_place(|| begin_file(disk, name, frame.len, frame.used))?
        } else {
            block_in_place(|| Files::open(disk, name))?
        };
        copied.len = Some(frame.len);
        report(offset);
        let mut buffer = vec![0; STEP as usize];
        while copied.written.len < frame.used {
            let offset = copied.written.len;
            let step = &mut buffer[..(frame.used - offset).min(STEP) as usize];
            stream.read_exact(step).await?;
            if let Err(error) = block_in_place(|| continue_file(disk, &file, step, offset)) {
                copied.len = None;
                return Err(error.into());
            }
            copied.written.add(step);
            report(copied.written.len);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;
    use warren_storage::{FaultyDisk, Kind, Log, Options, Record, Tag};

    use super::*;

    /// Returns a log whose records are filled with `byte`. Every log has other segment headers.
    fn log(byte: u8, records: usize) -> Log<FaultyDisk> {
        let options = Options {
            segment_len: 16_384,
            epoch_seed: byte.into(),
            first_segment_len: 16_384,
            ..Options::default()
        };
        let mut log = Log::open(FaultyDisk::new(512), options, |_| {}).unwrap();
        append(&mut log, byte, records);
        log
    }

    fn append(log: &mut Log<FaultyDisk>, byte: u8, records: usize) {
        let tag = Tag {
            kind: Kind::Entry,
            shard: 0,
        };
        for _ in 0..records {
            let record = Record::new(tag, vec![vec![byte; 1_000].into()]).unwrap();
            log.append(&record).unwrap();
        }
        log.sync().unwrap();
    }

    /// Copies a log, and checks that the copy has its files and no others.
    async fn copy_and_compare(copy: &mut LogCopy<FaultyDisk>, log: &Log<FaultyDisk>) {
        let (mut sender, mut receiver) = duplex(1_000);
        let files = || log.retention().files().unwrap();
        let (sent, received) = tokio::join!(
            send(&mut sender, files()),
            copy.receive(&mut receiver, |_, _| ())
        );
        sent.unwrap();
        received.unwrap();
        assert_eq!(copy.disk.list().unwrap().len(), files().len());
        for mut file in files() {
            let mut expected = Vec::new();
            file.read_to_end(&mut expected).unwrap();
            expected.resize(file.file_len() as usize, 0);
            assert!(copy.disk.contents(file.name()).unwrap() == expected);
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn continued_copy_has_the_files_of_its_last_sender() {
        let mut copy = LogCopy::new(FaultyDisk::new(512));
        let mut first = log(1, 10);
        copy_and_compare(&mut copy, &first).await;
        append(&mut first, 1, 10);
        copy_and_compare(&mut copy, &first).await;
        // The files have the same names and lengths, but other records. The last ones do not exist.
        copy_and_compare(&mut copy, &log(2, 7)).await;
    }
}
