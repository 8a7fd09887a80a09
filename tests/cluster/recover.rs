//! `prkdb recover` with real processes, as the runbooks use it. `tests/world/disaster.rs` interrupts it at each step.

use std::{fs, process::Command};

use prkdb_testkit::wait_until;
use serde_json::json;

use crate::{nodes::Cluster, shell::Follower};

const ALL: [usize; 3] = [0, 1, 2];

impl Cluster {
    /// Waits until a dry run succeeds; returns the line that carries its plan out.
    #[track_caller]
    pub(crate) fn planned(&self, node: usize, options: &str) -> String {
        let line = format!("recover {options}").trim_end().to_owned();
        self.insist(node, &format!("{line} --dry-run"));
        let said = self.says(node, 0, &format!("{line} --dry-run"));
        format!("{line} {}", said.rsplit_once("with: ").unwrap().1.trim())
    }

    fn consumed(&self, node: usize, options: &str) -> String {
        self.must(node, &format!("consume {options} --exit-at-end -f %v,"))
    }

    /// Waits until a node has every write that was acknowledged.
    fn catch_up(&self, node: usize) {
        self.insist(node, "scan --count --consistency follower");
    }
}

#[test]
fn the_last_node_goes_on_alone_and_the_old_majority_cannot_come_back() {
    let mut cluster = Cluster::start(3);
    cluster.insist(0, "put k kept");
    cluster.catch_up(2);
    assert!(
        cluster.says(2, 7, "recover --lost 1,2 --dry-run").contains("responds, so it is not lost")
    );
    assert!(cluster.says(2, 3, "recover --lost 9 --dry-run").contains("node 9 is not a member"));
    assert!(cluster.says(2, 0, "recover").contains("nothing is left to do"));
    cluster.kill(&ALL);
    cluster.spawn(2, &[]);
    wait_until("the node reports the missing voters", || {
        cluster.has_logged(2, "start nodes 1, 2 with the old data directory")
    });
    assert!(!cluster.has_logged(2, "prkdb recover"), "the node cannot know that they are lost");
    assert!(cluster.says(2, 4, "status --timeout 3s").contains("recover --dry-run"));

    let line = cluster.planned(2, "--lost 1,2");
    let plan = cluster.rows(2, "recover --lost 1,2 --dry-run");
    let plan: Vec<_> =
        plan.iter().map(|row| json!([row["shard"], row["action"], row["from"]])).collect();
    assert_eq!(plan, [json!([0, "force", 3]), json!([1, "force", 3])]);
    assert!(cluster.says(2, 7, "recover --lost 1 --dry-run").contains("node 2 is a member"));
    cluster.says(2, 9, "recover --lost 1,2 --yes");
    cluster.says(2, 9, "recover --lost 1,2 --confirm 0123");
    assert!(!cluster.data(2).join("FENCE").exists(), "nothing has begun");
    cluster.must(2, &line);
    assert!(cluster.says(2, 0, &line).contains("nothing is left to do"));
    cluster.await_ready(2);
    cluster.must(2, "put after v");

    cluster.kill(&[2]);
    cluster.start_again(&[2]);
    for lost in [0, 1] {
        cluster.spawn(lost, &[]);
    }
    assert_eq!([0, 1].map(|lost| cluster.ended(lost)), [Some(7); 2]);
    assert!(cluster.has_logged(0, "node 1 was declared lost"));
    assert_eq!(cluster.keys(2, "default"), "after,v k,kept");

    // Without the survivor, the two would be a majority of the old cluster.
    cluster.kill(&[2]);
    [0, 1].into_iter().for_each(|lost| cluster.spawn(lost, &[]));
    assert_eq!([0, 1].map(|lost| cluster.ended(lost)), [Some(7); 2]);
    assert!(cluster.has_logged(0, "prkdb serve --join"));
}

