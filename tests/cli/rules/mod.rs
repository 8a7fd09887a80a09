//! The rules that hold for all commands.

mod closed_output;
mod dry_runs;
mod misread_input;
mod options;
mod round_trips;

use serde_json::Value;

use crate::serve::Node;

impl Node {
    /// Starts a node with the key `k`, the collections `c` and `users`, and the group `g`, which has read 3 of 9 records.
    pub(crate) fn with_data() -> Self {
        let node = Self::start();
        node.write("pairs", "k,1\nk2,2\nk3,3\n");
        node.write("lines", "1\n2\n3\n4\n5\n6\n7\n8\n9\n");
        for line in [
            "batch-put pairs",
            "produce c lines --create=1",
            "consume c --group g --commit-on-write -n 3",
            "collection create users --partitioner range",
            "batch-put pairs -c users",
        ] {
            node.done(line);
        }
        node
    }

    /// Returns the keys, records, offsets, settings and members, without the values that differ between two nodes.
    fn state(&self) -> String {
        let lines = [
            "scan --columns key,value,version",
            "consume c --exit-at-end -f %o=%v,",
            "consumer lag --columns group,collection,partition,lag",
            "export",
            "member list --columns node",
        ];
        let printed = lines.map(|line| {
            let said = self.run(line);
            assert_ne!(said.code, 2, "{line}: {}", said.stderr);
            said.text()
        });
        printed.join("\n")
    }

    /// Runs a command, and returns its JSON lines.
    fn documents(&self, line: &str) -> Vec<Value> {
        let text = self.done(&format!("{line} -o ndjson"));
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }
}
