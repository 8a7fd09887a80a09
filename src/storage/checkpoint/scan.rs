//! Checks the files of a copied shard while they pass by, and finds its catalogue. It needs no disk.

use std::{collections::BTreeMap, path::Path};

use prkdb_types::DecompressLimit;

use super::{
    codec::Take,
    file,
    manifest::{self, Found, MANIFEST, Manifest, checkpoint_name},
};
use crate::{
    kv::{
        catalog::Catalog,
        state::{DECOMPRESSED_BYTES_MAX, Head},
    },
    log::{DamageScan, entry::Frame},
};

/// The file that is passing.
#[derive(Debug)]
enum Open {
    Manifest(Vec<u8>),
    Checkpoint(file::Scan),
    Segment(DamageScan),
    Other,
}

/// Takes the files of one shard, in the order of [`crate::ShardCopy::parts`].
#[derive(Debug, Default)]
pub struct CopyScan {
    open: Option<(String, Open)>,
    lengths: BTreeMap<String, u64>,
    manifest: Option<Box<Manifest>>,
    catalog: Option<Catalog>,
    /// The metadata frames of the entries after the checkpoint, by index.
    tail: BTreeMap<u64, Vec<Frame>>,
    damaged: Vec<String>,
}

impl CopyScan {
    /// Begins the next file.
    pub fn file(&mut self, name: &str) {
        self.end_file();
        let open = match (&self.manifest, DamageScan::of_file(name)) {
            (manifest, Some(mut scan)) => {
                scan.metadata = manifest.as_ref().map(|it| (it.resume.applied.index, Vec::new()));
                Open::Segment(scan)
            }
            _ if name == MANIFEST => Open::Manifest(Vec::new()),
            (Some(it), _) if name == checkpoint_name(it.resume.log_id, it.generation) => {
                Open::Checkpoint(file::Scan::new(it.resume.log_id, it.resume.applied))
            }
            _ => Open::Other,
        };
        self.open = Some((name.to_owned(), open));
    }

    /// Checks the next bytes of the current file.
    pub fn data(&mut self, bytes: &[u8]) {
        let Some((name, open)) = &mut self.open else { return };
        *self.lengths.entry(name.clone()).or_default() += bytes.len() as u64;
        match open {
            Open::Manifest(all) if all.len() as u64 <= manifest::BYTES_MAX => {
                all.extend_from_slice(bytes);
            }
            Open::Checkpoint(scan) => scan.push(bytes),
            Open::Segment(scan) => {
                scan.push(bytes);
                self.damaged.extend(scan.take().iter().map(|place| format!("{name}: {place}")));
            }
            Open::Manifest(_) | Open::Other => {}
        }
    }

    /// Returns the damaged places that were found since the last call, each with the name of its file.
    pub fn take_damaged(&mut self) -> Vec<String> {
        std::mem::take(&mut self.damaged)
    }

    /// Ends the last file, and returns the catalogue that the shard has after its last entry. A missing file counts as
    /// damage.
    pub fn finish(&mut self) -> Option<Catalog> {
        self.end_file();
        let Some(manifest) = &self.manifest else {
            self.damaged.push(format!("{MANIFEST}: missing or unreadable"));
            return None;
        };
        let short =
            manifest.files().into_iter().filter(|(name, len)| self.lengths.get(name) < Some(len));
        self.damaged.extend(short.map(|(name, _)| format!("{name}: missing or cut short")));
        let mut catalog = self.catalog.take()?;
        for frame in self.tail.values().flatten() {
            for record in frame
                .batch
                .records(DecompressLimit::new(DECOMPRESSED_BYTES_MAX))
                .ok()?
                .iter()
                .flatten()
            {
                // Other metadata records change neither collections nor partitions.
                let _if_a_command = catalog.apply_record(record.value.unwrap_or_default());
            }
        }
        Some(catalog)
    }

    fn end_file(&mut self) {
        let Some((name, open)) = self.open.take() else { return };
        match open {
            Open::Manifest(bytes) => {
                if let Ok(Found::Whole(manifest)) = manifest::parse(Path::new(&name), &bytes) {
                    self.manifest = Some(manifest);
                }
            }
            Open::Checkpoint(scan) => {
                self.catalog = scan.finish().and_then(|state| {
                    let mut from = Take(&state);
                    let (_head, _log_time_ms) = (Head::load(&mut from).ok()?, from.signed().ok()?);
                    Catalog::load(&mut from).ok()
                });
                self.damaged.extend(self.catalog.is_none().then(|| format!("{name}: unreadable")));
            }
            Open::Segment(mut scan) => {
                for (index, frames) in scan.metadata.take().into_iter().flat_map(|(_, all)| all) {
                    // An index that comes again has replaced the entries from there on.
                    self.tail.split_off(&index);
                    self.tail.extend((!frames.is_empty()).then_some((index, frames)));
                }
                self.damaged.extend(scan.finish().1.iter().map(|place| format!("{name}: {place}")));
            }
            Open::Other => {}
        }
    }
}
