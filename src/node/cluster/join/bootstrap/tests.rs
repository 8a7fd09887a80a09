//! The decisions of a first start.

use bytes::Bytes;

use super::*;

fn node(node_id: u64, cluster: Option<u8>) -> v1::Introduction {
    v1::Introduction {
        protocol: PROTOCOL,
        level: crate::catalog::levels::PREVIOUS_LEVEL,
        node_id,
        address: format!("host{node_id}:1"),
        cluster_id: cluster.map_or_default(|id| Bytes::from(vec![id; 16])),
        replica: cluster.map_or(0, |_| node_id + 100),
        incarnation: node_id + 100,
        peers: vec![1, 2, 3],
        data_shards: cluster.map_or(0, |_| 3),
        ..Default::default()
    }
}

fn unrepaired(said: v1::Introduction, replica: u64) -> Own {
    Own { said, replica, was_repaired: false, repairs: true }
}

fn met(id: u64, said: Option<v1::Introduction>) -> Met {
    let reply =
        said.map(|from| v1::IntroduceReply { from: Some(from), fence: None, members: Vec::new() });
    (id, format!("host{id}:1"), reply.ok_or_else(|| "connection refused".to_owned()))
}

fn role(own: u64, peers: &[Met]) -> Result<Role, String> {
    match decide(&unrepaired(node(own, None), 0), peers) {
        Ok(Decision::Go(role)) => Ok(role),
        Ok(Decision::Wait(reason)) => Err(reason),
        Err(error) => Err(error.to_string()),
    }
}

#[test]
fn the_smallest_id_begins_once_all_have_answered() {
    let (one, two, three) =
        (met(1, Some(node(1, None))), met(2, Some(node(2, None))), met(3, Some(node(3, None))));
    assert_eq!(role(1, &[two, three]), Ok(Role::Begin));
    let waits = role(2, &[one, met(3, Some(node(3, None)))]).unwrap_err();
    assert_eq!(waits, "waiting for node 1 to bootstrap the cluster");
    let waits = role(1, &[met(2, Some(node(2, None))), met(3, None)]).unwrap_err();
    assert_eq!(waits, "waiting for node 3 (host3:1): connection refused");
}

#[test]
fn a_cluster_that_is_there_is_joined_whoever_is_missing() {
    let cluster_id = ClusterId([7; 16]);
    let joined = Ok(Role::Join { cluster_id, data_shards: 3, node_id: 1, needs_entries: false });
    assert_eq!(role(1, &[met(2, Some(node(2, Some(7)))), met(3, None)]), joined);
    let two = role(3, &[met(1, Some(node(1, Some(7)))), met(2, Some(node(2, Some(8))))]);
    assert_eq!(two.unwrap_err(), "nodes 1, 2 belong to different clusters");
}

#[test]
fn peers_that_are_somebody_else_are_refused() {
    let other = v1::Introduction { peers: vec![1, 2], ..node(2, None) };
    let said = role(1, &[met(2, Some(other)), met(3, None)]).unwrap_err();
    assert_eq!(
        said,
        "this node was started with the list of nodes 1, 2, 3, but node 2 (host2:1) with 1, 2"
    );
    let said = role(1, &[met(2, Some(node(3, None)))]).unwrap_err();
    assert_eq!(said, "--peers lists node 2 at host2:1, but the node at that address is node 3");
    let newer = v1::Introduction { protocol: PROTOCOL + 1, ..node(2, None) };
    assert!(role(1, &[met(2, Some(newer))]).unwrap_err().contains("uses version 2"));
}

#[test]
fn another_list_is_no_obstacle_once_a_peer_may_have_a_cluster() {
    let shorter = |said| v1::Introduction { peers: vec![1, 2], ..said };
    let empty = || met(2, Some(shorter(node(2, None))));
    let joined = role(3, &[met(1, Some(shorter(node(1, Some(7))))), empty()]);
    assert!(matches!(joined, Ok(Role::Join { node_id: 3, .. })), "{joined:?}");
    let opening = v1::Introduction { is_opening: true, ..node(1, None) };
    let peers = [met(1, Some(shorter(opening))), empty()];
    assert!(matches!(decide(&unrepaired(node(3, None), 0), &peers), Ok(Decision::Wait(_))));
    assert_eq!(decide(&unrepaired(node(3, None), 0), &[empty()]).unwrap_err().exit_code(), 7);
}

#[test]
fn a_node_whose_directory_is_gone_is_told_how_it_comes_back() {
    let known = v1::Member { replica: 55, node_id: 3, ..Default::default() };
    let reply =
        v1::IntroduceReply { fence: None, from: Some(node(1, Some(7))), members: vec![known] };
    let decided = |replica| {
        let own = Own { repairs: false, ..unrepaired(node(3, None), replica) };
        decide(&own, &[(1, "host1:1".into(), Ok(reply.clone()))])
    };
    let error = decided(0).unwrap_err();
    assert_eq!((error.exit_code(), error.hint().as_ref()), (7, "prkdb member replace 3"));
    // The cluster knows this directory: the node restarted after a crash during its first start.
    decided(55).unwrap();
}

#[test]
fn of_nodes_that_start_with_directories_of_different_clusters_one_goes_on() {
    let starting = |id: u64| {
        let cluster = u8::try_from(id).ok();
        v1::Introduction { replica: 0, ..node(id, cluster) }
    };
    let decided = |own: u64, others: &[u64]| {
        let peers: Vec<Met> = others.iter().map(|id| met(*id, Some(starting(*id)))).collect();
        let own = unrepaired(starting(own), 9);
        starts_another_cluster(&own, &peers).map_err(|error| error.to_string())
    };
    assert_eq!(decided(1, &[3, 2]), Ok(Some(2)), "it waits for those that end");
    let ended = decided(2, &[1, 3]).unwrap_err();
    assert_eq!(ended, "the data directories of nodes 1 and 2 belong to different clusters");
    assert_eq!(decided(1, &[]), Ok(None));
    // Of the same cluster, or without a directory.
    let peers = [met(2, Some(node(2, None)))];
    assert_eq!(starts_another_cluster(&unrepaired(starting(1), 9), &peers).unwrap(), None);
}

#[test]
fn a_node_whose_directory_is_gone_is_rebuilt_if_both_sides_repair() {
    let known = v1::Member { replica: 55, node_id: 3, is_voter: true, ..Default::default() };
    let from = node(1, Some(7));
    let peers = [(
        1,
        "host1:1".into(),
        Ok(v1::IntroduceReply { fence: None, from: Some(from), members: vec![known] }),
    )];
    // With the same id, only the directories of the shards are gone.
    for replica in [0, 55] {
        let decided = decide(&unrepaired(node(3, None), replica), &peers).unwrap();
        assert!(matches!(decided, Decision::Go(Role::Join { needs_entries: true, .. })));
    }
    let refusing = Own { repairs: false, ..unrepaired(node(3, None), 0) };
    assert_eq!(decide(&refusing, &peers).unwrap_err().exit_code(), 7);
}

#[test]
fn no_cluster_begins_beside_a_peer_that_may_have_data() {
    let opening = v1::Introduction { is_opening: true, ..node(2, None) };
    let restored = v1::Introduction { replica: 0, ..node(2, Some(7)) };
    for peer in [opening, restored] {
        let waits = role(1, &[met(2, Some(peer)), met(3, Some(node(3, None)))]).unwrap_err();
        assert!(waits.contains("to open its data directory"), "{waits}");
    }
}
