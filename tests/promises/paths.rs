//! Counts the rare paths that the seeds enter, so that a long run fails if it has not tested one of them.

use std::{collections::BTreeMap, sync::Mutex};

macro_rules! paths {
    ($($name:ident),+) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Path { $($name),+ }

        const ALL: &[Path] = &[$(Path::$name),+];
    };
}

paths!(
    DirectWrite,
    ReadAhead,
    KillDuringWrite,
    Compaction,
    FullQuota,
    FullIndex,
    IdleProducer,
    Retry,
    PutRun,
    KafkaCommit,
    KafkaAbort,
    CompactedTransaction,
    NodeFromBackup,
    NodeFromArchive,
    CopyFromBackup,
    CopyFromArchive,
    TruncationByOffset,
    ResetByOffset
);

static COUNTS: Mutex<BTreeMap<Path, usize>> = Mutex::new(BTreeMap::new());

impl Path {
    pub(crate) fn enter(self) {
        *COUNTS.lock().unwrap().entry(self).or_default() += 1;
    }
}

/// Returns how often this process has entered each path.
pub(crate) fn counts() -> BTreeMap<Path, usize> {
    let counts = COUNTS.lock().unwrap();
    ALL.iter().map(|path| (*path, counts.get(path).copied().unwrap_or(0))).collect()
}
