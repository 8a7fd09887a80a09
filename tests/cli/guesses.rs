//! A load that would have to guess is refused, and an error reports its real cause.

use crate::{
    exports::shell,
    serve::Node,
    support::{Home, Said, lines, said},
};

/// Loads a file into a new collection. Returns the messages, and the stored keys and values.
fn put(node: &Node, name: &str, text: &str, options: &str) -> (String, String) {
    node.write(name, text);
    node.run("collection drop in --confirm in");
    node.done("collection create in --partitions 1");
    let loaded = node.run(&format!("batch-put -c in -q {name} {options}"));
    assert_eq!(
        loaded.code,
        if loaded.stderr.is_empty() { 0 } else { 2 },
        "{name} {options}: {}",
        loaded.stderr
    );
    (loaded.stderr, node.done("consume in --exit-at-end -f %k=%v;"))
}

#[test]
#[ignore = "slow"]
fn load_is_refused_only_if_it_could_store_wrong_keys_or_values() {
    let node = Node::start();
    let people = "id,name,city\n1,Ann,Rome\n";
    let columns = "--key-column id --value-column name";
    for (name, text, options, stored, warning) in [
        ("a.csv", people, "--key-column 1 --header-row", "", "'city' would not be stored"),
        ("a.csv", people, "--key-column 1 --header-row --value-column 2", "1=Ann;", ""),
        ("a.csv", people, "--key-column 1,3 --header-row", "1|Rome=Ann;", ""),
        ("a.csv", "id,name,\n1,Ann,\n", "--key-column 1 --header-row", "1=Ann;", ""),
        ("a", "1|{\"a\":1,\"b\":2}\n", "", "", "inside a JSON value"),
        ("a", "1|[1,2]\n", "--format delimited", "", "inside a JSON value"),
        ("a", "1|[1,2]\n", "--separator ,", "1|[1=2];", ""),
        ("a", "a[1],[1,2]\n", "", "a[1]=[1,2];", ""),
        ("a.csv", "name,id\r\r\nAnn,1\r\r\n\r\r\n\"Bo\",\"2\"\r\r", columns, "1=Ann;2=Bo;", ""),
        ("a", "1,a\r\r\n", "", "1=a;", ""),
        ("a", "1,a\r\r\n", "--format delimited", "1=a\r;", ""),
        ("a.csv", "id,name,x\r,y\n1,Ann,5\" nail\r,b\n2,Bo,c\r,d\n", columns, "1=Ann;2=Bo;", ""),
        ("a.csv", "id,name\r1,\"A\nn\"\r2,\"B\no\"\r", columns, "1=A\nn;2=B\no;", ""),
        ("a.csv", "", "--key-column id --allow-empty", "", ""),
        ("a.csv", "Ann,17\n", "--key-column 2", "", "column 1 would not be stored"),
        ("a.csv", "Ann,17\n", "--key-column 2 --value-column 1", "17=Ann;", ""),
        (
            "a.csv",
            "id,name\n1,A\n2,B\n1,C\n2,D\n",
            columns,
            "",
            "a.csv:4: an earlier row has the key '1'",
        ),
        ("a.csv", "1,A\n1,B\n", "--key-column 1 --skip 1", "1=B;", ""),
        ("a.csv", "1,A\n1,B\n", "", "1=A;1=B;", ""),
        ("a", "{\"a\":1}\n{\"a\":1}\n", "--key-field a", "1={\"a\":1};1={\"a\":1};", ""),
        ("a", "id|name\n1|Ann\n", "--separator |", "id=name;1=Ann;", ""),
        ("a", "id|name\n1|Ann\n", "--separator | --format delimited", "id=name;1=Ann;", ""),
        ("a", "1;\"Ann\"\n", "--separator ;", "1=\"Ann\";", ""),
        ("a", "host=db\nport=5432\n", "--separator =", "host=db;port=5432;", ""),
        ("a.tsv", "1\t\"Smith, Ann\"\n", "", "", "in quotes"),
        ("a.tsv", "1\t\"5\"\" nail\"\n", "", "", "in quotes"),
        ("a.tsv", "1\t\"Smith, Ann\"\n", "--format csv --separator \\t", "1=Smith, Ann;", ""),
        ("a.tsv", "1|a\t\"x,y\"\n", "--separator | --value-column 2", "1=a\t\"x,y\";", ""),
        ("a.tsv", "1\t\"Ann\"\n2\t\"a\", \"b\"\n", "", "1=\"Ann\";2=\"a\", \"b\";", ""),
    ] {
        let (printed, found) = put(&node, name, text, options);
        assert_eq!(found, stored, "{text:?} {options}");
        assert!(printed.contains(warning), "{text:?} {options}: {printed}");
        assert_eq!(printed.is_empty(), warning.is_empty(), "{text:?} {options}: {printed}");
    }
}

#[test]
fn csv_without_a_header_is_refused_whatever_its_separator() {
    let home = Home::new();
    for separator in [",", ";", "\t"] {
        let text = "\"1\",\"2\"\n\"3\",\"4\"\n".replace(',', separator);
        let mut load = home.command("produce c --dry-run --format csv --separator".split(' '));
        let refused = said(load.arg(separator).write_stdin(text));
        assert!(refused.code == 2 && refused.stderr.contains("--header-row"), "{}", refused.stderr);
    }
}

