//! `clean` in a cluster of real processes. `tests/world` has faults during the command.

use std::process::Command;

use crate::{nodes::Cluster, shell::text, standbys::node_with_standby};

pub(crate) const SECRET: &str = "secret-7f3a91";

impl Cluster {
    /// Returns the nodes whose data directory has the secret.
    pub(crate) fn with_secret(&self) -> Vec<usize> {
        let has_it = |node: &usize| {
            let mut grep = Command::new("grep");
            let found = grep.args(["-rlF", "--exclude=BALLAST", SECRET]).arg(self.data(*node));
            !found.output().unwrap().stdout.is_empty()
        };
        (0..self.addresses.len()).filter(has_it).collect()
    }

    pub(crate) fn delete_customer(&self) {
        self.must(0, "collection create customers --cleanup compact");
        self.must(0, &format!("put -c customers ada {SECRET}"));
        self.must(0, "put -c customers grace kept");
        self.must(0, "delete -c customers ada");
        (0..self.addresses.len()).for_each(|node| drop(self.must(node, "get -c customers grace")));
        assert_eq!(self.with_secret().len(), self.addresses.len());
    }
}

#[test]
fn standby_is_cleaned_too_and_nothing_begins_without_it() {
    let mut cluster = node_with_standby();
    cluster.delete_customer();
    cluster.kill(&[1]);
    let said = cluster.says(0, 4, "clean customers");
    assert!(said.contains("cannot clean node 2") && said.contains("start the node"), "{said}");
    assert_eq!(cluster.with_secret(), [0, 1]);

    cluster.start_alone(1, &["--standby"]);
    let output = cluster
        .line(1, "clean customers --columns node,state -o csv --no-headers")
        .output()
        .unwrap();
    assert_eq!(
        (output.status.code(), text(&output).trim()),
        (Some(0), "1,clean\n2,clean"),
        "{output:?}"
    );
    assert_eq!(cluster.with_secret(), [0; 0]);
    assert_eq!(cluster.keys(0, "customers"), "grace,kept");
}
