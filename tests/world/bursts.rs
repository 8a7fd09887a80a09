//! A client whose concurrent puts form runs, while their collection is split and their responses are lost.

use std::{cell::RefCell, collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use prkdb_client::{Client, Consumer, ConsumerOptions, Get, Outcome, Put, StartAt, latest::wire};
use tokio::time::sleep;

use crate::{
    chance, keys, network,
    run::{Run, refuse_internal},
    streams,
};

const COLLECTION: &str = "bursts";

#[derive(Default)]
pub(crate) struct Bursts {
    /// The partition and the offset of each acknowledged key, and `None` for each refused one. No key is written twice.
    outcomes: RefCell<BTreeMap<String, Option<(u32, u64)>>>,
}

impl Bursts {
    pub(crate) async fn work(&self, run: &Run) {
        let client = run.hosts.client(None).await;
        let settings = wire::CollectionSettings::default();
        client.create_range_collection(COLLECTION, settings, ["c"]).await.unwrap();
        let client = run.hosts.client(Some(chance::millis(2000..8000))).await;
        let splits = async {
            for (partition, key) in [(0, "b"), (1, "d")] {
                sleep(chance::millis(0..6000)).await;
                let _refused = client
                    .split_partition(COLLECTION, partition, Some(key.as_bytes()))
                    .await
                    .inspect_err(refuse_internal);
            }
        };
        let puts = async {
            for burst in (0..u32::MAX).take_while(|_| !run.is_ending()) {
                let key = |number| format!("{}{burst}-{number}", chance::one_of(&keys::LETTERS));
                let puts =
                    (0..2 + chance::below(12)).map(|number| self.put(run, &client, key(number)));
                tokio::join!(join_all(puts), sometimes_lose_responses());
                sleep(chance::millis(0..400)).await;
            }
        };
        tokio::join!(Box::pin(splits), Box::pin(puts));
    }

    async fn put(&self, run: &Run, client: &Client, key: String) {
        let outcome = match client.put(Put::new(COLLECTION, key.clone(), key.clone())).await {
            Ok(written) => {
                assert!(written.duplicate || !written.existed, "the put of {key} is applied twice");
                run.count(if written.duplicate { "retried_puts" } else { "burst_puts" });
                Some((written.partition, written.offset))
            }
            Err(error) => {
                refuse_internal(&error);
                if error.outcome() != Some(Outcome::NotApplied) {
                    return;
                }
                None
            }
        };
        self.outcomes.borrow_mut().insert(key, outcome);
    }

    /// Compares the log and the keys with the responses.
    pub(crate) async fn check(&self, run: &Run, client: &Client) {
        let until = (0..).zip(streams::ends(client, COLLECTION).await).collect();
        let options = ConsumerOptions { start: StartAt::Earliest, until, ..Default::default() };
        let mut reader = Consumer::open(client, COLLECTION, options).await.unwrap();
        let mut stored = BTreeMap::new();
        while let Some(batch) = reader.next_batch().await.unwrap() {
            run.count_up("shared_batches", (batch.records().count() > 1).into());
            for record in batch.records().map(Result::unwrap) {
                assert_eq!(record.key, record.value, "a put has its neighbour's value");
                let key = str::from_utf8(record.key.unwrap()).unwrap();
                let earlier = stored.insert(key.to_owned(), (batch.partition, record.offset));
                assert_eq!(earlier, None, "the put of {key} is applied twice");
            }
        }
        let outcomes = self.outcomes.take();
        let gets = outcomes.keys().map(|key| client.get(Get::new(COLLECTION, key.clone())));
        for ((key, outcome), read) in outcomes.iter().zip(join_all(gets).await) {
            assert_eq!(
                stored.get(key),
                outcome.as_ref(),
                "the log contradicts the response for {key}"
            );
            let version = read.unwrap().value.map(|value| value.version);
            assert_eq!(version, outcome.map(|(_, offset)| offset), "the version of {key}");
        }
    }
}

/// Resets the connections of the clients while a burst is in flight.
async fn sometimes_lose_responses() {
    if chance::one_in(12) {
        sleep(Duration::from_micros(chance::below(4000))).await;
        network::reset(0);
    }
}
