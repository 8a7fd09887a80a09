//! A load that has to guess prints a warning, and an error reports its real cause.

use crate::{
    exports::shell,
    serve::Node,
    support::{Home, lines, said},
};

/// Loads a file into a new collection. Returns the messages, and the stored keys and values.
fn put(node: &Node, name: &str, text: &str, options: &str) -> (String, String) {
    node.write(name, text);
    node.run("collection drop in --confirm in");
    node.done("collection create in --partitions 1");
    let loaded = node.run(&format!("batch-put -c in -q {name} {options}"));
    assert_eq!(loaded.code, 0, "{name} {options}: {}", loaded.stderr);
    (loaded.stderr, node.done("consume in --exit-at-end -f %k=%v;"))
}

#[test]
fn load_warns_only_if_it_may_have_guessed_wrong() {
    let node = Node::start();
    let people = "id,name,city\n1,Ann,Rome\n";
    let columns = "--key-column id --value-column name";
    for (name, text, options, stored, warning) in [
        ("a.csv", people, "--key-column 1 --header-row", "1=Ann;", "'city' is not stored"),
        ("a.csv", people, "--key-column 1 --header-row --value-column 2", "1=Ann;", ""),
        ("a.csv", people, "--key-column 1,3 --header-row", "1|Rome=Ann;", ""),
        ("a", "1|{\"a\":1,\"b\":2}\n", "", "1|{\"a\":1=\"b\":2};", "inside a JSON value"),
        ("a", "1|[1,2]\n", "--format delimited", "1|[1=2];", "--separator"),
        ("a", "1|[1,2]\n", "--separator ,", "1|[1=2];", ""),
        ("a", "a[1],[1,2]\n", "", "a[1]=[1,2];", ""),
        ("a.csv", "name,id\r\r\nAnn,1\r\r\n\r\r\n\"Bo\",\"2\"\r\r", columns, "1=Ann;2=Bo;", ""),
        ("a", "1,a\r\r\n", "", "1=a\r;", "line 1 ends with CR CR LF"),
        (
            "a.csv",
            "id,name,x\r,y\n1,Ann,5\" nail\r,b\n2,Bo,c\r,d\n",
            columns,
            "1=Ann;2=Bo;",
            "carriage",
        ),
        ("a.csv", "id,name\r1,\"A\nn\"\r2,\"B\no\"\r", columns, "1=A\nn;2=B\no;", ""),
        ("a.csv", "", "--key-column id --allow-empty", "", ""),
    ] {
        let (printed, found) = put(&node, name, text, options);
        assert_eq!(found, stored, "{text:?} {options}");
        assert!(printed.contains(warning), "{text:?} {options}: {printed}");
        assert_eq!(printed.is_empty(), warning.is_empty(), "{text:?} {options}: {printed}");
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
fn csv_output_warns_of_formulas_or_escapes_them() {
    let node = Node::start();
    node.write("pairs", "a,=1+1\nb,@x\nc,-5\nd,+1.5e3\n");
    node.done("batch-put pairs");
    node.done("produce c pairs --create=1 --header @a=b");
    let scan = "scan -o csv --no-headers --columns value";
    let headers = "consume c -n 1 -o csv --no-headers --columns headers";
    for (line, printed, warnings) in [
        (scan.to_owned(), "=1+1\n@x\n-5\n+1.5e3\n", 1),
        (format!("{scan} --from c"), "-5\n+1.5e3\n", 0),
        (format!("{scan} --escape-formulas"), "'=1+1\n'@x\n-5\n+1.5e3\n", 0),
        (format!("{headers} --exec /bin/cat"), "@a=b\n", 1),
        (headers.to_owned(), "@a=b\n", 1),
        (format!("{headers} --escape-formulas"), "'@a=b\n", 0),
        ("get a -o plain --escape-formulas".to_owned(), "=1+1\n", 1),
    ] {
        let run = node.run(&line);
        let count = run.stderr.matches("--escape-formulas").count();
        assert_eq!((run.text().as_str(), count), (printed, warnings), "{line}");
    }
}
