//! What happens to the hosts and the network. Each fault ends by itself, and none destroys what was synced.

use std::time::Duration;

use prkdb::storage::disk::sim::Loss;
use tokio::time::{sleep, timeout};

use crate::{chance, log, network, run::Run};

/// What nodes log in the middle of a change. A fault right then is the most likely to find a defect.
pub(crate) const STEPS: [&str; 12] = [
    "replicas are added",
    "replicas get a vote",
    "a new replica is filled",
    "a node is promoted",
    "a new replica takes the place of the old one",
    "a replica is removed",
    "a replica is deleted",
    "a replica needs a repair",
    "a vote of shard 0 is passed on",
    "leadership is handed over",
    "a snapshot of the leader is installed",
    "move: ",
];

pub(crate) fn draw_loss() -> Loss {
    chance::one_of(&[Loss::All, Loss::None, Loss::Coins(chance::below(u64::MAX))])
}

/// Waits for some time, or until a node logs a step of a change; returns a host to strike.
async fn aim(run: &Run) -> u8 {
    if chance::one_in(2) {
        sleep(chance::millis(300..1800)).await;
        return run.hosts.any();
    }
    // Moves are frequent, and would otherwise take all strikes.
    let steps = if chance::one_in(3) { &STEPS } else { &STEPS[..STEPS.len() - 1] };
    let mut tail = log::Tail::new();
    let step = async {
        loop {
            let (host, _) = tail.next(steps).await;
            if chance::one_in(2) && run.hosts.all().contains(&host) {
                sleep(chance::millis(0..4)).await;
                return host;
            }
        }
    };
    timeout(Duration::from_secs(3), step).await.unwrap_or_else(|_| run.hosts.any())
}

/// Causes one fault after the other, until the run ends them.
pub(crate) async fn cause(run: &Run) {
    loop {
        let host = aim(run).await;
        if run.is_ending() {
            return;
        }
        strike(run, host).await;
    }
}

/// Causes a number of faults, one after the other.
pub(crate) async fn cause_some(run: &Run, count: u64) {
    for _ in 0..count {
        strike(run, aim(run).await).await;
    }
}

async fn strike(run: &Run, host: u8) {
    let time = chance::millis(if chance::one_in(4) { 3000..9000 } else { 100..3000 });
    run.count("faults");
    match chance::below(11) {
        0..=3 => stop(run, host, time).await,
        4..=6 => cut(run, host, time).await,
        7 => {
            log::note(&format!("node {host} freezes for {time:?}"));
            run.hosts.freeze(host, time);
            sleep(time).await;
        }
        8 => {
            log::note(&format!("the connections of node {host} are reset"));
            network::reset(host);
        }
        9 => {
            log::note(&format!(
                "a sync of node {host} fails, and the machine is restarted after {time:?}"
            ));
            run.hosts.fail_sync(host);
            sleep(time).await;
            run.hosts.kill(host, Some(draw_loss()));
            run.hosts.start(host, false);
        }
        _ => {
            let ahead_ms = chance::one_of(&[-3_600_000, -2000, 2000, 3_600_000]);
            log::note(&format!("the clock of node {host} is set to be {ahead_ms} ms ahead"));
            run.hosts.set_clock(host, ahead_ms);
        }
    }
}

/// Kills one, two or all nodes, or cuts their power, and starts them again.
async fn stop(run: &Run, host: u8, time: Duration) {
    let hosts = match chance::below(6) {
        0 => run.hosts.all(),
        1 => vec![host, run.hosts.any()],
        _ => vec![host],
    };
    for host in &hosts {
        let loss = chance::one_in(2).then(draw_loss);
        log::note(&match loss {
            Some(loss) => {
                format!("node {host} loses power for {time:?}, and of its unsynced data: {loss:?}")
            }
            None => format!("node {host} is killed for {time:?}"),
        });
        run.hosts.kill(*host, loss);
    }
    sleep(time).await;
    for host in hosts {
        run.hosts.start(host, false);
        sleep(chance::millis(0..300)).await;
    }
}

/// Cuts a node off from all others, from one, or in one direction. Clients mostly still reach it.
async fn cut(run: &Run, host: u8, time: Duration) {
    let mut others = if chance::one_in(4) { vec![run.hosts.any()] } else { run.hosts.all() };
    others.retain(|other| *other != host);
    others.extend(chance::one_in(3).then_some(0));
    let (sends, hears) =
        chance::one_of(&[(false, false), (false, false), (true, false), (false, true)]);
    log::note(&format!(
        "node {host} is cut off from {others:?} for {time:?}; sends: {sends}, hears: {hears}"
    ));
    let links =
        |other: &u8| [(!sends).then_some((host, *other)), (!hears).then_some((*other, host))];
    network::cut(others.iter().flat_map(links).flatten());
    sleep(time).await;
    network::cut([]);
}
