//! An option that a command accepts is obeyed.

use std::{io::Write as _, process::Stdio};

use prkdb_testkit::{Process, free_addresses, wait_until};

use crate::{
    fake::Fake,
    serve::Node,
    support::{Home, NOBODY, lines, said},
    terminal::start_with,
};

#[test]
fn value_encoding_decodes_standard_input_and_files_but_encoding_does_not() {
    let node = Node::start();
    node.write("hex", "68\n69\n");
    for (line, value) in [
        ("put k --value-encoding base64", "hi\n"),
        ("put 6b --encoding hex", "aGk=\n\n"),
        ("put k --value-file hex --value-encoding hex", "hi\n"),
    ] {
        assert_eq!(said(node.prepare(line).write_stdin("aGk=\n")).code, 0, "{line}");
        assert_eq!(node.done("get k"), value, "{line}");
    }
}

#[test]
#[ignore = "slow"]
fn options_of_lists_are_applied_refused_or_reported() {
    let node = Node::with_data();
    assert_eq!(node.done("get k2 --columns value,key"), "2\tk2\n");
    assert_eq!(node.done("delete --prefix k --limit 2 --dry-run --columns key"), "k\nk2\n");
    assert!(node.run("delete --prefix k --limit 2").stderr.contains("at most 2 of the keys"));
    assert_eq!(node.done("delete --prefix k --limit 2 --yes"), "deleted 2\n");
    for line in ["delete k3 k4 --limit 1", "batch-put pairs --limit 1", "produce c lines --limit 1"]
    {
        assert_eq!(node.run(line).code, 2, "{line}");
    }
    assert_eq!(node.done("scan --keys-only"), "k3\n");
    let values = node.done("metrics --match ^process_ --sort value --columns value");
    assert!(values.lines().map(|it| it.parse::<f64>().unwrap()).is_sorted(), "{values}");
    let ignored = node.run("put k v --sort key");
    assert_eq!(
        (ignored.code, ignored.stderr.trim()),
        (0, "warning: --sort has no effect on this command")
    );
}

#[test]
fn truncation_reports_an_offset_that_it_cannot_check() {
    let node = Fake::new();
    node.state().stream.offsets_error = Some(tonic::Code::Internal);
    let time = node.run("collection truncate default --before 1700000000 --yes");
    let error = time.stderr.lines().find(|line| line.starts_with("prkdb:")).unwrap();
    assert!(error.contains("offsets are not available"), "{error}");
    let offset = node.run("collection truncate default --before 5 --yes");
    assert!(offset.code != 0 && offset.stderr.contains("not available"), "{}", offset.stderr);
}

#[test]
#[ignore = "slow"]
fn ambiguous_values_are_refused() {
    let node = Node::start();
    node.write("a.toml", "[collections.d]\nttl = \"5M\"\n");
    for (line, code, message) in [
        ("collection create a --retention 86400", 2, "86400B"),
        ("collection create a --retention 86400B", 0, ""),
        ("collection alter a --retention 500M", 2, "500MB"),
        ("collection truncate a --before 1700000000 --yes", 2, "--before @1700000000"),
        ("collection truncate a --before 20240601 --yes", 2, "--before latest"),
        (
            "collection truncate a --before 1700000000 --partition 1 --yes",
            2,
            "--before @1700000000",
        ),
        ("token create --user=", 2, "--user"),
        ("put k v --ttl 0", 2, "expire"),
        ("batch-put --allow-empty --ttl 0s", 2, "expire"),
        ("put k v --ttl 5M", 2, "5months"),
        ("expire k --in 5M", 2, "5months"),
        ("collection alter a --ttl 1h30M", 2, "1h30m"),
        ("collection alter a --retention 1h30M", 2, "write an age"),
        ("put k --json --value-encoding hex 22e922", 2, "not JSON"),
        ("metrics -o prometheus --match x", 0, "all metrics"),
        ("apply a.toml --dry-run", 2, "5months"),
        ("reset-offset h --topic a --by-duration 5M --allow-new --dry-run", 2, "5months"),
        ("consume a --exec true --processing-timeout 0", 2, "greater than 0"),
        ("collection alter a --ttl never", 0, ""),
        ("collection create c --ttl never", 2, "omit the setting"),
        ("collection create c --ttl forever", 2, "such as 30s"),
        ("scan --from z --to a --reverse", 2, "--from"),
        ("consume a --group g --commit-on-write --format= --exit-at-end", 2, "/dev/null"),
    ] {
        let run = node.run(line);
        assert!(run.code == code && run.stderr.contains(message), "{line}: {}", run.stderr);
    }
    for line in [
        "collection create b --retention 7d --retention 1GiB",
        "put k 5M --ttl 5m",
        "produce a --allow-empty --timestamp 2024-06-01T10:00:00Z --time local",
    ] {
        assert_eq!(node.run(line).stderr, "", "{line}");
    }
}

