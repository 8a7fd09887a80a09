//! Kafka transactions through kills, delays and backups, and as PrkDB's own clients see them.
//!
//! More kills and backups: `PRKDB_KILLS=40 cargo test --workspace --test cluster -- transactions:: --nocapture`.

pub(crate) mod client;
mod fetches;
mod moves;

use std::{
    collections::BTreeMap,
    net::{SocketAddr, TcpStream},
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
};

use kafka_protocol::ResponseError;
use prkdb_client::{ErrorCode, Transport};
use prkdb_testkit::{free_addresses, wait_until};

use self::client::{PARTITIONS, Producer, exchange, send};
use crate::{
    clients::client_of,
    nodes::Cluster,
    readers::say,
    shell::{Follower, text},
};

const HOUR_MS: i32 = 3_600_000;

/// Nodes with three data shards and Kafka listeners.
struct Scene {
    cluster: Cluster,
    kafka: Vec<SocketAddr>,
}

impl Scene {
    fn stopped(count: usize) -> Self {
        let small = ["--segment-bytes", "1MiB", "--checkpoint-bytes", "1MiB", "--shards", "3"];
        let cluster = Cluster::new(count).with(&small);
        Self { cluster, kafka: free_addresses(count) }
    }

    /// Starts nodes, and creates the topic `t` with three partitions.
    fn start(count: usize, options: &str) -> Self {
        Self::stopped(count).started(options)
    }

    /// As [`Scene::start`], with short timeouts.
    fn start_for_failovers(count: usize, options: &str) -> Self {
        let Self { cluster, kafka } = Self::stopped(count);
        Self { cluster: cluster.with_short_timeouts(), kafka }.started(options)
    }

    fn started(mut self, options: &str) -> Self {
        self.start_again(&(0..self.kafka.len()).collect::<Vec<_>>());
        if self.kafka.len() > 1 {
            self.cluster.await_formed();
        }
        self.cluster.must(0, &format!("collection create t --partitions 3 {options}"));
        self
    }

    fn start_again(&mut self, nodes: &[usize]) {
        for node in nodes {
            self.cluster.spawn(*node, &["--kafka", &self.kafka.get(*node).unwrap().to_string()]);
        }
        nodes.iter().for_each(|node| self.cluster.await_ready(*node));
    }

    /// Returns the output of a command, once it succeeds.
    fn eventually(&self, node: usize, line: &str) -> String {
        let mut printed = String::new();
        wait_until(line, || {
            let output = self.cluster.line(node, line).output().unwrap();
            printed = text(&output);
            output.status.success()
        });
        printed
    }

    fn leader(&self, shard: usize) -> usize {
        let mut leader = None;
        wait_until("the shard has a leader", || {
            let leaders = self.eventually(0, "shard list --columns leader --no-headers");
            leader = leaders.lines().nth(shard).and_then(|node| node.parse::<usize>().ok());
            leader.is_some()
        });
        leader.unwrap() - 1
    }

    fn states(&self, node: usize) -> String {
        self.eventually(node, "transaction list --columns id,state --no-headers")
    }

    /// Returns how many committed records have each value.
    fn committed(&self) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::new();
        for value in self.eventually(0, "consume t --exit-at-end -f %v\\n").lines() {
            *counts.entry(value.to_owned()).or_default() += 1;
        }
        counts
    }
}

/// The last write of a transaction before a kill.
#[derive(Clone, Copy, Debug)]
enum After {
    Beginning,
    OneBatch,
    Decision,
    LastEnd,
}

