//! The audit log records what has changed, and commands mention the credentials that stay valid or end.
//! `tests/cluster/security/audit` has one row for each request.

use std::{collections::BTreeMap, fs};

use prkdb_client::{Client, ClientOptions, Credentials, wire};
use prkdb_testkit::wait_until;
use serde_json::Value;

use crate::{
    serve::Node,
    support::{lines, said},
};

/// Stops the node, so that it writes its counted commits. Returns the object and the count of each line of a call.
fn audit_log(mut node: Node, call: &str) -> Vec<String> {
    node.signal("-TERM");
    assert_eq!(node.ended(), Some(0));
    let log = fs::read_to_string(node.home.dir.path().join("d/audit.log")).unwrap();
    let lines = log.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let lines = lines.filter(|line| line["call"].as_str().unwrap().contains(call));
    lines.map(|line| format!("{} x{}", line["object"].as_str().unwrap(), line["count"])).collect()
}

/// The commands save round trips, which must neither add a refused call nor change which call is refused.
#[test]
#[ignore = "slow"]
fn refused_key_commands_have_one_line_for_each_call() {
    let mut node = Node::secured();
    node.must("collection create other");
    let user = |name: &str, role: &str| node.must(&format!("user create {name} --role {role}"));
    let tokens = [user("ann", "reader:other"), user("bob", "reader:default"), user("eve", "admin")];
    node.must(&format!("token revoke {}", tokens[2].trim()));
    for token in &tokens {
        for line in ["put k v", "delete k", "expire k", "persist k", "get k", "ttl k"] {
            let may_read = *token == tokens[1] && ["get k", "ttl k"].contains(&line);
            let said = said(node.prepare(line).env("PRKDB_TOKEN", token.trim()));
            assert_eq!(said.code, if may_read { 3 } else { 6 }, "{line}: {}", said.stderr);
        }
    }
    node.signal("-TERM");
    assert_eq!(node.ended(), Some(0));
    let mut counts = BTreeMap::new();
    for line in fs::read_to_string(node.home.dir.path().join("d/audit.log")).unwrap().lines() {
        let line: Value = serde_json::from_str(line).unwrap();
        let [user, call, result] = ["user", "call", "result"].map(|it| line[it].as_str().unwrap());
        if result != "ok" {
            let count = counts.entry(format!("{result} {user} {call}")).or_insert(0);
            *count += line["count"].as_u64().unwrap();
        }
    }
    let expected = [
        ("permission_denied ann Admin/Metadata", 2),
        ("permission_denied ann Kv/Exchange", 2),
        ("permission_denied ann Kv/Expire", 2),
        ("permission_denied bob Kv/Exchange", 2),
        ("permission_denied bob Kv/Expire", 2),
        // Six greetings and two lookups.
        ("unauthenticated anonymous caller Admin/Metadata", 8),
        ("unauthenticated anonymous caller Kv/Exchange", 2),
        ("unauthenticated anonymous caller Kv/Expire", 2),
    ];
    assert_eq!(counts, expected.map(|(line, count)| (line.to_owned(), count)).into());
}

// The log compared with the caller's last line, so the rewinds of further partitions were only counted.
#[tokio::test]
async fn each_commit_below_the_stored_offset_has_its_own_line() {
    let node = Node::secured();
    node.write("values", lines(10, |it| it.to_string()));
    (0..2).for_each(|it| drop(node.must(&format!("produce t values --create=2 --partition {it}"))));
    let token = Credentials::token(node.must("user create ann --role reader:*").trim()).unwrap();
    let options = ClientOptions::at(&node.address).unwrap().with_credentials(Some(token));
    let client = Client::connect(options).await.unwrap();
    let collection_id = client.partitions("t").await.unwrap().collection().id;
    let mut stored = BTreeMap::new();
    for offsets in
        [&[(0, 8), (1, 8)][..], &[(0, 1)], &[(0, 2), (1, 1)], &[(0, 2)], &[(0, 9), (1, 9)]]
    {
        let offset = |&(partition, offset)| wire::CommittedOffset {
            partition,
            offset,
            continues: stored.insert(partition, offset),
        };
        let (group, collection, offsets) =
            ("g".to_owned(), "t".to_owned(), offsets.iter().map(offset).collect());
        let request = wire::CommitOffsetsRequest {
            group,
            collection,
            collection_id,
            offsets,
            ..Default::default()
        };
        client.commit_offsets(request).await.unwrap();
    }
    drop(client);
    let expected = [
        "t/0 offset 8, t/1 offset 8 x1",
        "t/0 offset 1 x1",
        "t/0 offset 2, t/1 offset 1 x1",
        "t/0 offset 9, t/1 offset 9 x2",
    ];
    let found = tokio::task::spawn_blocking(|| audit_log(node, "Commit")).await.unwrap();
    assert_eq!(found, expected.map(|it| format!("group 'g', {it}")));
}

#[test]
#[ignore = "slow"]
fn truncation_that_deletes_only_inherited_keys_is_a_change() {
    let node = Node::secured();
    node.must("collection create r --partitioner range --colocate");
    ["a", "x"].iter().for_each(|key| drop(node.must(&format!("put -c r {key} v"))));
    node.must("partition split r:0 --at m --wait --yes");
    (0..2)
        .for_each(|_| drop(node.must("collection truncate r --partition 1 --before latest --yes")));
    let log = audit_log(node, "Truncate");
    let is_unchanged: Vec<_> = log.iter().map(|line| line.contains("unchanged")).collect();
    assert_eq!(is_unchanged, [false, true], "{log:?}");
}

#[test]
#[ignore = "slow"]
fn revocation_mentions_a_password_and_the_log_has_lifetimes_and_removed_passwords() {
    let node = Node::secured();
    let mentions_password =
        |token: String| node.admin(&format!("token revoke {token}")).stderr.contains("password");
    assert!(!mentions_password(node.must("user create ann --expires 1h --role monitor")));
    let mut setting = node.prepare("user password ann");
    assert_eq!(
        said(setting.env("PRKDB_CLUSTER_KEY", "cluster.key").write_stdin("secret\n")).code,
        0
    );
    assert!(mentions_password(node.must("token create --user ann")));
    node.must("user password ann --remove");
    let log = audit_log(node, "User");
    assert!(log[0].ends_with(", lifetime_ms 3600000 x1"), "{log:?}");
    assert_eq!(log[1..], ["user 'ann', password x1", "user 'ann', password removed x1"]);
}

#[test]
#[ignore = "slow"]
fn certificate_causes_a_warning_only_near_its_end() {
    let node = Node::secured();
    node.must("user create ann --role monitor --no-token");
    let is_warned =
        |file: &str| node.run(&format!("get k --tls-cert {file}")).stderr.contains("expires at");
    node.must("user certificate ann --expires 1h --file long");
    assert!(!is_warned("long"));
    // A busy machine can miss the last quarter of one certificate.
    let mut attempts = 0;
    wait_until("a short-lived certificate causes a warning", || {
        attempts += 1;
        if attempts % 5 == 1 {
            node.must(&format!("user certificate ann --expires 4s --file short{}", attempts / 5));
        }
        (0..=(attempts - 1) / 5).any(|it| is_warned(&format!("short{it}")))
    });
}
