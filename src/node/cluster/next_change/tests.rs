//! The next change in each kind of shard.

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

/// Replica 10 leads, and all replicas have caught up. `record` has the replicas of shard 0.
fn situation(kind: Kind, record: &[Replica], voters: &[u64], learners: &[u64]) -> Situation {
    let recorded =
        |it: &Replica| (it.id / 10, Recorded { member: it.member.clone(), is_voter: it.is_voter });
    let seen = |Replica { id, member, is_voter, .. }| Seen {
        id,
        node: id / 10,
        member,
        rack: String::new(),
        is_voter,
        responds: true,
        is_near: true,
    };
    Situation {
        kind,
        record: record.iter().map(recorded).collect(),
        replicas: replicas(voters, learners).into_iter().map(seen).collect(),
        own: 10,
        is_recovering: false,
    }
}

fn everywhere(record: &[Replica], voters: &[u64], learners: &[u64]) -> Situation {
    let reported = record.iter().map(|it| (it.id / 10, it.id)).collect();
    situation(Kind::Everywhere(reported), record, voters, learners)
}

fn placed(nodes: &[u64], voters: &[u64], learners: &[u64]) -> Situation {
    let record = replicas(&[10, 20, 30, 40, 50], &[90]);
    situation(Kind::Placed(nodes.iter().copied().collect()), &record, voters, learners)
}

impl Situation {
    fn with_down(mut self, down: &[u64]) -> Self {
        self.replicas.iter_mut().for_each(|it| it.responds = !down.contains(&it.id));
        self
    }

    fn with_promotion(mut self) -> Self {
        self.record.insert(9, Recorded { member: member(9), is_voter: true });
        self
    }

    fn change(&self) -> Option<Change> {
        self.next_action().map(|action| match action {
            Action::Change(change) => change,
            Action::TransferLeadership => panic!("the leader is to lose its vote"),
        })
    }
}

#[test]
fn a_member_gets_a_replica_and_then_the_vote_that_it_has_in_shard_0() {
    let joining = replicas(&[10], &[20]);
    assert_eq!(
        everywhere(&joining, &[10], &[]).change(),
        Some(Change::AddLearners([(20, member(2))].into()))
    );
    assert_eq!(everywhere(&joining, &[10], &[20]).change(), None);
    let joined = replicas(&[10, 20], &[90]);
    let waiting = everywhere(&joined, &[10], &[20, 90]);
    assert_eq!(waiting.change(), Some(Change::AddVoters([20].into())));
    assert_eq!(waiting.with_down(&[20]).change(), None);
    assert_eq!(everywhere(&joined, &[10, 20], &[21, 90]).change(), None, "21 belongs to a repair");
}

#[test]
fn all_replicas_of_a_promoted_node_stop_being_standbys() {
    let promoted = everywhere(&replicas(&[10], &[]), &[10], &[90, 91]).with_promotion();
    assert_eq!(promoted.change(), Some(Change::Rename([(90, member(9)), (91, member(9))].into())));
}

#[test]
fn a_standby_loses_its_vote_after_the_recovery_if_the_others_are_a_quorum() {
    let voting = everywhere(&replicas(&[10, 20], &[90]), &[10, 20, 90], &[]);
    assert_eq!(voting.change(), Some(Change::Demote(90)));
    assert_eq!(voting.clone().with_down(&[20]).change(), None);
    assert_eq!(Situation { is_recovering: true, ..voting.clone() }.change(), None);
    assert_eq!(Situation { own: 90, ..voting }.next_action(), Some(Action::TransferLeadership));
}

#[test]
fn a_learner_of_shard_0_loses_its_vote_only_if_that_shard_has_five_voters() {
    assert_eq!(everywhere(&replicas(&[10], &[20]), &[10, 20], &[]).change(), None);
    let six = everywhere(&replicas(&[10, 20, 30, 40, 50], &[60]), &[10, 20, 30, 40, 50, 60], &[]);
    assert_eq!(six.change(), Some(Change::Demote(60)));
}

#[test]
fn a_former_member_is_demoted_and_then_removed() {
    let record = replicas(&[10], &[]);
    assert_eq!(everywhere(&record, &[10, 20], &[]).change(), Some(Change::Demote(20)));
    assert_eq!(everywhere(&record, &[10], &[20]).change(), Some(Change::Remove(20)));
}

#[test]
fn a_promoted_standby_keeps_its_copy_until_all_voters_of_the_placement_respond() {
    let standby = placed(&[1, 2, 3], &[10, 20, 30], &[90]);
    assert_eq!(standby.change(), None);
    let promoted = standby.with_promotion();
    assert_eq!(promoted.change(), Some(Change::Remove(90)));
    assert_eq!(promoted.with_down(&[30]).change(), None);
    assert_eq!(placed(&[1, 9], &[10], &[90]).change(), None, "a placement does not promote");
}

#[test]
fn no_vote_is_passed_during_a_repair_or_to_a_standby() {
    let next = |learners, to| for_passed_vote(&replicas(&[10, 20], learners), 2, to);
    assert_eq!(next(&[30], 3), Ok(Change::Move { new: 30, old: Some(20) }));
    assert_eq!([next(&[21, 30], 3), next(&[30, 31], 3), next(&[90], 9)], [Err(2), Err(3), Err(9)]);
}

#[test]
fn a_vote_moves_only_to_a_replica_that_has_caught_up() {
    let swap = |old| Some(Change::Move { new: 40, old });
    let moving = |nodes| placed(nodes, &[10, 20, 30], &[40]);
    assert_eq!(placed(&[1, 2, 4], &[10, 20, 30], &[]).change(), None);
    assert_eq!(moving(&[1, 2, 4]).with_down(&[40]).change(), None);
    assert_eq!(moving(&[1, 2, 4]).change(), swap(Some(30)));
    assert_eq!(moving(&[1, 4, 5]).with_down(&[30]).change(), swap(Some(30)), "the dead one first");
    assert_eq!(placed(&[1, 4, 5], &[10, 20], &[40]).change(), swap(None), "the shard grows first");
    assert_eq!(moving(&[1, 2, 3]).change(), Some(Change::Remove(40)), "cancelled");
}

#[test]
fn a_leader_leaves_last_and_no_removal_costs_the_majority() {
    let five = [10, 20, 30, 40, 50];
    assert_eq!(
        placed(&[2, 3, 4], &[10, 20, 30], &[40]).change(),
        Some(Change::Move { new: 40, old: None })
    );
    assert_eq!(placed(&[2, 3, 4], &five, &[]).change(), Some(Change::Demote(50)));
    assert_eq!(
        placed(&[2, 3, 4], &[10, 20, 30, 40], &[]).next_action(),
        Some(Action::TransferLeadership)
    );
    assert_eq!(placed(&[1, 2, 3], &five, &[]).with_down(&[20, 30]).change(), None);
}
