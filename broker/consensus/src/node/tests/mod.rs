//! Tests of the consensus state machine.

use core::iter;
use core::time::Duration;

use super::*;
use crate::message::{Standing, Support};

mod cluster;
mod stalls;
mod volumes;

const TIMEOUT: Duration = Duration::from_millis(1500);

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn id(term: u64, index: u64) -> RecordId {
    RecordId { term, index }
}

fn members(voters: &[u64]) -> Members {
    Members {
        voters: voters.iter().copied().map(NodeId).collect(),
        learners: vec![],
        limit: 0,
    }
}

/// Returns the parameters that start node 1 at 0 ms as a proven process.
fn proven_start() -> Start {
    Start {
        now: Duration::ZERO,
        election_delay: TIMEOUT,
        listed: Vec::new(),
        process: ProcessId(1),
        location: None,
        time_of_day: Duration::ZERO,
        random: 0,
        corruption: None,
        proof: Some(Proof {
            node: NodeId(1),
            synced: id(0, 0),
        }),
    }
}

/// Starts node 1 of a new cluster at 0 ms, with an empty log.
fn start(voters: &[u64]) -> Node {
    let mut file = MemberFile::new(NodeId(1));
    file.found(1);
    file.membership.current = members(voters);
    Node::start(file, LogTerms::default(), proven_start())
}

/// Returns a vote from a proven node. Process ids equal node ids in these tests.
fn vote(node: u64, ballot: Ballot) -> Body {
    let support = Support {
        process: ProcessId(node),
        is_proven: true,
        may_omit_others: true,
        has_compared: true,
    };
    Body::Vote { ballot, support }
}

/// Returns a heartbeat response from a proven node.
fn answer(node: u64, sent: Duration) -> Body {
    Body::HeartbeatAnswer {
        sent,
        process: ProcessId(node),
        standing: Standing::Proven,
        is_idle: true,
    }
}

/// Starts a link to node 2.
fn connect(node: &mut Node, link: u64, log: &LogTerms) -> Result<RecordId, ConnectError> {
    node.connect(NodeId(2), ProcessId(2), link, log)
}

/// Handles all outputs and returns the messages with their receivers.
fn sent(node: &mut Node) -> Vec<(u64, Body)> {
    let mut messages = Vec::new();
    while let Some(output) = node.next_output() {
        match output {
            Output::Save(_) => node.saved(ms(0)),
            Output::Send { to, message } => messages.push((to.0, message.body)),
            Output::Lead | Output::Resign => {}
        }
    }
    messages
}

fn receive(node: &mut Node, now: u64, from: u64, term: u64, body: Body) -> Vec<(u64, Body)> {
    node.receive(ms(now), NodeId(from), Message { term, body });
    sent(node)
}

/// Fires all timers up to `end` milliseconds, and returns the messages sent.
fn run_until(node: &mut Node, end: u64) -> Vec<(u64, Body)> {
    while let Some(at) = node.next_tick()
        && at <= ms(end)
    {
        node.tick(at, TIMEOUT);
    }
    sent(node)
}

/// Elects node 1 at 1500 ms, with the votes of node 2.
fn leader(voters: &[u64]) -> Node {
    let mut node = start(voters);
    sent(&mut node);
    node.tick(ms(1500), TIMEOUT);
    for (term, ballot) in [(0, Ballot::PreVote), (1, Ballot::Election)] {
        receive(&mut node, 1500, 2, term, vote(2, ballot));
    }
    assert_eq!(node.append(1), Ok(id(1, 1)));
    // This response is too old to grant a lease.
    receive(&mut node, 1500, 2, 1, answer(2, ms(0)));
    node
}

/// Delivers an acknowledgement from node 2 in term 1.
fn acknowledge(node: &mut Node, now: u64, link: u64, index: u64) {
    receive(node, now, 2, 1, Body::Acknowledge { link, index });
}

