//! A cluster with an archive: every kept point restores to a state that the cluster had.
//!
//! Each *chain* puts one key after the other, into any shard, and sends none before the last is acknowledged. So at any
//! time the cluster has a beginning of each chain, without a gap.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use prkdb::{
    node::config::{ArchiveConfig, Destination},
    storage::{
        clock::{Clock as _, SeededRng, SystemClock},
        dir::{DataDir, Kind, Wanted},
        disk::sim::{Loss, SimDisk},
    },
};
use prkdb_archive::{
    Folder, Page, Point,
    restore::{CancellationToken, Restore},
};
use prkdb_client::{Client, ErrorCode, Put, Scan, wire};
use tokio::time::sleep;

use crate::{
    bucket::{Bucket, Objects},
    chance,
    hosts::{self, Hosts},
    keys::LETTERS,
    ledger, log, network,
    run::{Run, refuse_internal},
};

const COLLECTION: &str = "chains";
/// Each value begins with this. The number of its chain follows in two digits, and its own in four.
const MARK: &str = "chained#";
const LINKS_MAX: u64 = 10_000;
/// The chains of one era. A recovery may lose any writes of those before it, and begins the second era.
const CHAINS: usize = 2;
/// The id of each restored node.
const RESTORED_NODE: u64 = 99;
/// Beyond the interval: a write may wait a second for its point, and the logs' time may differ from the clock by another.
const DELAY_WITHOUT_WARNING: Duration = Duration::from_secs(2);

type Lengths = [u64; 2 * CHAINS];

/// The answer to a sync.
struct Synced {
    time_ms: i64,
    acknowledged_before: Lengths,
    acknowledged_after: Lengths,
}

pub(crate) struct Archived {
    bucket: Bucket,
    interval: Duration,
    /// Nothing fails in this run, so no restore may warn.
    is_calm: Cell<bool>,
    acknowledged: Cell<Lengths>,
    /// For each chain, when each link was first sent and when it was acknowledged, by a clock that is right.
    times_ms: RefCell<[Vec<(i64, i64)>; 2 * CHAINS]>,
    synced: RefCell<Vec<Synced>>,
    /// The points that were restored, with the era of each and the chains in it.
    restored: RefCell<Vec<(Point, usize, Lengths)>>,
    /// One of them, on which a node is started at the end.
    drawn: RefCell<Option<(SimDisk, usize, Lengths)>>,
}

fn now_ms() -> i64 {
    SystemClock::new().wall_ms()
}

/// Returns the folder and the newest page of some objects, once they have a point.
async fn opened(objects: Objects) -> Option<(Folder, Page)> {
    let folders = Bucket::of(objects).archive().folders().await.ok()?;
    let [folder] = <[Folder; 1]>::try_from(folders).expect("one cluster");
    assert_eq!(folder.conflict().await.unwrap(), None, "the cluster takes itself for a copy");
    let newest = folder.newest_page().await.unwrap();
    newest.newest.map(|_| (folder, newest))
}

async fn restore(folder: &Folder, point: Point) -> SimDisk {
    let lost = |error| panic!("the kept point {point:?} cannot be restored: {error}");
    let plan = folder.plan(point).await.unwrap_or_else(lost);
    let (folder, disk, runtime) =
        (folder.clone(), SimDisk::new(), tokio::runtime::Handle::current());
    let (shared, mut rng) = (Arc::new(disk.clone()), SeededRng::new(chance::below(u64::MAX)));
    let work = move || {
        let wanted = Wanted { kind: Kind::Node, node_id: RESTORED_NODE, cluster_id: None };
        let data_dir = &hosts::data_dir();
        let dir =
            DataDir::open(&*shared, data_dir, &wanted, &SystemClock::new(), &mut rng).unwrap();
        let cluster = dir.identity().cluster_id;
        let (progress, stop) = (&|_| (), CancellationToken::new());
        Restore { runtime, folder: &folder, disk: shared, data_dir, cluster, progress, stop }
            .run(&plan)
    };
    if let Err(error) = prkdb_archive::blocking(work).await.unwrap() {
        panic!("the kept point {point:?} cannot be restored: {error}");
    }
    // All that a restore writes is synced.
    disk.crash_image(Loss::All)
}

