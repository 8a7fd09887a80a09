//! `revert` and `get --history` on a real node. The model in `src/commands/revert` covers the decisions and the races.

use prkdb_testkit::{Rng, wait_until};
use serde_json::{Value, json};

use crate::{
    archive::json,
    fake::Fake,
    serve::Node,
    support::{Home, lines},
    terminal::{end, start_with},
};

/// Loads lines into the collection `c`, and returns the writer.
fn load(node: &Node, text: &str, options: &str) -> String {
    node.write("pairs", text);
    writer_of(node, &format!("batch-put -c c pairs {options}"))
}

fn writer_of(node: &Node, line: &str) -> String {
    json(node, line)["writer"].as_str().unwrap().to_owned()
}

fn keys(node: &Node) -> String {
    node.done("scan -c c --no-headers --columns key,value").replace('\t', "=").replace('\n', " ")
}

fn with_collection(options: &str) -> Node {
    let node = Node::start();
    node.done(&format!("collection create c {options}"));
    node
}

/// Expects an exit code and a message, and that nothing is written.
fn refuses(node: &Node, arguments: &str, code: i32, message: &str) {
    let log = || node.done("consume c --exit-at-end -f x");
    let before = log();
    let run = node.run(&format!("revert -c c {arguments}"));
    assert!(
        run.code == code && run.stderr.contains(message),
        "{arguments}: {}: {}",
        run.code,
        run.stderr
    );
    assert_eq!(log(), before, "{arguments}");
}

#[test]
fn wrong_load_is_reverted_and_the_revert_can_be_undone() {
    let node = with_collection("--partitions 1");
    let old = load(&node, "a,1\nb,1\nc,1\n", "");
    let wrong = load(&node, "a,1\nb,2\nc,2\nd,2\n", "");
    node.done("put -c c c 3");
    assert_eq!(
        node.done("revert -c c --list --columns writer,puts --no-headers"),
        format!("{wrong}\t4\n{old}\t3\n")
    );
    let plan = node
        .done(&format!("revert -c c {wrong} --dry-run --no-headers --columns key,action,value"));
    assert_eq!(plan, "b\trestore\t1\na\tunchanged\t1\nd\tdelete\t-\nc\tkept\t3\n");
    refuses(&node, &wrong, 9, &format!("source: 1 value of writer {old}"));
    let run = node.run(&format!("revert -c c {wrong} --yes"));
    assert_eq!(run.text(), "1 restored, 1 deleted, 1 unchanged, 1 kept\n", "{}", run.stderr);
    assert!(
        run.stderr.contains("kept for 1 key: c (writer") && !run.stderr.contains("altered"),
        "{}",
        run.stderr
    );
    assert_eq!(keys(&node), "a=1 b=1 c=3 ");
    refuses(&node, "--between -1h -0s --yes", 7, "selects the records of the revert");
    refuses(&node, &wrong, 0, "kept");

    let undo = run.stderr.lines().find(|line| line.starts_with("undo: ")).unwrap();
    let own = undo.rsplit(' ').next().unwrap();
    let history = node.done("get -c c b --history --no-headers --columns writer,value");
    assert_eq!(history, format!("{old}\t1\n{wrong}\t2\n{own}\t1\n"));
    node.done(&format!("revert -c c {own} --yes"));
    assert_eq!(keys(&node), "a=1 b=2 c=3 d=2 ");
}

