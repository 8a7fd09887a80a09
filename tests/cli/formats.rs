//! What a file is, is told by its first bytes: nothing of it is stored as something else without a word.

use crate::{
    serve::Node,
    support::{Said, said},
};

impl Node {
    /// Runs a command with bytes on its standard input.
    fn piped(&self, line: &str, input: &[u8]) -> Said {
        let mut command = self.home.command(line.split_whitespace());
        said(command.env("PRKDB_SERVER", &self.address).write_stdin(input))
    }
}

const LINES: &str =
    "{\"key\":\"a\",\"value\":{\"n\":1,\"m\":2}}\n{\"key\":\"b\",\"value\":\"x,y\"}\n";
const VALUES: &str = "{\"id\":1,\"name\":\"Ann\"}\n{\"id\":2,\"name\":\"Bob\"}\n";
const ARRAY: &str = "[\n  {\"id\": 1, \"name\": \"Ann\"},\n  {\"id\": 2, \"name\": \"Bob\"}\n]\n";
const READ: &str = "consume in --exit-at-end --no-headers -f %v\\n";

#[test]
#[ignore = "slow"]
fn json_lines_are_read_as_such_whatever_the_name_of_the_file() {
    let node = Node::start();
    for name in ["data.json", "data", "data.csv", "data.JSON"] {
        node.write(name, LINES);
        node.done(&format!("batch-put {name}"));
        assert_eq!(
            node.done("scan --no-headers --columns key,value"),
            "a\t{\"n\":1,\"m\":2}\nb\tx,y\n",
            "{name}"
        );
        node.done("delete a b");
    }
    // By a pipe nothing is stored before it is certain.
    let refused = node.piped("batch-put", LINES.as_bytes());
    assert_eq!(refused.code, 2, "{}", refused.stderr);
    assert!(refused.stderr.contains("--format jsonl"), "{}", refused.stderr);
    assert_eq!(node.done("scan --count"), "0\n");
    node.write("values.json", VALUES);
    node.done("produce in values.json --create=1");
    assert_eq!(node.done(READ), VALUES);
    // Records as `consume` prints them are records again.
    node.write("dump.json", node.done("consume in --exit-at-end -o ndjson"));
    node.done("produce copy dump.json --create=1");
    assert_eq!(node.done(&READ.replace(" in ", " copy ")), VALUES);
    let piped = node.piped("produce in", node.done("consume in -n 1 -o ndjson").as_bytes());
    assert!(piped.stderr.contains("--format jsonl"), "{}", piped.stderr);
}

#[test]
#[ignore = "slow"]
fn json_that_is_not_on_lines_is_refused_with_the_command_that_makes_lines() {
    let node = Node::start();
    node.done("collection create in --partitions 1 --no-index");
    let on_one_line = "[{\"id\":1},{\"id\":2}]\n";
    for (name, bytes, command) in [
        ("array.json", ARRAY, "jq -c '.[]' array.json | prkdb "),
        ("array.csv", ARRAY, "jq -c '.[]' array.csv | prkdb "),
        ("array", ARRAY, "jq -c '.[]' array | prkdb "),
        ("line.json", on_one_line, "jq -c '.[]' line.json | prkdb "),
        ("one.json", "{\n  \"key\": \"a\",\n  \"value\": 1\n}\n", "jq -c . one.json | prkdb "),
    ] {
        node.write(name, bytes);
        let put = format!("{command}batch-put --format jsonl");
        for (line, hint) in [
            (format!("batch-put {name}"), put),
            (format!("produce in {name}"), format!("{command}produce in")),
        ] {
            let said = node.run(&line);
            assert_eq!(said.code, 2, "{line}: {}", said.stderr);
            assert!(said.stderr.contains(&hint), "{line}: {}", said.stderr);
        }
    }
    // The hint used to omit the options, so that it overwrote keys of another cluster after a dry run.
    let options = format!("-s {} --ttl 1h --dry-run", node.address);
    let said = node.run(&format!("batch-put --format csv --checkpoint=c {options} -- array.json"));
    let hint = format!("| prkdb batch-put {options} --format jsonl");
    assert!(said.stderr.contains(&hint), "{}", said.stderr);
    for array in ["[{\"key\":\"a\",\"value\":\"1\"}]", "[\"a\",\"b\"]\n", "[\"a\",1]\n[\"b\",2]\n"]
    {
        let said = node.piped("batch-put --separator=,", array.as_bytes());
        assert!(said.code == 2 && said.stderr.contains("JSON array"), "{array}: {}", said.stderr);
    }
    assert_eq!(node.piped("batch-put", b"[1],value\n").code, 0);
    // Text that is almost JSON is not stored line by line either.
    for text in ["// made\n[\n1\n]\n", "[\n1,\n]\n", "```json\n{}\n```\n"] {
        node.write("almost.json", text);
        for line in ["produce in almost.json", "batch-put almost.json"] {
            let said = node.run(line);
            assert_eq!(said.code, 2, "{line}: {}", said.stderr);
            assert!(said.stderr.contains("its first line is not JSON"), "{}", said.stderr);
        }
    }
    assert_eq!(node.piped("produce in", ARRAY.as_bytes()).code, 2);
    assert_eq!(node.done(READ), "");
    // Lines that only look alike, and an array that is an event.
    let log = "[2024-01-15 10:00] started\n[2024-01-15 10:01] ended\n";
    node.write("node.log", log);
    node.done("produce in node.log");
    let event = node.piped("produce in", on_one_line.as_bytes());
    assert!(event.stderr.contains("stored as one record"), "{}", event.stderr);
    node.write("forced.json", "[\n1\n]\n");
    node.done("produce in forced.json --format lines");
    assert_eq!(node.done(READ), format!("{log}{on_one_line}[\n1\n]\n"));
}

