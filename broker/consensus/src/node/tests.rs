//! Tests of the consensus state machine.

use std::iter;
use std::time::Duration;

use super::*;

mod lone_voter;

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

/// The start of a node at 0 ms.
const START: Start = Start {
    now: Duration::ZERO,
    election_timeout: TIMEOUT,
    configured_nodes: 0,
    skipped_terms: 0,
};

/// Starts node 1 of a cluster at 0 ms, with an empty log.
fn start(voters: &[u64]) -> Node {
    let mut file = MemberFile::new(NodeId(1));
    file.membership.current = members(voters);
    Node::start(file, LogTerms::default(), START)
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

/// Elects node 1 at 1500 ms, with the votes of node 2.
fn leader(voters: &[u64]) -> Node {
    let mut node = start(voters);
    node.tick(ms(1500), TIMEOUT);
    for (term, ballot) in [(0, Ballot::PreVote), (1, Ballot::Election)] {
        receive(&mut node, 1500, 2, term, Body::Vote { ballot });
    }
    assert_eq!(node.append(1), Ok(id(1, 1)));
    node
}

/// Node 2 acknowledges records in term 1.
fn acknowledge(node: &mut Node, now: u64, link: u64, index: u64) {
    receive(node, now, 2, 1, Body::Acknowledge { link, index });
}

fn heartbeat(sent: Duration) -> Body {
    let committed = RecordId::default();
    Body::Heartbeat { sent, committed }
}

fn request(ballot: Ballot, end: RecordId) -> Body {
    Body::RequestVote { ballot, end }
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
    let vote = Body::Vote {
        ballot: Ballot::Election,
    };
    let request = request(Ballot::Election, id(0, 0));
    assert_eq!(receive(&mut node, 999, 2, 1, request.clone()), []);
    assert_eq!(receive(&mut node, 1000, 2, 1, request.clone()), [(2, vote)]);
    assert_eq!(
        receive(&mut node, 1000, 3, 1, request.clone()),
        [],
        "one vote in a term"
    );
    let sent = ms(7);
    let answer = Body::HeartbeatAnswer { sent };
    assert_eq!(
        receive(&mut node, 1100, 2, 1, heartbeat(sent)),
        [(2, answer)]
    );
    assert_eq!(receive(&mut node, 2099, 3, 2, request.clone()), []);
    // The leader's process has ended, so no node serves clients.
    node.leader_ended(ms(2099), 1);
    assert_eq!(receive(&mut node, 2099, 3, 2, request).len(), 1);
}

/// A crash can come between the sync of the record that changes them and that of the member file.
#[test]
fn started_node_saves_the_members_in_its_log() {
    assert!(matches!(
        start(&[1, 2, 3]).next_output(),
        Some(Output::Save(_))
    ));
}

/// After the highest term, no node could be elected.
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
    assert_eq!(
        node.connect(NodeId(2), 4, &LogTerms::default()),
        Ok(id(0, 0))
    );
    acknowledge(&mut node, 1600, 3, 1);
    assert_eq!(
        node.committed(),
        0,
        "the acknowledgement is from an older link"
    );
    acknowledge(&mut node, 1600, 4, 1);
    assert_eq!(node.committed(), 1);
    assert!(!node.serves(ms(1600)));
    receive(
        &mut node,
        1700,
        2,
        1,
        Body::HeartbeatAnswer { sent: ms(1500) },
    );
    assert!(node.serves(ms(2399)) && !node.serves(ms(2400)));
    node.tick(ms(2399), TIMEOUT);
    assert_eq!(node.leader(), Some(NodeId(1)));
    node.tick(ms(2400), TIMEOUT);
    assert_eq!(node.leader(), None);
}

#[test]
fn leader_resigns_when_its_successor_has_all_records() {
    let mut node = leader(&[1, 2, 3]);
    let acknowledge = |index| Body::Acknowledge { link: 1, index };
    node.connect(NodeId(2), 1, &LogTerms::default())
        .expect("it is a member");
    assert_eq!(node.append(1), Ok(id(1, 2)));
    assert!(!node.hand_over(NodeId(4)), "it is no voter");
    assert!(node.hand_over(NodeId(2)));
    assert_eq!(node.append(1), Err(NotLeader));
    assert_eq!(receive(&mut node, 1600, 2, 1, acknowledge(1)), []);
    // The log has appended and sent another record meanwhile.
    assert_eq!(
        receive(&mut node, 1600, 2, 1, acknowledge(3)),
        [(2, Body::TakeOver)]
    );
    assert_eq!(node.leader(), None);
    let request = request(Ballot::HandOver, id(1, 2));
    assert_eq!(receive(&mut node, 1601, 2, 2, request).len(), 1);
}

