//! What an operator does at the source, and after a refused promotion.
//!
//! The operator empties topics, changes their compaction and retention, deletes groups, and returns the source to a snapshot.

use std::time::Duration;

use prkdb_mirror::{Options, Result, promotion::Promotion};
use prkdb_types::headers::Operation;
use tokio::time::{Instant, sleep};

use super::World;
use crate::{
    Messages,
    broker::{Hosted, Log, TTL, table},
    options, patterns,
};

/// A tombstone retention that no run reaches.
pub(super) const LONG: Duration = Duration::from_hours(28);
/// The cleaner's pause after a change of the settings. A running process reads them within this time.
const CLEANER_PAUSE: Duration = Duration::from_secs(6);

impl World {
    fn change<T>(&self, name: &str, change: impl FnOnce(&mut Hosted) -> T) -> T {
        change(self.broker.topics.borrow_mut().get_mut(name).unwrap())
    }

    /// Removes the oldest records of a partition. Only a PrkDB source deletes their keys first.
    fn truncate(&self, name: &str) {
        let Hosted { kind, logs, .. } = self.hosted(name);
        let number = self.broker.below(logs.len());
        let offset = logs[number].end.saturating_sub(self.broker.below(8) as u64);
        if !logs[number].has_diverged() && logs[number].stable_end() == logs[number].end {
            self.broker.log(name, number, |log| log.trim(offset, kind.is_native));
        }
    }

    pub(super) fn operate(&self, name: &'static str, reached: &mut Vec<&'static str>) {
        let partition = self.broker.below(self.hosted(name).logs.len());
        let (choice, coin) = (self.broker.below(8), self.broker.below(2) == 0);
        match choice {
            0 if coin => self.truncate(name),
            0 => self.change(name, |hosted| hosted.kind.is_short ^= true),
            1 if coin => drop(self.broker.groups.borrow_mut().remove("billing")),
            1 => {
                for (_, offsets) in self.broker.groups.borrow_mut().values_mut() {
                    offsets.remove(&(name.to_owned(), partition.try_into().unwrap()));
                }
            }
            _ if self.may_diverge => {
                let lost = 1 + self.broker.below(4);
                self.broker.log(name, partition, |log| log.return_to_snapshot(lost));
                self.broker.connections.update(|count| count + 1);
                // The producers are back before the mirror.
                (0..self.broker.below(20)).for_each(|_| self.broker.step(name, false));
                reached.push("snapshot");
            }
            2..5 => self.alter_compaction(name, reached),
            _ => {}
        }
    }

    fn alter_compaction(&self, name: &'static str, reached: &mut Vec<&'static str>) {
        let before = self.broker.topics.borrow()[name].kind.tombstones;
        // A mirror cannot know of settings that were set and replaced while no process ran: see `known-issues.md`.
        let known = self.target.row(name).map(|row| row.compaction().map(Duration::from_millis));
        if known != Some(before) {
            return;
        }
        let choices = [None, None, Some(Duration::from_secs(2)), Some(LONG)];
        let (after, coin) = (choices[self.broker.below(4)], self.broker.below(4) == 0);
        if let Some(shortest) = self.hosted(name).kind.tombstones {
            self.former_tombstones.borrow_mut().insert(name, shortest);
        }
        self.change(name, |hosted| {
            hosted.kind.tombstones = after;
            hosted.kind.has_retention ^= coin && !hosted.kind.is_native;
            hosted.cleans_from = Instant::now() + CLEANER_PAUSE;
        });
        reached.push("altered");
    }

    /// Returns the group and the partition of each offset that a mirror has, and its source does not.
    pub(super) fn left_behind(&self, name: &str) -> Vec<(String, u32)> {
        let (source, mut found) = (self.broker.groups.borrow(), Vec::new());
        for (group, (offsets, _)) in self.target.groups.borrow().iter() {
            for it in offsets.values().filter(|it| it.collection == name) {
                let key = (name.to_owned(), it.partition);
                if source.get(group).is_none_or(|(_, offsets)| !offsets.contains_key(&key)) {
                    found.push((group.clone(), it.partition));
                }
            }
        }
        found
    }

