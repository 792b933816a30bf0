//! Elections: timeouts, candidates and voters (Raft §5.2, thesis §9.6).

use core::time::Duration;

use super::quorum::Candidacy;
use super::{NewestLog, Node, Output, Role};
use crate::era;
use crate::event::{Event, Rejection, Resignation};
use crate::log_terms::RecordId;
use crate::message::{Ballot, Body, ProcessId, Support};
use crate::node_id::NodeId;
use crate::timing::{HEARTBEAT, SILENCE, WAIT};

/// Maximum time between two elections, in multiples of the usual one. A vote can need several seconds on a slow disk.
const PATIENCE_MAX: u32 = 8;

impl Node {
    /// Sets the time for which this node waits for a silent leader, or as the leader for a silent majority. `timeout`: at
    /// least [`SILENCE`]. Default: [`ELECTION_TIMEOUT`](crate::ELECTION_TIMEOUT).
    pub fn set_election_timeout(&mut self, timeout: Duration) {
        self.election_timeout = timeout;
    }

    /// Returns the value of [`set_election_timeout`](Self::set_election_timeout).
    pub fn election_timeout(&self) -> Duration {
        self.election_timeout
    }

    /// Turns off rule 4 of the specification, so that this node's vote never helps an unproven majority to continue after
    /// [`WAIT`]. That is the only kind of election that can lose confirmed records.
    pub fn set_wait_for_all_nodes(&mut self, waits: bool) {
        self.waits_for_all_nodes = waits;
    }

    /// Sends heartbeats and starts elections that are due. Call it at the time of
    /// [`next_tick`](Self::next_tick).
    ///
    /// `election_delay`: a new random duration between 1 and 2 seconds. A node without a leader waits that long between
    /// two elections.
    pub fn tick(&mut self, now: Duration, election_delay: Duration) {
        self.now = self.now.max(now);
        self.tick_clock();
        if self.is_leader() {
            self.tick_leader();
        } else if self.next_election().is_some_and(|at| at <= self.now) {
            self.election_delay = election_delay;
            self.postpone_election();
            if let Some(wait) = self.waits_for() {
                self.report(Event::Waits(wait));
            }
            let term = self.file.term;
            self.report(Event::AsksForPreVotes { term });
            // A pre-vote does not raise the term, so a node that cannot win does not unseat a working leader.
            self.request_votes(Candidacy::new(Ballot::PreVote));
        } else if !self.can_lead() && self.now >= self.timeout_at() {
            // A learner must not forward clients to a leader that does not respond any more.
            self.role = Role::Follower { leader: None };
        } else if self.now >= self.repeat_at && self.is_saved() {
            self.repeat_requests();
        }
    }

    /// Returns the time of the next [`tick`](Self::tick). `None`: the node needs none, because it leads without other members.
    pub fn next_tick(&self) -> Option<Duration> {
        let timer = match &self.role {
            Role::Leader(leadership) if leadership.replicas.is_empty() => return None,
            Role::Leader(leadership) => Some(leadership.heartbeat_at),
            Role::Candidate(_) => self.next_election().map(|at| at.min(self.repeat_at)),
            Role::Follower { .. } => self.next_election(),
        };
        Some(timer.unwrap_or(Duration::MAX).min(self.clock.next_tick()))
    }

    /// Returns the time of the next election. A node whose member file waits for the disk requests no votes, because it
    /// cannot win, and its requests would delay the other candidates.
    fn next_election(&self) -> Option<Duration> {
        if !self.is_saved() || !self.can_lead() {
            return None;
        }
        Some(self.timeout_at())
    }

    /// Returns the time at which this node gives up its leader or its election.
    fn timeout_at(&self) -> Duration {
        match self.awaits_leader_until {
            Some(until) if self.leader().is_some() => self.clock.real(until),
            _ => self.election_at,
        }
    }

