//! Reads definitions from a file or a directory.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};
use warren_resources::alarms::memory_limit::process_memory_limit;

use crate::limits::{DEFINITIONS_BYTES, DEFINITIONS_MEMORY};
use crate::{Definitions, DefinitionsError, FileVersion, read};

/// Why a definitions file cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("cannot use the definitions in {path}: {problem}")]
pub struct DefinitionsFileError {
    path: PathBuf,
    problem: DefinitionsError,
}

impl DefinitionsFileError {
    fn new(path: &Path, problem: DefinitionsError) -> Self {
        Self {
            path: path.to_path_buf(),
            problem,
        }
    }
}

/// Reads a definitions file, or every file in a directory in name order.
///
/// # Errors
/// Fails if a file is unreadable, too large, or not a JSON object.
pub fn load(path: &Path) -> Result<Definitions, DefinitionsFileError> {
    let mut digest = Sha256::new();
    let mut read = |file: &Path| {
        read_file(file, &mut digest).map_err(|error| DefinitionsFileError::new(file, error))
    };
    let mut all = Definitions::default();
    let mut changed_ms = change_time_ms(path)?;
    if path.is_dir() {
        let files = files_of(path)
            .map_err(|error| DefinitionsFileError::new(path, DefinitionsError::Read(error)))?;
        for file in files {
            let name = file.file_name().unwrap_or_default().to_string_lossy();
            changed_ms = changed_ms.max(change_time_ms(&file)?);
            all.append(&name, read(&file)?);
        }
    } else {
        all = read(path)?;
    }
    let digest = digest.finalize();
    let sha256 = digest.iter().map(|byte| format!("{byte:02x}")).collect();
    all.version = Some(FileVersion { sha256, changed_ms });
    Ok(all)
}

/// Returns the `ctime` of a file. Unlike the modification time, it also advances when `mv` or `cp -p` restores an old file.
fn change_time_ms(path: &Path) -> Result<i64, DefinitionsFileError> {
    let metadata = std::fs::metadata(path)
        .map_err(|error| DefinitionsFileError::new(path, DefinitionsError::Read(error)))?;
    Ok(metadata.ctime() * 1000 + metadata.ctime_nsec() / 1_000_000)
}

/// Lists a directory's files, skipping hidden entries such as those Kubernetes creates in a mounted ConfigMap.
fn files_of(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in directory.read_dir()? {
        let entry = entry?;
        let is_hidden = entry.file_name().as_encoded_bytes().starts_with(b".");
        if !is_hidden && entry.path().is_file() {
            files.push(entry.path());
        }
    }
    files.sort();
    Ok(files)
}

/// Returns the largest file this process can import, leaving half its memory for existing objects.
fn size_limit(memory_limit: u64) -> u64 {
    DEFINITIONS_BYTES.min(memory_limit / 2 / DEFINITIONS_MEMORY)
}

/// Reads a file, and adds its bytes to `digest`.
fn read_file(path: &Path, digest: &mut Sha256) -> Result<Definitions, DefinitionsError> {
    let metadata = std::fs::metadata(path).map_err(DefinitionsError::Read)?;
    let limit = size_limit(process_memory_limit().map_err(DefinitionsError::Read)?);
    if metadata.len() > limit {
        return Err(DefinitionsError::TooLarge(limit));
    }
    let bytes = std::fs::read(path).map_err(DefinitionsError::Read)?;
    digest.update(&bytes);
    read(&bytes, None)
}

impl Definitions {
    /// Appends another file's definitions, prefixing their labels with the file name.
    fn append(&mut self, file: &str, mut other: Self) {
        let entries = other
            .list
            .iter_mut()
            .map(|definition| &mut definition.entry);
        let skipped = other.skipped.iter_mut().map(|skipped| &mut skipped.entry);
        for entry in entries.chain(skipped) {
            *entry = format!("{file}: {entry}").into();
        }
        self.list.append(&mut other.list);
        self.skipped.append(&mut other.skipped);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_nodes_accept_smaller_files() {
        assert_eq!(size_limit(8 << 30), DEFINITIONS_BYTES);
        assert!((8 << 20..10 << 20).contains(&size_limit(128 << 20)));
    }
}
