//! The JSON lines that a command prints can be loaded again, and give the same state.

use std::collections::BTreeMap;

use prkdb_testkit::Rng;
use serde_json::{Value, json};

use crate::{serve::Node, support::said};

const TIME_STYLES: [&str; 3] = ["utc", "local", "epoch-ms"];
const HOUR_MS: u64 = 3_600_000;
/// Base64 of keys and values: text, JSON, escapes, a dash, NUL, and bytes that are not UTF-8.
const KEYS: [&str; 8] = ["YQ==", "LQ==", "Ywpk", "/wA=", "XHQ=", "IiI=", "AA==", "w6Q="];
const VALUES: [&str; 7] = ["", "LQ==", "bnVsbA==", "eyJhIjogMX0=", "DQo=", "gIE=", "4oCu"];

/// A key's value, and its time to live in hours.
type Keys = BTreeMap<String, (String, Option<u64>)>;

fn field(document: &Value, name: &str) -> String {
    format!("{} {}", document[name], document[format!("{name}_b64")])
}

impl Node {
    fn keys(&self, collection: &str) -> Keys {
        let entry = |row: Value| {
            let hours = row["ttl_ms"].as_u64().map(|ms| ms.div_ceil(HOUR_MS));
            (field(&row, "key"), (field(&row, "value"), hours))
        };
        self.documents(&format!("scan -c {collection}")).into_iter().map(entry).collect()
    }

    /// Writes the JSON lines of a reader, whose local zone is not UTC, to the file `printed.jsonl`.
    fn print(&self, reader: &str) {
        let run = said(self.prepare(&format!("{reader} -o ndjson")).env("TZ", "JST-9"));
        assert_eq!(run.code, 0, "{reader}: {}", run.stderr);
        self.write("printed.jsonl", run.stdout);
    }

    /// Returns the records of each partition in order.
    fn records(&self, collection: &str) -> Vec<Value> {
        let mut records = self.documents(&format!("consume {collection} --exit-at-end"));
        records.sort_by_key(|record| record["partition"].as_u64());
        for record in &mut records {
            record["collection"].take();
        }
        records
    }

    /// Writes random puts and deletions in three ways.
    fn write_randomly(&self, collection: &str, random: &mut Rng) {
        let mut lines = Vec::new();
        for _ in 0..24 {
            let mut headers = vec![json!(["h", random.pick(&VALUES)]), json!(["none", null])];
            headers.truncate(random.below(3));
            let mut line = json!({"key_b64": random.pick(&KEYS), "value": null});
            if random.below(5) > 0 {
                line = json!({"key_b64": line["key_b64"], "value_b64": random.pick(&VALUES)});
                // "never", and two hours.
                let ttl = random.pick(&[None, Some("bmV2ZXI="), Some("NzIwMDAwMA==")]);
                headers.extend(ttl.map(|ttl| json!(["prkdb.ttl-ms", ttl])));
            }
            line["headers_b64"] = headers.into();
            lines.push(line.to_string());
        }
        self.write("random.jsonl", lines.join("\n"));
        self.done(&format!("produce {collection} random.jsonl"));
        for command in ["put --ttl never", "put --ttl 3h", "put", "persist", "expire --in 4h"] {
            let value = if command.starts_with("put") { "dg==" } else { "" };
            let key = random.pick(&KEYS);
            let said =
                self.run(&format!("{command} -c {collection} --encoding base64 {key} {value}"));
            assert!(matches!(said.code, 0 | 3), "{command}: {}", said.stderr);
        }
    }
}

