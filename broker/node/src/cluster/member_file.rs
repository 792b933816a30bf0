//! The member file in the data directory. [`MemberFile`] describes its format.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::iter;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use warren_platform::random::random;
use warren_platform::sync::Mutex;
use warren_replication::{MemberFile, NodeId, SlotWrite, Slots};

const FILE_NAME: &str = "members";

/// The open member file of this node.
pub(super) struct StoredMemberFile {
    path: PathBuf,
    file: File,
    /// Locked during a write. `None`: a write has failed, so the next one could replace the only complete slot.
    slots: Mutex<Option<Slots>>,
}

impl StoredMemberFile {
    /// Returns whether a data directory has a member file.
    pub(super) fn exists(data_dir: &Path) -> bool {
        data_dir.join(FILE_NAME).exists()
    }

    /// Opens the member file, and returns it with its content. A new node gets a random id. `founds`: whether
    /// it creates a cluster, too.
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
            .write(true)
            .open(&path)
            .with_context(|| cannot("write"))?;
        file.sync_data().with_context(|| cannot("sync"))?;
        let slots = Mutex::new(Some(slots));
        Ok((Self { path, file, slots }, content))
    }

    /// Replaces the file by that of a new node. `cluster`: the cluster whose only member it is.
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
        self.change(|slots| self.write(&slots.save(content)))
    }

    /// See [`Slots::second_copy`].
    pub(super) fn write_second_copy(&self) -> anyhow::Result<()> {
        self.change(|slots| {
            iter::from_fn(|| slots.second_copy()).try_for_each(|it| self.write(&it))
        })
    }

    fn change(&self, write: impl FnOnce(&mut Slots) -> anyhow::Result<()>) -> anyhow::Result<()> {
        let mut locked = self.slots.lock();
        let mut slots = locked.take().context("an earlier write has failed")?;
        write(&mut slots)?;
        *locked = Some(slots);
        Ok(())
    }

    fn write(&self, write: &SlotWrite) -> anyhow::Result<()> {
        self.file
            .write_all_at(&write.bytes, write.offset)
            .and_then(|()| self.file.sync_data())
            .with_context(|| format!("cannot write {}", self.path.display()))
    }
}

/// Returns the id for a new node.
pub(super) fn random_id() -> NodeId {
    NodeId((random() as u64).max(1))
}

/// Creates the file of a new node. `cluster`: the cluster whose only voter it is.
fn create(path: &Path, cluster: Option<u128>) -> io::Result<()> {
    let mut content = MemberFile::new(random_id());
    if let Some(cluster) = cluster {
        content.found(cluster);
    }
    let unfinished = path.with_extension("new");
    fs::write(&unfinished, content.encode().repeat(2))?;
    File::open(&unfinished)?.sync_all()?;
    fs::rename(&unfinished, path)?;
    if let Some(folder) = path.parent() {
        File::open(folder)?.sync_all()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_node_founds_a_cluster_once() {
        let folder = tempfile::tempdir().expect("created");
        let (stored, mut content) = StoredMemberFile::open(folder.path(), true).expect("created");
        assert_eq!(content.membership.current.voters, [content.node]);
        content.term = 7;
        content.revision += 1;
        stored.save(&content).expect("written");
        let (_, found) = StoredMemberFile::open(folder.path(), true).expect("read");
        assert_eq!(found, content);
        stored.write_second_copy().expect("written");
        let bytes = fs::read(folder.path().join("members")).expect("read");
        assert_eq!(bytes, content.encode().repeat(2));
    }

    #[test]
    fn damaged_file_is_an_error() {
        let folder = tempfile::tempdir().expect("created");
        fs::write(
            folder.path().join("members"),
            [0; 2 * warren_replication::SLOT_LEN],
        )
        .expect("written");
        let error = StoredMemberFile::open(folder.path(), true)
            .err()
            .expect("damaged");
        assert!(format!("{error:#}").contains("damaged"), "{error:#}");
    }
}
