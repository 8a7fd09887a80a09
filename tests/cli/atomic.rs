//! `batch-put --atomic`.

use std::{io::Write as _, process::Stdio};

use prkdb_testkit::Process;

use crate::{
    serve::Node,
    support::{Home, NOBODY, Said, lines, said},
};

fn atomic(node: &Node, input: &str, options: &str) -> Said {
    node.write("input", input);
    node.run(&format!("batch-put --atomic input {options}"))
}

#[track_caller]
fn assert_fails(said: &Said, code: i32, message: &str) {
    assert!(said.code == code && said.stderr.contains(message), "{}: {}", said.code, said.stderr);
}

fn keys(node: &Node) -> String {
    node.done("scan --columns key,value --no-headers").replace('\t', "=").replace('\n', " ")
}

#[test]
fn all_records_are_stored_or_none() {
    let node = Node::start();
    node.done("put old v");
    let input = r#"{"key":"a","value":"first"}
{"key":"old","op":"delete"}
{"key":"b","value":"2"}
{"key":"a","value":"1"}
"#;
    let cut = atomic(&node, &format!("{input}{{\"key\":"), "--format jsonl --rejects bad");
    assert_fails(&cut, 1, "input:5: ");
    assert!(cut.stderr.contains("nothing was written"), "{}", cut.stderr);
    assert_eq!(node.words_in("bad"), ["{\"key\":"]);
    assert!(atomic(&node, input, "--format jsonl --dry-run").text().starts_with("4 would be put"));
    assert_eq!(keys(&node), "old=v ");
    assert!(atomic(&node, input, "--format jsonl").text().starts_with("4 put"));
    assert_eq!(keys(&node), "a=1 b=2 ");
    assert_eq!(atomic(&node, "no separator\nc,3\n", "--skip 1").code, 0);
    assert_fails(&atomic(&node, "", ""), 1, "no records");
    assert_fails(&atomic(&node, "n,1\nn,2\n", "--if-absent"), 1, "input:2: the key occurs twice");
    assert_eq!(keys(&node), "a=1 b=2 c=3 ");
}

#[test]
#[ignore = "slow"]
fn failed_condition_prevents_all_writes() {
    let node = Node::start();
    node.done("put alice 100");
    let version = node.done("get alice --columns version");
    let current = format!("--if-version alice {version}");
    for (input, options, message) in [
        ("bob,1\n", "--if-version alice 99", "not 99; nothing was written"),
        ("bob,1\n", "--if-version alice absent --dry-run", "key 'alice' already exists"),
        ("bob,1\n", &format!("{current} --if-version -x 0"), "key '-x' does not exist"),
        ("bob,1\nalice,1\n", "--if-absent", "key 'alice' already exists"),
        ("", "--allow-empty --if-version alice absent", "key 'alice' already exists"),
    ] {
        assert_fails(&atomic(&node, input, options), 7, message);
    }
    assert_eq!(keys(&node), "alice=100 ");
    let both = format!("{current} --if-version bob absent");
    assert_eq!(atomic(&node, "alice,90\nbob,10\n", &both).code, 0);
    assert_eq!(atomic(&node, "alice,80\nbob,20\n", &current).code, 7);
    assert_eq!(atomic(&node, "carol,0\n", "--if-absent").code, 0);
    assert_eq!(keys(&node), "alice=90 bob=10 carol=0 ");
}

#[test]
fn contradicting_options_are_refused_before_a_connection() {
    let home = Home::new();
    for options in [
        "--atomic --ttl 1h",
        "--atomic --checkpoint c",
        "--atomic --resume",
        "--atomic --rate 1/s",
        "--atomic --on-error continue",
        "--atomic --batch-size 5",
        "--atomic --limit 1",
        "--atomic --if-version k -",
        "--atomic --if-version k --dry-run",
        "--if-version k 1",
        "--if-version k 1 --ttl 1h",
    ] {
        assert_eq!(home.run(&format!("batch-put file -s {NOBODY} {options}")).code, 2, "{options}");
    }
}

