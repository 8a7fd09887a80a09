//! A few totals since the start, which are cheap enough to sample for charts.

use std::collections::BTreeMap;

use prometheus_client::{encoding::text, metrics::histogram::Histogram, registry::Registry};

use super::{Method, Metrics};
use crate::Node;

/// Upper bounds in seconds, each with the number of observations up to it. The last bound is infinite.
pub(super) type Buckets = Vec<(f64, u64)>;

/// A node's totals since its start.
#[derive(Clone, Debug, Default)]
pub(super) struct Totals {
    /// Records that it appended as leader.
    pub(super) records_in: u64,
    /// Bytes of their batches.
    pub(super) bytes_in: u64,
    /// Offsets of the batches that it sent to readers.
    pub(super) records_out: u64,
    /// Bytes of these batches.
    pub(super) bytes_out: u64,
    /// Latencies of puts.
    pub(super) put: Buckets,
    /// Latencies of gets.
    pub(super) get: Buckets,
    /// Latencies of syncs.
    pub(super) sync: Buckets,
}

impl Metrics {
    /// Returns the totals.
    pub(super) fn totals(&self, node: &Node) -> Totals {
        let appended = node.shards().local().map(|handle| handle.group.appended.total());
        let (records_in, bytes_in) = appended.fold((0, 0), |sum, it| (sum.0 + it.0, sum.1 + it.1));
        let (records_out, bytes_out) = self.fetched.total();
        let latencies = |methods: [Method; 2]| {
            let all = Method::ALL.iter().zip(&self.methods);
            buckets(all.filter(|(method, _)| methods.contains(method)).map(|(_, it)| &it.seconds))
        };
        Totals {
            records_in,
            bytes_in,
            records_out,
            bytes_out,
            put: latencies([Method::Put, Method::ExchangePut]),
            get: latencies([Method::Get, Method::ExchangeGet]),
            sync: buckets([&self.fsync_seconds]),
        }
    }
}

/// Adds histograms up. The library shows their buckets only as text.
fn buckets<'h>(histograms: impl IntoIterator<Item = &'h Histogram>) -> Buckets {
    let (mut registry, mut encoded) = (Registry::default(), String::new());
    histograms.into_iter().for_each(|histogram| registry.register("h", "", histogram.clone()));
    let _infallible = text::encode(&mut encoded, &registry);
    let bucket = |line: &str| {
        let (bound, count) = line.strip_prefix("h_bucket{le=\"")?.split_once("\"} ")?;
        Some((bound.parse::<f64>().ok()?, count.parse::<u64>().ok()?))
    };
    // The bits of positive floats are in the order of their values.
    let mut sums = BTreeMap::<u64, u64>::new();
    for (bound, count) in encoded.lines().filter_map(bucket) {
        *sums.entry(bound.to_bits()).or_default() += count;
    }
    sums.into_iter().map(|(bits, count)| (f64::from_bits(bits), count)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_cumulative_and_added_up() {
        let histogram = Histogram::new([0.5, 2.0]);
        histogram.observe(1.0);
        assert_eq!(buckets([&histogram, &histogram]), [(0.5, 0), (2.0, 2), (f64::INFINITY, 2)]);
    }
}
