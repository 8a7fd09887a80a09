//! Tests of the plan of a recovery.

use prkdb_proto::v1::EntryId;

use super::*;

/// A node with one replica of shard 0, whose id is that of the node. Node 9 is a standby.
fn node(id: u64, (term, index): (u64, u64), configs: &[&[u64]]) -> Survivor {
    let ids: BTreeSet<u64> = configs.concat().into_iter().chain([id]).collect();
    let member = |id| membership::Replica {
        id,
        address: format!("host{id}"),
        node_id: id,
        is_standby: id == 9,
    };
    let members = MembershipRecord {
        configs: configs.iter().map(|ids| Voters { replicas: ids.to_vec() }).collect(),
        replicas: ids.into_iter().map(member).collect(),
        ..MembershipRecord::default()
    };
    let replica = ReplicaState {
        id,
        term,
        last: Some(EntryId { term, index }),
        membership: members.encode_to_vec().into(),
        ..Default::default()
    };
    let from = Some(Introduction { node_id: id, incarnation: id, ..Introduction::default() });
    let state =
        State { from, replicas: vec![replica], has_directory: true, shards: 1, ..State::default() };
    Survivor::new(Member { node_id: id, ..Member::default() }, state).unwrap()
}

fn plan(nodes: &[Survivor], lost: &[u64]) -> Result<Plan, Failure> {
    Plan::of(
        &Survivors::new(nodes.to_vec()),
        (&BTreeMap::new(), &[]),
        &lost.iter().copied().collect(),
        &[],
        1_800_000_000_000,
    )
}

/// Returns the node from which shard 0 is forced.
fn winner(nodes: &[Survivor], lost: &[u64]) -> Option<u64> {
    plan(nodes, lost).unwrap().actions.get(&0)?;
    Some(Survivors::new(nodes.to_vec()).best(0)?.0.member.node_id)
}

const FIVE: &[&[u64]] = &[&[1, 2, 3, 4, 5]];
const THREE: &[&[u64]] = &[&[1, 2, 3]];

#[test]
fn the_latest_term_wins_then_the_longest_log_then_a_voter() {
    assert_eq!(winner(&[node(1, (2, 90), FIVE), node(2, (3, 7), FIVE)], &[3, 4, 5]), Some(2));
    assert_eq!(winner(&[node(1, (3, 8), FIVE), node(2, (3, 7), FIVE)], &[3, 4, 5]), Some(1));
    assert_eq!(winner(&[node(3, (3, 7), THREE), node(9, (3, 8), THREE)], &[1, 2]), Some(9));
    assert_eq!(winner(&[node(3, (3, 7), THREE), node(9, (3, 7), THREE)], &[1, 2]), Some(3));
}

#[test]
fn a_shard_is_forced_only_if_its_survivors_cannot_elect_a_leader() {
    let mut two = [node(1, (3, 7), THREE), node(2, (3, 9), THREE)];
    assert_eq!(winner(&two, &[3]), None);
    two[0].replicas[0].state.abstains = true;
    assert_eq!(winner(&two, &[3]), Some(2), "a replica whose tail was cut waits for the lost node");
    let joint: &[&[u64]] = &[&[1, 2, 3], &[1, 4, 5]];
    assert_eq!(winner(&[node(1, (3, 9), joint), node(2, (3, 8), THREE)], &[3, 4, 5]), Some(1));
}

#[test]
fn a_replica_that_is_being_filled_is_no_copy_until_it_votes() {
    let filling = |id, configs| {
        let mut node = node(id, (3, 7), configs);
        node.replicas[0].state.is_filling = true;
        [node]
    };
    assert!(plan(&filling(4, THREE), &[]).unwrap_err().message.contains("no replica of shard 0"));
    assert_eq!(winner(&filling(1, THREE), &[2, 3]), Some(1));
}

#[test]
fn every_member_answers_or_is_named() {
    let refused = plan(&[node(1, (3, 7), FIVE)], &[2, 3]).unwrap_err();
    assert!(
        refused.code == ErrorCode::MemberRefused
            && refused.message.starts_with("node 4 ")
            && refused.message.contains("node 5 "),
        "{refused:?}"
    );
    assert_eq!(
        plan(&[node(1, (3, 7), THREE)], &[2, 3, 4]).unwrap_err().code,
        ErrorCode::NodeNotFound
    );
}

// The hint listed the rejoining node for `--lost`.
#[test]
fn plan_waits_for_a_member_that_rejoins_with_an_empty_disk() {
    let survivors = Survivors::new(vec![node(1, (3, 7), THREE)]);
    let waits =
        Plan::of(&survivors, (&BTreeMap::new(), &[3]), &BTreeSet::new(), &[], 0).unwrap_err();
    assert!(waits.code == ErrorCode::NoLeader && !waits.hint.contains("--lost"), "{waits:?}");
}

#[test]
fn a_fence_is_used_only_when_all_survivors_have_it_and_shuts_out_whom_it_does_not_list() {
    let mut nodes = vec![node(1, (3, 7), FIVE), node(2, (3, 7), FIVE)];
    let first = plan(&nodes, &[3, 4, 5]).unwrap().fence.unwrap();
    assert_eq!(
        (first.number, first.survivors.len(), first.forced.len()),
        (32_774_400_000_000, 2, 1)
    );
    nodes[0].state.fence = Some(first.clone());
    assert!(plan(&nodes, &[3, 4, 5]).unwrap().fence.unwrap().number > first.number);
    nodes[1].state.fence = Some(first);
    assert_eq!(plan(&nodes, &[3, 4, 5]).unwrap().fence, None);
    nodes.push(node(3, (9, 9), FIVE));
    assert!(plan(&nodes, &[4, 5]).unwrap_err().message.contains("declared it lost"));
}
