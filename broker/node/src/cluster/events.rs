//! Logs elections and votes.

use tracing::{error, info, warn};
use warren_replication::{Ballot, Event, NodeId, Resignation};

/// Writes an event of the consensus to the log.
pub(super) fn log_event(event: &Event) {
    match event {
        Event::AsksForPreVotes { term } => {
            info!(
                term,
                "there is no leader; asking the other nodes whether they would vote for this one"
            );
        }
        Event::BecameCandidate { term, ballot } => {
            let is_hand_over = *ballot == Ballot::HandOver;
            info!(term, is_hand_over, "became candidate");
        }
        Event::Voted { term, candidate } => {
            info!(term, node = candidate.0, "voted for a candidate");
        }
        Event::RejectedVote {
            term,
            candidate,
            ballot,
            reason,
        } => info!(term, node = candidate.0, ?ballot, %reason, "rejected a request for a vote"),
        Event::BecameLeader {
            term,
            ballot: Ballot::AfterWait,
            votes,
        } => warn!(
            term,
            votes = ?ids(votes),
            "this node leads the cluster, after waiting for the other nodes in vain. If the volume of one of its voters is an \
             old copy, it lacks confirmed messages, which the absent nodes will report when they return"
        ),
        Event::BecameLeader { term, votes, .. } => {
            info!(term, votes = ?ids(votes), "this node leads the cluster");
        }
        Event::Follows { term, leader } => info!(term, node = leader.0, "following a leader"),
        Event::SteppedDown { term, reason } => log_end(*term, *reason),
        Event::Stalled { duration } => warn!(
            millis = duration.as_millis() as u64,
            "this process has stalled; check the CPU limit of the broker and the load of its machine"
        ),
        Event::LeaseRenewed { after } => warn!(
            millis = after.as_millis() as u64,
            "clients were paused, because no majority of the nodes answered this leader in time; they continue now"
        ),
        Event::IgnoredTerm { node, term } => warn!(
            node = node.0,
            term,
            "ignoring a message, because no number of elections explains its term. Its sender is damaged, or no node of this \
             cluster"
        ),
        Event::LostRecords {
            node,
            end,
            acknowledged,
        } => warn!(
            node = node.0,
            end,
            acknowledged,
            "the volume of a follower is an old copy or damaged, and lacks acknowledged records; the follower copies them again"
        ),
        Event::Waits(wait) => warn!("there is no leader yet. {wait}"),
        Event::ShortLog { end, committed } => warn!(
            %end,
            %committed,
            "the log of this node is damaged: it ends before a committed record that it has had"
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
        warn!(term, %reason, "this node does not lead the cluster any more");
    } else {
        info!(term, %reason, "this node does not lead the cluster any more");
    }
}

pub(super) fn ids(nodes: &[NodeId]) -> Vec<u64> {
    nodes.iter().map(|node| node.0).collect()
}
