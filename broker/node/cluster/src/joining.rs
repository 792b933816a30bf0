//! Joins this node to a cluster, and rejoins if it has been removed.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};
use warren_contract::survey::NodeState;
use warren_net::port::cannot_listen;
use warren_replication::{Member, MemberFile, OfferedLog, SharedMember};
use warren_storage::{FileDisk, Options, owner_of_log, reader_of_segments};
use warren_telemetry::problems::{ProblemKind, Problems};

use super::LocalNode;
use super::listener::answer_as_empty;
use super::peers::Dialer;
use super::ports::ClusterPorts;
use super::wire::{Purpose, Welcome};

/// Delay between join attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// How long a node goes without a leader before it checks that it is still a member.
const LEADER_WAIT: Duration = Duration::from_secs(5);

/// How long a node goes without a leader before it raises a health issue.
const REPORT_AFTER: Duration = Duration::from_secs(30);

/// Asks the configured nodes for membership until the leader adds this node. Meanwhile, answers surveys with `state`.
///
/// # Errors
/// Fails if the cluster port cannot be opened.
pub(super) async fn join(
    dialer: &Arc<Dialer>,
    state: &NodeState,
    ports: &ClusterPorts,
    content: MemberFile,
    log_dir: &Path,
) -> anyhow::Result<MemberFile> {
    let address = dialer.settings.borrow().listen;
    let listener = ports
        .listen()
        .map_err(|error| cannot_listen(address, error))?;
    let log = block_in_place(|| offer_old_log(log_dir)).unwrap_or_else(|error| {
        warn!(
            error = format!("{error:#}"),
            "cannot read the old message log, so it cannot be used to repair other nodes"
        );
        OfferedLog::Replaced
    });
    let log = Arc::new(Mutex::new(log));
    let content = tokio::select! {
        content = wait_for_membership(dialer, ports, content) => content,
        never = answer_as_empty(&listener, dialer, state, &log) => never,
    };
    // Release the directory lock, even if a connection still holds a reference to the log.
    block_in_place(|| *log.lock() = OfferedLog::Replaced);
    Ok(content)
}

/// Opens the log of a node that has lost its id. A leader with a corrupt log may need these records before it can add the node
/// back.
fn offer_old_log(log_dir: &Path) -> anyhow::Result<OfferedLog<FileDisk>> {
    // Opening would create the directory.
    if !log_dir.exists() {
        return Ok(OfferedLog::Replaced);
    }
    let disk = FileDisk::open(log_dir)?;
    let Some(cluster_id) = owner_of_log(&disk)? else {
        return Ok(OfferedLog::Replaced);
    };
    let options = Options {
        cluster_id,
        ..Options::default()
    };
    Ok(OfferedLog::Readable(reader_of_segments(disk, &options)?))
}

async fn wait_for_membership(
    dialer: &Dialer,
    ports: &ClusterPorts,
    mut content: MemberFile,
) -> MemberFile {
    info!(node = content.node.0, "joining a cluster");
    let begin = Instant::now();
    let mut refusals = String::new();
    loop {
        if let Some(welcome) = ask_for_membership(dialer, &mut refusals).await {
            dialer.problems.clear(ProblemKind::NoLeader);
            content.join(welcome.cluster, welcome.generation, welcome.membership);
            return content;
        }
        ports.refusals.lock().clone_from(&refusals);
        report_silence(&dialer.problems, begin.elapsed(), &refusals);
        sleep(RETRY_INTERVAL).await;
    }
}

/// Asks each configured node in turn to add this one. Logs the rejections if they differ from `last_refusals`.
async fn ask_for_membership(dialer: &Dialer, last_refusals: &mut String) -> Option<Welcome> {
    let nodes = dialer.settings.borrow().nodes.clone();
    let mut refusals = Vec::new();
    for address in &nodes {
        match dialer.open(address, Purpose::Join(nodes.len())).await {
            Ok((_, welcome)) => return Some(welcome),
            Err(error) => refusals.push(format!("{error:#}")),
        }
    }
    let refusals = refusals.join("; ");
    if refusals != *last_refusals {
        info!(refusals, "no leader has accepted this node as a member yet");
        *last_refusals = refusals;
    }
    None
}

/// Raises a health issue if `duration`, the time without a leader, is too long.
fn report_silence(problems: &Problems, duration: Duration, refusals: &str) {
    if duration >= REPORT_AFTER {
        let message = format!(
            "this node has no leader, so it cannot replicate messages or serve clients. Start the other nodes, and check \
             cluster.nodes and the certificates or the secret. Responses from the other nodes: {refusals}"
        );
        report_no_leader(problems, message);
    }
}

/// Reports that there is no leader, unless a survey has already shown that waiting for other nodes won't help.
fn report_no_leader(problems: &Problems, message: String) {
    if problems.message(&ProblemKind::WITHOUT_MAJORITY).is_none() {
        problems.set(ProblemKind::NoLeader, message);
    }
}

/// Requests membership again whenever heartbeats stop, until this node stops participating in the cluster.
///
/// The node may have been removed while it was down, or a new leader may lack the record that added it. Its log is still useful,
/// because the leader only sends the records after the last one they share.
pub(super) async fn join_again(node: Arc<LocalNode>) {
    let dialer = &node.dialer;
    let mut refusals = String::new();
    loop {
        if node.consensus.view().borrow().stopped.is_some() {
            // A more specific health issue explains why.
            return dialer.problems.clear(ProblemKind::NoLeader);
        }
        let silence = node.consensus.read(Member::silence);
        let wait = LEADER_WAIT.saturating_sub(silence);
        if !wait.is_zero() {
            dialer.problems.clear(ProblemKind::NoLeader);
            sleep(wait).await;
            continue;
        }
        let accepted = ask_for_membership(dialer, &mut refusals).await;
        if accepted.is_some() {
            info!("this node is a member of the cluster");
            refusals =
                "the leader accepted this node, but no heartbeats are arriving from the leader"
                    .to_owned();
        }
        // A leader may have appeared during the requests.
        let silence = node.consensus.read(Member::silence);
        match node.consensus.read(Member::waits_for) {
            Some(wait) if silence >= REPORT_AFTER => {
                let message = format!("this node has no leader. {wait}");
                report_no_leader(&dialer.problems, message);
            }
            _ => report_silence(&dialer.problems, silence, &refusals),
        }
        let _ = timeout(LEADER_WAIT, wait_for_leader(&node)).await;
    }
}

async fn wait_for_leader(node: &LocalNode) {
    while node.consensus.read(Member::silence) >= LEADER_WAIT {
        sleep(RETRY_INTERVAL).await;
    }
}
