//! A history with several rewinds: restores, recoveries and truncations, each from any earlier state.
//!
//! The clients remember every offset, version and leader epoch that they have seen in any branch of that history.

mod clients;

use std::{ops::ControlFlow, sync::Arc, time::Duration};

use prkdb::{
    node::config::HttpListen,
    storage::{
        dir::{OfflineDir, StartRequest, Use},
        disk::{
            Disk,
            sim::{Loss, SimDisk},
        },
        log::{
            entry::Item,
            inspect::{self, CutPlan, Depth, LogOwner, LogReport},
        },
    },
};
use prkdb_client::wire;
use tokio::time::{sleep, timeout};

use self::clients::Clients;
use crate::{
    backups::{self, Backup},
    chance,
    hosts::{self, Hosts},
    log, network, operator,
    run::{Run, refuse_internal},
    second_failure,
};

/// What the seeds of CI must reach.
pub(crate) const SITUATIONS: [&str; 10] = [
    "restores",
    "recoveries",
    "truncated_alone",
    "truncated_minority",
    "truncated_majority",
    "missed_rewinds",
    "interrupted_restores",
    "interrupted_recoveries",
    "partitions_added_again",
    "writes_after_idle_eras",
];

const REWINDS: usize = 4;
const SHARDS: [u32; 3] = [0, 1, 2];
/// The time that an operator takes for a rewind.
const OUTAGE_MS: i64 = 600_000;
const TIME_MAX: Duration = Duration::from_secs(120);

/// A state to which the cluster can return.
pub(crate) struct Saved {
    backup: Backup,
    /// A host, and a copy of its disk.
    image: (u8, SimDisk),
    /// The last index of each shard.
    ends: Vec<u64>,
}

/// Returns the number of nodes of a seed.
pub(crate) fn sizes(seed: u64) -> &'static [u8] {
    if seed.is_multiple_of(3) { &[1] } else { &[3] }
}

pub(crate) async fn live(run: &Run, seed: u64) {
    let hosts = &run.hosts;
    hosts.configure(|host, config| {
        config.kafka.listen = vec![hosts::kafka_address(host)];
        config.http = HttpListen::At(hosts::http_address(host));
        config.shards = 2;
    });
    hosts.all().into_iter().for_each(|host| hosts.start(host, false));
    let (mut clients, mut saved) = (Clients::create(run).await, Vec::new());
    for era in 0..REWINDS {
        let steps = async {
            saved.push(save(run).await);
            clients.reshape().await;
            // One node misses the last writes.
            let host = hosts.any();
            let behind = (hosts.all().len() > 1 && chance::one_in(2)).then_some(host);
            network::cut(
                behind.into_iter().flat_map(|it| (0..=3).flat_map(move |to| [(it, to), (to, it)])),
            );
            clients.write().await;
            // The first rewind depends on the seed, so that a few seeds have every kind.
            let kind = (era == 0).then_some(seed / 2 % 3);
            Box::pin(rewind(run, &saved, kind, behind)).await;
            Box::pin(clients.check()).await;
            second_failure::await_no_markers(run).await;
        };
        timeout(TIME_MAX, Box::pin(steps)).await.expect("waited in vain until a rewind ends");
    }
    second_failure::check(run).await;
}

/// Returns the cluster to one of the saved states, the last of which is from the present era.
pub(crate) async fn rewind(run: &Run, saved: &[Saved], kind: Option<u64>, behind: Option<u8>) {
    let (hosts, era) = (&run.hosts, saved.len() - 1);
    for host in hosts.all() {
        hosts.kill(host, None);
        hosts.set_clock(host, OUTAGE_MS * i64::try_from(era + 1).unwrap());
    }
    network::cut([]);
    let target = usize::try_from(chance::below(era as u64 + 1)).unwrap();
    run.count_up("missed_rewinds", (target < era).into());
    log::note(&format!("era {era} ends, and the cluster returns to era {target}"));
    match kind.unwrap_or_else(|| chance::below(3)) {
        0 => Box::pin(truncate(run, [&saved[target], &saved[era]], behind)).await,
        1 if hosts.all().len() > 1 => Box::pin(recover(run, &saved[target])).await,
        _ => Box::pin(restore(run, &saved[target])).await,
    }
    operator::await_healthy(run).await;
}

pub(crate) async fn save(run: &Run) -> Saved {
    let client = run.hosts.client(None).await;
    let backup = loop {
        match backups::take(&client, false).await.inspect_err(refuse_internal) {
            Ok(backup) => break backup,
            Err(_) => sleep(Duration::from_millis(200)).await,
        }
    };
    let shards = client.list_shards().await.unwrap();
    let host = run.hosts.any();
    let ends = shards.iter().map(|it| it.committed).collect();
    Saved { backup, image: (host, run.hosts.synced(host)), ends }
}

/// Runs a rewind, and perhaps restarts a node shortly after one of its steps.
async fn interrupt(run: &Run, situation: &'static str, rewind: impl Future<Output = ()>) {
    let crash = async {
        let mut tail = log::Tail::new();
        for _ in 0..chance::one_of(&[0, 0, 1, 2, 4, 8]) {
            tail.next(&["recovery: "]).await;
        }
        let (host, _) = tail.next(&["recovery: "]).await;
        sleep(chance::millis(0..chance::one_of(&[3, 15, 150]))).await;
        log::note(&format!("node {host} crashes"));
        run.count(situation);
        run.hosts.kill(host, chance::one_in(2).then_some(Loss::All));
        run.hosts.start(host, false);
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = crash => {}
        () = Box::pin(rewind) => {}
    }
}