#[test]
fn lines_of_json_that_are_no_text_are_rejected() {
    let node = Node::start();
    node.done("collection create in --partitions 1 --no-index");
    let latin = b"{\"id\":\"1\",\"name\":\"Zoe\"}\n{\"id\":\"2\",\"name\":\"Zo\xeb\"}\n";
    for (name, flags) in
        [("l.jsonl", "--key-field id"), ("l.json", ""), ("l.json", "--key-field id")]
    {
        node.write(name, latin);
        let said = node.run(&format!("produce in {name} {flags} --dry-run"));
        assert_eq!(said.code, 8, "{name} {flags}: {}", said.stderr);
        let why = format!("{name}:2: not UTF-8 at column 21");
        assert!(said.stderr.contains(&why), "{name} {flags}: {}", said.stderr);
        assert!(said.stderr.contains("iconv -f WINDOWS-1252"), "{}", said.stderr);
    }
    // Lines of a log or a pipe need not be JSON, so they are stored with a warning.
    let said = node.piped("produce in", latin);
    assert!(said.code == 0 && said.stderr.contains("not UTF-8"), "{}", said.stderr);
    node.write("other.jsonl", VALUES);
    let said = node.run("produce in other.jsonl");
    assert!(said.stderr.contains("--format lines"), "{}", said.stderr);
    let said = node.run("batch-put other.jsonl");
    assert!(said.code == 1 && said.stderr.contains("--key-field"), "{}", said.stderr);
}

