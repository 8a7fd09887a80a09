//! The limits of a node as an operator meets them, and what the node forgets.

use std::{fs, process::Stdio};

use prkdb_testkit::{Process, wait_until};

use crate::{
    serve::Node,
    support::{Home, lines},
};

fn must(node: &Node, line: &str) -> String {
    let said = node.run(line);
    assert_eq!(said.code, 0, "{line}: {}", said.stderr);
    said.text()
}

fn used(node: &Node, resource: &str) -> u64 {
    let series = format!("prkdb_budget_used{{resource=\"{resource}\"}} ");
    let page = must(node, "metrics -o prometheus");
    page.lines().find_map(|line| line.strip_prefix(&series)).unwrap().parse().unwrap()
}

#[test]
#[ignore = "slow"]
fn shards_share_the_memory_for_keys_and_status_warns_before_the_first_refusal() {
    const LIMIT: u64 = 1 << 20;
    let node = Node::start_with(Home::new(), &["--shards", "4", "--index-memory", "1MiB"]);
    let mut has_warned = false;
    let refused = (0..100).find_map(|round| {
        let keys = lines(1000, |number| format!("{number:020}-{round},v"));
        fs::write(node.home.dir.path().join("k.csv"), keys).unwrap();
        let said = node.run("batch-put k.csv --key-column 1 --value-column 2");
        if said.code != 0 {
            return Some(said);
        }
        has_warned = node.run("status -o json").text().contains("\"index_memory\"");
        assert_eq!(has_warned, used(&node, "index_memory") * 5 >= LIMIT * 4);
        None
    });
    let refused = refused.unwrap();
    assert!(has_warned && refused.stderr.contains("(index-memory)"), "{}", refused.stderr);
    assert!((LIMIT..LIMIT * 5 / 4).contains(&used(&node, "index_memory")));

    let keys = must(&node, "scan --count");
    let node = Node::start_with(node.killed(), &["--index-memory", "64KiB"]);
    assert_eq!(must(&node, "scan --count"), keys, "a directory above the budget opens whole");
    assert!(node.log().contains("of 65536 bytes of memory for keys"), "{}", node.log());
    assert_eq!(node.run("put new v").code, 1);
    must(&node, &format!("put {:020}-0 w", 1));
}

#[test]
#[ignore = "slow"]
fn a_dropped_collection_is_forgotten_and_its_numbers_are_not_used_again() {
    let node = Node::start_with(Home::new(), &["--shards", "2"]);
    must(&node, "put kept 1");
    for _ in 0..10 {
        must(&node, "collection create trial --no-index --partitions 1001");
        must(&node, "collection drop trial --confirm trial");
    }
    assert_eq!(used(&node, "partitions"), 3);
    // A new leader checks the catalogue at once.
    let mut node = node.restart("KILL", None);
    wait_until("the row is forgotten", || node.log().contains("forgot dropped collections"));
    // The first start reads the log, and the second a checkpoint.
    for round in 0..2 {
        node = node.restart("KILL", None);
        assert_eq!(used(&node, "partition_numbers"), 10_013);
        must(&node, &format!("put round {round}"));
        must(&node, "snapshot create");
    }
    must(&node, "collection create trial --partitions 2");
    must(&node, "put -c trial k v");
    assert_eq!(used(&node, "partition_numbers"), 10_015);
    assert_eq!(must(&node, "get kept").trim(), "1");
}

#[test]
fn an_idle_group_expires_only_if_the_operator_asks_for_it() {
    let has = |node: &Node, group: &str| must(node, "consumer list").contains(group);
    let node = Node::start();
    must(&node, "put k v");
    must(&node, "consume default --group group-old --commit-on-write --exit-at-end");
    let node = node.restart("KILL", None);
    assert!(has(&node, "group-old"));

    let node = Node::start_with(node.killed(), &["--group-expiry", "1s"]);
    let mut member = prkdb_testkit::command(env!("CARGO_BIN_EXE_prkdb"), node.home.dir.path());
    member.args([
        "-s",
        &node.address,
        "consume",
        "default",
        "--commit-on-write",
        "--group",
        "group-busy",
    ]);
    let mut member = Process::spawn(member.stdout(Stdio::piped()));
    member.read_line();
    must(&node, "consume default --group group-later --commit-on-write --exit-at-end");
    wait_until("idle groups expire", || !has(&node, "group-old") && !has(&node, "group-later"));
    assert!(has(&node, "group-busy"), "a group with a member has expired");
}
