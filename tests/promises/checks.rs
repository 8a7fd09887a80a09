//! The steps that read keys, or compare the whole collection with the model.

use std::{collections::BTreeMap, time::Duration};

use prkdb_client::{
    Client, ClientError, Compression, Consumer, ConsumerOptions, MultiGet, Row, Scan, ScanStream,
};
use prkdb_testkit::{
    model::{Model, Reading, Record, Seen, Table, Verdict},
    wait_until_async, within_limit,
};
use tokio::time::{Instant, sleep};

use crate::{
    plan::key,
    readers::{records, text},
    run::{OUTPUT, PROBE, Run, hold},
    writes::send,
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
    let key = text(&row.key);
    assert!(
        table.last_key_value().is_none_or(|(last, _)| *last < key),
        "scan: {key} is out of order"
    );
    table.insert(key, (row.timestamp_ms, row.value.to_vec()));
}

/// Checks that a reader who builds a table from the log gets the same keys as a scan.
fn check_same(log: Vec<Seen>, table: &Table) -> Verdict {
    let mut built = Table::new();
    for Seen { id: (stamp, key), value, .. } in log {
        match value {
            Some(value) => built.insert(key, (stamp, value)),
            None => built.remove(&key),
        };
    }
    let other = built.keys().chain(table.keys()).find(|key| built.get(*key) != table.get(*key));
    other.map_or(Ok(()), |key| {
        let [log, scan] = [&built, table].map(|it| it.get(key).map(|(stamp, _)| stamp));
        Err(format!("key {key} has the value of {log:?} in the log, and of {scan:?} in a scan"))
    })
}

impl Run {
    pub(crate) async fn get(&self, first: usize) {
        let keys: Vec<String> = (first..).take(20).map(key).collect();
        let get =
            MultiGet::new(&self.expected.name, keys.iter().cloned().map(Into::into).collect());
        for (key, read) in keys.iter().zip(self.client.multi_get(get).await.unwrap()) {
            let found = read.value.map(|it| (it.timestamp_ms, it.value.to_vec()));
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
        let record =
            Record { id: (0, String::new()), value: Some(vec![0; bytes].into()), ttl: None };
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

    /// Reads the log and the keys, and fails for what is lost or wrong. Also returns whether the two agree, which they
    /// need not while the node removes records.
    async fn compare(&self, name: &str, model: &Model) -> (Reading, Verdict) {
        let (mut log, mut reading) = (Vec::new(), model.reading(0));
        export(&self.client, name, &mut log).await.unwrap();
        let read = log.iter().try_for_each(|seen| reading.take(model, seen));
        hold(("the log of", name), read.and_then(|()| reading.check_whole(model)));
        if !self.is_keyed {
            return (reading, Ok(()));
        }
        let (mut rows, mut table) =
            (self.client.scan(Scan::new(name)).await.unwrap(), Table::new());
        while let Some(row) = rows.next_row().await.unwrap() {
            add_row(&mut table, &row);
        }
        hold(("a scan of", name), model.check_table(&table));
        (reading, check_same(log, &table))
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
            let (reading, agreement) = self.compare(name, model).await;
            let verdict = model.check_removed(&reading).and(agreement);
            if verdict.is_ok() || Instant::now() > deadline {
                return hold("at rest", verdict);
            }
        }
    }

    pub(crate) async fn check_copy(&self, name: &str, model: &Model) {
        self.wait_for_retention(2, 0).await;
        // Ages count anew in a copy, so it need not have removed anything.
        let _at_rest = self.compare(name, model).await;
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