#[test]
fn a_kill_after_any_write_tears_no_transaction_and_leaves_none_open() {
    let kills = std::env::var("PRKDB_KILLS")
        .map_or(prkdb_testkit::sweep(3).max(1), |text| text.parse().unwrap());
    let mut scene = Scene::start_for_failovers(3, "--no-index");
    let (mut producer, mut expected) =
        (Producer::start(&scene.kafka, "id", HOUR_MS), BTreeMap::new());
    let moments = [After::Decision, After::OneBatch, After::LastEnd, After::Beginning];
    for kill in 0..kills {
        let (after, kills_coordinator) = (*moments.get(kill / 2 % 4).unwrap(), kill % 2 == 0);
        let (value, is_commit) = (kill.to_string(), kill % 5 != 4);
        scene.eventually(0, "rebalance --wait");
        let coordinator = scene.leader(0);
        let leader = (1..=3).map(|shard| scene.leader(shard)).find(|node| *node != coordinator);
        let leader = leader.unwrap_or((coordinator + 1) % 3);
        let victim = if kills_coordinator { coordinator } else { leader };
        let restart = |scene: &mut Scene| {
            scene.cluster.kill(&[victim]);
            scene.start_again(&[victim]);
        };
        producer.begin();
        for partition in PARTITIONS {
            if matches!((after, partition), (After::Beginning, 0) | (After::OneBatch, 1)) {
                restart(&mut scene);
            }
            producer.write(partition, None, &value).unwrap();
        }
        if matches!(after, After::Decision) {
            // One shard cannot end its part, and the client is gone: the nodes alone must finish.
            scene.cluster.signal(leader, "STOP");
            wait_until("the outcome is decided", || {
                let running = (0..3)
                    .filter(|node| *node != leader)
                    .map(|node| scene.kafka.get(node).unwrap());
                let mut sockets: Vec<_> =
                    running.map(|node| TcpStream::connect(node).unwrap()).collect();
                sockets
                    .iter_mut()
                    .for_each(|socket| send(socket, 3, &producer.end_request(is_commit)).unwrap());
                !scene.states(coordinator).contains("open")
            });
            scene.cluster.kill(&[victim]);
            if kills_coordinator {
                scene.cluster.signal(leader, "CONT");
            }
            scene.start_again(&[victim]);
        } else {
            producer.end(is_commit).unwrap();
        }
        if matches!(after, After::LastEnd) {
            restart(&mut scene);
        }
        wait_until("nothing is open", || scene.states(0).is_empty() && producer.is_all_stable());
        expected.extend(is_commit.then_some((value, 3)));
        assert_eq!(scene.committed(), expected, "{after:?}");
    }
    say(&format!("{kills} kills: 0 transactions torn, 0 left open"));
}

#[test]
fn a_backup_under_load_has_whole_transactions_and_its_open_ones_are_aborted() {
    let backups = std::env::var("PRKDB_KILLS").map_or(2, |text| text.parse().unwrap());
    let scene = Scene::start(1, "--no-index");
    let (is_over, count) = (AtomicBool::new(false), AtomicUsize::new(0));
    let mut least = Vec::new();
    Producer::start(&scene.kafka, "left open", HOUR_MS).write_all("never committed");
    std::thread::scope(|scope| {
        for id in ["one", "two"] {
            let (kafka, is_over, count) = (&scene.kafka, &is_over, &count);
            scope.spawn(move || {
                let mut producer = Producer::start(kafka, id, HOUR_MS);
                for number in (0..100_000).take_while(|_| !is_over.load(Ordering::SeqCst)) {
                    producer.write_all(&format!("{id} {number}"));
                    producer.end(true).unwrap();
                    count.fetch_add(1, Ordering::SeqCst);
                }
            });
        }
        for backup in 0..backups {
            wait_until("transactions commit", || {
                count.load(Ordering::SeqCst) > least.last().unwrap_or(&0) + 5
            });
            least.push(count.load(Ordering::SeqCst));
            scene.cluster.must(0, &format!("backup create b{backup}"));
        }
        is_over.store(true, Ordering::SeqCst);
    });
    for (backup, least) in least.into_iter().enumerate() {
        let mut restored = Scene::stopped(1);
        scene.cluster.must(
            0,
            &format!("backup restore b{backup} --data-dir {}", restored.cluster.data(0).display()),
        );
        restored.start_again(&[0]);
        let reader = Producer::start(&restored.kafka, "reader", HOUR_MS);
        wait_until("nothing is open", || restored.states(0).is_empty() && reader.is_all_stable());
        let committed = restored.committed();
        assert!(committed.len() >= least && !committed.contains_key("never committed"));
        assert_eq!(committed.iter().find(|(_, count)| **count != 3), None);
        scene.cluster.must(0, &format!("backup restore b{backup} --collection t --as t{backup}"));
        let copied = scene.cluster.must(0, &format!("consume t{backup} --exit-at-end -f %v\\n"));
        assert_eq!(copied.lines().count(), 3 * committed.len());
    }
    say(&format!(
        "{backups} backups during {} commits: 0 transactions torn, 0 left open",
        count.into_inner()
    ));
}

