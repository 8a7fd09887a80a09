//! What each change asks of Raft, and the invariants that it asserts.

use ChangeMembers::{AddVoterIds, Batch, RemoveNodes, RemoveVoters, SetNodes};

use super::*;

/// Nodes 1 and 2 vote, and node 1 leads. Node 2 has a second replica, and node 3 two that do not vote.
fn replicas() -> [Replica; 5] {
    [10, 20, 21, 30, 31].map(|id| Replica {
        id,
        member: Member { node_id: id / 10, ..Member::default() },
        is_voter: id <= 20,
        ..Replica::default()
    })
}

fn requests(change: Change) -> Vec<Request> {
    change.requests(&replicas(), 10)
}

#[test]
fn a_vote_is_passed_on_in_one_request() {
    let swap = |new| Batch(vec![AddVoterIds([new].into()), RemoveVoters([20].into())]);
    assert_eq!(requests(Change::Move { new: 30, old: Some(20) }), [(swap(30), false)]);
    assert_eq!(requests(Change::Replace { new: 21, old: [20].into() }), [(swap(21), false)]);
    assert_eq!(requests(Change::PassVote { new: 30, old: 20 }), [(swap(30), true)]);
}

#[test]
fn a_learner_is_removed_or_replaced_without_a_change_of_voters() {
    let removal = [(RemoveNodes([30].into()), false)];
    assert_eq!(requests(Change::Remove(30)), removal);
    assert_eq!(requests(Change::Replace { new: 31, old: [30].into() }), removal);
    assert_eq!(requests(Change::Remove(20)), [(RemoveVoters([20].into()), false)]);
}

#[test]
fn a_standby_catches_up_and_is_renamed_before_it_votes() {
    let members = BTreeMap::from([(30, Member::default())]);
    let change = Change::Promote { new: 30, members: members.clone() };
    let replicas = replicas();
    assert_eq!(change.successors(&replicas), [&replicas[3]]);
    assert_eq!(requests(change), [(SetNodes(members), true), (AddVoterIds([30].into()), true)]);
}

#[test]
#[should_panic(expected = "at most one vote")]
fn a_node_gets_no_second_vote() {
    requests(Change::AddVoters([21].into()));
}

#[test]
#[should_panic(expected = "hands over first")]
fn a_leader_does_not_pass_its_own_vote_on() {
    requests(Change::Move { new: 30, old: Some(10) });
}
