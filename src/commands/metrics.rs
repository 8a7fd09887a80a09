//! `prkdb metrics`: prints the metrics of a node, and their changes per second.

use std::collections::BTreeMap;

use prkdb_documents::failure::Result;
use regex_lite::Regex;
use tokio::time::Instant;

use crate::support::{
    node_arg::NodeArg,
    output::{Cell, Column, Format, Kind, Listing},
    repeat::{WatchArgs, repeat},
    session::Session,
};

const EXAMPLES: &str = "\
Examples:
  prkdb metrics
  prkdb metrics --match '^prkdb_.*_bytes$' -o ndjson
  prkdb metrics -o prometheus
  prkdb metrics --watch
  prkdb metrics --match '_connections' --watch 5s
  prkdb metrics names";

const METRIC: Column = Column::new("METRIC", "metric", Kind::Text);
const LABELS: Column = Column::new("LABELS", "labels", Kind::Text);
const VALUE: Column = Column::new("VALUE", "value", Kind::Number);
const PER_SECOND: Column = Column::new("PER-SECOND", "per_second", Kind::Number);

const SAMPLES: Listing =
    Listing { schema: "prkdb.metrics/1", columns: &[METRIC, LABELS, VALUE], empty: "(no metrics)" };

/// Columns with `--watch`.
const RATES: Listing = Listing { columns: &[METRIC, LABELS, VALUE, PER_SECOND], ..SAMPLES };

const NAMES: Listing = Listing {
    schema: "prkdb.metric-names/1",
    columns: &[
        Column::new("NAME", "name", Kind::Text),
        Column::new("TYPE", "type", Kind::Text),
        Column::new("HELP", "help", Kind::Text),
    ],
    empty: "(no metrics)",
};

/// Arguments of `metrics`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// Node to check, given as an ID or HOST:PORT
    #[arg(long, value_name = "NODE")]
    node: Option<NodeArg>,
    /// Only metrics whose name matches this regular expression
    #[arg(long = "match", value_name = "RE", value_parser = pattern)]
    pattern: Option<Regex>,
    #[command(flatten)]
    watch: WatchArgs,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List the names, types and meanings of all metrics
    Names(NamesArgs),
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  prkdb metrics names\n  prkdb metrics names -o json")]
struct NamesArgs {}

/// Runs `metrics`.
///
/// # Errors
/// 4 if the node does not answer.
pub async fn run(session: &mut Session, args: Args) -> Result {
    if args.command.is_some()
        && (args.node.is_some() || args.pattern.is_some() || args.watch.is_on())
    {
        let message = "metrics names does not accept --node, --match or --watch";
        return Err(prkdb_documents::failure::Failure::usage(message).into());
    }
    let mut readings = Readings::default();
    repeat(session, args.watch, async |session| show(session, &args, &mut readings).await).await
}

async fn show(session: &mut Session, args: &Args, readings: &mut Readings) -> Result {
    let is_text = session.output.options.format == Format::Prometheus;
    let listing = match &args.command {
        Some(_) => NAMES,
        None if args.watch.is_on() => RATES,
        None => SAMPLES,
    };
    if !is_text {
        session.output.begin(listing)?;
    }
    let client = match &args.node {
        None => session.client().await?,
        Some(node) => session.client_of(&Box::pin(node.options(session)).await?).await?,
    };
    let exposition = client.metrics().await?;
    if is_text {
        if args.pattern.is_some() || args.command.is_some() {
            session.stderr.warning("-o prometheus always prints all metrics");
        }
        return session.output.bytes(exposition.as_bytes());
    }
    let previous = readings.process.clone();
    let rows = match &args.command {
        Some(Command::Names(NamesArgs {})) => names(&exposition),
        None if args.watch.is_on() => {
            readings.again(&exposition, args.pattern.as_ref(), Instant::now())
        }
        None => samples(&exposition, args.pattern.as_ref()),
    };
    session.output.list(listing, rows, &session.stderr)?;
    if previous.is_some() && previous != readings.process {
        // A long table would scroll an earlier warning off the screen.
        session.output.flush()?;
        session.stderr.warning(if args.node.is_some() {
            "the node has restarted"
        } else {
            "the node has restarted, or these metrics are from another node; select one with --node"
        });
    }
    Ok(())
}

fn pattern(text: &str) -> std::result::Result<Regex, String> {
    Regex::new(text).map_err(|error| format!("not a regular expression: {error}"))
}

/// Previous values, for the change per second.
#[derive(Debug, Default)]
struct Readings {
    at: Option<Instant>,
    /// Values by series.
    values: BTreeMap<String, f64>,
    /// The start time of the process that they came from.
    process: Option<String>,
}

impl Readings {
    /// Returns the samples in order, each with its change per second. Without a pattern, zeros and the buckets of
    /// histograms are left out, so that the rest fits on a screen.
    fn again(&mut self, exposition: &str, pattern: Option<&Regex>, now: Instant) -> Vec<Vec<Cell>> {
        let passed = self.at.replace(now).map(|before| now.duration_since(before).as_secs_f64());
        let process =
            exposition.lines().find(|line| line.starts_with("process_start_time_seconds"));
        if self.process.as_deref() != process {
            // The node has restarted, or another node has responded.
            self.process = process.map(str::to_owned);
            self.values.clear();
        }
        let before = std::mem::take(&mut self.values);
        let mut found = series(exposition, pattern);
        found.sort_unstable();
        let mut rows = Vec::new();
        for (name, labels, value) in found {
            let value_now: f64 = value.parse().unwrap_or(f64::NAN);
            let key = format!("{name}{{{labels}");
            let change =
                before.get(&key).zip(passed).map(|(was, passed)| (value_now - was) / passed);
            self.values.insert(key, value_now);
            if pattern.is_none() && (value_now == 0.0 || name.ends_with("_bucket")) {
                continue;
            }
            let change = change.filter(|change| change.is_finite());
            let change = change
                .map_or(Cell::Absent, |change| Cell::Float((change * 1e3).round() / 1e3 + 0.0));
            rows.push(vec![Cell::from(name), Cell::from(labels), number(value), change]);
        }
        rows
    }
}

