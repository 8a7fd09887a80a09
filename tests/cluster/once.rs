//! Transfers between accounts, driven by a stream, while workers and leaders are killed.
//!
//! More kills: `PRKDB_KILLS=50 cargo test --workspace --test cluster -- once --nocapture`.

use std::{
    collections::BTreeMap,
    fs,
    net::SocketAddr,
    process::{Command, Stdio},
    time::Duration,
};

use bytes::Bytes;
use prkdb_client::{
    Client, ClientError, Consumer, FetchedBatch, Get, Isolation, Producer, ProducerOptions, Record,
    Transaction, Transport,
};
use prkdb_testkit::{Process, Rng, wait_until, wait_until_async};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{clients::client_of, nodes::Cluster, readers::say};

const ACCOUNTS: usize = 5;
const PARTITIONS: usize = 4;
/// The variable that makes this program a worker: the addresses of the nodes.
const WORKER: &str = "PRKDB_TEST_WORKER";

fn balance(value: Option<Bytes>) -> i64 {
    value.map_or(0, |text| str::from_utf8(&text).unwrap().parse().unwrap())
}

/// Applies transfers of the form `id from to amount`, and emits each as a receipt.
async fn transfer(tx: &mut Transaction, batch: &FetchedBatch) -> Result<(), ClientError> {
    tx.consumed(batch)?;
    for record in batch.records() {
        let line = record?.value.unwrap();
        let words: Vec<&str> = str::from_utf8(line).unwrap().split(' ').collect();
        let [_, from, to, amount] = words[..] else { panic!("{words:?}") };
        for (account, sign) in [(from, -1), (to, 1)] {
            let before = balance(tx.get("accounts", account.to_owned()).await?);
            let after = before + sign * amount.parse::<i64>().unwrap();
            tx.put("accounts", account.to_owned(), after.to_string())?;
        }
        tx.append("receipts", Record::new(line))?;
    }
    Ok(())
}

async fn work(servers: &str) {
    let servers: Vec<SocketAddr> = servers.split(',').map(|at| at.parse().unwrap()).collect();
    let client = client_of(&servers, Transport::Stream, u32::MAX).await;
    let member = Consumer::builder().group("bank").topics(["transfers"]);
    let mut input = member.session_timeout(Duration::from_secs(2)).join(&client).await.unwrap();
    loop {
        let Ok(Some(batch)) = input.next_batch().await else { continue };
        let done = client.run_transaction(Isolation::Serializable, async |mut tx| {
            transfer(&mut tx, &batch).await
        });
        match done.await {
            Ok(((), committed)) if committed.duplicate => say("answer lost"),
            Ok(_) => {}
            Err(error) => say(&format!("refused: {}", error.code().name())),
        }
    }
}

fn start_worker(cluster: &Cluster) -> Process {
    let servers: Vec<String> = cluster.addresses.iter().map(ToString::to_string).collect();
    let log = fs::File::options().create(true).append(true).open(cluster.home().join("workers"));

    let mut shell = Command::new("sh");
    // The worker reports on its standard output, which goes to the log.
    shell
        .args(["-c", "exec \"$@\" >&2", "sh"])
        .arg(std::env::current_exe().unwrap())
        .args(["once::transfers", "--nocapture"]);
    Process::spawn(shell.env(WORKER, servers.join(",")).stdout(Stdio::piped()).stderr(log.unwrap()))
}

async fn committed(client: &Client) -> u64 {
    let offsets = client.fetch_offsets("bank", "transfers").await.unwrap().offsets;
    offsets.iter().map(|one| one.offset).sum()
}

