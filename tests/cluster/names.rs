//! Names that come to mean another collection, while some nodes hear of it late.

use std::{collections::BTreeMap, fs, time::Duration};

use prkdb_testkit::{Rng, wait_until};

use crate::{
    balance::{leaders, spread},
    nodes::{Cluster, LONG_TIMEOUTS},
    shell::{Follower, WITH_USERS, text},
};

const NAMES: [&str; 3] = ["a", "b", "c"];
const ROUNDS: usize = 60;
/// How long a slow link delays messages after a request has begun.
const DELAY: Duration = Duration::from_millis(300);

/// The value of the key `k` in each collection that exists.
type Model = BTreeMap<&'static str, Option<String>>;

/// Changes the catalogue or a collection in a way that the model allows; returns the name whose meaning has changed.
fn change(cluster: &Cluster, at: usize, model: &mut Model, rng: &mut Rng) -> &'static str {
    let (name, other) = (rng.pick(&NAMES), rng.pick(&NAMES));
    let create = format!("collection create {name} --partitions 1");
    let lines = match (model.contains_key(name), model.contains_key(other), rng.below(4)) {
        (false, _, _) => {
            model.insert(name, None);
            vec![create]
        }
        (true, false, _) => {
            let value = model.remove(name).unwrap();
            model.insert(other, value);
            vec![format!("collection rename {name} {other}")]
        }
        (true, true, 0) => {
            model.insert(name, None);
            vec![format!("collection truncate {name} --before latest --yes")]
        }
        (true, true, _) if name == other => {
            let value = rng.next_u64().to_string();
            let put = format!("put -c {name} k {value}");
            model.insert(name, Some(value));
            vec![format!("collection drop {name} --confirm {name}"), create, put]
        }
        (true, true, _) => {
            let (one, two) = (model.remove(name).unwrap(), model.remove(other).unwrap());
            model.extend([(name, two), (other, one)]);
            [(name, "swapped"), (other, name), ("swapped", other)]
                .map(|(from, to)| format!("collection rename {from} {to}"))
                .into()
        }
    };
    for line in lines {
        cluster.must(at, &line);
    }
    name
}

/// Returns the leader of each shard, as soon as no election is in progress.
fn await_leaders(cluster: &Cluster) -> BTreeMap<u32, usize> {
    let mut shards = None;
    wait_until("every shard has a leader", || {
        shards = leaders(cluster, 0);
        shards.is_some()
    });
    shards.unwrap()
}

