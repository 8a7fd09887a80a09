//! Collections that get another name.

use crate::serve::Node;

#[test]
fn a_renamed_collection_keeps_everything_but_its_name() {
    let node = Node::start();
    node.write("d.csv", "id,name\n1,a\n2,b\n");
    node.done("collection create Old --partitions 2");
    node.done("batch-put d.csv -c old --key-column id");
    node.done("consume old --group g --commit-on-write -n 1");
    let lag = node.done("consumer lag g --no-headers --columns lag");
    node.done("collection create other");
    for (line, code) in [
        ("collection rename old other", 7),
        ("collection rename nope new", 3),
        ("collection rename old __prkdb_new", 1),
        ("collection rename old a/b", 1),
        ("collection rename old new", 0),
        ("get -c old 1", 3),
        ("collection rename new New", 0),
    ] {
        let said = node.run(line);
        assert_eq!(said.code, code, "{line}: {}", said.stderr);
    }
    let check = |node: &Node| {
        assert_eq!(node.done("get -c new 1"), "{\"id\":\"1\",\"name\":\"a\"}\n");
        assert_eq!(node.done("consumer lag g --no-headers --columns lag"), lag);
        let names = node.done("collection list --no-headers --columns name");
        assert_eq!(names, "New\ndefault\nother\n");
    };
    check(&node);
    // The old name is free.
    node.done("collection create old");
    node.done("collection drop old --confirm old");
    check(&node.restart("-KILL", None));
}
