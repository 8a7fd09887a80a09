//! What commands and metrics report about a group that may skip records.

use prkdb_testkit::wait_until;

use crate::{serve::Node, support::lines};

fn metric(node: &Node, name: &str) -> f64 {
    let value = node.done(&format!("metrics --match {name}$ --no-headers --columns value"));
    value.trim().parse().unwrap()
}

fn log_start(node: &Node) -> u64 {
    let line = "reset-offset g --topic t --to-earliest --allow-new --dry-run --no-headers";
    node.done(&format!("{line} --columns log-start")).trim().parse().unwrap()
}

#[test]
#[ignore = "slow"]
fn reset_to_the_oldest_record_warns_only_while_a_retention_removes_records() {
    let node = Node::start();
    node.done("collection create t --partitions 1 --no-index --retention 1MiB");
    node.write("large", lines(1, |_| "x".repeat(400_000)));
    node.done("produce t large");
    let reset =
        |to: &str| node.run(&format!("reset-offset g --topic t {to} --allow-new --dry-run"));
    for to in ["--to-earliest", "--by-duration 7d"] {
        assert!(!reset(to).stderr.contains("warning") && !reset(to).text().contains("removed"));
    }
    (0..4).for_each(|_| drop(node.done("produce t large")));
    wait_until("the retention removes records", || log_start(&node) > 0);
    for to in ["--to-earliest", "--to-offset 0", "--by-duration 7d"] {
        assert!(reset(to).stderr.contains("auto.offset.reset=earliest"), "{to}");
    }
    assert!(reset("--by-duration 7d").text().contains("older records were removed"));
    assert!(!reset("--to-latest").stderr.contains("warning"));
    node.done("collection alter t --retention 1GiB --retention 30d --yes");
    assert!(!reset("--to-earliest").stderr.contains("warning"), "the hint was followed");
}

#[test]
#[ignore = "slow"]
fn partition_with_new_records_and_without_an_offset_is_reported() {
    let node = Node::start();
    node.done("collection create t --partitions 2 --no-index");
    node.write("old.jsonl", r#"{"value":"x","timestamp":"2013-06-01T00:00:00Z"}"#);
    node.done("produce t old.jsonl --partition 1");
    node.done("reset-offset g --topic t:0 --to-latest --allow-new");
    let warnings = || {
        let commands =
            ["list", "describe g", "lag g"].map(|it| node.run(&format!("consumer {it}")));
        commands.iter().filter(|said| said.stderr.contains("has no offset in")).count()
    };
    assert_eq!((warnings(), metric(&node, "prkdb_group_missing_offsets") > 0.0), (0, false));
    node.done("produce t old.jsonl --partition 1");
    assert_eq!((warnings(), metric(&node, "prkdb_group_missing_offsets") > 0.0), (3, true));
    let hint = node.run("consumer describe g").stderr;
    node.done(hint.rsplit_once(" prkdb ").unwrap().1.trim());
    assert_eq!((warnings(), metric(&node, "prkdb_group_missing_offsets") > 0.0), (0, false));

    // The records are years old by their timestamps, but have only just been appended.
    assert!(metric(&node, "prkdb_group_lag_seconds") > 1e8);
    wait_until("the wait grows", || metric(&node, "prkdb_group_wait_seconds") > 0.0);
    assert!(metric(&node, "prkdb_group_wait_seconds") < 1e6);
}

#[test]
#[ignore = "slow"]
fn from_warns_if_committed_offsets_override_it() {
    let node = Node::start();
    node.write("n", lines(3, |number| number.to_string()));
    node.done("produce t n --create=1");
    let warns = |from| {
        let said =
            node.run(&format!("consume t --group g --commit-on-write --exit-at-end --from {from}"));
        said.stderr.contains("continues at its committed offsets")
    };
    assert_eq!(
        ["@2020-01-01", "@2020-01-01", "0", "earliest"].map(warns),
        [false, true, true, false]
    );
}

#[test]
#[ignore = "slow"]
fn new_group_starts_where_a_consumer_without_a_group_does() {
    let node = Node::start();
    let record = |day| format!(r#"{{"value":"{day}","timestamp":"2020-01-1{day}T00:00:00Z"}}"#);
    node.write("days.jsonl", lines(4, record));
    node.done("produce t days.jsonl --create=1");
    node.done("collection truncate t --before 1 --drop-unread --yes");
    let cases = [
        ("earliest", "123"),
        ("@2020-01-01", "123"),
        ("@2020-01-12T00:00:00Z", "23"),
        ("@2020-02-01", ""),
        ("3", "3"),
        ("latest", ""),
    ];
    for (number, (from, values)) in cases.into_iter().enumerate() {
        let joined = format!("--group g{number} --commit-on-write");
        for group in ["", "--group other --no-commit", &joined] {
            let line = format!("consume t --exit-at-end -f %v --from {from} {group}");
            assert_eq!(node.done(&line), values, "{line}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn delete_offsets_is_refused_only_for_a_collection_in_use_and_then_deletes_nothing() {
    let node = Node::start();
    node.write("n", lines(3, |number| number.to_string()));
    for name in ["old", "used"] {
        node.done(&format!("produce {name} n --create=1"));
        node.done(&format!("consume {name} --group g --commit-on-write --exit-at-end"));
    }
    let mut member = node.follow(&["consume", "used", "--commit-on-write", "--group", "g"]);
    node.done("consumer wait g --state stable");
    let delete = |topics: &str| {
        let line = format!("consumer delete-offsets g --yes --topic old {topics}");
        (
            node.run(line.trim()).code,
            node.done("consumer describe g --no-headers --columns collection"),
        )
    };
    let both = "old\nused\n".to_owned();
    assert_eq!(delete("--topic misspelt"), (3, both.clone()));
    assert_eq!(delete("--topic used:7"), (3, both.clone()));
    assert_eq!(delete("--topic used"), (7, both));
    assert_eq!(delete(""), (0, "used\n".to_owned()));
    member.kill().unwrap();
    member.wait().unwrap();
}

#[test]
#[ignore = "slow"]
fn json_plan_is_refused_for_another_group() {
    let node = Node::start();
    for format in ["json", "ndjson"] {
        let line = "reset-offset g --topic default --to-earliest --allow-new --dry-run";
        node.write("plan", node.done(&format!("{line} -o {format}")));
        let code = |group| {
            node.run(&format!("reset-offset {group} --from-file plan --allow-new --dry-run")).code
        };
        assert_eq!(["g", "h"].map(code), [0, 2], "{format}");
    }
}
