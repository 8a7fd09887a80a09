//! One file of one node is damaged while another node is behind, and the third is often down.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use prkdb::{
    node::simulation::{DATA_DIR, Home, Replacement, Replica},
    storage::disk::{
        Access, Disk as _,
        sim::{Loss, SimDisk},
    },
};
use tokio::time::{Instant, sleep, timeout};

use super::{AHEAD_MS, COLLECTION, Cluster, Defect, PATIENCE, with_cluster};

/// What is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// The last write that the node has acknowledged.
    Tail,
    Segment,
    Checkpoint,
    Manifest,
    Sidecar,
    Identity,
}

pub(crate) const KINDS: [Kind; 6] =
    [Kind::Tail, Kind::Segment, Kind::Checkpoint, Kind::Manifest, Kind::Sidecar, Kind::Identity];

/// What the damaged node did.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Met {
    /// It needed no other node.
    Nothing,
    CutTail,
    /// Its log did not open, and a new replica took its place.
    ReplacedAtStart,
    /// Its damaged replica ran until a new one took its place.
    ReplacedLater,
}

/// Runs the story of a seed.
///
/// # Errors
/// The promise that was broken.
pub(crate) fn run(seed: u64, defect: Option<Defect>) -> Result<(Kind, Met), String> {
    let kind = KINDS[usize::try_from(seed).unwrap() % KINDS.len()];
    with_cluster(seed, defect, async |cluster| {
        let mut story = Story { cluster: &cluster, acknowledged: BTreeMap::new(), writes: 0 };
        story.tell(kind).await.map(|met| (kind, met)).map_err(|error| format!("{kind:?}: {error}"))
    })
}

struct Story<'a> {
    cluster: &'a Cluster,
    acknowledged: BTreeMap<String, String>,
    writes: usize,
}

fn content(disk: &SimDisk, path: &Path) -> Vec<u8> {
    let file = disk.open(path, Access::Read).unwrap();
    let mut bytes = vec![0; usize::try_from(file.len().unwrap()).unwrap()];
    file.read_at(0, &mut bytes).unwrap();
    bytes
}