// The dry run passed without a message, and the load then stopped at that record.
#[test]
fn dry_run_warns_once_of_values_above_the_default_limit() {
    let text = lines(3, |n| format!("k{n},{}", "x".repeat((1 << 20) + n as usize)));
    let dry = said(Home::new().command(["batch-put", "--dry-run"]).write_stdin(text));
    assert_eq!((dry.code, dry.stderr.lines().count()), (0, 1), "{}", dry.stderr);
    assert!(dry.stderr.contains("stdin:2: value is") && dry.stderr.contains("--max-value"));
}

// The error said that the option does not apply to the format.
#[test]
fn unreadable_file_is_reported_instead_of_its_column_options() {
    let home = Home::new();
    std::fs::write(home.dir.path().join("a.csv.xz"), b"\xfd7zXZ\0\0\x04").unwrap();
    std::fs::write(home.dir.path().join("a.json"), "[\n{\"id\":1},\n{\"id\":2}\n]\n").unwrap();
    for (line, cause, hint) in [
        ("batch-put a.csv.xz --key-column id", "compressed", "--key-column id --format csv"),
        ("batch-put a.json --key-column id", "JSON array", "--key-field id --format jsonl"),
        ("batch-put a.json --key-column id --value-column v", "JSON array", "JSON has no columns"),
        ("produce c a.json --key-field id", "JSON array", "--key-field id --format jsonl"),
    ] {
        let refused = home.run(line);
        assert_eq!(refused.code, 2, "{line}");
        assert!(
            refused.stderr.contains(cause) && refused.stderr.contains(hint),
            "{}",
            refused.stderr
        );
    }
}

#[test]
fn rejects_file_must_not_be_a_pipe() {
    let node = Node::start();
    shell(&node, "mkfifo pipe && echo a,1 > pairs");
    let refused = node.run("batch-put pairs --rejects pipe");
    assert!(refused.code == 2 && refused.stderr.contains("regular file"), "{}", refused.stderr);
}

// The hint to resume replaced the hint of the error, although resuming failed again.
#[test]
#[ignore = "slow"]
fn failed_load_keeps_the_hint_of_its_error() {
    let node = Node::start_with(Home::new(), &["--index-memory", "1MiB"]);
    let key = |number: u64| number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    node.write("pairs", lines(100_000, |n| format!("{:016x},v", key(n.into()))));
    let failed = node.run("batch-put pairs --checkpoint state").stderr;
    assert!(
        failed.contains("--index-memory") && failed.contains("; then resume with:"),
        "{failed}"
    );
}

#[test]
#[ignore = "slow"]
fn csv_output_marks_formulas_with_one_warning() {
    let node = Node::start();
    node.write("pairs", "a,=1+1\nb,@x\nc,-5\nd,+1.5e3\n");
    node.done("batch-put pairs");
    node.done("produce c pairs --create=1 --header @a=b");
    let scan = "scan -o csv --no-headers --columns value";
    let headers = "consume c -n 1 -o csv --no-headers --columns headers";
    for (line, printed, warnings) in [
        (scan.to_owned(), "'=1+1\n'@x\n-5\n+1.5e3\n", 1),
        (format!("{scan},key"), "'=1+1,a\n'@x,b\n-5,c\n+1.5e3,d\n", 1),
        (format!("{scan} --from c"), "-5\n+1.5e3\n", 0),
        (format!("{scan} --no-escape-formulas"), "=1+1\n@x\n-5\n+1.5e3\n", 0),
        (format!("{headers} --exec /bin/cat"), "'@a=b\n", 1),
        (headers.to_owned(), "'@a=b\n", 1),
        ("get a -o plain --no-escape-formulas".to_owned(), "=1+1\n", 1),
    ] {
        let run = node.run(&line);
        let count = run.stderr.matches("--no-escape-formulas").count();
        assert_eq!((run.text(), count), (printed.replace('\'', "'\u{2060}"), warnings), "{line}");
    }
}

#[test]
#[ignore = "slow"]
fn events_may_repeat_their_keys_and_diff_does_not_ignore_them_silently() {
    let node = Node::start();
    for (name, text) in [("all", "a,1\na,2\n"), ("last", "a,2\n"), ("other", "a,0\na,2\n")] {
        node.write("events.csv", text);
        let loaded = node
            .run(&format!("produce {name} events.csv --create --key-column 1 --value-column 2 -q"));
        assert_eq!((loaded.code, loaded.stderr.as_str()), (0, ""));
    }
    node.done("collection create new");
    for (line, warning) in [
        ("all last", "logs have"),
        ("all last --keys", ""),
        ("all other", ""),
        ("new default", "empty"),
    ] {
        let Said { code, stderr, .. } = node.run(&format!("diff {line} -q"));
        assert_eq!(code, if warning == "logs have" { 2 } else { 0 }, "{line}: {stderr}");
        assert!(stderr.contains(warning), "{line}: {stderr}");
        assert_eq!(stderr.is_empty(), warning.is_empty(), "{line}: {stderr}");
    }
}

#[test]
#[ignore = "slow"]
fn empty_scan_fails_if_its_prefix_is_the_name_of_a_collection() {
    let node = Node::start();
    node.done("collection create prices");
    let is_warned = |line: &str| node.run(&format!("scan {line}")).stderr.contains("pass -c");
    let with_rows = ["prices", "prices --count", "prices -o json", "prices -f %k"];
    assert_eq!(with_rows.map(is_warned), [true; 4]);
    assert_eq!(["prices -c default", "price", "default"].map(is_warned), [false; 3]);
    node.done("put prices:tea 3");
    assert_eq!(with_rows.map(is_warned), [false; 4]);
}