#[test]
fn emptied_voters_do_not_bootstrap_a_second_cluster_after_a_recovery() {
    let mut cluster = Cluster::start(3);
    cluster.insist(0, "put k kept");
    cluster.catch_up(2);
    cluster.kill(&[0, 1]);
    cluster.must(2, &cluster.planned(2, "--lost 1,2"));
    cluster.kill(&[2]);
    cluster.start_again(&[2]);
    // As after the takeover by a standby, their options do not name the survivor.
    for lost in [0, 1] {
        fs::remove_dir_all(cluster.data(lost)).unwrap();
        cluster.spawn_alone(lost, &[]);
        wait_until("the node refuses clients", || cluster.has_logged(lost, "expects a member"));
    }

    cluster.kill(&[0, 1]);
    // A node that was contacted only after its bootstrap has a directory.
    if cluster.data(0).exists() {
        fs::remove_dir_all(cluster.data(0)).unwrap();
    }
    let survivor = cluster.addresses[2].to_string();
    cluster.start_alone(0, &["--join", &survivor]);
    cluster.insist(0, "get k");
    cluster.insist(2, "member remove 2 --yes");
    cluster.says(2, 3, "member remove 2 --yes");
}

#[test]
fn a_recovery_counts_an_emptied_voter_that_responds_as_a_survivor() {
    let mut cluster = Cluster::start(3);
    cluster.insist(0, "put k kept");
    cluster.catch_up(2);
    cluster.kill(&[0, 1]);
    fs::remove_dir_all(cluster.data(1)).unwrap();
    cluster.spawn(1, &[]);
    // Until node 2 has reported its empty disk, the hint names it too.
    wait_until("the survivor knows that node 2 is empty", || {
        let status = cluster.status_document(2).unwrap_or_default().to_string();
        status.contains("start node 1 with the old data directory")
    });
    cluster.must(2, &cluster.planned(2, "--lost 1"));
    cluster.await_ready(1);
    assert_eq!(cluster.must(1, "get k"), "kept");
    let members = cluster.rows(2, "member list");
    assert_eq!(members.len(), 2, "{members:?}");
}

#[test]
fn positions_and_versions_of_lost_writes_match_no_new_write() {
    let mut cluster = Cluster::start(3);
    cluster.insist(0, "collection create events --no-index --partitions 1 --if-not-exists");
    cluster.append(0, "events", "old\n");
    cluster.insist(0, "put k old");
    cluster.catch_up(2);
    cluster.kill(&[2]);
    cluster.append(0, "events", "lost\nlost\n");
    cluster.insist(0, "put k lost");
    fs::write(cluster.home().join("keys.csv"), "a,1\nb 2\n").unwrap();
    let load = "batch-put keys.csv --checkpoint load.json";
    cluster.says(0, 8, load);
    let version = cluster.rows(0, "get k")[0]["version"].clone();
    cluster.kill(&[0, 1]);
    cluster.spawn(2, &[]);
    cluster.must(2, &cluster.planned(2, "--lost 1,2"));
    cluster.await_ready(2);

    cluster.append(2, "events", "new\n");
    assert_eq!(cluster.consumed(2, "events"), "old,new,");
    assert_eq!(cluster.consumed(2, "events --from 3"), "new,");
    // A retention keeps the newest batch. When it removes the old record, the offsets of the gap must stay valid.
    cluster.must(2, "collection alter events --retention 1s --yes");
    wait_until("the old record is removed", || {
        cluster.rows(2, "collection describe events")[0]["log_start"] != 0
    });
    assert_eq!(cluster.consumed(2, "events --from 3"), "new,");
    // A new partition starts after the gap too, and a truncation that removes no record keeps the gap.
    cluster.must(2, "collection create later --no-index --partitions 1");
    cluster.append(2, "later", "first\n");
    let cut = cluster.rows(2, "collection truncate later --before @2013-06-01T00:00:00Z --yes");
    assert_eq!(cut[0]["trimmed"], 0);
    assert_eq!(cluster.consumed(2, "later --from 3"), "first,");
    assert!(cluster.says(2, 7, &format!("{load} --resume")).contains("the cluster was recovered"));
    cluster.must(2, "put k new");
    let stale = cluster.line(2, &format!("put k stale --if-version {version}")).output().unwrap();
    assert!(!stale.status.success());
    assert_eq!(cluster.keys(2, "default"), "k,new");
}