#[test]
#[ignore = "slow"]
fn list_describes_each_writer_of_several_records_with_the_newest_writer_first() {
    let node = with_collection("--partitions 1");
    let mut rng = Rng::from_env();
    let mut items = Vec::new();
    for (puts, deletes) in [(2, 0), (1, 0), (0, 2), (1, 1), (0, 1), (4, 3)] {
        let mut values = [vec![Some("v"); puts], vec![None; deletes]].concat();
        values.rotate_left(rng.below(puts + deletes));
        let keys: Vec<_> = values.iter().map(|_| format!("k{}", rng.below(3))).collect();
        let millis: Vec<_> = values.iter().map(|_| 101 + 2 * rng.below(400)).collect();
        let record = |at: usize| {
            let timestamp = 1_700_000_000_000 + millis[at] as u64;
            json!({"key": keys[at], "value": values[at], "timestamp": timestamp}).to_string()
        };
        node.write("load.jsonl", (0..values.len()).map(record).collect::<Vec<_>>().join("\n"));
        let writer = writer_of(&node, "produce c load.jsonl --batch-size 3");
        let [first, last] = [millis.iter().min(), millis.iter().max()]
            .map(|millis| format!("2023-11-14T22:13:20.{}Z", millis.unwrap()));
        if let Some(key) = keys.get(1) {
            let item = json!({
                "writer": writer, "first": first, "last": last,
                "puts": puts, "deletes": deletes, "key": key,
            });
            items.insert(0, item);
        }
    }
    for (options, items) in [("", &items[..]), ("--limit 2", &items[..2])] {
        let listed = node.run(&format!("revert -c c --list -o json {options}"));
        assert_eq!((listed.code, listed.stderr.as_str()), (0, ""));
        let document: Value = serde_json::from_slice(&listed.stdout).unwrap();
        assert_eq!(document, json!({"schema": "prkdb.revert-list/1", "items": items}));
    }
}

#[test]
fn list_orders_the_writers_of_different_partitions_by_their_time() {
    let node = with_collection("--partitions 2 --no-index");
    let mut writers = Vec::new();
    for (day, partition, count) in [(1, 0, 4), (2, 1, 2), (3, 0, 2)] {
        let record = json!({"value": "v", "timestamp": format!("2020-01-0{day}T00:00:00Z")});
        node.write("load.jsonl", lines(count, |_| record.to_string()));
        let line = format!("produce c load.jsonl --partition {partition}");
        writers.insert(0, writer_of(&node, &line));
    }
    let listed = node.done("revert -c c --list --columns writer --no-headers");
    assert_eq!(listed.lines().collect::<Vec<_>>(), writers);
}

#[test]
fn timeout_before_the_first_write_is_not_reported_as_a_partial_revert() {
    let fake = Fake::new();
    fake.state().stream.offsets_error = Some(tonic::Code::DeadlineExceeded);
    let run = fake.run("revert 0123456789abcdef --yes");
    assert!(run.code == 5 && !run.stderr.contains("undo"), "{}: {}", run.code, run.stderr);
}

#[test]
#[ignore = "slow"]
fn plan_is_refused_as_soon_as_a_truncation_reaches_the_first_record_of_the_load() {
    let node = with_collection("--partitions 1");
    load(&node, "a,1\n", "");
    let wrong = load(&node, "a,2\nb,2\nc,2\nd,2\ne,2\n", "--batch-size 2");
    // No key needs an earlier value, so only the sequence numbers show that records are missing.
    load(&node, "a,3\nb,3\nc,3\nd,3\ne,3\n", "");
    for start in 0..=5 {
        node.done(&format!("collection truncate c --before {start} --yes"));
        let plan = node.run(&format!("revert -c c {wrong} --dry-run"));
        assert_eq!(plan.code, if start <= 1 { 0 } else { 7 }, "{start}: {}", plan.stderr);
    }
}

#[test]
#[ignore = "slow"]
fn mistakes_are_refused_before_the_first_write() {
    let node = with_collection("--partitions 1");
    let writer = load(&node, "a,1\nb,1\n", "");
    node.write("events", "no key\n");
    let events = writer_of(&node, "produce c events");
    for (arguments, code, message) in [
        ("--prefix a", 2, "no records are selected"),
        ("W --prefix=", 2, "is empty"),
        ("W --limit 1", 2, "--limit"),
        ("W --sort key --dry-run", 2, "--sort"),
        ("--between 2020-01-01 2200-01-01", 2, "future"),
        ("W 0123456789abcdef", 3, "no records of writer 0123456789abcdef"),
        ("W --prefix z", 3, "no record is selected"),
        (&events, 7, "without a key"),
    ] {
        refuses(&node, &format!("{} --yes", arguments.replace('W', &writer)), code, message);
    }
    node.done("collection alter c --retention 1GiB");
    refuses(&node, &format!("{writer} --yes --partial"), 7, "retention by size");
    assert_eq!(node.run("get -c c z --history").code, 3);
}

