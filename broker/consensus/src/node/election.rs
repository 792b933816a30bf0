//! Leader election: timeouts, campaigning and voting (Raft §5.2, Raft thesis §9.6).

use core::time::Duration;

use super::quorum::Candidacy;
use super::{NewestLog, Node, Output, Role};
use crate::era;
use crate::event::{Event, Rejection, Resignation};
use crate::log_terms::RecordId;
use crate::message::{Ballot, Body, ProcessId, Support};
use crate::node_id::NodeId;
use crate::timing::{HEARTBEAT, SILENCE, WAIT};

/// Maximum backoff factor for the delay between elections. Persisting a vote can take several seconds on a slow disk.
const PATIENCE_MAX: u32 = 8;

impl Node {
    /// Sets how long a follower waits for an unresponsive leader, and a leader for an unresponsive majority. `timeout` must be at
    /// least [`SILENCE`]. Defaults to [`ELECTION_TIMEOUT`](crate::ELECTION_TIMEOUT).
    pub fn set_election_timeout(&mut self, timeout: Duration) {
        self.election_timeout = timeout;
    }

    /// Returns the [election timeout](Self::set_election_timeout).
    pub fn election_timeout(&self) -> Duration {
        self.election_timeout
    }

    /// If `waits` is true, this node's vote never helps an unproven majority elect a leader after [`WAIT`] (rule 4 of the
    /// specification). That is the only kind of election that can lose confirmed records.
    pub fn set_wait_for_all_nodes(&mut self, waits: bool) {
        self.waits_for_all_nodes = waits;
    }

