//! What the process knows of one collection. It is lost when the process exits, and read again from both sides.

use std::{rc::Rc, time::Duration};

use prkdb_client::wire::{self, define_mirror_request::Original};
use prkdb_documents::failure::Failure;
use prkdb_storage::{TOMBSTONE_GRACE_MS, bug::bug};
use tokio::time::Instant;

use super::{PAUSE_MIN, ROUND_TIME};
use crate::{
    errors::{Severity, is_passing, severity, ways_out},
    source::{Bounds, Topic},
    target::MirrorId,
};

/// Milliseconds since the start of the process. Times from before the start are negative.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock(Instant);

impl Clock {
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }

    pub(crate) fn now_ms(self) -> i64 {
        i64::try_from(self.0.elapsed().as_millis()).unwrap_or(i64::MAX)
    }
}

/// An error, and when to try again.
#[derive(Clone, Debug)]
pub(crate) struct Trouble {
    pub(crate) failure: Failure,
    /// The time of the first error since the last progress.
    pub(crate) since: Instant,
    pub(crate) retry_at: Instant,
    pause: Duration,
}

impl Trouble {
    pub(crate) fn after(earlier: Option<&Self>, failure: Failure) -> Self {
        let (now, pause) = (Instant::now(), Self::next_pause(earlier));
        Self {
            failure,
            since: earlier.map_or(now, |earlier| earlier.since),
            retry_at: now + pause,
            pause,
        }
    }

    pub(crate) fn next_pause(earlier: Option<&Self>) -> Duration {
        earlier.map_or(PAUSE_MIN, |earlier| (2 * earlier.pause).min(ROUND_TIME))
    }
}

/// At some time, the source had nothing beyond these ends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Synced {
    pub(crate) at_ms: i64,
    pub(crate) ends: Vec<u64>,
}

impl Synced {
    /// Returns whether the target's partitions have these ends. A restore or a recovery can undo that.
    pub(crate) fn is_reached(&self, present: impl Iterator<Item = u64>) -> bool {
        self.ends
            .iter()
            .zip(present.chain(std::iter::repeat(0)))
            .all(|(end, present)| *end <= present)
    }
}

/// A compaction that the source has, or has had.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Compaction {
    pub(crate) tombstone_retention_ms: u64,
    /// It has removed nothing after this time.
    pub(crate) until_ms: i64,
}

/// A mirror as the target has listed it, with the process's times.
#[derive(Clone, Debug)]
pub(crate) struct Stored {
    pub(crate) id: MirrorId,
    pub(crate) partitions: u32,
    pub(crate) created_ms: i64,
    pub(crate) synced: Synced,
    pub(crate) compactions: Vec<Compaction>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Partition {
    /// The target's end.
    pub(crate) end: u64,
    /// The target's log start.
    pub(crate) log_start: u64,
    /// No key at the target had a time to live at the last comparison.
    pub(crate) keys_last: bool,
    pub(crate) source: Bounds,
    /// The source's stable end when the process first saw the partition.
    pub(crate) goal: Option<u64>,
    /// A time at which the source had no committed record beyond an offset, with that offset.
    pub(crate) caught_up: Option<(i64, u64)>,
}

impl Partition {
    /// Returns the first offset that the source has and the target lacks.
    pub(crate) fn next(&self) -> u64 {
        self.end.max(self.source.log_start)
    }

    pub(crate) fn lag(&self) -> u64 {
        self.source.end.saturating_sub(self.next())
    }
}

/// One selected collection.
#[derive(Debug, Default)]
pub(crate) struct Copy {
    pub(crate) name: String,
    pub(crate) topic: Option<Rc<Topic>>,
    /// Its mirror of this source, if that exists.
    pub(crate) stored: Option<Stored>,
    /// The settings that the target has accepted, and the collection that results from them.
    pub(crate) defined: Option<(Original, wire::Collection)>,
    /// The target has accepted them only in a dry run.
    pub(crate) is_previewed: bool,
    pub(crate) partitions: Vec<Partition>,
    /// Both sides were equal, and neither can have lost records since.
    pub(crate) is_compared: bool,
    /// It takes part in this round.
    pub(crate) is_ready: bool,
    /// Its last error, until it has worked for a round.
    pub(crate) trouble: Option<Trouble>,
    pub(crate) is_given_up: bool,
    pub(crate) synced: Option<Synced>,
    /// The oldest ends of the source that the target has not reached.
    awaited: Option<Synced>,
}

impl Copy {
    pub(crate) fn new(name: &str) -> Self {
        Self { name: name.to_owned(), ..Self::default() }
    }

    pub(crate) fn ready_topic(&self) -> Option<&Rc<Topic>> {
        self.topic.as_ref().filter(|_| self.is_ready)
    }

    pub(crate) fn collection(&self) -> Option<&wire::Collection> {
        self.defined.as_ref().map(|(_, collection)| collection)
    }