#[test]
#[ignore = "slow"]
fn both_loaders_read_the_lines_of_every_command_that_prints_keys() {
    let node = Node::start();
    let started = node.run("watch --exit-at-end").stderr;
    let token = started.split_whitespace().last().unwrap();
    for line in ["put a 1", "put b --value-encoding hex ff00", "put c 3", "delete c"] {
        node.done(line);
    }
    let keys = |name: &str| node.done(&format!("scan -c {name} --columns key,value"));
    let watch = format!("watch --from {token} --exit-at-end --prev-value");
    for (number, printer) in
        ["get a b", "scan", &watch, "consume default --exit-at-end"].into_iter().enumerate()
    {
        let printed = node.done(&format!("{printer} -o ndjson --json-int-strings"));
        for (name, loader) in [("put", "batch-put -c"), ("produced", "produce")] {
            let name = format!("{name}{number}");
            node.done(&format!("collection create {name}"));
            let said = node.piped(&format!("{loader} {name} --format jsonl"), printed.as_bytes());
            assert_eq!(said.code, 0, "{printer} | {loader}: {}", said.stderr);
            assert_eq!(keys(&name), keys("default"), "{printer} | {loader}");
        }
    }
    // A key that was not found is no deletion, and another program's `type` is not understood.
    for printed in [node.run("get c -o ndjson").text(), r#"{"key":"a","type":"delete"}"#.to_owned()]
    {
        assert_eq!(node.piped("batch-put --format jsonl", printed.as_bytes()).code, 1, "{printed}");
    }
}

#[test]
#[ignore = "slow"]
fn the_first_row_of_a_table_without_names_does_not_vanish() {
    let node = Node::start();
    node.done("collection create in --partitions 1 --no-index");
    node.write("users.csv", "7,Ada,2013-01-01\n8,Bob,2013-01-02\n9,Eve,2013-01-03\n");
    let said = node.run("produce in users.csv --key-column 1");
    assert_eq!(said.code, 2, "{}", said.stderr);
    assert!(said.stderr.contains("--value-column"), "{}", said.stderr);
    assert_eq!(node.done(READ), "");
    node.done("produce in users.csv --key-column 1 --value-column 3");
    assert_eq!(node.done(READ), "2013-01-01\n2013-01-02\n2013-01-03\n");
    let named = node.run("produce in users.csv --header-row");
    assert_eq!(named.code, 0, "{}", named.stderr);
    node.write("unclear.csv", "alice,admin\nbob,user\n");
    let said = node.run("produce in unclear.csv");
    assert!(said.stderr.contains("the first row is used as the names"), "{}", said.stderr);
    node.write("quoted.tsv", "\"id\"\t\"name\"\n\"1\"\t\"Ann\"\n");
    let said = node.run("produce in quoted.tsv");
    assert!(said.stderr.contains("--format csv --separator '\\t'"), "{}", said.stderr);
    node.write("names.csv", "id,name\n1,Ann\n");
    let said = node.run("produce in names.csv");
    assert!(!said.stderr.contains("first row"), "{}", said.stderr);
}

#[test]
fn a_zone_that_nobody_knows_is_refused() {
    let node = Node::start();
    node.write("x.jsonl", "{\"value\":\"x\",\"timestamp\":\"2024-01-15T10:30:00Z\"}\n");
    node.done("produce in x.jsonl --create=1");
    for (line, zone, code) in [
        ("consume in --exit-at-end --time local", "Europe/Berln", 2),
        ("collection list --time local", "Europe/Berln", 2),
        ("reset-offset g --topic in --to-datetime 2024-01-15 --tz local --allow-new", "Nowhere", 2),
        ("consume in --exit-at-end --time utc", "Europe/Berln", 0),
        ("consume in --exit-at-end --time local", "", 0),
        ("consume in --exit-at-end --time local", "CET-1CEST,M3.5.0,M10.5.0/3", 0),
    ] {
        let said = said(node.prepare(line).env("TZ", zone));
        assert_eq!(said.code, code, "TZ={zone} {line}: {}", said.stderr);
        assert_eq!(said.stderr.contains(zone) && !zone.is_empty(), code == 2, "{}", said.stderr);
    }
    let line = "consume in --exit-at-end --no-headers --columns timestamp --time local";
    let printed = said(node.prepare(line).env("TZ", "CET-1CEST,M3.5.0,M10.5.0/3"));
    assert_eq!(printed.text(), "2024-01-15T11:30:00.000+01:00\n");
}

#[test]
#[ignore = "slow"]
fn timestamp_without_a_zone_is_local_only_with_the_option() {
    let node = Node::start();
    node.done("collection create c --partitions 1 --no-index");
    let produce = |options: &str| {
        let variables = [("TZ", "CET-1CEST,M3.5.0,M10.5.0/3"), ("PRKDB_TIME", "local")];
        said(node.prepare(&format!("produce c {options}")).envs(variables))
    };
    node.write("f.jsonl", r#"{"value":"x","timestamp":"2024-07-01T12:00"}"#);
    node.write("f.csv", "at,zoned\n1.7.2024 12,2024-07-01T12:00Z\n");
    for (options, hour, warns) in [
        ("f.jsonl", 12, true),
        ("f.jsonl --time utc", 12, false),
        ("f.jsonl --time local", 10, false),
        ("f.jsonl --time local --timestamp-field timestamp", 10, false),
        ("f.jsonl --time local --timestamp 2024-07-01T15:00", 13, false),
        ("f.csv --time local --timestamp-column at --timestamp-format %d.%m.%Y%n%H", 10, false),
        ("f.csv --time local --timestamp-column zoned", 12, false),
    ] {
        let run = produce(options);
        assert_eq!(
            (run.code, run.stderr.contains("PRKDB_TIME")),
            (0, warns),
            "{options}: {}",
            run.stderr
        );
        let stored = node.done("consume c --last 1 --exit-at-end --columns timestamp --no-headers");
        assert_eq!(stored, format!("2024-07-01T{hour}:00:00.000Z\n"), "{options}");
    }

    assert_eq!(produce("f.jsonl --timestamp 2024-07-01T15:00").code, 2);

    node.write("gap.csv", "id,at\n1,2024-03-31T01:30\n2,2024-03-31T02:30\n");
    let options = "gap.csv --timestamp-column at --checkpoint c.json --on-error stop";
    let rejected = produce(&format!("{options} --time local"));
    assert!(
        rejected.code == 8 && rejected.stderr.contains("does not exist"),
        "{}",
        rejected.stderr
    );
    let resumed = produce(&format!("{options} --resume"));
    assert!(resumed.code == 7 && resumed.stderr.contains("--time"), "{}", resumed.stderr);
}

#[test]
fn first_column_without_a_name_is_named_1_and_a_quiet_load_prints_nothing() {
    let node = Node::start();
    node.write("f.csv", ",\"name, first\"\n0,ada\n,grace\n");
    assert_eq!(node.run("produce c f.csv --create=1 -q").stderr, "");
    let stored = node.done("consume c --exit-at-end -f %v");
    assert_eq!(stored, r#"{"1":"0","name, first":"ada"}{"name, first":"grace"}"#);
}
