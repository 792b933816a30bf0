//! Surveys all nodes while there is no leader, and raises a health issue if the cluster cannot elect one.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::sleep;
use warren_config::ClusterConfig;
use warren_contract::survey::{Diagnosis, LastRecord, ListedNode, LogState, NodeState, Survey};
use warren_replication::{Member, MemberFile, RecordId, SharedMember, Stop};
use warren_storage::{FileDisk, last_readable_record, owner_of_log};
use warren_telemetry::problems::ProblemKind;

use super::peers::Dialer;
use super::{ClusterPorts, LocalNode};

/// Delay between surveys.
const INTERVAL: Duration = Duration::from_secs(1);

/// How long leaderless nodes normally need to repair each other's logs.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs surveys, both before and after this node joins a cluster.
pub(crate) struct Surveyor {
    pub(super) dialer: Arc<Dialer>,
    /// `None` until this node is a member and has opened its log.
    node: watch::Receiver<Option<Arc<LocalNode>>>,
    /// The state to report while joining. `None` if this node started as a member.
    pub(super) joining: Option<NodeState>,
}

impl Surveyor {
    /// Creates a surveyor from `content`, the member file in `data_dir`. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(super) fn new(
        settings: &watch::Receiver<ClusterConfig>,
        ports: &ClusterPorts,
        content: &MemberFile,
        data_dir: &Path,
    ) -> anyhow::Result<Self> {
        let mut joining = None;
        if content.cluster == 0 {
            joining = Some(NodeState {
                node: content.node.0,
                generation: None,
                has_leader: false,
                can_vouch: false,
                stays_corrupt: false,
                is_superseded: false,
                voters: Vec::new(),
                log: log_of_new_node(&data_dir.join("log"))?,
            });
        }
        Ok(Self {
            dialer: Arc::new(Dialer::new(settings, content, ports.problems.clone())),
            node: ports.node.subscribe(),
            joining,
        })
    }

    /// Returns this node's state, or `None` while it is still opening its log.
    pub(super) fn own_state(&self) -> Option<NodeState> {
        let node = self.node.borrow().clone();
        match node {
            Some(node) => Some(node.state()),
            None => self.joining.clone(),
        }
    }

    /// Queries all configured nodes concurrently.
    pub(super) async fn survey(&self) -> Survey {
        let settings = self.dialer.settings.borrow().clone();
        let answers = join_all(
            settings
                .nodes
                .iter()
                .map(|address| self.dialer.ask_state(address)),
        )
        .await;
        let mut survey = Survey::default();
        for (address, mut state) in settings.nodes.into_iter().zip(answers) {
            // Count each node once: one node's name can briefly resolve to another's address.
            if let Some(new) = &state
                && survey.states().any(|known| known.node == new.node)
            {
                state = None;
            }
            survey.nodes.push(ListedNode { address, state });
        }
        // `cluster.nodes` doesn't have to include this node.
        let own = self.dialer.identity.node.0;
        if survey.states().all(|state| state.node != own) {
            survey.nodes.push(ListedNode {
                address: settings.listen.to_string(),
                state: self.own_state(),
            });
        }
        survey
    }

    /// Surveys periodically while there is no leader, storing the result in `last` and raising a health issue if none can be
    /// elected. Never returns.
    pub(super) async fn watch(self: Arc<Self>, last: Arc<Mutex<Option<Survey>>>) {
        let has_leader = || self.own_state().is_some_and(|state| state.has_leader);
        loop {
            sleep(INTERVAL).await;
            let mut survey = None;
            if !has_leader() {
                survey = Some(self.survey().await);
            }
            // A leader may have appeared during the survey.
            survey.take_if(|survey| has_leader() || survey.diagnosis() == Diagnosis::HasLeader);
            self.report(survey.as_ref().and_then(problem));
            *last.lock() = survey;
        }
    }

    fn report(&self, problem: Option<(ProblemKind, String)>) {
        let problems = &self.dialer.problems;
        for kind in ProblemKind::WITHOUT_MAJORITY {
            match &problem {
                Some((found, message)) if *found == kind => {
                    problems.set(kind, message);
                    // The generic advice for `NoLeader` would be misleading here.
                    problems.clear(ProblemKind::NoLeader);
                }
                _ => problems.clear(kind),
            }
        }
    }
}

