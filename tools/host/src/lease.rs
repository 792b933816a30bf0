//! Leases on clusters and temporary directories, through which a test run finds those of a killed run.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result};

use crate::cache::Lock;

const EXTENSION: &str = ".used";

/// The use of the entry `name` in a directory by this process.
///
/// A lease is a lock on the file `<name>.used`. If the process ends or drops the value without [`Self::release`], the
/// file remains, and the lease is [abandoned](Self::abandoned).
#[derive(Debug)]
pub struct Lease {
    name: String,
    lock: Lock,
}

impl Lease {
    /// Waits until no other process has the lease. Call this before you create the entry.
    ///
    /// # Errors
    /// The directory is not writable.
    pub fn acquire(directory: &Path, name: &str) -> Result<Self> {
        let path = directory.join(format!("{name}{EXTENSION}"));
        Ok(Self {
            name: name.to_owned(),
            lock: Lock::of(&path, &format!("another run uses {name}"))?,
        })
    }

    /// Acquires all leases in `directory` that their holders have abandoned.
    ///
    /// # Errors
    /// The directory exists, but is not readable or not writable.
    pub fn abandoned(directory: &Path) -> Result<Vec<Self>> {
        let entries = match fs::read_dir(directory) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.with_context(|| format!("list {}", directory.display()))?,
        };
        let mut leases = Vec::new();
        for entry in entries {
            let entry = entry?;
            if let Some(name) = entry.file_name().to_string_lossy().strip_suffix(EXTENSION)
                && let Some(lock) = Lock::if_free(&entry.path())?
            {
                let name = name.to_owned();
                leases.push(Self { name, lock });
            }
        }
        Ok(leases)
    }

    /// The name of the entry.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Ends the lease. Call this after you have removed the entry.
    ///
    /// # Errors
    /// The file of the lease cannot be removed.
    pub fn release(self) -> Result<()> {
        self.lock.remove()
    }
}
