//! Decides which replicas of a data directory may run after a start, and which shards need a new one.
//!
//! All logs are read before the first is changed, so a node that refuses to start leaves its directory as it was.
//!
//! Does not know: other nodes. The caller says what they know, and whether a repair is possible.

use std::{collections::BTreeMap, path::Path, sync::Arc, time::Duration};

use prkdb_storage::{
    JudgedShard, Shard, ShardOptions, StorageError,
    bug::bug,
    clock::{Clock, Rng},
    dir::{Note, ReplicaDir},
    disk::Disk,
    log::Recovery,
};
use prkdb_types::ErrorCode;
use tracing::warn;

use super::finding::{Cause, Finding};
use crate::{
    NodeError,
    raft::{CutTail, membership_from_bytes},
};

/// A data directory, and what is needed to open logs in it.
pub(crate) struct Site<'a> {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) path: &'a Path,
    /// The id of the replicas that were created with the directory.
    pub(crate) first_id: u64,
    pub(crate) options: &'a dyn Fn(u32) -> ShardOptions,
    pub(crate) clock: &'a dyn Clock,
    pub(crate) rng: &'a mut dyn Rng,
    /// The operator says that no tail that was cut had been acknowledged.
    pub(crate) trusts_log: bool,
    /// The files are an unconfirmed copy, so the logs that it had at the start count as truncated.
    pub(crate) is_copy: bool,
}

/// A replica whose log was read. `L` is the log: first unchanged, then [`Open`].
#[derive(Debug)]
pub(crate) struct Found<L> {
    pub(crate) dir: ReplicaDir,
    pub(crate) id: u64,
    /// Set until the replica has taken the place of the old one: what was wrong with that.
    pub(crate) filling: Option<Finding>,
    pub(crate) log: L,
    /// How long the log took to read.
    pub(crate) took: Duration,
}

/// A log that takes writes.
#[derive(Debug)]
pub(crate) struct Open {
    pub(crate) shard: Arc<Shard>,
    pub(crate) recovery: Recovery,
    pub(crate) cut_tail: Option<CutTail>,
    /// Its tail was cut, even if `--trust-log` lets it vote.
    pub(crate) was_cut: bool,
}

/// A replica that cannot run.
#[derive(Debug)]
pub(crate) struct Loss {
    pub(crate) finding: Finding,
    /// What ends a node that does not repair it.
    pub(crate) error: NodeError,
}

/// The replicas of a data directory.
#[derive(Debug)]
pub(crate) struct Replicas<L> {
    /// Those that may run. Of two of a shard, the second is being filled.
    sound: Vec<Found<L>>,
    /// Why a replica of a shard cannot run. It matters only if the shard has no sound one.
    losses: BTreeMap<u32, Loss>,
    /// Those that must never run, even if they open at a later start.
    to_retire: Vec<(ReplicaDir, Finding)>,
    /// The directory has only some data shards. The running node finds out which it should have.
    is_placed: bool,
}

impl Loss {
    /// A shard has no directory.
    pub(crate) fn missing(data_dir: &Path, shard: u32) -> Self {
        let source = StorageError::Corrupt {
            path: ReplicaDir::first(data_dir, shard).path().to_owned(),
            position: 0,
            expected: "the directory of the shard".to_owned(),
            found: "none".to_owned(),
        };
        let finding = Finding::new(Cause::Missing, &"its directory is missing");
        Self { finding, error: NodeError::Shard { shard, source } }
    }

    /// A replica is not the one that the cluster has relied on.
    pub(crate) fn untrusted(shard: u32, finding: Finding) -> Self {
        let error = NodeError::Cluster {
            code: ErrorCode::IdentityMismatch,
            reason: format!("shard {shard}: {}", finding.detail),
            hint: "in a cluster, start the node without --no-repair to rebuild the shard from the other nodes"
                .to_owned(),
        };
        Self { finding, error }
    }

    /// Returns the loss that an error of a log means.
    ///
    /// # Errors
    /// The same error, if a new replica would not help: a newer format, a file of another cluster, a lack of rights.
    fn of(shard: u32, source: StorageError) -> Result<Self, NodeError> {
        let finding = source.damaged_file().map(|_| Finding::new(Cause::DamagedLog, &source));
        let error = NodeError::Shard { shard, source };
        match finding {
            Some(finding) => Ok(Self { finding, error }),
            None => Err(error),
        }
    }
}