#[test]
#[ignore = "slow"]
fn each_kind_of_load_is_one_writer() {
    let node = with_collection("--colocate");
    load(&node, "a,1\n", "");
    for options in ["", "--if-absent", "--atomic", "--atomic --if-absent"] {
        let wrong = load(&node, &lines(300, |key| format!("k{key},2")), options);
        let newest = node.done("revert -c c --list --limit 1 --columns writer,puts --no-headers");
        assert_eq!(newest, format!("{wrong}\t300\n"), "{options}");
        node.done(&format!("revert -c c {wrong} --yes"));
        assert_eq!(keys(&node), "a=1 ", "{options}");
    }
    assert_eq!(json(&node, "batch-put -c c pairs --atomic --dry-run")["writer"], Value::Null);
}

// Each lane was a writer of its own, so a revert restored one key of 300, and exited with 0.
#[test]
#[ignore = "slow"]
fn deletion_of_many_keys_is_one_writer() {
    let node = with_collection("");
    load(&node, &lines(300, |key| format!("k{key},1")), "");
    let before = keys(&node);
    node.done(&format!("delete -c c {}", lines(300, |key| format!("k{key}"))));
    let history = node.done("get -c c k7 --history --no-headers");
    let deletion: Vec<_> = history.lines().last().unwrap().split('\t').collect();
    assert_eq!(deletion[4], "delete");
    node.done(&format!("revert -c c {} --yes", deletion[1]));
    assert_eq!(keys(&node), before);
}

#[test]
#[ignore = "slow"]
fn hole_under_a_retention_is_accepted_only_if_a_record_precedes_the_load() {
    let node = with_collection("--partitions 1 --retention 1d");
    load(&node, "x,0\nx,0\nx,0\na,1\n", "");
    node.done("collection truncate c --before 2 --yes");
    let wrong = load(&node, "a,2\nb,2\n", "");
    let run = node.run(&format!("revert -c c {wrong} --yes"));
    assert!(
        run.stderr.contains("warning: the plan deletes 1 key without an earlier value"),
        "{}",
        run.stderr
    );
    assert_eq!((run.code, keys(&node).as_str()), (0, "a=1 x=0 "));
    let overwriting = load(&node, "a,3\n", "");
    assert!(!node.run(&format!("revert -c c {overwriting} --yes")).stderr.contains("warning"));

    node.done("delete -c c a x");
    let end = node
        .done("consume c --exit-at-end -f %o\\n")
        .lines()
        .last()
        .unwrap()
        .parse::<u64>()
        .unwrap()
        + 1;
    let first = load(&node, "b,4\n", "");
    node.done(&format!("collection truncate c --before {end} --yes"));
    refuses(&node, &format!("{first} --yes"), 7, "(unknown)");
}

#[test]
#[ignore = "slow"]
fn holes_of_compaction_are_accepted_only_while_the_node_knows_that_the_load_is_within_the_lag() {
    let node = Node::start_with(Home::new(), &["--segment-bytes", "1MiB"]);
    node.done("collection create c --partitions 1 --cleanup compact --compaction-lag 10s");
    let large = lines(300, |key| format!("hot{},{}", key % 3, "x".repeat(5000)));
    wait_until("compaction has removed a record", || {
        load(&node, &large, "--batch-bytes 64KiB");
        node.done("snapshot create");
        node.done("consume c -n 1 -f %o") != "0"
    });
    let plan =
        |node: &Node, writer: &str| node.run(&format!("revert -c c {writer} --dry-run")).code;
    let mut wrong = String::new();
    // A busy machine may need more than half of the lag.
    wait_until("a new load can be reverted", || {
        wrong = load(&node, &format!("new{wrong},1\n"), "");
        plan(&node, &wrong) == 0
    });
    assert_eq!(plan(&node, &format!("{wrong} --between -1m -0s")), 7);
    wait_until("the load is too old", || plan(&node, &wrong) == 7);
    node.done("collection alter c --compaction-lag 1d");
    let newest = load(&node, "newest,1\n", "");
    refuses(&node, &format!("{newest} --yes"), 7, "the compaction lag that it was created with");
}