pub(super) fn samples(exposition: &str, pattern: Option<&Regex>) -> Vec<Vec<Cell>> {
    let row = |(name, labels, value)| vec![Cell::from(name), Cell::from(labels), number(value)];
    series(exposition, pattern).into_iter().map(row).collect()
}

/// Returns name, labels and value of each sample.
pub(super) fn series<'a>(
    exposition: &'a str,
    pattern: Option<&Regex>,
) -> Vec<(&'a str, &'a str, &'a str)> {
    let lines = exposition.lines().filter(|line| !line.starts_with('#') && !line.is_empty());
    let read = |line: &'a str| {
        let (series, value) = split_value(line)?;
        let (name, labels) = match series.split_once('{') {
            Some((name, labels)) => (name, labels.strip_suffix('}').unwrap_or(labels)),
            None => (series, ""),
        };
        Some((name, labels, value))
    };
    let is_asked = |(name, ..): &(&str, &str, &str)| pattern.is_none_or(|re| re.is_match(name));
    lines.filter_map(read).filter(is_asked).collect()
}

/// Splits a line into series and value. Values of labels can contain spaces, and a timestamp or an exemplar can
/// follow the value.
fn split_value(line: &str) -> Option<(&str, &str)> {
    let mut is_quoted = false;
    let mut is_escaped = false;
    let mut depth = 0_u32;
    for (at, c) in line.char_indices() {
        match c {
            _ if is_escaped => is_escaped = false,
            '\\' if is_quoted => is_escaped = true,
            '"' => is_quoted = !is_quoted,
            '{' if !is_quoted => depth += 1,
            '}' if !is_quoted => depth = depth.saturating_sub(1),
            ' ' if !is_quoted && depth == 0 => {
                let (series, rest) = line.split_at_checked(at)?;
                return Some((series, rest.split_whitespace().next()?));
            }
            _ => {}
        }
    }
    None
}

fn number(text: &str) -> Cell {
    match (text.parse::<u64>(), text.parse::<f64>()) {
        (Ok(number), _) => Cell::Number(number),
        (_, Ok(number)) if number.is_finite() => Cell::Float(number),
        _ => Cell::from(text),
    }
}

/// Returns name, type and description of each metric.
pub(super) fn described(exposition: &str) -> Vec<(String, String, String)> {
    let mut rows: Vec<(String, String, String)> = Vec::new();
    for line in exposition.lines() {
        let mut words = line.splitn(4, ' ');
        let (Some("#"), Some(what), Some(name), text) =
            (words.next(), words.next(), words.next(), words.next().unwrap_or_default())
        else {
            continue;
        };
        let known = rows.iter().position(|(known, ..)| known == name);
        let index = known.unwrap_or(rows.len());
        if known.is_none() {
            rows.push((name.to_owned(), String::new(), String::new()));
        }
        let Some(row) = rows.get_mut(index) else { continue };
        match what {
            "TYPE" => text.clone_into(&mut row.1),
            "HELP" => text.clone_into(&mut row.2),
            _ => {}
        }
    }
    rows
}

fn names(exposition: &str) -> Vec<Vec<Cell>> {
    described(exposition)
        .into_iter()
        .map(|(name, kind, help)| vec![Cell::Text(name), Cell::Text(kind), Cell::Text(help)])
        .collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const TEXT: &str = "# HELP prkdb_keys Keys.\n# TYPE prkdb_keys gauge\nprkdb_keys 7\n\
        prkdb_rpc_seconds_bucket{le=\"0.5\",method=\"a } b\"} 3 # {} 0.1\nprkdb_x_total 1.5\n# EOF\n";

    #[test]
    fn samples_have_a_name_labels_and_a_number() {
        let rows = samples(TEXT, None);
        assert_eq!(rows.len(), 3);
        assert_eq!(rows[0], [Cell::from("prkdb_keys"), Cell::from(""), Cell::Number(7)]);
        assert_eq!(rows[2][2], Cell::Float(1.5));
    }

    #[test]
    fn who_looks_again_sees_how_fast_a_number_changes() {
        let mut readings = Readings::default();
        let began = Instant::now();
        let rows = readings.again(TEXT, None, began);
        assert_eq!(rows.len(), 2, "without the bucket");
        assert_eq!(rows[0][3], Cell::Absent);
        let later = TEXT.replace("prkdb_keys 7", "prkdb_keys 27");
        let rows = readings.again(&later, None, began + Duration::from_secs(2));
        assert_eq!(rows[0][2..], [Cell::Number(27), Cell::Float(10.0)]);
        assert_eq!(rows[1][3], Cell::Float(0.0));
    }

    #[test]
    fn names_have_a_type_and_a_meaning() {
        assert_eq!(
            names(TEXT)[0],
            [Cell::from("prkdb_keys"), Cell::from("gauge"), Cell::from("Keys.")]
        );
    }

    #[test]
    fn a_pattern_is_found_anywhere_in_a_name() {
        let found = |text: &str| samples(TEXT, Some(&pattern(text).unwrap())).len();
        for (text, expected) in [("", 3), ("keys", 1), ("^keys", 0), ("_(keys|x)(_|$)", 2)] {
            assert_eq!(found(text), expected, "{text}");
        }
        assert!(pattern("(").is_err());
    }
}