    /// Reports that the connection to the process that led `term` is closed, and that its machine refuses a new one. The
    /// process has probably ended, so the next election begins as soon as the other nodes may vote. A heartbeat undoes this, so
    /// report each refusal.
    ///
    /// This is no proof: a firewall can refuse the connections of a leader that still serves clients.
    pub fn leader_disconnected(&mut self, now: Duration, term: u64) {
        self.now = self.now.max(now);
        // Further reports must not disturb the election.
        if self.file.term == term && self.leader().is_some() {
            self.hasten_election();
        }
    }

    /// Reports proof that the process that led `term` has ended: its node has answered from a newer process. The node need
    /// not wait for [`SILENCE`].
    pub fn leader_ended(&mut self, now: Duration, term: u64) {
        self.now = self.now.max(now);
        if self.heard == Some(term) {
            self.silent_until = self.now;
            self.hasten_election();
        }
    }

    /// Returns the running time since this node started, led or heard from a leader. After a long silence, the
    /// cluster may have removed this node.
    pub fn silence(&self, now: Duration) -> Duration {
        if self.is_leader() {
            return Duration::ZERO;
        }
        self.running_time(now).saturating_sub(self.had_leader_at)
    }

    /// Returns whether this node may become leader.
    pub(super) fn can_lead(&self) -> bool {
        let is_voter = self.members().voters.contains(&self.id());
        let has_committed_records = self.log.end() >= self.known_commit();
        is_voter && self.has_log() && has_committed_records && self.stopped().is_none()
    }

    /// Starts an election in a later term.
    pub(super) fn campaign(&mut self, candidacy: Candidacy) {
        let ballot = candidacy.ballot;
        let omits_nodes =
            matches!(ballot, Ballot::AfterWait | Ballot::Alone) || candidacy.has_empty_nodes();
        // A new cluster has no forgotten terms.
        let is_first_leader = ballot == Ballot::Alone && self.file.term == 0;
        let term = if omits_nodes && !is_first_leader {
            // An omitted node may have led the next term already, so this election skips to a new era.
            let time_of_day = self.started_at_time_of_day + self.now.saturating_sub(self.started);
            era::skip(self.file.term, time_of_day, self.random)
        } else {
            self.file.term + 1
        };
        self.begin_term(term, Some(self.id()));
        self.postpone_election();
        self.report(Event::BecameCandidate { term, ballot });
        self.request_votes(candidacy);
    }

    /// The candidate's own vote counts when it is saved. The others save theirs at the same time.
    fn request_votes(&mut self, candidacy: Candidacy) {
        let ballot = candidacy.ballot;
        self.role = Role::Candidate(candidacy);
        self.repeat_requests();
        if ballot == Ballot::PreVote {
            self.count_own_vote(ballot);
        }
    }

    /// Continues after the member file is saved with the vote of this node.
    pub(super) fn vote_is_saved(&mut self) {
        if self.leader().is_some() || self.file.vote.is_none() {
            return;
        }
        // The other voters may need as long.
        self.postpone_election();
        if let Role::Candidate(Candidacy { ballot, .. }) = self.role
            && ballot != Ballot::PreVote
        {
            self.count_own_vote(ballot);
        }
    }

    /// Sends the candidate's requests to all nodes that have not answered. Pre-votes are requested again and again, because
    /// the wait for the other nodes counts only while they arrive.
    fn repeat_requests(&mut self) {
        let Role::Candidate(candidacy) = &self.role else {
            return;
        };
        let ballot = candidacy.ballot;
        let mut nodes = self.electorate();
        if ballot != Ballot::PreVote {
            nodes.retain(|node| !candidacy.votes.contains_key(node));
        }
        let end = self.log.end();
        for node in nodes {
            let is_voter = self.members().voters.contains(&node);
            let request = Body::RequestVote {
                ballot,
                end,
                is_voter,
            };
            self.send(node, request);
        }
        self.repeat_at = self.now + HEARTBEAT;
    }

    fn count_own_vote(&mut self, ballot: Ballot) {
        let support = self.support(self.log.end());
        self.count_vote(self.id(), ballot, support);
    }

