//! Two processes copy a model of a broker into a cluster that has faults, moves and rewinds. The run ends with a promotion.

#[path = "../../src/mirror/tests/broker.rs"]
#[expect(dead_code, reason = "the tests of the mirror's crate use the rest")]
mod broker;
mod frozen;

use std::{cell::RefCell, collections::BTreeMap, ops::Range, time::Duration};

use prkdb_client::{Client, ErrorCode, Get, Producer, ProducerOptions, Put, Record, wire};
use prkdb_documents::failure::Failure;
use prkdb_mirror::{
    Copier, Observer, Options, Patterns,
    promotion::{LostSource, Promotion},
    target::ClusterTarget,
};
use tokio::{
    sync::RwLock,
    time::{sleep, timeout},
};

use self::{
    broker::{Broker, Hosted, Log, Records, add_records, table},
    frozen::Frozen,
};
use crate::{
    chance, faults, log, operator, rewinds,
    run::{Run, refuse_internal},
    second_failure,
};

/// What the seeds of CI must reach.
pub(crate) const SITUATIONS: [&str; 8] = [
    "unread_records",
    "promoted",
    "diverged",
    "moves",
    "mirror_rewinds",
    "late_appends",
    "mirrored_keys",
    "mirrored_groups",
];

const TOPICS: [&str; 2] = ["orders", "prices"];
const ERAS: usize = 2;
const TIME_MAX: Duration = Duration::from_secs(240);

/// Writes the messages of a process to the run's log.
struct Notes;

impl Observer for Notes {
    fn warning(&self, message: &str) {
        log::note(&format!("the mirror warns: {message}"));
    }

    fn failed(&self, failure: &Failure) {
        log::note(&format!("the mirror fails: {}", failure.message()));
    }

    fn notice(&self, _message: &str) {}

    fn progress(&self, _copied: u64, _total: u64) {}
}

struct Sites<'a> {
    run: &'a Run,
    broker: Broker,
    /// The source loses records. The target then loses none, because nothing would show the divergence.
    may_diverge: bool,
    /// Every record that a reader of the target has seen, by topic and partition.
    seen: RefCell<BTreeMap<(&'static str, usize), Records>>,
    /// Each running process shares this lock.
    processes: RwLock<()>,
}

fn options(pattern: &str, exits_at_end: bool) -> Options {
    Options {
        topics: Patterns::new(vec![pattern.to_owned()]),
        skipped_groups: Patterns::new(Vec::new()),
        no_index: false,
        exits_at_end,
        timeout: Some(Duration::from_secs(30)),
    }
}

pub(crate) async fn live(run: &Run, seed: u64) {
    run.hosts.configure(|_, config| config.shards = 2);
    run.hosts.all().into_iter().for_each(|host| run.hosts.start(host, false));
    let (broker, may_diverge) = (Broker::new(seed), seed.is_multiple_of(4));
    for name in TOPICS {
        let mut kind = broker.draw_kind(may_diverge);
        // The clocks of this run jump by an hour, so they cannot tell whether a short retention has passed.
        kind.tombstones = kind.tombstones.map(|_| Duration::from_hours(48));
        broker.create(name, kind, 1 + broker.below(2));
        (0..broker.below(30)).for_each(|_| broker.step(name, false));
    }
    broker.failure_odds.set(chance::one_of(&[0, 40]));
    let sites =
        Sites { run, broker, may_diverge, seen: RefCell::default(), processes: RwLock::default() };
    operator::await_healthy(run).await;
    let story = async {
        let mut saved = Vec::new();
        for _ in 0..ERAS {
            let era = timeout(TIME_MAX, Box::pin(sites.era(&mut saved))).await;
            era.expect("waited in vain until an era ends");
        }
        sites.broker.settle();
        for name in TOPICS {
            let ended = timeout(TIME_MAX, Box::pin(sites.promote(name))).await;
            ended.expect("waited in vain until a promotion ends");
        }
    };
    tokio::select! {
        biased;
        () = Box::pin(story) => {}
        () = Box::pin(sites.process(Some(Duration::from_secs(3)))) => {}
        () = Box::pin(sites.process(None)), if chance::one_in(2) => {}
    }
    operator::await_healthy(run).await;
    second_failure::check(run).await;
}

