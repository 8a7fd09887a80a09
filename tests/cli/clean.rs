//! `clean` and the periodic sweep on one node. `tests/world` has clusters and faults.

use std::{fs, path::Path, process::Command};

use prkdb_testkit::wait_until;
use serde_json::{Value, json};

use crate::{
    archive::{Vault, has_reason, sync},
    serve::Node,
    support::{Home, Said, lines},
};

pub(crate) const SECRET: &str = "secret-7f3a91";

fn contains(path: &Path, text: &str) -> bool {
    let mut grep = Command::new("grep");
    let found = grep.args(["-rlF", "--exclude=BALLAST", text]).arg(path).output().unwrap();
    // The node may delete a file meanwhile, so the exit code does not tell.
    !found.stdout.is_empty()
}

/// Returns whether a file of the node's data directory has the secret.
pub(crate) fn has_secret(node: &Node) -> bool {
    contains(&node.home.dir.path().join("d"), SECRET)
}

fn delete_customer(node: &Node, options: &str) {
    node.done(&format!("collection create customers --cleanup compact {options}"));
    node.done(&format!("put -c customers ada {SECRET}"));
    node.done("put -c customers grace kept");
    node.done("delete -c customers ada");
    assert!(has_secret(node));
}

#[track_caller]
pub(crate) fn clean(node: &Node, arguments: &str, code: i32) -> Said {
    let said = node.run(&format!("clean {arguments}"));
    assert_eq!(said.code, code, "clean {arguments}\n{}{}", said.text(), said.stderr);
    said
}

#[test]
fn deleted_value_leaves_the_disk_and_the_next_backup() {
    let node = Node::start();
    delete_customer(&node, "");
    let document = |arguments| -> Value {
        serde_json::from_slice(&clean(&node, arguments, 0).stdout).unwrap()
    };
    let planned = document("customers --dry-run -o json");
    assert!(has_secret(&node));
    let done = document("customers -o json");
    assert!(!has_secret(&node));
    let summary = |it: &Value| {
        json!([it["dry_run"], it["complete"], it["items"][0]["node"], it["items"][0]["state"]])
    };
    assert_eq!(summary(&planned), json!([true, false, 1, "dry run"]));
    assert_eq!(summary(&done), json!([false, true, 1, "clean"]));
    for figure in ["segments", "rewritten_bytes"] {
        let (most, done) =
            (planned["items"][0][figure].as_u64(), done["items"][0][figure].as_u64());
        assert!(Some(0) < done && done <= most, "{figure}: {done:?} of {most:?}");
    }
    assert!(
        done["items"][0]["removed_bytes"].as_u64() > Some(0)
            && planned["items"][0]["removed_bytes"].is_null()
    );
    assert_eq!(
        clean(&node, "customers", 0).stderr,
        "earlier backups still have the removed records\n"
    );

    node.done("backup create next.backup");
    let backup = node.home.dir.path().join("next.backup");
    assert!(contains(&backup, "kept") && !contains(&backup, SECRET));
    let node = node.restart("-KILL", None);
    assert_eq!(
        node.done("scan -c customers --columns key,value --no-headers -o csv"),
        "grace,kept\n"
    );
}

#[test]
#[ignore = "slow"]
fn dropped_truncated_and_expired_records_are_erased() {
    let node = Node::start();
    node.write("events", lines(10, |it| if it < 5 { SECRET.to_owned() } else { it.to_string() }));
    for line in [
        "produce old events --create",
        "collection drop old --confirm old",
        "collection create events --no-index --partitions 1",
        "produce events events",
        "collection truncate events --before 5 --yes",
        "collection create sessions --cleanup compact",
        &format!("put -c sessions ada {SECRET} --ttl 1ms"),
    ] {
        node.done(line);
    }
    assert!(!clean(&node, "--removable", 0).stderr.contains("warning"));
    assert!(!has_secret(&node));
    assert_eq!(node.done("consume events --exit-at-end -f %o=%v,"), "5=5,6=6,7=7,8=8,9=9,");
}

#[test]
#[ignore = "slow"]
fn value_that_was_deleted_between_two_splits_is_erased() {
    let node = Node::start();
    node.done("collection create people --partitioner range --cleanup compact");
    for (key, value) in [("zoe", SECRET), ("yves", "kept"), ("nina", "kept")] {
        node.done(&format!("put -c people {key} {value}"));
    }
    node.done("partition split people:0 --at m --yes --wait");
    node.done("delete -c people zoe");
    node.done("partition split people:1 --at w --yes --wait");
    clean(&node, "people", 0);
    assert!(!has_secret(&node));
    assert_eq!(node.done("consume people --exit-at-end -f %k=%v,"), "yves=kept,nina=kept,zoe=,");
}

