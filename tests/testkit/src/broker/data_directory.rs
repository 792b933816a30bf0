//! The data directory of a broker, also on a volume of its own.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use rustix::fs::{Advice, fadvise};
use tempfile::{NamedTempFile, TempDir};

use crate::command::output_of;
use crate::machine::packages::install_missing;

/// A data directory that is removed with the value. Several brokers may use it in turn.
#[derive(Debug)]
pub struct DataDirectory {
    directory: TempDir,
    /// Whether a separate volume is mounted there.
    is_volume: bool,
    /// The file with the content of a volume on the disk.
    image: Option<NamedTempFile>,
}

impl DataDirectory {
    /// Keeps a broker from writing transient messages to disk, so that they fill its memory.
    ///
    /// # Errors
    /// The directory is not writable.
    pub fn prevent_paging(&self) -> Result<()> {
        // The broker cannot create its file with this name.
        Ok(fs::create_dir_all(self.path().join("pages"))?)
    }

    /// An empty directory.
    ///
    /// # Errors
    /// The directory cannot be created.
    pub fn new() -> Result<Self> {
        let directory = TempDir::with_prefix("warren-").context("make a data directory")?;
        Ok(Self {
            directory,
            is_volume: false,
            image: None,
        })
    }

    /// An empty volume of this size in memory.
    ///
    /// # Errors
    /// The volume cannot be mounted. Mounting needs root.
    pub fn on_volume(mebibytes: u32) -> Result<Self> {
        let size = format!("size={mebibytes}m");
        let mut directory = Self::new()?;
        directory.mount(&["-t", "tmpfs", "-o", &size, "tmpfs"].map(OsStr::new))?;
        directory.is_volume = true;
        Ok(directory)
    }

    /// An empty volume of this size on the disk, with the file system ext4.
    ///
    /// # Errors
    /// The volume cannot be mounted. Mounting needs root and a loop device.
    pub fn on_disk(mebibytes: u32) -> Result<Self> {
        install_missing(&[("mkfs.ext4", "e2fsprogs"), ("mount", "mount")])?;
        let image = NamedTempFile::with_prefix("warren-").context("create the file of a volume")?;
        image.as_file().set_len(u64::from(mebibytes) << 20)?;
        output_of(Command::new("mkfs.ext4").arg("-qF").arg(image.path()))?;
        Self::with_image(image)
    }

    /// Returns the volume as a power cut leaves it, without the writes that were not synced. The broker on this
    /// [volume](Self::on_disk) must have been killed.
    ///
    /// # Errors
    /// The directory is not a volume on the disk.
    pub fn after_power_cut(&self) -> Result<Self> {
        install_missing(&[("xfs_io", "xfsprogs")])?;
        let image = self.image.as_ref().context("the directory has no image")?;
        // Without a volume, the next command would stop the file system of this machine.
        output_of(Command::new("mountpoint").arg(self.path()))?;
        let request = ["-x", "-c", "shutdown"];
        output_of(Command::new("xfs_io").args(request).arg(self.path()))?;
        // Containers of other tests can keep the stopped file system mounted, so that the image cannot be mounted again.
        let copy = NamedTempFile::with_prefix("warren-").context("create the copy of a volume")?;
        fs::copy(image.path(), copy.path()).context("copy a volume")?;
        Self::with_image(copy)
    }

    /// Mounts a file with a file system.
    fn with_image(image: NamedTempFile) -> Result<Self> {
        let mut directory = Self::new()?;
        let options = ["-o", "loop"].map(OsStr::new);
        directory.mount(&[&options[..], &[image.path().as_os_str()]].concat())?;
        directory.is_volume = true;
        directory.image = Some(image);
        Ok(directory)
    }

    fn mount(&self, arguments: &[&OsStr]) -> Result<()> {
        output_of(Command::new("mount").args(arguments).arg(self.path()))
            .context("a volume cannot be mounted: are you root?")
            .map(drop)
    }

    /// Copies the directory of a stopped broker, like a snapshot of its volume.
    ///
    /// # Errors
    /// The files cannot be copied.
    pub fn copy(&self) -> Result<Self> {
        let copy = Self::new()?;
        let content = self.path().join(".");
        output_of(Command::new("cp").arg("-a").arg(content).arg(copy.path()))?;
        Ok(copy)
    }

    /// Removes the message log and its checkpoint from the page cache. This has no effect on a file system in memory.
    ///
    /// # Errors
    /// The directory has no log.
    pub fn drop_page_cache(&self) -> Result<()> {
        for entry in fs::read_dir(self.path().join("log"))? {
            // The broker may have renamed a spare file.
            if let Ok(file) = fs::File::open(entry?.path()) {
                file.sync_all()?;
                fadvise(&file, 0, None, Advice::DontNeed)?;
            }
        }
        Ok(())
    }

    /// Path of the directory.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Replaces the configuration file of the directory's broker atomically, as Kubernetes does. Returns its path.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn configure(&self, config: &str) -> Result<PathBuf> {
        let next = self.path().join("next.toml");
        let file = self.path().join("warren.toml");
        fs::write(&next, config).with_context(|| format!("write {}", next.display()))?;
        fs::rename(next, &file)?;
        Ok(file)
    }

    /// Bytes that the directory's files occupy on disk.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn occupied_bytes(&self) -> Result<u64> {
        fn of(directory: &Path) -> std::io::Result<u64> {
            fs::read_dir(directory)?.try_fold(0, |sum, entry| {
                let entry = entry?;
                // The broker may remove a file after it was listed.
                let bytes = if entry.file_type()?.is_dir() {
                    of(&entry.path())?
                } else {
                    occupied(&entry.path())
                };
                Ok(sum + bytes)
            })
        }
        fn occupied(file: &Path) -> u64 {
            use std::os::unix::fs::MetadataExt;
            fs::metadata(file).map_or(0, |metadata| metadata.blocks() * 512)
        }
        of(self.path()).context("measure the data directory")
    }
}

impl Drop for DataDirectory {
    fn drop(&mut self) {
        if self.is_volume {
            // `umount` fails only if the volume is not mounted any more.
            Command::new("umount")
                .arg("--lazy")
                .arg(self.path())
                .status()
                .ok();
        }
    }
}