impl Story<'_> {
    fn below(&self, end: usize) -> usize {
        usize::try_from(self.cluster.world.below(u64::try_from(end).unwrap())).unwrap()
    }

    fn replica(&self, place: usize) -> Arc<Replica> {
        self.cluster.running.lock().unwrap()[place].clone().unwrap()
    }

    /// Returns a new key and its value. Twenty of them fill a segment.
    fn next_write(&mut self) -> (String, String) {
        self.writes += 1;
        (format!("k{}", self.writes), format!("value {}.{}", self.writes, "v".repeat(3000)))
    }

    async fn write(&mut self, count: usize) -> Result<(), String> {
        for _ in 0..count {
            let (key, value) = self.next_write();
            self.cluster.write(Cluster::put(&key, value.clone(), None)).await?;
            self.acknowledged.insert(key, value);
        }
        Ok(())
    }

    /// Writes once if a replica leads. A leader that answers must also have the newest write.
    async fn try_to_go_on(&mut self) -> Result<(), String> {
        sleep(Duration::from_millis(100)).await;
        let Some(leader) = self.cluster.leader()? else { return Ok(()) };
        let newest = format!("k{}", self.writes);
        if let Ok(None) = leader.read((COLLECTION, newest.as_bytes()), false).await
            && self.acknowledged.contains_key(&newest)
        {
            return Err(format!("lost: {newest}"));
        }
        let (key, value) = self.next_write();
        let written = leader.write(Cluster::put(&key, value.clone(), None));
        if let Ok(Ok(_)) = timeout(Duration::from_secs(1), written).await {
            self.acknowledged.insert(key, value);
        }
        Ok(())
    }

    async fn tell(&mut self, kind: Kind) -> Result<Met, String> {
        let cluster = self.cluster;
        cluster.found().await?;
        self.write(25 + self.below(30)).await?;
        let leader = usize::try_from(cluster.leader()?.map_or(1, |leader| leader.id) - 1).unwrap();
        let behind = (leader + 1 + self.below(2)) % 3;
        let victim = (behind + 1 + self.below(2)) % 3;
        let third = 3 - behind - victim;
        // Half of the time, the one that is behind lacks entries that the checkpoint covers.
        let is_far_behind = self.below(2) == 0;
        if is_far_behind {
            cluster.end_with(behind, Loss::All);
            self.write(5).await?;
        }
        self.write_side_files(victim).await?;
        cluster.end_with(behind, Loss::All);
        // If it lacks just one, a node that loses its last entry has the same log.
        self.write([1, 1 + self.below(8)][self.below(2)]).await?;
        cluster.end_with(victim, Loss::None);
        let is_third_down = self.below(4) > 0;
        if is_third_down {
            cluster.end_with(third, Loss::All);
        }
        self.damage(victim, kind);

        let (mut home, mut replicas) = cluster.start_all(victim).await?;
        let mut met = match &replicas[0] {
            first if first.is_successor => Met::ReplacedAtStart,
            first if first.is_in_doubt() => Met::CutTail,
            _ => Met::Nothing,
        };
        cluster.start(behind).await?;
        for _ in 0..10 + self.below(20) {
            self.try_to_go_on().await?;
        }
        if is_third_down {
            cluster.start(third).await?;
        }
        // Two sound copies run now, whoever leads and whether the damage is known or not.
        self.write(1).await?;
        if replicas[0].scrub() {
            met = Met::ReplacedLater;
            replicas.push(self.start_successor(victim, &mut home).await?);
        }
        if replicas.last().is_some_and(|last| last.is_successor) {
            self.repair(victim, home, replicas).await?;
        }
        // The node counts as a copy again.
        let votes = async {
            while self.replica(victim).is_in_doubt() {
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(PATIENCE, votes).await.map_err(|_| "the node never votes again")?;
        let down = [behind, third][self.below(2)];
        cluster.end_with(down, Loss::All);
        self.write(1).await?;
        self.check(victim).await?;
        // The repair must not have left anything that keeps the node from voting after its next start.
        cluster.restart_without(down).await?;
        self.write(1).await?;
        self.check(victim).await.map(|()| met)
    }

    /// Lets a node write its sidecars and a checkpoint.
    async fn write_side_files(&self, place: usize) -> Result<(), String> {
        let shard = Arc::clone(&self.replica(place).shard);
        self.await_all_writes(place).await?;
        while let Some(job) = shard.next_sidecar() {
            shard.sidecar_done(&job, job.run());
        }
        let (finished, result) = shard.checkpoint_now().ok_or("no checkpoint")?.run();
        shard.checkpointed(finished, &result);
        result.map(drop).map_err(|error| error.to_string())
    }

    async fn await_all_writes(&self, place: usize) -> Result<(), String> {
        let (replica, newest) = (self.replica(place), format!("k{}", self.writes));
        let has_all = async {
            while let Ok(None) = replica.shard.get(COLLECTION, newest.as_bytes()) {
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(PATIENCE, has_all)
            .await
            .map_err(|_| format!("node {} does not catch up", replica.id))
    }

    /// Flips one bit in a file of a node that is down.
    fn damage(&self, place: usize, kind: Kind) {
        let disk = self.cluster.disks.lock().unwrap()[place].clone();
        let dir = Path::new(DATA_DIR).join("shard-0000000000");
        let ending = match kind {
            Kind::Tail | Kind::Segment => ".log",
            Kind::Checkpoint => ".checkpoint",
            Kind::Manifest => "MANIFEST",
            Kind::Sidecar => ".index",
            Kind::Identity => "IDENTITY",
        };
        let mut files: Vec<PathBuf> =
            disk.list(&dir).unwrap().iter().map(|name| dir.join(name)).collect();
        files.push(Path::new(DATA_DIR).join("IDENTITY"));
        // A segment that is prepared has only zeros.
        let written = |path: &Path| content(&disk, path).iter().rposition(|byte| *byte != 0);
        files.retain(|path| path.to_string_lossy().ends_with(ending) && written(path).is_some());
        assert!(!files.is_empty(), "there is no file for {kind:?}");
        let (path, position) = if kind == Kind::Tail {
            let last = format!("value {}.", self.writes);
            let find = |path: &Path| {
                content(&disk, path).windows(last.len()).rposition(|at| at == last.as_bytes())
            };
            let (path, begins) =
                files.iter().rev().find_map(|path| Some((path, find(path)?))).unwrap();
            (path, begins + self.below(3000))
        } else {
            let path = &files[self.below(files.len())];
            // Most bytes are values, so headers are hit on purpose: a page of 512 bytes, and the first entry.
            let end = written(path).unwrap() + 1;
            (
                path,
                [self.below(end), self.below(512), 4096 + self.below(96)]
                    [self.below(6).saturating_sub(3)]
                    % end,
            )
        };
        let bit = u8::try_from(self.below(8)).unwrap();
        disk.flip_bit(path, u64::try_from(position).unwrap(), bit).unwrap();
    }

    async fn start_successor(&self, place: usize, home: &mut Home) -> Result<Arc<Replica>, String> {
        let opened = home.begin_successor().map_err(|error| error.to_string())?;
        Replica::start(&self.cluster.wires, (home, AHEAD_MS[place]), opened, false)
            .await
            .map(Arc::new)
    }

    /// Asks whoever leads for the next step until the new replica has the old one's place. Writes go on, and one node
    /// loses its power meanwhile.
    async fn repair(
        &mut self,
        place: usize,
        mut home: Home,
        mut replicas: Vec<Arc<Replica>>,
    ) -> Result<(), String> {
        let (cluster, began, mut led) = (self.cluster, Instant::now(), Instant::now());
        let (crash_round, crashed) = (self.below(4), self.below(3));
        for round in 0.. {
            if began.elapsed() > 3 * PATIENCE {
                return Err("the repair does not end".to_owned());
            }
            let new = Arc::clone(replicas.last().unwrap());
            let leader = cluster.leader()?.or_else(|| new.leads_in().map(|_| Arc::clone(&new)));
            led = if leader.is_some() { Instant::now() } else { led };
            replicas[0].lead_as_last_resort(led.elapsed() > Duration::from_secs(2)).await;
            if let Some(leader) = leader {
                // The crash comes in the middle of a step.
                let limit = Duration::from_millis(if round == crash_round { 30 } else { 3000 });
                let step = timeout(cluster.world.within(limit), leader.replace(&new)).await;
                if step == Ok(Ok(Replacement::Done)) {
                    break;
                }
            }
            if round == crash_round {
                let loss = [Loss::All, Loss::None][self.below(2)];
                cluster.end_with(crashed, loss);
                if crashed == place {
                    replicas.iter().for_each(|replica| replica.kill());
                    (home, replicas) = cluster.start_all(place).await?;
                    replicas[0].scrub();
                } else {
                    cluster.start(crashed).await?;
                }
            }
            self.try_to_go_on().await?;
        }
        let new = replicas.pop().unwrap();
        replicas.iter().for_each(|old| old.kill());
        home.end_repair(&new.dir).map_err(|error| error.to_string())?;
        cluster.running.lock().unwrap()[place] = Some(new);
        Ok(())
    }

    /// Checks that the node that was damaged is sound, and has every acknowledged write.
    async fn check(&self, place: usize) -> Result<(), String> {
        self.await_all_writes(place).await?;
        let replica = self.replica(place);
        for (key, value) in &self.acknowledged {
            let found =
                replica.shard.get(COLLECTION, key.as_bytes()).map_err(|error| error.to_string())?;
            if found.map(|found| found.value) != Some(Bytes::from(value.clone())) {
                return Err(format!("lost: {key}"));
            }
        }
        if replica.scrub() {
            return Err("the node is still damaged".to_owned());
        }
        Ok(())
    }
}
