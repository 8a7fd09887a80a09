//! Command lines, typed as a user types them.

use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    process::{Child, Command, Output, Stdio},
    sync::{Arc, Mutex},
};

use prkdb_testkit::wait_until;

use crate::nodes::Cluster;

/// The options of nodes that have users, and also serve callers without credentials.
pub(crate) const WITH_USERS: [&str; 7] = [
    "--segment-bytes",
    "1MiB",
    "--cluster-key",
    "cluster.key",
    "--allow-insecure",
    "--shards",
    "3",
];

impl Cluster {
    /// Returns the command of a line for a node. It is patient, since the machine may be busy.
    pub(crate) fn line(&self, node: usize, line: &str) -> Command {
        let mut command = self.client(node, &["--timeout", "100s"]);
        command.args(line.split(' ')).current_dir(self.home());
        if ["user ", "token ", "quota "].iter().any(|command| line.starts_with(command)) {
            command.env("PRKDB_CLUSTER_KEY", "cluster.key");
        }
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Runs a line that must succeed; returns its output.
    #[track_caller]
    pub(crate) fn must(&self, node: usize, line: &str) -> String {
        let output = self.line(node, line).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        text(&output)
    }

    /// Runs a line that must end with an exit code; returns its standard error.
    #[track_caller]
    pub(crate) fn says(&self, node: usize, code: i32, line: &str) -> String {
        let output = self.line(node, line).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    }

    /// Puts lines of `KEY,VALUE` into a collection, whose name options may follow.
    #[track_caller]
    pub(crate) fn put_all(&self, node: usize, collection: &str, lines: &str) {
        fs::write(self.home().join("lines"), lines).unwrap();
        self.must(node, &format!("produce {collection} lines --format delimited"));
    }

    /// Returns the keys of a collection as `KEY,VALUE`, with spaces between.
    #[track_caller]
    pub(crate) fn keys(&self, node: usize, collection: &str) -> String {
        self.must(node, &format!("scan -c {collection} -o csv --columns key,value --no-headers"))
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ")
    }

    /// Appends lines to a collection.
    #[track_caller]
    pub(crate) fn append(&self, node: usize, collection: &str, lines: &str) {
        let mut file = fs::File::create(self.home().join("lines")).unwrap();
        file.write_all(lines.as_bytes()).unwrap();
        self.must(node, &format!("produce {collection} lines"));
    }
}

/// Returns the standard output of a command, without its last line break.
pub(crate) fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).trim_end().to_owned()
}

/// A command that follows a collection. Dropping it ends the process.
pub(crate) struct Follower {
    child: Child,
    printed: Arc<Mutex<String>>,
}

impl Follower {
    pub(crate) fn start(command: &mut Command) -> Self {
        let mut child = command.spawn().unwrap();
        let (stdout, printed) = (child.stdout.take().unwrap(), Arc::<Mutex<String>>::default());
        let lines = Arc::clone(&printed);
        std::thread::spawn(move || {
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                lines.lock().unwrap().push_str(&line);
            }
        });
        Self { child, printed }
    }

    pub(crate) fn has_printed(&self, words: &str) -> bool {
        self.printed.lock().unwrap().contains(words)
    }

    #[track_caller]
    pub(crate) fn wait_for(&self, words: &str) {
        wait_until(&format!("the follower prints '{words}'"), || self.has_printed(words));
    }

    /// Waits until the command ends by itself; returns its exit code and its error.
    pub(crate) fn end(&mut self) -> (Option<i32>, String) {
        wait_until("the follower ends", || self.child.try_wait().unwrap().is_some());
        let error = std::io::read_to_string(self.child.stderr.take().unwrap()).unwrap();
        (self.child.wait().unwrap().code(), error)
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let _ended = self.child.kill().and_then(|()| self.child.wait());
    }
}