#[test]
#[ignore = "slow"]
fn truncation_of_a_child_erases_its_keys_in_a_parent_without_compaction() {
    let node = Node::start();
    node.done("collection create people --partitioner range");
    node.write("rows", format!("ada,old\nzoe,{SECRET}\nbob,gone\n"));
    node.done("batch-put -c people rows");
    node.done("delete -c people bob");
    node.done("partition split people:0 --at m --yes --wait");
    node.done("put -c people ada new");
    node.done("put -c people yves new");
    node.done("collection truncate people --partition 1 --before latest --yes");
    clean(&node, "--removable", 0);
    assert!(!has_secret(&node));
    let node = Node::start_in(node.killed());
    clean(&node, "--removable", 0);
    let records = node.done("consume people --exit-at-end -f %o:%k=%v,");
    assert_eq!(records, "0:ada=old,2:bob=gone,3:bob=,4:ada=new,5:zoe=,6:yves=,");
    assert_eq!(node.done("scan -c people -f %k=%v,"), "ada=new,");
}

#[test]
#[ignore = "slow"]
fn group_without_a_commit_in_a_child_is_told_of_its_removed_tombstone() {
    let node = Node::start();
    let compacted = "--cleanup compact --tombstone-retention 1ms";
    node.done(&format!("collection create people --partitioner range {compacted}"));
    node.done("put -c people ada kept");
    node.done("put -c people zoe gone");
    let consume = "consume people --group g --commit-on-write --exit-at-end -f %k=%v,";
    assert_eq!(node.done(consume), "ada=kept,zoe=gone,");
    node.done("reset-offset unstarted --topic people --to-earliest --allow-new");
    node.done("partition split people:0 --at m --yes --wait");
    node.done("delete -c people zoe");
    wait_until("the tombstone is removed", || {
        node.run("clean people");
        node.done("consume people --exit-at-end -f %k,") == "ada,"
    });
    assert!(node.run("consumer describe g").stderr.contains("removed an unread deletion"));
    let refused = node.run(consume);
    assert!(
        refused.code != 0 && refused.stderr.contains("removed a deletion"),
        "{}",
        refused.stderr
    );
    assert_eq!(node.done(&consume.replace("group g", "group unstarted")), "ada=kept,");
    assert!(
        refused.stderr.contains("reset-offset g --topic people --to-earliest"),
        "{}",
        refused.stderr
    );
    node.done("reset-offset g --topic people --to-earliest --yes");
    assert_eq!(node.done(consume), "ada=kept,");
}

/// Lets compaction remove a tombstone from `people` that the group `g` has not read. Returns a token from before the deletion.
pub(crate) fn overtake_readers(node: &Node) -> String {
    node.done(
        "collection create people --partitions 1 --cleanup compact --tombstone-retention 1ms",
    );
    node.done("put -c people zoe gone");
    node.done("put -c people ada kept");
    node.done("consume people --group g --commit-on-write --exit-at-end");
    let events = node.done("watch -c people --initial --count 2 -o ndjson");
    let last: Value = serde_json::from_str(events.lines().last().unwrap()).unwrap();
    node.done("delete -c people zoe");
    node.done("put -c people bob new");
    wait_until("the tombstone is removed", || {
        node.run("clean people");
        node.done("consume people --exit-at-end -f %k,") == "ada,bob,"
    });
    last["token"].as_str().unwrap().to_owned()
}

#[test]
#[ignore = "slow"]
fn missed_deletion_is_reported_after_changed_settings_and_is_not_hidden_by_a_copy() {
    let node = Node::start();
    let token = overtake_readers(&node);
    let consume =
        |group: &str| format!("consume people --group {group} --commit-on-write -n 1 -f %k,");
    assert_eq!(node.done(&consume("later")), "ada,");
    let mut node = node;
    for change in ["--tombstone-retention 30d", "--cleanup keep"] {
        node.done(&format!("collection alter people {change} --yes"));
        assert!(node.run(&consume("g")).stderr.contains("removed a deletion"), "{change}");
        let watch = node.run(&format!("watch -c people --from {token} --count 1"));
        assert!(watch.code == 3 && watch.stderr.contains("too old"), "{}", watch.text());
        node = Node::start_in(node.killed());
    }
    let copy = node.run("reset-offset copy --to-group g --topic people --allow-new --yes");
    assert!(copy.code == 7 && copy.stderr.contains("removed a deletion"), "{}", copy.text());

    // This group began after the removal.
    node.done("reset-offset copy --to-group later --topic people --allow-new --yes");
    for group in ["later", "copy"] {
        assert_eq!(node.done(&consume(group)), "bob,");
    }
}

