//! The next change for joins, promotions, votes and rows.

use super::*;

fn member(node_id: u64) -> Member {
    Member { node_id, address: format!("node-{node_id}"), is_standby: false }
}

/// The tens of an id are its node. Node 9 is a standby.
fn replicas(voters: &[u64], learners: &[u64]) -> Vec<Replica> {
    let replica = |id: &u64| Replica {
        id: *id,
        member: Member { is_standby: id / 10 == 9, ..member(id / 10) },
        is_voter: voters.contains(id),
        ..Replica::default()
    };
    voters.iter().chain(learners).map(replica).collect()
}

#[test]
fn a_joining_node_is_a_learner_until_it_has_caught_up_everywhere() {
    let mut joins =
        Joins { running: [(20, member(2))].into(), own: (10, member(1)), ..Joins::default() };
    let next = |learners, joins: &Joins| for_joins(&replicas(&[10], learners), joins, |all| all);
    assert_eq!(next(&[], &joins), None, "the metadata shard does not have it yet");
    joins.admitted.insert(2);
    assert_eq!(next(&[], &joins), Some(Change::AddLearners([(20, member(2))].into())));
    assert_eq!(next(&[20], &joins), None);
    joins.caught_up.extend([2, 9]);
    assert_eq!(next(&[20, 90], &joins), Some(Change::AddVoters([20].into())));
    joins.own.1.address = "elsewhere".to_owned();
    assert_eq!(next(&[20], &joins), Some(Change::Rename([joins.own.clone()].into())));
}

#[test]
fn all_replicas_of_a_promoted_node_stop_being_standbys() {
    let joins = Joins { own: (10, member(1)), full_members: [9].into(), ..Joins::default() };
    let next = for_joins(&replicas(&[10], &[90, 91]), &joins, |all| all);
    assert_eq!(next, Some(Change::Rename([(90, member(9)), (91, member(9))].into())));
}

#[test]
fn a_join_gives_no_vote_beyond_the_limit_and_none_to_a_second_replica() {
    let joins = Joins { own: (10, member(1)), caught_up: [2, 99].into(), ..Joins::default() };
    let next = |voters, learners| for_joins(&replicas(voters, learners), &joins, |all| all);
    assert_eq!(next(&[10, 20], &[21]), None);
    let full: Vec<u64> = (1..).map(|node| node * 10).take(VOTERS_MAX).collect();
    assert_eq!(next(&full, &[990]), None);
}

#[test]
fn a_joining_node_is_not_added_at_the_address_of_a_member() {
    let joins = Joins {
        running: [(30, Member { node_id: 3, ..member(2) })].into(),
        own: (10, member(1)),
        is_metadata: true,
        admitted: [3].into(),
        ..Joins::default()
    };
    assert_eq!(for_joins(&replicas(&[10], &[20]), &joins, |all| all), None);
    assert!(for_joins(&replicas(&[10], &[]), &joins, |all| all).is_some());
}

#[test]
fn the_next_leader_gets_a_replica_and_then_a_vote() {
    let next = |voters, learners| for_next_leader(&replicas(voters, learners), 20, &member(2));
    assert_eq!(next(&[10], &[]), Some(Change::AddLearners([(20, member(2))].into())));
    assert_eq!(next(&[10], &[20]), Some(Change::AddVoters([20].into())));
    assert_eq!(next(&[10, 20], &[21]), None);
}

// After an interrupted promotion, the node got a vote but remained a standby in this shard.
#[test]
fn a_standby_that_becomes_the_next_leader_is_promoted() {
    let members = BTreeMap::from([(90, member(9))]);
    let next = |voters, learners| for_next_leader(&replicas(voters, learners), 90, &member(9));
    assert_eq!(next(&[10, 90], &[]), Some(Change::Rename(members.clone())));
    assert_eq!(next(&[10], &[90]), Some(Change::Promote { new: 90, members }));
}

#[test]
fn a_promotion_renames_all_replicas_of_a_node_and_gives_one_a_vote() {
    let members = BTreeMap::from([(90, member(9)), (91, member(9))]);
    let next = |voters, learners| for_promotion(&replicas(voters, learners), 9);
    assert_eq!(next(&[10, 90], &[91]), Some(Change::Rename(members.clone())));
    assert_eq!(next(&[10], &[90, 91]), Some(Change::Promote { new: 91, members }));
    assert_eq!(next(&[10], &[]), None);
}

#[test]
fn no_vote_is_passed_during_a_repair_or_to_a_standby() {
    let next = |learners, to| for_passed_vote(&replicas(&[10, 20], learners), 2, to);
    assert_eq!(next(&[30], 3), Ok(Change::PassVote { new: 30, old: 20 }));
    assert_eq!([next(&[21, 30], 3), next(&[30, 31], 3), next(&[90], 9)], [Err(2), Err(3), Err(9)]);
}

/// Each replica has the id of its node, and node 1 leads.
fn next(voters: &[u64], learners: &[u64], down: &[u64], row: &[u64]) -> Option<Arrangement> {
    let seen = |id: &u64| Seen {
        id: *id,
        node: *id,
        is_voter: voters.contains(id),
        is_up: !down.contains(id),
        is_near: !down.contains(id),
        ..Seen::default()
    };
    let replicas: Vec<Seen> = voters.iter().chain(learners).map(seen).collect();
    for_row(&replicas, 1, &row.iter().copied().collect())
}

#[test]
fn a_vote_moves_only_to_a_replica_that_has_caught_up() {
    let swap = |old| Some(Arrangement::Change(Change::Move { new: 4, old }));
    assert_eq!(next(&[1, 2, 3], &[], &[], &[1, 2, 4]), None);
    assert_eq!(next(&[1, 2, 3], &[4], &[4], &[1, 2, 4]), None);
    assert_eq!(next(&[1, 2, 3], &[4], &[], &[1, 2, 4]), swap(Some(3)));
    assert_eq!(next(&[1, 2, 3], &[4], &[3], &[1, 4, 5]), swap(Some(3)), "the dead one first");
    assert_eq!(next(&[1, 2], &[4], &[], &[1, 4, 5]), swap(None), "the shard grows first");
    assert_eq!(
        next(&[1, 2, 3], &[4], &[], &[1, 2, 3]),
        Some(Arrangement::Change(Change::Remove(4))),
        "cancelled"
    );
}

#[test]
fn a_leader_leaves_last_and_no_removal_costs_the_majority() {
    assert_eq!(
        next(&[1, 2, 3], &[4], &[], &[2, 3, 4]),
        Some(Arrangement::Change(Change::Move { new: 4, old: None }))
    );
    assert_eq!(
        next(&[1, 2, 3, 4, 5], &[], &[], &[2, 3, 4]),
        Some(Arrangement::Change(Change::Remove(5)))
    );
    assert_eq!(next(&[1, 2, 3, 4], &[], &[], &[2, 3, 4]), Some(Arrangement::HandOver));
    assert_eq!(next(&[1, 2, 3, 4, 5], &[], &[2, 3], &[1, 2, 3]), None);
}