/// Returns the records and the bounds of each partition; nothing if the collection does not exist yet.
async fn read(client: &Client, name: &str) -> Vec<(Records, Range<u64>)> {
    let collection = match client.describe_collection(name).await {
        Err(error) if error.code() == ErrorCode::CollectionNotFound => return Vec::new(),
        described => described.unwrap(),
    };
    let mut partitions = Vec::new();
    for (partition, bounds) in (0..).zip(&collection.partitions) {
        let (mut records, mut start) = (Records::new(), bounds.log_start);
        let mut next = start;
        while next < bounds.log_end {
            let from = Some(wire::Position { place: Some(wire::position::Place::Offset(next)) });
            let request = wire::FetchRequest {
                collection: name.to_owned(),
                starts: vec![wire::fetch_request::Start { partition, from }],
                max_wait_ms: Some(0),
                ..Default::default()
            };
            match client.fetch_once(request).await {
                Ok(replies) => {
                    for reply in replies {
                        add_records(&mut records, reply.batches, next);
                        next = next.max(reply.next_offset);
                    }
                }
                // The mirror has followed its source's log start meanwhile.
                Err(error) => {
                    assert_eq!(error.code(), ErrorCode::OffsetOutOfRange, "{error}");
                    let now = client.describe_collection(name).await.unwrap();
                    start = now.partitions[partition as usize].log_start;
                    (records, next) = (Records::new(), start);
                }
            }
        }
        partitions.push((records, start..next));
    }
    partitions
}

