//! Computes values, rates and percentiles from two successive answers of a node.

use std::collections::BTreeMap;

use tokio::time::Instant;

use crate::metrics::series;

/// The metrics of a node at one moment.
pub(super) struct Sample {
    at: Instant,
    /// By name, and by the text of the labels.
    values: BTreeMap<String, BTreeMap<String, f64>>,
}

impl Sample {
    pub(super) fn parse(exposition: &str, at: Instant) -> Self {
        let mut values = BTreeMap::<String, BTreeMap<_, _>>::new();
        for (name, labels, value) in series(exposition, None) {
            let value = value.parse().ok().map(|value| (labels.to_owned(), value));
            values.entry(name.to_owned()).or_default().extend(value);
        }
        Self { at, values }
    }
}

/// The last two samples of a node.
#[derive(Default)]
pub(super) struct Reading {
    now: Option<Sample>,
    before: Option<Sample>,
}

/// The text of a series' labels, and a number.
pub(super) type Series<'r> = Vec<(&'r str, f64)>;

impl Reading {
    pub(super) fn advance(&mut self, sample: Sample) {
        const START: &str = "process_start_time_seconds";
        // Counters begin at zero after a restart.
        self.before =
            self.now.take().filter(|last| last.values.get(START) == sample.values.get(START));
        self.now = Some(sample);
    }

    pub(super) fn values(&self, name: &str) -> Series<'_> {
        let all = self.now.iter().filter_map(|now| now.values.get(name)).flatten();
        all.map(|(labels, value)| (labels.as_str(), *value)).collect()
    }

    /// Returns the change per second of each series that both samples have.
    pub(super) fn rates(&self, name: &str) -> Series<'_> {
        let (Some(now), Some(before)) = (&self.now, &self.before) else { return Vec::new() };
        let seconds = now.at.duration_since(before.at).as_secs_f64();
        let earlier = |labels: &str| before.values.get(name)?.get(labels);
        self.values(name)
            .into_iter()
            .filter_map(|(it, value)| Some((it, (value - earlier(it)?) / seconds)))
            .collect()
    }
}

/// Returns the value of a label without its escapes.
pub(super) fn label(labels: &str, name: &str) -> Option<String> {
    let (mut rest, mut value) =
        (labels.split_once(&format!("{name}=\""))?.1.chars(), String::new());
    loop {
        match rest.next()? {
            '"' => return Some(value),
            '\\' => value.push(rest.next()?),
            other => value.push(other),
        }
    }
}

pub(super) fn sum(series: Series<'_>) -> Option<f64> {
    series.into_iter().map(|(_, value)| value).reduce(|sum, value| sum + value)
}

/// Returns the 99th percentile of histograms, from the rates of their buckets. It interpolates as Prometheus does.
pub(super) fn p99(buckets: Series<'_>) -> Option<f64> {
    // The bits of positive floats are in the order of their values.
    let mut counts = BTreeMap::<u64, f64>::new();
    for (labels, count) in buckets {
        *counts.entry(label(labels, "le")?.parse::<f64>().ok()?.to_bits()).or_default() += count;
    }
    let rank = 0.99 * counts.values().next_back().filter(|total| **total > 0.0)?;
    let (mut lower, mut below) = (0.0, 0.0);
    for (upper, count) in counts.into_iter().map(|(bits, count)| (f64::from_bits(bits), count)) {
        if upper.is_infinite() {
            break;
        }
        if count >= rank {
            return Some(lower + (upper - lower) * (rank - below) / (count - below));
        }
        (lower, below) = (upper, count);
    }
    Some(lower)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn rates_and_percentiles_cover_the_last_interval_and_no_restart() {
        let (mut reading, begun) = (Reading::default(), Instant::now());
        let mut advance = |seconds, start, fast, all| {
            let text = format!(
                "process_start_time_seconds {start}\ncount {all}\n\
                 h{{le=\"2.0\"}} {fast}\nh{{le=\"10.0\"}} {all}\nh{{le=\"+Inf\"}} {all}\n"
            );
            reading.advance(Sample::parse(&text, begun + Duration::from_secs(seconds)));
            (sum(reading.rates("count")), p99(reading.rates("h")))
        };
        assert_eq!(advance(0, 1, 0, 500), (None, None));
        assert_eq!(advance(2, 1, 196, 700), (Some(100.0), Some(6.0)));
        assert_eq!(advance(3, 1, 196, 700), (Some(0.0), None));
        assert_eq!(advance(4, 2, 1, 1), (None, None));
    }
}
