//! Truncations and retentions that would delete records which a group has not read.

use prkdb_client::{Client, ClientOptions, Consumer};
use prkdb_types::{Batch, ProducerStamp};

use crate::{fake::Fake, serve::Node, support::lines};

/// Creates the collection `events`, with ten records in each of two partitions.
fn add_events(node: &Node) {
    node.must("collection create events --no-index --partitions 2");
    node.write("ten", lines(10, |number| number.to_string()));
    node.must("produce events ten --partition 0");
    node.must("produce events ten --partition 1");
}

fn commit(node: &Node, group: &str, offsets: &[u64]) {
    let rows =
        offsets.iter().enumerate().map(|(number, offset)| format!("events,{number},{offset}"));
    node.write("offsets", rows.collect::<Vec<_>>().join("\n"));
    node.must(&format!("reset-offset {group} --allow-new --from-file offsets --yes"));
}

fn starts(node: &Node) -> String {
    node.must("collection describe events --columns log-start").replace('\n', " ")
}

#[test]
fn refusal_precedes_the_confirmation_and_lists_only_groups_with_unread_records() {
    let node = Node::start();
    add_events(&node);
    commit(&node, "billing", &[4, 10]);
    commit(&node, "reports", &[10, 10]);
    let line = "collection truncate events --before latest";
    for option in ["", "--dry-run", "--yes"] {
        let words = [
            "records: 'billing' (from offset 4 of partition 0)\n",
            "--keep-unread",
            "--drop-unread",
        ];
        node.exits(&format!("prkdb {line} {option}"), 7, &words);
    }
    assert_eq!(starts(&node), "0 0 ");
    assert!(
        node.run("collection truncate default --before 0 --dry-run")
            .stderr
            .contains("deletes each key")
    );
    assert_eq!(node.run(&format!("{line} --dry-run --partition 1 -q")).stderr, "");
    assert_eq!(node.run(&format!("{line} --dry-run --partition 2")).code, 3);
    assert_eq!(node.run("collection truncate events --before @2020-01-01 --yes -q").stderr, "");
    node.exits("prkdb collection alter events --retention 1d", 9, &["'billing'"]);
    node.done("collection alter events --retention 1d --yes");
    node.done("collection alter events --retention 2d");
    node.done(&format!("{line} --drop-unread --yes"));
    assert_eq!(starts(&node), "10 10 ");
}

#[test]
#[ignore = "slow"]
fn refusal_does_not_list_every_group() {
    let node = Node::start();
    add_events(&node);
    (0..12).for_each(|number| commit(&node, &format!("g{number}"), &[1, 1]));
    let refusal = node.run("collection truncate events --before 2 --dry-run").stderr;
    assert!((1..12).contains(&refusal.matches("from offset 1").count()), "{refusal}");
}

#[test]
fn failed_lookup_of_the_groups_stops_a_truncation() {
    let node = Fake::new();
    let batch = Batch::single(ProducerStamp::NONE, 0, None, Some(b"unread"), &[]).unwrap();
    node.state().stream.push(0, batch);
    let said = node.run("collection truncate default --before latest --dry-run");
    assert!(said.code != 0 && said.stderr.contains("--drop-unread"), "{}", said.stderr);
}

// A mistyped offset deleted all records, with a warning.
#[test]
fn offset_after_the_end_is_refused() {
    let node = Node::start();
    add_events(&node);
    node.exits("prkdb collection truncate events --before 11 --yes", 2, &["--before latest"]);
    assert_eq!(starts(&node), "0 0 ");
    node.done("collection truncate events --before 10 --yes");
    assert_eq!(starts(&node), "10 10 ");
}

