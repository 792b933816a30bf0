//! Reads and writes the member file, which persists this node's id, vote and membership. See [`MemberFile`] for the format.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::iter;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use anyhow::Context;
use parking_lot::Mutex;
use tracing::warn;
use warren_platform::random::random;
use warren_replication::{MemberFile, NodeId, SlotWrite, Slots};

const FILE_NAME: &str = "members";

/// The open member file of this node.
pub(super) struct StoredMemberFile {
    path: PathBuf,
    /// Locked while writing. `None` after a failed write, because another write could overwrite the only intact slot.
    open: Mutex<Option<OpenFile>>,
}

struct OpenFile {
    file: File,
    slots: Slots,
}

impl StoredMemberFile {
    /// Returns whether a data directory has a member file.
    pub(super) fn exists(data_dir: &Path) -> bool {
        data_dir.join(FILE_NAME).exists()
    }

    /// Opens the member file and returns it with its contents. If it is missing, creates one with a random node id, and also a
    /// new cluster if `founds` is set.
    pub(super) fn open(data_dir: &Path, founds: bool) -> anyhow::Result<(Self, MemberFile)> {
        let path = data_dir.join(FILE_NAME);
        let cannot = |action| format!("cannot {action} {}", path.display());
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Self::replace(data_dir, founds.then(random));
            }
            read => read.with_context(|| cannot("read"))?,
        };
        let (slots, content) = Slots::read(&bytes).with_context(|| cannot("read"))?;
        let file = File::options()
            .read(true)
            .write(true)
            .open(&path)
            .with_context(|| cannot("write"))?;
        file.sync_data().with_context(|| cannot("sync"))?;
        let open = Mutex::new(Some(OpenFile { file, slots }));
        Ok((Self { path, open }, content))
    }

    /// Replaces the file with one for a new node. If `cluster` is given, the node is that cluster's only member.
    pub(super) fn replace(
        data_dir: &Path,
        cluster: Option<u128>,
    ) -> anyhow::Result<(Self, MemberFile)> {
        let path = data_dir.join(FILE_NAME);
        create(&path, cluster)
            .with_context(|| format!("cannot create the file {}", path.display()))?;
        Self::open(data_dir, false)
    }

    /// Writes and syncs the content. Call [`write_second_copy`](Self::write_second_copy) later.
    pub(super) fn save(&self, content: &MemberFile) -> anyhow::Result<()> {
        self.change(|file, slots| write(file, &slots.save(content)))
    }

    /// See [`Slots::second_copy`].
    pub(super) fn write_second_copy(&self) -> anyhow::Result<()> {
        self.change(|file, slots| {
            iter::from_fn(|| slots.second_copy()).try_for_each(|it| write(file, &it))
        })
    }

    /// Recreates the file if another program has deleted or replaced it. Otherwise the node would lose its id or vote on restart.
    pub(super) fn restore(&self) -> anyhow::Result<()> {
        let mut locked = self.open.lock();
        let open = locked.as_mut().context("an earlier write has failed")?;
        let metadata = open.file.metadata()?;
        if fs::metadata(&self.path).is_ok_and(|named| named.ino() == metadata.ino()) {
            return Ok(());
        }
        let mut bytes = vec![0; usize::try_from(metadata.len())?];
        open.file.read_exact_at(&mut bytes, 0)?;
        open.file = create_with(&self.path, &bytes)
            .with_context(|| format!("cannot recreate the deleted file {}", self.path.display()))?;
        warn!(file = %self.path.display(), "another program deleted or replaced the member file; restored it");
        Ok(())
    }

    fn change(
        &self,
        write: impl FnOnce(&File, &mut Slots) -> io::Result<()>,
    ) -> anyhow::Result<()> {
        self.restore()?;
        let mut locked = self.open.lock();
        let mut open = locked.take().context("an earlier write has failed")?;
        write(&open.file, &mut open.slots)
            .with_context(|| format!("cannot write {}", self.path.display()))?;
        *locked = Some(open);
        Ok(())
    }
}

fn write(file: &File, write: &SlotWrite) -> io::Result<()> {
    file.write_all_at(&write.bytes, write.offset)?;
    file.sync_data()
}

/// Returns the id for a new node.
pub(super) fn random_id() -> NodeId {
    NodeId((random() as u64).max(1))
}

/// Creates the member file for a new node. If `cluster` is given, the node is that cluster's only voter.
fn create(path: &Path, cluster: Option<u128>) -> io::Result<()> {
    let mut content = MemberFile::new(random_id());
    if let Some(cluster) = cluster {
        content.found(cluster);
    }
    create_with(path, &content.encode().repeat(2)).map(drop)
}

/// Creates or replaces a file durably, and returns it.
fn create_with(path: &Path, bytes: &[u8]) -> io::Result<File> {
    let unfinished = path.with_extension("new");
    fs::write(&unfinished, bytes)?;
    let file = File::options().read(true).write(true).open(&unfinished)?;
    file.sync_all()?;
    fs::rename(&unfinished, path)?;
    if let Some(directory) = path.parent() {
        File::open(directory)?.sync_all()?;
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_node_founds_a_cluster_once() {
        let directory = tempfile::tempdir().expect("created");
        let (stored, mut content) =
            StoredMemberFile::open(directory.path(), true).expect("created");
        assert_eq!(content.membership.current.voters, [content.node]);
        content.term = 7;
        content.revision += 1;
        stored.save(&content).expect("written");
        let (_, found) = StoredMemberFile::open(directory.path(), true).expect("read");
        assert_eq!(found, content);
        stored.write_second_copy().expect("written");
        let bytes = fs::read(directory.path().join("members")).expect("read");
        assert_eq!(bytes, content.encode().repeat(2));
    }

    #[test]
    fn deleted_or_replaced_file_is_restored() {
        let directory = tempfile::tempdir().expect("created");
        let path = directory.path().join(FILE_NAME);
        let read = || {
            StoredMemberFile::open(directory.path(), false)
                .expect("read")
                .1
        };
        let (stored, mut content) =
            StoredMemberFile::open(directory.path(), true).expect("created");
        fs::remove_file(&path).expect("deleted");
        stored.restore().expect("restored");
        assert_eq!(read(), content);

        create(&path, None).expect("replaced");
        content.revision += 1;
        stored.save(&content).expect("written");
        assert_eq!(read(), content);
    }

    #[test]
    fn corrupt_file_is_an_error() {
        let directory = tempfile::tempdir().expect("created");
        fs::write(
            directory.path().join("members"),
            [0; 2 * warren_replication::SLOT_LEN],
        )
        .expect("written");
        let error = StoredMemberFile::open(directory.path(), true)
            .err()
            .expect("corrupt");
        assert!(format!("{error:#}").contains("corrupt"), "{error:#}");
    }
}
