//! Checks the records in a backup while its files are read or written.

use prkdb_storage::log::DamageScan;

/// Checks the logs among the files of a backup.
#[derive(Debug, Default)]
pub(super) struct Records {
    /// The current log and its name.
    open: Option<(String, DamageScan)>,
    damaged: Vec<String>,
}

impl Records {
    /// Begins the next file of a shard.
    pub(super) fn file(&mut self, shard: u32, name: &str) {
        self.end_file();
        let scan = DamageScan::of_file(name);
        self.open = scan.map(|scan| (format!("shard-{shard:010}/{name}"), scan));
    }

    /// Checks the next bytes of the current file.
    pub(super) fn data(&mut self, bytes: &[u8]) {
        if let Some((name, scan)) = &mut self.open {
            scan.push(bytes);
            self.damaged.extend(scan.take().iter().map(|place| format!("{name}: {place}")));
        }
    }

    /// Returns the first damaged place that was found so far.
    pub(super) fn first_damaged(&self) -> Option<&str> {
        self.damaged.first().map(String::as_str)
    }

    /// Returns every damaged place.
    pub(super) fn finish(mut self) -> Vec<String> {
        self.end_file();
        self.damaged
    }

    fn end_file(&mut self) {
        if let Some((name, scan)) = self.open.take() {
            let (_, damaged) = scan.finish();
            self.damaged.extend(damaged.iter().map(|place| format!("{name}: {place}")));
        }
    }
}