    pub(super) fn count_vote(&mut self, from: NodeId, answered: Ballot, support: Support) {
        let is_own = from == self.id();
        let Role::Candidate(candidacy) = &mut self.role else {
            return;
        };
        // A pre-vote and its election are different ballots, and the answers to one do not count for the other.
        if candidacy.ballot != answered {
            return;
        }
        if !is_own && !candidacy.accepts(from, support) {
            return;
        }
        candidacy.votes.insert(from, support);
        if answered == Ballot::PreVote && !is_own {
            self.note_supporter(from, support.process);
        }
        self.finish_ballot();
    }

    /// Begins the election after a successful pre-vote, or the leadership after a successful election.
    pub(super) fn finish_ballot(&mut self) {
        let Role::Candidate(candidacy) = &self.role else {
            return;
        };
        // Without its own vote, the node could lead the same term again after a power cut.
        if !candidacy.votes.contains_key(&self.id()) {
            return;
        }
        let is_safe = self.has_proven_majority(candidacy) || self.has_all_votes(candidacy);
        let is_elected = match candidacy.ballot {
            Ballot::PreVote => {
                if is_safe {
                    self.campaign(candidacy.followed_by(Ballot::Election));
                } else if self.has_willing_majority(candidacy) && self.has_waited(candidacy) {
                    self.campaign(candidacy.followed_by(Ballot::AfterWait));
                }
                return;
            }
            Ballot::Election | Ballot::HandOver => is_safe,
            Ballot::AfterWait => is_safe || self.has_willing_majority(candidacy),
            Ballot::Alone => true,
        };
        if is_elected {
            self.lead(&candidacy.clone());
        }
    }

    /// Votes for a candidate, unless there is a reason against it. `is_voter`: see [`Body::RequestVote`].
    pub(super) fn consider_vote(
        &mut self,
        from: NodeId,
        ballot: Ballot,
        end: RecordId,
        is_voter: bool,
    ) {
        let is_binding = ballot != Ballot::PreVote;
        let is_candidate = matches!(self.role, Role::Candidate(_));
        if is_binding && is_candidate && self.unsaved == 0 {
            // Two candidates have split the votes, so another election is needed soon.
            self.hasten_election();
        }
        // This comes before the objections, because a rejected candidate is present, too.
        self.note_log(end);
        let term = self.file.term;
        if let Some(reason) = self.objection(from, ballot, end, is_voter) {
            self.report(Event::RejectedVote {
                term,
                candidate: from,
                ballot,
                reason,
            });
            // The candidate may be waiting for absent nodes. Only requests of this node show it the newer log in time.
            if matches!(reason, Rejection::LogBehind { .. }) && self.leader().is_some() {
                self.hasten_election();
            }
            return;
        }
        if is_binding && self.file.vote.is_none() {
            self.file.vote = Some(from);
            self.save();
            self.report(Event::Voted {
                term,
                candidate: from,
            });
        }
        if is_binding {
            self.postpone_election();
        }
        let support = self.support(end);
        // A binding vote leaves the node only after the save above.
        self.send(from, Body::Vote { ballot, support });
    }

    /// Reports that another node has answered, and that its log ends with `end`. It may end again before it asks for votes.
    pub fn found_log(&mut self, now: Duration, node: NodeId, end: RecordId) {
        self.now = self.now.max(now);
        if self.members().voters.contains(&node) {
            self.note_log(end);
        }
    }

    /// Remembers the newest log of another node. That node is not absent, so no election may omit it.
    fn note_log(&mut self, end: RecordId) {
        let now = self.running_time(self.now);
        if let Some(known) = self.newest_log
            && end < known.end
            && now < known.until
        {
            return;
        }
        self.newest_log = Some(NewestLog {
            end,
            until: now + WAIT,
        });
    }

