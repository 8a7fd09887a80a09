//! Reads the state of a node once for all metrics of a scrape.

use std::{collections::BTreeMap, time::Duration};

use prkdb_proto::v1::Severity;
use prkdb_storage::ShardStats;

use crate::{
    Node,
    groups::{self, Lags},
    problems,
    shards::ShardHandle,
};

/// This many collections have a series. The newer ones share that of the empty name.
const COLLECTIONS_MAX: usize = 1000;

/// The values of a metric's labels, and the number for them.
pub(super) type Samples = Vec<(Vec<String>, f64)>;

/// A value of a sample.
pub(super) trait Figure {
    fn number(self) -> f64;
}

impl Figure for u64 {
    #[expect(clippy::cast_precision_loss, reason = "Prometheus stores floats")]
    fn number(self) -> f64 {
        self as f64
    }
}

impl Figure for usize {
    fn number(self) -> f64 {
        (self as u64).number()
    }
}

impl Figure for bool {
    fn number(self) -> f64 {
        self.into()
    }
}

impl Figure for Duration {
    fn number(self) -> f64 {
        self.as_secs_f64()
    }
}

pub(super) fn labelled<L: ToString, const N: usize>(
    samples: impl IntoIterator<Item = ([L; N], impl Figure)>,
) -> Samples {
    let texts = |labels: [L; N]| labels.iter().map(L::to_string).collect();
    samples.into_iter().map(|(labels, value)| (texts(labels), value.number())).collect()
}

pub(super) fn single(value: Option<impl Figure>) -> Samples {
    value.map(|value| (Vec::new(), value.number())).into_iter().collect()
}

#[derive(Default)]
pub(super) struct CollectionFigures {
    pub(super) records: u64,
    pub(super) append_bytes: u64,
    pub(super) fetch_bytes: u64,
    pub(super) size_bytes: u64,
    pub(super) led_bytes: u64,
}

pub(super) struct Scrape<'n> {
    pub(super) node: &'n Node,
    /// Free and total bytes of the disk.
    pub(super) space: Option<(u64, u64)>,
    pub(super) lags: Lags,
    stats: Vec<(u32, ShardStats)>,
    collections: BTreeMap<String, CollectionFigures>,
}

impl<'n> Scrape<'n> {
    pub(super) fn of(node: &'n Node) -> Self {
        Self {
            node,
            space: node.disk_space(),
            lags: groups::lags(node),
            stats: node
                .shards()
                .local()
                .map(|handle| (handle.number, handle.shard.stats()))
                .collect(),
            collections: collections(node),
        }
    }

    pub(super) fn by_shard<F: Figure>(&self, read: impl Fn(&ShardHandle) -> F) -> Samples {
        labelled(self.node.shards().local().map(|handle| ([handle.number], read(&handle))))
    }

    pub(super) fn of_stats<F: Figure>(&self, read: fn(&ShardStats) -> F) -> Samples {
        labelled(self.stats.iter().map(|(shard, stats)| ([shard], read(stats))))
    }

    pub(super) fn by_collection(&self, read: fn(&CollectionFigures) -> u64) -> Samples {
        labelled(self.collections.iter().map(|(name, figures)| ([name], read(figures))))
    }

    pub(super) fn by_follower<F: Figure>(
        &self,
        read: fn(&problems::Follower) -> Option<F>,
    ) -> Samples {
        let followers = problems::followers(self.node);
        labelled(followers.iter().filter_map(|it| Some(([it.shard.into(), it.node], read(it)?))))
    }
}

pub(super) fn problem_samples(scrape: &Scrape<'_>) -> Samples {
    let reasons = problems::reasons(scrape.node, scrape.space, &|_| false);
    let mut holds = BTreeMap::new();
    for problem in
        problems::PROBLEMS.iter().filter(|it| !problems::FOUND_BY_CLIENTS.contains(&it.code))
    {
        holds.extend(problem.severities.iter().map(|severity| ([problem.code, *severity], false)));
    }
    for reason in &reasons {
        let is_critical = reason.severity() == Severity::Critical;
        holds.insert([&reason.code, if is_critical { "critical" } else { "degraded" }], true);
    }
    holds.insert(
        ["node_down", "degraded"],
        problems::followers(scrape.node).iter().any(|it| it.is_down),
    );
    labelled(holds)
}

fn collections(node: &Node) -> BTreeMap<String, CollectionFigures> {
    let catalog = node.catalog();
    let is_dropped = |id| catalog.is_dropped(id);
    let appended: Vec<_> =
        node.shards().local().map(|handle| handle.group.appended.sums(is_dropped)).collect();
    let fetched = node.metrics().fetched.sums(is_dropped);
    let mut all = BTreeMap::<String, CollectionFigures>::new();
    for entry in catalog.collections.values().filter(|it| !it.is_dropped && !it.name.is_system()) {
        let name = if all.len() + 1 < COLLECTIONS_MAX { entry.name.as_str() } else { "" };
        let figures = all.entry(name.to_owned()).or_default();
        for (records, bytes) in appended.iter().filter_map(|sums| sums.get(&entry.id)) {
            figures.records += records;
            figures.append_bytes += bytes;
        }
        figures.fetch_bytes += fetched.get(&entry.id).map_or(0, |(_, bytes)| *bytes);
        for place in &entry.partitions {
            let Some(handle) = node.shards().get(place.shard) else { continue };
            let bytes = handle.shard.partition_state(place.partition).map_or(0, |it| it.size_bytes);
            figures.size_bytes += bytes;
            figures.led_bytes += if handle.is_leading() { bytes } else { 0 };
        }
    }
    all
}
