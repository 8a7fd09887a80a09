//! Reading for a group from the command line: what is committed, and what comes again.

use std::io::{BufRead as _, BufReader, Read as _};

use prkdb_testkit::{Process, signal, wait_until};

use crate::{serve::Node, support::lines};

/// A node with 40 numbered records in the two partitions of `t`.
fn with_numbers() -> Node {
    let node = Node::start();
    let numbers =
        lines(40, |number| format!("{{\"partition\":{},\"value\":\"{number}\"}}", number % 2));
    node.write("numbers.jsonl", numbers);
    node.done("collection create t --partitions 2 --no-index");
    node.done("produce t numbers.jsonl");
    node
}

/// The values of records as numbers, in order.
fn sorted(text: &str) -> Vec<u32> {
    let mut numbers: Vec<u32> = text.lines().map(|line| line.parse().unwrap()).collect();
    numbers.sort_unstable();
    numbers
}

const READ: &str = "consume t --group g --commit-on-write --no-headers --columns value";

#[test]
fn the_next_reader_goes_on_with_the_next_record() {
    let node = with_numbers();
    let mut read = node.done(&format!("{READ} -n 7"));
    assert_eq!(read.lines().count(), 7);
    node.write(
        "more.jsonl",
        "{\"partition\":0,\"value\":\"40\"}\n{\"partition\":1,\"value\":\"41\"}\n",
    );
    for (stop, code, total) in [("-INT", 130, 40), ("-TERM", 143, 42)] {
        let mut child = node.follow(&READ.split(' ').collect::<Vec<_>>());
        let mut output = BufReader::new(child.stdout.take().unwrap());
        while sorted(&read).len() < total {
            assert!(output.read_line(&mut read).unwrap() > 0, "{read}");
        }
        signal(&child, stop);
        assert_eq!(crate::support::code_of(child.wait().unwrap()), Some(code));
        output.read_to_string(&mut read).unwrap();
        if total == 40 {
            node.done("produce t more.jsonl");
        }
    }
    assert_eq!(sorted(&read), (0..42).collect::<Vec<_>>(), "each once");
    assert_eq!(node.done(&format!("{READ} --exit-at-end")), "");
    assert_eq!(node.done("consumer lag g --no-headers --columns lag"), "0\n0\n");
}

#[test]
#[ignore = "slow"]
fn a_place_to_begin_counts_where_there_is_no_commit() {
    let node = with_numbers();
    assert_eq!(node.done(&format!("{READ} --from latest --exit-at-end")), "");
    node.write("more.jsonl", "{\"partition\":0,\"value\":\"40\"}\n");
    node.done("produce t more.jsonl");
    // What came between two runs is not left out, wherever the second one would begin.
    assert_eq!(node.done(&format!("{READ} --from latest --exit-at-end")), "40\n");
    // Looking changes nothing.
    node.done("reset-offset g --topic t --to-earliest");
    for _ in 0..2 {
        let looked =
            node.done(&format!("{READ} --exit-at-end").replace("--commit-on-write", "--no-commit"));
        assert_eq!(sorted(&looked).len(), 41);
    }
}

#[test]
#[ignore = "slow"]
fn a_commit_whose_records_are_gone_is_an_error_that_says_what_to_do() {
    let node = with_numbers();
    node.done(&format!("{READ} -n 2"));
    node.done("collection truncate t --before 10 --drop-unread --yes");
    let said = node.run(&format!("{READ} --exit-at-end"));
    assert_eq!(said.code, 1, "{}", said.stderr);
    assert!(said.stderr.contains("valid offsets are 10 to 20"), "{}", said.stderr);
    assert!(said.stderr.contains("prkdb reset-offset g --topic t:"), "{}", said.stderr);
    // It goes on by itself if it is told to, and says what it has missed.
    node.done("consumer delete g --yes");
    node.done("reset-offset g --topic t --to-earliest --allow-new");
    node.done("collection truncate t --before 12 --drop-unread --yes");
    let said = node.run(&format!("{READ} --exit-at-end --skip-trimmed"));
    assert_eq!((said.code, said.text().lines().count()), (0, 16), "{}", said.stderr);
    assert!(
        said.stderr.contains("up to 4 records were removed before they were read"),
        "{}",
        said.stderr
    );
    node.done("reset-offset g --topic t --to-earliest");
    assert_eq!(node.done(&format!("{READ} --exit-at-end")).lines().count(), 16);
}

