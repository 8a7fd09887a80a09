//! `--format` of `scan`, `get` and `watch`.

use std::{ffi::OsStr, os::unix::ffi::OsStrExt as _};

use crate::{archive::json, serve::Node, support::said};

#[test]
fn keys_and_values_pass_through_a_pipe_unchanged() {
    let node = Node::start();
    let (key, value) = (b"k\t\n\\\xff", b"v\t\r\n\\n\xfe\0");
    let run = |line: &str, more: &[&[u8]], input: &[u8]| {
        let done = said(
            node.prepare(line).args(more.iter().map(|it| OsStr::from_bytes(it))).write_stdin(input),
        );
        assert_eq!(
            (done.code, done.stderr.contains("warning")),
            (0, false),
            "{line}: {}",
            done.stderr
        );
        done.stdout
    };
    run("put", &[key, b"-"], value);
    let expected = [&key[..], b"\0", value, b"\0"].concat();
    assert_eq!(run(r"scan -f %k\0%v\0", &[], b""), expected);
    assert_eq!(run(r"get -f %k\0%v\0", &[key], b""), expected);
    assert_eq!(run(r"watch --initial --exit-at-end -f %k\0%v\0", &[], b""), expected);
}

#[test]
#[ignore = "slow"]
fn codes_agree_with_the_json_of_get() {
    let node = Node::start();
    ["put a 0", "put a 1", "put b 2"].iter().for_each(|line| drop(node.done(line)));
    let found = json(&node, "get a --with-meta");
    let time = chrono::DateTime::parse_from_rfc3339(found["timestamp"].as_str().unwrap()).unwrap();
    let expected =
        format!("default/{}/{}/{}%", found["partition"], found["version"], time.timestamp_millis());
    for command in ["scan --limit 1", "get a", "watch a --initial --limit 1"] {
        let mut command = node.prepare(&format!("{command} -q -f %c/%p/%V/%T%%"));
        let done = said(command.env("PRKDB_OUTPUT", "json"));
        assert_eq!((done.text(), done.stderr.as_str()), (expected.clone(), ""));
    }
    let missing = node.run("get a none b -f %k=%v;");
    assert_eq!((missing.code, missing.text().as_str()), (3, "a=1;b=2;"));
    assert_eq!(node.done("get none a --default x -f %k=%v;"), "none=x;a=1;");

    let end = node.run("watch a --exit-at-end").stderr;
    node.done("put a 3");
    node.done("delete a");
    let token = end.trim_end().rsplit(' ').next().unwrap();
    assert_eq!(
        node.done(&format!("watch a --from {token} -n 2 -f %e:%k=%v;")),
        "put:a=3;delete:a=;"
    );
}

#[test]
#[ignore = "slow"]
fn code_that_a_command_cannot_fill_is_a_usage_error() {
    let node = Node::start();
    for line in [
        "scan -f %e",
        "scan -f %h",
        "scan -f %v --keys-only",
        "scan -f %T --keys-only",
        "scan -f %k --count",
        "scan -f %k -o json",
        "scan --format json",
        "get a -f %o",
        "get a -f %V --default x",
        "get a -f %k --history",
        "watch -f %h",
        "watch -f %k --events put,progress",
        "consume default -f %e",
    ] {
        assert_eq!(node.run(line).code, 2, "{line}");
    }
    node.done("scan -f %k --keys-only");
}
