//! Resumable transfer of all log files to another node.
//!
//! 1. The sender lists its files: one [`FileFrame`] each, followed by `None`.
//! 2. The receiver deletes unlisted files left by earlier attempts.
//! 3. For each file, the receiver sends the [`Prefix`] that it already has. The sender replies with the offset to resume from, as
//!    a little-endian `u64`, followed by the data. The offset is 0 if the prefix doesn't match.
//!
//! Because prefixes are compared by content, it is safe to resume from a different leader.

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

/// Bytes per read, and between syncs.
const STEP: u64 = 1 << 20;

/// Identifies the leading bytes of a file that the receiver already has.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Prefix {
    /// Number of bytes.
    len: u64,
    /// SHA-256 of the prefix. A CRC won't do: all blocks that end in their own CRC have the same CRC.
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

/// Hashes the first `len` bytes of a file, or the whole file if it is shorter.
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

/// The receiving side of a log transfer, which may span several connections.
pub(super) struct LogCopy<D> {
    disk: D,
    files: BTreeMap<String, CopiedFile>,
}

/// A file that this transfer has created.
struct CopiedFile {
    /// File length, or `None` if a failed write has left the contents unknown.
    len: Option<u64>,
    /// Hash of the synced prefix. The rest of the file is zeros.
    written: PrefixHasher,
}

impl<D: Disk> LogCopy<D> {
    /// Starts a transfer into a directory that contains no log.
    pub(super) fn new(disk: D) -> Self {
        Self {
            disk,
            files: BTreeMap::new(),
        }
    }

    /// Receives the rest of the log and returns its total size in bytes. Calls `report` with the bytes stored so far and the
    /// total.
    ///
    /// After an error or cancellation, call it again to resume.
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

    /// Receives the rest of a file, calling `report` with the bytes stored so far.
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
            "the sender resumed at byte {offset}, but this node has {} bytes",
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

    /// Returns a log whose records are filled with `byte`. Segment headers differ for each `byte`.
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

    /// Copies a log and checks that the copy contains exactly the same files.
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
        // Same file names and lengths but different records, and the last files are missing.
        copy_and_compare(&mut copy, &log(2, 7)).await;
    }

    #[test]
    fn prefix_format_is_stable() {
        let json = r#"{"len":7,"digest":[1,2]}"#;
        let prefix: Prefix = serde_json::from_str(json).unwrap();
        assert_eq!(serde_json::to_string(&prefix).unwrap(), json);
    }
}
