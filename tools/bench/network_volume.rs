//! A volume whose reads have the latency of a network volume.
//!
//! A control group limits the rate of reads, but adds no time to a single one. So the volume is a stack:
//!
//! ```text
//! ext4 ─▶ loop device ─▶ nbdfuse ─▶ nbdkit, which delays each read and keeps the blocks in memory
//! ```
//!
//! The kernel's own `dm-delay` and `nbd` would be shorter ways, but the kernels of many virtual machines lack them.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;
use warren_testkit::command::output_of;
use warren_testkit::machine::packages::install_missing;
use warren_testkit::machine::process::wait_until;

/// Reads per second of a usual network volume.
pub(crate) const READS_PER_SECOND: u64 = 3_000;

/// Bytes per second of a usual network volume.
pub(crate) const BYTES_PER_SECOND: u64 = 125 << 20;

/// Time that each read waits. Reads wait in parallel.
const READ_LATENCY: Duration = Duration::from_millis(1);

/// Size of the volume. Only written blocks need memory.
const SIZE: &str = "16G";

/// Time in which nbdfuse has to provide its file.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// A mounted volume. Dropping the value removes it with its files.
#[derive(Debug)]
pub(crate) struct NetworkVolume {
    mount_point: PathBuf,
    nbdfuse: Child,
    /// The directory in which nbdfuse shows the blocks as a file.
    fuse: TempDir,
}

impl NetworkVolume {
    /// Installs the programs of a volume.
    ///
    /// # Errors
    /// The installation fails.
    pub(crate) fn prepare() -> Result<()> {
        install_missing(&[
            ("nbdkit", "nbdkit"),
            ("nbdfuse", "libnbd-bin"),
            ("mkfs.ext4", "e2fsprogs"),
            ("losetup", "mount"),
        ])
    }

    /// Mounts an empty volume at the directory `mount_point`.
    ///
    /// # Errors
    /// The volume cannot be mounted. That needs root, FUSE and a loop device.
    pub(crate) fn mount(mount_point: &Path) -> Result<Self> {
        let fuse = TempDir::with_prefix("warren-").context("create a directory for nbdfuse")?;
        let blocks = fuse.path().join("blocks");
        let nbdfuse = Command::new("nbdfuse")
            .arg(&blocks)
            .args(["--command", "nbdkit", "--single", "--exit-with-parent"])
            .args(["--filter=delay", "memory", SIZE])
            .arg(format!("rdelay={}ms", READ_LATENCY.as_millis()))
            .stdin(Stdio::null())
            .spawn()
            .context("start nbdfuse")?;
        let mut volume = Self {
            mount_point: mount_point.to_owned(),
            nbdfuse,
            fuse,
        };
        wait_until(START_TIMEOUT, || {
            let has_ended = volume.nbdfuse.try_wait()?.is_some();
            ensure!(!has_ended, "nbdfuse has ended; does /dev/fuse exist?");
            Ok(blocks.exists())
        })?;
        mount_file_system(&blocks, mount_point)?;
        Ok(volume)
    }
}

impl Drop for NetworkVolume {
    fn drop(&mut self) {
        // A start that has failed leaves only some of these. The end of the mount namespace removes any rest.
        output_of(Command::new("umount").arg(&self.mount_point)).ok();
        output_of(Command::new("umount").arg("--lazy").arg(self.fuse.path())).ok();
        self.nbdfuse.kill().ok();
        self.nbdfuse.wait().ok();
    }
}

/// Creates a file system in the file `blocks`, and mounts it.
fn mount_file_system(blocks: &Path, mount_point: &Path) -> Result<()> {
    // A lazy initialisation would use the volume during the measurement.
    let mut mkfs = Command::new("mkfs.ext4");
    mkfs.args(["-qF", "-E", "assume_storage_prezeroed=1"]);
    output_of(mkfs.arg(blocks))?;
    // Without direct IO, the loop device would read one request at a time, and from the page cache.
    let mut losetup = Command::new("losetup");
    losetup.args(["--find", "--show", "--direct-io=on"]);
    let device = output_of(losetup.arg(blocks))?;
    let device = device.trim();
    let mounted = output_of(Command::new("mount").arg(device).arg(mount_point));
    // The kernel keeps a mounted device, and frees it with its file system.
    output_of(Command::new("losetup").args(["--detach", device]))?;
    mounted.map(drop)
}
