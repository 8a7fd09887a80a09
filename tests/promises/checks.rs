//! The steps that read keys, or compare the whole collection with the model.

use std::{collections::BTreeMap, time::Duration};

use prkdb_client::{
    Client, ClientError, Compression, Consumer, ConsumerOptions, MultiGet, Row, Scan, ScanStream,
};
use prkdb_testkit::{
    model::{Found, Model, Reading, Record, Seen, Table, Verdict, key_bytes, key_name},
    wait_until_async, within_limit,
};
use tokio::time::{Instant, sleep};

use crate::{
    plan::key,
    readers::{records, text},
    run::{OUTPUT, PROBE, Run, hold},
    writes::{BINARY, send},
};

/// A scan that lasts for several steps, and the collection as it was when the scan began.
pub(crate) struct SlowScan {
    rows: ScanStream,
    table: Table,
    model: Model,
}

/// Returns the offset at which each partition ends.
pub(crate) async fn ends(client: &Client, name: &str) -> BTreeMap<u32, u64> {
    let bounds = client.list_offsets(name, Vec::new()).await.unwrap();
    bounds.iter().map(|it| (it.partition, it.log_end)).collect()
}

/// Adds the records of a collection to `log`.
pub(crate) async fn export(
    client: &Client,
    name: &str,
    log: &mut Vec<Seen>,
) -> Result<(), ClientError> {
    let options = ConsumerOptions { until: ends(client, name).await, ..ConsumerOptions::default() };
    let mut consumer = Consumer::open(client, name, options).await?.skip_trimmed();
    while let Some(batch) = within_limit("an export ends", consumer.next_batch()).await? {
        log.extend(records(&batch));
    }
    Ok(())
}

fn add_row(table: &mut Table, row: &Row) {
    let key = key_name(&row.key);
    assert!(
        table.last_key_value().is_none_or(|(last, _)| *last < key),
        "scan: {key} is out of order"
    );
    let found = Found {
        stamp: Some(row.timestamp_ms),
        value: row.value.to_vec(),
        version: row.version,
        time_left: row.ttl_ms,
    };
    table.insert(key, found);
}

/// Checks that a reader who builds a table from the log gets the same keys as a scan.
fn check_same(log: &[Seen], table: &Table) -> Verdict {
    let built: BTreeMap<_, _> = log.iter().map(|seen| (&seen.id.1, seen)).collect();
    built.keys().copied().chain(table.keys()).try_for_each(|key| {
        let in_log = built.get(key).and_then(|seen| Some((Some(seen.id.0), seen.value.as_ref()?)));
        let in_scan = table.get(key).map(|found| (found.stamp, &found.value));
        if in_log == in_scan {
            return Ok(());
        }
        let [log, scan] = [in_log, in_scan].map(|it| it.and_then(|(stamp, _)| stamp));
        Err(format!("key {key} has the value of {log:?} in the log, and of {scan:?} in a scan"))
    })
}

/// A collection that was read whole.
pub(crate) struct Compared {
    log: Vec<Seen>,
    reading: Reading,
    /// Whether the log and the keys agree, which they need not while the node removes records.
    agreement: Verdict,
}

impl Run {
    pub(crate) async fn get(&self, first: usize) {
        let keys: Vec<String> =
            (first..).take(20).flat_map(|it| [key(it), key(it) + BINARY]).collect();
        let get = MultiGet::new(
            &self.expected.name,
            keys.iter().map(|key| key_bytes(key).into()).collect(),
        );
        for (key, read) in keys.iter().zip(self.client.multi_get(get).await.unwrap()) {
            let found = read.value.map(|it| Found {
                stamp: Some(it.timestamp_ms),
                value: it.value.to_vec(),
                version: it.version,
                time_left: it
                    .expires
                    .map(|expiry| expiry.remaining.as_millis().try_into().unwrap()),
            });
            hold("a get", self.expected.model.check_key(key, found.as_ref()));
        }
    }

    pub(crate) async fn scan_on(&mut self, rows: usize) {
        let mut scan = match self.scan.take() {
            Some(scan) => scan,
            None => SlowScan {
                rows: self.node.client().await.scan(Scan::new(&self.expected.name)).await.unwrap(),
                table: Table::new(),
                model: self.expected.model.clone(),
            },
        };
        for _ in 0..rows {
            match scan.rows.next_row().await.unwrap() {
                Some(row) => add_row(&mut scan.table, &row),
                None => return hold("a slow scan", scan.model.check_table(&scan.table)),
            }
        }
        self.scan = Some(scan);
    }

    /// Writes batches to the probe in each shard, and waits until retention has removed all but the last.
    pub(crate) async fn wait_for_retention(&self, batches: usize, bytes: usize) {
        let record = Record::new((0, String::new()), Some(vec![0; bytes].into()));
        let all =
            [0, 1].repeat(batches).into_iter().map(|partition| (partition, vec![record.clone()]));
        send(&self.client, PROBE, &all.collect(), Compression::None).await;
        wait_until_async("the node checks retentions", async || {
            // The node checks once a second, so asking more often than this only costs time.
            sleep(Duration::from_millis(250)).await;
            let bounds = self.client.list_offsets(PROBE, Vec::new()).await.unwrap();
            bounds.iter().all(|it| it.log_start + 1 == it.log_end)
        })
        .await;
    }

    /// Reads the log and the keys, and fails for what is lost or wrong.
    pub(crate) async fn compare(&self, name: &str, model: &Model) -> Compared {
        let (mut log, mut reading) = (Vec::new(), model.reading(0));
        export(&self.client, name, &mut log).await.unwrap();
        let read = log.iter().try_for_each(|seen| reading.take(model, seen));
        hold(("the log of", name), read.and_then(|()| reading.check_whole(model)));
        if !self.is_keyed {
            return Compared { log, reading, agreement: Ok(()) };
        }
        let (mut rows, mut table) =
            (self.client.scan(Scan::new(name)).await.unwrap(), Table::new());
        while let Some(row) = rows.next_row().await.unwrap() {
            add_row(&mut table, &row);
        }
        hold(("a scan of", name), model.check_table(&table));
        Compared { agreement: check_same(&log, &table), log, reading }
    }

    pub(crate) async fn settle(&self) {
        self.wait_for_layout().await;
        let (name, model) = (&self.expected.name, &self.expected.model);
        let deadline = Instant::now() + self.patience;
        // What the node writes in one check must not make the next one remove more.
        if model.rules().bytes.is_some() {
            self.wait_for_retention(2, 0).await;
        }
        loop {
            self.wait_for_retention(2, 0).await;
            let Compared { reading, agreement, .. } = self.compare(name, model).await;
            let verdict = model.check_removed(&reading).and(agreement);
            if verdict.is_ok() || Instant::now() > deadline {
                return hold("at rest", verdict);
            }
        }
    }

    /// Compares the log and the keys with the model, and returns the log.
    pub(crate) async fn check_log(&self) -> Vec<Seen> {
        self.compare(&self.expected.name, &self.expected.model).await.log
    }

    /// The worker's output has one record for each input of its commits, and nothing else.
    pub(crate) async fn check_output(&self) {
        let mut log = Vec::new();
        export(&self.client, OUTPUT, &mut log).await.unwrap();
        let found = log.iter().map(|seen| text(seen.value.as_ref().unwrap()));
        let inputs = self.expected.processed.iter().map(|id| format!("{id:?}"));
        assert!(found.eq(inputs), "the output of the worker has {} other records", log.len());
    }
}