/// Restores a backup on one node. The other nodes start empty at the same time.
async fn restore(run: &Run, saved: &Saved) {
    let (hosts, first, has_peers) = (&run.hosts, run.hosts.any(), chance::one_in(2));
    log::note(&format!("node {first} gets a restored backup; peers: {has_peers}"));
    run.count("restores");
    let peers: Vec<_> = hosts.all().into_iter().map(|it| (it.into(), hosts::address(it))).collect();
    hosts.configure(|host, config| {
        config.peers = if has_peers { peers.clone() } else { Vec::new() };
        config.join = (!has_peers && host != first).then(|| hosts::address(first));
    });
    let disk = saved.backup.restore(first);
    StartRequest::Gap.set(&disk, &hosts::data_dir(), true).unwrap();
    for host in hosts.all() {
        hosts.set_disk(host, if host == first { disk.clone() } else { SimDisk::new() });
        hosts.start(host, false);
    }
    interrupt(run, "interrupted_restores", operator::await_healthy(run)).await;
}

/// Recovers from a node that has been down since an earlier era, and replaces the others.
async fn recover(run: &Run, saved: &Saved) {
    let (hosts, (survivor, disk)) = (&run.hosts, &saved.image);
    log::note(&format!("only node {survivor} survives"));
    run.count("recoveries");
    let lost: Vec<u8> = hosts.all().into_iter().filter(|host| host != survivor).collect();
    hosts.set_disk(*survivor, disk.clone_image());
    hosts.start(*survivor, false);
    interrupt(run, "interrupted_recoveries", run_command(run, &lost)).await;
    lost.iter().for_each(|host| hosts.renew_beside(*host, *survivor));
}

/// Truncates one shard on some nodes. The node that is behind is the last to be chosen.
async fn truncate(run: &Run, saved: [&Saved; 2], behind: Option<u8>) {
    let (hosts, shard) = (&run.hosts, chance::one_of(&SHARDS));
    let mut chosen = hosts.all();
    chosen.sort_by_key(|host| Some(*host) == behind);
    chosen.truncate(chance::one_of(&[1, 2, 2, 2, 3]));
    // The log of another branch of the history may have been longer.
    let after = saved.iter().map(|it| it.ends[shard as usize]).min().unwrap();
    chosen.retain(|host| truncate_log(&hosts.disk(*host), shard, after));
    log::note(&format!("shard {shard} is truncated after index {after} on nodes {chosen:?}"));
    let is_alone = hosts.all().len() == 1;
    run.count(match chosen.len() {
        0 => "nothing_truncated",
        1 if is_alone => "truncated_alone",
        1 => "truncated_minority",
        _ => "truncated_majority",
    });
    hosts.all().into_iter().for_each(|host| hosts.start(host, !is_alone && chance::one_in(4)));
    let rewind = async {
        if chosen.len() > 1 {
            // The replicas have the time to elect a leader, which they must not do.
            sleep(Duration::from_secs(3)).await;
            run_command(run, &[]).await;
        }
        operator::await_healthy(run).await;
    };
    interrupt(run, "interrupted_truncations", rewind).await;
}

/// Does what `wal truncate` does. Returns whether it has removed entries.
fn truncate_log(disk: &SimDisk, shard: u32, after: u64) -> bool {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let dir = OfflineDir::open(disk.as_ref(), &hosts::data_dir(), Use::Change).unwrap();
    let (path, mut keep) = (dir.shard_path(shard), None);
    let owner = LogOwner { shard, cluster_id: dir.identity().cluster_id.0 };
    let report: LogReport =
        inspect::inspect(&disk, &path, owner, Depth::Checksums, &mut |visited| {
            if matches!(visited.item, Item::Entry(entry) if entry.id.index == after) {
                keep = Some((visited.segment, visited.end));
            }
            ControlFlow::Continue(())
        })
        .unwrap();
    let plan = CutPlan::after(&report, keep);
    let is_possible = keep.is_some()
        && report.last.is_some_and(|last| last.index > after)
        && report.purged.is_none_or(|mark| mark < after)
        && !plan.loses_history(&report);
    if is_possible {
        dir.mark_truncated(disk.as_ref(), dir.path(), shard).unwrap();
        let time_ms = chance::below(1 << 40).cast_signed();
        inspect::cut_in_place(disk.as_ref(), &path, &report, &plan, time_ms).unwrap();
    }
    is_possible
}

/// Runs `prkdb recover`, and follows its hints, until it succeeds.
async fn run_command(run: &Run, lost: &[u8]) {
    let survivors: Vec<u8> = run.hosts.all().into_iter().filter(|it| !lost.contains(it)).collect();
    let lost = lost.iter().map(|host| u64::from(*host)).collect();
    let mut request = wire::RecoverRequest { lost, dry_run: true, ..Default::default() };
    loop {
        sleep(Duration::from_millis(200)).await;
        let host = chance::one_of(&survivors);
        assert_eq!(run.hosts.end_of(host), None, "node {host} has exited");
        let Some(client) = Hosts::hasty_client_of(host, Duration::from_secs(10)).await else {
            continue;
        };
        match client.recover(request.clone()).await.inspect_err(refuse_internal) {
            Ok(plan) if request.dry_run => {
                (request.dry_run, request.cluster_id) = (false, plan.cluster_id);
            }
            Ok(_) => return,
            Err(error) => {
                log::note(&format!("the operator is told: {error}"));
                let shard = error.hint().and_then(|hint| hint.rsplit_once("--give-up "));
                request.give_up.extend(shard.map(|(_, shard)| shard.parse::<u32>().unwrap()));
            }
        }
    }
}