#[test]
#[ignore = "slow"]
fn printed_records_load_into_the_same_state() {
    let (node, mut random) = (Node::start(), Rng::from_env());
    for (round, default) in ["", "--ttl 1h"].into_iter().enumerate() {
        let source = format!("source{round}");
        node.done(&format!("collection create {source} --partitions 2 {default}"));
        let start = node.run(&format!("watch -c {source} --exit-at-end")).stderr;
        let token = start.split_whitespace().last().unwrap();
        node.write_randomly(&source, &mut random);
        let expected = node.keys(&source);
        let exists = |key: &&str| {
            node.run(&format!("get -c {source} --encoding base64 --exists {key}")).code == 0
        };
        let present: Vec<_> = KEYS.into_iter().filter(exists).collect();
        let readers = [
            format!("get -c {source} --encoding base64 {}", present.join(" ")),
            format!("scan -c {source}"),
            format!("watch -c {source} --initial --exit-at-end"),
            format!("watch -c {source} --from {token} --exit-at-end"),
            format!("consume {source} --exit-at-end"),
        ];
        for (number, reader) in readers.iter().enumerate() {
            let strings = random.pick(&["", "--json-int-strings"]);
            let time = random.pick(&TIME_STYLES);
            node.print(&format!("{reader} {strings} --time {time}"));
            let mut loaders = vec!["batch-put -c", "produce"];
            // Only these three print each key once, and no deletions.
            loaders.extend((number < 3).then_some("batch-put --if-absent -c"));
            for (other, loader) in loaders.into_iter().enumerate() {
                let copy = format!("copy{round}{number}{other}");
                let partitions = 1 + random.below(3);
                node.done(&format!("collection create {copy} --partitions {partitions} {default}"));
                node.done(&format!("{loader} {copy} printed.jsonl"));
                assert_eq!(node.keys(&copy), expected, "{reader} | {loader} ({default})");
            }
        }
        for time in TIME_STYLES {
            let copy = format!("log{round}{time}");
            node.print(&format!("consume {source} --exit-at-end --time {time}"));
            node.done(&format!("collection create {copy} --partitions 2 --no-index"));
            let mut load = node.prepare(&format!("produce {copy} printed.jsonl --time {time}"));
            assert_eq!(said(load.env("TZ", "EST5")).code, 0);
            assert_eq!(node.records(&copy), node.records(&source), "{time}");
        }
    }
}

#[test]
fn default_plain_output_is_refused_unless_options_describe_it() {
    let node = Node::start();
    node.done("put k v");
    node.done("collection create copy");
    for reader in ["scan", "watch --initial --exit-at-end", "consume default --exit-at-end"] {
        let printed = node.done(reader);
        node.write("printed.tsv", &printed);
        for loader in [
            "produce copy",
            "produce copy printed.tsv",
            "batch-put -c copy",
            r"batch-put -c copy --separator \t",
        ] {
            let run = said(node.prepare(loader).write_stdin(printed.clone()));
            assert!(
                run.code == 2 && run.stderr.contains("-o ndjson |"),
                "{reader} | {loader}: {}",
                run.stderr
            );
        }
    }
    assert!(node.records("copy").is_empty());
    node.done("produce copy printed.tsv --format lines --dry-run");
    node.done("batch-put -c copy printed.tsv --key-column KEY --value-column VALUE");
    assert_eq!(node.keys("copy"), node.keys("default"));
}

#[test]
#[ignore = "slow"]
fn null_ttl_leaves_the_decision_to_the_option_or_the_collection_unless_a_command_printed_it() {
    let node = Node::start();
    node.done("collection create c --ttl 1h");
    for (members, option, hours) in [
        (r#""ttl_ms":null"#, "", Some(1)),
        (r#""ttl_ms":null,"schema":"prkdb.scan/1""#, "", None),
        (r#""ttl_ms":null,"schema":"prkdb.scan/1""#, "--ttl 2h", Some(2)),
        (r#""ttl_ms":"never""#, "--ttl 2h", None),
        (r#""op":"put""#, "--ttl never", None),
    ] {
        node.write("line.jsonl", format!(r#"{{"key":"k","value":"v",{members}}}"#));
        node.done(&format!("batch-put -c c line.jsonl {option}"));
        assert_eq!(node.keys("c").into_values().next().unwrap().1, hours, "{members} {option}");
    }
}

#[test]
#[ignore = "slow"]
fn copy_to_other_partitions_warns_unless_the_key_decides() {
    let node = Node::with_data();
    node.write("users.jsonl", node.done("consume users --exit-at-end -o ndjson"));
    for (name, option, warns) in [("kept", "", true), ("spread", "--repartition", false)] {
        node.done(&format!("collection create {name} --partitions 16 --no-index"));
        let said = node.run(&format!("produce {name} users.jsonl {option}"));
        assert_eq!(
            (said.code, said.stderr.contains("--repartition")),
            (0, warns),
            "{}",
            said.stderr
        );
        assert_eq!(node.records(name).iter().all(|record| record["partition"] == 0), warns);
    }
}
