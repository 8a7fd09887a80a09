//! Conditional writes and deletions in bulk: each record has its own result, although the records share requests.

use std::{collections::BTreeMap, fs};

use prkdb_client::{Client, ClientOptions, Consumer, ConsumerOptions};
use serde_json::Value;

use crate::{serve::Node, support::lines};

fn contents(node: &Node) -> BTreeMap<String, String> {
    let rows = node.done("scan -c c -f %k=%v\\n");
    let pairs = rows.lines().map(|row| row.split_once('=').unwrap());
    pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

fn json(node: &Node, line: &str, code: i32) -> Value {
    let said = node.run(&format!("{line} -c c -o json"));
    assert_eq!(said.code, code, "{}", said.stderr);
    serde_json::from_slice(&said.stdout).unwrap()
}

/// Returns the number of records in each batch of the collection.
async fn batch_sizes(node: &Node) -> Vec<u32> {
    let client = Client::connect(ClientOptions::at(&node.address).unwrap()).await.unwrap();
    let ends = client.list_offsets("c", Vec::new()).await.unwrap();
    let until = ends.iter().map(|it| (it.partition, it.log_end)).collect();
    let options = ConsumerOptions { until, ..Default::default() };
    let mut consumer = Consumer::open(&client, "c", options).await.unwrap();
    let mut sizes = Vec::new();
    while let Some(batch) = consumer.next_batch().await.unwrap() {
        sizes.push(batch.record_count());
    }
    sizes
}

#[tokio::test]
async fn load_if_absent_revert_and_delete_share_batches_and_count_each_key() {
    let node = Node::start();
    node.done("collection create c");
    node.write("old", lines(30, |number| format!("k{},old", number * 100)));
    node.done("batch-put -c c old");
    let old = contents(&node);
    // The last 500 lines repeat keys, some of them within one batch.
    node.write("new", lines(5000, |number| format!("k{},{number}", number % 4500)));
    let load = json(&node, "batch-put new --if-absent --on-error continue --rejects rejects", 8);
    assert_eq!((&load["put"], &load["rejected"]), (&4470.into(), &530.into()));
    let mut expected: BTreeMap<_, _> =
        (0..4500).map(|it| (format!("k{it}"), it.to_string())).collect();
    expected.extend(old.clone());
    assert_eq!(contents(&node), expected);
    let rejected = (0..5000).filter(|it| *it >= 4500 || (it % 100 == 0 && *it < 3000));
    let rejected: Vec<_> = rejected.map(|it| format!("k{},{it}", it % 4500)).collect();
    let rejects = fs::read_to_string(node.home.dir.path().join("rejects")).unwrap();
    assert_eq!(rejects.lines().collect::<Vec<_>>(), rejected);

    json(&node, &format!("revert {} --yes", load["writer"].as_str().unwrap()), 0);
    assert_eq!(contents(&node), old);

    let keys: Vec<_> = (0..300).chain([0, 200]).map(|it| format!("k{it}")).collect();
    let deletion = json(&node, &format!("delete {}", keys.join(" ")), 0);
    assert_eq!(deletion["deleted"], 3);
    let missing = keys.iter().enumerate().filter(|(at, _)| at % 100 != 0 || *at >= 300);
    assert_eq!(deletion["missing"], missing.map(|(_, key)| key.as_str()).collect::<Value>());
    let sizes = batch_sizes(&node).await;
    assert_eq!(sizes.iter().sum::<u32>(), 30 + 2 * 4470 + 3);
    assert!(sizes.len() < 60 && sizes.iter().all(|size| *size <= 1000), "{sizes:?}");
}

#[tokio::test]
#[ignore = "slow"]
async fn load_if_absent_stores_every_record_before_the_first_existing_key() {
    for partitions in [1, 3] {
        let node = Node::start();
        node.done(&format!("collection create c --partitions {partitions}"));
        node.done("put -c c k0150 old");
        node.write("new", lines(1000, |number| format!("k{number:04},new")));
        let load = json(&node, "batch-put new --if-absent --batch-size 100 --concurrency 1", 8);
        let stored = contents(&node);
        assert_eq!((&load["put"], &load["rejected"]), (&(stored.len() - 1).into(), &1.into()));
        assert!((0..150).all(|number| stored[&format!("k{number:04}")] == "new"));
        // Only the runs of other partitions are in flight with the refused one.
        let last = if partitions == 1 { "k0150" } else { "k0199" };
        assert!(stored["k0150"] == "old" && stored.keys().all(|key| key.as_str() <= last));
    }
}

// The error named the malformed line, so a user who continued there missed the records after the existing key.
#[test]
fn load_if_absent_reports_an_existing_key_before_a_later_malformed_line() {
    let node = Node::start();
    node.done("put b old");
    node.write("new", "a,1\nb,2\nc,3\nmalformed\n");
    for options in ["", "--on-error continue"] {
        let said = node.run(&format!("batch-put new --if-absent --format delimited {options}"));
        assert!(said.stderr.contains("new:2: the key has a value"), "{}", said.stderr);
        node.done("delete a c");
    }
}

#[tokio::test]
async fn runs_respect_the_batch_size_and_the_limit_of_a_message() {
    let node = Node::start();
    node.done("collection create c --partitions 1");
    node.write("small", lines(70, |number| format!("s{number},v")));
    node.done("batch-put -c c small --if-absent --batch-size 7");
    assert_eq!(batch_sizes(&node).await, [7; 10]);
    let value = "v".repeat(400_000);
    node.write("large", lines(5, |number| format!("l{number},{value}")));
    node.done("batch-put -c c large --if-absent");
    let mut sizes = batch_sizes(&node).await.split_off(10);
    sizes.sort_unstable();
    assert_eq!(sizes, [1, 2, 2]);
}
