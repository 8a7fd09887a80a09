//! The tables of `top`, and the metrics that fill their columns.

use std::collections::BTreeMap;

use prkdb_client::{Clock as _, SystemClock, wire};

use super::reading::{Reading, Series, label, p99, sum};
use crate::{
    status::{Asked, State, reasons, summary},
    support::output::{Column, Kind, readable_duration, readable_size},
};

/// A column of numbers, and how it prints one.
pub(super) type Measure = (Column, fn(f64) -> String);

pub(super) struct Table {
    pub(super) names: &'static [Column],
    pub(super) measures: &'static [Measure],
    pub(super) rows: Vec<Row>,
    /// Whether the rows are in the order of their names until the user sorts them.
    pub(super) begins_by_name: bool,
}

pub(super) struct Row {
    pub(super) names: Vec<String>,
    pub(super) numbers: Vec<Option<f64>>,
}

pub(super) struct Figures {
    pub(super) summary: String,
    pub(super) totals: String,
    pub(super) time_ms: i64,
    pub(super) problems: Vec<String>,
    pub(super) tables: [Table; 3],
}

const fn text(name: &'static str) -> Column {
    Column::new(name, "", Kind::Text)
}

const fn number(name: &'static str) -> Column {
    Column::new(name, "", Kind::Number)
}

const NODES: &[Measure] = &[
    (number("PUTS/S"), count),
    (number("GETS/S"), count),
    (number("IN/S"), bytes),
    (number("OUT/S"), bytes),
    (number("PUT-P99"), millis),
    (number("SYNC-P99").minor(), millis),
    (number("LAG").minor(), count),
    (number("CPU"), |share| format!("{:.0}%", 100.0 * share)),
    (number("MEMORY").minor(), bytes),
    (number("DISK-FREE").minor(), bytes),
];
const COLLECTIONS: &[Measure] = &[
    (number("RECORDS/S"), count),
    (number("IN/S"), bytes),
    (number("OUT/S"), bytes),
    (number("SIZE"), bytes),
];
const GROUPS: &[Measure] = &[
    (number("LAG"), count),
    (number("BEHIND"), |seconds| readable_duration(whole(1000.0 * seconds))),
    (number("CHANGE/S"), count),
];

const REQUESTS: &str = "prkdb_rpc_requests_total";
const BYTES_IN: &str = "prkdb_collection_append_bytes_total";
const PUTS: [&str; 2] = ["\"Kv/Put\"", "\"Kv/Exchange.Put\""];
const GETS: [&str; 2] = ["\"Kv/Get\"", "\"Kv/Exchange.Get\""];

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the cast saturates")]
fn whole(number: f64) -> u64 {
    number.round() as u64
}

fn count(number: f64) -> String {
    format!(
        "{}{}",
        if number <= -0.5 { "-" } else { "" },
        indicatif::HumanCount(whole(number.abs()))
    )
}

fn bytes(number: f64) -> String {
    readable_size(whole(number))
}

fn millis(seconds: f64) -> String {
    format!("{:.1} ms", 1000.0 * seconds)
}

fn of_methods<'r>(methods: [&str; 2], mut series: Series<'r>) -> Series<'r> {
    // A failure is no work. Latencies have no code, and count only successes.
    series.retain(|(labels, _)| {
        methods.iter().any(|it| labels.contains(it))
            && label(labels, "code").is_none_or(|code| code == "ok")
    });
    series
}

/// Series of all nodes, joined by the value of a label.
type Joined = BTreeMap<String, f64>;

fn join<'r>(
    series: impl Iterator<Item = (&'r str, f64)>,
    by: &str,
    merge: fn(f64, f64) -> f64,
) -> Joined {
    let mut joined = Joined::new();
    for (name, value) in series.filter_map(|(labels, value)| Some((label(labels, by)?, value))) {
        joined.entry(name).and_modify(|known| *known = merge(*known, value)).or_insert(value);
    }
    joined
}

fn table(names: &'static [Column], measures: &'static [Measure], columns: &[Joined]) -> Table {
    let all: std::collections::BTreeSet<_> = columns.iter().flat_map(Joined::keys).collect();
    let row = |name: &String| Row {
        names: vec![if name.is_empty() { "(others)".to_owned() } else { name.clone() }],
        numbers: columns.iter().map(|column| column.get(name).copied()).collect(),
    };
    Table { names, measures, rows: all.into_iter().map(row).collect(), begins_by_name: false }
}

