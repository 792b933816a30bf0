//! Makes a node a member of the cluster.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::block_in_place;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};
use warren_contract::survey::NodeState;
use warren_platform::sync::Mutex;
use warren_replication::{Member, MemberFile, OfferedLog, SharedMember};
use warren_storage::{FileDisk, Options, owner_of_log, reader_of_segments};

use super::LocalNode;
use super::listener::answer_as_empty;
use super::peers::Dialer;
use super::ports::ClusterPorts;
use super::wire::{Purpose, Welcome};
use crate::network::port::cannot_listen;
use crate::observability::problems::{ProblemKind, Problems};

/// Time between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Time without a leader after which a node asks whether it is still a member.
const LEADER_WAIT: Duration = Duration::from_secs(5);

/// Time without a leader after which a node reports it as a problem.
const REPORT_AFTER: Duration = Duration::from_secs(30);

/// Asks all nodes for membership until the leader has added this node. `state`: its answer to surveys meanwhile.
///
/// # Errors
/// The port for other nodes cannot be opened.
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
            "cannot read the old log, so it cannot repair other nodes"
        );
        OfferedLog::Replaced
    });
    let log = Arc::new(Mutex::new(log));
    let content = tokio::select! {
        content = wait_for_membership(dialer, ports, content) => content,
        never = answer_as_empty(&listener, dialer, state, &log) => never,
    };
    // This unlocks the directory, also if a connection is still open.
    block_in_place(|| *log.lock() = OfferedLog::Replaced);
    Ok(content)
}

/// Opens the log of a node that has lost its id. A damaged leader can need its records before it can add the node again.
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

/// Asks one node after the other for membership, until the leader adds this node. Logs the refusals, unless they are
/// those of the last call.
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
        info!(refusals, "no leader accepts this node as a member yet");
        *last_refusals = refusals;
    }
    None
}

/// Reports that this node has had no leader for `duration`.
fn report_silence(problems: &Problems, duration: Duration, refusals: &str) {
    if duration >= REPORT_AFTER {
        let message = format!(
            "this node has no leader, so it neither copies messages nor serves clients. Start the other nodes, and check \
             cluster.nodes and the certificates or the secret. Answers of the other nodes: {refusals}"
        );
        report_no_leader(problems, message);
    }
}

/// Reports a missing leader, unless a survey has found that waiting for other nodes does not help.
fn report_no_leader(problems: &Problems, message: String) {
    if problems.message(&ProblemKind::WITHOUT_MAJORITY).is_none() {
        problems.set(ProblemKind::NoLeader, message);
    }
}

/// Asks for membership again whenever no leader sends heartbeats, until this node has stopped.
///
/// The cluster may have removed this node while it was stopped. A new leader may also lack the record that added it.
/// The node's log is still useful, because the leader sends only the records behind the last common one.
pub(super) async fn join_again(node: Arc<LocalNode>) {
    let dialer = &node.dialer;
    let mut refusals = String::new();
    loop {
        if node.consensus.view().borrow().stopped.is_some() {
            // Another problem names the reason.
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
            refusals = "the leader accepts this node, but its heartbeats do not arrive".to_owned();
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
