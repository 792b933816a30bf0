//! The directory for installed tools, Kubernetes and test data, and locks on its entries.

use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

/// The cache directory: `$WARREN_CACHE`, or `warren` in `$XDG_CACHE_HOME` or `~/.cache`.
///
/// # Errors
/// None of the three variables is set, or nodes of the local Kubernetes mount their own directory over
/// it.
pub fn cache_directory() -> Result<PathBuf> {
    let variable = |name| {
        std::env::var_os(name)
            .filter(|value| !value.is_empty())
            .map(PathBuf::from)
    };
    let directory = variable("WARREN_CACHE")
        .or_else(|| Some(variable("XDG_CACHE_HOME")?.join("warren")))
        .or_else(|| Some(variable("HOME")?.join(".cache/warren")))
        .context("no place for the cache: set WARREN_CACHE to a directory")?;
    for covered in [
        "/run", "/var/run", "/var/lib", "/var/log", "/proc", "/sys", "/dev",
    ] {
        if directory.starts_with(covered) {
            bail!(
                "the cache cannot be in {covered}, where each node mounts a directory of its own: set WARREN_CACHE to another directory"
            );
        }
    }
    std::path::absolute(&directory).with_context(|| format!("find {}", directory.display()))
}

/// The directory of the cache that has a directory for each Kubernetes cluster.
///
/// # Errors
/// As for [`cache_directory`].
pub fn clusters_directory() -> Result<PathBuf> {
    Ok(cache_directory()?.join("cluster"))
}

/// A lock on a file among all processes of the machine. Dropping the value releases it.
#[derive(Debug)]
pub struct Lock {
    path: PathBuf,
    file: File,
}

impl Lock {
    /// Waits for the lock. Prints `reason` if another process holds it.
    pub fn of(path: &Path, reason: &str) -> Result<Self> {
        let failed = || format!("lock {}", path.display());
        loop {
            let lock = Self::open(path)?;
            if lock.file.try_lock().is_err() {
                eprintln!("waiting: {reason}");
                lock.file.lock().with_context(failed)?;
            }
            if lock.is_current().with_context(failed)? {
                return Ok(lock);
            }
        }
    }

    /// Returns the lock, or `None` if another process holds or removes it.
    pub fn if_free(path: &Path) -> Result<Option<Self>> {
        let failed = || format!("lock {}", path.display());
        let lock = Self::open(path)?;
        match lock.file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Ok(None),
            Err(TryLockError::Error(error)) => return Err(error).with_context(failed),
        }
        let is_current = lock.is_current().with_context(failed)?;
        Ok(is_current.then_some(lock))
    }

    fn open(path: &Path) -> Result<Self> {
        let failed = || format!("open the lock {}", path.display());
        if let Some(directory) = path.parent() {
            std::fs::create_dir_all(directory).with_context(failed)?;
        }
        let file = File::options()
            .create(true)
            .append(true)
            .open(path)
            .with_context(failed)?;
        let path = path.to_owned();
        Ok(Self { path, file })
    }

    /// Removes the file. The next process creates a new one.
    pub fn remove(self) -> Result<()> {
        std::fs::remove_file(&self.path).with_context(|| format!("remove {}", self.path.display()))
    }

    /// Returns whether the locked file still has its name. The previous holder may have removed it.
    fn is_current(&self) -> std::io::Result<bool> {
        let held = self.file.metadata()?;
        match std::fs::metadata(&self.path) {
            Ok(named) => Ok((held.dev(), held.ino()) == (named.dev(), named.ino())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // Closing the file isn't enough: a child that another thread is starting shares it until it calls exec.
        self.file.unlock().ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_excludes_others_after_its_file_is_replaced() {
        let path = std::env::temp_dir().join(format!("warren-lock-{}", std::process::id()));
        let first = Lock::of(&path, "another test").unwrap();
        let entered = std::sync::atomic::AtomicU8::new(0);
        let waiting = path.clone();
        std::thread::scope(|scope| {
            let enter = || {
                let lock = Lock::of(&waiting, "the first holder").unwrap();
                entered.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
                lock.remove().unwrap();
            };
            let threads = [scope.spawn(enter), scope.spawn(enter)];
            assert_eq!(entered.load(std::sync::atomic::Ordering::SeqCst), 0);
            first.remove().unwrap();
            threads
                .into_iter()
                .for_each(|thread| thread.join().unwrap());
        });
        assert_eq!(entered.into_inner(), 2);
        assert!(!path.exists());
    }

    #[test]
    fn lock_is_free_unless_another_holds_it() {
        let path = std::env::temp_dir().join(format!("warren-free-{}", std::process::id()));
        let first = Lock::if_free(&path).unwrap().unwrap();
        assert!(Lock::if_free(&path).unwrap().is_none());
        drop(first);
        Lock::if_free(&path).unwrap().unwrap().remove().unwrap();
    }
}