#[test]
#[ignore = "slow"]
fn parent_of_a_split_loses_the_replaced_value_when_the_lag_has_ended() {
    let node = Node::start();
    let create = "collection create people --partitioner range --cleanup compact";
    node.done(&format!("{create} --compaction-lag 1ms --tombstone-retention 1ms"));
    for (key, value) in [("zoe", SECRET), ("yves", "old"), ("xena", "kept")] {
        node.done(&format!("put -c people {key} {value}"));
    }
    node.done("partition split people:0 --at m --yes --wait");
    node.done("put -c people yves new");
    wait_until("the lag has ended", || node.run("clean people").code == 0);
    let values = || node.done("consume people --exit-at-end -f %v,");
    assert!(!values().contains("old"));

    // The lag counts from the new value, not from the split.
    node.done("collection alter people --compaction-lag 1h --yes");
    node.done("put -c people zoe new");
    for _ in 0..2 {
        let said = clean(&node, "people", 8);
        assert!(said.text().contains("in the parent of a split; retry after"), "{}", said.text());
        assert!(said.stderr.contains("alter people --compaction-lag 0"), "{}", said.stderr);
        assert!(values().contains(SECRET));
    }

    node.done("delete -c people xena");
    node.done("collection alter people --compaction-lag 0 --yes");
    let warned = clean(&node, "people", 0).stderr;
    assert!(!has_secret(&node) && !warned.contains("warning"), "{warned}");
    assert!(!values().contains("kept"));
    assert_eq!(node.done("get -c people zoe").trim(), "new");
}

#[test]
#[ignore = "slow"]
fn collections_that_keep_values_are_refused_or_listed() {
    let node = Node::start();
    delete_customer(&node, "--compaction-lag 1h");
    for line in [
        "collection create ledger",
        "collection create fresh",
        "put -c fresh a 1",
        "put -c ledger a 1",
        "put -c ledger a 2",
    ] {
        node.done(line);
    }
    for (arguments, code, words) in [
        ("", 2, "--removable"),
        ("d*", 2, "d*"),
        ("ledger fresh", 7, "values; collection 'ledger' has no compaction"),
        ("ledger", 7, "pass --removable"),
        ("customers --removable", 2, "--removable"),
        ("customers nope", 3, "use --removable"),
        ("customers fresh", 7, "prkdb collection alter fresh --cleanup compact"),
        ("ledger --dry-run", 7, "'ledger' has no compaction"),
        ("customers", 8, "old values may remain on node 1"),
    ] {
        let said = clean(&node, arguments, code);
        assert!(said.stderr.contains(words), "{}", said.stderr);
        assert_eq!(said.text().contains("within its compaction lag"), code == 8, "{}", said.text());
    }
    let warned = clean(&node, "--removable -q", 0).stderr;
    let warned: Vec<_> = warned.lines().filter_map(|line| line.split('\'').nth(1)).collect();
    assert_eq!(warned, ["customers", "ledger"]);
    assert!(has_secret(&node));
    assert_eq!(node.done("consume ledger --exit-at-end -f %v,"), "1,2,");

    node.done("collection alter customers --compaction-lag 0 --yes");
    clean(&node, "customers", 0);
    assert!(!has_secret(&node));
}

#[test]
#[ignore = "slow"]
fn tombstone_without_compaction_is_not_a_success() {
    let node = Node::start();
    let event =
        |key: &str, value: Option<&str>| format!("{}\n", json!({"key": key, "value": value}));
    node.write("events", event("ada", Some(SECRET)) + &event("grace", Some("kept")));
    node.write("tombstone", event("ada", None));
    for name in ["events", "other"] {
        node.done(&format!("collection create {name} --no-index --partitions 1"));
    }
    node.done("produce events events --format jsonl");
    node.done("produce other tombstone --format jsonl");
    clean(&node, "events", 0);
    node.done("produce events tombstone --format jsonl");
    let said = clean(&node, "events", 8);
    assert!(said.text().contains("its tombstones erase nothing") && has_secret(&node));
    assert!(said.stderr.contains("pass --removable"), "{}", said.stderr);
    node.done("collection alter events --cleanup compact --yes");
    clean(&node, "events", 0);
    assert!(!has_secret(&node));
    node.done("collection truncate other --before latest --yes");
    clean(&node, "other", 0);
}

#[test]
#[ignore = "slow"]
fn load_can_be_reverted_after_a_cleaning_within_the_lag() {
    let node = Node::start();
    node.done("collection create prices --cleanup compact --compaction-lag 1h");
    node.done("put -c prices tea right");
    node.write("wrong", "tea,wrong\n");
    let loaded: Value =
        serde_json::from_str(&node.done("batch-put -c prices wrong -o json")).unwrap();
    clean(&node, "--removable", 0);
    let node = node.restart("-KILL", None);
    node.done(&format!("revert -c prices {} --yes", loaded["writer"].as_str().unwrap()));
    assert_eq!(node.done("get -c prices tea").trim(), "right");
}

