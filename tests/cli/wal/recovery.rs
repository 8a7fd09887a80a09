//! The first start after a truncation: the catalogue, the other shards, readers and standbys must agree with the shorter log.

use prkdb_testkit::wait_until;

use super::{json, number, wal};
use crate::{
    archive::{Vault, ok, stopped, sync},
    directory::start,
    serve::Node,
    support::Home,
};

/// Runs some commands, stops the node, and removes the entries of those commands from one shard.
fn lose(node: Node, shard: u32, commands: &[&str]) -> Home {
    let report = json(&wal(&node.home, &format!("verify --shard {shard} --allow-live -o json")));
    let last = number(&report["items"][0], "last_index");
    for line in commands {
        ok(&node, line);
    }
    let home = stopped(node);
    let said = wal(&home, &format!("truncate --shard {shard} --after {last} --in-place --yes"));
    assert_eq!(said.code, 0, "{}", said.stderr);
    home
}

#[test]
fn plan_of_a_truncation_names_the_collections_that_it_changes() {
    let node = Node::start();
    ok(&node, "collection create changed");
    ok(&node, "collection create written");
    let report = json(&wal(&node.home, "verify --allow-live -o json"));
    ok(&node, "collection alter changed --retention 400d --yes");
    ok(&node, "put -c written k v");
    let home = stopped(node);
    for shard in 0..2 {
        let last = number(&report["items"][shard], "last_index");
        let said = wal(&home, &format!("truncate --shard {shard} --after {last} --in-place"));
        assert!(said.code == 9 && said.stderr.contains("moved: 'changed'\n"), "{}", said.stderr);
    }
}

/// The parent kept the keys of its child, so a scan returned deleted and duplicate keys.
#[test]
#[ignore = "slow"]
fn scan_has_each_key_once_after_a_split_was_truncated() {
    let node = Node::start_with(Home::new(), &["--shards", "2"]);
    ok(&node, "collection create u --partitioner range");
    ok(&node, "partition move u:0 --to-shard 1 --wait --yes");
    for key in ["a", "y", "z"] {
        ok(&node, &format!("put -c u {key} 1"));
    }
    let later = [
        "partition split u:0 --at m --wait --yes",
        "partition move u:1 --to-shard 2 --wait --yes",
        "put -c u z 2",
        "delete -c u y",
    ];
    let node = Node::start_in(lose(node, 1, &later));
    assert_eq!(ok(&node, "scan -c u --no-headers --columns key,value"), "a\t1\nz\t2\n");
}

/// A collection whose drop was lost did not accept writes, backups failed, and an older retention returned.
#[test]
#[ignore = "slow"]
fn catalogue_follows_the_shards_after_it_was_truncated() {
    let node = Node::start();
    ok(&node, "collection create gone");
    ok(&node, "collection create kept --retention 1h");
    let later = ["collection drop gone --confirm gone", "collection alter kept --retention 400d"];
    let node = Node::start_in(lose(node, 0, &later));
    ok(&node, "put -c gone k v");
    ok(&node, "backup rotate backups");
    let described = ok(&node, "collection describe kept -o json");
    assert!(described.contains(&(400 * 86_400_000_u64).to_string()), "{described}");
}

/// A retention moved the log start past the gap, which invalidated the offsets of readers that had missed nothing.
#[test]
#[ignore = "slow"]
fn readers_and_the_archive_continue_after_a_truncation() {
    let vault = Vault::new();
    let node = vault.start(Home::new(), &[]);
    ok(&node, "collection create c --partitions 1");
    ok(&node, "put -c c old 1");
    let node = vault.start(lose(node, 1, &["put -c c lost 1", "archive sync --timeout 60s"]), &[]);
    ok(&node, "put -c c new 1");
    sync(&node);
    assert_eq!(ok(&vault.restored(""), "scan -c c --no-headers --columns key"), "new\nold\n");
    ok(&node, "collection alter c --retention 1B --yes");
    wait_until("the retention applies", || node.run("get -c c old").code == 3);
    assert_eq!(ok(&node, "consume c --from 2 -n 1 --no-headers --columns key"), "new\n");
}

/// The standby kept the removed writes and missed the new ones, while it was reported as up to date.
#[test]
#[ignore = "slow"]
fn standby_is_removed_if_the_only_voter_continues_from_a_truncated_log() {
    let node = Node::start();
    let standby = Node::start_with(Home::new(), &["--standby", "--node-id", "2"]);
    ok(&node, &format!("replication add {} --wait", standby.address));
    let home = lose(node, 1, &["put k lost"]);
    drop(standby.killed());
    let refused = start(&home, "d");
    assert!(refused.code == 7 && refused.stderr.contains("prkdb recover"), "{}", refused.stderr);
    let node = Node::start_with(home, &["--trust-log"]);
    ok(&node, "put k new");
    assert_eq!(ok(&node, "member list --no-headers").lines().count(), 1);
}

/// The standby reported the longer log, so the node discarded all its shards as an old copy.
#[test]
#[ignore = "slow"]
fn trusted_log_is_kept_while_the_standby_is_running() {
    let node = Node::start();
    let standby = Node::start_with(Home::new(), &["--standby", "--node-id", "2"]);
    let add = format!("replication add {} --wait", standby.address);
    ok(&node, &add);
    ok(&node, "put k kept");
    let node = Node::start_with(lose(node, 1, &["put k lost", &add]), &["--trust-log"]);
    assert_eq!(ok(&node, "get k").trim(), "kept");
}
