//! Partitions that are added while somebody reads: each record comes, and waits until it is read.

use std::{
    io::{BufRead as _, BufReader},
    process::{Child, ChildStdout},
};

use crate::{serve::Node, support::lines};

/// The lag of the only group, as the node measures it.
const METRIC: &str = "metrics --match prkdb_group_lag$ --no-headers --columns value";

/// A reader that follows, and the values that it printed.
struct Following {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Following {
    fn start(node: &Node, flags: &str) -> Self {
        let line = format!("consume t --no-headers --columns value {flags}");
        let mut child = node.follow(&line.split_whitespace().collect::<Vec<_>>());
        let output = BufReader::new(child.stdout.take().unwrap());
        Self { child, output }
    }

    /// Waits for so many records; returns their values in order.
    fn take(&mut self, count: usize) -> Vec<u32> {
        let mut numbers = Vec::new();
        while numbers.len() < count {
            let mut line = String::new();
            assert!(self.output.read_line(&mut line).unwrap() > 0, "it ended after {numbers:?}");
            numbers.push(line.trim_end().parse().unwrap());
        }
        numbers.sort_unstable();
        numbers
    }

    fn stop(mut self) {
        prkdb_testkit::signal(&self.child, "-INT");
        assert_eq!(crate::support::code_of(self.child.wait().unwrap()), Some(130));
    }
}

/// Produces the numbers `from..from + 30`, ten to each of the partitions `first..first + 3`.
fn produce(node: &Node, from: u32, first: u32) {
    let record = |n| {
        let (partition, value) = (first + n % 3, from + n);
        format!("{{\"partition\":{partition},\"value\":\"{value}\"}}")
    };
    node.write("numbers.jsonl", lines(30, record));
    node.done("produce t numbers.jsonl");
}

#[test]
fn whoever_reads_all_partitions_reads_those_that_are_added() {
    let node = Node::start();
    node.done("collection create t --partitions 3 --no-index");
    produce(&node, 0, 0);
    let mut readers =
        ["", "--last 1", "--group g --commit-on-write"].map(|flags| Following::start(&node, flags));
    let [all, last, group] = &mut readers;
    assert_eq!(all.take(30), (0..30).collect::<Vec<_>>());
    assert_eq!(last.take(3), [27, 28, 29]);
    assert_eq!(group.take(30).len(), 30);
    for (partitions, from) in [(6, 100), (9, 200)] {
        node.done(&format!("collection alter t --partitions {partitions}"));
        produce(&node, from, partitions - 3);
        let expected: Vec<u32> = (from..from + 30).collect();
        assert_eq!(all.take(30), expected);
        assert_eq!(last.take(30), expected);
        assert_eq!(group.take(30), expected);
    }
    // Those that are named are all that is read.
    let named = node.done("consume t --partition 0,1,2 --exit-at-end --no-headers");
    assert_eq!(named.lines().count(), 30);
    for reader in readers {
        reader.stop();
    }
}

#[test]
#[ignore = "slow"]
fn the_end_is_where_a_group_began_and_not_where_it_meets_a_new_partition() {
    let node = Node::start();
    node.done("collection create t --partitions 3 --no-index");
    produce(&node, 0, 0);
    let read = "consume t --group g --commit-on-write --from latest --exit-at-end --no-headers --columns value";
    assert_eq!(node.done(read), "");
    // Nobody reads while they are added.
    node.done("collection alter t --partitions 6");
    produce(&node, 100, 3);
    let lag = "consumer lag g --no-headers --columns current,lag";
    assert_eq!(node.done(lag), "10\t0\n10\t0\n10\t0\n-\t10\n-\t10\n-\t10\n");
    assert_eq!(node.done(METRIC), "30\n");
    assert_eq!(node.done(read).lines().count(), 30);
    assert_eq!(node.done("consumer lag g --no-headers --columns lag"), "0\n".repeat(6));
    // A group that forgets the collection begins anew.
    node.done("consumer delete-offsets g --topic t --yes");
    assert_eq!(node.done(read), "");
}

#[test]
#[ignore = "slow"]
fn removed_records_are_reported_and_are_not_part_of_the_lag() {
    let node = Node::start();
    node.write("n.log", lines(20, |n| n.to_string()));
    node.done("produce t n.log --create=1");
    node.done("consume t --group g --commit-on-write -n 10");
    node.done("collection truncate t --before 15 --drop-unread --yes");
    for command in ["lag g", "describe g", "list"] {
        let said = node.run(&format!("consumer {command} --no-headers --columns lag"));
        assert_eq!((said.code, said.text().as_str()), (0, "5\n"));
        assert!(said.stderr.contains("warning: group 'g' is out of range"), "{}", said.stderr);
    }
    assert_eq!(node.done(METRIC), "5\n");
    let out_of_range = METRIC.replace("lag", "out_of_range");
    assert_eq!(node.done(&out_of_range), "1\n");
    // Each failure suggests a reset, after which the group can continue.
    for group in ["g --no-commit", "new --commit-on-write --from 99"] {
        let read = format!("consume t --exit-at-end --no-headers --group {group}");
        let said = node.run(&read);
        assert_eq!(said.code, 1, "{}", said.stderr);
        if group.starts_with("new") {
            assert_eq!(node.done("consumer list --no-headers --columns lag"), "5\n-\n");
        }
        node.done(said.stderr.rsplit_once(" prkdb ").unwrap().1.trim());
        // An offset beyond the end must not repeat all records.
        let (is_removed, read) = (group.starts_with('g'), read.replace(" --from 99", ""));
        assert_eq!(said.stderr.contains("--skip-trimmed"), is_removed, "{}", said.stderr);
        assert_eq!(node.done(&read).lines().count(), if is_removed { 5 } else { 0 });
    }
    assert_eq!(node.done(&out_of_range), "0\n0\n");
}
