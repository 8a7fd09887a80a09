//! At each limit, the advised way out works, and writes continue afterwards.

use prkdb_testkit::wait_until;

use crate::{
    serve::Node,
    support::{Home, lines},
};

/// A full key index refused every batch, including the deletions that its hint advises.
#[test]
fn full_key_index_refuses_only_new_keys() {
    let node = Node::start_with(Home::new(), &["--index-memory", "1MiB"]);
    node.write("keys.csv", lines(40_000, |number| format!("key{number:029},v")));
    let said = node.run("batch-put keys.csv --format delimited");
    assert!(said.code != 0 && said.stderr.contains("index-memory"), "{}", said.stderr);
    let first = node.done("scan --limit 1 --no-headers --columns key");
    for (key, value, is_accepted) in
        [(first.trim(), "1", true), ("absent", "null", true), ("new", "1", false)]
    {
        node.write("one.jsonl", format!("{{\"key\":\"{key}\",\"value\":{value}}}\n"));
        assert_eq!(node.run("batch-put one.jsonl --format jsonl").code == 0, is_accepted, "{key}");
    }
    node.done("delete --prefix key --yes");
    wait_until("a new key is accepted", || node.run("put new 1").code == 0);
}

/// The tombstones of a truncation counted towards the space, and tombstones with any headers passed a full one.
#[test]
#[ignore = "slow"]
fn full_space_accepts_only_deletions_and_a_truncation_frees_it() {
    let node = Node::secured();
    let must = |line: &str| {
        let said = node.admin(line);
        assert_eq!(said.code, 0, "{line}: {}", said.stderr);
    };
    node.write("keys.csv", lines(2000, |number| format!("key{number:029},v")));
    must("collection create ads.keys --partitions 1");
    must("batch-put -c ads.keys keys.csv --format delimited");
    must("quota set --collections ads.* --space 20KiB");
    let is_accepted = || node.admin("put -c ads.keys k v").code == 0;
    wait_until("the space is full", || !is_accepted());
    let existing = format!("key{:029}", 7);
    for (key, header_bytes, passes) in
        [("absent", 1, false), (&existing, 1000, false), (&existing, 1, true)]
    {
        let header = "h".repeat(header_bytes);
        node.write(
            "one.jsonl",
            format!("{{\"key\":\"{key}\",\"value\":null,\"headers\":[[\"h\",\"{header}\"]]}}\n"),
        );
        let said = node.admin("produce ads.keys one.jsonl --format jsonl");
        assert_eq!(said.code == 0, passes, "{key}, {header_bytes}: {}", said.stderr);
    }
    must("collection truncate ads.keys --before latest --yes");
    wait_until("the space is free again", is_accepted);
}

/// `apply` compared settings instead of their effects, so it removed records or stopped writes without a confirmation.
#[test]
#[ignore = "slow"]
fn apply_needs_a_confirmation_for_changes_that_remove_records_or_stop_writes() {
    let node = Node::secured();
    for line in ["collection create prices --cleanup compact --retention 1MiB", "put -c prices k v"]
    {
        assert_eq!(node.admin(line).code, 0, "{line}");
    }
    for (file, code, words) in [
        ("[collections.prices]\ncleanup = \"expire\"\n", 9, "removes more records"),
        ("[space]\nprices = \"10\"\n", 9, "stops all writes"),
        ("[space]\nprices = \"1GiB\"\n", 0, ""),
        ("[collections.r]\npartitioner = \"range\"\nsplit_keys = \"g,p\"\n", 2, "write a list"),
        ("[users.bob]\nroles = [\"admin\"]\n", 0, "has no token yet"),
    ] {
        node.write("file.toml", file);
        let said = node.admin("apply file.toml");
        assert!(said.code == code && said.stderr.contains(words), "{file}: {}", said.stderr);
    }
    let said = node.admin("collection alter prices --cleanup expire");
    assert!(said.code == 0 && said.stderr.contains("removes more records"), "{}", said.stderr);
}
