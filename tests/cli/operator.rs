//! The daily work of an operator: selecting a node, following a hint, and finding how old a lag is.

use serde_json::Value;

use crate::serve::Node;

#[test]
fn node_is_selected_by_its_id_or_its_address_in_every_command() {
    let node = Node::start();
    for line in ["status", "health", "metrics", "debug log-level info", "snapshot create"] {
        for selected in ["1", &node.address] {
            let said = node.run(&format!("{line} --node {selected}"));
            assert_eq!(said.code, 0, "{line} --node {selected}: {}", said.stderr);
        }
        let unknown = node.run(&format!("{line} --node 7"));
        assert!(
            unknown.code != 0 && unknown.stderr.contains("no node"),
            "{line}: {}",
            unknown.stderr
        );
    }
}

#[test]
#[ignore = "slow"]
fn hint_for_an_administrator_has_no_credentials_and_grants_enough_for_a_lock() {
    let node = Node::secured();
    node.write("token", node.must("user create shop --role writer:shop.*"));
    let create = format!(
        "PRKDB_CONFIG=shop.toml prkdb profile create shop --server {} --token-file token",
        node.address
    );
    node.write("shop.toml", "");
    node.exits(&create, 0, &[]);
    let job = "PRKDB_CONFIG=shop.toml prkdb --profile shop lock nightly --wait 0 -- true";
    let refused = node.exits(job, 6, &["user grant shop writer:default"]);
    let hint = refused.stderr.lines().find(|line| line.contains("user grant")).unwrap();
    assert!(hint.contains(&node.address) && !hint.contains("--profile"), "{hint}");
    node.must("user grant shop writer:default");
    node.exits(job, 0, &[]);
}

#[test]
fn lag_has_the_age_of_the_oldest_unread_record() {
    let node = Node::start();
    node.exits("printf 'a\\nb\\n' | prkdb produce events --create=1; sleep 1", 0, &[]);
    node.done("reset-offset billing --topic events --to-offset 1 --allow-new");
    for command in ["describe", "lag"] {
        let row = node.done(&format!("consumer {command} billing -o ndjson"));
        let behind = serde_json::from_str::<Value>(&row).unwrap()["behind_ms"].as_u64();
        assert!(behind >= Some(1000), "{row}");
    }
}
