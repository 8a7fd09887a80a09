//! Writers whose values are unique, and what a recovery must keep of them.
//!
//! Each write is sent once. So an acknowledged one whose value is in a synced file of a survivor is in that replica's log. The
//! check searches the disks for the bytes, and so asks no node what it has.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    path::Path,
    time::Duration,
};

use prkdb::storage::disk::{Access, Disk as _, sim::SimDisk};
use prkdb_client::{
    Client, ClientError, Consumer, ConsumerOptions, Get, Producer, ProducerOptions, Put, Record,
    Scan, StartAt, wire,
};
use tokio::time::sleep;

use crate::{
    chance,
    deadlines::bounded,
    keys,
    run::{Run, refuse_internal},
    streams,
};

/// Each value begins with this, and a number of six digits follows.
const MARK: &str = "written#";
const GROUP: &str = "readers";

/// Where a write was acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    Key(String),
    Event { partition: u32, offset: u64 },
}

#[derive(Default)]
pub(crate) struct Ledger {
    sent: Cell<u64>,
    pub(crate) acknowledged: RefCell<BTreeMap<u64, Place>>,
}

fn number_in(bytes: &[u8]) -> Option<u64> {
    number_after(MARK, bytes)
}

/// Returns the numbers of all writes in some bytes.
pub(crate) fn numbers_in(bytes: &[u8]) -> BTreeSet<u64> {
    (0..bytes.len()).filter_map(|at| number_in(&bytes[at..])).collect()
}

pub(crate) fn number_after(mark: &str, bytes: &[u8]) -> Option<u64> {
    str::from_utf8(bytes.strip_prefix(mark.as_bytes())?.get(..6)?).ok()?.parse().ok()
}

/// Returns the shard and the number of each write in the segments of a disk, apart from replicas that are being filled.
pub(crate) fn writes_on(disk: &SimDisk, data_dir: &Path) -> BTreeSet<(u32, u64)> {
    marked_on(disk, data_dir, MARK)
}

/// As [`writes_on`], for values that begin with any mark.
pub(crate) fn marked_on(disk: &SimDisk, data_dir: &Path, mark: &str) -> BTreeSet<(u32, u64)> {
    const ZEROS: [u8; 4096] = [0; 4096];
    let mut found = BTreeSet::new();
    for name in disk.list(data_dir).unwrap_or_default() {
        let shard =
            name.to_str().and_then(|name| name.strip_prefix("shard-")?.get(..10)?.parse().ok());
        let dir = data_dir.join(name);
        let Some(shard) = shard.filter(|_| !disk.exists(&dir.join("FILLING")).unwrap()) else {
            continue;
        };
        for file in disk.list(&dir).unwrap() {
            let file = disk.open(&dir.join(file), Access::Read).unwrap();
            let mut bytes = vec![0; file.len().unwrap().try_into().unwrap()];
            file.read_at(0, &mut bytes).unwrap();
            // Most of a prepared segment is empty.
            while bytes.ends_with(&ZEROS) {
                bytes.truncate(bytes.len() - ZEROS.len());
            }
            let text = String::from_utf8_lossy(&bytes);
            found.extend(
                text.match_indices(mark).filter_map(|(at, _)| {
                    Some((shard, number_after(mark, &text.as_bytes()[at..])?))
                }),
            );
        }
    }
    found
}

impl Ledger {
    /// Returns the number that the next write gets.
    pub(crate) fn next(&self) -> u64 {
        self.sent.get()
    }