    /// Returns each partition in which a group of the topic has not read everything, with its first unread offset.
    fn unread(&self, name: &str, logs: &[Log]) -> Vec<(usize, u64)> {
        let (groups, mut found) = (self.broker.groups.borrow(), Vec::new());
        for (_, offsets) in groups.values().filter(|it| it.1.keys().any(|it| it.0 == name)) {
            for (number, log) in logs.iter().enumerate() {
                let committed = offsets.get(&(name.to_owned(), number.try_into().unwrap()));
                let first = committed.and_then(Option::as_ref).map_or(0, |it| it.0).max(log.start);
                found.extend((first < log.end).then_some((number, first)));
            }
        }
        found
    }

    async fn promote(&self, name: &str) -> Result<Vec<String>> {
        let (messages, options) =
            (Messages::default(), Options { topics: patterns(&[name]), ..options(true) });
        let plan = Promotion::plan(&self.broker, &self.target, &messages, options);
        Box::pin(Box::pin(plan).await?.execute()).await
    }

    /// Promotes a mirror, perhaps during a truncation. After each refusal that has a cause, it follows the hint.
    pub(super) async fn promote_by_the_hints(
        &self,
        name: &str,
        reached: &mut Vec<&'static str>,
    ) -> Result<Vec<String>> {
        let truncation = async {
            sleep(Duration::from_secs(3)).await;
            self.truncate(name);
            std::future::pending().await
        };
        let mut may_change = self.broker.below(4) == 0;
        let mut promoted = tokio::select! {
            biased;
            promoted = self.promote(name) => promoted,
            never = truncation, if may_change => never,
        };
        while let Err(failure) = &promoted {
            let (message, hosted) = (failure.message(), self.hosted(name));
            if message.contains("no longer lists") && !self.left_behind(name).is_empty() {
                let id = self.target.row(name).unwrap().entry.id;
                for (group, partition) in self.left_behind(name) {
                    self.target
                        .groups
                        .borrow_mut()
                        .get_mut(&group)
                        .unwrap()
                        .0
                        .remove(&(id, partition));
                }
                reached.push("deleted group");
            } else if message.contains("has not read them") && hosted.kind.is_short {
                assert!(!self.unread(name, &hosted.logs).is_empty(), "{message}");
                self.change(name, |hosted| hosted.kind.is_short = false);
                reached.push("unread");
            } else if message.contains("has changed at the source")
                && std::mem::take(&mut may_change)
            {
                reached.push("truncated");
            } else {
                break;
            }
            promoted = self.promote(name).await;
        }
        promoted
    }

    /// Deletes keys at the source. A repeated promotion must fail unless they expire at the target too.
    pub(super) async fn change_after_promotion(&self, name: &str, reached: &mut Vec<&'static str>) {
        let lasting = || {
            let logs = self.hosted(name).logs;
            let keys = |log: &Log| {
                let all = table(&log.present()).into_iter();
                all.filter(|(_, it)| log.remaining(it.0).is_none())
                    .map(|it| it.0)
                    .collect::<Vec<_>>()
            };
            logs.iter().map(keys).collect::<Vec<_>>()
        };
        let ends = || self.hosted(name).logs.iter().map(|log| log.end).sum::<u64>();
        let (keys, end) = (lasting(), ends());
        let situation = match (self.broker.below(4), keys[0].first()) {
            (0, Some(key)) => {
                self.broker.log(name, 0, |log| log.delete(key.clone(), Operation::Expired));
                "relayed"
            }
            (1, _) => {
                self.truncate(name);
                "truncated"
            }
            _ => {
                sleep(TTL * self.broker.below(2).try_into().unwrap()).await;
                self.change(name, |hosted| hosted.logs.iter_mut().for_each(Log::expire));
                "expired"
            }
        };
        if ends() == end {
            return;
        }
        reached.push(situation);
        match self.promote(name).await {
            Ok(_) => assert_eq!(lasting(), keys, "the check of a promotion misses a deletion"),
            Err(failure) => {
                assert!(
                    failure.message().contains("has grown") && situation != "expired",
                    "{failure:?}"
                );
            }
        }
    }

    /// Checks that the retention of a promoted collection keeps what its groups had not read in these logs.
    pub(super) fn check_retention(&self, name: &str, logs: &[Log]) {
        self.target.retain();
        let entry = self.target.row(name).unwrap().entry;
        for (number, offset) in self.unread(name, logs) {
            let bounds =
                self.target.engine.borrow().shard.stream_bounds(entry.partitions[number].partition);
            assert!(
                bounds.log_start <= offset,
                "the promotion has removed unread records: {offset} {bounds:?} {entry:?}"
            );
        }
    }
}