#[test]
#[ignore = "slow"]
fn skipped_records_are_reported_without_a_later_record() {
    let node = with_numbers();
    let readers = [("a", "--commit-on-write"), ("b", "--exec true")];
    for (group, _) in readers {
        node.done(&format!("reset-offset {group} --topic t --to-earliest --allow-new"));
    }
    node.done("collection truncate t --before latest --drop-unread --yes");
    for (group, options) in readers {
        let (home, line) =
            (node.home.dir.path(), format!("consume t -g {group} --skip-trimmed {options}"));
        let log = home.join(group);
        let mut command = prkdb_testkit::command(env!("CARGO_BIN_EXE_prkdb"), home);
        command.env("PRKDB_SERVER", &node.address).args(line.split_whitespace());
        let _reader = Process::spawn(command.stderr(std::fs::File::create(&log).unwrap()));
        wait_until("the warning", || {
            std::fs::read_to_string(&log).unwrap().contains("were removed")
        });
    }
}

#[test]
#[ignore = "slow"]
fn a_collection_that_is_made_anew_is_read_anew() {
    let node = with_numbers();
    node.done(&format!("{READ} --exit-at-end"));
    node.done("collection drop t --confirm t");
    node.done("collection create t --partitions 2 --no-index");
    node.done("produce t numbers.jsonl");
    assert_eq!(node.done("consumer list --no-headers --columns lag"), "-\n");
    assert_eq!(node.done(&format!("{READ} --exit-at-end")).lines().count(), 40);
}

#[test]
#[ignore = "slow"]
fn a_group_with_members_is_left_alone_unless_they_are_put_out() {
    let node = with_numbers();
    let words: Vec<&str> = READ.split(' ').collect();
    let mut child = node.follow(&words);
    let mut output = BufReader::new(child.stdout.take().unwrap());
    let mut line = String::new();
    for _ in 0..40 {
        output.read_line(&mut line).unwrap();
    }
    for refused in [
        "reset-offset g --topic t --to-earliest",
        "consumer delete g --yes",
        "consumer delete-offsets g --topic t --yes",
    ] {
        let said = node.run(refused);
        assert_eq!(said.code, 7, "{refused}: {}", said.stderr);
        assert!(said.stderr.contains("consumer wait g --state empty"), "{}", said.stderr);
    }
    node.done("consumer wait g --state stable");
    let members = node.done("consumer members g --no-headers --columns partitions");
    assert_eq!(members, "t/0,t/1\n");
    let dry_run = node.run("reset-offset g --topic t --to-earliest --dry-run");
    assert!(
        dry_run.code == 0 && dry_run.stderr.contains("has active members"),
        "{}",
        dry_run.stderr
    );
    let id = node.done("consumer members g --no-headers --columns member");
    wait_until("a wait that times out lists the member", || {
        let said = node.run("consumer wait g --state empty --timeout 1s");
        said.code == 5 && said.stderr.contains(id.trim())
    });
    // The member goes on at the new place by itself.
    node.done("reset-offset g --topic t --to-earliest --force-active --confirm g");
    for _ in 0..40 {
        assert!(output.read_line(&mut line).unwrap() > 0);
    }
    signal(&child, "-INT");
    assert_eq!(crate::support::code_of(child.wait().unwrap()), Some(130));
    let mut rest = String::new();
    output.read_to_string(&mut rest).unwrap();
    assert_eq!(sorted(&line).len() + sorted(&rest).len(), 80);
    node.done("consumer wait g --state empty");
    for (filter, found) in
        [("--state empty,stable --topic T", "g\n"), ("--state stable", ""), ("--topic default", "")]
    {
        let listed = node.done(&format!("consumer list --columns group {filter}"));
        assert_eq!(listed, found, "{filter}");
    }
    // Under its other name.
    node.done("reset-offset g --topic t --to-latest");
    assert_eq!(node.done("consumer lag g --no-headers --columns lag"), "0\n0\n");
    assert_eq!(node.done("consumer delete-offsets g --topic t:1 --yes"), "deleted 1\n");
    node.done("consumer delete g --yes");
    assert_eq!(node.run("consumer describe g").code, 3);
    node.done("consumer delete g --yes --if-exists");
}

