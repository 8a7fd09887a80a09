//! Ranges that split and partitions that move, with clients that do not know of it yet.

use std::{collections::BTreeMap, fs, process::Output};

use prkdb_client::{
    Client, Consumer, ConsumerOptions, Delete, Get, Producer, ProducerOptions, Put, Record,
    TransactionOptions, Transport, Watch, wire,
};
use prkdb_testkit::{wait_until, within_limit};
use tokio_stream::StreamExt as _;

use crate::{clients::client_of, nodes::Cluster};

/// One node with two data shards.
pub(crate) fn node(options: &[&'static str]) -> Cluster {
    let mut cluster =
        Cluster::new(1).with(&["--segment-bytes", "1MiB", "--shards", "2"]).with(options);
    cluster.start_again(&[0]);
    cluster
}

pub(crate) async fn client(cluster: &Cluster) -> Client {
    client_of(&cluster.addresses, Transport::default(), 3).await
}

fn attempt(cluster: &Cluster, line: &str) -> Output {
    cluster.line(0, line).output().unwrap()
}

/// Lines for `batch-put`, whose keys begin with each letter in turn.
fn lines(numbers: std::ops::Range<usize>, padding: usize) -> String {
    let line = |number: usize| {
        format!("{}{},{number:0padding$}\n", ('a'..='z').nth(number % 26).unwrap(), number % 3)
    };
    numbers.map(line).collect::<Vec<_>>().concat()
}

/// The values of each key, in the order in which `consume` prints them.
fn history(cluster: &Cluster, collection: &str) -> BTreeMap<String, Vec<u64>> {
    history_of(&cluster.must(0, &format!("consume {collection} --exit-at-end -f %k,%v\\n")))
}

fn history_of(lines: &str) -> BTreeMap<String, Vec<u64>> {
    let mut history = BTreeMap::<String, Vec<u64>>::new();
    for (key, value) in lines.lines().filter_map(|line| line.split_once(',')) {
        history.entry(key.to_owned()).or_default().push(value.parse().unwrap());
    }
    history
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_producer_and_a_consumer_follow_splits_and_keep_the_order_of_each_key() {
    let cluster = node(&[]);
    let client = client(&cluster).await;
    client
        .create_range_collection("users", wire::CollectionSettings::default(), ["p"])
        .await
        .unwrap();
    let options = ProducerOptions { batch_records: 7, ..ProducerOptions::default() };
    let producer = Producer::open(&client, "users", options).await.unwrap();
    let mut consumer = Consumer::open(&client, "users", ConsumerOptions::default()).await.unwrap();
    let (mut deliveries, all) = (Vec::new(), lines(0..3000, 1));
    for (number, (key, value)) in all.lines().filter_map(|line| line.split_once(',')).enumerate() {
        let splits: &[&str] = match number {
            1000 => &["users:0 --at h", "users:1 --at t"],
            2000 => &["users:2 --at k", "users:4 --at m"],
            _ => &[],
        };
        splits.iter().for_each(|split| {
            drop(cluster.must(0, &format!("partition split {split} --wait --yes")));
        });
        deliveries.push(
            producer.enqueue(Record::new(value.as_bytes()).key(key.as_bytes())).await.unwrap(),
        );
    }
    within_limit("the producer ends", producer.close()).await.unwrap();
    let mut places: BTreeMap<_, _> = deliveries
        .iter()
        .map(|it| it.outcome().unwrap().unwrap())
        .map(|it| (it.partition, it.offset))
        .zip(0_u64..)
        .collect();
    assert_eq!(places.len(), 3000);
    assert_eq!(history(&cluster, "users"), history_of(&all));
    let mut last = BTreeMap::new();
    while !places.is_empty() {
        let record =
            within_limit("the consumer has a record", consumer.next()).await.unwrap().unwrap();
        let value: u64 = str::from_utf8(&record.value.unwrap()).unwrap().parse().unwrap();
        assert_eq!(places.remove(&(record.partition, record.offset)), Some(value));
        assert!(last.insert(record.key, value) <= Some(value));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_writes_transactions_and_a_watch_follow_a_split() {
    let cluster = node(&[]);
    cluster.must(0, "collection create users --partitioner range");
    let (writer, committer) = (client(&cluster).await, client(&cluster).await);
    let first = writer.put(Put::new("users", "x", "1")).await.unwrap();
    committer.put(Put::new("users", "y", "1")).await.unwrap();
    let token = writer.watch(Watch::new("users", "x")).await.unwrap().token().to_owned();
    cluster.must(0, "partition split users:0 --at m --wait --yes");
    assert_eq!(cluster.numbers("collection describe users", "shard"), [1, 2]);
    let second = writer.put(Put::new("users", "x", "2")).await.unwrap();
    assert!(second.partition == 1 && second.offset > first.offset);
    let mut transaction = committer.begin_with(TransactionOptions::default());
    transaction.put("users", "y", "2").unwrap();
    transaction.commit().await.unwrap();
    assert_eq!(writer.get(Get::new("users", "y")).await.unwrap().value.unwrap().value, "2");
    writer.delete(Delete::new("users", "x")).await.unwrap();
    let watch = writer.watch(Watch::new("users", "x").after(token).prev_value()).await.unwrap();
    let events = within_limit(
        "the watch has the changes",
        watch.take(2).map(Result::unwrap).collect::<Vec<_>>(),
    )
    .await;
    let changes: Vec<_> =
        events.iter().map(|it| (&it.value[..], it.prev_value.as_deref().unwrap())).collect();
    assert_eq!(changes, [(&b"2"[..], &b"1"[..]), (b"", b"2")]);
    let scanned = cluster.must(0, "scan -c users --from n -o ndjson");
    assert_eq!(scanned.lines().count(), 1, "{scanned}");
}

#[test]
fn a_load_follows_one_split_and_is_resumed_after_another() {
    let cluster = node(&[]);
    cluster.must(0, "collection create users --partitioner range");
    let all = lines(0..20_000, 1);
    fs::write(cluster.home().join("input"), &all).unwrap();
    let line = "batch-put -c users input --format delimited --batch-size 20 --checkpoint saved";
    let mut load = cluster.line(0, &format!("{line} --rate 100")).spawn().unwrap();
    let ends = || cluster.numbers("collection describe users", "log_end");
    wait_until("the load has begun", || ends() != [0]);
    cluster.must(0, "partition split users:0 --at m --wait --yes");
    let after_split = ends();
    wait_until("the load writes to the new partition", || ends().last() > after_split.last());
    load.kill().unwrap();
    load.wait().unwrap();
    cluster.must(0, "partition split users:1 --at t --wait --yes");
    cluster.must(0, &format!("{line} --resume"));
    assert_eq!(history(&cluster, "users"), history_of(&all));

    cluster.must(0, "backup create backup");
    cluster.must(0, "backup restore backup --collection users --as copy --yes");
    for shown in [
        "collection describe NAME -o csv --columns from,to",
        "scan -c NAME -o csv --columns key,value",
    ] {
        let [copy, original] =
            ["copy", "users"].map(|name| cluster.must(0, &shown.replace("NAME", name)));
        assert_eq!(copy, original);
    }
}

#[test]
fn what_cannot_be_done_is_refused_by_name_and_changes_nothing() {
    let cluster = node(&[]);
    cluster.must(0, "collection create users --partitioner range --split-keys p,g");
    cluster.must(0, "collection create topic --colocate");
    cluster.must(0, "collection alter topic --partitioner client");
    let before = cluster.must(0, "collection describe users");
    for (line, code, words) in [
        ("partition split users:1 --at g --yes", 7, "not strictly inside"),
        ("partition split users:1 --at p --yes", 7, "not strictly inside"),
        ("partition split users:1 --auto --yes", 7, "fewer than two keys"),
        ("partition split users:3 --at x --yes", 3, "no number 3"),
        ("partition split default:0 --at m --yes", 7, "hashes its keys"),
        ("partition move default:0 --to-shard 2", 7, "not movable"),
        ("partition move users:0 --to-shard 3", 3, "no shard 3"),
        ("collection alter topic --movable --yes", 7, "partitioner 'client'"),
        ("collection alter users --partitions 4", 7, "key index"),
        ("collection create users --partitioner range --split-keys g", 7, "other settings"),
        ("collection create twice --partitioner range --split-keys g,g", 1, "given twice"),
        ("collection create hashed --split-keys g", 2, "--partitioner range"),
    ] {
        let output = attempt(&cluster, line);
        assert!(
            output.status.code() == Some(code)
                && String::from_utf8_lossy(&output.stderr).contains(words),
            "{line}: {output:?}"
        );
    }
    assert_eq!(cluster.must(0, "collection describe users"), before);
}

#[test]
fn a_target_without_room_for_the_keys_is_refused() {
    let cluster = node(&["--index-memory", "2MiB"]);
    cluster.must(0, "collection create big --partitions 2 --movable");
    let keys: Vec<String> = (0..100_000).map(|number| format!("{number},\n")).collect();
    fs::write(cluster.home().join("input"), keys.concat()).unwrap();
    attempt(&cluster, "batch-put -c big input --format delimited");
    let refused = attempt(&cluster, "partition move big:0 --to-shard 2");
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains("shard 2 does not have enough"),
        "{refused:?}"
    );
    assert!(!cluster.must(0, "collection describe big").contains("moving"));
}

#[test]
fn a_move_refuses_truncation_outlasts_a_restart_and_is_cancelled_by_a_restore() {
    let mut cluster = node(&["--move-rate", "1KiB"]);
    cluster.must(0, "collection create events --partitions 1 --no-index");
    let all = lines(0..2000, 1000);
    fs::write(cluster.home().join("input"), &all).unwrap();
    cluster.must(0, "produce events input --format delimited --batch-size 10 --compression none");
    cluster.must(0, "partition move events:0 --to-shard 2");
    assert_eq!(
        attempt(&cluster, "collection truncate events --before 5 --yes").status.code(),
        Some(7)
    );
    cluster.must(0, "backup create backup");
    cluster.kill(&[0]);
    let mut restored = Cluster::new(1);
    cluster
        .must(0, &format!("backup restore backup --data-dir {} --yes", restored.data(0).display()));
    restored.start_again(&[0]);
    wait_until("the move is cancelled", || {
        !restored.must(0, "collection describe events").contains("moving")
    });
    assert_eq!(restored.numbers("collection describe events", "shard"), [1]);

    cluster = cluster.without("--move-rate");
    cluster.start_again(&[0]);
    cluster.must(0, "partition move events:0 --to-shard 2 --wait");
    assert_eq!(history(&cluster, "events"), history_of(&all));
    cluster.signal(0, "TERM");
    assert_eq!(cluster.ended(0), Some(0));
    cluster.must(0, &format!("wal verify --data-dir {}", cluster.data(0).display()));
}