#[test]
fn a_damaged_last_replica_is_named_and_its_files_are_kept_if_it_is_given_up() {
    let mut cluster = Cluster::start(3);
    for value in ["first-value", "second-value", "third-value"] {
        cluster.insist(0, &format!("put k {value}"));
        cluster.catch_up(2);
    }
    cluster.kill(&ALL);
    let replica = cluster.data(2).join("shard-0000000001");
    let mut damaged = Vec::new();
    for entry in fs::read_dir(&replica).unwrap().map(Result::unwrap) {
        let mut bytes = fs::read(entry.path()).unwrap();
        if let Some(at) = bytes.windows(11).position(|it| it == b"first-value") {
            bytes[at] ^= 1;
            fs::write(entry.path(), bytes).unwrap();
            damaged.push(entry.file_name());
        }
    }
    cluster.spawn(2, &[]);

    let line = cluster.planned(2, "--lost 1,2 --give-up 1");
    let refusal = cluster.says(2, 7, "recover --lost 1,2 --dry-run");
    assert!(
        refusal.contains("damaged one on node 3") && refusal.contains("wal repair"),
        "{refusal}"
    );
    cluster.must(2, &line);
    cluster.await_ready(2);
    cluster.must(2, "put k new");
    assert!(!replica.exists());
    assert!(cluster.data(2).join("given-up-0000000001").join(&damaged[0]).exists());
}

#[test]
fn a_standby_takes_over_with_the_offsets_of_groups_and_grows_to_three_nodes() {
    let mut cluster = Cluster::new(4);
    let address = |node: usize| cluster.addresses[node].to_string();
    let (first, standby) = (address(0), address(3));
    cluster.start_alone(0, &[]);
    [1, 2].into_iter().for_each(|node| cluster.start_alone(node, &["--join", &first]));
    cluster.start_alone(3, &["--standby"]);
    cluster.insist(0, &format!("replication add {standby}"));
    cluster.insist(0, "collection create events --no-index --partitions 1 --if-not-exists");
    cluster.append(0, "events", "a\nb\n");
    assert_eq!(cluster.consumed(0, "events --group g --commit-on-write"), "a,b,");
    cluster.append(0, "events", "c\n");
    cluster.catch_up(3);
    cluster.kill(&ALL);
    ALL.into_iter().for_each(|node| fs::remove_dir_all(cluster.data(node)).unwrap());
    wait_until("the status names the command", || {
        let status = cluster.line(3, "status -o json").output().unwrap();
        crate::shell::text(&status).contains("recover --dry-run")
    });

    cluster.must(3, &cluster.planned(3, "--lost 1,2,3"));
    cluster.append(3, "events", "d\n");
    assert_eq!(cluster.consumed(3, "events --group g --commit-on-write"), "c,d,");
    [0, 1].into_iter().for_each(|node| cluster.start_alone(node, &["--join", &standby]));
    cluster.await_healthy(3);
    cluster.kill(&[3]);
    cluster.insist(0, "put k v");
    assert_eq!(cluster.consumed(1, "events"), "a,b,c,d,");
}

#[test]
fn nodes_that_are_back_with_empty_disks_need_not_be_named() {
    let mut cluster = Cluster::start(3);
    cluster.insist(0, "put k kept");
    cluster.catch_up(2);
    cluster.kill(&[0, 1]);
    for node in [0, 1] {
        fs::remove_dir_all(cluster.data(node)).unwrap();
        cluster.spawn(node, &[]);
    }
    cluster.must(2, &cluster.planned(2, ""));
    [0, 1].into_iter().for_each(|node| cluster.await_ready(node));
    cluster.await_healthy(0);
    cluster.kill(&[2]);
    cluster.insist(0, "put after v");
    assert_eq!(cluster.keys(1, "default"), "after,v k,kept");
}

#[test]
fn an_empty_node_without_an_id_counts_as_the_member_at_its_address() {
    let mut cluster = Cluster::new(3);
    let first = cluster.addresses[0].to_string();
    cluster.start_alone(0, &[]);
    [1, 2].into_iter().for_each(|node| cluster.start_alone(node, &["--join", &first]));
    cluster.await_healthy(0);
    cluster.kill(&[1, 2]);
    fs::remove_dir_all(cluster.data(1)).unwrap();
    cluster.spawn_alone(1, &["--join", &first]);
    cluster.must(0, &cluster.planned(0, "--lost 3"));
    cluster.await_ready(1);
    let members = cluster.rows(0, "member list");
    assert_eq!(members.iter().map(|row| row["node"].clone()).collect::<Vec<_>>(), [1, 2]);
}