impl Sites<'_> {
    fn hosted(&self, name: &str) -> Hosted {
        self.broker.topics.borrow()[name].clone()
    }

    /// Runs a process, and kills and starts it at random times. A client without a timeout repeats a call for ever.
    async fn process(&self, call_time_max: Option<Duration>) {
        loop {
            let running = self.processes.read().await;
            let target = ClusterTarget::new(self.run.hosts.client(call_time_max).await);
            let mut copier = Copier::new(&self.broker, &target, &Notes, options("*", false));
            if let Ok(Err(failure)) = timeout(chance::millis(200..15_000), copier.run()).await {
                assert_eq!(failure.exit(), 7, "{failure:?}");
            }
            drop(running);
            sleep(chance::millis(0..2000)).await;
        }
    }

    /// Rewinds the target while the only process is frozen just before its appends, which it then sends.
    async fn rewind_under_a_frozen_process(&self, saved: &[rewinds::Saved]) {
        let _stopped = self.processes.write().await;
        let frozen = Frozen::new(self.run.hosts.client(None).await);
        (0..10).for_each(|_| self.broker.step(chance::one_of(&TOPICS), false));
        let mut copier = Copier::new(&self.broker, &frozen, &Notes, options("*", false));
        let _still_frozen = timeout(Duration::from_secs(3), Box::pin(copier.run())).await;
        Box::pin(rewinds::rewind(self.run, saved, None, None)).await;
        let sent = Box::pin(frozen.resume(self.run.hosts.client(None).await)).await;
        self.run.count_up("late_appends", sent);
    }

    /// Changes the source, and moves the mirrors' partitions. Never returns.
    async fn work(&self) {
        let client = self.run.hosts.client(Some(Duration::from_secs(3))).await;
        let write = async {
            loop {
                for _ in 0..=chance::below(3) {
                    self.broker.step(chance::one_of(&TOPICS), self.may_diverge);
                }
                sleep(chance::millis(0..400)).await;
            }
        };
        let operate = async {
            loop {
                sleep(chance::millis(0..3000)).await;
                let name = chance::one_of(&TOPICS);
                let (number, shard) = (chance::one_of(&[0, 1]), chance::one_of(&[1, 2]));
                let moved = client.move_partition(name, number, shard).await;
                self.run.count_up("moves", moved.inspect_err(refuse_internal).is_ok().into());
                if self.hosted(name).kind.is_keyed() {
                    let refused = client.put(Put::new(name, "own", "own")).await;
                    refuse_internal(&refused.expect_err("a client has written to a mirror"));
                }
            }
        };
        tokio::join!(write, operate);
    }

    async fn era(&self, saved: &mut Vec<rewinds::Saved>) {
        let run = self.run;
        let steps = async {
            sleep(chance::millis(0..2000)).await;
            saved.push(rewinds::save(run).await);
            faults::cause_some(run, 1 + chance::below(3)).await;
            sleep(chance::millis(0..6000)).await;
        };
        tokio::select! {
            biased;
            () = Box::pin(steps) => {}
            () = Box::pin(self.work()) => {}
        }
        operator::await_healthy(run).await;
        Box::pin(self.check()).await;
        if !self.may_diverge && chance::one_in(2) {
            run.count("mirror_rewinds");
            if chance::one_in(2) {
                Box::pin(self.rewind_under_a_frozen_process(saved)).await;
            } else {
                Box::pin(rewinds::rewind(run, saved, None, None)).await;
            }
            Box::pin(self.check()).await;
        }
    }

    /// Checks that each mirror has its source's records up to its end, and that no offset has had two records.
    async fn check(&self) {
        let client = self.run.hosts.client(None).await;
        for name in TOPICS {
            let copies = Box::pin(read(&client, name)).await;
            let Hosted { kind, logs, .. } = self.hosted(name);
            for ((number, log), (records, offsets)) in logs.iter().enumerate().zip(copies) {
                log.check_copy(kind, &records, offsets.clone());
                assert!(
                    offsets.end <= log.end || log.has_diverged(),
                    "the mirror ends beyond its source: {offsets:?}"
                );
                let mut seen = self.seen.borrow_mut();
                let seen = seen.entry((name, number)).or_default();
                for (offset, record) in records {
                    let first = seen.entry(offset).or_insert_with(|| record.clone());
                    assert_eq!(*first, record, "offset {offset} has had two records");
                }
            }
        }
    }

    /// Promotes a mirror, without its source if that has a reason, and writes to it.
    async fn promote(&self, name: &'static str) {
        let (client, Hosted { kind, logs, .. }) =
            (self.run.hosts.client(None).await, self.hosted(name));
        let (target, options) = (ClusterTarget::new(client.clone()), options(name, true));
        let promoted = async {
            Copier::new(&self.broker, &target, &Notes, options.clone()).run().await?;
            let promote = async || {
                Promotion::plan(&self.broker, &target, &Notes, options.clone())
                    .await?
                    .execute()
                    .await
            };
            match Box::pin(promote()).await {
                Err(failure) if failure.message().contains("has not read them") => {
                    self.run.count("unread_records");
                    self.broker.topics.borrow_mut().get_mut(name).unwrap().kind.is_short = false;
                    Box::pin(promote()).await
                }
                promoted => promoted,
            }
        };
        let mut has_gap = self.run.counted("mirror_rewinds") > 0;
        match Box::pin(promoted).await {
            Ok(_) => Box::pin(self.check_promoted(&client, name)).await,
            Err(failure) => {
                let is_trimmed = kind.is_keyed() && logs.iter().any(|log| log.start > 0);
                self.run.count(match failure.message() {
                    it if it.contains("diverged") && logs.iter().any(Log::has_diverged) => {
                        "diverged"
                    }
                    it if it.contains("deleted keys") && is_trimmed => "trimmed",
                    _ => panic!("the mirror has stopped without a cause: {failure:?}"),
                });
                let lost = LostSource::plan(&target, &options.topics).await.unwrap();
                lost.execute().await.unwrap();
                has_gap = true;
            }
        }
        if kind.is_native {
            return drop(client.put(Put::new(name, "own", "own")).await.unwrap());
        }
        let producer = Producer::open(&client, name, ProducerOptions::default()).await.unwrap();
        let count = client.describe_collection(name).await.unwrap().partitions.len();
        for (partition, log) in (0..).zip(&logs).take(count) {
            let record = Record::new(b"own").key(b"own").partition(partition);
            let offset = producer.send(record).await.unwrap().offset;
            assert!(
                offset == log.end || (has_gap && offset > log.end),
                "the first write gets offset {offset}, but the source ends at {}",
                log.end
            );
        }
    }

    /// Checks that the records, the keys and the groups equal those of the source.
    async fn check_promoted(&self, client: &Client, name: &str) {
        let (Hosted { kind, logs, .. }, copies) =
            (self.hosted(name), Box::pin(read(client, name)).await);
        assert_eq!(copies.len(), logs.len());
        for (log, (mut records, offsets)) in logs.iter().zip(copies) {
            // The collection now has its own expiry, retention and gap.
            records.split_off(&log.end);
            log.check_copy(kind, &records, offsets.start..log.end);
            assert!(offsets.end >= log.end, "the mirror ends before its source: {offsets:?}");
            let keys = table(&log.present()).into_iter().filter(|_| kind.is_keyed());
            for (key, (version, value)) in keys.filter(|(_, it)| log.remaining(it.0).is_none()) {
                let found = client.get(Get::new(name, key.clone())).await.unwrap().value;
                let found = found.map(|it| (it.version, it.value));
                assert_eq!(found, Some((version, value.into())), "the mirror has another {key}");
                self.run.count("mirrored_keys");
            }
        }
        let groups = self.broker.groups.borrow().clone();
        for (group, (_, offsets)) in groups {
            let described = client.describe_groups(vec![group.clone()]).await;
            for ((_, partition), committed) in offsets.into_iter().filter(|it| it.0.0 == name) {
                let (offset, metadata) = committed.unwrap();
                let all = described.iter().flatten().flat_map(|it| &it.partitions);
                let mut copies =
                    all.filter(|it| it.collection == name && it.partition == partition);
                assert_eq!(
                    copies.next().map(|it| (it.committed, &it.metadata)),
                    Some((Some(offset.min(logs[partition as usize].end)), &metadata)),
                    "the mirror has another offset of group {group}"
                );
                self.run.count("mirrored_groups");
            }
        }
        self.run.count("promoted");
    }
}
