//! Reaches a limit, checks what must still work there, follows the hint, and writes again.

use std::time::Duration;

use prkdb_client::{Compression, ErrorCode};
use prkdb_proto::v1::CollectionSettings;
use prkdb_testkit::{
    model::{NEVER, Record},
    wait_until_async,
};

use crate::{
    paths::Path,
    plan::{KEYS, Limit, key},
    run::Run,
    writes::{Batches, Writer},
};

/// The option of a node whose key index a step fills.
pub(crate) const SMALL_INDEX: &str = "--index-memory 1MiB";
const FILLER: &str = "filler";

impl Run {
    pub(crate) async fn reach(&mut self, limit: Limit) {
        let code = match limit {
            Limit::SpaceQuota => ErrorCode::QuotaExceeded,
            Limit::KeyIndex => ErrorCode::IndexMemory,
        };
        let (key, producer, batches) = self.write_until_refused(limit, code).await;
        let retry = self.writer(Some(producer)).await.send(&batches, Compression::None).await;
        retry.expect("the retry of an applied write passes a limit");
        // In other collections, a record without a value does not delete anything.
        let can_delete = self.is_keyed || self.expected.model.rules().compacts;
        if can_delete && self.expected.model.live(&key).is_some_and(|live| !live.may_be_gone) {
            if limit == Limit::KeyIndex {
                self.append(self.single(&key, Some(b"overwritten")), Compression::None).await;
                self.append_by_kafka(self.single(&key, Some(b"overwritten again")));
            }
            self.append(self.single(&key, None), Compression::None).await;
        }
        self.check_log().await;
        if limit == Limit::KeyIndex {
            self.node.must(&format!("delete -c {FILLER} --prefix 0 --yes")).await;
        } else {
            self.node.must_as_admin("quota set --collections c* --space 1GiB").await;
        }
        wait_until_async("writes resume", async || self.write_new_key(code).await.is_some()).await;
        if limit == Limit::KeyIndex {
            self.client.drop_collection(FILLER).await.unwrap();
            Path::FullIndex.enter();
        } else {
            Path::FullQuota.enter();
        }
    }

    /// Returns the last write that was accepted.
    async fn write_until_refused(
        &mut self,
        limit: Limit,
        code: ErrorCode,
    ) -> (String, u64, Batches) {
        let mut last = self.write_new_key(code).await.expect("the limit is not reached yet");
        match limit {
            Limit::SpaceQuota => {
                drop(self.node.must_as_admin("quota set --collections c* --space 1").await);
            }
            Limit::KeyIndex => self.fill_index().await,
        }
        wait_until_async("a write is refused at the limit", async || {
            let Some(written) = self.write_new_key(code).await else { return true };
            last = written;
            // The node measures a space only every five seconds.
            tokio::time::sleep(Duration::from_millis(500)).await;
            false
        })
        .await;
        last
    }

    /// Exceeds the limit with one batch, by more than the keys that retention can free meanwhile.
    async fn fill_index(&self) {
        let settings = CollectionSettings { partitions: 1, ..CollectionSettings::default() };
        self.client.create_collection(FILLER, settings).await.unwrap();
        let record =
            |number| Record::new((0, format!("{number:04}").repeat(1000)), Some([].into()));
        let batches = vec![(0, (0..400).map(record).collect())];
        Writer::open(&self.client, FILLER, None)
            .await
            .send(&batches, Compression::None)
            .await
            .unwrap();
    }

    fn single(&self, key: &str, value: Option<&[u8]>) -> Batches {
        let record = Record::new((self.node.stamps.next(), key.to_owned()), value.map(Into::into));
        self.by_partition(&[Record { ttl: self.is_keyed.then_some(NEVER), ..record }])
    }

    /// Returns the key, the producer and the batch; `None` if the write is refused with `code`.
    async fn write_new_key(&mut self, code: ErrorCode) -> Option<(String, u64, Batches)> {
        let key = format!("{}-{}", key(self.rng.below(KEYS)), self.node.stamps.next());
        let batches = self.single(&key, Some(b"new"));
        let producer = self.rng.next_u64() >> 1;
        let sent = self.writer(Some(producer)).await.send(&batches, Compression::None).await;
        let sent = sent.inspect_err(|error| assert_eq!(error.code(), code, "{error}")).ok()?;
        self.acknowledge(batches.clone(), &sent);
        Some((key, producer, batches))
    }
}
