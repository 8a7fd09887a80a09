//! What a promotion between two nodes must not leave behind.

use prkdb_mirror::{NativeSource, Source as _};
use prkdb_testkit::free_addresses;
use serde_json::Value;

use super::{Sites, client_options};
use crate::{serve::Node, support::Home};

#[test]
fn promotion_is_refused_until_the_offsets_of_a_deleted_group_are_deleted_by_its_hint() {
    let sites = Sites::new();
    sites.mirror("run orders --exit-at-end", 0);
    sites.source.done("consumer delete billing --yes");
    let refused = sites.mirror("promote orders --dry-run", 7).stderr;
    let (_, command) = refused.split_once("consumer delete-offsets").unwrap();
    let options = command.lines().next().unwrap();
    sites.target.done(&format!("consumer delete-offsets{options} --yes"));
    sites.mirror("promote orders --dry-run", 0);
}

#[test]
#[ignore = "slow"]
fn group_that_cannot_be_copied_is_in_the_list_and_in_the_plan_without_the_source() {
    let sites = Sites::new();
    sites.mirror("run orders prices --exit-at-end", 0);
    sites.target.done("consume orders --group billing --commit-on-write -n 1");
    sites.source.done("consume orders --group billing --commit-on-write -n 3");
    sites.mirror("run orders prices --exit-at-end", 0);
    assert_eq!(
        sites.listed("collection,error"),
        "orders,groups that are not copied: billing\nprices,\n"
    );
    let plan = sites.target.done("mirror promote orders --source-lost --dry-run -o csv");
    assert!(plan.contains("group,billing,skip"), "{plan}");
}

#[test]
#[ignore = "slow"]
fn truncation_of_keys_fails_the_check_of_a_promotion_and_only_expiring_keys_cause_a_gap() {
    let sites = Sites::new();
    sites.source.done("collection create locks --partitions 1");
    sites.source.done("put -c locks job held --ttl 1h");
    sites.mirror("run prices locks --exit-at-end", 0);
    sites.mirror("promote prices locks --yes", 0);
    let has_gap = |name: &str| {
        let written = sites.target.done(&format!("put -c {name} tea 3 -o json"));
        serde_json::from_str::<Value>(&written).unwrap()["version"].as_u64().unwrap() > 1 << 40
    };
    assert_eq!(["prices", "locks"].map(has_gap), [false, true]);
    sites.source.done("collection truncate prices --before latest --yes");
    assert!(sites.mirror("promote prices", 7).stderr.contains("has grown"));
}

#[tokio::test]
async fn source_counts_the_connection_that_its_client_opens_unnoticed_after_a_restart() {
    let address = free_addresses(1)[0].to_string();
    let node = Node::start_at(Home::new(), &address);
    let source = NativeSource::new(client_options(&node));
    source.catalog().await.unwrap();
    let before = source.connections();
    source.catalog().await.unwrap();
    assert_eq!(source.connections(), before);
    let _node = Node::start_at(node.killed(), &address);
    source.catalog().await.unwrap();
    assert!(source.connections() > before);
}
