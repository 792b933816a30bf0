//! Logs elections and votes.

use tracing::{error, info, warn};
use warren_replication::{Ballot, Event, NodeId, Resignation};

/// Emits the log line for a consensus event.
pub(super) fn log_event(event: &Event) {
    match event {
        Event::AsksForPreVotes { term } => {
            info!(term, "there is no leader; starting a pre-vote");
        }
        Event::BecameCandidate { term, ballot } => {
            let is_leadership_transfer = *ballot == Ballot::LeadershipTransfer;
            info!(term, is_leadership_transfer, "became candidate");
        }
        Event::Voted { term, candidate } => {
            info!(term, node = candidate.0, "voted for a candidate");
        }
        Event::RejectedVote {
            term,
            candidate,
            ballot,
            reason,
        } => info!(term, node = candidate.0, ?ballot, %reason, "rejected a vote request"),
        Event::BecameLeader {
            term,
            ballot: Ballot::AfterWait,
            votes,
        } => warn!(
            term,
            votes = ?ids(votes),
            "this node leads the cluster, after timing out waiting for the other nodes. If one of its voters runs on an \
             outdated copy of its volume, confirmed messages are missing; the absent nodes will report this when they return"
        ),
        Event::BecameLeader { term, votes, .. } => {
            info!(term, votes = ?ids(votes), "this node leads the cluster");
        }
        Event::Follows { term, leader } => info!(term, node = leader.0, "following a leader"),
        Event::SteppedDown { term, reason } => log_end(*term, *reason),
        Event::Stalled { duration } => warn!(
            millis = duration.as_millis() as u64,
            "this process stalled; check the broker's CPU limit and the load on its machine"
        ),
        Event::LeaseRenewed { after } => warn!(
            millis = after.as_millis() as u64,
            "clients were paused because a majority of the nodes did not respond to this leader in time; they have now resumed"
        ),
        Event::IgnoredTerm { node, term } => warn!(
            node = node.0,
            term,
            "ignoring a message with an implausibly high term; the sender is corrupt or does not belong to this cluster"
        ),
        Event::LostRecords {
            node,
            end,
            acknowledged,
        } => warn!(
            node = node.0,
            end,
            acknowledged,
            "a follower has lost records that it had acknowledged, because its volume is corrupt or an outdated copy; \
             replicating them again"
        ),
        Event::Waits(wait) => warn!("there is no leader yet. {wait}"),
        Event::ShortLog { end, committed } => warn!(
            %end,
            %committed,
            "this node's message log is corrupt: it ends before a committed record that it used to contain"
        ),
        Event::Recovered => info!("this node has all committed records again"),
        Event::Stopped(reason) => error!("{reason}"),
    }
}

fn log_end(term: u64, reason: Resignation) {
    if matches!(
        reason,
        Resignation::RecordsDoNotArrive | Resignation::ProofIsMissing
    ) {
        warn!(term, %reason, "this node is no longer the leader");
    } else {
        info!(term, %reason, "this node is no longer the leader");
    }
}

pub(super) fn ids(nodes: &[NodeId]) -> Vec<u64> {
    nodes.iter().map(|node| node.0).collect()
}