#[test]
fn a_shard_without_a_replica_begins_empty_only_if_it_is_given_up_and_no_reader_skips_its_records() {
    let mut cluster = Cluster::new(3).with(&["--segment-bytes", "1MiB", "--shards", "3"]);
    cluster.start_again(&ALL);
    cluster.insist(0, "rebalance --replicas 1 --shards 3");
    let shards = cluster.await_placed(&ALL);
    // Shard 1 has the groups.
    let (lost, left) = (*shards[2].nodes.first().unwrap(), *shards[1].nodes.first().unwrap());
    cluster.insist(left, "collection create events --no-index --partitions 3 --if-not-exists");
    let places = cluster.rows(left, "collection describe events");
    let partition = places.iter().position(|row| row["shard"] == 2).unwrap();
    (0..3).for_each(|number| {
        cluster.append(left, &format!("events --partition {number}"), "old\nold\n");
    });
    assert_eq!(cluster.consumed(left, "events --group g --commit-on-write"), "old,".repeat(6));
    let mut reader = Follower::start(
        &mut cluster.line(left, &format!("consume events --partition {partition} --from earliest")),
    );
    reader.wait_for("old");
    cluster.kill(&[lost]);

    let options = format!("--lost {}", lost + 1);
    let line = cluster.planned(left, &format!("{options} --give-up 2"));
    assert!(cluster.says(left, 7, &format!("recover {options} --dry-run")).contains("--give-up 2"));
    for line in [format!("recover {options} --give-up 2 --dry-run"), line] {
        let said = cluster.says(left, 0, &line);
        let warning = format!("partition events:{partition} begins empty");
        assert_eq!(said.matches(&warning).count(), 1, "{said}");
    }
    cluster.append(left, &format!("events --partition {partition}"), "new\nnew\nnew\n");
    assert_eq!(cluster.consumed(left, "events --group g --commit-on-write"), "new,".repeat(3));
    assert_eq!(cluster.consumed(left, "events").matches("old").count(), 4);
    let (code, error) = reader.end();
    assert!(
        code == Some(3) && error.contains("a recovery may have lost records"),
        "{code:?}: {error}"
    );
}

#[test]
fn a_catalogue_that_is_older_than_the_shards_follows_them() {
    let mut cluster = Cluster::new(3).with(&["--segment-bytes", "1MiB", "--shards", "2"]);
    cluster.start_again(&ALL);
    cluster.insist(0, "collection create users --partitioner range --if-not-exists");
    cluster.put_all(0, "users", "ann,1\nzoe,2\n");
    cluster.catch_up(2);
    cluster.kill(&[2]);
    let (catalogue, old) = (cluster.data(2).join("shard-0000000000"), cluster.home().join("old"));
    assert!(Command::new("cp").arg("-a").args([&catalogue, &old]).status().unwrap().success());
    cluster.start_again(&[2]);
    cluster.insist(0, "partition split users:0 --at m --yes");
    wait_until("the child has moved", || {
        let rows = cluster.rows(0, "collection describe users");
        rows.iter().all(|row| row["state"] == "ok") && rows[0]["shard"] != rows[1]["shard"]
    });
    cluster.put_all(0, "users", "zoe,3\n");
    cluster.insist(0, "collection create later --no-index --partitions 2 --if-not-exists");
    cluster.append(0, "later --partition 1", "kept\n");
    cluster.catch_up(2);
    cluster.kill(&ALL);
    fs::remove_dir_all(&catalogue).unwrap();
    fs::rename(old, catalogue).unwrap();
    cluster.spawn(2, &[]);

    let said = cluster.says(2, 0, &cluster.planned(2, "--lost 1,2"));
    cluster.await_ready(2);
    assert_eq!(cluster.keys(2, "users"), "ann,1 zoe,3", "{said}");
    let name = said.split('\'').find(|word| word.starts_with("recovered-")).unwrap();
    assert_eq!(cluster.consumed(2, name), "kept,");
    cluster.must(2, "collection create later --no-index --partitions 2");
    assert_eq!(cluster.consumed(2, "later"), "", "ids are not given out again");
}