    /// Returns the reason against a vote for this candidate.
    fn objection(
        &self,
        candidate: NodeId,
        ballot: Ballot,
        end: RecordId,
        is_voter: bool,
    ) -> Option<Rejection> {
        if self.stopped().is_some() {
            return Some(Rejection::Stopped);
        }
        // A leader may still have its lease. Before a hand-over it has resigned, so the lease has ended.
        let is_silent = self.now >= self.silent_until || ballot == Ballot::HandOver;
        if self.is_leader() || !is_silent {
            return Some(Rejection::HasLeader);
        }
        // If the disk does not respond, the candidate would count on a vote that never comes, and never wait without it.
        if ballot == Ballot::PreVote && !self.is_saved() {
            return Some(Rejection::Saving);
        }
        let mut required = self.known_commit();
        // The candidate could lack committed records (Raft §5.4.1). A learner can have records that their leader lost in a
        // power cut. It cannot lead, so it must not block the voters with them.
        if is_voter || self.members().voters.contains(&self.id()) {
            required = required.max(self.log.end());
        }
        if end < required {
            return Some(Rejection::LogBehind {
                candidate: end,
                required,
            });
        }
        // The same candidate gets the vote again, because it repeats its request if the answer is lost.
        match self.file.vote {
            Some(vote) if ballot != Ballot::PreVote && vote != candidate => {
                Some(Rejection::HasVoted(vote))
            }
            _ => None,
        }
    }

    /// Handles a heartbeat, which delays elections.
    pub(super) fn hear(
        &mut self,
        leader: NodeId,
        sent: Duration,
        committed: RecordId,
        proves: Option<ProcessId>,
    ) {
        if !self.follow(leader) {
            return;
        }
        self.heard = Some(self.file.term);
        self.had_leader_at = self.running_time(self.now);
        self.silent_until = self.now + SILENCE;
        self.failed_elections = 0;
        self.supporters.clear();
        self.newest_log = None;
        self.postpone_election();
        self.await_leader();
        if proves == Some(self.process) {
            self.become_proven();
        }
        let answer = Body::HeartbeatAnswer {
            sent,
            process: self.process,
            standing: self.standing(),
            is_idle: self.is_idle(),
        };
        self.send(leader, answer);
        // The last acknowledgement may be lost. Without it, a new leader commits no record, serves no client, and
        // gets no further record to acknowledge.
        self.acknowledge();
        self.reported_commit = self.reported_commit.max(committed);
        // Behind the last shared record, this log can have other records than the committed ones.
        if let Some(record) = self.log.at(committed.index.min(self.last_shared())) {
            self.note_commit(record);
        }
    }

    /// Ends any leadership or candidacy.
    pub(super) fn resign(&mut self, reason: Resignation) {
        if self.is_leader() {
            let term = self.file.term;
            self.report(Event::SteppedDown { term, reason });
            self.outputs.push_back(Output::Resign);
            if !matches!(
                reason,
                Resignation::HandedOver(_) | Resignation::HigherTerm { .. }
            ) {
                for replica in self.replicas().to_vec() {
                    self.send(replica.node, Body::Resigned);
                }
            }
            self.postpone_election();
        }
        self.role = Role::Follower { leader: None };
    }

    /// Starts the election timeout. Up to 500 ms are added, so that two followers rarely become candidates at once.
    fn await_leader(&mut self) {
        let jitter = self.election_delay.saturating_sub(SILENCE) / 2;
        let now = self.running_time(self.now);
        self.awaits_leader_until = Some(now + self.election_timeout + jitter);
    }

    /// Moves the next election to the end of the election delay. After failed elections it is longer.
    fn postpone_election(&mut self) {
        self.election_at = self.now + self.election_delay * self.patience();
    }

    /// Moves the next election to the next 100 ms in which the other nodes may vote. The random part of the election delay
    /// determines the moment, so that two nodes rarely choose the same.
    fn hasten_election(&mut self) {
        self.awaits_leader_until = None;
        // The delay is between 1 and 2 s, so a tenth of its random part is between 0 and 100 ms.
        let delay = self.election_delay.saturating_sub(SILENCE) / 10 * self.patience();
        let earliest = self.now.max(self.silent_until);
        self.election_at = self.election_at.min(earliest + delay);
    }

    /// Returns the factor for election delays. It doubles with each failed election.
    fn patience(&self) -> u32 {
        // The count includes the current term, whose election has not failed yet.
        let failed = self.failed_elections.saturating_sub(1);
        2_u32.saturating_pow(failed).min(PATIENCE_MAX)
    }
}
