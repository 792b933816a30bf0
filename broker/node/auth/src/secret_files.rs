//! Reads secrets from files that may change at any time, such as a mounted Kubernetes Secret.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::sync::Mutex;
use tokio::task::JoinError;
use tokio::time::timeout;
use warren_platform::blocking;

use super::LoginError;
use crate::limits::SECRET_TIMEOUT;

/// A set of files that are read together. If the volume hangs, at most one thread blocks and callers fail after
/// [`SECRET_TIMEOUT`].
pub(super) struct SecretFiles {
    files: Arc<[SecretFile]>,
    /// A read that is still running after its caller timed out.
    reading: Mutex<Option<blocking::BlockingWork<Secrets>>>,
    #[cfg(test)]
    begun: std::sync::atomic::AtomicUsize,
}

/// A file with a secret.
pub(super) enum SecretFile {
    /// The file must exist.
    Required(PathBuf),
    /// A missing or unconfigured file is read as an empty one.
    Optional(Option<PathBuf>),
}

impl SecretFile {
    fn read(&self) -> Result<Vec<u8>, LoginError> {
        match self {
            Self::Required(path) => read_secret(path),
            Self::Optional(None) => Ok(Vec::new()),
            Self::Optional(Some(path)) => match read_secret(path) {
                Err(LoginError::Secret { source, .. })
                    if source.kind() == io::ErrorKind::NotFound =>
                {
                    Ok(Vec::new())
                }
                read => read,
            },
        }
    }

    fn path(&self) -> Option<&Path> {
        match self {
            Self::Required(path) => Some(path),
            Self::Optional(path) => path.as_deref(),
        }
    }
}

/// The contents of the files, in their order.
type Secrets = Result<Vec<Vec<u8>>, LoginError>;

impl SecretFiles {
    pub(super) fn new(files: impl IntoIterator<Item = SecretFile>) -> Self {
        Self {
            files: files.into_iter().collect(),
            reading: Mutex::new(None),
            #[cfg(test)]
            begun: Default::default(),
        }
    }

    /// Reads the files sequentially in the given order, which matters because they may change between reads.
    ///
    /// # Errors
    /// A file cannot be read, or the volume does not respond in time.
    pub(super) async fn read(&self) -> Secrets {
        match timeout(SECRET_TIMEOUT, self.read_on_thread()).await {
            Ok(Ok(secrets)) => secrets,
            Ok(Err(error)) => Err(self.error(io::Error::other(error))),
            Err(_) => {
                let reason = "the volume is not responding";
                Err(self.error(io::Error::new(io::ErrorKind::TimedOut, reason)))
            }
        }
    }

    async fn read_on_thread(&self) -> Result<Secrets, JoinError> {
        let mut reading = self.reading.lock().await;
        if let Some(earlier) = &mut *reading {
            // Wait for the earlier read rather than block a second thread, but discard its result, which may be stale.
            let _ = earlier.await;
        }
        #[cfg(test)]
        self.begun
            .fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let files = Arc::clone(&self.files);
        let read = reading.insert(blocking::run(move || {
            files.iter().map(SecretFile::read).collect()
        }));
        let secrets = read.await;
        *reading = None;
        secrets
    }

    fn error(&self, source: io::Error) -> LoginError {
        let path = self.files.iter().find_map(SecretFile::path);
        LoginError::Secret {
            path: path.map_or_else(String::new, |path| path.display().to_string()),
            source,
        }
    }
}

/// Reads a file, stripping the trailing newline that editors add.
pub(super) fn read_secret(path: &Path) -> Result<Vec<u8>, LoginError> {
    let mut secret = std::fs::read(path).map_err(|source| LoginError::Secret {
        path: path.display().to_string(),
        source,
    })?;
    while matches!(secret.last(), Some(b'\n' | b'\r')) {
        secret.pop();
    }
    Ok(secret)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use rustix::fs::{CWD, FileType, Mode, mknodat};

    use super::*;

    #[tokio::test]
    async fn each_read_returns_the_present_content() {
        let directory = tempfile::tempdir().expect("a directory");
        let paths = ["name", "password"].map(|name| directory.path().join(name));
        let [name, password] = paths.clone().map(SecretFile::Required);
        let later = directory.path().join("later");
        let optional = [None, Some(later.clone())].map(SecretFile::Optional);
        let files = SecretFiles::new([name, password].into_iter().chain(optional));
        for text in ["first", "second"] {
            paths
                .iter()
                .for_each(|path| std::fs::write(path, format!("{text}\r\n")).expect("written"));
            let expected = [text, text, "", ""].map(|text| text.as_bytes().to_vec());
            assert_eq!(files.read().await.expect("there"), expected);
        }
        std::fs::write(&later, "third").expect("written");
        assert_eq!(files.read().await.expect("there")[3], b"third");
        std::fs::remove_file(&paths[1]).expect("removed");
        assert!(
            matches!(files.read().await, Err(LoginError::Secret { path, .. }) if path.ends_with("password"))
        );
    }

    /// Unblocks a pipe's readers on drop, even if the test fails, because the runtime waits for its threads.
    struct Pipe(PathBuf);

    impl Drop for Pipe {
        fn drop(&mut self) {
            // Opening both ends does not block.
            let _ = std::fs::OpenOptions::new()
                .read(true)
                .write(true)
                .open(&self.0);
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn unresponsive_volume_blocks_one_thread() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("pipe");
        // Reading a pipe blocks until another process writes.
        mknodat(CWD, &path, FileType::Fifo, Mode::RWXU, 0).expect("a pipe");
        let _pipe = Pipe(path.clone());
        let files = SecretFiles::new([SecretFile::Required(path.clone())]);
        let reads = futures::future::join_all((0..20).map(|_| files.read())).await;
        assert!(
            reads
                .iter()
                .all(|read| matches!(read, Err(LoginError::Secret { .. }))),
            "{reads:?}"
        );
        assert!(files.read().await.is_err(), "nor does it later");
        assert_eq!(
            files.begun.load(std::sync::atomic::Ordering::Relaxed),
            1,
            "one thread waits for it"
        );
        // Once the volume responds again, readers get the current contents rather than the earlier read's result.
        let next = directory.path().join("next");
        std::fs::write(&next, "now").expect("written");
        let mut pipe = std::fs::OpenOptions::new()
            .write(true)
            .open(&path)
            .expect("somebody reads it still");
        std::fs::rename(&next, &path).expect("renamed");
        pipe.write_all(b"earlier").expect("written");
        drop(pipe);
        assert_eq!(files.read().await.expect("it answers"), [b"now".to_vec()]);
    }
}