/// Returns the health issue and suggested fix if the survey shows that no leader can be elected.
fn problem(survey: &Survey) -> Option<(ProblemKind, String)> {
    const LOST: &str =
        "a majority of the cluster's voters have lost their data, so no leader can be elected";
    let alternative = match survey.intact_alternative() {
        Some(intact) => format!(
            " That message log is corrupt, so older messages may be missing too. To lose only recent messages, recover {} instead.",
            intact.address
        ),
        None => String::new(),
    };
    match (survey.diagnosis(), survey.best_survivor()) {
        (Diagnosis::HasLeader | Diagnosis::MayElect, _) => None,
        (Diagnosis::QuorumLost, Some(_)) if survey.silent_node().is_some() => Some((
            ProblemKind::QuorumLost,
            format!(
                "{LOST}. Start the nodes that are not responding, because they may have the newest message log. If their \
                 volumes are lost, start them with empty volumes. Nodes: {survey}"
            ),
        )),
        (Diagnosis::QuorumLost, Some(best)) => Some((
            ProblemKind::QuorumLost,
            format!(
                "{LOST}. To continue with the message log of {}, run `warren cluster recover --accept-loss` on that node. \
                 Recent messages may be lost.{alternative} Nodes: {survey}",
                best.address
            ),
        )),
        (Diagnosis::QuorumLost, None) => Some((
            ProblemKind::QuorumLost,
            format!(
                "{LOST}, and no reachable node has a complete message log. Start a node that has one, or restore a backup. \
                 Nodes: {survey}"
            ),
        )),
        (Diagnosis::NoCluster, _) => Some((
            ProblemKind::NoCluster,
            "all nodes in cluster.nodes are empty, and none has created a cluster. If their volumes were lost, restore a backup. \
             To create a new cluster, delete the data directory of one node, and start it with cluster.bootstrap=true"
                .to_owned(),
        )),
    }
}

/// Returns the log state of a node that is not a member. It may still have a log if it has lost its member file.
fn log_of_new_node(directory: &Path) -> anyhow::Result<LogState> {
    // Opening would create the directory.
    if !directory.exists() {
        return Ok(LogState::Empty);
    }
    let disk = FileDisk::open(directory)?;
    if owner_of_log(&disk)?.is_none() {
        return Ok(LogState::Empty);
    }
    let last = last_readable_record(&disk)?;
    Ok(LogState::WithoutMemberFile(last.map(last_record)))
}

fn last_record(RecordId { term, index }: RecordId) -> LastRecord {
    LastRecord { term, index }
}

impl LocalNode {
    /// Returns the state of this node for a survey.
    pub(super) fn state(&self) -> NodeState {
        let view = *self.consensus.view().borrow();
        let silence = self.consensus.read(Member::silence);
        let corruption = self.consensus.read(|member| member.node().corruption());
        let has_lost_end = corruption.is_some_and(|corruption| corruption.last.is_none());
        // A leader that hasn't committed in its term doesn't count: it serves no clients, and may be waiting for a node that only
        // a recovery can remove.
        let has_commit = self
            .consensus
            .read(|member| member.node().known_commit().term >= view.term);
        let election_timeout = self.dialer.settings.borrow().election_timeout();
        let identity = self.dialer.identity;
        let voters = self.consensus.members().voters;
        NodeState {
            node: identity.node.0,
            generation: Some(identity.generation),
            has_leader: view.leader.is_some() && silence < election_timeout && has_commit,
            can_vouch: view.stopped.is_none() && !has_lost_end,
            stays_corrupt: corruption.is_some()
                && silence >= REPAIR_TIMEOUT
                && !self.peers.has_new_connection(REPAIR_TIMEOUT),
            is_superseded: matches!(view.stopped, Some(Stop::Superseded { .. })),
            voters: voters.iter().map(|voter| voter.0).collect(),
            log: self.log_state(),
        }
    }

    fn log_state(&self) -> LogState {
        let is_open = self.log.get().is_some();
        self.consensus.read(|member| {
            let node = member.node();
            match node.corruption() {
                _ if node.pending_copy().is_some() => LogState::Incomplete,
                Some(corruption) if !is_open => LogState::Corrupt(corruption.last.map(last_record)),
                _ => LogState::Open(last_record(node.log().end())),
            }
        })
    }
}