#[test]
fn apply_prints_all_its_changes_despite_a_limit() {
    let node = Node::start();
    node.write("settings.toml", "[collections.first]\n[collections.second]\n");
    let plan = node.done("apply settings.toml --limit 1 --yes");
    assert!(plan.contains("first") && plan.contains("second"), "{plan}");
}

#[test]
fn default_of_get_is_not_found_and_has_no_version() {
    let node = Node::start();
    let document = &node.documents("get n --default 0 --with-meta")[0];
    assert_eq!((&document["found"], &document["value"]), (&false.into(), &"0".into()));
    assert!(document.get("version").is_none(), "{document}");
    assert_eq!(node.done("get n --default 0 --with-meta --no-headers"), "n\t0\t-\t-\t-\t-\n");
}

#[test]
#[ignore = "slow"]
fn new_group_copies_all_offsets_of_another_group() {
    let node = Node::with_data();
    let empty = node.run("reset-offset other --to-latest --all-topics --allow-new");
    assert!(empty.stderr.contains("warning: the plan has no partitions"), "{}", empty.stderr);
    node.done("reset-offset new --to-group g --all-topics --allow-new");
    assert_eq!(node.done("consume c --group new --commit-on-write -n 1 -f %v"), "4");
}

#[test]
fn get_and_delete_take_more_keys_than_one_request() {
    let node = Node::start();
    node.write("pairs", lines(300, |n| format!("k{},v", n * 15)));
    node.done("batch-put pairs");
    let keys = lines(4500, |n| format!("k{n}"));
    assert_eq!(node.done(&format!("get --default x {keys}")).matches("\tv\n").count(), 300);
    let deleted = &node.documents(&format!("delete {}", lines(600, |n| format!("k{n}"))))[0];
    assert_eq!((&deleted["deleted"], &deleted["missing"][14]), (&40.into(), &"k16".into()));
}

#[test]
fn get_reads_more_values_than_fit_into_one_message() {
    let node = Node::start();
    node.write("pairs", format!("large,{}\n", "x".repeat(1_000_000)));
    node.done("batch-put pairs");
    node.done("put small v");
    let keys = format!("{} small", "large ".repeat(9));
    assert_eq!(node.done(&format!("get {keys} --columns key")), "large\n".repeat(9) + "small\n");
}

#[test]
fn connection_options_wait_for_a_node_that_starts_later() {
    let (home, address) = (Home::new(), free_addresses(1)[0].to_string());
    let lines = [
        "put k v --connect-timeout 100s",
        "put k v --retries 1000",
        "consume default --exit-at-end --reconnect-timeout 100s",
    ];
    let spawn = |line: &str| {
        let mut command = prkdb_testkit::command(env!("CARGO_BIN_EXE_prkdb"), home.dir.path());
        command.args(line.split(' ')).args(["-s", &address, "--timeout", "100s"]);
        Process::spawn(command.stdout(Stdio::null()))
    };
    let mut waiting = lines.map(spawn);
    let at_once = home.run(&format!("put k v -s {address}"));
    assert!(at_once.code == 4 && at_once.stderr.contains("prkdb health"), "{}", at_once.stderr);
    let _node = Node::start_at(Home::new(), &address);
    assert_eq!(waiting.each_mut().map(Process::wait), [Some(0); 3]);
}

#[test]
#[ignore = "slow"]
fn truncation_reports_the_inherited_keys_that_it_removes() {
    let node = Node::with_data();
    node.done("partition split users:0 --at k2 --wait --yes");
    let truncated = node.run("collection truncate users --partition 1 --before latest --yes");
    assert!(truncated.stderr.contains("2 fewer keys"), "{}", truncated.stderr);
}

#[test]
fn batch_put_stores_the_records_of_a_pipe_that_stays_open() {
    let node = Node::start();
    let (reader, mut writer) = std::io::pipe().unwrap();
    let mut command = prkdb_testkit::command(env!("CARGO_BIN_EXE_prkdb"), node.home.dir.path());
    let _loading = Process::spawn(command.args(["batch-put", "-s", &node.address]).stdin(reader));
    writer.write_all(b"k,v\n").unwrap();
    wait_until("the key is stored", || node.run("get k --exists").code == 0);
}

#[test]
fn csv_and_json_are_escaped_on_a_terminal() {
    let node = Node::start();
    node.done(r"put k --value-encoding escape \x1b[2J\u{9b}\u{202e}");
    for (format, shown) in [("csv", r"\x1b[2J\xc2\x9b"), ("ndjson", r"\u001b[2J\u009b\u202e")] {
        let args = ["scan", "-o", format];
        let mut session = start_with(node.home.dir.path(), &node.address, "xterm", &args);
        let printed = session.exp_eof().unwrap();
        assert!(printed.contains(shown), "{printed:?}");
    }
}

#[test]
fn surplus_argument_gets_a_useful_hint() {
    let said = Home::new().run(&format!("expire k 60 -s {NOBODY}"));
    assert!(said.stderr.contains("--in 60s"), "{}", said.stderr);
}
