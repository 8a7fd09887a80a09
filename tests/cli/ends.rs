//! `consume` and resets end where they say.

#[path = "../cluster/transactions/client.rs"]
#[expect(dead_code, reason = "the tests of clusters use the rest")]
mod kafka;

use std::{
    io::Read as _,
    time::{Duration, Instant},
};

use prkdb_testkit::{free_addresses, signal, wait_until};

use crate::{
    serve::Node,
    support::{Home, lines},
};

#[test]
#[ignore = "slow"]
fn a_signal_behind_a_backlog_ends_after_a_whole_record_and_commits_it() {
    let node = Node::start();
    let jobs = lines(50_000, |n| format!("{n:098}"));
    node.write("jobs", jobs.clone());
    node.done("produce jobs jobs --create=1");
    let mut child =
        node.follow(&["consume", "jobs", "--commit-on-write", "--group", "g", "-f", "%v\\n"]);
    let (mut stdout, mut first) = (child.stdout.take().unwrap(), Vec::new());
    wait_until("the pipe is full", || rustix::io::ioctl_fionread(&stdout).unwrap() >= 60_000);
    assert_eq!(rustix::io::ioctl_fionread(&stdout).unwrap() % 99, 0, "only whole records");
    signal(&child, "-TERM");
    wait_until("a slow reader has all", || {
        (&mut stdout).take(4096).read_to_end(&mut first).unwrap() == 0
    });
    assert_eq!(child.wait().unwrap().code(), Some(143));
    let second = node.done("consume jobs --group g --commit-on-write --exit-at-end -f %v\\n");
    assert!(!second.is_empty() && [first, second.into_bytes()].concat() == jobs.as_bytes());
}

#[test]
fn a_slow_reader_gets_commits_in_the_middle_of_a_batch() {
    let node = Node::start();
    node.write("jobs", lines(1000, |n| n.to_string()));
    node.done("produce jobs jobs --create=1");
    // Each record fills a page of the pipe.
    let format = format!("%v{}", "x".repeat(4000));
    let mut child =
        node.follow(&["consume", "jobs", "--commit-on-write", "--group", "g", "-f", &format]);
    let mut stdout = child.stdout.take().unwrap();
    let (mut pages, mut last_read) = (0, Instant::now());
    wait_until("an offset is committed", || {
        if last_read.elapsed() >= Duration::from_millis(250) {
            stdout.read_exact(&mut [0; 4096]).unwrap();
            (pages, last_read) = (pages + 1, Instant::now());
        }
        pages > 0 && node.done("consumer lag g --columns lag") != "1000\n"
    });
    assert!(pages < 900, "the batch has ended");
    drop(stdout);
    assert_eq!(child.wait().unwrap().code(), Some(0));
}

#[test]
fn a_member_that_keeps_records_from_an_export_is_named() {
    let node = Node::start();
    node.done("collection create jobs --partitions 1");
    node.done("put -c jobs a 1");
    // A member with an instance id keeps its partitions after its end.
    let first = node.run(
        "consume jobs -g g --commit-on-write --instance-id one --session-timeout 5m --exit-at-end",
    );
    assert_eq!((first.code, first.stderr.as_str()), (0, ""));
    node.done("put -c jobs b 2");
    let member = node.done("consumer members g --columns member");
    let second = node.run("consume jobs -g g --commit-on-write --exit-at-end -f %v");
    assert_eq!((second.code, second.text().as_str()), (0, ""));
    let warning =
        format!("records of jobs:0 are unread: they are assigned to member {}", member.trim());
    assert!(second.stderr.contains(&warning), "{}", second.stderr);
}

#[test]
#[ignore = "slow"]
fn lag_and_last_count_the_records_that_compaction_has_left() {
    let node =
        Node::start_with(Home::new(), &["--segment-bytes", "16MiB", "--checkpoint-bytes", "1MiB"]);
    node.done("collection create state --partitions 1 --cleanup compact --tombstone-retention 1s");
    node.done("collection create other --partitions 1 --cleanup compact");
    node.write("few", "a,1\nhot,0\nb,2\nhot,0\nc,3\n");
    node.done("batch-put -c state few");
    node.done("consume state --group all --commit-on-write --exit-at-end");
    node.done("consume state --group one --commit-on-write -n 1");
    node.write("hot", lines(100, |_| format!("hot,{}", "x".repeat(100_000))));
    node.done("batch-put -c state hot");
    node.done("delete -c state hot");
    wait_until("the key is compacted away", || {
        node.done("batch-put -c other hot");
        node.done("consume state --exit-at-end -f %k") == "abc"
    });
    assert_eq!(node.done("consumer lag all one --columns lag"), "0\n2\n");
    assert!(node.done("metrics -o prometheus").contains("prkdb_group_lag{group=\"one\"} 2\n"));
    for (count, values) in [(1, "3"), (2, "23"), (3, "123"), (4, "123"), (999, "123")] {
        assert_eq!(node.done(&format!("consume state --last {count} --exit-at-end -f %v")), values);
    }
}

#[test]
#[ignore = "slow"]
fn a_reset_knows_that_a_group_reads_the_child_of_a_split_from_its_start() {
    let node = Node::start();
    let read = |group: &str| {
        node.done(&format!("consume users -g {group} --commit-on-write --exit-at-end -f %v"))
    };
    node.done("collection create users --partitioner range");
    node.done("put -c users anna first");
    assert_eq!([read("app"), read("idle")], ["first"; 2]);
    node.done("reset-offset app --topic users --to-current --dry-run --export saved.csv");
    node.done("partition split users:0 --at m --wait --yes");
    node.done("put -c users zoe second");
    assert_eq!(read("app"), "second");

    let from_file = node.run("reset-offset app --from-file saved.csv --yes");
    assert!(from_file.stderr.contains("the file does not include users:1"), "{}", from_file.stderr);
    node.done("reset-offset app --topic users --to-group idle --yes");
    assert_eq!(read("app"), "second");
    node.done("reset-offset idle --topic users --shift-by -1 --dry-run");
    node.done("reset-offset idle --topic users --to-current --yes");
    assert_eq!(read("idle"), "second");
}

#[test]
fn member_stops_before_an_open_transaction_with_a_warning() {
    let listeners = free_addresses(1);
    let node = Node::start_with(Home::new(), &["--kafka", &listeners[0].to_string()]);
    node.done("collection create t --partitions 3 --no-index");
    node.write("line", "before\n");
    node.done("produce t line --partition 0");
    let mut producer = kafka::Producer::start(&listeners, "billing", 600_000);
    producer.begin();
    producer.write(0, None, "inside").unwrap();
    let consume = "consume t -g g --commit-on-write --exit-at-end -f %v,";
    let first = node.run(consume);
    assert_eq!((first.code, first.text().as_str()), (0, "before,"), "{}", first.stderr);
    let warning = "t/0 stops at offset 1: later records wait for the open transaction 'billing'";
    assert_eq!(first.stderr.matches(warning).count(), 1, "{}", first.stderr);

    producer.end(true).unwrap();
    wait_until("the transaction is complete", || producer.is_all_stable());
    let second = node.run(consume);
    assert_eq!((second.code, second.text().as_str(), second.stderr.as_str()), (0, "inside,", ""));
}