    /// Writes one key or one event, and sometimes commits the event's offset for a group.
    pub(crate) async fn write(&self, client: &Client) -> Result<(), ClientError> {
        let number = self.sent.replace(self.next() + 1);
        let value = format!("{:300}", format!("{MARK}{number:06}"));
        let place = if chance::one_in(2) {
            let key = format!("{}{number}", chance::one_of(&keys::LETTERS));
            bounded("a put", client.put(Put::new(keys::COLLECTION, key.clone(), value))).await?;
            Place::Key(key)
        } else {
            let producer =
                Producer::open(client, streams::COLLECTION, ProducerOptions::default()).await?;
            let partition = u32::try_from(chance::below(streams::PARTITIONS.into())).unwrap();
            let delivery =
                producer.enqueue(Record::new(value.as_bytes()).partition(partition)).await?;
            let at = bounded("a record", delivery).await?;
            Place::Event { partition, offset: at.offset }
        };
        let earlier = self.acknowledged.borrow().values().any(|it| *it == place);
        assert!(!earlier, "two writes were acknowledged at {place:?}");
        self.acknowledged.borrow_mut().insert(number, place.clone());
        if let Place::Event { partition, offset } = place
            && chance::one_in(2)
        {
            let stored =
                bounded("the offsets", client.fetch_offsets(GROUP, streams::COLLECTION)).await?;
            let continues =
                stored.offsets.iter().find(|it| it.partition == partition).map(|it| it.offset);
            let offsets = vec![wire::CommittedOffset { partition, offset: offset + 1, continues }];
            let (group, collection) = (GROUP.to_owned(), streams::COLLECTION.to_owned());
            let request =
                wire::CommitOffsetsRequest { group, collection, offsets, ..Default::default() };
            bounded("a commit", client.commit_offsets(request)).await?;
        }
        Ok(())
    }

    /// Writes through some hosts, and repeats nothing. Never returns.
    pub(crate) async fn work(&self, run: &Run, hosts: &[u8]) {
        loop {
            if let Some(client) = crate::hosts::Hosts::hasty_client_of(
                chance::one_of(hosts),
                Duration::from_millis(400),
            )
            .await
            {
                while self.write(&client).await.inspect_err(refuse_internal).is_ok() {
                    run.count("writes");
                    sleep(chance::millis(0..40)).await;
                }
            }
            sleep(chance::millis(10..60)).await;
        }
    }

    /// Reads everything. Each of `kept` must be where it was acknowledged, nothing may be there twice, and the group must
    /// not be beyond the end. Returns the numbers of all writes that are there.
    pub(crate) async fn check(&self, client: &Client, kept: &BTreeSet<u64>) -> BTreeSet<u64> {
        let mut found = BTreeMap::new();
        let mut add = |value: &[u8], place: Place| {
            let earlier = found.insert(number_in(value).unwrap(), place.clone());
            assert_eq!(earlier, None, "a write is there twice, also at {place:?}");
        };
        let mut scan = client.scan(Scan::new(keys::COLLECTION)).await.unwrap();
        while let Some(row) = scan.next_row().await.unwrap() {
            let got = client.get(Get::new(keys::COLLECTION, row.key.clone())).await.unwrap().value;
            assert_eq!(
                got.map(|got| got.value),
                Some(row.value.clone()),
                "a scan and a get disagree on {:?}",
                row.key
            );
            add(&row.value, Place::Key(String::from_utf8(row.key.to_vec()).unwrap()));
        }
        let described = client.describe_collection(streams::COLLECTION).await.unwrap();
        let ends: Vec<u64> =
            described.partitions.iter().map(|partition| partition.log_end).collect();
        let options = ConsumerOptions {
            start: StartAt::Earliest,
            until: (0..).zip(ends.iter().copied()).collect(),
            ..Default::default()
        };
        let mut reader = Consumer::open(client, streams::COLLECTION, options).await.unwrap();
        while let Some(batch) = reader.next_batch().await.unwrap() {
            for record in batch.records().map(Result::unwrap) {
                add(
                    record.value.unwrap(),
                    Place::Event { partition: batch.partition, offset: record.offset },
                );
            }
        }
        for commit in client.fetch_offsets(GROUP, streams::COLLECTION).await.unwrap().offsets {
            assert!(
                commit.offset <= ends[commit.partition as usize],
                "the group would skip records: {commit:?}, {ends:?}"
            );
        }
        let acknowledged = self.acknowledged.borrow();
        for number in kept {
            assert_eq!(
                found.get(number),
                acknowledged.get(number),
                "write {number} is lost, which a survivor had"
            );
        }
        found.into_keys().collect()
    }
}
