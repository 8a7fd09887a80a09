//! Waits until a cluster has finished the changes that follow its start or an administrative command.

use std::fs;

use prkdb_testkit::wait_until;
use serde_json::Value;

use crate::{nodes::Cluster, shell::text};

impl Cluster {
    /// Waits until a new cluster has raised its feature level, and then as [`Cluster::await_settled`].
    #[track_caller]
    pub(crate) fn await_formed(&self) {
        let all: Vec<usize> = (0..self.addresses.len()).collect();
        // The leader exchanges reports with every member just before it raises the level.
        self.await_level(11);
        self.await_settled(&all);
    }

    /// Returns whether a node has raised the feature level to this one.
    pub(crate) fn has_raised(&self, level: u32) -> bool {
        let line = format!(r#"older releases cannot join","level":{level}"#);
        (0..self.addresses.len()).any(|node| self.has_logged(node, &line))
    }

    /// Waits until a node has raised the feature level to this one.
    #[track_caller]
    pub(crate) fn await_level(&self, level: u32) {
        wait_until(&format!("the feature level is {level}"), || self.has_raised(level));
    }

    /// Waits until each of these nodes knows a leader for each of its shards, and no leadership is being transferred.
    #[track_caller]
    pub(crate) fn await_settled(&self, nodes: &[usize]) {
        wait_until("the cluster has settled", || {
            self.status_document(nodes[0]).is_some_and(|status| is_settled(&status, nodes))
        });
    }

    /// Returns the document of `status`, which has the view of every node; `None` if it prints no document.
    pub(crate) fn status_document(&self, node: usize) -> Option<Value> {
        let mut command = self.line(node, "status -o json");
        if self.has_cluster_key() {
            command.env("PRKDB_CLUSTER_KEY", "cluster.key");
        }
        serde_json::from_str(&text(&command.output().unwrap())).ok()
    }

    fn has_cluster_key(&self) -> bool {
        let file = fs::read_to_string(self.home().join("server.toml")).unwrap_or_default();
        self.has_option("--cluster-key") || file.contains("cluster_key")
    }
}

fn is_settled(status: &Value, nodes: &[usize]) -> bool {
    let list = |name: &str| status[name].as_array().unwrap().iter();
    let is_wanted = |row: &&Value| nodes.iter().any(|node| row["node"] == node + 1);
    let leads: Vec<Option<u64>> =
        list("nodes").filter(is_wanted).map(|row| row["leads"].as_u64()).collect();
    leads.len() == nodes.len()
        && leads.into_iter().sum::<Option<u64>>() == status["cluster"]["shards"].as_u64()
        && list("reasons").all(|reason| reason["code"] != "leaderless_shard")
}