/// Sends transfers until `stop`, and counts them. Returns them, and the balances that they must give.
async fn feed(
    client: Client,
    mut rng: Rng,
    count: watch::Sender<u64>,
    stop: CancellationToken,
) -> (Vec<String>, BTreeMap<String, i64>) {
    let producer = Producer::open(&client, "transfers", ProducerOptions::default()).await.unwrap();
    let (mut sent, mut balances) = (Vec::new(), BTreeMap::new());
    while !stop.is_cancelled() {
        let (from, to) = (format!("a{}", rng.below(ACCOUNTS)), format!("a{}", rng.below(ACCOUNTS)));
        let amount = i64::try_from(rng.below(100)).unwrap();
        let line = format!("{} {from} {to} {amount}", sent.len());
        *balances.entry(from).or_default() -= amount;
        *balances.entry(to).or_default() += amount;
        let partition = u32::try_from(rng.below(PARTITIONS)).unwrap();
        producer.send(Record::new(line.as_bytes()).partition(partition)).await.unwrap();
        sent.push(line);
        count.send_modify(|count| *count += 1);
        // The workers must be able to catch up, however slow the machine is.
        let least = u64::try_from(sent.len()).unwrap().saturating_sub(100);
        while sent.len() % 20 == 0 && committed(&client).await < least {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    (sent, balances)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfers_take_effect_once_through_kills_of_workers_and_leaders() {
    if let Ok(servers) = std::env::var(WORKER) {
        return work(&servers).await;
    }
    let kills: usize = std::env::var("PRKDB_KILLS")
        .map_or(prkdb_testkit::sweep(4).max(2), |text| text.parse().unwrap());
    let (mut cluster, mut rng) = (Cluster::start_for_failovers(3), Rng::from_env());
    cluster.must(0, &format!("collection create transfers --partitions {PARTITIONS}"));
    cluster.must(0, "collection create accounts --partitions 2");
    cluster.must(0, "collection create receipts --partitions 2 --colocate");
    let client = client_of(&cluster.addresses, Transport::Stream, u32::MAX).await;
    let mut workers: Vec<Process> = (0..3).map(|_| start_worker(&cluster)).collect();
    let (sent, stop) = (watch::Sender::new(0), CancellationToken::new());
    let feeding =
        tokio::spawn(feed(client.clone(), Rng::new(rng.next_u64()), sent.clone(), stop.clone()));
    let catches_up = async || {
        let goal = *sent.borrow() + 20;
        wait_until_async("the workers go on", async || committed(&client).await >= goal).await;
    };
    for kill in 0..kills {
        catches_up().await;
        let worker = workers.get_mut(rng.below(3)).unwrap();
        if kill % 2 == 0 {
            assert_eq!(worker.kill(), None, "a worker ended by itself");
            *worker = start_worker(&cluster);
        } else {
            let leader = cluster.leader_among(&[0, 1, 2]).await;
            cluster.kill(&[leader]);
            // This worker wakes with partitions that others have processed meanwhile.
            worker.signal("STOP");
            cluster.start_again(&[leader]);
            catches_up().await;
            worker.signal("CONT");
        }
    }
    stop.cancel();
    let (mut sent, balances) = feeding.await.unwrap();
    let total = u64::try_from(sent.len()).unwrap();
    wait_until_async("all is processed", async || committed(&client).await == total).await;
    for (account, expected) in balances {
        let found = client.get(Get::new("accounts", account)).await.unwrap().value;
        assert_eq!(balance(found.map(|found| found.value)), expected);
    }
    let mut receipts = String::new();
    wait_until("the receipts are read", || {
        let read = cluster.line(0, "consume receipts --exit-at-end -f %v\\n").output().unwrap();
        receipts = String::from_utf8(read.stdout).unwrap();
        read.status.success()
    });
    let mut receipts: Vec<&str> = receipts.lines().collect();
    receipts.sort_unstable();
    sent.sort_unstable();
    assert_eq!(receipts, sent);
    let log = fs::read_to_string(cluster.home().join("workers")).unwrap();
    let (lost, refused) =
        (log.matches("answer lost").count(), log.matches("refused: not_owner").count());
    say(&format!(
        "{kills} kills, {total} transfers once each; {lost} answers lost, {refused} commits refused as not_owner"
    ));
}
