//! Tests of a node that is the only voter according to its volume.

use super::*;

/// Starts node 1 of a new cluster, whose configuration lists 3 nodes. Its log ends with record 5 of term 2.
fn start_lone(may_lead_alone: bool) -> Node {
    let mut file = MemberFile::new(NodeId(1));
    file.found(7);
    file.may_lead_alone = may_lead_alone;
    let mut log = LogTerms::default();
    log.extend(id(2, 5));
    let start = Start {
        configured_nodes: 3,
        skipped_terms: 100,
        ..START
    };
    let mut node = Node::start(file, log, start);
    sent(&mut node);
    node
}

/// Members that record 9 of term 3 has changed.
fn known(voters: &[u64]) -> Membership {
    Membership {
        current: members(voters),
        changed_by: id(3, 9),
        ..Membership::default()
    }
}

/// Lets the next election begin, if the node may lead. Returns the leader.
fn elect(node: &mut Node) -> Option<NodeId> {
    if let Some(at) = node.next_tick() {
        node.tick(at, TIMEOUT);
        sent(node);
    }
    node.leader()
}

#[test]
fn founder_leads_at_once_and_only_once() {
    let node = start_lone(true);
    assert_eq!((node.leader(), node.term()), (Some(NodeId(1)), 3));
    let mut again = start_lone(false);
    assert_eq!(elect(&mut again), None, "an old copy would look like this");
}

#[test]
fn lone_voter_leads_when_a_majority_knows_no_later_members() {
    for answer in [None, Some(Membership::default())] {
        let mut node = start_lone(false);
        node.learn_members(ms(10), NodeId(2), answer.as_ref());
        assert_eq!(elect(&mut node), Some(NodeId(1)));
        assert_eq!(node.term(), 103, "the term is new in any case");
    }
    let mut node = start_lone(false);
    node.configure(ms(10), 5);
    node.learn_members(ms(10), NodeId(2), None);
    node.learn_members(ms(20), NodeId(2), None);
    assert_eq!(elect(&mut node), None, "one of five nodes has answered");
    node.configure(ms(30), 1);
    assert_eq!(elect(&mut node), Some(NodeId(1)));
}

#[test]
fn old_copy_neither_leads_nor_votes() {
    let mut node = start_lone(false);
    node.learn_members(ms(10), NodeId(2), None);
    node.learn_members(ms(10), NodeId(3), Some(&known(&[1, 3, 4])));
    assert_eq!(elect(&mut node), None);
    let request = request(Ballot::Election, id(3, 8));
    assert_eq!(receive(&mut node, 3000, 3, 4, request), []);
    // It follows the leader that the others have elected.
    receive(&mut node, 3000, 4, 5, heartbeat(ms(7)));
    assert_eq!(node.leader(), Some(NodeId(4)));
}

/// A leader can lose the record that made a second node a voter. Neither has a majority then without the other.
#[test]
fn lone_voter_elects_the_node_that_needs_its_vote() {
    let mut node = start_lone(false);
    let message = request(Ballot::Election, id(3, 9));
    assert_eq!(receive(&mut node, 3000, 2, 4, message.clone()), []);
    node.learn_members(ms(3000), NodeId(2), Some(&known(&[1, 2])));
    assert_eq!(elect(&mut node), None);
    assert_eq!(receive(&mut node, 3000, 2, 4, message).len(), 1);
}

#[test]
fn lone_voter_asks_a_learner_that_may_have_become_a_voter() {
    for (voters, votes) in [(&[1, 2][..], 1), (&[1, 2, 3], 0)] {
        let mut node = start_lone(false);
        let (mut of_voter, mut of_learner) = (known(&[1, 2]), known(voters));
        of_voter.current.learners = vec![NodeId(3)];
        of_learner.changed_by.index += 1;
        let message = request(Ballot::Election, id(3, 9));
        node.learn_members(ms(10), NodeId(2), Some(&of_voter));
        assert_eq!(receive(&mut node, 3000, 2, 4, message.clone()), []);
        node.learn_members(ms(3000), NodeId(3), Some(&of_learner));
        assert_eq!(receive(&mut node, 3000, 2, 4, message).len(), votes);
    }
}

/// Only learners have copied that record, and they cannot lead.
#[test]
fn lone_voter_leads_if_its_lost_record_was_not_committed() {
    let mut later = known(&[1, 2]);
    for configured in [3, 5] {
        let mut node = start_lone(false);
        node.configure(ms(10), configured);
        node.learn_members(ms(10), NodeId(3), Some(&later));
        assert_eq!(elect(&mut node), None, "node 2 may have committed it");
        node.learn_members(ms(20), NodeId(2), Some(&Membership::default()));
        assert_eq!(elect(&mut node), Some(NodeId(1)));
    }

    let mut node = start_lone(false);
    later.previous_changed_by = id(3, 7);
    node.learn_members(ms(10), NodeId(3), Some(&later));
    node.learn_members(ms(20), NodeId(2), Some(&Membership::default()));
    assert_eq!(elect(&mut node), None, "an earlier change is committed");
}

#[test]
fn lone_voter_ignores_members_of_a_record_that_a_later_leader_has_replaced() {
    for (changed_by, leads) in [(id(1, 5), true), (id(1, 6), true), (id(2, 6), false)] {
        let mut node = start_lone(false);
        let mut replaced = known(&[1, 3]);
        replaced.changed_by = changed_by;
        node.learn_members(ms(10), NodeId(3), Some(&replaced));
        assert_eq!(elect(&mut node), leads.then_some(NodeId(1)), "{changed_by}");
    }
}

#[test]
fn learners_do_not_prevent_that_the_only_voter_leads() {
    let mut node = start_lone(false);
    let mut later = known(&[1]);
    later.current.learners = vec![NodeId(2)];
    node.learn_members(ms(10), NodeId(2), Some(&later));
    assert_eq!(elect(&mut node), Some(NodeId(1)));
}
