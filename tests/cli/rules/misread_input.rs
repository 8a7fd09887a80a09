//! Input that is probably being misread gets a warning or an error.

use crate::{serve::Node, support::said};

/// File name, content, options, exit code, stored keys and values, and a part of the message.
type Case = (&'static str, &'static str, &'static str, i32, &'static str, &'static str);

const NAMED: &str = "--key-column id --value-column city";
const COMPOUND: &str = "--key-column a,b --value-column v";
const ESCAPED: &str = "1\tC:\\\\tmp\n2\ta\\tb\n3\t\\N\n";

const CASES: &[Case] = &[
    ("f.csv", "a,1\n# b,\"two\nb,2\nc,3\n", "--comment #", 0, "a=1 b=2 c=3", ""),
    ("f.tsv", ESCAPED, "", 2, "", "--escape c"),
    ("f.tsv", ESCAPED, "--escape none", 0, r"1=C:\\tmp 2=a\tb 3=\N", ""),
    ("f.tsv", ESCAPED, "--escape c", 0, "1=C:\\tmp 2=a\tb", ""),
    ("f.tsv", "1\tC:\\Users\n", "", 0, r"1=C:\Users", ""),
    ("f.tsv", "id\tn\n1\t\\N\n", "--escape c --key-column id", 0, r#"1={"id":"1","n":null}"#, ""),
    ("-", "1,\"Lee, Ann\"\n", "", 0, "1=\"Lee, Ann\"", "--format csv"),
    ("-", "id,price\n1,2\n", "", 0, "1=2 id=price", "--format csv"),
    ("-", "1,{\"a\":1,\"b\":[\"c\",\"d\"]}\n", "", 0, r#"1={"a":1,"b":["c","d"]}"#, ""),
    ("f.csv", "id,city,name\n1,Oslo,A\nid,name,city\n2,B,Lima\n", NAMED, 2, "", "another order"),
    (
        "f.csv",
        "id,city\n1,Oslo\ncity,id\nLima,2\n\"ID\",\"City\"\n3,Rome\n",
        "--key-column id --value-column city --on-error continue",
        8,
        "1=Oslo 3=Rome",
        "2 records rejected",
    ),
    ("f.csv", "id,1,2\na,x,y\n", "--key-column id --value-column 2", 0, "a=x", "write 3 for"),
    ("f.csv", "id,2024\na,x\n", "--key-column id --value-column 2024", 2, "", "write 2 for"),
    ("f.csv", "a,b,v\nx|y,z,1\nx,y|z,2\n", COMPOUND, 2, "", "--keep-last"),
    ("f.csv", "a,b,v\nx,y,1|2\n", COMPOUND, 0, "x|y=1|2", ""),
    (
        "f.csv",
        "a,b,v\n1,23,x\n12,3,y\n",
        "--key-column a,b --value-column v --key-separator=",
        2,
        "",
        "--keep-last",
    ),
    (
        "f.jsonl",
        r#"{"key":"a","value":"1","ttl_ms":3600000}"#,
        "--ttl 30d",
        0,
        "a=1",
        "overrides --ttl",
    ),
    ("f.jsonl", r#"{"key":"a","value":"1","ttl_ms":null}"#, "--ttl 30d", 0, "a=1", ""),
    ("-", "KEY\tVALUE\na\t1\n", r"--separator \t", 2, "", "-o ndjson"),
    ("-", "KEY,VALUE,VERSION,PARTITION\na,1,0,0\n", "", 2, "", "-o ndjson"),
    ("-", "PARTITION  OFFSET  TIMESTAMP   KEY  VALUE\n", "", 2, "", "-o ndjson"),
    ("-", "KEY,VALUE\na,1\n", "", 2, "", "-o ndjson"),
    ("-", "KEY,VALUE\na,1\n", "--format delimited", 0, "KEY=VALUE a=1", ""),
    ("-", "KEY\tVALUE\na\t1\n", r"--separator \t --skip-lines 1", 0, "a=1", ""),
    ("f.txt", "a,1\r\nb,2\r", "", 0, "a=1 b=2", ""),
    ("f.csv", "1\t\"Lee, Ann\"\n2\t\"Bo, Li\"\n", "", 0, "1=Lee, Ann 2=Bo, Li", "split at"),
    ("f.tsv", "a\t1\nb\t2\tnote\n", "--value-column 2", 8, "a=1", "3 columns, expected 2"),
    ("f.tsv", "a\t1\tnote\nb\t2\nc\n", "--value-column 2 --ragged-rows", 8, "a=1 b=2", "1 columns"),
    ("f.jsonl", "{\"key\":\"a\",\"op\":\"delete\"}\n", "--if-absent", 1, "", "deletes its key"),
];

#[test]
#[ignore = "slow"]
fn input_is_read_as_meant_or_gets_a_message() {
    let node = Node::start();
    for (number, (name, content, options, code, stored, message)) in CASES.iter().enumerate() {
        node.done(&format!("collection create c{number} --partitions 1"));
        node.write(name, content);
        let line = format!("batch-put -c c{number} {name} {options}");
        let loaded = said(node.prepare(&line).write_stdin(*content));
        let pair = |row: &serde_json::Value| {
            format!("{}={}", row["key"].as_str().unwrap(), row["value"].as_str().unwrap())
        };
        let pairs: Vec<_> =
            node.documents(&format!("scan -c c{number}")).iter().map(pair).collect();
        let context = format!("{content:?} {options}: {}", loaded.stderr);
        assert_eq!((loaded.code, pairs.join(" ").as_str()), (*code, *stored), "{context}");
        assert!(loaded.stderr.contains(message), "{context}");
        assert_eq!(loaded.stderr.is_empty(), message.is_empty(), "{context}");
    }
}

#[test]
fn seconds_with_a_fraction_are_a_timestamp() {
    let node = Node::start();
    node.write("f.csv", "at,v\n1575413122.764317,a\n1575413123.5,b\n");
    node.done("produce c f.csv --create=1 --timestamp-column at");
    assert_eq!(node.done("consume c --exit-at-end -f %T,"), "1575413122764,1575413123500,");
}

#[test]
fn empty_string_that_deletes_its_key_is_reported() {
    let node = Node::start();
    node.write("f.csv", "k,v\n\"null\",\nempty,\"\"\n");
    let loaded = node.run("produce default f.csv --key-column k --value-column v --tombstone=");
    assert!(loaded.stderr.contains("line 3 has the empty string"), "{}", loaded.stderr);
}

#[test]
#[ignore = "slow"]
fn printed_milliseconds_are_copied_or_rejected() {
    let node = Node::start();
    node.write("line", "v\n");
    for (day, is_exact) in [("1970-01-01", true), ("1999-01-01", true), ("1970-01-20", false)] {
        node.done(&format!("produce a{day} line --create=1 --timestamp {day}"));
        let printed = node.done(&format!("consume a{day} --exit-at-end -o ndjson --time epoch-ms"));
        node.write("f.jsonl", printed);
        let copied = node.run(&format!("produce b{day} f.jsonl --create=1"));
        let time = node.done(&format!("consume b{day} --exit-at-end --columns timestamp"));
        assert_eq!(time.get(..day.len()), is_exact.then_some(day));
        assert_eq!(copied.stderr.contains("--time epoch-ms"), !is_exact, "{}", copied.stderr);
    }
}

// `jq '{key,value}'` turns a binary value into null.
#[test]
fn summary_of_a_load_reports_deletions() {
    let node = Node::start();
    node.write("f.jsonl", "{\"key\":\"a\",\"value\":null}\n{\"key\":\"b\",\"value\":\"\"}\n");
    for line in ["batch-put f.jsonl", "batch-put f.jsonl --dry-run", "produce default f.jsonl"] {
        assert!(node.done(line).contains("; 1 record is a deletion"), "{line}");
        assert_eq!(node.documents(line)[0]["deletions"], 1, "{line}");
    }
}

#[test]
#[ignore = "slow"]
fn local_zone_yields_to_a_stated_zone_and_warns_of_an_ambiguous_time() {
    let node = Node::start();
    node.done("collection create t --partitions 1 --no-index");
    for (time, format, utc, is_ambiguous) in [
        ("02:30:00", "%FT%T", "01:30:00", true),
        ("03:00:00", "%FT%T", "02:00:00", false),
        ("02:30:00Z", "%FT%TZ", "02:30:00", false),
        ("02:30:00+00:00", "%FT%T+00:00", "02:30:00", false),
        ("12:00:00(UTC)", "%FT%T(UTC)", "12:00:00", false),
    ] {
        node.write("f.csv", format!("at,v\n2024-10-27T{time},a\n"));
        let line = format!(
            "produce t f.csv --time local --timestamp-column at --timestamp-format {format}"
        );
        let loaded = said(node.prepare(&line).env("TZ", "CET-1CEST,M3.5.0,M10.5.0/3"));
        assert_eq!(
            loaded.stderr.contains("occurs twice"),
            is_ambiguous,
            "{time}: {}",
            loaded.stderr
        );
        let stored = node.done("consume t --exit-at-end --columns timestamp");
        assert!(stored.lines().last().unwrap().contains(utc), "{time}: {stored}");
    }
}
