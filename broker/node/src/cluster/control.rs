//! A Unix socket in the data directory, for commands that have to work without a leader.
//!
//! Each connection has one [`Request`] and one [`NodeAnswer`], in the frames of [`wire`]. Only the user of the node and root get
//! an answer, and they can change the data directory anyway.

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

/// Time for a request, which includes a survey.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// A request to a running node.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum Request {
    /// Ask all nodes for their data.
    Survey,
    /// Make a survey. If it permits a recovery, start again as the only member of the cluster.
    Recover {
        /// True to recover even if the nodes may still elect a leader, or another one has a newer log.
        force: bool,
    },
}

/// The answer of a running node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NodeAnswer {
    /// Random number of the process. It changes when the node starts again.
    pub process: u128,
    /// The state of the node. `None`: it still opens its log.
    pub own: Option<NodeState>,
    /// The answers of all nodes.
    pub survey: Survey,
    /// The reason why the node refuses this request for a recovery.
    pub refusal: Option<String>,
    /// The reason why the recovery at the start of this process has failed.
    pub failure: Option<String>,
}

impl Request {
    /// Sends the request to the node that runs in `data_dir`. Returns `None` if no node of a cluster runs there. Do not call this
    /// from async tasks.
    ///
    /// # Errors
    /// The user has no access, or the node does not answer.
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
        Ok(Some(answer.context("the node does not answer")?))
    }
}

/// Answers the requests to this node.
pub(super) struct Control {
    surveyor: Arc<Surveyor>,
    /// Notified when the process has to start again for a recovery.
    recovery: Arc<Notify>,
    process: u128,
    failure: Option<String>,
}

impl Control {
    /// Answers requests until the process ends. `failure`: see [`NodeAnswer::failure`].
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
                // The process has no free file descriptor.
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
            "user {user} has no access"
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

/// Replaces the socket of an earlier process.
fn bind(path: PathBuf) -> io::Result<UnixListener> {
    if BlockingStream::connect(&path).is_ok() {
        return Err(ErrorKind::AddrInUse.into());
    }
    // Without such a file, there is nothing to remove. Other errors occur again below.
    let _ = fs::remove_file(&path);
    UnixListener::bind(path)
}

/// Calls `use_path` with a short path of the socket. The real one can exceed the limit of 107 bytes.
fn with_socket_path<T>(
    data_dir: &Path,
    use_path: impl FnOnce(PathBuf) -> io::Result<T>,
) -> io::Result<T> {
    let directory = File::open(data_dir)?;
    use_path(format!("/proc/self/fd/{}/{FILE_NAME}", directory.as_raw_fd()).into())
}