/// Returns the length of each chain among some links. Those of the era must have no gap.
fn lengths(links: &BTreeSet<u64>, era: usize, place: &str) -> Lengths {
    std::array::from_fn(|chain| {
        let first = chain as u64 * LINKS_MAX;
        let own: Vec<u64> =
            links.range(first..first + LINKS_MAX).map(|link| link - first).collect();
        let gap = (0..).zip(&own).find(|(wanted, found)| wanted != *found);
        assert!(
            gap.is_none() || chain < era * CHAINS,
            "{place} has a state that the cluster never had: chain {chain} has {gap:?}"
        );
        own.len() as u64
    })
}

/// Spreads the leaders and slows links down, so that the steps of a round reach the shards at different times.
pub(crate) async fn keep_leaders_apart(run: &Run) {
    let client = run.hosts.client(Some(Duration::from_secs(3))).await;
    while !run.is_ending() {
        let spread = client.rebalance_with(wire::RebalanceRequest::default()).await;
        let _refused = spread.inspect_err(refuse_internal);
        let draw = |from| ((from, run.hosts.any()), chance::millis(10..50));
        let links: Vec<_> = run.hosts.all().into_iter().map(draw).collect();
        log::note(&format!("these links are slow: {links:?}"));
        network::slow_down(links);
        sleep(chance::millis(1000..4000)).await;
    }
    network::slow_down([]);
}

impl Archived {
    /// Draws a store, and the options of the nodes.
    pub(crate) fn draw() -> (Self, ArchiveConfig) {
        let bucket = Bucket::default();
        bucket.set_odds(chance::one_of(&[15, 50, 500]));
        let config = ArchiveConfig {
            destination: Destination::At(bucket.archive()),
            interval: chance::millis(200..800),
            window: Some(Duration::from_secs(chance::one_of(&[4, 8, 1000]))),
            backlog_bytes: chance::one_of(&[Some(64 << 10), Some(1 << 30)]),
        };
        log::note(&format!("an archive every {:?}, for {:?}", config.interval, config.window));
        let (is_calm, acknowledged, times_ms, synced, restored, drawn) = Default::default();
        let interval = config.interval;
        (
            Self { bucket, interval, is_calm, acknowledged, times_ms, synced, restored, drawn },
            config,
        )
    }

    /// Turns the faults of the store off, and demands that no restore warns.
    pub(crate) fn expect_no_warning(&self) {
        self.bucket.set_odds(0);
        self.is_calm.set(true);
    }

    /// Writes the chains of an era, moves and splits them, and asks for points. Returns when the run ends.
    pub(crate) async fn work(&self, run: &Run, era: usize) {
        let client = run.hosts.client(None).await;
        let settings = wire::CollectionSettings::default();
        while let Err(error) =
            client.create_range_collection(COLLECTION, settings, ["b", "d"]).await
        {
            match error.code() {
                ErrorCode::CollectionExists => break,
                code => assert_eq!(code, ErrorCode::MemberRefused, "{error}"),
            }
            sleep(Duration::from_millis(200)).await;
        }
        let chains =
            join_all((era * CHAINS..(era + 1) * CHAINS).map(|chain| self.extend(run, chain)));
        let operator = async {
            let client = run.hosts.client(Some(Duration::from_secs(3))).await;
            while !run.is_ending() {
                sleep(chance::millis(0..1500)).await;
                let _refused = self.step(&client).await.inspect_err(refuse_internal);
            }
        };
        tokio::join!(chains, operator);
    }

    async fn extend(&self, run: &Run, chain: usize) {
        let client = run.hosts.client(None).await;
        while !run.is_ending() {
            let link = chain as u64 * LINKS_MAX + self.acknowledged.get()[chain];
            let key = format!("{}{link}", chance::one_of(&LETTERS));
            // A put that meets a split has an unknown outcome. Its repeat has the same value.
            let put = || client.put(Put::new(COLLECTION, key.clone(), format!("{MARK}{link:06}")));
            // A disaster cancels this task, and the put in flight may still be applied.
            self.times_ms.borrow_mut()[chain].push((now_ms(), i64::MAX));
            while put().await.inspect_err(refuse_internal).is_err() {
                sleep(Duration::from_millis(50)).await;
            }
            self.times_ms.borrow_mut()[chain].last_mut().unwrap().1 = now_ms();
            let mut lengths = self.acknowledged.get();
            lengths[chain] += 1;
            self.acknowledged.set(lengths);
            run.count("links");
            if chance::one_in(20) {
                sleep(chance::millis(0..1000)).await;
            }
        }
    }