// The hint blamed the compaction lag.
#[test]
fn refusal_names_a_truncation_as_its_cause_also_in_a_compacted_collection() {
    let node = with_collection("--partitions 1 --cleanup compact --compaction-lag 1d");
    load(&node, "a,1\nb,1\n", "");
    let wrong = load(&node, "a,2\n", "");
    node.done("collection truncate c --before 1 --yes");
    let run = node.run(&format!("revert -c c {wrong} --yes"));
    let causes = ["a truncation", "compaction lag"].map(|cause| run.stderr.contains(cause));
    assert_eq!((run.code, causes), (7, [true, false]), "{}", run.stderr);
}

// The lock was deleted, so a second job started.
#[test]
#[ignore = "slow"]
fn revert_by_time_keeps_locks_and_warns_of_groups() {
    let node = with_collection("--partitions 1");
    let writer = load(&node, "price,3\n", "");
    node.done("consume c --group billing --commit-on-write --exit-at-end");
    let first: i64 = node.done("get -c c price -f %T").parse().unwrap();
    wait_until("the clock has advanced", || {
        node.done("put -c c price 3");
        node.done("get -c c price -f %T") != first.to_string()
    });
    let from = node.done("get -c c price -f %T");
    node.done("put -c c price 300");
    node.run_script("lock -c c released -- /bin/sh -c", "true");
    let revert = format!("{} revert -c c --between @{from} -0s --yes", env!("CARGO_BIN_EXE_prkdb"));
    let run = node.run_script("lock -c c held -- /bin/sh -c", &revert);
    assert_eq!(
        (run.code, run.text().as_str()),
        (0, "1 restored, 0 deleted, 0 unchanged, 2 kept\n"),
        "{}",
        run.stderr
    );
    let warnings: Vec<_> = run.stderr.lines().filter(|line| line.starts_with("warning")).collect();
    assert!(matches!(*warnings, [only] if only.ends_with("'billing'")), "{}", run.stderr);
    assert!(!node.run(&format!("revert -c c {writer} --dry-run")).stderr.contains("billing"));
}

#[test]
#[ignore = "slow"]
fn messages_count_the_records_that_a_list_or_a_period_leaves_out() {
    let node = with_collection("--partitions 1");
    let writer = load(&node, "a1,1\na2,1\nb,1\n", "--ttl 1h");
    let plan =
        |options: &str| node.run(&format!("revert -c c {writer} --dry-run {options}")).stderr;
    assert!(
        plan("--prefix a").contains("selected: 2 of 3 records of writer"),
        "{}",
        plan("--prefix a")
    );
    assert!(plan("").contains("selected: 3 records of writer"));
    node.done("expire -c c b --in 1ms");
    wait_until("the tombstone is written", || node.done("consume c --exit-at-end -f x").len() == 5);
    assert!(node.run("revert -c c --list").stderr.contains("which are not listed: 1;"));
    assert_eq!(node.run("revert --list").stderr.matches("without a writer").count(), 0);
}