fn heartbeat(sent: Duration) -> Body {
    Body::Heartbeat {
        sent,
        committed: RecordId::default(),
        proves: None,
    }
}

fn request(ballot: Ballot, end: RecordId) -> Body {
    Body::RequestVote {
        ballot,
        end,
        is_voter: true,
    }
}

#[test]
fn only_voter_leads_at_once_without_a_timer() {
    let mut node = start(&[1]);
    let Some(Output::Save(file)) = node.next_output() else {
        panic!("the node saves its vote first");
    };
    assert_eq!((file.term, file.vote), (1, Some(NodeId(1))));
    assert_eq!(node.next_output(), None, "the vote is not saved");
    node.saved(ms(0));
    assert_eq!(node.next_output(), Some(Output::Lead));
    assert_eq!(node.append(1), Ok(id(1, 1)));
    assert!(!node.serves(ms(0)));
    node.synced(1);
    assert!(node.serves(ms(0)) && node.serves(ms(1_000_000)));
    assert_eq!(node.append(3), Ok(id(1, 2)));
    node.synced(4);
    assert_eq!((node.committed(), node.next_tick()), (4, None));
}

#[test]
fn votes_wait_for_silence() {
    let mut node = start(&[1, 2, 3]);
    let vote = vote(1, Ballot::Election);
    let request = request(Ballot::Election, id(0, 0));
    assert_eq!(receive(&mut node, 999, 2, 1, request.clone()), []);
    assert_eq!(receive(&mut node, 1000, 2, 1, request.clone()), [(2, vote)]);
    assert_eq!(
        receive(&mut node, 1000, 3, 1, request.clone()),
        [],
        "one vote in a term"
    );
    let sent = ms(7);
    let answer = answer(1, sent);
    assert_eq!(
        receive(&mut node, 1100, 2, 1, heartbeat(sent)),
        [(2, answer)]
    );
    assert_eq!(receive(&mut node, 2099, 3, 2, request.clone()), []);
    // The leader's process has exited, so there is no lease to wait for.
    node.leader_ended(ms(2099), 1);
    assert_eq!(receive(&mut node, 2099, 3, 2, request).len(), 1);
}

/// A crash can happen after a membership record is synced but before the member file is.
#[test]
fn started_node_saves_the_members_in_its_log() {
    assert!(matches!(
        start(&[1, 2, 3]).next_output(),
        Some(Output::Save(_))
    ));
}

/// Adopting the maximum term would make further elections impossible.
#[test]
fn term_that_no_elections_explain_is_ignored() {
    let mut node = leader(&[1, 2, 3]);
    let request = request(Ballot::Election, id(1, 1));
    for term in [u64::MAX, 2 + TERMS_AHEAD_MAX] {
        assert_eq!(receive(&mut node, 1600, 2, term, request.clone()), []);
        assert_eq!((node.term(), node.leader()), (1, Some(NodeId(1))));
    }
    receive(&mut node, 1600, 2, 1 + TERMS_AHEAD_MAX, request);
    assert_eq!(node.term(), 1 + TERMS_AHEAD_MAX);
}

#[test]
fn leader_serves_until_its_lease_ends() {
    let mut node = leader(&[1, 2, 3]);
    node.synced(1);
    assert_eq!(connect(&mut node, 4, &LogTerms::default()), Ok(id(0, 0)));
    acknowledge(&mut node, 1600, 3, 1);
    assert_eq!(
        node.committed(),
        0,
        "the acknowledgement is from an older link"
    );
    acknowledge(&mut node, 1600, 4, 1);
    assert_eq!(node.committed(), 1);
    assert!(!node.serves(ms(1600)));
    receive(&mut node, 1700, 2, 1, answer(2, ms(1500)));
    assert!(node.serves(ms(2399)) && !node.serves(ms(2400)));
    // Responses that arrive after the lease they would grant has expired don't delay stepping down.
    for now in (1700..6500).step_by(100) {
        node.tick(ms(now), TIMEOUT);
        receive(&mut node, now, 2, 1, answer(2, ms(now - 900)));
        assert_eq!(node.serves(ms(now)), now < 2400);
    }
    assert_eq!(node.leader(), Some(NodeId(1)));
    node.tick(ms(6500), TIMEOUT);
    assert_eq!(node.leader(), None);
}

