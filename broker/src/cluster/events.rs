//! Logs elections and votes.

use tracing::{info, warn};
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
        Event::BecameLeader { term, votes } => {
            info!(term, votes = ?ids(votes), "this node leads the cluster");
        }
        Event::Follows { term, leader } => info!(term, node = leader.0, "following a leader"),
        Event::SteppedDown { term, reason } => log_end(*term, *reason),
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
            "the volume of a follower is an old copy and lacks acknowledged records; the follower copies them again"
        ),
        Event::WaitsForOthers { configured } => warn!(
            configured,
            "this node is the only member of its cluster, but cluster.nodes lists others. Its volume may be an old copy, so \
             the node waits until a majority of the configured nodes answers. To continue without them, run `warren-broker \
             cluster recover`"
        ),
        Event::HasOldCopy { node, members } => warn!(
            node = node.0,
            voters = ?ids(&members.voters),
            "the volume of this node is an old copy, because another node knows later members; waiting for their leader"
        ),
    }
}

fn log_end(term: u64, reason: Resignation) {
    if let Resignation::SecondLeader(_) = reason {
        warn!(term, %reason, "this node does not lead the cluster any more, and copies the other leader's log");
    } else {
        info!(term, %reason, "this node does not lead the cluster any more");
    }
}

pub(super) fn ids(nodes: &[NodeId]) -> Vec<u64> {
    nodes.iter().map(|node| node.0).collect()
}