#[test]
#[ignore = "slow"]
fn revert_over_a_quota_prints_no_undo_command_and_does_not_suggest_a_retention() {
    let node = Node::secured();
    node.must("collection create c --partitions 1");
    node.must("put -c c a 1");
    node.write("pairs", "a,2\n");
    let loaded: Value = serde_json::from_str(&node.must("batch-put -c c pairs -o json")).unwrap();
    node.must("quota set --collections c --space 50B");
    wait_until("the quota is used up", || {
        node.must("collection describe c -o json").contains(r#""full_quota": "c""#)
    });
    assert!(!node.must("collection describe default -o json").contains("full_quota"));
    let refused =
        node.admin(&format!("revert -c c {} --yes", loaded["writer"].as_str().unwrap())).stderr;
    assert!(
        refused.contains("prkdb quota set")
            && !refused.contains("set a retention")
            && !refused.contains("undo:"),
        "{refused}"
    );
}

#[test]
#[ignore = "slow"]
fn undo_command_is_offered_only_for_puts_whose_earlier_values_are_kept() {
    let node = with_collection("");
    node.write("pairs", "a,1\n");
    node.done("collection create compacted --cleanup compact");
    node.done("collection create lagging --cleanup compact --compaction-lag 1d");
    node.done("collection create limited --retention 1GiB");
    for (line, is_offered) in [
        ("batch-put -c limited pairs", false),
        ("produce c pairs --format delimited", false),
        ("batch-put -c compacted pairs", false),
        ("batch-put -c lagging pairs", true),
    ] {
        let args: Vec<_> = line.split(' ').collect();
        let (printed, status) =
            end(start_with(node.home.dir.path(), &node.address, "xterm", &args));
        assert_eq!(
            (status.contains(", 0)"), printed.contains("undo:")),
            (true, is_offered),
            "{line}: {printed}"
        );
    }
}

#[test]
#[ignore = "slow"]
fn plan_warns_of_a_default_time_to_live_that_may_be_newer_than_the_values() {
    let node = with_collection("");
    load(&node, "a,1\n", "");
    node.done("collection alter c --ttl 1h");
    let wrong = load(&node, "a,2\n", "");
    refuses(&node, &format!("{wrong} --yes"), 7, "collection alter c --ttl none");
    refuses(&node, &format!("{wrong} --restart-ttl"), 9, "even if they had none");
    node.done("collection alter c --ttl none");
    node.done(&format!("revert -c c {wrong} --yes"));
    assert_eq!(
        (keys(&node).as_str(), &json(&node, "get -c c a")["ttl_ms"]),
        ("a=1 ", &Value::Null)
    );
}

#[test]
#[ignore = "slow"]
fn plan_lists_the_interrupted_run_whose_values_stay() {
    let node = with_collection("");
    let interrupted = load(&node, "a,2\n", "");
    let wrong = load(&node, "a,2\nb,2\n", "");
    refuses(&node, &wrong, 9, &format!("unchanged: 1 value of writer {interrupted}"));
}

#[test]
#[ignore = "slow"]
fn each_loss_needs_its_own_option() {
    let node = with_collection("--partitions 1");
    load(&node, "gone,1\nplain,1\n", "");
    node.done("put -c c session 1 --ttl 1h");
    node.write("value", "1\n");
    node.done("produce c value --key tagged --header type=csv");
    let wrong = load(&node, "gone,2\nplain,2\nsession,2\ntagged,2\n", "--ttl 1ms");
    wait_until("the tombstones are written", || {
        node.done("consume c --exit-at-end -f x").len() == 12
    });
    node.done("collection truncate c --before 1 --yes");
    assert!(
        node.run("get -c c gone --history").stderr.contains("versions before 1 may be missing")
    );
    refuses(&node, &format!("{wrong} --yes"), 7, "--restart-ttl");
    refuses(&node, &format!("{wrong} --yes --restart-ttl"), 7, "--drop-headers");
    refuses(
        &node,
        &format!("{wrong} --yes --restart-ttl --drop-headers"),
        7,
        "archive restore --collection c",
    );
    assert_eq!(node.run(&format!("revert -c c {wrong} --yes --partial")).code, 8);
    assert_eq!(keys(&node), "plain=1 ");
    let run =
        node.run(&format!("revert -c c {wrong} --yes --partial --restart-ttl --drop-headers"));
    assert_eq!((run.code, keys(&node).as_str()), (8, "plain=1 session=1 tagged=1 "));
    assert!(json(&node, "get -c c session")["ttl_ms"].is_u64());
    // The truncation precedes the revert, so its plan is complete.
    let own = run
        .stderr
        .lines()
        .find(|line| line.starts_with("undo: "))
        .unwrap()
        .rsplit(' ')
        .next()
        .unwrap();
    node.done(&format!("revert -c c {own} --yes"));
}

#[test]
#[ignore = "slow"]
fn hint_for_a_repeated_value_selects_its_record() {
    let node = with_collection("");
    load(&node, "a,1\nb,1\n", "");
    let first = load(&node, "a,2\n", "");
    let second = load(&node, "a,2\n", "");
    let third = load(&node, "b,2\n", "--ttl 1h");
    node.done("persist -c c b");
    for (writer, selected) in [(first, second.as_str()), (third, "--between")] {
        let refused = node.run(&format!("revert -c c {writer} --yes")).stderr;
        let hint = refused.trim_end().rsplit("prkdb ").next().unwrap();
        assert!(refused.contains("(repeated)") && hint.contains(selected), "{refused}");
        node.done(&hint.replace("--dry-run", "--yes"));
    }
    assert_eq!(keys(&node), "a=1 b=1 ");
}

#[test]
#[ignore = "slow"]
fn revert_finds_earlier_values_in_the_parent_of_a_split() {
    let node = with_collection("--partitioner range");
    load(&node, &lines(5000, |n| format!("k{n:04},{n}")), "");
    let before = keys(&node);
    let first = load(&node, "k0001,wrong\nk4000,wrong\n", "");
    node.done("partition split c:0 --at k2000 --wait --yes");
    let second = writer_of(&node, "delete -c c --prefix k --yes");
    node.done(&format!("revert -c c {first} {second} --yes"));
    assert_eq!(keys(&node), before);
    assert_eq!(node.done("get -c c k4000 --history --columns value"), "4000\nwrong\n-\n4000\n");
}

// The hint was to run the command again, whose relative times then selected newer, correct writes.
#[test]
#[ignore = "slow"]
fn failure_after_the_first_write_prints_a_command_with_absolute_times() {
    let node = with_collection("--partitions 1");
    load(&node, &format!("a,1\nlarge,{}\n", "x".repeat(2000)), "");
    let wrong = load(&node, "a,2\nlarge,2\n", "");
    let node = Node::start_with(node.killed(), &["--max-value", "1KiB"]);
    let failed = node.run(&format!("revert -c c {wrong} --between -1h -0s --yes"));
    let again = failed.stderr.trim_end().rsplit("prkdb ").next().unwrap();
    assert!(failed.code == 8 && again.contains("--between @"), "{}", failed.stderr);
    let node = Node::start_in(node.killed());
    assert!(node.done(&format!("{again} --yes")).starts_with("1 restored, 0 deleted, 1 unchanged"));
}

#[test]
#[ignore = "slow"]
fn terminal_shows_the_undo_command_and_changes_during_the_prompt_are_kept() {
    let node = with_collection("");
    let on_terminal =
        |args: &[&str]| start_with(node.home.dir.path(), &node.address, "xterm", args);
    load(&node, "a,1\nb,1\nc,1\n", "");
    let (printed, _) = end(on_terminal(&["batch-put", "-c", "c", "pairs"]));
    assert!(printed.contains("prkdb revert -c c "), "{printed}");
    let (printed, _) = end(on_terminal(&["delete", "-c", "c", "--prefix", "a", "--yes"]));
    let deletion = printed.trim_end().rsplit(' ').next().unwrap();
    let wrong = load(&node, "b,2\nc,2\n", "");
    let mut session = on_terminal(&["revert", "-c", "c", deletion, &wrong]);
    session.exp_string("restore 3 and delete 0 keys").unwrap();
    for line in ["put a 3", "delete a", "put b 3"] {
        node.done(&format!("{line} -c c"));
    }
    session.send_line("y").unwrap();
    let (printed, status) = end(session);
    assert!(status.contains(", 0)") && printed.contains("2 kept"), "{printed}");
    assert_eq!(keys(&node), "b=3 c=1 ");
}

#[test]
#[ignore = "slow"]
fn reverted_collection_equals_its_untouched_copy_for_each_pair_of_values_and_expiries() {
    let node = with_collection("");
    node.done("collection create copy");
    let states = [None, Some((1, "\"never\"")), Some((2, "\"never\"")), Some((1, "3600000"))];
    let input = |state_of: fn(usize) -> usize| {
        let line = |key| match states[state_of(key)] {
            Some((value, ttl)) => format!(r#"{{"key":"k{key}","value":"{value}","ttl_ms":{ttl}}}"#),
            None => format!(r#"{{"key":"k{key}","op":"delete"}}"#),
        };
        (0..16).map(line).collect::<Vec<_>>().join("\n")
    };
    load(&node, &input(|key| key / 4), "--format jsonl");
    node.done("batch-put -c copy pairs --format jsonl");
    let wrong = load(&node, &input(|key| key % 4), "--format jsonl");
    node.done(&format!("revert -c c {wrong} --yes --restart-ttl"));
    let [reverted, copy] = ["c", "copy"].map(|name| {
        let rows = node.done(&format!("scan -c {name} -o ndjson"));
        let rows = rows.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        rows.map(|row| (row["key"].clone(), row["value"].clone(), row["ttl_ms"].is_u64()))
            .collect::<Vec<_>>()
    });
    assert_eq!((reverted.len(), &reverted), (12, &copy));
}
