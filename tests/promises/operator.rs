//! The steps of an operator.

use std::fs;

use prkdb_client::{ClientError, Clock as _, ErrorCode, wire};
use prkdb_proto::v1::{
    AlterCollectionRequest, Cleanup, PartitionActivity, PartitionState,
    collections_client::CollectionsClient,
    plan_offset_reset_request::{Destination, Scope},
};
use prkdb_testkit::{model::Rules, wait_until_async};

use crate::{
    node::{FIRST_STAMP, metric},
    plan::{KINDS, Kind, Reset, key},
    run::{Expected, Run, limit},
};

/// Returns whether a change of the layout was made. The guide lists those that a node refuses.
fn is_accepted<T>(result: Result<T, ClientError>) -> bool {
    result.inspect_err(|error| assert_eq!(error.code(), ErrorCode::AlterRefused, "{error}")).is_ok()
}

impl Run {
    pub(crate) async fn describe(&self) -> Vec<PartitionState> {
        self.client.latest().describe_collection(&self.expected.name).await.unwrap().partitions
    }

    pub(crate) async fn wait_for_layout(&self) {
        let is_idle = |it: &PartitionState| it.activity() == PartitionActivity::default();
        wait_until_async("splits and moves end", async || {
            self.describe().await.iter().all(is_idle)
        })
        .await;
    }

    async fn follow_ranges(&mut self) {
        if self.partitions.has_ranges() {
            // The usual client must find out by itself.
            let fresh = self.node.client().await;
            self.partitions = fresh.partitions(&self.expected.name).await.unwrap();
            self.expected.model.place(|key| self.partitions.of(key.as_bytes()));
        }
    }

    /// Returns the timestamp before which a part of all writes were made.
    pub(crate) fn stamp_at(&self, percent: usize) -> i64 {
        let percent = i64::try_from(percent.min(100)).unwrap();
        let stamp = FIRST_STAMP + (self.node.stamps.now_ms() + 1 - FIRST_STAMP) * percent / 100;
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
        if waits {
            self.wait_for_layout().await;
        }
    }

    pub(crate) async fn move_partition(&self, of_key: usize, waits: bool) {
        self.wait_for_layout().await;
        let (name, number) = (&self.expected.name, self.partitions.of(key(of_key).as_bytes()));
        let state = self.client.latest().describe_collection(name).await.unwrap();
        let mut places = state.partitions.into_iter().filter_map(|it| it.place);
        let other = 3 - places.find(|place| place.number == number).unwrap().shard;
        let moves = is_accepted(self.client.move_partition(name, number, other).await);
        assert_eq!(moves, state.collection.unwrap().movable, "a movable partition moves");
        if waits {
            self.wait_for_layout().await;
        }
    }

    pub(crate) async fn truncate(&mut self, of_key: Option<usize>, percent: usize) {
        self.wait_for_layout().await;
        let partition = of_key.map(|number| self.partitions.of(key(number).as_bytes()));
        let stamp = self.stamp_at(percent);
        let request = wire::TruncateCollectionRequest {
            name: self.expected.name.clone(),
            partition,
            before: Some(wire::truncate_collection_request::Before::TimestampMs(stamp)),
        };
        self.client.truncate_collection(request).await.unwrap();
        self.expected.model.truncate(partition, stamp);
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

    pub(crate) async fn reset(&mut self, kind: Kind, to: Reset) {
        self.disconnect(kind).await;
        let (destination, from) = match to {
            Reset::Earliest => (Destination::Earliest(true), Some(0)),
            Reset::Latest => (Destination::Latest(true), Some(self.stamp_at(100))),
            Reset::Current => (Destination::Current(true), None),
            Reset::Time(at) => {
                (Destination::TimestampMs(self.stamp_at(at)), Some(self.stamp_at(at)))
            }
        };
        let request = wire::PlanOffsetResetRequest {
            group: format!("{kind:?}"),
            scopes: vec![Scope { collection: self.expected.name.clone(), partitions: Vec::new() }],
            destination: Some(destination),
            allow_new: true,
            strict: false,
        };
        // A plan is refused if retention has passed it meanwhile.
        wait_until_async("the group is reset", async || {
            let offsets = self.client.plan_offset_reset(request.clone()).await.unwrap().offsets;
            let group = request.group.clone();
            let reset = wire::ResetConsumerOffsetRequest {
                group,
                offsets,
                force: true,
                ..Default::default()
            };
            let done = self.client.reset_consumer_offset(reset).await;
            done.inspect_err(|error| assert_eq!(error.code(), ErrorCode::OffsetsMoved, "{error}"))
                .is_ok()
        })
        .await;
        self.expected.readings.extend(from.map(|from| (kind, self.expected.model.reading(from))));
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

    pub(crate) async fn back_up(&mut self) {
        if self.backup.replace(self.expected.clone()).is_some() {
            fs::remove_file(self.node.data().with_file_name("backup")).unwrap();
        }
        self.node.must("backup create backup").await;
    }

    async fn last_backup(&mut self) -> Expected {
        if self.backup.is_none() {
            self.back_up().await;
        }
        self.backup.clone().unwrap()
    }

    /// Replaces the node by its backup. That is a new cluster, in which only groups continue.
    pub(crate) async fn restore_node(&mut self) {
        self.expected = self.last_backup().await;
        self.expected
            .readings
            .retain(|kind, _| matches!(kind, Kind::Group | Kind::Worker | Kind::Script));
        self.expected.model.pass_to(self.node.now);
        self.readers.clear();
        self.scan = None;
        self.node.stop(true).await;
        fs::remove_dir_all(self.node.data()).unwrap();
        self.node.must("backup restore backup --data-dir data").await;
        self.node.start();
        self.client = self.node.client().await;
        self.follow_ranges().await;
    }

    /// The copy must be the collection as it was at the time of the backup.
    pub(crate) async fn restore_collection(&mut self) {
        let Expected { name, mut model, .. } = self.last_backup().await;
        // A key of the copy expires when its original does.
        model.pass_to(self.node.now);
        let copy = format!("copy{}", self.node.stamps.next());
        self.node.must(&format!("backup restore backup --collection {name} --as {copy}")).await;
        self.check_copy(&copy, &model).await;
        self.client.drop_collection(&copy).await.unwrap();
    }
}