impl Site<'_> {
    /// Reads the log of a replica, and changes nothing.
    fn judge(
        &mut self,
        dir: ReplicaDir,
        filling: Option<Finding>,
    ) -> Result<Found<JudgedShard>, StorageError> {
        let (started, options) = (self.clock.monotonic(), (self.options)(dir.shard()));
        let disk = Arc::clone(&self.disk);
        let log = Shard::judge(disk, dir.path(), &options, self.rng, self.clock.wall_ms())?;
        let (id, took) =
            (dir.id().unwrap_or(self.first_id), self.clock.monotonic().saturating_sub(started));
        Ok(Found { dir, id, filling, log, took })
    }

    /// Makes a log ready for writes. The doubt about a tail is durable before the tail is cut.
    fn settle(&self, found: Found<JudgedShard>, is_copy: bool) -> Result<Found<Open>, NodeError> {
        let Found { dir, id, filling, log, took } = found;
        let (disk, shard, started) = (self.disk.as_ref(), dir.shard(), self.clock.monotonic());
        if let Some(file) = log.damaged_checkpoint() {
            let file = file.display();
            warn!(shard, %file, "no checkpoint that can be used: the whole log was read");
        }
        let was_cut = log.cuts_tail() || dir.has(disk, Note::CutTail)?;
        if self.trusts_log {
            dir.erase(disk, Note::CutTail)?;
        } else if log.cuts_tail() {
            dir.write(disk, Note::CutTail, "")?;
        }
        let is_truncated =
            is_copy || (dir.has(disk, Note::Truncated)? && !bug!(TruncatedReplicaVotes));
        let cut_tail = (is_truncated || (was_cut && !self.trusts_log)).then(|| CutTail {
            disk: Arc::clone(&self.disk),
            dir: dir.clone(),
            is_truncated,
        });
        let (log, recovery) = log.settle().map_err(|source| NodeError::Shard { shard, source })?;
        let took = took + self.clock.monotonic().saturating_sub(started);
        Ok(Found {
            dir,
            id,
            filling,
            log: Open { shard: Arc::new(log), recovery, cut_tail, was_cut },
            took,
        })
    }

    /// Opens one replica.
    pub(crate) fn open(
        &mut self,
        dir: ReplicaDir,
        filling: Option<Finding>,
    ) -> Result<Found<Open>, NodeError> {
        let shard = dir.shard();
        let judged = self.judge(dir, filling);
        self.settle(judged.map_err(|source| NodeError::Shard { shard, source })?, false)
    }

    /// Creates and opens an empty replica that is to take the place of an old one.
    pub(crate) fn begin_successor(
        &mut self,
        shard: u32,
        finding: Finding,
    ) -> Result<Found<Open>, NodeError> {
        let note = finding.to_note();
        let dir = ReplicaDir::create(self.disk.as_ref(), self.path, shard, &note, self.rng)?;
        self.open(dir, Some(finding))
    }
}

impl<L> Replicas<L> {
    fn has(&self, shard: u32) -> bool {
        self.sound.iter().any(|found| found.dir.shard() == shard)
    }

    /// Returns the replicas that may run.
    pub(crate) fn sound(&self) -> &[Found<L>] {
        &self.sound
    }

    /// Returns the replica of shard 0, unless the shard is still being copied to it.
    fn complete_metadata(&self) -> Option<&Found<L>> {
        self.sound.iter().find(|found| found.dir.shard() == 0 && found.filling.is_none())
    }

    /// Returns the number of shards that have left a trace in the directory.
    pub(crate) fn shards(&self) -> u32 {
        let numbers = self.sound.iter().map(|found| found.dir.shard());
        numbers.chain(self.losses.keys().copied()).max().map_or(0, |last| last + 1)
    }

    /// Counts each of the first `shards` shards as lost that has no directory.
    pub(crate) fn expect(&mut self, data_dir: &Path, shards: u32) {
        let count = if self.is_placed {
            shards.max(self.shards()).min(1)
        } else {
            shards.max(self.shards())
        };
        for shard in 0..count {
            if !self.has(shard) {
                self.losses.entry(shard).or_insert_with(|| Loss::missing(data_dir, shard));
            }
        }
    }

    /// Returns the shards that have no replica that may run.
    pub(crate) fn lost(&self) -> impl Iterator<Item = u32> {
        self.losses.keys().copied().filter(|shard| !self.has(*shard))
    }

