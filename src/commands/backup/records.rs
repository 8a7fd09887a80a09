//! Checks the content of a backup while its files are read or written.

use prkdb_storage::CopyScan;

use super::contents::Contents;

/// Checks the shards of a backup, one after the other.
#[derive(Debug, Default)]
pub(super) struct Records {
    open: Option<(u32, CopyScan)>,
    found: Contents,
}

impl Records {
    /// Begins the next file of a shard.
    pub(super) fn file(&mut self, shard: u32, name: &str) {
        if self.open.as_ref().is_some_and(|(open, _)| *open != shard) {
            self.end_shard();
        }
        self.open.get_or_insert_with(|| (shard, CopyScan::default())).1.file(name);
    }

    /// Checks the next bytes of the current file.
    pub(super) fn data(&mut self, bytes: &[u8]) {
        if let Some((shard, scan)) = &mut self.open {
            scan.data(bytes);
            self.found.damaged.extend(damaged(*shard, scan));
        }
    }

    /// Returns the first damaged place that was found so far.
    pub(super) fn first_damaged(&self) -> Option<&str> {
        self.found.damaged.first().map(String::as_str)
    }

    /// Returns all that was found.
    pub(super) fn finish(mut self) -> Contents {
        self.end_shard();
        self.found
    }

    fn end_shard(&mut self) {
        if let Some((shard, mut scan)) = self.open.take() {
            self.found.catalogs.insert(shard, scan.finish());
            self.found.damaged.extend(damaged(shard, &mut scan));
        }
    }
}

fn damaged(shard: u32, scan: &mut CopyScan) -> impl Iterator<Item = String> {
    scan.take_damaged().into_iter().map(move |place| format!("shard-{shard:010}/{place}"))
}
