//! Records that `consume`, kcat and rpk have printed are loaded again.

use serde_json::{Value, json};

use crate::serve::Node;

const KCAT: &str = r#"{"topic":"t","partition":7,"offset":0,"tstype":"create","ts":5,"broker":1,"headers":["h","1","h","2"],"key":"a","payload":"x"}
{"topic":"t","partition":7,"offset":1,"tstype":"create","ts":6,"broker":1,"key":"b","payload":null}
"#;
const RPK: &str = r#"{"topic":"t","key":"a","value":"x","headers":[{"key":"h","value":"1"},{"key":"h","value":"2"}],"timestamp":5,"partition":7,"offset":0}
{"topic":"t","key":"b","timestamp":6,"partition":7,"offset":1}
"#;

#[test]
#[ignore = "slow"]
fn dumps_of_kcat_and_rpk_keep_keys_times_headers_and_tombstones() {
    let node = Node::start();
    let parsed = |line| serde_json::from_str::<Value>(line).unwrap();
    let indented: Vec<_> = RPK.lines().map(|line| format!("{:#}\n", parsed(line))).collect();
    let older_kcat = KCAT.replace(r#"["h","1","h","2"]"#, r#"{"h":"1","h":"2"}"#);
    for dump in [KCAT, &older_kcat, RPK, &indented.concat()] {
        node.stores("dump", dump.as_bytes(), &["--format", "jsonl"], "x\n\n");
        assert_eq!(node.done("consume in --exit-at-end -f %k/%T/%h;"), "a/5/h=1,h=2;b/6/;");
        node.done("put b old");
        node.done("batch-put dump --format jsonl");
        assert_eq!(node.done("scan --columns key"), "a\n");
        assert!(node.run("produce in dump").stderr.contains("pass --format jsonl"));
    }
}

#[test]
fn a_dump_that_has_lost_bytes_is_refused() {
    let node = Node::start();
    let with = |value| RPK.replace(r#""value":"x""#, value).into_bytes();
    node.refuses("d.jsonl", &with(r#""value_size":1"#), (1, "--meta-only"));
    node.refuses("d.jsonl", &with(r#""value":"\ufffd""#), (1, "not UTF-8"));
    node.stores("d.jsonl", &with(r#""value":"\\ufffd""#), &[], "\\ufffd\n\n");
}

#[test]
fn in_a_range_collection_the_key_decides_the_partition_of_a_copy() {
    let node = Node::start();
    node.done("collection create users --partitioner range");
    node.done("collection create copy --partitioner range --split-keys m");
    node.done("put -c users zoe 1");
    node.write("users.jsonl", node.done("consume users --exit-at-end -o jsonl"));
    node.done("produce copy users.jsonl");
    let copied: Value = serde_json::from_str(&node.done("get -c copy zoe -o jsonl")).unwrap();
    assert_eq!((&copied["partition"], &copied["value"]), (&json!(1), &json!("1")));
    assert_eq!(node.run("produce copy users.jsonl --partition 0").code, 1);
}
