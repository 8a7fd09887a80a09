//! What a server refuses by default, because it would lose, skip or expose data; and the step that ends each refusal.

mod access;
mod offsets;
mod starts;

use std::{fs, path::PathBuf};

use prkdb_testkit::{Process, wait_until};

use crate::{serve::Node, support::Home};

impl Home {
    fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Runs a line that must end with an exit code, and returns its messages.
    #[track_caller]
    fn ends(&self, code: i32, line: &str) -> String {
        let said = self.run(line);
        assert_eq!(said.code, code, "{line}\n{}", said.stderr);
        said.stderr
    }

    /// Starts the node, which must exit with a code and these words.
    #[track_caller]
    fn refuses(&self, options: &str, code: i32, words: &str) {
        let line = format!("serve --listen 127.0.0.1:0 --http none --data-dir d {options}");
        let said = self.ends(code, &line);
        assert!(said.contains(words), "{said}");
    }

    /// Starts the node, which must wait with these words.
    fn waits(&self, options: &[&str], words: &str) -> Process {
        let log = self.file("node.log");
        let count = || fs::read_to_string(&log).unwrap_or_default().matches(words).count();
        let before = count();
        let last_run = || fs::read(self.file("d/LAST_RUN")).ok();
        let stored = last_run();
        let process = Process::spawn(&mut Node::command(self.dir.path(), options));
        wait_until(words, || {
            assert_eq!(last_run(), stored, "the node has started without waiting");
            count() > before
        });
        process
    }
}

impl Node {
    /// Writes a key, and returns its offset.
    fn next_offset(&self, collection: &str) -> u64 {
        self.must(&format!("collection create {collection} --partitions 1"));
        self.must(&format!("put k v -c {collection}"));
        let read = self.must(&format!("get k -c {collection} -o json"));
        serde_json::from_str::<serde_json::Value>(&read).unwrap()["version"].as_u64().unwrap()
    }

    /// Kills the node, and removes its data directory.
    fn lost(self) -> Home {
        let home = self.killed();
        fs::remove_dir_all(home.file("d")).unwrap();
        home
    }
}
