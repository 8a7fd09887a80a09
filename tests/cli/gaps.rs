//! Commands on partitions that have a gap in their offsets.

use std::fs;

use prkdb_client::{
    Client, ClientOptions,
    wire::{
        self,
        plan_offset_reset_request::{Destination, Scope},
    },
};
use prkdb_testkit::{Process, free_addresses};

use crate::{
    serve::Node,
    support::{Home, lines},
};

/// Partition 0 of `t` has 100 records, a gap and 5 records. Partition 1 has only the gap. Returns a watch token from before it.
pub(crate) fn with_gap() -> (Node, String) {
    let node = Node::start();
    node.done("collection create t --partitions 2 --no-index");
    node.write("old", lines(100, |number| format!("old-{number}")));
    node.done("produce t old --partition 0");
    let token = node.done("watch --events progress -n 1 --no-headers --columns token");
    node.done("backup create b.prkdb");
    let home = node.killed();
    fs::remove_dir_all(home.dir.path().join("d")).unwrap();
    assert_eq!(home.run("backup restore b.prkdb --data-dir d").code, 0);
    let node = Node::start_in(home);
    node.write("new", lines(5, |number| format!("new-{number}")));
    node.done("produce t new --partition 0");
    (node, token.trim().to_owned())
}

/// A gap moved the end beyond every Unix time, so a time without `@` deleted all records before the gap.
#[test]
#[ignore = "slow"]
fn unix_time_is_not_taken_for_an_offset_in_a_gap() {
    let (node, token) = with_gap();
    node.done("consume t --group g --commit-on-write --exit-at-end");
    for time in ["1767225600", "1767225600000"] {
        for scope in ["", "--partition 0", "--partition 1"] {
            let said = node.run(&format!("collection truncate t --before {time} {scope} --yes"));
            assert_eq!(said.code, 2, "{}", said.stderr);
            assert!(said.stderr.contains(&format!("--before @{time}")), "{}", said.stderr);
        }
        for line in [
            format!("consume t --from {time} --exit-at-end"),
            format!("consume t --until {time}"),
            format!("reset-offset g --topic t --to-offset {time} --dry-run"),
        ] {
            let said = node.run(&line);
            assert!(said.code == 2 && said.stderr.contains(&format!("@{time}")), "{}", said.stderr);
        }
    }
    assert_eq!(node.done("consume t --exit-at-end --no-headers").lines().count(), 105);
    // Readers hold other offsets in the gap.
    let resumed = node.run("consume t --from 5000000 --exit-at-end --no-headers");
    assert_eq!((resumed.text().lines().count(), resumed.stderr.as_str()), (5, ""));
    let refused = node.run(&format!("watch --from {token}"));
    assert!(refused.stderr.contains("from before a recovery"), "{}", refused.stderr);
}

/// Kills the node after a checkpoint, and damages the first batch after the gap.
pub(crate) fn damaged_after_gap(node: Node) -> Home {
    node.done("snapshot create");
    let home = node.killed();
    for path in crate::directory::segments(&home) {
        let mut bytes = fs::read(&path).unwrap();
        if let Some(at) = bytes.windows(5).position(|it| it == b"new-0") {
            bytes[at] ^= 1;
            fs::write(path, bytes).unwrap();
        }
    }
    home
}

/// The error had the offset before the gap, where no record is damaged.
#[test]
fn damage_after_a_gap_is_reported_at_its_own_offset() {
    let (node, _) = with_gap();
    let first = node.done("consume t --partition 0 --from 100 -n 1 -f %o");
    // A node does not start if its last entry is damaged.
    node.done("put later v");
    let said = Node::start_in(damaged_after_gap(node)).run("consume t --partition 0 --exit-at-end");
    let expected = format!("damaged at offset {first}:");
    assert!(said.code == 12 && said.stderr.contains(&expected), "{first}: {}", said.stderr);
}

/// After a change of its address, the node took its earlier address for another node, and replaced the damaged shard with an
/// empty one. With `--peers`, it began a repair from a node that was not a member.
#[test]
#[ignore = "slow"]
fn restored_single_node_exits_and_keeps_a_log_that_does_not_open() {
    let home = damaged_after_gap(with_gap().0);
    let segments = crate::directory::segments(&home);
    let addresses = free_addresses(2);
    let (own, peers) = (addresses[0].to_string(), format!("2={}", addresses[1]));
    for options in [&[][..], &["--peers", &peers]] {
        let mut process = Process::spawn(&mut Node::command_at(home.dir.path(), &own, options));
        assert_eq!(process.wait(), Some(12), "{options:?}");
        assert_eq!(crate::directory::segments(&home), segments);
    }
}

#[test]
#[ignore = "slow"]
fn plan_of_a_reset_counts_records_and_not_the_gap() {
    let (node, _) = with_gap();
    node.done("reset-offset g --topic t:0 --to-latest --allow-new");
    let check = node.run("consumer lag g --fail-above 10");
    assert_eq!((check.code, check.stderr.as_str()), (0, ""), "partition 1 has never had a record");
    let lags = "--topic t:0 --no-headers --columns lag-before,lag-after";
    assert_eq!(node.done(&format!("reset-offset g {lags} --shift-by -50")), "0\t5\n");
    let said = node.run(&format!("reset-offset g {lags} --to-earliest"));
    assert_eq!(said.text(), "5\t105\n");
    assert!(said.stderr.contains("(lag 5 -> 105)"), "{}", said.stderr);
}

#[tokio::test]
#[ignore = "slow"]
async fn forced_reset_counts_the_gap_again_if_the_group_has_passed_it_since_the_plan() {
    let (node, _) = with_gap();
    node.done("reset-offset g --topic t:0 --to-earliest --allow-new");
    let client = Client::connect(ClientOptions::at(&node.address).unwrap()).await.unwrap();
    let plan = wire::PlanOffsetResetRequest {
        group: "g".to_owned(),
        scopes: vec![Scope { collection: "t".to_owned(), partitions: vec![0] }],
        destination: Some(Destination::Earliest(true)),
        ..Default::default()
    };
    let offsets = client.plan_offset_reset(plan).await.unwrap().offsets;
    let gap = offsets[0].vacant_before;
    assert!(gap > 0, "{offsets:?}");
    node.done("reset-offset g --topic t:0 --to-latest");
    let group = "g".to_owned();
    let reset =
        wire::ResetConsumerOffsetRequest { group, offsets, force: true, ..Default::default() };
    let applied = client.reset_consumer_offset(reset).await.unwrap().offsets;
    assert_eq!((applied[0].vacant_before, applied[0].vacant_after), (0, gap));
}