    /// Returns the compactions that may have left holes on either side.
    pub(crate) fn compactions(&self) -> Vec<Compaction> {
        let is_compacted = |collection: &&wire::Collection| {
            collection.settings.is_some_and(|it| it.cleanup() == wire::Cleanup::Compact)
        };
        let present = self.collection().filter(is_compacted).map(|collection| {
            let own = collection.compaction.and_then(|it| it.tombstone_retention_ms);
            Compaction {
                tombstone_retention_ms: own.unwrap_or(TOMBSTONE_GRACE_MS),
                until_ms: i64::MAX,
            }
        });
        let stored = self.stored.iter().filter(|_| !bug!(MirrorForgetsCompaction));
        stored.flat_map(|it| it.compactions.iter().copied()).chain(present).collect()
    }

    /// Returns its settings, if they have a retention.
    pub(crate) fn retention(&self) -> Option<wire::CollectionSettings> {
        self.collection()?.settings.filter(|it| it.retention_ms > 0 || it.retention_bytes > 0)
    }

    pub(crate) fn ends(&self) -> impl Iterator<Item = u64> {
        self.partitions.iter().map(|partition| partition.end)
    }

    pub(crate) fn lag(&self) -> u64 {
        self.partitions.iter().map(Partition::lag).fold(0, u64::saturating_add)
    }

    pub(crate) fn fail(&mut self, failure: Failure) {
        self.trouble = Some(Trouble::after(self.trouble.as_ref(), failure));
        self.forget_comparison();
    }

    pub(crate) fn forget_comparison(&mut self) {
        (self.is_ready, self.is_compared) = (false, false);
    }

    /// Forgets an error, unless it is permanent, and everything that was compared.
    pub(crate) fn try_again(&mut self) {
        self.trouble.take_if(|trouble| severity(&trouble.failure) != Severity::Permanent);
        self.forget_comparison();
    }

    /// Returns the error with the collection's name.
    pub(crate) fn failure(&self) -> Option<Failure> {
        let failure = self.trouble.as_ref()?.failure.clone().context(&self.name);
        let is_permanent = severity(&failure) == Severity::Permanent;
        Some(if is_permanent { failure.hint(ways_out(&self.name)) } else { failure })
    }

    pub(crate) fn may_retry(&self) -> bool {
        !self.is_given_up
            && self.trouble.as_ref().is_none_or(|it| severity(&it.failure) != Severity::Permanent)
    }

    /// Returns whether it has an error that waiting does not end.
    pub(crate) fn has_failed(&self) -> bool {
        self.is_given_up
            || self.trouble.as_ref().is_some_and(|trouble| !is_passing(&trouble.failure))
    }

    /// Returns whether it has failed, or has all records that were committed at the start.
    pub(crate) fn has_ended(&self) -> bool {
        let is_at_goal =
            |partition: &Partition| partition.goal.is_some_and(|goal| partition.end >= goal);
        self.has_failed()
            || (self.is_compared
                && self.trouble.is_none()
                && self.partitions.iter().all(is_at_goal))
    }

    pub(crate) fn set_bounds(&mut self, bounds: Vec<Bounds>) {
        self.partitions.resize_with(bounds.len(), Partition::default);
        for (partition, bounds) in self.partitions.iter_mut().zip(bounds) {
            partition.source = bounds;
            partition.goal.get_or_insert(bounds.stable_end);
        }
    }

    /// Advances `synced`, after the source's bounds were read. `asked_ms` is the time before that request.
    pub(crate) fn note_synced(&mut self, asked_ms: i64) {
        let newest = Synced {
            at_ms: asked_ms,
            ends: self.partitions.iter().map(|it| it.source.end).collect(),
        };
        // The oldest unreached ends are kept, or a copy that is always a little behind would never be synced.
        for ends in self.awaited.take().into_iter().chain([newest]) {
            if ends.is_reached(self.ends()) {
                (self.synced, self.awaited) = (Some(ends), None);
            } else {
                self.awaited.get_or_insert(ends);
            }
        }
    }

    /// Returns its report, if it has a mirror of this source. `general` is an error of all collections.
    pub(crate) fn report(
        &self,
        general: Option<&Failure>,
        now_ms: i64,
    ) -> Option<wire::MirrorReport> {
        let MirrorId { name, id } = self.stored.as_ref()?.id.clone();
        let own = self.trouble.as_ref().map(|trouble| &trouble.failure);
        // A conflict with a second process means that the mirror works.
        let is_conflict = |trouble: &Trouble| {
            severity(&trouble.failure) == Severity::Outdated && trouble.since.elapsed() < ROUND_TIME
        };
        let failure = own.filter(|_| !self.trouble.as_ref().is_some_and(is_conflict)).or(general);
        Some(wire::MirrorReport {
            collection: name,
            collection_id: id,
            lag: self.synced.is_some().then(|| self.lag()),
            synced_age_ms: self.synced.as_ref().map(|synced| now_ms.abs_diff(synced.at_ms)),
            synced_ends: self.synced.as_ref().map_or_default(|synced| synced.ends.clone()),
            error: failure.map_or_default(Failure::message),
            is_broken: failure.is_some_and(|failure| severity(failure) == Severity::Permanent),
            uncopied_groups: None,
        })
    }
}