#[test]
fn leader_resigns_when_its_successor_has_all_records() {
    let mut node = leader(&[1, 2, 3]);
    let acknowledge = |index| Body::Acknowledge { link: 1, index };
    connect(&mut node, 1, &LogTerms::default()).expect("it is a member");
    assert_eq!(node.append(1), Ok(id(1, 2)));
    assert!(!node.transfer_leadership(NodeId(4)), "it is no voter");
    assert!(node.transfer_leadership(NodeId(2)));
    assert_eq!(node.append(1), Err(NotLeader));
    assert_eq!(receive(&mut node, 1600, 2, 1, acknowledge(1)), []);
    // Meanwhile, the log has appended and sent another record.
    assert_eq!(
        receive(&mut node, 1600, 2, 1, acknowledge(3)),
        [(2, Body::TakeOver)]
    );
    assert_eq!(node.leader(), None);
    let request = request(Ballot::LeadershipTransfer, id(1, 2));
    assert_eq!(receive(&mut node, 1601, 2, 2, request).len(), 1);
}

#[test]
fn members_change_one_voter_at_a_time() {
    let mut node = leader(&[1, 2, 3]);
    assert_eq!(
        node.change_members(members(&[1, 2])),
        Err(ChangeError::Pending)
    );
    connect(&mut node, 1, &LogTerms::default()).expect("it is a member");
    node.synced(1);
    acknowledge(&mut node, 1600, 1, 1);
    assert_eq!(
        node.change_members(members(&[1])),
        Err(ChangeError::SeveralVoters(2))
    );
    assert_eq!(
        node.change_members(members(&[2, 3])),
        Err(ChangeError::RemovesLeader)
    );
    let mut demotion = members(&[1, 2]);
    demotion.learners = vec![NodeId(3)];
    let error = ChangeError::Demotion(NodeId(3));
    assert_eq!(node.change_members(demotion), Err(error));
    assert_eq!(node.change_members(members(&[1, 2, 3, 4])), Ok(id(1, 2)));
    assert_eq!(node.members(), &members(&[1, 2, 3, 4]));
    assert_eq!(
        node.change_members(members(&[1, 2, 3])),
        Err(ChangeError::Pending)
    );
}

#[test]
fn new_member_has_time_for_its_first_answer() {
    let mut node = leader(&[1, 2]);
    connect(&mut node, 1, &LogTerms::default()).expect("it is a member");
    node.synced(1);
    run_until(&mut node, 4_000);
    acknowledge(&mut node, 4_000, 1, 1);
    let mut with_learner = members(&[1, 2]);
    with_learner.learners = vec![NodeId(3)];
    node.change_members(with_learner)
        .expect("the first record is committed");
    run_until(&mut node, 5_000);
    assert_eq!(node.silent_members(ms(5_000), ms(1_000)), [NodeId(2)]);
    let silent = node.silent_members(ms(5_001), ms(1_000));
    assert_eq!(silent, [NodeId(2), NodeId(3)]);
}

#[test]
fn learner_forgets_a_leader_that_does_not_respond() {
    let mut node = start(&[2, 3]);
    let heartbeat = heartbeat(ms(7));
    receive(&mut node, 100, 2, 1, heartbeat.clone());
    receive(&mut node, 300, 2, 1, heartbeat);
    assert_eq!(run_until(&mut node, 5_300), []);
    assert_eq!(node.leader(), Some(NodeId(2)));
    assert_eq!(run_until(&mut node, 6_000), [], "it cannot be elected");
    assert_eq!(node.leader(), None);
}