    /// Returns the first lost shard, and what is wrong with it.
    pub(crate) fn first_loss(&self) -> Option<(u32, Finding)> {
        let first = self.lost().next()?;
        Some((first, self.losses.get(&first)?.finding.clone()))
    }

    /// Returns the error of the first lost shard, for a node that does not repair it.
    pub(crate) fn take_error(&mut self) -> Option<NodeError> {
        let first = self.lost().next()?;
        self.losses.remove(&first).map(|loss| loss.error)
    }

    /// Keeps the replicas for which `judge` has a loss from ever running.
    pub(crate) fn retire(&mut self, judge: impl Fn(&Found<L>) -> Option<Loss>) {
        self.sound.retain(|found| {
            let Some(loss) = judge(found) else { return true };
            self.to_retire.push((found.dir.clone(), loss.finding.clone()));
            self.losses.insert(found.dir.shard(), loss);
            false
        });
    }
}

impl Replicas<JudgedShard> {
    /// Reads every log of a data directory, and changes nothing.
    pub(crate) fn read(site: &mut Site<'_>) -> Result<Self, NodeError> {
        let is_placed = ReplicaDir::are_placed(site.disk.as_ref(), site.path)?;
        let mut replicas =
            Self { sound: Vec::new(), losses: BTreeMap::new(), to_retire: Vec::new(), is_placed };
        for dir in ReplicaDir::list(site.disk.as_ref(), site.path)? {
            let shard = dir.shard();
            if let Some(text) = dir.read(site.disk.as_ref(), Note::Retired)? {
                let loss = || Loss::untrusted(shard, Finding::from_note(&text));
                replicas.losses.entry(shard).or_insert_with(loss);
                continue;
            }
            let filling = dir.read(site.disk.as_ref(), Note::Filling)?;
            match site.judge(dir.clone(), filling.as_deref().map(Finding::from_note)) {
                Ok(found) => replicas.sound.push(found),
                Err(error) => {
                    let loss = Loss::of(shard, error)?;
                    if filling.is_some() {
                        // The next one is to be the only one that is filled.
                        replicas.to_retire.push((dir, loss.finding.clone()));
                    }
                    replicas.losses.insert(shard, loss);
                }
            }
        }
        replicas.keep_one_of_each()?;
        replicas.expect(site.path, 0);
        Ok(replicas)
    }

    /// Leaves each shard at most one old and one new replica.
    fn keep_one_of_each(&mut self) -> Result<(), NodeError> {
        let role = |found: &Found<JudgedShard>| (found.dir.shard(), found.filling.is_some());
        self.sound.sort_by_key(|found| (role(found), found.log.is_empty()));
        // A crash may come between the directory of a new replica and its note.
        self.sound.dedup_by(|later, first| role(later) == role(first) && later.log.is_empty());
        match self.sound.array_windows().find(|[first, later]| role(first) == role(later)) {
            None => Ok(()),
            Some([first, later]) => Err(NodeError::Cluster {
                code: ErrorCode::IdentityMismatch,
                reason: format!(
                    "{} and {} are two logs of one shard",
                    first.dir.path().display(),
                    later.dir.path().display()
                ),
                hint: "move the directory that was copied there out of the data directory"
                    .to_owned(),
            }),
        }
    }

    /// Returns the addresses of the other members, and whether a log says that this node votes beside them. `None` if no
    /// log has a membership of this cluster.
    pub(crate) fn others(&self, cluster_id: [u8; 16]) -> Option<(Vec<String>, bool)> {
        let mut known: Option<(Vec<String>, bool)> = None;
        for found in &self.sound {
            let bytes = found.log.membership();
            let bytes =
                bytes.filter(|bytes| !prkdb_proto::membership::is_of_other(bytes, cluster_id));
            let Some(set) = bytes.and_then(|bytes| membership_from_bytes(bytes).ok()) else {
                continue;
            };
            let (addresses, votes) = known.get_or_insert_default();
            let others: Vec<_> = set.nodes().filter(|(id, _)| **id != found.id).collect();
            *votes |= !others.is_empty() && set.voter_ids().any(|id| id == found.id);
            addresses.extend(others.iter().map(|(_, member)| member.address.clone()));
        }
        known
    }

    /// Returns whether shard 0 was restored from another cluster, and has not had another member since.
    pub(crate) fn is_restored_and_alone(&self, cluster_id: [u8; 16]) -> bool {
        let membership = self.complete_metadata().and_then(|found| found.log.membership());
        membership.is_some_and(|bytes| prkdb_proto::membership::is_of_other(bytes, cluster_id))
    }

