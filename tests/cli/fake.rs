//! The fake server of the test kit, with a home directory for the commands that talk to it.

use std::sync::MutexGuard;

use prkdb_testkit::fake::{self, State};

use crate::support::{Home, Said, said};

/// A server in memory with the collection `default`.
pub(crate) struct Fake {
    pub(crate) home: Home,
    pub(crate) address: String,
    server: fake::Fake,
    _runtime: tokio::runtime::Runtime,
}

impl Fake {
    pub(crate) fn new() -> Self {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build().unwrap();
        let server = runtime.block_on(fake::Fake::start());
        server.state().create("default", prkdb_proto::v1::CollectionSettings::default()).unwrap();
        Self { home: Home::new(), address: server.address.clone(), server, _runtime: runtime }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.server.state()
    }

    /// Assigns partitions of a collection to the members of all groups.
    pub(crate) fn assign(&self, collection: &str, partitions: &[u32]) {
        self.server.assign(collection, partitions);
    }

    /// Prepares a command against the node.
    pub(crate) fn command(&self, line: &str) -> assert_cmd::Command {
        let mut command = self.home.command(line.split_whitespace());
        command.env("PRKDB_SERVER", &self.address).env("PRKDB_RETRIES", "0");
        command
    }

    /// Runs a command whose arguments have no spaces.
    pub(crate) fn run(&self, line: &str) -> Said {
        said(&mut self.command(line))
    }

    /// Writes a file into the directory that commands run in.
    pub(crate) fn write(&self, name: &str, bytes: impl AsRef<[u8]>) {
        std::fs::write(self.home.dir.path().join(name), bytes).unwrap();
    }

    pub(crate) fn value(&self, key: &str) -> Option<Vec<u8>> {
        self.state().keys.get(key.as_bytes()).map(|(value, _)| value.clone())
    }
}