#[test]
fn record_that_the_leader_does_not_sync_is_no_proof() {
    let mut node = leader(&[1, 2, 3]);
    node.synced(1);
    let connected = node.connect(NodeId(3), ProcessId(3), 1, &LogTerms::default());
    connected.expect("it is a member");
    assert_eq!(node.append(1), Ok(id(1, 2)));
    assert!(node.needs_record());
    node.synced(2);
    assert!(!node.needs_record());
}

#[test]
fn follower_that_has_lost_records_is_reported() {
    let mut node = leader(&[1, 2, 3]);
    let empty = LogTerms::default();
    connect(&mut node, 1, &empty).expect("it is a member");
    acknowledge(&mut node, 1600, 1, 1);
    assert_eq!(connect(&mut node, 2, &empty), Ok(id(0, 0)));
    let events: Vec<_> = iter::from_fn(|| node.next_event()).collect();
    let lost = Event::LostRecords {
        node: NodeId(2),
        end: 0,
        acknowledged: 1,
    };
    assert!(events.contains(&lost), "{events:?}");
    assert_eq!(node.replicas()[0].synced, 0);
    assert_eq!(
        node.connect(NodeId(9), ProcessId(9), 3, &empty),
        Err(ConnectError::NotMember(NodeId(9)))
    );
}

#[test]
fn delayed_request_for_a_link_excludes_no_follower() {
    let mut node = leader(&[1, 2, 3]);
    let old = LogTerms::default();
    let mut log = LogTerms::default();
    log.extend(id(1, 1));
    connect(&mut node, 1, &log).expect("it is a member");
    let acknowledge = |link| Body::Acknowledge { link, index: 1 };
    receive(&mut node, 1600, 2, 1, acknowledge(1));
    assert_eq!(node.link_term(1), Some(1));
    assert_eq!(connect(&mut node, 2, &old), Ok(id(0, 0)));
    assert_eq!(node.link_term(1), None, "the follower has to connect again");
    assert_eq!(connect(&mut node, 3, &log), Ok(id(1, 1)));
    receive(&mut node, 1600, 2, 1, acknowledge(3));
    node.synced(1);
    assert_eq!(node.committed(), 1);
}

/// The voter's volume may be stale, so it must also check candidates against the commit index that it heard from the leader.
#[test]
fn candidate_needs_the_records_that_a_leader_has_committed() {
    let mut node = start(&[1, 2, 3]);
    let committed = id(1, 5);
    let sent = ms(7);
    let heartbeat = Body::Heartbeat {
        sent,
        committed,
        proves: None,
    };
    receive(&mut node, 100, 2, 1, heartbeat);
    assert_eq!(
        run_until(&mut node, 9000),
        [],
        "it cannot lead without the record"
    );
    let ballot = Ballot::Election;
    let behind = request(ballot, id(1, 4));
    assert_eq!(receive(&mut node, 9000, 3, 2, behind), []);
    let complete = request(ballot, committed);
    assert_eq!(receive(&mut node, 9000, 3, 2, complete).len(), 1);
}

#[test]
fn leader_without_its_records_resigns() {
    let mut node = leader(&[1, 2, 3]);
    node.cut(id(0, 0));
    assert_eq!(node.leader(), None);
}

/// The membership record may be in the unreadable log, so the change must not be rolled back yet.
#[test]
fn node_with_an_unreadable_log_keeps_its_members() {
    let mut file = MemberFile::new(NodeId(1));
    file.membership.apply(members(&[1]), id(1, 1));
    file.membership.apply(members(&[1, 2, 3]), id(1, 5));
    let start = Start {
        corruption: Some(Corruption { last: None }),
        ..proven_start()
    };
    let mut node = Node::start(file.clone(), LogTerms::default(), start);
    assert_eq!(node.members(), &members(&[1, 2, 3]));
    let mut log = LogTerms::default();
    log.extend(id(1, 4));
    node.open_log(log, file.membership);
    assert_eq!(
        node.members(),
        &members(&[1]),
        "the log ends before the change"
    );
}
