//! Writes of many records from JSON lines.

use std::collections::BTreeMap;

use prkdb_client::Compression;
use prkdb_testkit::model::{NEVER, Record, key_bytes, key_name};
use serde_json::{Value, json};

use super::{base64, bytes_of, puts::ttl_text};
use crate::{
    plan::{Keys, key},
    readers::text,
    run::Run,
    writes::{Batches, all_headers, size_of},
};

/// The size of the header of a batch.
const HEADER_BYTES: u64 = 61;

fn line_of(record: &Record) -> Value {
    let mut line = match &record.value {
        Some(value) => json!({"value_b64": base64(value)}),
        None => json!({"value": null}),
    };
    if !record.id.1.is_ascii() {
        line["key_b64"] = base64(&key_bytes(&record.id.1)).into();
    } else if !record.id.1.is_empty() {
        line["key"] = record.id.1.clone().into();
    }
    line
}

fn joined(lines: impl IntoIterator<Item = Value>) -> Vec<u8> {
    lines.into_iter().flat_map(|line| format!("{line}\n").into_bytes()).collect()
}

impl Run {
    /// Runs a load of its input with drawn options, sometimes after a dry run.
    async fn load(&mut self, line: &str, input: &[u8]) {
        // A conditional load rejects deletions. It then exits with 8, or with 1 if it has nothing else.
        let may_reject = line.contains("--if-absent");
        let mut options = vec!["--batch-size 7"];
        options.extend((!may_reject).then_some("--checkpoint progress"));
        options.extend(line.starts_with("produce").then_some("--print-offsets"));
        let options = self.script.some_of(&options);
        let is_file = options.contains("--checkpoint") || self.script.one_in(2);
        let codes: &[i32] = if may_reject { &[0, 1, 8] } else { &[0] };
        let action = if may_reject || self.script.one_in(3) { "continue" } else { "stop" };
        let file = if is_file { "input" } else { "-" };
        let line = format!("{line} {file} --format jsonl --allow-empty --on-error {action}");
        if self.script.one_in(4) {
            self.change(&format!("{line} --dry-run"), input).await.expect(codes);
        }
        self.change(&format!("{line} {options}"), input).await.expect(codes);
    }

    /// Adds what a load has written to the model. The load decides about batches and their compression.
    fn add_loaded(&mut self, batches: Batches) {
        let mut partitions = BTreeMap::<u32, Vec<Record>>::new();
        for (partition, records) in batches {
            partitions.entry(partition).or_default().extend(records);
        }
        for (partition, records) in partitions {
            let most = records.chunks(1).map(|it| HEADER_BYTES + size_of(it).end()).sum();
            self.expected.model.append_unbatched(partition, HEADER_BYTES..=most, records);
        }
    }

    /// Appends records with their timestamps: by `produce` with a compression, or else by a request.
    pub(super) async fn produce(&mut self, batches: Batches, codec: Option<Compression>) {
        let names_partition = !self.is_keyed || self.script.one_in(2);
        let records = batches.iter().flat_map(|(at, all)| all.iter().map(move |it| (*at, it)));
        let input = joined(records.map(|(partition, record)| {
            let mut line = line_of(record);
            line["timestamp"] = record.id.0.into();
            let headers = all_headers(record);
            let is_text =
                headers.iter().filter_map(|(_, value)| value.as_ref()).all(|it| it.is_ascii());
            let shown = if is_text { text } else { base64 };
            line[if is_text { "headers" } else { "headers_b64" }] = headers
                .iter()
                .map(|(name, value)| json!([name, value.as_deref().map(shown)]))
                .collect();
            if names_partition {
                line["partition"] = partition.into();
            }
            line
        }));
        let name = self.expected.name.clone();
        if let Some(codec) = codec {
            let options = self.script.some_of(&["--in-flight 1"]);
            self.load(&format!("produce {name} --compression {} {options}", codec.name()), &input)
                .await;
        } else {
            let request = format!("POST collections/{name}/records");
            self.http(&request, "Content-Type: application/x-ndjson\r\n", &input)
                .await
                .expect(&[200]);
        }
        self.add_loaded(batches);
    }

