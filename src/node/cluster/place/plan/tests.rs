//! Plans for chosen and for random clusters.

use prkdb_storage::clock::{Rng as _, SeededRng};

use super::*;

const GIB: u64 = 1 << 30;

/// Returns a cluster whose one data shard is on every node, and that is to get a shard for each node.
fn grown(racks: &[&str]) -> Picture {
    let host = |rack: &&str| Host {
        fault: None,
        rack: (*rack).to_owned(),
        can_lead: true,
        free: 90 * GIB,
        total: 100 * GIB,
    };
    let hosts: BTreeMap<u64, Host> = (1..).zip(racks.iter().map(host)).collect();
    let mut shards: BTreeMap<u32, Placed> =
        (1..).zip(racks.iter().map(|_| Placed::default())).collect();
    shards.insert(1, Placed { nodes: hosts.keys().copied().collect(), leader: 2, bytes: GIB });
    Picture { hosts, shards, replicas: 3 }
}

fn stored(picture: &Picture, node: u64) -> usize {
    picture.shards.values().filter(|placed| placed.nodes.contains(&node)).count()
}

fn led(picture: &Picture, node: u64) -> usize {
    picture.shards.values().filter(|placed| placed.leader == node).count()
}

fn racks(picture: &Picture, nodes: &BTreeSet<u64>) -> usize {
    let hosts = nodes.iter().filter_map(|node| Some((node, picture.hosts.get(node)?)));
    let names = hosts.map(
        |(node, host)| if host.rack.is_empty() { node.to_string() } else { host.rack.clone() },
    );
    names.collect::<BTreeSet<_>>().len()
}

fn spread_of(counts: impl Iterator<Item = usize> + Clone) -> usize {
    counts.clone().max().unwrap() - counts.min().unwrap()
}

#[test]
fn five_nodes_store_three_shards_each_and_no_byte_is_copied() {
    let before = grown(&[""; 5]);
    let after = before.balanced();
    assert!((1..=5).all(|node| (stored(&after, node), led(&after, node)) == (3, 1)), "{after:?}");
    assert_eq!(after.shards[&1].leader, 2);
    assert!(before.moves_to(&after).iter().all(|step| step.shard != 1 || step.to.is_none()));

    let parts = (0..3).map(|number| Part { number, shard: 1, bytes: 1 }).collect();
    let moves = after.spread(&[Movable { name: "default".to_owned(), parts }]);
    let shards = [1, moves[0].to, moves[1].to];
    let has_all = |node| shards.iter().all(|shard| after.shards[shard].nodes.contains(&node));
    assert!(moves.len() == 2 && !(1..=5).any(has_all), "{moves:?} {after:?}");
}

#[test]
fn racks_come_before_disks_and_disks_before_counts() {
    let mut before = grown(&["a", "a", "b", "b", "c"]);
    for full in [1, 5] {
        before.hosts.get_mut(&full).unwrap().free = 10 * GIB;
    }
    let after = before.balanced();
    assert_eq!([1, 2, 5].map(|node| stored(&after, node)), [0, 5, 5]);
}

#[test]
fn only_the_replicas_of_a_dead_node_move_and_they_stay_if_nobody_can_take_them() {
    let mut before = grown(&[""; 4]).balanced();
    before.hosts.remove(&4);
    let mut after = before.evacuated();
    let moves = before.moves_to(&after);
    assert!(moves.len() == 3 && moves.iter().all(|step| step.from == Some(4) && step.to.is_some()));
    assert_eq!(led(&after, 4), 0);
    after.hosts.remove(&3);
    assert_eq!(after.moves_to(&after.evacuated()), []);
}

