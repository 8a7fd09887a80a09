//! What the nodes keep on their disks: checks of it, and damage to it.

use std::{sync::Arc, time::Duration};

use prkdb::storage::{
    CHECKPOINT_BYTES, Shard, ShardOptions, TOMBSTONE_GRACE_MS,
    clock::SeededRng,
    dir::{OfflineDir, ReplicaDir, Use},
    disk::{Access, Disk as _, sim::SimDisk},
};
use prkdb_client::{Client, wire};
use tokio::time::{sleep, timeout};

use crate::{chance, hosts, log, run::Run};

/// Checks that no replica on a disk could vote a second time in a term of which it has entries.
pub(crate) fn check_votes(host: u8, disk: &SimDisk) {
    let disk = Arc::new(disk.clone_image());
    let Ok(dir) = OfflineDir::open(disk.as_ref(), &hosts::data_dir(), Use::Read) else { return };
    for shard in dir.shards() {
        let options = ShardOptions {
            shard,
            cluster_id: dir.identity().cluster_id.0,
            segment_bytes_first: 64 << 10,
            segment_bytes_max: 256 << 10,
            tail_cache_bytes: 0,
            producer_bytes_max: 1 << 20,
            checkpoint_bytes: CHECKPOINT_BYTES,
            tombstone_grace_ms: TOMBSTONE_GRACE_MS,
        };
        let opened =
            Shard::open(disk.clone(), &dir.shard_path(shard), &options, &mut SeededRng::new(1), 0);
        // The node repairs a log that does not open.
        let Ok((replica, _)) = opened else { continue };
        if let (Some(vote), Some(last)) = (replica.vote(), replica.log_state().last) {
            assert!(
                vote.term >= last.term,
                "node {host} has forgotten a vote in shard {shard}: {vote:?}, {last:?}"
            );
        }
    }
}

/// Flips a bit in one, or in all, of the values on a disk that begin with a mark. Returns how many.
pub(crate) fn damage(disk: &SimDisk, mark: &str) -> usize {
    let (image, mut places) = (disk.clone_image(), Vec::new());
    for replica in ReplicaDir::list(&image, &hosts::data_dir()).unwrap() {
        for path in
            image.list(replica.path()).unwrap().into_iter().map(|it| replica.path().join(it))
        {
            let file = image.open(&path, Access::Read).unwrap();
            let mut bytes = vec![0; file.len().unwrap().try_into().unwrap()];
            file.read_at(0, &mut bytes).unwrap();
            let found =
                (0..).zip(bytes.windows(mark.len())).filter(|(_, it)| *it == mark.as_bytes());
            places.extend(found.map(|(position, _)| (path.clone(), position)));
        }
    }
    if !places.is_empty() && chance::one_in(4) {
        places = vec![chance::one_of(&places.iter().collect::<Vec<_>>()).clone()];
    }
    for (path, position) in &places {
        disk.flip_bit(path, *position, 0).unwrap();
    }
    places.len()
}

/// Checks a disk whenever its node has deleted a replica or installed a snapshot. Never returns.
pub(crate) async fn watch(run: &Run) {
    let installations = async {
        let mut tail = log::Tail::new();
        loop {
            let (host, _) = tail.next(&["a snapshot of the leader is installed"]).await;
            // The entries after the snapshot arrive meanwhile.
            sleep(Duration::from_millis(100)).await;
            check_votes(host, &run.hosts.disk(host));
        }
    };
    tokio::join!(installations, watch_deletions(run));
}

/// Checks that no node deletes a replica that still votes.
async fn watch_deletions(run: &Run) {
    let (client, mut tail) =
        (run.hosts.client(Some(Duration::from_secs(1))).await, log::Tail::new());
    loop {
        let (host, line) = tail.next(&["a replica is deleted"]).await;
        let (at, shard) =
            (line[..8].trim().parse().unwrap(), line.rsplit('=').next().unwrap().parse().unwrap());
        // Later, the node may vote with a new replica.
        let left = (Duration::from_secs_f64(at) + Duration::from_millis(50))
            .saturating_sub(crate::scheduler::now());
        let Ok(Some(then)) = timeout(left, Box::pin(view(&client, shard))).await else { continue };
        // A new shard without partitions may be given up as a whole.
        if then.partitions > 0
            && then.replicas.iter().any(|it| it.node == u64::from(host) && it.is_voter)
        {
            // A deposed leader has an old view, but commits nothing more.
            sleep(Duration::from_millis(500)).await;
            let goes_on = view(&client, shard)
                .await
                .is_some_and(|now| now.term == then.term && now.committed > then.committed);
            assert!(!goes_on, "node {host} has deleted a replica that votes: {then:?}");
        }
    }
}

/// Returns a shard as its leader describes it.
async fn view(client: &Client, shard: u32) -> Option<wire::ClusterShard> {
    let list = client.describe_shards().await.ok()?;
    list.shards.into_iter().find(|it| it.shard == shard && it.leader != 0)
}
