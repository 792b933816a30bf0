//! Drives the consensus state machine by performing the I/O that it asks for.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tracing::error;
use warren_platform::blocking::{self, BlockingWork};
use warren_platform::logging;
use warren_replication::{Member, Output, SharedMember};

use super::LocalNode;
use super::events::log_event;
use super::member_file::StoredMemberFile;

/// Delay between saving the member file and writing its redundant copy. Writing it immediately would hold up the next vote during
/// an election on a slow disk.
const COPY_DELAY: Duration = Duration::from_secs(10);

/// How often to check that the member file still exists.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Saves the member file, sends messages and waits for timers. Never returns.
///
/// Timers and most messages do not wait for the disk, because the leader's lease depends on them.
pub(super) async fn drive(node: Arc<LocalNode>, file: StoredMemberFile) {
    let consensus = &node.consensus;
    let file = Arc::new(file);
    let mut saving: Option<BlockingWork<anyhow::Result<()>>> = None;
    // The previous process may have exited before writing the redundant copy.
    let mut _copying = copy_later(&file);
    let _restoring = AbortOnDropHandle::new(tokio::spawn(keep_file(Arc::clone(&file))));
    loop {
        while let Some(event) = consensus.next_event() {
            log_event(&event);
        }
        match consensus.next_output() {
            Some(Output::Save(content)) => {
                let file = Arc::clone(&file);
                saving = Some(blocking::run(move || file.save(&content)));
            }
            Some(Output::Send { to, message }) => node.peers.send(to, message),
            // Already logged as events.
            Some(Output::Lead | Output::Resign) => {}
            None => tokio::select! {
                () = wait_for_disk(&mut saving) => {
                    saving = None;
                    consensus.step(Member::saved);
                    _copying = copy_later(&file);
                }
                () = consensus.wait() => {}
            },
        }
    }
}

/// Restores the member file whenever another program has deleted it. Never returns.
async fn keep_file(file: Arc<StoredMemberFile>) {
    loop {
        sleep(CHECK_INTERVAL).await;
        let file = Arc::clone(&file);
        if let Ok(Err(error)) = blocking::run(move || file.restore()).await {
            error!(
                error = format!("{error:#}"),
                "cannot restore the member file"
            );
        }
    }
}

fn copy_later(file: &Arc<StoredMemberFile>) -> AbortOnDropHandle<()> {
    let file = Arc::clone(file);
    AbortOnDropHandle::new(tokio::spawn(async move {
        sleep(COPY_DELAY).await;
        let mut copying = Some(blocking::run(move || file.write_second_copy()));
        wait_for_disk(&mut copying).await;
    }))
}

/// Waits for a member file write, and aborts the process if it fails. Stays pending if `write` is `None`.
async fn wait_for_disk(write: &mut Option<BlockingWork<anyhow::Result<()>>>) {
    let Some(write) = write else {
        return pending().await;
    };
    if let Err(error) = write.await.map_err(anyhow::Error::from).flatten() {
        error!(
            error = format!("{error:#}"),
            "cannot save the member file; ending the process"
        );
        logging::abort();
    }
}
