//! Steps that write enough data for direct writes, read-ahead and compaction.

use prkdb_client::Compression;
use prkdb_testkit::model::{Id, Record};
use tokio::time::Instant;

use crate::{
    checks::export,
    node::metric,
    paths::Path,
    plan::key,
    run::{Run, hold},
};

impl Run {
    /// Writes a value that does not compress.
    async fn write_random(&mut self, number: usize, bytes: usize) -> Id {
        let id = (self.node.stamps.next(), key(number));
        let record = Record::new(id.clone(), Some(self.rng.bytes(bytes).into()));
        self.append(self.by_partition(&[record]), Compression::None).await;
        id
    }

    /// Writes values around the threshold of direct writes, and reads them back from the disk.
    pub(crate) async fn large_values(&mut self, first: usize) {
        for number in first..first + 3 {
            let bytes = 240_000 + self.rng.below(100_000);
            self.write_random(number, bytes).await;
        }
        // A start reads the log after the checkpoint, which would bring the values back into memory.
        self.client.create_snapshot(None).await.unwrap();
        self.restart(false, 0).await;
        self.node.evict_segments();
        let read = export(&self.client, &self.expected.name, &mut Vec::new()).await;
        hold("a read from the disk", read.map_err(|error| error.to_string()));
        self.check_log().await;
        if metric(&self.client, "prkdb_budget_used{resource=\"read_buffers\"").await > 0.0 {
            Path::ReadAhead.enter();
        }
    }

    /// Overwrites a key until compaction has removed a value from a segment that has only replaced values.
    pub(crate) async fn compact(&mut self, number: usize) {
        const VALUE_BYTES: usize = 40_000;
        let rules = self.expected.model.rules();
        if !rules.compacts || rules.lag > 0 {
            return;
        }
        self.wait_for_layout().await;
        for _ in 0..2 {
            self.write_random(number, VALUE_BYTES).await;
        }
        let replaced = self.write_random(number, VALUE_BYTES).await;
        let deadline = Instant::now() + self.patience;
        loop {
            // A pass is due only when a part of the partition is new.
            for _ in 0..5 {
                self.write_random(number, VALUE_BYTES).await;
            }
            self.client.create_snapshot(None).await.unwrap();
            self.wait_for_retention(2, 0).await;
            if self.check_log().await.iter().all(|seen| seen.id != replaced) {
                return Path::Compaction.enter();
            }
            assert!(Instant::now() < deadline, "{replaced:?} is replaced, and compaction keeps it");
        }
    }
}