    async fn step(&self, client: &Client) -> Result<(), prkdb_client::ClientError> {
        match chance::below(8) {
            0 => client.split_partition(COLLECTION, 1, Some(b"c")).await.map(drop),
            1 | 2 => {
                let shards = client.list_shards().await?.len() as u64;
                let shard = u32::try_from(1 + chance::below(shards - 1)).unwrap();
                client.move_partition(COLLECTION, chance::one_of(&[0, 1, 2]), shard).await.map(drop)
            }
            kind => self.sync(client, kind == 3).await.map(drop),
        }
    }

    async fn sync(
        &self,
        client: &Client,
        base: bool,
    ) -> Result<Option<i64>, prkdb_client::ClientError> {
        let acknowledged_before = self.acknowledged.get();
        let request = wire::SyncArchiveRequest { wait_ms: 2000, base, ..Default::default() };
        let reply = client.sync_archive(request).await?;
        match reply.time_ms {
            Some(time_ms) => {
                let acknowledged_after = self.acknowledged.get();
                self.synced.borrow_mut().push(Synced {
                    time_ms,
                    acknowledged_before,
                    acknowledged_after,
                });
            }
            None => log::note(&format!("a sync is told: {}", reply.cause)),
        }
        Ok(reply.time_ms)
    }

    /// Restores each new point, and checks the oldest one after each deletion. Never returns.
    pub(crate) async fn watch(&self, run: &Run) {
        loop {
            sleep(Duration::from_millis(500)).await;
            if run.is_ending() {
                self.bucket.set_odds(0);
            }
            self.check_points(run).await;
        }
    }

    async fn check_points(&self, run: &Run) {
        for objects in self.bucket.take_swept() {
            let Some((folder, newest)) = opened(objects.clone()).await else { continue };
            let plan = folder.plan(newest.oldest.unwrap()).await;
            let plan =
                plan.unwrap_or_else(|error| panic!("a sweep has deleted a kept point: {error}"));
            for part in plan.shards.iter().flatten() {
                let has = |name: &str| objects.contains_key(&format!("{}/{name}", folder.cluster));
                let is_whole = folder.check_base(&part.base).await.is_ok()
                    && part.logs.iter().all(|it| has(&it.name));
                assert!(is_whole, "a sweep has deleted a kept point: {part:?}");
            }
            run.count("deletions");
        }
        let Some((folder, newest)) = opened(self.bucket.objects()).await else { return };
        let last = self.restored.borrow().last().map_or(0, |(point, ..)| point.page);
        for number in newest.oldest.unwrap().page.max(last + 1)..=newest.number {
            let page = folder.page(number).await.unwrap();
            let Some(point) = page.newest.filter(|_| page.is_point()) else { continue };
            let (disk, era) = (restore(&folder, point).await, usize::from(page.recovery > 0));
            let links = ledger::marked_on(&disk, &hosts::data_dir(), MARK)
                .into_iter()
                .map(|(_, link)| link);
            let lengths = lengths(&links.collect(), era, &format!("{point:?}"));
            if self.restored.borrow().last().is_some_and(|(last, ..)| last.page >= number) {
                continue;
            }
            self.restored.borrow_mut().push((point, era, lengths));
            if chance::one_in(self.restored.borrow().len() as u64) {
                self.drawn.replace(Some((disk, era, lengths)));
            }
            run.count("points");
        }
    }

    /// Checks that the time in a recovery's advice selects the restore point of that time, and not the one before it.
    pub(crate) async fn check_advice(&self, lines: &[String]) {
        let Some((_, rest)) = lines.iter().find_map(|line| line.split_once("--at ")) else {
            return;
        };
        let time = chrono::DateTime::parse_from_rfc3339(rest.split(' ').next().unwrap());
        let at_ms = time.unwrap().timestamp_millis();
        let (folder, newest) = opened(self.bucket.objects()).await.unwrap();
        let found = folder.point_at(&newest, at_ms, now_ms()).await.unwrap();
        assert_eq!(found.point.clock_ms(), at_ms, "the advised restore gives an older point");
    }

