//! Offsets do not fall after a restore, or when a name is used again.

use crate::serve::Node;

#[test]
#[ignore = "slow"]
fn restore_reuses_no_offset_even_of_a_collection_that_is_not_in_the_backup() {
    let node = Node::start();
    node.next_offset("saved");
    node.done("backup create b");
    let lost = ["saved", "later"].map(|name| (name, node.next_offset(name)));
    let home = node.lost();
    home.ends(0, "backup restore b --data-dir d");
    let node = Node::start_in(home);
    for (name, offset) in lost {
        assert!(node.next_offset(name) > offset, "{name}");
    }

    let home = node.lost();
    home.ends(2, "backup restore b --data-dir d --reuse-offsets --offset-gap");
    home.ends(0, "backup restore b --data-dir d --reuse-offsets");
    let node = Node::start_in(home);
    assert_eq!(lost.map(|(name, _)| (name, node.next_offset(name))), lost);
}

#[test]
#[ignore = "slow"]
fn offsets_continue_after_a_drop_or_a_rename_unless_the_drop_resets_them() {
    let node = Node::start();
    let first = node.next_offset("a");
    node.done("collection drop a --confirm a");
    let node = Node::start_in(node.killed());
    let said = node.run("collection create a --partitions 1");
    assert!(said.stderr.contains("offsets continue at 1000000"), "{}", said.stderr);
    let second = node.next_offset("a");
    node.done("collection rename a b");
    let third = node.next_offset("a");
    assert!(first < second && second < third, "{first} {second} {third}");

    assert_eq!(node.next_offset("unused"), first);
    node.done("collection drop a --confirm a");
    node.done("collection rename unused a");
    assert!(node.next_offset("a") > third);
    assert_eq!(node.done("consume a --exit-at-end -f %v"), "vv");

    node.done("collection drop a --confirm a --reuse-offsets");
    assert_eq!(node.next_offset("a"), first);
}

#[test]
fn collection_that_is_restored_to_its_name_continues_after_its_earlier_offsets() {
    let node = Node::start();
    node.next_offset("a");
    node.done("backup create b");
    let last = node.next_offset("a");
    node.done("collection drop a --confirm a");
    node.done("backup restore b --collection a");
    assert!(node.done("consume a --exit-at-end -f %o").parse::<u64>().unwrap() > last);
}

#[test]
#[ignore = "slow"]
fn partial_copy_of_a_restore_does_not_take_a_name_that_was_used_meanwhile() {
    let node = Node::start();
    let rename = "collection rename a.restoring-00000001 a";
    for is_used in [false, true] {
        node.next_offset("a");
        node.done("collection drop a --confirm a");
        node.next_offset("a.restoring-00000001");
        if is_used {
            node.next_offset("a");
        } else {
            node.done("collection create a --partitions 1");
        }
        node.done("collection drop a --confirm a");
        let said = node.run(rename);
        assert_eq!(said.code, if is_used { 7 } else { 0 }, "{}", said.stderr);
        assert_eq!(said.stderr.contains("run the restore again"), is_used);
    }
    node.done("collection rename a.restoring-00000001 unused");
}

#[test]
#[ignore = "slow"]
fn partial_copy_of_a_restore_takes_the_name_of_a_renamed_collection_that_is_still_written() {
    let node = Node::start();
    node.next_offset("a");
    node.done("collection drop a --confirm a");
    node.next_offset("a");
    node.done("collection rename a live");
    node.next_offset("a.restoring-00000001");
    node.next_offset("live");
    node.done("collection rename a.restoring-00000001 a");
}

#[test]
#[ignore = "slow"]
fn name_of_a_collection_without_records_starts_at_zero_again() {
    let node = Node::start();
    node.done("collection create a --partitions 1");
    node.done("collection drop a --confirm a");
    assert_eq!(node.next_offset("a"), node.next_offset("b"));
}

#[test]
#[ignore = "slow"]
fn name_keeps_its_offsets_after_the_catalogue_has_forgotten_its_collection() {
    let node = Node::start();
    let first = node.next_offset("a");
    node.done("collection drop a --confirm a");
    for _ in 0..110 {
        node.done("collection create other --partitions 1");
        node.done("collection drop other --confirm other");
    }
    node.done("snapshot create");
    assert!(Node::start_in(node.killed()).next_offset("a") > first);
}
