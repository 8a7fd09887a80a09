//! What a fetch returns, across aborts, cleanings, restarts, elections and moves in a seeded order.
//!
//! More steps: `PRKDB_RUNS=20 cargo test --workspace --test cluster -- transactions::fetches --nocapture`.

use std::{collections::BTreeMap, time::Duration};

use prkdb_client::{Client, ClientOptions, Consumer};
use prkdb_testkit::{Rng, TIME_LIMIT, wait_until};
use prkdb_types::DecompressLimit;
use tokio::time::{Instant, timeout};

use super::{HOUR_MS, Producer, Scene};
use crate::readers::say;

/// A Kafka consumer of partition 0.
#[derive(Default)]
struct Reader {
    is_uncommitted: bool,
    position: u64,
    epoch: i32,
    /// The last value of each key.
    values: BTreeMap<String, String>,
}

impl Reader {
    /// Reads until it has no lag. Each fetch must bring it further.
    fn read_on(&mut self, client: &Producer) {
        loop {
            let (batches, end) = client.fetch(self.position, !self.is_uncommitted);
            assert!(
                !batches.is_empty() || self.position == end,
                "it stays at {} of {end}",
                self.position
            );
            for batch in batches {
                assert!(batch.leader_epoch >= self.epoch, "the epoch falls at {}", self.position);
                (self.position, self.epoch) = (batch.offsets.end, batch.leader_epoch);
                let Some(batch) = batch.records else {
                    assert_eq!(self.position, end, "a fetch reads on across gaps");
                    continue;
                };
                for record in &batch.records(DecompressLimit::new(1 << 20)).unwrap() {
                    let record = record.unwrap();
                    let text =
                        |bytes: Option<&[u8]>| String::from_utf8(bytes.unwrap().into()).unwrap();
                    self.values.insert(text(record.key), text(record.value));
                }
            }
            if self.position >= end {
                return;
            }
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Clean,
    Restart,
    Elect,
    Move,
}

struct World {
    scene: Scene,
    rng: Rng,
    shard: usize,
    producers: [Producer; 2],
    is_open: [bool; 2],
    /// Key, value, and the producer of an open transaction. Aborted records are removed.
    log: Vec<(String, String, Option<usize>)>,
    readers: [Reader; 3],
}

impl World {
    fn producer(&mut self, number: usize) -> &mut Producer {
        self.producers.get_mut(number).unwrap()
    }

    fn write(&mut self, number: usize, key: String, value: String) {
        if !std::mem::replace(self.is_open.get_mut(number).unwrap(), true) {
            self.producer(number).begin();
        }
        self.producer(number).write(0, Some(&key), &value).unwrap();
        self.log.push((key, value, Some(number)));
    }

    fn end(&mut self, number: usize, is_commit: bool) {
        if std::mem::take(self.is_open.get_mut(number).unwrap()) {
            self.producer(number).end(is_commit).unwrap();
            self.log.retain(|(.., open)| is_commit || *open != Some(number));
            self.log.iter_mut().for_each(|(.., open)| *open = open.filter(|it| *it != number));
        }
    }

    fn write_and_read(&mut self) {
        for _ in 0..12 {
            let (number, choice) = (self.rng.below(2), self.rng.below(6));
            match choice {
                0..3 => self.write(number, format!("key {choice}"), self.log.len().to_string()),
                _ => self.end(number, choice == 3),
            }
            let reader = self.readers.get_mut(self.rng.below(6));
            reader.into_iter().for_each(|reader| reader.read_on(&self.producers[0]));
        }
    }

    /// Appends aborted records until the leader has removed the first of them.
    fn clean(&mut self) {
        (0..2).for_each(|number| self.end(number, number == 0));
        let (_, end) = self.producers[0].fetch(0, false);
        wait_until("aborted records are cleaned away", || {
            (0..4).for_each(|_| self.write(0, "large".to_owned(), "x".repeat(100_000)));
            self.end(0, false);
            self.producers[0].fetch(end, false).0.first().unwrap().offsets.start > end
        });
    }

    fn take(&mut self, step: Step) {
        match step {
            Step::Clean => self.clean(),
            Step::Restart => {
                self.scene.cluster.kill(&[0, 1, 2]);
                self.scene.start_again(&[0, 1, 2]);
            }
            Step::Elect => {
                let leader = self.scene.leader(self.shard);
                self.scene.cluster.kill(&[leader]);
                self.scene.start_again(&[leader]);
            }
            Step::Move => {
                self.shard = self.shard % 3 + 1;
                let line = format!("partition move t:0 --to-shard {} --wait", self.shard);
                self.scene.eventually(0, &line);
            }
        }
        Reader::default().read_on(&self.producers[0]);
    }
}

#[test]
fn epochs_never_fall_and_every_reader_reaches_the_end() {
    let rounds = std::env::var("PRKDB_RUNS").map_or(1, |text| text.parse().unwrap());
    let scene = Scene::start_for_failovers(3, "--no-index --cleanup compact");
    scene.eventually(0, "partition move t:0 --to-shard 1 --wait");
    let producers = ["one", "two"].map(|id| Producer::start(&scene.kafka, id, HOUR_MS));
    let readers = [false, false, true].map(|it| Reader { is_uncommitted: it, ..Reader::default() });
    let (rng, log) = (Rng::from_env(), Vec::new());
    let mut world = World { scene, rng, shard: 1, producers, is_open: [false; 2], log, readers };
    for _ in 0..rounds {
        let mut steps = vec![Step::Clean, Step::Restart, Step::Elect, Step::Move, Step::Move];
        while !steps.is_empty() {
            world.write_and_read();
            let step = steps.remove(world.rng.below(steps.len()));
            world.take(step);
        }
    }
    // The partition ends with aborted records, and moves once more.
    world.end(0, true);
    world.write(1, "key 0".to_owned(), "aborted".to_owned());
    world.end(1, false);
    let read_by_group = "consume t --group g --commit-on-write --exit-at-end";
    world.scene.eventually(0, read_by_group);
    world.take(Step::Move);
    let expected: BTreeMap<_, _> =
        world.log.into_iter().map(|(key, value, _)| (key, value)).collect();
    for mut reader in world.readers.into_iter().chain([Reader::default()]) {
        reader.read_on(&world.producers[0]);
        assert!(reader.is_uncommitted || reader.values == expected);
    }
    let lags = world.scene.eventually(0, "consumer lag g --columns lag --no-headers");
    assert!(lags.lines().all(|lag| lag == "0") && !lags.is_empty(), "{lags}");
    say(&format!(
        "{} cleanings, restarts, elections and moves: no epoch fell, and no lag",
        5 * rounds
    ));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn worker_that_commits_only_in_transactions_passes_aborted_records() {
    let scene = Scene::start(1, "--no-index --colocate");
    let mut producer = Producer::start(&scene.kafka, "id", HOUR_MS);
    for is_commit in [true, false] {
        producer.begin();
        producer.write(0, None, "value").unwrap();
        producer.end(is_commit).unwrap();
    }
    let options = ClientOptions::at(&scene.cluster.addresses[0].to_string()).unwrap();
    let client = Client::connect(options).await.unwrap();
    let member = Consumer::builder().group("g").topics(["t"]);
    let mut worker = member.commit_interval(Duration::from_millis(50)).join(&client).await.unwrap();
    let current = || scene.cluster.must(0, "consumer describe g --columns current --no-headers");
    for end in ["2", "3"] {
        let batch = worker.next_batch().await.unwrap().unwrap();
        let mut transaction = client.begin();
        transaction.consumed(&batch).unwrap();
        transaction.commit().await.unwrap();
        let started = Instant::now();
        while !current().starts_with(end) {
            assert!(timeout(Duration::from_millis(200), worker.next_batch()).await.is_err());
            assert!(started.elapsed() < TIME_LIMIT, "the group stays at {}", current());
        }
        producer.begin();
        producer.write(0, None, "later").unwrap();
        producer.end(true).unwrap();
    }
}