fn node_row(asked: &Asked, reading: &Reading, lags: &Joined) -> Row {
    let role =
        match asked.answer.as_ref().map(|reply| reply.node.as_ref().map(wire::NodeStatus::role)) {
            Ok(Some(wire::Role::Leader)) => "leader",
            Ok(Some(wire::Role::Learner)) => "standby",
            Ok(_) => "follower",
            Err(_) => "down",
        };
    let id = asked.id.to_string();
    let numbers = vec![
        sum(of_methods(PUTS, reading.rates(REQUESTS))),
        sum(of_methods(GETS, reading.rates(REQUESTS))),
        sum(reading.rates(BYTES_IN)),
        sum(reading.rates("prkdb_fetch_bytes_total")),
        p99(of_methods(PUTS, reading.rates("prkdb_rpc_seconds_bucket"))),
        p99(reading.rates("prkdb_fsync_seconds_bucket")),
        lags.get(&id).copied().or((role == "leader").then_some(0.0)),
        sum(reading.rates("process_cpu_seconds_total")),
        sum(reading.values("process_resident_memory_bytes")),
        sum(reading.values("prkdb_disk_free_bytes")),
    ];
    Row { names: vec![id, role.to_owned()], numbers }
}

impl Figures {
    /// `readings` are in the order of `asked`.
    pub(super) fn of(cluster_id: &str, asked: &[Asked], readings: &[&Reading]) -> Self {
        let largest = |name, by| join(readings.iter().flat_map(|it| it.values(name)), by, f64::max);
        let rates =
            |name, by| join(readings.iter().flat_map(|it| it.rates(name)), by, |a, b| a + b);
        let lags = largest("prkdb_replica_lag", "node");
        let rows: Vec<_> =
            asked.iter().zip(readings).map(|(asked, it)| node_row(asked, it, &lags)).collect();
        let total = |(at, (name, (_, print))): (usize, (&str, &Measure))| {
            let sum = rows.iter().filter_map(|row| *row.numbers.get(at)?).reduce(|a, b| a + b);
            sum.map_or_else(|| format!("{name} -"), |sum| format!("{name} {}/s", print(sum)))
        };
        let totals: Vec<_> =
            ["puts", "gets", "in", "out"].into_iter().zip(NODES).enumerate().map(total).collect();
        // No node may have all of a collection. Shards without a leader have no sum.
        let mut sizes = largest("prkdb_collection_size_bytes", "collection");
        let led = readings.iter().flat_map(|it| it.values("prkdb_collection_led_bytes"));
        for (name, sum) in join(led, "collection", |a, b| a + b) {
            sizes.entry(name).and_modify(|size| *size = size.max(sum));
        }
        let collections = [
            rates("prkdb_collection_records_total", "collection"),
            rates(BYTES_IN, "collection"),
            rates("prkdb_collection_fetch_bytes_total", "collection"),
            sizes,
        ];
        let groups = [
            largest("prkdb_group_lag", "group"),
            largest("prkdb_group_lag_seconds", "group"),
            rates("prkdb_group_lag", "group"),
        ];
        let reasons = reasons(asked);
        let state =
            reasons.iter().map(|it| State::of(it.severity())).max().unwrap_or(State::Healthy);
        let plural = if asked.len() == 1 { "" } else { "s" };
        Self {
            summary: format!("{cluster_id:.8}  {}  {} node{plural}", state.name(), asked.len()),
            totals: totals.join("  "),
            time_ms: SystemClock.now_ms(),
            problems: summary(asked, &reasons).iter().map(problem_line).collect(),
            tables: [
                Table {
                    names: const { &[text("NODE"), text("ROLE")] },
                    measures: NODES,
                    rows,
                    begins_by_name: true,
                },
                table(const { &[text("COLLECTION")] }, COLLECTIONS, &collections),
                table(const { &[text("GROUP")] }, GROUPS, &groups),
            ],
        }
    }
}

/// Names the node before the message, whose end a narrow terminal cuts off.
fn problem_line(reason: &wire::Reason) -> String {
    let wire::Reason { code, message, .. } = reason;
    match reason.node {
        Some(node) if !message.starts_with(&format!("node {node} ")) => {
            format!("{code}: node {node}: {message}")
        }
        _ => format!("{code}: {message}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_successes_count_as_puts() {
        let series = vec![
            (r#"method="Kv/Put",code="ok""#, 1.0),
            (r#"method="Kv/Put",code="no_leader""#, 6.0),
            (r#"method="Kv/Get",code="ok""#, 9.0),
        ];
        assert_eq!(sum(of_methods(PUTS, series)), Some(1.0));
    }

    #[test]
    fn a_problem_names_its_node_once() {
        let reasons = [("disk_low", "1 of 20 bytes are free"), ("drained", "node 2 is drained")];
        let reasons = reasons.map(|(code, message)| wire::Reason {
            code: code.into(),
            node: Some(2),
            message: message.into(),
            ..Default::default()
        });
        let reply = wire::StatusReply { reasons: reasons.into(), ..Default::default() };
        let asked = [Asked::new(2, "n2:9090".into(), Ok(reply))];
        assert_eq!(
            Figures::of("", &asked, &[&Reading::default()]).problems,
            ["disk_low: node 2: 1 of 20 bytes are free", "drained: node 2 is drained"]
        );
    }
}
