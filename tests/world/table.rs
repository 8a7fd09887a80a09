//! Counters in a collection that splits and moves, with the readers that see many keys: scans, stale scans and watches.

use std::{cell::RefCell, collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use prkdb_client::{
    Client, ClientError, Consistency, EventType, Get, Outcome, Put, Scan, Watch, wire,
};
use tokio::time::{sleep, timeout};

use crate::{
    chance,
    deadlines::bounded,
    hosts::Hosts,
    keys::LETTERS,
    log,
    run::{Run, assert_soon, refuse_internal},
};

pub(crate) const COLLECTION: &str = "table";
/// Each value begins with this, so that it can be found on a disk.
pub(crate) const MARK: &str = "counter#";

/// A key of the collection `default`, which is written before the faults. Every replica that serves has it.
const OLD_KEY: &str = "old";

/// Values by key. Each write adds 1, and a key without an entry has 0.
pub(crate) type Counters = BTreeMap<String, u64>;

#[derive(Default)]
pub(crate) struct Table {
    acknowledged: RefCell<Counters>,
    /// What the present watch has got.
    watched: RefCell<Counters>,
}

/// Returns all keys, in order.
fn keys() -> Vec<String> {
    LETTERS
        .iter()
        .flat_map(|letter| (0..4).map(move |number| format!("{letter}{number}")))
        .collect()
}

fn counter(key: &[u8], value: &[u8]) -> (String, u64) {
    let number =
        str::from_utf8(value).unwrap().strip_prefix(MARK).expect("a damaged value is read");
    (str::from_utf8(key).unwrap().to_owned(), number.parse().unwrap())
}

/// Scans the table. It must have each key once, with at least its value in `before`.
pub(crate) async fn scan(
    client: &Client,
    consistency: Consistency,
    before: &Counters,
) -> Result<(), ClientError> {
    let mut scan =
        bounded("a scan", client.scan(Scan::new(COLLECTION).consistency(consistency))).await?;
    let mut found = Vec::new();
    while let Some(row) = scan.next_row().await? {
        let (key, value) = counter(&row.key, &row.value);
        let least = before.get(&key).copied().unwrap_or_default();
        assert!(value >= least, "a scan ({consistency:?}) has {value} for {key}, after {least}");
        found.push(key);
    }
    assert_eq!(found, keys(), "a scan ({consistency:?}) lacks or repeats keys");
    Ok(())
}

async fn read_stale_at(host: u8) -> Option<()> {
    let client = Hosts::hasty_client_of(host, Duration::from_millis(300)).await?;
    for _ in 0..3 {
        let old = client.get(Get::new("default", OLD_KEY).consistency(Consistency::Stale)).await;
        assert!(
            old.inspect_err(refuse_internal).ok()?.value.is_some(),
            "node {host} has gone back before its data"
        );
        scan(&client, Consistency::Stale, &Counters::new())
            .await
            .inspect_err(refuse_internal)
            .ok()?;
        sleep(chance::millis(0..80)).await;
    }
    Some(())
}

/// Reads at every node right after one has logged a step that changes where the keys are.
async fn read_during_changes(run: &Run) {
    let steps = ["collection=table", "a new replica is filled", "a replica needs a repair"];
    while !run.is_ending() {
        if timeout(Duration::from_secs(1), log::Tail::new().next(&steps)).await.is_err() {
            continue;
        }
        join_all(run.hosts.all().into_iter().map(read_stale_at)).await;
    }
}

impl Table {
    pub(crate) async fn create(client: &Client) {
        client.put(Put::new("default", OLD_KEY, "1")).await.unwrap();
        let settings = wire::CollectionSettings::default();
        client.create_range_collection(COLLECTION, settings, ["c"]).await.unwrap();
        for key in keys() {
            client.put(Put::new(COLLECTION, key, format!("{MARK}0"))).await.unwrap();
        }
    }

    pub(crate) fn acknowledged(&self) -> Counters {
        self.acknowledged.borrow().clone()
    }

    /// Writes, splits and scans until the run ends.
    pub(crate) async fn work(&self, run: &Run) {
        let split = async {
            let client = run.hosts.client(Some(Duration::from_secs(3))).await;
            sleep(chance::millis(0..10_000)).await;
            let split = client.split_partition(COLLECTION, 0, Some(b"b")).await;
            let _refused = split.inspect_err(refuse_internal);
        };
        tokio::join!(self.write(run), self.read(run), read_during_changes(run), split);
    }

    async fn write(&self, run: &Run) {
        let (client, mut keys) = (run.hosts.client(None).await, keys());
        while !run.is_ending() {
            let key = chance::one_of(&keys.iter().collect::<Vec<_>>()).clone();
            let next = self.acknowledged.borrow().get(&key).map_or(1, |value| value + 1);
            let put = client.put(Put::new(COLLECTION, key.clone(), format!("{MARK}{next}")));
            match bounded("a put", put).await.inspect_err(refuse_internal) {
                Ok(_) => drop(self.acknowledged.borrow_mut().insert(key, next)),
                Err(error) if error.outcome() == Some(Outcome::NotApplied) => {}
                // The write may still be applied, so no other may follow it.
                Err(_) => keys.retain(|other| *other != key),
            }
            sleep(chance::millis(0..150)).await;
        }
    }

    async fn read(&self, run: &Run) {
        use Consistency::{Follower, Linearizable, Stale};
        while !run.is_ending() {
            sleep(chance::millis(0..100)).await;
            let Some(client) = Hosts::try_client_of(run.hosts.any()).await else { continue };
            for _ in 0..4 {
                let consistency = chance::one_of(&[Linearizable, Follower, Stale]);
                let before =
                    if consistency == Stale { Counters::new() } else { self.acknowledged() };
                if scan(&client, consistency, &before).await.inspect_err(refuse_internal).is_err() {
                    break;
                }
                run.count_up("scans", (consistency != Stale).into());
                sleep(chance::millis(0..200)).await;
            }
        }
    }

    /// Runs one watch after the other. Never returns.
    pub(crate) async fn follow(&self, run: &Run) {
        let client = run.hosts.client(None).await;
        loop {
            let _over =
                timeout(chance::millis(2000..30_000), Box::pin(self.watch(run, &client))).await;
        }
    }

    /// Watches from the initial keys on. At times it stops, and goes on from its token.
    async fn watch(&self, run: &Run, client: &Client) {
        self.watched.take();
        let mut watch = client.watch(Watch::new(COLLECTION, "").initial()).await.unwrap();
        loop {
            let Some(event) = watch.next_or_progress().await.unwrap() else { continue };
            assert_eq!(event.event_type(), EventType::Put);
            let (key, value) = counter(&event.key, &event.value);
            let last = self.watched.borrow_mut().insert(key.clone(), value);
            // A key that changes before the watch has reached it is not among the initial ones.
            let wanted = if event.initial || last.is_none() { None } else { value.checked_sub(1) };
            assert_eq!(last, wanted, "a watch has a gap or a repeat at {value} of {key}");
            run.count_up("watched", (!event.initial).into());
            if chance::one_in(if event.initial { 16 } else { 100 }) {
                let resumed = Watch::new(COLLECTION, "").after(watch.token());
                drop(watch);
                sleep(chance::millis(0..1000)).await;
                watch = client.watch(resumed).await.unwrap();
            }
        }
    }

    /// Scans once more, and waits until the watch has every acknowledged write.
    pub(crate) async fn check(&self, client: &Client) {
        let wanted = self.acknowledged();
        scan(client, Consistency::Linearizable, &wanted).await.unwrap();
        let has_all = async || {
            wanted.iter().all(|(key, value)| self.watched.borrow().get(key) >= Some(value))
        };
        assert_soon("a watch has missed a change", has_all).await;
    }
}
