//! The control socket: a Unix socket in the data directory for commands that must work without a leader.
//!
//! Each connection carries one [`Request`] and one [`NodeAnswer`], framed as in [`wire`]. Only root and the user running the node
//! are served, since they can modify the data directory anyway.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream as BlockingStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use rustix::process::geteuid;
use serde::{Deserialize, Serialize};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};
use warren_contract::survey::{NodeState, Survey};
use warren_platform::random::random;

use super::recover::objection;
use super::surveyor::Surveyor;
use super::wire;

/// Name of the socket in the data directory.
const FILE_NAME: &str = "control";

/// Timeout for a request, including the survey that it triggers.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// A request to a running node.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum Request {
    /// Ask every node what data it holds.
    Survey,
    /// Run a survey and, if the result allows recovery, restart as the cluster's only member.
    Recover {
        /// Recover even if the cluster may still elect a leader, or another node has a newer log.
        force: bool,
    },
}

/// A running node's response to a [`Request`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NodeAnswer {
    /// Random process id, which lets the caller detect a restart.
    pub process: u128,
    /// The node's own state, or `None` while it is still opening its log.
    pub own: Option<NodeState>,
    /// The answers of all nodes.
    pub survey: Survey,
    /// Why the node rejected this recovery request, if it did.
    pub refusal: Option<String>,
    /// Why recovery failed when this process started, if it did.
    pub failure: Option<String>,
}

impl Request {
    /// Sends the request to the node running in `data_dir`, or returns `None` if no cluster node is running there. Blocks, so do
    /// not call it from async tasks.
    ///
    /// # Errors
    /// Fails if access is denied or the node does not respond.
    pub fn send(self, data_dir: &Path) -> anyhow::Result<Option<NodeAnswer>> {
        let stream = match with_socket_path(data_dir, BlockingStream::connect) {
            Ok(stream) => stream,
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::NotFound | ErrorKind::ConnectionRefused
                ) =>
            {
                return Ok(None);
            }
            Err(error) => {
                let path = data_dir.join(FILE_NAME);
                return Err(error).context(format!("cannot connect to {}", path.display()));
            }
        };
        stream.set_nonblocking(true)?;
        let exchange = async {
            let mut stream = UnixStream::from_std(stream)?;
            wire::send(&mut stream, &self).await?;
            timeout(REQUEST_TIMEOUT, wire::receive(&mut stream)).await?
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let answer = runtime.block_on(exchange);
        Ok(Some(answer.context("the node is not responding")?))
    }
}

/// The server side of the control socket.
pub(super) struct Control {
    surveyor: Arc<Surveyor>,
    /// Notified to restart the process for recovery.
    recovery: Arc<Notify>,
    process: u128,
    failure: Option<String>,
}

impl Control {
    /// Serves requests for the life of the process. `failure` is reported as [`NodeAnswer::failure`].
    pub(super) fn start(
        data_dir: &Path,
        surveyor: Arc<Surveyor>,
        recovery: Arc<Notify>,
        failure: Option<String>,
    ) {
        let control = Arc::new(Self {
            surveyor,
            recovery,
            process: random(),
            failure,
        });
        match with_socket_path(data_dir, bind) {
            Ok(listener) => drop(tokio::spawn(control.listen(listener))),
            Err(error) => warn!(
                %error,
                "cannot create the socket `{FILE_NAME}` in the data directory; `cluster recover` works only while this node is stopped"
            ),
        }
    }

    async fn listen(self: Arc<Self>, listener: UnixListener) {
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                // Probably out of file descriptors.
                sleep(Duration::from_millis(100)).await;
                continue;
            };
            let control = Arc::clone(&self);
            tokio::spawn(async move {
                if let Err(error) = control.answer(stream).await {
                    debug!(
                        error = format!("{error:#}"),
                        "cannot answer a local command"
                    );
                }
            });
        }
    }

    async fn answer(&self, mut stream: UnixStream) -> anyhow::Result<()> {
        let user = stream.peer_cred()?.uid();
        ensure!(
            user == 0 || user == geteuid().as_raw(),
            "access denied for user {user}: run the command as root or as the broker's user"
        );
        let request = timeout(REQUEST_TIMEOUT, wire::receive(&mut stream)).await??;
        let mut answer = NodeAnswer {
            process: self.process,
            survey: self.surveyor.survey().await,
            own: self.surveyor.own_state(),
            refusal: None,
            failure: self.failure.clone(),
        };
        let Request::Recover { force } = request else {
            return Ok(wire::send(&mut stream, &answer).await?);
        };
        answer.refusal = objection(&answer.survey, answer.own.as_ref(), force);
        wire::send(&mut stream, &answer).await?;
        if answer.refusal.is_none() {
            self.recovery.notify_one();
        }
        Ok(())
    }
}

/// Binds the socket, replacing a stale one left by an earlier process.
fn bind(path: PathBuf) -> io::Result<UnixListener> {
    if BlockingStream::connect(&path).is_ok() {
        return Err(ErrorKind::AddrInUse.into());
    }
    // A missing file is fine, and any other error will resurface in `bind`.
    let _ = fs::remove_file(&path);
    UnixListener::bind(path)
}

/// Calls `use_path` with a short alias for the socket path, because the real path can exceed the 107-byte limit.
fn with_socket_path<T>(
    data_dir: &Path,
    use_path: impl FnOnce(PathBuf) -> io::Result<T>,
) -> io::Result<T> {
    let directory = File::open(data_dir)?;
    use_path(format!("/proc/self/fd/{}/{FILE_NAME}", directory.as_raw_fd()).into())
}
