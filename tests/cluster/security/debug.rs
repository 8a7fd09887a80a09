//! `prkdb debug` on a cluster: whole, in an outage, and before it has begun. A busy machine may miss the five seconds of a question,
//! so a command is repeated until it has the parts in question.

use std::process::Command;

use prkdb_testkit::wait_until;

use super::{ADMIN, WITH_KEY, holder};
use crate::{nodes::Cluster, shell::text};

impl Cluster {
    /// Makes a bundle that ends with an exit code and has the log of the last node. Returns its `errors.txt`.
    fn bundle(&self, servers: &[usize], code: i32) -> String {
        let servers: Vec<_> =
            servers.iter().map(|node| self.addresses[*node].to_string()).collect();
        let log = format!("node-{}/log.ndjson", self.addresses.len());
        wait_until("a bundle has the log of the last node", || {
            let mut command = self.typed(ADMIN, "debug bundle -");
            let output = command.env("PRKDB_SERVER", servers.join(",")).output().unwrap();
            std::fs::write(self.home().join("bundle"), output.stdout).unwrap();
            output.status.code() == Some(code) && !self.part(&log).is_empty()
        });
        self.part("errors.txt")
    }

    fn part(&self, name: &str) -> String {
        let mut tar = Command::new("tar");
        text(&tar.args(["-xzOf", "bundle", name]).current_dir(self.home()).output().unwrap())
    }

    fn set_level(&self, options: &str) -> String {
        let line = format!("debug log-level {options} --columns node --no-headers");
        let mut said = self.run(ADMIN, &line, "");
        wait_until("the level is set", || {
            if said.0 != 0 {
                said = self.run(ADMIN, &line, "");
            }
            said.0 == 0
        });
        said.1.split_whitespace().collect::<Vec<_>>().join(" ")
    }
}

#[test]
fn a_bundle_has_all_nodes_and_in_an_outage_names_those_that_it_lacks() {
    let mut cluster = Cluster::configured(3, WITH_KEY).with_short_timeouts().started();
    let token = cluster.user("root", "admin");
    wait_until("the last node knows all others", || cluster.set_level("debug") == "1 2 3");
    assert_eq!(cluster.set_level("trace --node 2"), "2");
    assert_eq!(cluster.bundle(&[2], 0), "");
    for node in 1..=3 {
        let log = cluster.part(&format!("node-{node}/log.ndjson"));
        assert!(log.contains(r#""level":"debug""#), "{log}");
        assert_eq!(log.contains(r#""level":"trace""#), node == 2, "{log}");
        let config = cluster.part(&format!("node-{node}/config.toml"));
        assert!(config.starts_with(&format!("node_id = {node}\n")), "{config}");
    }

    // The last node starts without a majority.
    cluster.signal(0, "STOP");
    cluster.kill(&[1, 2]);
    cluster.spawn(2, &[]);
    wait_until("the node knows the others", || {
        cluster.run(ADMIN, "debug log-level info --node 2", "").2.contains("node 2: ")
    });
    let errors = std::thread::scope(|scope| {
        // Both commands wait for the frozen node at the same time.
        scope.spawn(|| {
            let is_partial = || cluster.run(ADMIN, "debug log-level info", "").0 == 8;
            wait_until("the level is set on some nodes", is_partial);
        });
        cluster.bundle(&[0, 2], 8)
    });
    for part in ["node-1: ", "node-2: ", "shards.json: "] {
        assert!(errors.contains(part), "{errors}");
    }
    // The node cannot know whether the token has been revoked meanwhile.
    let (code, _, stderr) = cluster.run(&holder(&token), "debug log-level debug --node 3", "");
    assert!([4, 5].contains(&code), "{code}: {stderr}");
}

#[test]
fn a_node_that_waits_for_its_peers_gives_its_log() {
    let mut cluster = Cluster::configured(2, WITH_KEY);
    cluster.spawn(1, &[]);
    assert_eq!(cluster.set_level("debug --node 2"), "2");
    let errors = cluster.bundle(&[1], 8);
    assert!(errors.contains("shards.json: ") && errors.contains("status.json: node 2: "));
    assert!(cluster.part("node-2/log.ndjson").contains("the log level is set"));
    assert!(cluster.part("node-2/config.toml").contains("peers = \"1="));
}
