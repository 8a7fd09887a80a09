//! Truncations and retentions that would delete records which a group has not read.

use prkdb_client::{Client, ClientOptions, Consumer};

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
fn warning_precedes_the_confirmation_and_lists_only_groups_with_unread_records() {
    let node = Node::start();
    add_events(&node);
    commit(&node, "billing", &[4, 10]);
    commit(&node, "reports", &[10, 10]);
    let warning = "warning: group 'billing' has not read offsets 4 to 9 of events/0; to keep them, add --keep-unread\n";
    let line = "collection truncate events --before latest -q";
    let unconfirmed = node.run(line);
    assert!(
        unconfirmed.code == 9 && unconfirmed.stderr.starts_with(warning),
        "{}",
        unconfirmed.stderr
    );
    let planned = node.run(&format!("{line} --dry-run"));
    assert_eq!((planned.code, planned.stderr.as_str()), (0, warning));
    assert_eq!(starts(&node), "0 0 ");
    assert!(
        node.run("collection truncate default --before 0 --dry-run")
            .stderr
            .contains("deletes each key")
    );
    assert_eq!(node.run(&format!("{line} --dry-run --partition 1")).stderr, "");
    assert_eq!(node.run(&format!("{line} --dry-run --partition 2")).code, 3);
    assert_eq!(node.run("collection truncate events --before @2020-01-01 --yes -q").stderr, "");
    let shortened = node.run("collection alter events --retention 1d").stderr;
    assert!(shortened.contains("have not read: 'billing'\n"), "{shortened}");
    assert!(!node.run("collection alter events --retention 2d").stderr.contains("billing"));
    let done = node.run(&format!("{line} --yes"));
    assert_eq!((done.text(), done.stderr.as_str()), (planned.text(), warning));
    assert_eq!(starts(&node), "10 10 ");
}

#[test]
#[ignore = "slow"]
fn warning_lists_at_most_ten_groups() {
    let node = Node::start();
    add_events(&node);
    (0..12).for_each(|number| commit(&node, &format!("g{number}"), &[1, 1]));
    let warnings = node.run("collection truncate events --before 2 --dry-run").stderr;
    let each = "has not read offset 1 of events/0, and records of 1 more partition;";
    assert!(warnings.matches(each).count() == 10 && warnings.contains("12 groups"), "{warnings}");
}

#[test]
fn failed_lookup_of_the_groups_is_only_a_warning() {
    let node = Fake::new();
    let said = node.run("collection truncate default --before latest --dry-run");
    assert!(
        said.code == 0 && said.stderr.contains("cannot check whether consumer groups"),
        "{}",
        said.stderr
    );
}

#[test]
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
fn results_that_omit_groups_or_offsets_of_other_users_cause_a_warning_without_their_names() {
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
    let is_warned = |user: &str, line: &str| {
        let done = node.run(&format!("{line} --token-file {user}"));
        assert!(done.code == 0 && !done.stderr.contains("tax."), "{line}: {}", done.stderr);
        done.stderr.contains("may not see")
    };
    let (lag, reset) = (
        "consumer lag shop.billing --fail-above 5",
        "reset-offset shop.billing --to-earliest --dry-run",
    );
    let all_topics = format!("{reset} --all-topics");
    let truncate = "collection truncate shop.orders --before latest --dry-run";
    for line in [truncate, lag, &all_topics] {
        assert_eq!(["shop", "all"].map(|user| is_warned(user, line)), [true, false], "{line}");
    }
    assert!(is_warned("shop", "collection alter shop.orders --retention 1d --yes"));
    assert!(!is_warned("shop", &format!("{reset} --topic shop.orders")));
    node.must("collection drop tax.rates --confirm tax.rates");
    assert!(!is_warned("shop", lag));
}
