//! Workers that carry out orders with the native commit. The sum of the accounts stays 0, and each order counts once.

use std::{cell::Cell, collections::BTreeMap, ops::Bound, time::Duration};

use futures_util::future::join_all;
use prkdb_client::{
    Client, ClientError, FetchedBatch, GroupConsumer, Isolation, Order, Producer, ProducerOptions,
    Record, Transaction, TransactionHandle, wire,
};
use tokio::time::{sleep, timeout};

use crate::{
    chance,
    groups::{self, MEMBER_TIMEOUT},
    run::{Run, refuse_internal},
    streams,
};

/// The input. Each record is the number of an order, which is also its amount.
pub(crate) const ORDERS: &str = "orders";
const ACCOUNTS: &str = "accounts";
/// The output, with one record for each order.
const RECEIPTS: &str = "receipts";
const GROUP: &str = "tellers";
/// The key among the accounts that counts the orders.
const COUNT: &str = "count";
const WORKERS: usize = 2;

#[derive(Default)]
pub(crate) struct Transfers {
    orders: Cell<i64>,
}

/// Returns what an order adds to each key.
fn changes(order: i64) -> [(String, i64); 3] {
    [((order % 5).to_string(), -order), ((order % 3).to_string(), order), (COUNT.to_owned(), 1)]
}

fn number(bytes: &[u8]) -> i64 {
    str::from_utf8(bytes).unwrap().parse().unwrap()
}

async fn carry_out(tx: &mut Transaction, batch: &FetchedBatch) -> Result<(), ClientError> {
    tx.consumed(batch)?;
    for record in batch.records() {
        let order = record?.value.unwrap();
        for (key, change) in changes(number(order)) {
            let old = tx.get(ACCOUNTS, key.clone()).await?.map_or(0, |value| number(&value));
            tx.put(ACCOUNTS, key, (old + change).to_string())?;
        }
        tx.append(RECEIPTS, Record::new(order))?;
    }
    Ok(())
}

/// Reads all keys in one snapshot, and checks their sum.
pub(crate) async fn audit(client: &Client) -> Result<BTreeMap<String, i64>, ClientError> {
    let all = (Bound::Unbounded, Bound::Unbounded);
    let scan = async |mut tx: TransactionHandle| tx.scan(ACCOUNTS, all, Order::Forward, 100).await;
    let rows = client.run_transaction(Isolation::Snapshot, scan).await?.0;
    let named =
        rows.iter().map(|(key, value)| (String::from_utf8_lossy(key).into(), number(value)));
    let found: BTreeMap<String, i64> = named.collect();
    let sum: i64 = found.iter().filter(|(key, _)| *key != COUNT).map(|(_, value)| value).sum();
    assert_eq!(sum, 0, "the sum of the accounts has changed: {found:?}");
    Ok(found)
}

/// Checks that the count, the receipts and the group's offsets agree. No worker may commit meanwhile.
pub(crate) async fn check_counts(client: &Client) {
    let count = audit(client).await.unwrap().get(COUNT).copied().unwrap_or(0).cast_unsigned();
    let receipts = streams::ends(client, RECEIPTS).await[0];
    assert_eq!([receipts, consumed(client).await], [count; 2], "an order has not counted once");
}

async fn consumed(client: &Client) -> u64 {
    client.fetch_offsets(GROUP, ORDERS).await.unwrap().offsets.iter().map(|it| it.offset).sum()
}

async fn work(run: &Run, client: &Client, member: &mut GroupConsumer) {
    loop {
        match member.next_batch().await {
            Ok(batch) => {
                let batch = batch.unwrap();
                if chance::one_in(50) && !run.is_ending() {
                    // The other worker gets the same orders.
                    sleep(MEMBER_TIMEOUT * 2).await;
                }
                let isolation = chance::one_of(&[Isolation::Snapshot, Isolation::Serializable]);
                let done = client
                    .run_transaction(isolation, async |mut tx| carry_out(&mut tx, &batch).await)
                    .await;
                run.count_up("transfers", done.inspect_err(refuse_internal).is_ok().into());
            }
            Err(error) => {
                assert!(error.is_retryable(), "a worker has ended: {error}");
                sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

impl Transfers {
    pub(crate) async fn create(client: &Client) {
        let key_index = wire::KeyIndex::Off.into();
        let input = wire::CollectionSettings { partitions: 3, key_index, ..Default::default() };
        client.create_collection(ORDERS, input).await.unwrap();
        let placement = wire::Placement::Colocated.into();
        for name in [ACCOUNTS, RECEIPTS] {
            let settings =
                wire::CollectionSettings { partitions: 1, placement, ..Default::default() };
            client.create_collection(name, settings).await.unwrap();
        }
    }

    /// Sends orders and audits the accounts, until the run ends.
    pub(crate) async fn order(&self, run: &Run) {
        let orders = async {
            let client = run.hosts.client(None).await;
            let producer =
                Producer::open(&client, ORDERS, ProducerOptions::default()).await.unwrap();
            while !run.is_ending() {
                self.orders.set(self.orders.get() + 1);
                let order = self.orders.get().to_string();
                let record = Record::new(order.as_bytes()).partition(chance::one_of(&[0, 1, 2]));
                producer.send(record).await.unwrap();
                sleep(chance::millis(0..300)).await;
            }
        };
        let audits = async {
            let client = run.hosts.client(Some(Duration::from_secs(2))).await;
            while !run.is_ending() {
                let _failed = audit(&client).await.inspect_err(refuse_internal);
                sleep(chance::millis(0..1500)).await;
            }
        };
        tokio::join!(orders, audits);
    }

    /// Runs workers, which crash at any point. Never returns.
    pub(crate) async fn follow(run: &Run) {
        let worker = async |_| {
            let client = run.hosts.client(Some(Duration::from_secs(4))).await;
            loop {
                let mut member = groups::join(&client, GROUP, ORDERS).await;
                let life = chance::millis(500..15_000);
                let _crashed = timeout(life, Box::pin(work(run, &client, &mut member))).await;
            }
        };
        join_all((0..WORKERS).map(worker)).await;
    }

    /// Waits until every order is consumed, and checks the accounts.
    pub(crate) async fn check(&self, client: &Client) {
        while consumed(client).await < self.orders.get().cast_unsigned() {
            sleep(Duration::from_millis(200)).await;
        }
        let mut wanted = BTreeMap::new();
        for (key, change) in (1..=self.orders.get()).flat_map(changes) {
            *wanted.entry(key).or_default() += change;
        }
        assert_eq!(audit(client).await.unwrap(), wanted, "an order has not counted once");
        check_counts(client).await;
    }
}
