//! The steps of an operator.

use prkdb::commands::clean::stages::{Cleaning, Member, is_clean};
use prkdb_client::{ClientError, Clock as _, ErrorCode};
use prkdb_proto::v1::{
    AlterCollectionRequest, Cleanup, PartitionActivity, PartitionState,
    collections_client::CollectionsClient,
};
use prkdb_testkit::{
    model::{Rules, key_bytes},
    wait_until_async,
};

use crate::{
    node::metric,
    plan::{KINDS, key},
    run::{Run, limit},
};

/// Returns whether a change of the layout was made. The guide lists those that a node refuses.
fn is_accepted<T>(result: Result<T, ClientError>) -> bool {
    result.inspect_err(|error| assert_eq!(error.code(), ErrorCode::AlterRefused, "{error}")).is_ok()
}

impl Run {
    pub(crate) async fn describe(&self) -> Vec<PartitionState> {
        self.client.describe_collection(&self.expected.name).await.unwrap().partitions
    }

    pub(crate) async fn wait_for_layout(&self) {
        let is_idle = |it: &PartitionState| it.activity() == PartitionActivity::default();
        wait_until_async("splits and moves end", async || {
            self.describe().await.iter().all(is_idle)
        })
        .await;
    }

    pub(crate) async fn follow_ranges(&mut self) {
        if self.partitions.has_ranges() {
            // The usual client must find out by itself.
            let fresh = self.node.client().await;
            self.partitions = fresh.partitions(&self.expected.name).await.unwrap();
            self.expected.model.place(|key| self.partitions.of(&key_bytes(key)));
        }
    }

    /// Returns the timestamp before which a part of all writes were made.
    pub(crate) fn stamp_at(&self, percent: usize) -> i64 {
        let percent = i64::try_from(percent.min(100)).unwrap();
        let first = self.node.stamps.first;
        let stamp = first + (self.node.stamps.now_ms() + 1 - first) * percent / 100;
        stamp.max(self.expected.model.searchable_from())
    }

    pub(crate) async fn alter(&mut self, asked: AlterCollectionRequest) {
        let (old, times) = (self.expected.model.rules(), asked.compaction.unwrap_or_default());
        self.expected.model.set_rules(Rules {
            age: asked.retention_ms.map_or(old.age, limit),
            bytes: asked.retention_bytes.map_or(old.bytes, limit),
            ttl: asked.ttl_ms.map_or(old.ttl, limit),
            compacts: match asked.cleanup() {
                Cleanup::Unspecified => old.compacts,
                cleanup => cleanup == Cleanup::Compact,
            },
            lag: times.lag_ms.unwrap_or(old.lag),
            tombstone_retention: times.tombstone_retention_ms.unwrap_or(old.tombstone_retention),
        });
        let is_of_layout = asked.movable || asked.colocate || asked.client_partitioner;
        let asked = AlterCollectionRequest { name: self.expected.name.clone(), ..asked };
        let node = tonic::transport::Endpoint::new(format!("http://{}", self.node.grpc)).unwrap();
        let answer = CollectionsClient::new(node.connect_lazy()).alter(asked).await;
        let answer = answer.map(drop).map_err(|status| ClientError::from_status(&status));
        assert!(is_accepted(answer.clone()) || is_of_layout, "{answer:?}");
        self.client = self.node.client().await;
    }

    pub(crate) async fn split(&mut self, at: usize, waits: bool) {
        let at = key(at).into_bytes();
        if self.partitions.range_starts().any(|(start, _)| start == at) {
            return;
        }
        self.wait_for_layout().await;
        let parent = self.partitions.of(&at);
        self.client.split_partition(&self.expected.name, parent, Some(&at)).await.unwrap();
        self.follow_ranges().await;
        self.watch_new_partitions().await;
        if waits {
            self.wait_for_layout().await;
        }
    }

    pub(crate) async fn move_partition(&self, of_key: usize, waits: bool) {
        self.wait_for_layout().await;
        let (name, number) = (&self.expected.name, self.partitions.of(key(of_key).as_bytes()));
        let state = self.client.describe_collection(name).await.unwrap();
        let mut places = state.partitions.into_iter().filter_map(|it| it.place);
        let other = 3 - places.find(|place| place.number == number).unwrap().shard;
        let moves = is_accepted(self.client.move_partition(name, number, other).await);
        assert_eq!(moves, state.collection.unwrap().movable, "a movable partition moves");
        if waits {
            self.wait_for_layout().await;
        }
    }

    pub(crate) async fn rename(&mut self) {
        for kind in KINDS {
            self.disconnect(kind).await;
        }
        self.scan = None;
        let name = format!("{}c", self.expected.name);
        self.client.rename_collection(&self.expected.name, &name).await.unwrap();
        self.expected.name = name;
    }

    /// Fills segments with garbage, so that the node seals and cleans those of the collection too.
    pub(crate) async fn clean(&self) {
        let before = metric(&self.client, "prkdb_cleaned_bytes").await;
        self.wait_for_retention(4, 50_000).await;
        wait_until_async("a segment is cleaned", async || {
            self.client.create_snapshot(None).await.unwrap();
            // Each look at the metrics is costly.
            tokio::time::sleep(std::time::Duration::from_millis(250)).await;
            metric(&self.client, "prkdb_cleaned_bytes").await > before
        })
        .await;
    }

    pub(crate) async fn erase(&self) {
        let id = self.client.status().await.unwrap().node.unwrap().id;
        let members = [Member { id, address: String::new(), client: self.client.clone() }];
        let cleaning = Cleaning { members: &members, collections: &[], timeout: None };
        let reports = Box::pin(cleaning.run(|_, _| {})).await;
        assert!(reports.iter().all(is_clean), "{reports:?}");
    }

    pub(crate) async fn restart(&mut self, kills: bool, pause: u64) {
        // A node waits for a reader that takes nothing, until its time for a stop is over.
        self.scan = None;
        self.node.stop(kills).await;
        self.node.now += pause;
        self.expected.model.pass_to(self.node.now);
        self.node.start();
        // A read replaces the broken connection. A change that meets it first has an unknown outcome.
        self.describe().await;
    }
}