#[test]
fn members_change_one_voter_at_a_time() {
    let mut node = leader(&[1, 2, 3]);
    assert_eq!(
        node.change_members(members(&[1, 2])),
        Err(ChangeError::Pending)
    );
    node.connect(NodeId(2), 1, &LogTerms::default())
        .expect("it is a member");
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
    node.connect(NodeId(2), 1, &LogTerms::default())
        .expect("it is a member");
    node.synced(1);
    acknowledge(&mut node, 9_000, 1, 1);
    let mut with_learner = members(&[1, 2]);
    with_learner.learners = vec![NodeId(3)];
    node.change_members(with_learner)
        .expect("the first record is committed");
    assert_eq!(node.silent_members(ms(9_500), ms(1_000)), [NodeId(2)]);
    let silent = node.silent_members(ms(10_001), ms(1_000));
    assert_eq!(silent, [NodeId(2), NodeId(3)]);
}

#[test]
fn learner_forgets_a_leader_that_does_not_respond() {
    let mut node = start(&[2, 3]);
    assert_eq!(node.next_tick(), None, "it has no leader");
    let heartbeat = heartbeat(ms(7));
    receive(&mut node, 100, 2, 1, heartbeat.clone());
    receive(&mut node, 300, 2, 1, heartbeat);
    assert_eq!(node.next_tick(), Some(ms(300) + TIMEOUT));
    node.tick(ms(300) + TIMEOUT, TIMEOUT);
    assert_eq!((node.leader(), node.next_tick()), (None, None));
    assert_eq!(sent(&mut node), [], "it cannot be elected");
}

#[test]
fn lost_records_count_again_when_the_follower_has_copied_them() {
    let mut node = leader(&[1, 2, 3]);
    let empty = LogTerms::default();
    node.connect(NodeId(2), 1, &empty).expect("it is a member");
    let acknowledge = |link| Body::Acknowledge { link, index: 1 };
    receive(&mut node, 1600, 2, 1, acknowledge(1));
    assert_eq!(node.connect(NodeId(2), 2, &empty), Ok(id(0, 0)));
    let events: Vec<_> = iter::from_fn(|| node.next_event()).collect();
    let lost = Event::LostRecords {
        node: NodeId(2),
        end: 0,
        acknowledged: 1,
    };
    assert!(events.contains(&lost), "{events:?}");
    assert!(node.replicas()[0].has_lost_records());
    node.synced(1);
    assert_eq!(
        node.committed(),
        0,
        "its earlier acknowledgement does not count"
    );
    receive(&mut node, 1600, 2, 1, acknowledge(2));
    assert_eq!(node.committed(), 1);
    assert!(!node.replicas()[0].has_lost_records());
    assert_eq!(
        node.connect(NodeId(9), 3, &empty),
        Err(ConnectError::NotMember(NodeId(9)))
    );
}

#[test]
fn delayed_request_for_a_link_excludes_no_follower() {
    let mut node = leader(&[1, 2, 3]);
    let (old, mut log) = (LogTerms::default(), LogTerms::default());
    log.extend(id(1, 1));
    node.connect(NodeId(2), 1, &log).expect("it is a member");
    let acknowledge = |link| Body::Acknowledge { link, index: 1 };
    receive(&mut node, 1600, 2, 1, acknowledge(1));
    assert_eq!(node.link_term(1), Some(1));
    assert_eq!(node.connect(NodeId(2), 2, &old), Ok(id(0, 0)));
    assert_eq!(node.link_term(1), None, "the follower has to connect again");
    assert_eq!(node.connect(NodeId(2), 3, &log), Ok(id(1, 1)));
    assert!(!node.replicas()[0].has_lost_records());
    receive(&mut node, 1600, 2, 1, acknowledge(3));
    node.synced(1);
    assert_eq!(node.committed(), 1);
}

/// The volume of the node can be an old copy. Its vote must not elect a leader without committed records.
#[test]
fn candidate_needs_the_records_that_a_leader_has_committed() {
    let mut node = start(&[1, 2, 3]);
    let committed = id(1, 5);
    let sent = ms(7);
    let heartbeat = Body::Heartbeat { sent, committed };
    receive(&mut node, 100, 2, 1, heartbeat);
    node.tick(ms(2000), TIMEOUT);
    assert_eq!(node.next_tick(), None, "it cannot lead without the record");
    let ballot = Ballot::Election;
    let behind = request(ballot, id(1, 4));
    assert_eq!(receive(&mut node, 2000, 3, 2, behind), []);
    let complete = request(ballot, committed);
    assert_eq!(receive(&mut node, 2000, 3, 2, complete).len(), 1);
}

#[test]
fn leader_without_its_records_resigns() {
    let mut node = leader(&[1, 2, 3]);
    node.cut(id(0, 0));
    assert_eq!(node.leader(), None);
}