/// Returns a cluster of up to 100 nodes with shards anywhere, also on nodes that are gone, and whether all nodes are alike.
fn random(rng: &mut SeededRng) -> (Picture, bool) {
    let mut below = |end: u64| rng.next_u64() % end;
    let size = if below(10) == 0 { 100 } else { 12 };
    let (nodes, is_alike, rack_count) = (1 + below(size), below(2) == 0, 1 + below(5));
    let mut picture = Picture {
        replicas: usize::try_from(1 + below(nodes.min(5))).unwrap(),
        ..Picture::default()
    };
    for node in 1..=nodes {
        let mut host = Host {
            rack: String::new(),
            can_lead: true,
            fault: None,
            free: 900 * GIB,
            total: 1000 * GIB,
        };
        if !is_alike {
            (host.rack, host.can_lead) = (format!("r{}", below(rack_count)), below(10) > 0);
            host.free = (100 + below(200)) * GIB;
        }
        picture.hosts.insert(node, host);
    }
    for shard in 1..=u32::try_from(1 + below(nodes + 3)).unwrap() {
        let on: BTreeSet<u64> = (0..below(7)).map(|_| 1 + below(nodes + 2)).collect();
        let leader = on.first().copied().unwrap_or(0);
        picture.shards.insert(shard, Placed { nodes: on, leader, bytes: below(GIB) });
    }
    (picture, is_alike)
}

#[test]
#[ignore = "slow"]
fn every_prefix_of_a_plan_keeps_the_rules_and_the_next_plan_is_empty() {
    for seed in 0..500 {
        let (before, is_alike) = random(&mut SeededRng::new(seed));
        let after = before.balanced();
        assert_eq!(after.balanced(), after, "seed {seed}");
        let hosts: BTreeSet<u64> = after.hosts.keys().copied().collect();
        let mut now = before.clone();
        for ReplicaMove { shard, from, to } in before.moves_to(&after) {
            let nodes = &mut now.shards.get_mut(&shard).unwrap().nodes;
            assert!(to.is_none_or(|to| hosts.contains(&to) && nodes.insert(to)), "seed {seed}");
            assert!(from.is_none_or(|from| nodes.remove(&from)), "seed {seed}");
            let ends = [&before, &after].map(|picture| &picture.shards[&shard].nodes);
            assert!(nodes.len() >= ends[0].len().min(ends[1].len()), "seed {seed}");
            let [first, last] = ends.map(|nodes| racks(&before, nodes));
            assert!(racks(&before, nodes) >= first.min(last), "seed {seed}");
        }
        for (shard, placed) in &after.shards {
            assert_eq!(now.shards[shard].nodes, placed.nodes, "seed {seed}");
            assert!(
                placed.nodes.len() == after.replicas && placed.nodes.is_subset(&hosts),
                "seed {seed}"
            );
            assert_eq!(
                racks(&after, &placed.nodes),
                racks(&after, &hosts).min(after.replicas),
                "seed {seed}"
            );
            let mut able = placed.nodes.iter().filter(|node| after.hosts[node].can_lead).peekable();
            assert!(
                able.peek().is_none() || able.any(|node| *node == placed.leader),
                "seed {seed}"
            );
        }
        if is_alike {
            assert!(spread_of(hosts.iter().map(|node| stored(&after, *node))) <= 1, "seed {seed}");
        }
    }
}

#[test]
fn partitions_are_spread_with_one_move_each_and_the_next_plan_is_empty() {
    for seed in 0..200 {
        let rng = &mut SeededRng::new(seed);
        let picture = random(rng).0.balanced();
        let mut below = |end: usize| u32::try_from(rng.next_u64() % end as u64).unwrap();
        let used = 1 + below(picture.shards.len()) as usize;
        let parts = (0..=below(40)).map(|number| Part {
            number,
            shard: 1 + below(used),
            bytes: below(99).into(),
        });
        let mut all = [Movable { name: "events".to_owned(), parts: parts.collect() }];
        for step in picture.spread(&all) {
            let part = &mut all[0].parts[step.part.number as usize];
            assert_eq!(std::mem::replace(&mut part.shard, step.to), step.part.shard, "seed {seed}");
        }
        let count = |shard: &u32| all[0].parts.iter().filter(|part| part.shard == *shard).count();
        assert!(spread_of(picture.shards.keys().map(count)) <= 1, "seed {seed}");
        assert_eq!(picture.spread(&all), [], "seed {seed}");
    }
}
