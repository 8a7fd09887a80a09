//! Reads of records over HTTP: lists of several pages, and the position after a page.

use std::process::Command;

use prkdb_testkit::{TIME_LIMIT, free_addresses, wait_until};
use serde_json::{Value, json};

use crate::{
    serve::Node,
    support::{Home, lines},
};

/// Starts a node, and returns it with the URL of the records of the collection `c`.
fn start() -> (Node, String) {
    let http = free_addresses(1)[0].to_string();
    let node = Node::spawned(Home::new(), |dir| {
        let mut command =
            prkdb_testkit::serve(env!("CARGO_BIN_EXE_prkdb"), dir, &dir.join("node.log"));
        command.args(["--listen", "127.0.0.1:0", "--http", &http, "--data-dir", "d"]);
        command
    });
    (node, format!("http://{http}/v1/collections/c/records"))
}

/// Returns the JSON documents of a response, which must be successful and complete.
fn get(url: &str, media_type: &str) -> Vec<Value> {
    let output = Command::new("curl")
        .args(["-q", "-sS", "--fail-with-body", "--noproxy", "*"])
        .args(["--max-time", &TIME_LIMIT.as_secs().to_string()])
        .args(["-H", &format!("Accept: {media_type}"), url])
        .output()
        .unwrap();
    assert!(output.status.success(), "{url}: {}", String::from_utf8_lossy(&output.stderr));
    serde_json::Deserializer::from_slice(&output.stdout).into_iter().map(Result::unwrap).collect()
}

#[test]
#[ignore = "slow"]
fn json_lines_have_the_records_of_all_pages_unless_a_limit_is_set() {
    const RECORDS: u32 = 200;
    let (node, url) = start();
    // A page has 8 MiB, so these records need three pages.
    node.write("large", lines(RECORDS, |_| "x".repeat(100_000)));
    node.done("produce c large --create=1");
    let offsets = |query: &str| -> Vec<u64> {
        let records = get(&format!("{url}?from=earliest{query}"), "application/x-ndjson");
        records.iter().map(|record| record["offset"].as_u64().unwrap()).collect()
    };
    let all: Vec<u64> = (0..RECORDS.into()).collect();
    assert_eq!(offsets(""), all);
    let first_page = offsets("&limit=1000");
    assert!((1..all.len() / 2).contains(&first_page.len()) && all.starts_with(&first_page));
}

#[test]
#[ignore = "slow"]
fn next_position_is_the_log_end_if_compaction_has_removed_the_last_records() {
    let (node, url) = start();
    node.done("collection create c --partitions 1 --cleanup compact --tombstone-retention 1ms");
    for line in ["put -c c ada kept", "put -c c zoe gone", "delete -c c zoe"] {
        node.done(line);
    }
    wait_until("the tombstone is removed", || {
        node.run("clean c");
        node.done("consume c --exit-at-end -f %k,") == "ada,"
    });
    let page = |query: &str| {
        let page = get(&format!("{url}?from=earliest{query}"), "application/json").remove(0);
        json!([page["items"].as_array().unwrap().len(), page["next"]])
    };
    assert_eq!(page(""), json!([1, "0:3"]));
    assert_eq!(page("&limit=1"), json!([1, "0:1"]), "a full page ends after its last record");
}
