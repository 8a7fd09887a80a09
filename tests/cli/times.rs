//! Batches without a largest timestamp, as an older version has stored them for Sarama.

use std::process::Command;

use crate::{serve::Node, support::Home};

/// A stopped node of an older version with a checkpoint and sidecars. The collection `events` has 40 batches over three
/// segments. Offset n has the time 2024-01-01 plus n days, and only every tenth header says so.
const DIRECTORY: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/no-largest-timestamp.tar.gz");

#[test]
fn stored_batches_without_a_largest_timestamp_are_found_by_their_time() {
    let mut home = Home::new();
    let unpacked =
        Command::new("tar").args(["xzf", DIRECTORY]).current_dir(home.dir.path()).status();
    assert!(unpacked.unwrap().success());
    for _start in 0..2 {
        let node = Node::start_in(home);
        for (day, offset) in [("01-02", "1"), ("01-16", "15"), ("01-26", "25"), ("02-08", "38")] {
            let line =
                format!("consume events --from @2024-{day}T00:00:00Z --exit-at-end -n 1 -f %o");
            assert_eq!(node.run(&line).text(), offset, "{day}");
        }
        home = node.killed();
    }
    let node = Node::start_in(home);
    let cut = node.run("collection truncate events --before @2024-01-04T00:00:00Z --yes");
    assert_eq!(cut.code, 0, "{}", cut.stderr);
    assert_eq!(node.run("consume events --exit-at-end -n 1 -f %o").text(), "3");
}