#[test]
#[ignore = "slow"]
fn record_is_rejected_if_a_transaction_would_change_it() {
    let node = Node::start();
    node.done("collection create sessions --ttl 1h");
    node.done("put lasting v");
    let scanned = node.done("scan -o ndjson");
    let with_ttl = |ttl: &str| format!(r#"{{"key":"k","value":"v","ttl_ms":{ttl}}}"#);
    for (input, collection, code) in [
        (scanned.clone(), "sessions", 1),
        (with_ttl("\"never\""), "sessions", 1),
        (with_ttl("5000"), "sessions", 1),
        (with_ttl("0"), "default", 1),
        (with_ttl("3600000"), "sessions", 0),
        (with_ttl("\"never\""), "default", 0),
        (scanned, "default", 0),
    ] {
        let said = atomic(&node, &input, &format!("--format jsonl -c {collection}"));
        assert_fails(&said, code, if code == 0 { "" } else { "time to live" });
    }
    node.write("event.jsonl", r#"{"key":"k","value":"v","headers":[["trace","1"]]}"#);
    node.done("produce events event.jsonl --create");
    let consumed = node.done("consume events --exit-at-end -o ndjson");
    assert_fails(&atomic(&node, &consumed, "--format jsonl"), 1, "has headers");
}

#[test]
#[ignore = "slow"]
fn limits_of_a_transaction_apply_to_the_dry_run_too() {
    let node = Node::start_with(Home::new(), &["--shards", "2"]);
    node.done("collection create spread --partitions 2");
    node.done("collection create events --no-index");
    node.done("collection create near --colocate");
    let large = |count| lines(count, |number| format!("k{number},{}", "x".repeat(1_000_000)));
    let many = |count| lines(count, |number| format!("n{number},v"));
    for dry_run in ["--dry-run", ""] {
        let run = |input: &str, name: &str| atomic(&node, input, &format!("-c {name} {dry_run}"));
        assert_fails(&run("k,v\n", "spread"), 1, "--colocate");
        assert_fails(&run("k,v\n", "events"), 1, "no key index");
        assert_fails(&run(&large(9), "near"), 1, "one message");
        assert_fails(&run(&many(65_537), "near"), 1, "65536 keys");
    }
    // Only the last value of a key is sent.
    assert_eq!(atomic(&node, &large(1).repeat(9), "-c near --dry-run").code, 0);
    assert_eq!(node.done("scan -c near --count"), "0\n");
    let most = atomic(&node, &many(65_536), "-c near --if-absent --if-version other absent");
    assert_eq!(most.code, 0, "{}", most.stderr);
    // The values of these keys do not fit into one response.
    node.write("large", large(9));
    node.done("batch-put large -c near");
    let small = lines(9, |number| format!("k{number},v"));
    assert_fails(&atomic(&node, &small, "-c near --if-absent"), 7, "key 'k0'");
    // The conditions need several requests, and only one of them fails.
    let absent = lines(10_000, |number| format!("m{number},v"));
    for (before, after) in [("k0,v\n", ""), ("", "n7,v\n")] {
        let input = format!("{before}{absent}{after}");
        assert_fails(&atomic(&node, &input, "-c near --if-absent"), 7, "already exists");
    }
}

#[test]
#[ignore = "slow"]
fn concurrent_loads_retry_their_conflicts_and_only_one_meets_a_condition() {
    let node = Node::start();
    let load = |number: u32, condition: &str| {
        let line = format!("batch-put --atomic --if-version {condition}");
        said(node.prepare(&line).write_stdin(lines(500, |key| format!("k{key},{number}")))).code
    };
    for (condition, successes) in [("k0 absent", 1), ("other absent", 6)] {
        let codes: Vec<i32> = std::thread::scope(|scope| {
            let loads: Vec<_> = (0..6).map(|it| scope.spawn(move || load(it, condition))).collect();
            loads.into_iter().map(|it| it.join().unwrap()).collect()
        });
        let count = |code| codes.iter().filter(|it| **it == code).count();
        assert_eq!((count(0), count(7)), (successes, 6 - successes), "{codes:?}");
        let values = node.done("scan --columns value");
        assert_eq!(values, values[..2].repeat(500));
    }
}

#[test]
fn signal_before_the_end_of_a_pipe_writes_nothing() {
    let node = Node::start();
    let (reader, mut writer) = std::io::pipe().unwrap();
    let mut command = prkdb_testkit::command(env!("CARGO_BIN_EXE_prkdb"), node.home.dir.path());
    command.args(["batch-put", "--atomic", "-s", &node.address]);
    let mut loading = Process::spawn(command.stdin(reader).stderr(Stdio::piped()));
    // This is more than a pipe holds, so the command is reading when the write returns.
    writer.write_all(lines(1000, |key| format!("k{key},{key:0>200}")).as_bytes()).unwrap();
    loading.signal("TERM");
    let (code, stderr) = loading.wait_with_stderr();
    assert!(code == Some(143) && stderr.contains("the commit was not sent"), "{stderr}");
    assert_eq!(keys(&node), "");
}