    /// Checks that a restore to any moment has the state of that moment, or warns.
    async fn check_moments(&self, run: &Run, folder: &Folder, newest: &Page) {
        let delay_ms = i64::try_from((self.interval + DELAY_WITHOUT_WARNING).as_millis()).unwrap();
        let sent_ms = self.times_ms.borrow().iter().flatten().map(|(ms, _)| *ms).min();
        for at_ms in (sent_ms.unwrap_or(i64::MAX)..now_ms()).step_by(250) {
            let found = match folder.point_at(newest, at_ms, now_ms()).await {
                // The moment has left the window.
                Err(error) if error.code == ErrorCode::ArchiveNotFound => continue,
                found => found.unwrap(),
            };
            assert!(
                found.doubts.is_empty() || !self.is_calm.get(),
                "a warning without a fault: {found:?}"
            );
            run.count_up("warnings", usize::from(!found.doubts.is_empty()));
            let restored = self.restored.borrow();
            let known = restored.iter().find(|(point, ..)| point.page == found.point.page);
            let Some((point, era, lengths)) = known.filter(|_| found.doubts.is_empty()) else {
                continue;
            };
            for (chain, length) in lengths.iter().enumerate().skip(era * CHAINS).take(CHAINS) {
                let times = &self.times_ms.borrow()[chain];
                let due = times.iter().filter(|(_, acked_ms)| *acked_ms < at_ms - delay_ms).count();
                let sent = times.iter().filter(|(sent_ms, _)| *sent_ms <= at_ms).count();
                assert!(
                    (due as u64..=sent as u64).contains(length),
                    "a restore to {at_ms} gives {point:?} without a warning: chain {chain} has {length} links, not {due} to {sent}"
                );
            }
            run.count("moments");
        }
    }

    /// Checks the promise of each sync, the whole archive, and what nodes serve on the last point and on another.
    pub(crate) async fn check(&self, run: &Run) {
        self.bucket.set_odds(0);
        let client = run.hosts.client(None).await;
        while self.sync(&client, false).await.unwrap().is_none() {}
        self.check_points(run).await;
        for Synced { time_ms, acknowledged_before, acknowledged_after } in self.synced.take() {
            // The point of a sync may have left the window before it was restored. Clocks jump, so times do not order points.
            let own =
                self.restored.borrow().iter().map(|it| it.0).find(|it| it.clock_ms() == time_ms);
            let Some(first) = own.map(|point| point.page) else { continue };
            for (point, era, lengths) in
                self.restored.borrow().iter().filter(|it| it.0.page >= first)
            {
                for chain in era * CHAINS..(era + 1) * CHAINS {
                    assert!(
                        lengths[chain] >= acknowledged_before[chain],
                        "{point:?} lacks a synced write"
                    );
                    // One more write may be under way.
                    let is_early =
                        point.page > first || lengths[chain] <= acknowledged_after[chain] + 1;
                    assert!(is_early, "{point:?} has a later write");
                }
            }
        }
        let (folder, newest) = opened(self.bucket.objects()).await.unwrap();
        assert_eq!(
            folder.verify(folder.span(&newest).unwrap(), &|_| ()).await.unwrap().damaged,
            []
        );
        // If most clocks are wrong alike, nothing in the archive can show it.
        if 2 * run.hosts.wrong_clocks() < run.hosts.all().len() {
            self.check_moments(run, &folder, &newest).await;
        }
        let disk = restore(&folder, newest.newest.unwrap()).await;
        let last = (disk, usize::from(newest.recovery > 0), self.acknowledged.get());
        for (disk, era, wanted) in [Some(last), self.drawn.take()].into_iter().flatten() {
            let served = lengths(&serve(run, disk).await, era, "a restored node");
            let own = era * CHAINS..(era + 1) * CHAINS;
            assert_eq!(served[own.clone()], wanted[own], "a restored node serves other chains");
        }
    }
}

/// Starts a node on a restored disk, and returns the links that it serves.
async fn serve(run: &Run, disk: SimDisk) -> BTreeSet<u64> {
    let host = run.hosts.add_restored(disk, RESTORED_NODE);
    let read = async || {
        let client = Hosts::try_client_of(host).await?;
        client.put(Put::new("default", "restored", "1")).await.ok()?;
        let mut scan = match client.scan(Scan::new(COLLECTION)).await {
            Err(error) if error.code() == ErrorCode::CollectionNotFound => {
                return Some(BTreeSet::new());
            }
            scan => scan.ok()?,
        };
        let mut links = BTreeSet::new();
        while let Some(row) = scan.next_row().await.ok()? {
            assert!(
                links.insert(ledger::number_after(MARK, &row.value).unwrap()),
                "a key is there twice"
            );
        }
        Some(links)
    };
    loop {
        assert_eq!(run.hosts.end_of(host), None, "a restored node has ended");
        if let Some(links) = read().await {
            run.hosts.kill(host, None);
            return links;
        }
        sleep(Duration::from_millis(100)).await;
    }
}