    pub(super) async fn batch_put(&mut self, keys: Keys) {
        let (stamp, is_conditional) = (self.node.stamps.next(), self.script.one_in(3));
        let (option, mut records) = (self.vary_ttl(None), Vec::new());
        let keys = Keys { deletions: keys.deletions.max(1), ..keys };
        for number in (keys.first..).take(keys.count) {
            let key = self.draw_key(number);
            let keys = Keys { ttl: self.vary_ttl(keys.ttl), ..keys };
            let record = self.record(keys, stamp, key);
            // The outcome of a condition is unknown if retention may have removed the key.
            let is_unknown =
                self.expected.model.live(&record.id.1).is_some_and(|it| it.may_be_gone);
            records.extend((!(is_conditional && is_unknown)).then_some(record));
        }
        let input = joined(records.iter().map(|record| {
            let mut line = line_of(record);
            line["ttl_ms"] = match record.ttl.filter(|_| record.value.is_some()) {
                Some(NEVER) => "never".into(),
                ttl => ttl.into(),
            };
            line
        }));
        let line = format!(
            "batch-put -c {} {} {} {}",
            self.expected.name,
            option.map_or_default(|ttl| format!("--ttl {}", ttl_text(ttl))),
            if is_conditional { "--if-absent" } else { "" },
            self.script.some_of(&["--concurrency 1"]),
        );
        self.undated(stamp, async |run| run.load(&line, &input).await).await;
        if is_conditional {
            records.retain(|it| it.value.is_some() && self.expected.model.live(&it.id.1).is_none());
        }
        for record in &mut records {
            record.ttl = record.ttl.or(option);
        }
        self.add_loaded(self.by_partition(&records));
    }

    /// Writes keys in one transaction. Its condition is about a key that the model never writes.
    pub(super) async fn put_atomically(&mut self, keys: Keys) {
        let (stamp, mut records) = (self.node.stamps.next(), BTreeMap::new());
        for number in (keys.first..).take(keys.count) {
            let key = self.draw_key(number);
            records.insert(key_bytes(&key), self.record(keys, stamp, key));
        }
        let records: Vec<Record> = records.into_values().collect();
        let (option, code) = self.script.rng.pick(&[
            ("", 0),
            ("--if-version unused absent", 0),
            ("--if-version unused absent --dry-run", 0),
            ("--if-version unused 0", 7),
        ]);
        let line = format!("batch-put -c {} --atomic --format jsonl {option}", self.expected.name);
        let input = joined(records.iter().map(line_of));
        let answer = self.undated(stamp, async |run| run.change(&line, &input).await).await;
        let is_spread = answer.context.contains("several shards");
        if answer.expect(&[if is_spread { 1 } else { code }]).code == 0
            && !option.ends_with("--dry-run")
        {
            self.add_loaded(self.by_partition(&records));
        }
    }

    /// Loads what `scan` prints of some keys. They must keep their values and their expiry.
    pub(super) async fn reload(&mut self, of_key: usize) {
        let mut prefix = key(self.used_key(of_key));
        prefix.pop();
        let (rows, stamp) = (self.scan_rows(&prefix, false).await, self.node.stamps.next());
        self.check_rows(&prefix, &rows);
        let record = |row: &Value| {
            let key = key_name(&bytes_of(row, "key").unwrap());
            let live = self.expected.model.live(&key).unwrap();
            Record {
                ttl: live.time_left.or(Some(NEVER)),
                ..Record::new((stamp, key), Some(live.value))
            }
        };
        let records: Vec<Record> = rows.iter().map(record).collect();
        let command = self.script.rng.pick(&["batch-put -c", "produce"]);
        let (line, input) = (format!("{command} {}", self.expected.name), joined(rows));
        self.undated(stamp, async |run| run.load(&line, &input).await).await;
        self.add_loaded(self.by_partition(&records));
        self.check_scan(&prefix, false).await;
    }
}
