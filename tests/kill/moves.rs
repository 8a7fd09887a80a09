//! How partitions of a consumer group move between its members: how long others wait for them.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use prkdb_client::{Client, CollectionPartition, Consumer, Transport};
use prkdb_testkit::{speed_goal, wait_until_async};
use tokio::{task::JoinSet, time::Instant};

use crate::{
    clients::client_of,
    readers::{GROUP, PARTITIONS, Reader, TOPIC, produce, say, settings},
};

/// When a member got a record of which partition.
type Log = Arc<Mutex<Vec<(u32, Instant)>>>;

/// How many partitions a member has, after each change.
type Owned = Arc<Mutex<Vec<usize>>>;

async fn read(client: Client, log: Log, owned: Owned) {
    let count = |change: fn(usize, usize) -> usize| {
        let owned = Arc::clone(&owned);
        move |partitions: &[CollectionPartition]| {
            let mut owned = owned.lock().unwrap();
            let now = change(owned.last().copied().unwrap_or(0), partitions.len());
            owned.push(now);
        }
    };
    let member = Consumer::builder().group(GROUP).topics([TOPIC]);
    let member = member.on_assigned(count(usize::saturating_add));
    let joining = member.on_revoked(count(usize::saturating_sub)).join(&client);
    let mut consumer = joining.await.unwrap();
    while let Some(record) = consumer.next().await {
        let record = record.unwrap();
        log.lock().unwrap().push((record.partition, Instant::now()));
        record.done();
    }
}

/// Waits until a group has so many members and nothing moves between them.
async fn settled(client: &Client, members: u32) {
    wait_until_async("the group settles", async || {
        let groups = client.list_groups().await.unwrap();
        groups.iter().any(|group| group.state == "stable" && group.members == members)
    })
    .await;
}

/// Waits until a member has read something of every partition that came after `since`.
async fn all_read(log: &Log, since: Instant) {
    wait_until_async("every partition is read", async || {
        let log = log.lock().unwrap();
        let read = log.iter().rev().take_while(|(_, at)| *at > since);
        let partitions: BTreeSet<u32> = read.map(|(partition, _)| *partition).collect();
        partitions.len() == PARTITIONS as usize
    })
    .await;
}

/// Returns the longest time without a record, up to the first one after `until`.
async fn longest_pause(log: &Log, from: Instant, until: Instant) -> Duration {
    let has_continued = async || log.lock().unwrap().last().is_some_and(|(_, at)| *at > until);
    wait_until_async("the member reads again", has_continued).await;
    let log = log.lock().unwrap();
    let mut times: Vec<Instant> = log.iter().map(|(_, at)| *at).collect();
    let end = times.partition_point(|at| *at <= until) + 1;
    times.truncate(end);
    // The last one before it counts: nothing may have come since.
    times.drain(..times.partition_point(|at| *at < from).saturating_sub(1));
    times.iter().zip(times.iter().skip(1)).map(|(one, next)| *next - *one).max().unwrap()
}

/// A member that reads all partitions while records arrive.
struct Stage {
    client: Client,
    log: Log,
    owned: Owned,
    tasks: JoinSet<()>,
}

impl Stage {
    async fn set(servers: &[SocketAddr]) -> Self {
        let client = client_of(servers, Transport::Stream, u32::MAX).await;
        client.create_collection(TOPIC, settings()).await.unwrap();
        let (log, owned, mut tasks) = (Log::default(), Owned::default(), JoinSet::new());
        // Some 2,000 in a second, for longer than this takes.
        tasks.spawn(produce(client.clone(), 2_000 * 600, Duration::from_mins(10)));
        tasks.spawn(read(client.clone(), Arc::clone(&log), Arc::clone(&owned)));
        all_read(&log, Instant::now()).await;
        Self { client, log, owned, tasks }
    }

    /// Ends the tasks; one that has failed fails the test.
    async fn clear(mut self) {
        assert!(self.tasks.try_join_next().is_none(), "reading or writing has ended");
        self.tasks.shutdown().await;
    }
}

/// Checks that a member keeps half of the partitions while another one joins, and gets all back when that one is killed.
/// Measures both pauses. `disturb` is called before.
pub(crate) async fn measure(servers: &[SocketAddr], home: &Path, disturb: impl AsyncFnOnce()) {
    let stage = Stage::set(servers).await;
    let log = &stage.log;
    disturb().await;
    all_read(log, Instant::now()).await;
    let (joins, changes) = (Instant::now(), stage.owned.lock().unwrap().len());
    let other = Reader::start(servers, &home.join("other"));
    settled(&stage.client, 2).await;
    let joined = Instant::now();
    let pause = longest_pause(log, joins, joined).await;
    let least = stage.owned.lock().unwrap().iter().skip(changes).min().copied();
    assert_eq!(least, Some(PARTITIONS as usize / 2), "a join revokes only the half that moves");
    other.end("-KILL");
    let killed = Instant::now();
    all_read(log, killed).await;
    let taken = killed.elapsed();
    say(&format!("read on {taken:?} after a kill, longest pause while one joined {pause:?}"));
    speed_goal("the takeover after a kill", taken, Duration::from_secs(3));
    speed_goal("the pause during a join", pause, Duration::from_secs(1));
    stage.clear().await;
}

/// Returns the longest time in which nothing was read while `disturb` ran, and until all partitions were read again.
pub(crate) async fn interruption(servers: &[SocketAddr], disturb: impl AsyncFnOnce()) -> Duration {
    let stage = Stage::set(servers).await;
    let began = Instant::now();
    disturb().await;
    all_read(&stage.log, Instant::now()).await;
    let pause = longest_pause(&stage.log, began, Instant::now()).await;
    stage.clear().await;
    pause
}
