//! Nodes are far apart, and a load may saturate their links. That must make writes slower, and cause no election.

use std::time::Duration;

use futures_util::future::join_all;
use prkdb_client::{Client, Put, wire};
use tokio::time::{sleep, timeout};

use crate::{
    chance, hosts,
    keys::Keys,
    log, membership,
    network::{self, RateLimit, Uplink},
    operator,
    run::{HEALING_TIME_MAX, Run, assert_soon},
    scheduler,
};

/// What the seeds of CI must reach together.
pub(crate) const SITUATIONS: [&str; 3] = ["full_queues", "distant_switches", "distant_failovers"];

/// The limits of the promise in `members.md`.
const VOTER_ROUND_TRIP_MAX: Duration = Duration::from_millis(200);
const STANDBY_ROUND_TRIP_MAX: Duration = Duration::from_millis(300);
const QUEUE_MAX: Duration = Duration::from_millis(200);

const IDLE_TIME: Duration = Duration::from_secs(4);
const WORK_TIME: Duration = Duration::from_secs(8);
/// `replication list` reports a standby as unreachable after this time.
const SILENCE_MAX_MS: u64 = 2000;
const LOAD: &str = "load";

/// Returns the possible numbers of voters.
pub(crate) fn sizes(seed: u64) -> &'static [u8] {
    if has_standby(seed) { &[1, 1, 3] } else { &[3, 3, 3, 3, 5] }
}

fn has_standby(seed: u64) -> bool {
    seed.is_multiple_of(3)
}

/// Draws a time up to a limit, and often the limit itself.
fn up_to(limit: Duration) -> Duration {
    limit * u32::try_from(chance::below(150).min(100)).unwrap() / 100
}

/// Draws the uplinks of all hosts. The links of the voters are limited in every second seed.
fn draw_uplinks(run: &Run, seed: u64) -> Vec<(u8, Uplink)> {
    let delay = up_to(VOTER_ROUND_TRIP_MAX) / 4;
    let limit = seed.is_multiple_of(2).then(|| RateLimit {
        bytes_per_ms: chance::one_of(&[500, 1250]),
        queue: up_to(QUEUE_MAX).max(QUEUE_MAX / 10),
    });
    let standby_delay = (up_to(STANDBY_ROUND_TRIP_MAX) / 2).saturating_sub(delay);
    let uplink = |host| {
        let delay = if run.hosts.is_standby(host) { standby_delay } else { delay };
        (host, Uplink { delay, limit })
    };
    run.hosts.all().into_iter().map(uplink).collect()
}

async fn set_up(run: &Run, seed: u64) -> (Client, Option<u8>) {
    run.hosts.configure(|_, config| {
        config.replace_after = Duration::from_mins(15);
        config.catch_up_bytes = None;
        (config.segment_bytes, config.checkpoint_bytes) = (4 << 20, 4 << 20);
    });
    run.hosts.all().into_iter().for_each(|host| run.hosts.start(host, false));
    operator::await_healthy(run).await;
    operator::create_collections(run).await;
    let client = run.hosts.client(None).await;
    client.ensure_collection(LOAD, 1).await.unwrap();
    let standby = has_standby(seed).then(|| run.hosts.add_standby());
    if let Some(address) = standby.map(hosts::address) {
        let is_added = async || client.start_replication(&address, false).await.is_ok();
        assert_soon("no standby is added", is_added).await;
    }
    operator::await_healthy(run).await;
    (client, standby)
}

/// Returns the leader and the term of each shard.
async fn leaders(client: &Client) -> Vec<(u64, u64)> {
    client.list_shards().await.unwrap().iter().map(|it| (it.leader, it.term)).collect()
}

