//! What each change asks of Raft, and the invariants that it asserts.

use ChangeMembers::{AddVoterIds, Batch, RemoveNodes, RemoveVoters};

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

fn request(change: Change) -> Request {
    change.request(&replicas(), 10)
}

#[test]
fn a_vote_is_passed_on_in_one_request() {
    let swap = |new| Batch(vec![AddVoterIds([new].into()), RemoveVoters([20].into())]);
    assert_eq!(request(Change::Move { new: 30, old: Some(20) }), (swap(30), true));
    assert_eq!(request(Change::Replace { new: 21, old: [20].into() }), (swap(21), false));
}

#[test]
fn a_learner_is_removed_or_replaced_without_a_change_of_voters() {
    let removal = (RemoveNodes([30].into()), false);
    assert_eq!(request(Change::Remove(30)), removal);
    assert_eq!(request(Change::Replace { new: 31, old: [30].into() }), removal);
}

#[test]
fn a_voter_stays_as_a_learner_after_a_demotion_but_not_after_a_removal() {
    assert_eq!(request(Change::Demote(20)), (RemoveVoters([20].into()), true));
    assert_eq!(request(Change::Remove(20)), (RemoveVoters([20].into()), false));
}

#[test]
#[should_panic(expected = "at most one vote")]
fn a_node_gets_no_second_vote() {
    request(Change::AddVoters([21].into()));
}

#[test]
#[should_panic(expected = "hands over first")]
fn a_leader_does_not_pass_its_own_vote_on() {
    request(Change::Move { new: 30, old: Some(10) });
}