#[test]
fn other_records_in_the_data_directory_are_reported_and_kept() {
    let node = Node::start();
    let data = node.home.dir.path().join("d");
    let others = [
        "shard-0000000001/MANIFEST.quarantine-7",
        "given-up-0000000001",
        "removed-0000000001",
        "incoming-0000000009",
        "shard-0000000001-00000000000000aa",
    ];
    others.iter().for_each(|name| fs::create_dir(data.join(name)).unwrap());
    let state = clean(&node, "--removable -o csv", 8).text();
    for name in others {
        assert!(state.contains(name), "{state}");
        fs::remove_dir(data.join(name)).unwrap();
    }
    fs::write(data.join("notes.txt"), "not a log").unwrap();
    clean(&node, "--removable", 0);
}

#[test]
#[ignore = "slow"]
fn node_erases_without_a_command_unless_retention_is_paused() {
    let node = Node::start();
    delete_customer(&node, "");
    let node = Node::start_with(node.killed(), &["--pause-retention", "--clean-every", "1ms"]);
    assert!(clean(&node, "customers", 8).text().contains("--pause-retention"));
    let node = Node::start_with(node.killed(), &["--clean-every", "0"]);
    clean(&node, "customers --dry-run", 0);
    assert!(has_secret(&node) && !node.log().contains("a sweep has ended"));
    let node = Node::start_with(node.killed(), &["--clean-every", "1s"]);
    wait_until("the sweep has erased the value", || !has_secret(&node));
    assert_eq!(node.done("get -c customers grace").trim(), "kept");

    node.done("collection create people --partitioner range --cleanup compact");
    node.done(&format!("put -c people zoe {SECRET}"));
    node.done("partition split people:0 --at m --yes --wait");
    node.done("put -c people zoe new");
    wait_until("the parent of the split has lost the value", || !has_secret(&node));

    let quarantined = node.home.dir.path().join("d/shard-0000000001/MANIFEST.quarantine-7");
    fs::write(&quarantined, SECRET).unwrap();
    wait_until("the status reports the file", || has_reason(&node, "clean_overdue"));
    clean(&node, "--removable", 8);
    assert!(has_reason(&node, "clean_overdue"));
    fs::remove_file(quarantined).unwrap();
    wait_until("the status is healthy", || !has_reason(&node, "clean_overdue"));
}

#[test]
#[ignore = "slow"]
fn archive_that_is_behind_keeps_its_segments_until_it_has_caught_up() {
    let vault = Vault::new();
    let node = vault.start(Home::new(), &["--archive-interval", "1h", "--clean-every", "2s"]);
    sync(&node);
    let away = vault.dir().with_extension("away");
    fs::rename(vault.dir(), &away).unwrap();
    delete_customer(&node, "");
    let state = clean(&node, "customers -o csv", 8).text();
    assert!(state.contains("the archive needs the log") && has_secret(&node), "{state}");
    wait_until("the status reports the sweep", || has_reason(&node, "clean_overdue"));

    fs::rename(&away, vault.dir()).unwrap();
    let said = clean(&node, "customers", 0);
    assert!(said.stderr.contains("the archive has them for up to 14d"), "{}", said.stderr);
    assert!(!has_secret(&node));
    wait_until("the status is healthy", || !has_reason(&node, "clean_overdue"));
    sync(&node);
    assert_eq!(vault.restored("").done("get -c customers grace").trim(), "kept");
}

#[test]
#[ignore = "slow"]
fn interval_of_zero_disables_the_periodic_sweep() {
    let [never, often] = ["0", "2s"].map(|interval| {
        let node = Node::start();
        delete_customer(&node, "");
        Node::start_with(node.killed(), &["--clean-every", interval])
    });
    wait_until("the node that started later has erased the value", || !has_secret(&often));
    assert!(has_secret(&never) && !never.log().contains("a sweep has ended"));
}

#[test]
fn node_is_clean_if_only_a_collection_that_was_not_specified_keeps_values() {
    let node = Node::start();
    for line in ["collection create ledger", "put -c ledger a 1", "put -c ledger a 2"] {
        node.done(line);
    }
    let said = clean(&node, "--removable --columns state --no-headers", 0);
    assert_eq!(said.text(), "clean\n");
    assert!(said.stderr.contains("'ledger' has no compaction"), "{}", said.stderr);
}

#[test]
fn limit_is_ignored_with_a_warning() {
    let node = Node::start();
    let warns = |options| clean(&node, options, 0).stderr.contains("--limit has no effect");
    assert_eq!(["--removable --limit 1", "--removable"].map(warns), [true, false]);
}