#[test]
#[ignore = "slow"]
fn keep_unread_truncates_each_partition_at_its_slowest_group() {
    let node = Node::start();
    add_events(&node);
    let line = "collection truncate events --keep-unread --yes --no-headers --before";
    assert_eq!(node.run(&format!("{line} latest")).code, 7, "no group counts");
    commit(&node, "billing", &[4, 9]);
    commit(&node, "reports", &[7]);
    let planned = node.run(&format!("{line} 8 --dry-run"));
    assert_eq!(starts(&node), "0 0 ");
    let done = node.run(&format!("{line} 8"));
    assert_eq!([planned.text(), done.text()], ["0\t4\t4\n1\t0\t0\n"; 2]);
    assert!(done.stderr.ends_with("have not read: 'billing', 'reports'\n"), "{}", done.stderr);
    commit(&node, "reports", &[7, 10]);
    assert_eq!(node.done(&format!("{line} 8 --partition 1")), "1\t8\t8\n");
    assert!(!node.run(&format!("{line} 1000")).stderr.contains("warning"));
    assert_eq!(starts(&node), "4 9 ");
    node.done("collection create users --partitioner range");
    let ranges = node.run("collection truncate users --keep-unread --yes --before latest");
    assert!(ranges.code == 7 && ranges.stderr.contains("key ranges"), "{}", ranges.stderr);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn member_without_a_commit_keeps_all_records() {
    let node = Node::start();
    add_events(&node);
    commit(&node, "billing", &[10, 10]);
    // A member commits its starting offsets when it first reads, and this one never does.
    let client = Client::connect(ClientOptions::at(&node.address).unwrap()).await.unwrap();
    let _member = Consumer::builder().group("new").topics(["events"]).join(&client).await.unwrap();
    assert_eq!(node.done("consumer describe new --no-headers"), "");
    let kept = node.run("collection truncate events --keep-unread --yes --before latest");
    assert!(kept.code == 0 && kept.stderr.contains("'new'"), "{}", kept.stderr);
    assert_eq!(starts(&node), "0 0 ");
}

#[test]
#[ignore = "slow"]
fn keep_unread_needs_a_role_that_sees_all_groups() {
    let node = Node::secured();
    add_events(&node);
    commit(&node, "events", &[9, 9]);
    commit(&node, "hidden", &[3, 3]);
    node.must("user create cron --role owner:events");
    node.write("token", node.must("token create --user cron"));
    node.write("ca.pem", node.must("auth ca"));
    let line = "collection truncate events --keep-unread --yes --before latest --token-file token --tls-ca ca.pem --no-headers";
    let denied = node.run(line);
    assert!(
        denied.code == 6 && denied.stderr.contains("user grant cron monitor"),
        "{}",
        denied.stderr
    );
    node.must("user grant cron monitor");
    assert_eq!(node.done(line), "0\t3\t3\n1\t3\t3\n");
}

#[test]
#[ignore = "slow"]
fn groups_and_offsets_of_other_users_count_without_their_names() {
    let node = Node::secured();
    for name in ["shop.orders", "tax.rates"] {
        node.must(&format!("collection create {name} --partitions 1"));
        node.must(&format!("put -c {name} k v"));
        node.must(&format!(
            "reset-offset shop.billing --topic {name} --to-earliest --allow-new --yes"
        ));
    }
    node.write("shop", node.must("user create shop --role owner:shop.*"));
    node.write("all", node.must("user create all --role owner:*"));
    let code = |user: &str, line: &str| {
        let done = node.run(&format!("{line} --token-file {user}"));
        assert!(user == "all" || !done.stderr.contains("tax."), "{line}: {}", done.stderr);
        done.code
    };
    let lag = "consumer lag shop.billing --fail-above 5";
    let reset = "reset-offset shop.billing --to-earliest --dry-run";
    for (line, refused) in [(lag, 10), (&format!("{reset} --all-topics"), 6)] {
        assert_eq!(["shop", "all"].map(|user| code(user, line)), [refused, 0], "{line}");
    }
    assert_eq!(code("shop", &format!("{reset} --topic shop.orders")), 0);
    let listed = node.done("consumer list --columns lag --no-headers --token-file shop");
    assert_eq!(listed, "-\n");
    node.must("collection drop tax.rates --confirm tax.rates");
    assert_eq!(code("shop", lag), 0);

    node.must("reset-offset shop.billing --topic shop.orders --to-latest --yes");
    node.must("reset-offset tax.audit --topic shop.orders --to-earliest --allow-new --yes");
    assert_eq!(code("shop", "collection truncate shop.orders --before latest --yes"), 7);
    assert_eq!(code("shop", "collection alter shop.orders --retention 1d"), 9);
}