#[test]
fn second_leader_of_a_term_ends_and_copies_the_log_of_the_other_one() {
    let mut node = leader(&[1, 2, 3]);
    receive(&mut node, 1600, 2, 1, heartbeat(ms(7)));
    assert_eq!((node.leader(), node.next_tick()), (None, None));
    let mut events = iter::from_fn(|| node.next_event());
    let reason = Resignation::SecondLeader(NodeId(2));
    let ended = Event::SteppedDown { term: 1, reason };
    assert!(events.any(|event| event == ended));
}

#[test]
fn node_votes_by_its_old_end_during_an_installation() {
    let mut log = LogTerms::default();
    log.extend(id(3, 10));
    let mut file = MemberFile::new(NodeId(1));
    file.membership.current = members(&[1, 2, 3]);
    let membership = file.membership.clone();
    let mut node = Node::start(file, log, START);
    node.begin_installation(LogTerms::new(id(3, 5)), membership);
    assert!(
        !node.finish_installation(),
        "the copy ends before the old log"
    );
    assert_eq!(node.next_tick(), None, "it cannot lead");
    let ballot = Ballot::Election;
    assert_eq!(
        receive(&mut node, 1000, 2, 4, request(ballot, id(3, 9))),
        []
    );
    assert_eq!(
        receive(&mut node, 1000, 3, 4, request(ballot, id(3, 10))).len(),
        1
    );
    let batch = Batch {
        term: 4,
        link: 1,
        previous: id(3, 5),
        last: id(3, 12),
        members: None,
    };
    assert_eq!(node.accept(NodeId(3), &batch), Accepted::Write);
    node.synced(12);
    assert_eq!(sent(&mut node), [], "it acknowledges no records yet");
    assert!(node.finish_installation());
    assert_eq!(
        sent(&mut node),
        [(3, Body::Acknowledge { link: 1, index: 12 })]
    );
}

/// The record that changed the members is somewhere in the log.
#[test]
fn node_with_an_unreadable_log_keeps_its_members() {
    let mut file = MemberFile::new(NodeId(1));
    file.membership.apply(members(&[1]), id(1, 1));
    file.membership.apply(members(&[1, 2, 3]), id(1, 5));
    for stored_end in [id(3, 9), UNKNOWN_END] {
        file.stored_end = Some(stored_end);
        let mut node = Node::start(file.clone(), LogTerms::default(), START);
        assert_eq!(node.membership(), &file.membership);
        assert_eq!(node.members(), &members(&[1, 2, 3]));
        let mut log = LogTerms::default();
        log.extend(id(1, 4));
        node.begin_installation(log, file.membership.clone());
        assert_eq!(
            node.members(),
            &members(&[1]),
            "the log ends before the change"
        );
    }
}

#[test]
fn node_without_the_end_of_its_log_votes_after_a_copy() {
    let mut file = MemberFile::new(NodeId(1));
    file.membership.current = members(&[1, 2, 3]);
    file.stored_end = Some(UNKNOWN_END);
    let membership = file.membership.clone();
    let mut node = Node::start(file, LogTerms::new(id(3, 9)), START);
    let vote = |node: &mut Node, term| {
        let request = request(Ballot::Election, id(3, 10));
        receive(node, 1000, 2, term, request).len()
    };
    assert_eq!(vote(&mut node, 4), 0, "the candidate may lack records");
    node.begin_installation(LogTerms::new(id(3, 10)), membership);
    assert!(node.finish_installation());
    assert_eq!(vote(&mut node, 5), 1);
}

/// An old copy of a volume can contain an unfinished installation.
#[test]
fn node_saves_a_committed_record_that_it_learns_during_an_installation() {
    let mut file = MemberFile::new(NodeId(1));
    file.membership.current = members(&[1, 2, 3]);
    file.stored_end = Some(id(2, 10));
    let mut node = Node::start(file, LogTerms::default(), START);
    let committed = id(4, 11);
    let sent = Duration::ZERO;
    receive(&mut node, 0, 2, 4, Body::Heartbeat { sent, committed });
    assert_eq!(node.stored_end(), Some(id(2, 10)));
    node.save_end();
    assert_eq!(node.stored_end(), Some(committed));
}

#[test]
fn node_saves_the_end_of_a_damaged_log_only_before_a_copy() {
    let mut file = MemberFile::new(NodeId(1));
    (file.stored_end, file.is_repairing) = (Some(id(2, 10)), true);
    let mut node = Node::start(file, LogTerms::default(), START);
    for expected in [None, node.stored_end()] {
        assert!(matches!(node.next_output(), Some(Output::Save(it)) if it.stored_end == expected));
        node.saved(Duration::ZERO);
        node.save_end();
    }
}