    /// Returns the address that the log of shard 0 has for this node, if it has other members.
    pub(crate) fn logged_address(&self, cluster_id: [u8; 16]) -> Option<String> {
        let metadata = self.sound.iter().find(|found| found.dir.shard() == 0)?;
        let bytes = metadata.log.membership();
        let bytes =
            bytes.filter(|bytes| !prkdb_proto::membership::is_of_other(bytes, cluster_id))?;
        let set = membership_from_bytes(bytes).ok().filter(|set| set.nodes().count() > 1)?;
        Some(set.get_node(&metadata.id)?.address.clone())
    }

    /// Counts empty logs as lost. A node gets a vote only when it has entries of every shard.
    pub(crate) fn distrust_empty(&mut self) {
        self.retire(|found| {
            let detail = format!("{} has no log", found.dir.path().display());
            (found.filling.is_none() && found.log.is_empty())
                .then(|| Loss::untrusted(found.dir.shard(), Finding::new(Cause::Missing, &detail)))
        });
    }

    /// Treats a replica whose files were deleted like a missing directory. For a node that would otherwise start it as a new shard.
    pub(crate) fn reject_emptied(&mut self, disk: &dyn Disk) -> Result<(), NodeError> {
        for found in std::mem::take(&mut self.sound) {
            let shard = found.dir.shard();
            if !found.log.is_empty() || !found.dir.must_have_entries(disk)? {
                self.sound.push(found);
            } else if !self.is_placed || shard == 0 || found.dir.id().is_none() {
                // Otherwise a crash may have interrupted the creation of a replica, and the running node decides.
                self.losses.insert(shard, Loss::of(shard, found.dir.lost_log())?);
            }
        }
        Ok(())
    }

    /// Makes the sound logs ready for writes.
    pub(crate) fn settle(self, site: &Site<'_>) -> Result<Replicas<Open>, NodeError> {
        let Self { sound: judged, mut losses, mut to_retire, is_placed } = self;
        let mut sound = Vec::new();
        for found in judged {
            let (dir, is_filling) = (found.dir.clone(), found.filling.is_some());
            match site.settle(found, site.is_copy) {
                Ok(open) => sound.push(open),
                Err(NodeError::Shard { shard, source }) => {
                    let loss = Loss::of(shard, source)?;
                    to_retire.extend(is_filling.then(|| (dir, loss.finding.clone())));
                    losses.insert(shard, loss);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(Replicas { sound, losses, to_retire, is_placed })
    }
}

impl Replicas<Open> {
    /// Adds a replica that was opened by itself.
    pub(crate) fn push(&mut self, found: Found<Open>) {
        self.sound.push(found);
    }

    /// Gives each lost shard a new replica; returns all that run, by shard.
    pub(crate) fn begin_repairs(self, site: &mut Site<'_>) -> Result<Vec<Found<Open>>, NodeError> {
        let Self { mut sound, losses, to_retire, .. } = self;
        for (dir, finding) in to_retire {
            dir.write(site.disk.as_ref(), Note::Retired, &finding.to_note())?;
        }
        // The last shard first: after a crash here, its directory tells the next start how many shards there are.
        for (shard, loss) in losses.into_iter().rev() {
            if sound.iter().all(|found| found.dir.shard() != shard) {
                sound.push(site.begin_successor(shard, loss.finding)?);
            }
        }
        sound.sort_by_key(|found| (found.dir.shard(), found.filling.is_some()));
        Ok(sound)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_comes_only_from_a_complete_replica_of_shard_0() {
        let is_found = |sound: &[(u32, bool)]| {
            let found = |&(shard, is_filling): &(u32, bool)| Found {
                dir: ReplicaDir::first(Path::new("d"), shard),
                id: 1,
                filling: is_filling.then(|| Finding::new(Cause::Missing, &"")),
                log: (),
                took: Duration::ZERO,
            };
            let replicas = Replicas {
                sound: sound.iter().map(found).collect(),
                losses: BTreeMap::new(),
                to_retire: Vec::new(),
                is_placed: false,
            };
            replicas.complete_metadata().is_some()
        };
        assert!(is_found(&[(0, false), (0, true), (1, false)]));
        assert!(!is_found(&[(0, true), (1, false)]));
        assert!(!is_found(&[(1, false)]));
    }
}