#[test]
fn of_two_members_with_one_instance_id_the_first_ends_and_says_why() {
    let node = with_numbers();
    let flags = ["consume", "t", "--commit-on-write", "--group", "g", "--instance-id", "pod-0"];
    let mut first = node.follow(&flags);
    let mut output = BufReader::new(first.stdout.take().unwrap());
    output.read_line(&mut String::new()).unwrap();
    let second = node.follow(&flags);
    assert_eq!(first.wait().unwrap().code(), Some(7));
    let mut said = String::new();
    first.stderr.take().unwrap().read_to_string(&mut said).unwrap();
    assert!(said.contains("instance id") && !said.contains("defect"), "{said}");
    signal(&second, "-INT");
    assert_eq!(crate::support::code_of(second.wait_with_output().unwrap().status), Some(130));
}

#[test]
#[ignore = "slow"]
fn a_member_is_put_out_by_its_name_and_a_group_is_waited_for_before_it_exists() {
    let node = with_numbers();
    assert_eq!(node.run("consumer wait late --state empty").code, 3);
    let mut waiting =
        node.follow(&["consumer", "wait", "late", "--state", "stable", "--allow-new"]);
    let member = [
        "consume",
        "t",
        "--commit-on-write",
        "--group",
        "late",
        "--instance-id",
        "pod-0",
        "--session-timeout",
        "30m",
    ];
    let mut gone = node.follow(&member);
    assert_eq!(waiting.wait().unwrap().code(), Some(0));
    gone.kill().unwrap();
    gone.wait().unwrap();
    // It would be waited for half an hour.
    assert_eq!(node.run("consumer delete late --yes").code, 7);
    assert_eq!(node.run("consumer remove-member late pod-1").code, 3);
    node.done("consumer remove-member late pod-0");
    node.done("consumer delete late --yes");
}

#[test]
#[ignore = "slow"]
fn no_commit_reports_removed_records_of_an_added_partition() {
    let node = with_numbers();
    node.done(&format!("{READ} --exit-at-end"));
    node.done("collection alter t --partitions 3 --yes");
    node.done("produce t numbers.jsonl --partition 2");
    let line = format!("{READ} --exit-at-end").replace("--commit-on-write", "--no-commit");
    assert_eq!(node.done(&line).lines().count(), 40);
    node.done("collection truncate t --partition 2 --before 5 --drop-unread --yes");
    assert_eq!(node.run(&line).code, 1);
}

/// The exit code of the signal hid the error of the last commit.
#[test]
fn lost_commit_is_reported_after_a_signal() {
    let node = with_numbers();
    let handler = "echo started; while [ ! -e released ]; do sleep 0.05; done";
    let mut child = node.follow(&["consume", "t", "--group", "g", "--exec", handler]);
    let mut output = BufReader::new(child.stdout.take().unwrap());
    output.read_line(&mut String::new()).unwrap();
    node.done("reset-offset g --topic t --to-earliest --force-active --confirm g");
    signal(&child, "-TERM");
    let mut errors = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(errors.any(|line| line.contains("waiting for the running command")));
    node.write("released", "");
    assert_eq!(errors.filter(|line| line.contains("were not committed")).count(), 1);
    assert_eq!(child.wait().unwrap().code(), Some(143));
}