/// Writes more than the links can carry, for some time. Every write must succeed.
async fn saturate(run: &Run, limit: RateLimit) {
    let until = scheduler::now() + WORK_TIME;
    let client = run.hosts.client(Some(Duration::from_secs(30))).await;
    let value = vec![b'x'; chance::one_of(&[100_000, 300_000])];
    // A standby does not slow the writers down, so each offers only half of the link's rate.
    let interval = Duration::from_millis(2 * value.len() as u64 / limit.bytes_per_ms);
    let writer = async |number: u8| {
        while scheduler::now() < until {
            let put = Put::new(LOAD, number.to_string(), value.clone());
            let (written, ()) = tokio::join!(client.put(put), sleep(interval));
            written.expect("a write fails on a saturated link");
            run.count("large_writes");
        }
    };
    join_all((0..3).map(writer)).await;
}

/// Fails the run if the leader loses contact with a member. Never returns.
async fn check_contact(client: &Client) {
    loop {
        sleep(Duration::from_secs(1)).await;
        for member in client.list_members().await.unwrap().iter().filter(|it| !it.is_leader) {
            let responds = member.silent_ms.is_some_and(|it| it <= SILENCE_MAX_MS);
            assert!(responds, "a distant member counts as unreachable: {member:?}");
        }
    }
}

async fn switch(run: &Run, client: &Client, standby: u8) {
    let mut old = run.hosts.all();
    old.retain(|host| *host != standby);
    membership::expect_standby(standby, false);
    old.iter().for_each(|host| membership::expect_demotion(*host));
    let demoted: Vec<u64> = old.into_iter().map(u64::from).collect();
    let request =
        wire::SwitchRolesRequest { node: standby.into(), demoted: demoted.clone(), dry_run: false };
    client.switch_roles(request).await.expect("a switch to a distant standby fails");
    let has_ended = async || client.have_no_vote(&demoted).await.unwrap_or(false);
    assert_soon("a switch to a distant standby does not end", has_ended).await;
    run.count("distant_switches");
}

/// Partitions the leader, which clients still reach. The responses that are on their way to it must not confirm later reads.
async fn fail_over(run: &Run, leader: u8) {
    let others = run.hosts.all().into_iter().filter(|host| *host != leader);
    network::cut(others.flat_map(|host| [(leader, host), (host, leader)]));
    let client = run.hosts.client(Some(Duration::from_secs(16))).await;
    client.put(Put::new(LOAD, "key", "value")).await.expect("distant voters elect no leader");
    sleep(Duration::from_secs(1)).await;
    network::cut([]);
    run.count("distant_failovers");
}

pub(crate) async fn live(run: &Run, seed: u64) {
    let started = timeout(HEALING_TIME_MAX, set_up(run, seed)).await;
    let (client, standby) = started.expect("the cluster starts");
    let (before, first_line) = (leaders(&client).await, log::len());
    let uplinks = draw_uplinks(run, seed);
    let limit = uplinks[0].1.limit;
    log::note(&format!("the links are: {uplinks:?}"));
    network::set_uplinks(uplinks);
    let keys = Keys::default();
    let steps = async {
        let calm = async {
            sleep(IDLE_TIME).await;
            match limit {
                Some(limit) => saturate(run, limit).await,
                None => sleep(WORK_TIME).await,
            }
        };
        tokio::select! {
            () = calm => {}
            () = check_contact(&client) => {}
        }
        assert_eq!(leaders(&client).await, before, "a distant or busy link causes an election");
        let aside = log::lines(first_line).into_iter().find(|it| it.contains("steps aside"));
        assert_eq!(aside, None, "a distant or busy link counts as broken");
        let is_full = limit.is_some_and(|it| network::longest_wait() == it.queue);
        run.count_up("full_queues", is_full.into());
        operator::await_healthy(run).await;
        match standby {
            Some(standby) => switch(run, &client, standby).await,
            None => fail_over(run, before[1].0.try_into().unwrap()).await,
        }
        operator::await_healthy(run).await;
        run.end();
    };
    let work = async {
        sleep(IDLE_TIME).await;
        keys.work(run).await;
    };
    let whole = async {
        tokio::join!(Box::pin(steps), Box::pin(work));
        network::set_uplinks([]);
        keys.check(&client).await;
    };
    let ended = timeout(2 * HEALING_TIME_MAX, Box::pin(whole)).await;
    ended.expect("waited in vain until the run ends");
}
