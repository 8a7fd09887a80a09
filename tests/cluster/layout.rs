//! Where the shards of a cluster are, as `shard list` and the data directories show it.

use std::{collections::BTreeSet, fs, thread};

use prkdb_testkit::wait_until;
use serde_json::Value;

use crate::nodes::Cluster;

/// A row of `shard list`. Nodes are counted from 0, as everywhere in these tests.
#[derive(Clone, Debug)]
pub(crate) struct Shard {
    pub(crate) leader: Option<usize>,
    pub(crate) nodes: BTreeSet<usize>,
    pub(crate) state: String,
}

fn index(id: &Value) -> Option<usize> {
    Some(usize::try_from(id.as_u64()?).unwrap() - 1)
}

impl Cluster {
    /// Returns the rows that a line prints as JSON.
    pub(crate) fn rows(&self, node: usize, line: &str) -> Vec<Value> {
        let printed = self.must(node, &format!("{line} -o ndjson"));
        printed.lines().map(|row| serde_json::from_str(row).unwrap()).collect()
    }

    /// Returns the shards by number.
    pub(crate) fn shards(&self, node: usize) -> Vec<Shard> {
        let shard = |row: &Value| Shard {
            leader: index(&row["leader"]),
            nodes: row["nodes"].as_array().unwrap().iter().filter_map(index).collect(),
            state: row["state"].as_str().unwrap().to_owned(),
        };
        self.rows(node, "shard list").iter().map(shard).collect()
    }

    /// Returns the data shards that a node has a directory of.
    pub(crate) fn stored(&self, node: usize) -> BTreeSet<usize> {
        let names = fs::read_dir(self.data(node)).unwrap().map(|entry| entry.unwrap().file_name());
        let numbers =
            names.filter_map(|name| name.to_str()?.strip_prefix("shard-")?.get(..10)?.parse().ok());
        numbers.filter(|shard| *shard != 0).collect()
    }

    /// Waits until every data shard has its replicas on these nodes, and they store no others.
    #[track_caller]
    pub(crate) fn await_placed(&self, nodes: &[usize]) -> Vec<Shard> {
        let mut shards = Vec::new();
        wait_until("every replica is in its place", || {
            shards = self.shards(nodes[0]);
            let data = || shards.iter().enumerate().skip(1);
            let of =
                |node| data().filter(|(_, it)| it.nodes.contains(node)).map(|(at, _)| at).collect();
            data().all(|(_, shard)| {
                shard.state == "ok" && shard.nodes.iter().all(|it| nodes.contains(it))
            }) && nodes.iter().all(|node| self.stored(*node) == of(node))
        });
        shards
    }

    /// Runs a line until it succeeds: a node that has just started or died may still count as the opposite.
    #[track_caller]
    pub(crate) fn insist(&self, node: usize, line: &str) {
        let mut last = LastSeen::default();
        wait_until(line, || {
            let output = self.line(node, line).output().unwrap();
            last.0 = format!("{output:?}");
            output.status.success()
        });
    }

    /// Returns the reasons of `status`; `None` if it prints no document.
    fn reasons(&self, node: usize) -> Option<Vec<Value>> {
        self.status_document(node)?["reasons"].as_array().cloned()
    }

    /// Waits until `status` has a reason with this code and these words.
    #[track_caller]
    pub(crate) fn await_reason(&self, node: usize, code: &str, words: &str) {
        wait_until(&format!("the status has {code}: {words}"), || {
            let mut reasons = self.reasons(node).into_iter().flatten();
            reasons.any(|it| it["code"] == code && it["message"].as_str().unwrap().contains(words))
        });
    }

    /// Waits until `status` finds nothing wrong with the cluster.
    #[track_caller]
    pub(crate) fn await_healthy(&self, node: usize) {
        let mut last = LastSeen::default();
        wait_until("the status is healthy", || {
            let reasons = self.reasons(node);
            last.0 = format!("{reasons:?}");
            reasons.is_some_and(|reasons| reasons.is_empty())
        });
    }
}

/// What a wait saw last. It is printed if the wait fails.
#[derive(Default)]
struct LastSeen(String);

impl Drop for LastSeen {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("last seen: {}", self.0);
        }
    }
}
