//! The rules that the model adds to Raft.
//!
//! A node can't tell whether its volume is stale, so every process starts *unproven*: it may have forgotten votes and
//! acknowledged records. Among *proven* processes, the cluster follows plain Raft.

/// A switch for each rule. The tests turn off one rule at a time.
#[derive(Debug, Clone, Copy)]
pub struct Rules {
    /// A candidate without a majority of proven voters needs the votes of all nodes, or has to wait 15 s.
    pub unproven_votes_need_all: bool,
    /// "All nodes" means the nodes that the configuration lists. The candidate's voters may be outdated.
    pub all_means_listed_nodes: bool,
    /// A vote only counts if its process was already running when the candidacy began.
    pub votes_are_bound_to_processes: bool,
    /// A leader ignores acknowledgements from an unproven process, unless it needed that process's vote to win.
    pub unproven_acknowledgements_are_ignored: bool,
    /// A process is proven once it holds a committed record that the leader wrote after the process started.
    pub proof_needs_new_record: bool,
    /// A node with known corruption doesn't take part in an election after the wait.
    pub corrupt_node_waits: bool,
    /// An election after the wait skips a random number of terms.
    pub wait_skips_terms: bool,
    /// The first record after an election that followed the wait is marked. If the leader's log has a mark after the truncation
    /// point, the follower quarantines the truncated records and reports a possible loss.
    pub mark_of_leader_is_reported: bool,
    /// A follower also quarantines and reports truncated records if one of them is marked.
    pub own_mark_is_reported: bool,
    /// A node stops and reports a loss rather than truncate a record that it knows to be committed.
    pub known_commit_is_kept: bool,
    /// A sole voter needs the votes of all configured nodes, however long it waits.
    pub lone_voter_waits: bool,
    /// A node does not compare logs if both its own log and the candidate's make it a learner.
    pub learner_accepts_any_log: bool,
    /// One record changes the voters from one node to three.
    pub growth_is_one_step: bool,
}

impl Rules {
    /// All rules.
    pub const ALL: Self = Self {
        unproven_votes_need_all: true,
        all_means_listed_nodes: true,
        votes_are_bound_to_processes: true,
        unproven_acknowledgements_are_ignored: true,
        proof_needs_new_record: true,
        corrupt_node_waits: true,
        wait_skips_terms: true,
        mark_of_leader_is_reported: true,
        own_mark_is_reported: true,
        known_commit_is_kept: true,
        lone_voter_waits: true,
        learner_accepts_any_log: true,
        growth_is_one_step: true,
    };
}