#[test]
fn a_delayed_end_does_not_end_the_next_transaction() {
    let scene = Scene::start(1, "--no-index");
    let mut producer = Producer::start(&scene.kafka, "id", HOUR_MS);
    producer.write_all("first");
    let mut given_up = TcpStream::connect(scene.kafka.first().unwrap()).unwrap();
    exchange(&mut given_up, 0, &kafka_protocol::messages::ApiVersionsRequest::default()).unwrap();
    producer.end(true).unwrap();
    producer.begin();
    producer.write(0, None, "second").unwrap();
    let answer = exchange(&mut given_up, 3, &producer.end_request(true));
    assert!(answer.is_none_or(|answer| answer.error_code != 0));
    assert_eq!(scene.states(0), "id\topen");
    producer.end(false).unwrap();
    assert_eq!(scene.committed(), BTreeMap::from([("first".to_owned(), 3)]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_and_watches_have_only_committed_records_also_after_a_restart() {
    let mut scene = Scene::start(1, "--colocate");
    scene.cluster.must(0, "collection alter t --partitioner client");
    scene.cluster.must(0, "put -c t key old");
    let mut producer = Producer::start(&scene.kafka, "id", HOUR_MS);
    let client = client_of(&scene.cluster.addresses, Transport::Unary, u32::MAX).await;
    producer.begin();
    producer.write(0, Some("key"), "aborted").unwrap();
    let listed = client.list_transactions().await.unwrap().pop().unwrap();
    scene.cluster.kill(&[0]);
    scene.start_again(&[0]);
    let must = |line: &str| scene.cluster.must(0, line);
    let watch = Follower::start(&mut scene.cluster.line(0, "watch -c t --initial"));
    watch.wait_for("old");
    assert_eq!(must("get -c t key"), "old");
    let mut native = client.begin();
    native.put("t", "key", "native").unwrap();
    assert_eq!(native.commit().await.unwrap_err().code(), ErrorCode::ConflictDetected);
    assert_eq!(
        must("transaction list --columns id,state,partitions --no-headers"),
        "id\topen\tt/0, t/1, t/2"
    );
    assert!(
        must("metrics --match oldest_transaction").contains("prkdb_oldest_transaction_seconds")
    );

    must("transaction abort id");
    assert_eq!(producer.end(true), Err(ResponseError::ProducerFenced));
    assert_eq!(producer.write(1, Some("key"), "late"), Err(ResponseError::InvalidProducerEpoch));
    let mut producer = Producer::start(&scene.kafka, "id", HOUR_MS);
    producer.begin();
    producer.write(0, Some("key"), "new").unwrap();
    // A late attempt of the abort names the earlier transaction.
    assert_eq!(
        client.abort_transaction(&listed).await.unwrap_err().code(),
        ErrorCode::VersionMismatch
    );
    assert_eq!(must("get -c t key"), "old");
    producer.end(true).unwrap();
    assert_eq!(must("get -c t key"), "new");
    watch.wait_for("new");
    assert!(!watch.has_printed("aborted"));
    assert_eq!(scene.committed().into_keys().collect::<Vec<_>>(), ["new", "old"]);
}

#[test]
fn a_recovery_aborts_open_transactions_ends_watch_tokens_and_leaves_a_cluster_that_can_be_backed_up()
 {
    let mut scene = Scene::start(3, "--no-index");
    scene.cluster.insist(0, "put key value");
    let watched =
        scene.cluster.rows(0, "watch --initial --exit-at-end --events put,progress").pop().unwrap();
    let mut producer = Producer::start(&scene.kafka, "id", HOUR_MS);
    producer.write_all("committed");
    producer.end(true).unwrap();
    producer.write_all("open");
    scene.eventually(2, "scan --count --consistency follower");
    scene.cluster.kill(&[0, 1]);
    scene.cluster.must(2, &scene.cluster.planned(2, "--lost 1,2"));

    producer.end(true).unwrap_err();
    let reader = Producer::start(&scene.kafka, "reader", HOUR_MS);
    wait_until("nothing is open", || scene.states(2).is_empty() && reader.is_all_stable());
    assert_eq!(scene.eventually(2, "consume t --exit-at-end -f %v,"), "committed,".repeat(3));
    let resumed = format!("watch --exit-at-end --from {}", watched["token"].as_str().unwrap());
    let refused = scene.cluster.line(2, &resumed).output().unwrap();
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains("start again with --initial"),
        "{refused:?}"
    );

    let mut restored = Scene::stopped(1);
    scene.cluster.must(2, "backup create after");
    scene.cluster.must(
        2,
        &format!("backup restore after --data-dir {}", restored.cluster.data(0).display()),
    );
    restored.cluster.start_alone(0, &[]);
    assert_eq!(restored.committed(), BTreeMap::from([("committed".to_owned(), 3)]));
    restored.cluster.must(0, "collection create new");
}

#[test]
fn clean_reports_an_open_transaction_and_erases_it_after_its_abort() {
    let scene = Scene::start(1, "--no-index");
    let mut producer = Producer::start(&scene.kafka, "id", HOUR_MS);
    producer.write_all("kept");
    producer.end(true).unwrap();
    producer.write_all(crate::clean::SECRET);
    let output = scene.cluster.line(0, "clean t -o csv").output().unwrap();
    let is_reported =
        output.status.code() == Some(8) && text(&output).contains("an open transaction");
    assert!(is_reported && scene.cluster.with_secret() == [0], "{output:?}");

    producer.end(false).unwrap();
    scene.cluster.must(0, "clean t");
    assert_eq!(scene.cluster.with_secret(), [0; 0]);
    assert_eq!(scene.committed(), BTreeMap::from([("kept".to_owned(), 3)]));
}