    /// Sends heartbeats and starts elections as they come due. Call this at the time returned by [`next_tick`](Self::next_tick).
    ///
    /// `election_delay` is a fresh random duration between 1 and 2 seconds. A leaderless node waits that long between elections.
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
            // A pre-vote doesn't increment the term, so a node that can't win won't depose a healthy leader.
            self.request_votes(Candidacy::new(Ballot::PreVote));
        } else if !self.can_lead() && self.now >= self.timeout_at() {
            // Forget an unresponsive leader even if we can't replace it, so that we stop forwarding clients to it.
            self.role = Role::Follower { leader: None };
        } else if self.now >= self.repeat_at && self.is_saved() {
            self.repeat_requests();
        }
    }

    /// Returns when to call [`tick`](Self::tick) next, or `None` if this node leads a single-node cluster and needs no timer.
    pub fn next_tick(&self) -> Option<Duration> {
        let timer = match &self.role {
            Role::Leader(leadership) if leadership.replicas.is_empty() => return None,
            Role::Leader(leadership) => Some(leadership.heartbeat_at),
            Role::Candidate(_) => self.next_election().map(|at| at.min(self.repeat_at)),
            Role::Follower { .. } => self.next_election(),
        };
        Some(timer.unwrap_or(Duration::MAX).min(self.clock.next_tick()))
    }

    /// Returns when this node will next campaign, if it can. It doesn't while a member file write is pending: it couldn't win,
    /// and its requests would delay other candidates.
    fn next_election(&self) -> Option<Duration> {
        if !self.is_saved() || !self.can_lead() {
            return None;
        }
        Some(self.timeout_at())
    }

    /// Returns when this node gives up on its current leader or election.
    fn timeout_at(&self) -> Duration {
        match self.awaits_leader_until {
            Some(until) if self.leader().is_some() => self.clock.real(until),
            _ => self.election_at,
        }
    }

    /// Reports that the connection to the leader of `term` has closed and that reconnecting was refused. The leader has probably
    /// exited, so the next election starts as soon as the other nodes are allowed to vote. A heartbeat cancels this, so report
    /// every refusal.
    ///
    /// The lease is still honoured, because a firewall can refuse connections to a leader that is still serving clients.
    pub fn leader_disconnected(&mut self, now: Duration, term: u64) {
        self.now = self.now.max(now);
        // Ignore repeated reports once the election is under way.
        if self.file.term == term && self.leader().is_some() {
            self.hasten_election();
        }
    }

    /// Reports that the leader of `term` has definitely exited, because a newer process responded from the same node. Its lease
    /// is gone, so this node needn't wait for [`SILENCE`] before voting.
    pub fn leader_ended(&mut self, now: Duration, term: u64) {
        self.now = self.now.max(now);
        if self.heard == Some(term) {
            self.silent_until = self.now;
            self.hasten_election();
        }
    }

    /// Returns the [running time](Self::running_time) since this node last started, led or heard from a leader. If that was long
    /// ago, the node may have been removed from the cluster.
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
        // A new cluster can't have forgotten any terms.
        let is_first_leader = ballot == Ballot::Alone && self.file.term == 0;
        let term = if omits_nodes && !is_first_leader {
            // A node that isn't taking part may already have led the next term, so skip to a new era.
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

    /// Becomes a candidate and requests votes. In a real election, our own vote counts only once it is persisted, which happens
    /// in parallel with the other voters' writes.
    fn request_votes(&mut self, candidacy: Candidacy) {
        let ballot = candidacy.ballot;
        self.role = Role::Candidate(candidacy);
        self.repeat_requests();
        if ballot == Ballot::PreVote {
            self.count_own_vote(ballot);
        }
    }

    /// Resumes the election once this node's vote is on disk.
    pub(super) fn vote_is_saved(&mut self) {
        if self.leader().is_some() || self.file.vote.is_none() {
            return;
        }
        // Restart the election timer, because the other voters' disks may be just as slow.
        self.postpone_election();
        if let Role::Candidate(Candidacy { ballot, .. }) = self.role
            && ballot != Ballot::PreVote
        {
            self.count_own_vote(ballot);
        }
    }

    /// Sends vote requests to every node that hasn't voted yet. Pre-vote requests go to all nodes every time, because [`WAIT`]
    /// only elapses while pre-votes keep arriving.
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
        // A pre-vote must not count towards the real election, or vice versa.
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

    /// Checks for a quorum. Winning a pre-vote starts the election, and winning the election makes this node the leader.
    pub(super) fn finish_ballot(&mut self) {
        let Role::Candidate(candidacy) = &self.role else {
            return;
        };
        // Until our own vote is persisted, a power failure could let us lead the same term twice.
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
            Ballot::Election | Ballot::LeadershipTransfer => is_safe,
            Ballot::AfterWait => is_safe || self.has_willing_majority(candidacy),
            Ballot::Alone => true,
        };
        if is_elected {
            self.lead(&candidacy.clone());
        }
    }

    /// Handles a [`Body::RequestVote`], granting the vote unless there is an [objection](Self::objection).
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
            // Split vote: another election will be needed soon.
            self.hasten_election();
        }
        // Note the candidate's log even if we reject it, because the request shows that the node is up.
        self.note_log(end);
        let term = self.file.term;
        if let Some(reason) = self.objection(from, ballot, end, is_voter) {
            self.report(Event::RejectedVote {
                term,
                candidate: from,
                ballot,
                reason,
            });
            // The candidate may be waiting out `WAIT`. Campaign now, so that it learns of our newer log before the wait ends.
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
        // `send` holds a binding vote back until the save above completes.
        self.send(from, Body::Vote { ballot, support });
    }

    /// Reports that `node` responded and that its log ends at `end`. This matters because the node may crash again before it
    /// requests any votes.
    pub fn found_log(&mut self, now: Duration, node: NodeId, end: RecordId) {
        self.now = self.now.max(now);
        if self.members().voters.contains(&node) {
            self.note_log(end);
        }
    }

    /// Remembers the newest log seen on another node. For the next [`WAIT`], this node won't help elect an older log without it.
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

    /// Returns the reason to refuse this candidate a vote, if there is one.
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
        // The leader may still hold its lease, except in a leadership transfer, where it has already stepped down.
        let is_silent = self.now >= self.silent_until || ballot == Ballot::LeadershipTransfer;
        if self.is_leader() || !is_silent {
            return Some(Rejection::HasLeader);
        }
        // If our disk hangs, the candidate would keep counting on a vote that never arrives instead of proceeding without us.
        if ballot == Ballot::PreVote && !self.is_saved() {
            return Some(Rejection::Saving);
        }
        let mut required = self.known_commit();
        // Reject a candidate that may be missing committed records (Raft §5.4.1). Learners skip the log comparison: a learner can
        // hold records that the leader lost in a power failure, and since it can't lead, it would block every election.
        if is_voter || self.members().voters.contains(&self.id()) {
            required = required.max(self.log.end());
        }
        if end < required {
            return Some(Rejection::LogBehind {
                candidate: end,
                required,
            });
        }
        // Grant the vote again to the same candidate, in case our response was lost.
        match self.file.vote {
            Some(vote) if ballot != Ballot::PreVote && vote != candidate => {
                Some(Rejection::HasVoted(vote))
            }
            _ => None,
        }
    }

    /// Handles a heartbeat: follows the sender, resets the election timer and responds.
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
        // Resend the last acknowledgement in case it was lost. Otherwise a new leader would be stuck: it can't commit, so it
        // serves no clients, so there is never another record to acknowledge.
        self.acknowledge();
        self.reported_commit = self.reported_commit.max(committed);
        // Past the last record shared with the leader, our log may differ from the committed one.
        if let Some(record) = self.log.at(committed.index.min(self.last_shared())) {
            self.note_commit(record);
        }
    }

    /// Steps down to follower, ending any leadership or candidacy.
    pub(super) fn resign(&mut self, reason: Resignation) {
        if self.is_leader() {
            let term = self.file.term;
            self.report(Event::SteppedDown { term, reason });
            self.outputs.push_back(Output::Resign);
            if !matches!(
                reason,
                Resignation::Transferred(_) | Resignation::HigherTerm { .. }
            ) {
                for replica in self.replicas().to_vec() {
                    self.send(replica.node, Body::Resigned);
                }
            }
            self.postpone_election();
        }
        self.role = Role::Follower { leader: None };
    }

    /// Restarts the election timeout, with up to 500 ms of jitter so that two followers rarely campaign at once.
    fn await_leader(&mut self) {
        let jitter = self.election_delay.saturating_sub(SILENCE) / 2;
        let now = self.running_time(self.now);
        self.awaits_leader_until = Some(now + self.election_timeout + jitter);
    }

    /// Schedules the next election one election delay from now, backing off after failed elections.
    fn postpone_election(&mut self) {
        self.election_at = self.now + self.election_delay * self.patience();
    }

    /// Brings the next election forward to when the other nodes are first allowed to vote, plus jitter to avoid split votes.
    fn hasten_election(&mut self) {
        self.awaits_leader_until = None;
        // The election delay is 1 to 2 s, so this gives 0 to 100 ms of jitter before backoff.
        let delay = self.election_delay.saturating_sub(SILENCE) / 10 * self.patience();
        let earliest = self.now.max(self.silent_until);
        self.election_at = self.election_at.min(earliest + delay);
    }

    /// Returns the backoff factor for election delays, which doubles with each failed election.
    fn patience(&self) -> u32 {
        // The count includes the current term, whose election has not failed yet.
        let failed = self.failed_elections.saturating_sub(1);
        2_u32.saturating_pow(failed).min(PATIENCE_MAX)
    }
}