/// Runs a seeded history on three nodes that all lead; returns the first answer that a single copy could not give.
async fn history(planted_bug: Option<&'static str>) -> Result<(), String> {
    let mut cluster = Cluster::new(3).with(&WITH_USERS).with(&LONG_TIMEOUTS);
    cluster.planted_bug = planted_bug;
    cluster.must(0, "auth init");
    let cluster = cluster.start_with_wires().await;
    let token = cluster.must(0, "user create shop --role reader:*");
    cluster.insist(0, "rebalance --wait");
    let (mut rng, mut model) = (Rng::from_env(), Model::new());
    for round in 0..ROUNDS {
        let shards = await_leaders(&cluster);
        let (leader, keeper) = (*shards.get(&0).unwrap(), *shards.get(&1).unwrap());
        let late = (0..3).find(|node| ![leader, keeper].contains(node)).unwrap();
        cluster.must(
            leader,
            ["user grant shop writer:*", "user revoke shop writer:*"].get(round % 2).unwrap(),
        );
        let is_broken = round == ROUNDS - 10;
        cluster.wires().cut([(leader, late), (late, leader)].into_iter().take(if is_broken {
            2
        } else {
            1
        }));
        let name = change(&cluster, leader, &mut model, &mut rng);
        let value = format!("round-{round}");
        let reads =
            [format!("get -c {name} k"), format!("scan -c {name} --columns value --no-headers")];
        // The node that is cut off needs longer to give up than a client waits by default.
        let reads = reads.map(|line| format!("{line} --timeout 2m"));
        let reads = reads.map(|line| (cluster.line(late, &line).spawn().unwrap(), line));
        if !is_broken {
            tokio::time::sleep(DELAY).await;
            cluster.wires().cut([]);
        }
        for (child, line) in reads {
            let (output, expected) =
                (child.wait_with_output().unwrap(), model.get(name).cloned().flatten());
            if text(&output) != expected.clone().unwrap_or_default()
                || ![Some(0), Some(1), Some(3)].contains(&output.status.code())
            {
                return Err(format!(
                    "round {round}, {line}: {expected:?} was acknowledged, and the answer is {output:?}"
                ));
            }
        }
        let put = cluster
            .line(rng.below(3), &format!("put -c {name} k {value}"))
            .env("PRKDB_TOKEN", &token)
            .output()
            .unwrap();
        match (put.status.code(), model.get_mut(name)) {
            (Some(0), Some(stored)) => *stored = Some(value),
            // A refusal says that the write is not applied, which the reads below check.
            (Some(6), _) | (Some(3), None) => {}
            _ => return Err(format!("round {round}, put: {put:?}")),
        }
        cluster.wires().cut([]);
        for (name, stored) in &model {
            let found = cluster.line(keeper, &format!("get -c {name} k")).output().unwrap();
            if text(&found) != stored.clone().unwrap_or_default() {
                return Err(format!("round {round}: '{name}' must have {stored:?}: {found:?}"));
            }
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_knows_a_name_once_its_change_is_acknowledged() {
    history(None).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_planted_stale_catalogue_is_caught() {
    let caught = history(Some("StaleCatalog")).await.unwrap_err();
    assert!(caught.contains("was acknowledged"), "{caught}");
}

#[test]
fn open_readers_end_when_their_collection_is_renamed() {
    let cluster = Cluster::start(1);
    cluster.must(0, "collection create a");
    cluster.must(0, "put -c a k before");
    let mut readers = ["watch k -c a --initial", "consume a"]
        .map(|line| Follower::start(&mut cluster.line(0, line)));
    readers.iter().for_each(|reader| reader.wait_for("before"));
    cluster.must(0, "collection rename a b");
    for reader in &mut readers {
        let (code, error) = reader.end();
        assert!(code == Some(3) && error.contains("renamed"), "{code:?}: {error}");
    }
}

#[test]
fn a_reader_ends_when_a_restored_backup_answers_at_its_address() {
    let mut cluster = Cluster::start(1);
    cluster.must(0, "collection create a --partitions 1");
    cluster.append(0, "a", "first\n");
    cluster.must(0, "backup create saved");
    let mut reader = Follower::start(&mut cluster.line(0, "consume a"));
    reader.wait_for("first");
    cluster.kill(&[0]);
    fs::remove_dir_all(cluster.data(0)).unwrap();
    cluster.must(0, &format!("backup restore saved --data-dir {}", cluster.data(0).display()));
    cluster.start_again(&[0]);
    let (code, error) = reader.end();
    assert!(code == Some(3) && error.contains("another cluster"), "{code:?}: {error}");
}

#[test]
fn one_truncation_cuts_the_partitions_of_all_leaders_and_counts_them() {
    let cluster = spread();
    cluster.must(0, "collection create a --partitions 3");
    for partition in 0..3 {
        cluster.append(0, &format!("a --partition {partition}"), "one\ntwo\n");
    }
    let cut = cluster.must(1, "collection truncate a --before latest --yes --no-headers");
    assert_eq!(cut, "0\t2\t2\n1\t2\t2\n2\t2\t2");
    assert_eq!(cluster.must(2, "consume a --exit-at-end --no-headers"), "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_coordinator_that_hears_late_of_a_collection_keeps_members_and_commits() {
    let cluster = Cluster::new(3)
        .with(&["--segment-bytes", "1MiB", "--shards", "3"])
        .start_with_wires()
        .await;
    cluster.must(0, "consume default --group first --commit-on-write --exit-at-end");
    cluster.insist(0, "rebalance --wait");
    let shards = await_leaders(&cluster);
    let (leader, keeper) = (*shards.get(&0).unwrap(), *shards.get(&1).unwrap());
    let late = (0..3).find(|node| ![leader, keeper].contains(node)).unwrap();
    cluster.wires().cut([(leader, late)]);
    cluster.must(leader, "collection create a --partitions 1");
    cluster.append(leader, "a", "once\n");

    let read = |group| {
        cluster
            .line(
                leader,
                &format!("consume a --group g{group} --commit-on-write --exit-at-end -f %v"),
            )
            .spawn()
            .unwrap()
    };
    let readers: Vec<_> = (0..8).map(read).collect();
    tokio::time::sleep(DELAY).await;
    cluster.wires().cut([]);
    for (group, reader) in readers.into_iter().enumerate() {
        let first = reader.wait_with_output().unwrap();
        assert!(first.status.success() && text(&first) == "once", "{first:?}");
        let again = read(group).wait_with_output().unwrap();
        assert!(again.status.success() && again.stdout.is_empty(), "{again:?}");
    }
}
