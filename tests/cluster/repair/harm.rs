//! Damages the files of nodes, and watches what the cluster does about it.

use std::{
    fs,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use prkdb_testkit::wait_until;

use crate::{nodes::Cluster, shell::text};

/// The value of the key `victim`, and the name of a collection: so both shards have it in their logs.
pub(super) const MARKER: &str = "this-will-be-damaged";

/// Copies a data directory so that its node cannot tell, as with a disk snapshot.
pub(crate) fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
    assert!(Command::new("rm").arg("-f").arg(to.join("BIRTH")).status().unwrap().success());
}

impl Cluster {
    /// Writes the marker, and more after it. Returns when every node has that.
    pub(super) fn write_marker(&self) {
        for line in [format!("collection create {MARKER}"), format!("put victim {MARKER}")] {
            self.must(0, &line);
        }
        self.must(0, "collection create later");
        self.must(0, "put later 1");
        for node in 0..self.addresses.len() {
            self.must(node, "get later");
            self.must(node, "collection describe later");
        }
    }

    /// Stops a node as an operator does, so that its log says that everything is synced.
    pub(crate) fn stop(&mut self, node: usize) {
        self.signal(node, "TERM");
        assert_eq!(self.ended(node), Some(0));
    }

    pub(super) fn replica_dirs(&self, node: usize, shard: u32) -> Vec<PathBuf> {
        let prefix = format!("shard-{shard:010}");
        let entries = fs::read_dir(self.data(node)).unwrap().map(Result::unwrap);
        let own = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(&prefix));
        own.map(|entry| entry.path()).collect()
    }

    /// Overwrites a text in a node's log with `bytes`.
    pub(crate) fn overwrite(&self, node: usize, shard: u32, words: &str, bytes: &[u8]) {
        let files =
            self.replica_dirs(node, shard).into_iter().flat_map(|dir| fs::read_dir(dir).unwrap());
        let mut logs = files
            .map(|file| file.unwrap().path())
            .filter(|path| path.extension().is_some_and(|it| it == "log"));
        let found = logs.find_map(|path| {
            let at =
                fs::read(&path).ok()?.windows(words.len()).position(|at| at == words.as_bytes())?;
            Some((path, at))
        });
        let (path, at) = found.expect("the log has the text");
        fs::File::options().write(true).open(path).unwrap().write_all_at(bytes, at as u64).unwrap();
    }

    /// Changes one byte of the marker.
    pub(super) fn damage(&self, node: usize, shard: u32) {
        self.overwrite(node, shard, MARKER, b"#");
    }

    /// Returns what `status` prints at a node, whatever its exit code.
    pub(super) fn status(&self, node: usize) -> String {
        text(&self.line(node, "status -o json").output().unwrap())
    }

    #[track_caller]
    pub(crate) fn await_status(&self, node: usize, words: &str) {
        wait_until(&format!("the status has '{words}'"), || self.status(node).contains(words));
    }

    /// Waits until a node has logged `count` repairs in all, has one directory for each shard, and reports no damage.
    #[track_caller]
    pub(super) fn await_repairs(&self, node: usize, count: usize) {
        let logged = || self.count_logged(node, "a replica is repaired");
        wait_until(&format!("node {} has had {count} repairs", node + 1), || logged() >= count);
        assert_eq!(logged(), count);
        assert_eq!([0, 1].map(|shard| self.replica_dirs(node, shard).len()), [1, 1]);
        assert_eq!(self.must(node, "get victim --consistency stale"), MARKER);
        let status = self.status(node);
        assert!(!status.contains("repairing") && !status.contains("\"damaged"), "{status}");
    }

    /// Returns the number of a node's repairs of a shard for a cause, as its metric has it.
    pub(super) fn repairs(&self, node: usize, shard: u32, cause: &str) -> String {
        let metrics = self.must(node, "metrics --match prkdb_repairs -o prometheus");
        let series = format!("prkdb_repairs_total{{shard=\"{shard}\",cause=\"{cause}\"}} ");
        metrics.lines().find_map(|line| line.strip_prefix(&series)).expect(&metrics).to_owned()
    }
}
