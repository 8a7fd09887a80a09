//! Defects that a test can plant, to show that its checks detect them.
//!
//! A defect is planted for the calling thread, or for a whole node by `PRKDB_PLANTED_BUG=NAME`, and only in builds with `debug_assertions`. Defects that a test can
//! plant from outside, in a disk or a driver, need no switch here.

/// A defect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Bug {
    /// A sweep does not seal the segment that is being written.
    SweepWithoutRoll,
    /// A follower sweeps without waiting for the acknowledged writes.
    SweepWithoutBarrier,
    /// A sweep ends before a checkpoint has removed the replaced segments.
    SweepWithoutSecondCheckpoint,
    /// The lag of compaction counts from the replaced record, and not from the one that replaces it.
    LagFromReplacedRecord,
    /// A learner is promoted to voter before it has caught up.
    LearnerPromotedEarly,
    /// The response to a heartbeat is dropped after one heartbeat interval, as in version 0.1.9.
    HeartbeatTimesOutEarly,
    /// A recovery continues from the survivor with the highest ID, whichever log is the newest.
    HighestIdWins,
    /// `diff` stops when the shorter collection ends.
    DiffEndsWithShorterSide,
    /// `diff` does not check whether a collection has changed during the comparison.
    DiffReadsBoundsOnce,
    /// `revert` does not notice offsets without records.
    RevertIgnoresHoles,
    /// `revert` ignores the hole of a retention although no record precedes the selected ones.
    RevertTrustsLogStart,
    /// `revert` ignores the holes of compaction although the selected records are older than the lag.
    RevertTrustsOldRecords,
    /// `revert` ignores the holes of compaction although the lag may have been raised.
    RevertTrustsAlteredLag,
    /// `revert` takes the first record of one lane for the first record of its writer.
    RevertTrustsOneLane,
    /// `revert` restores values without a condition.
    RevertPutsUnconditionally,
    /// A recovery removes the records before the gap that it leaves.
    GapTrimsLog,
    /// Only the last offset of a jump counts as aborted.
    JumpAbortsOneOffset,
    /// A partition that is created after the catalogue was recovered starts at offset 0.
    NewPartitionWithoutGap,
    /// A collection that is created after a restore starts at offset 0.
    NewCollectionAfterRestoreWithoutGap,
    /// A collection starts at offset 0 although an earlier one had its name.
    UsedNameForgotten,
    /// A node votes and serves from copied files.
    CopyTrusted,
    /// An empty node on a network address bootstraps a cluster without `prkdb init`.
    BootstrapsWithoutInit,
    /// A start accepts any time of the clock.
    ClockTrusted,
    /// A node uses its own copy of the catalogue, however old it is.
    StaleCatalog,
    /// A joining node gets its vote in the metadata shard alone, as if the leader had died at that moment.
    VoteInOneShard,
    /// The leader of a data shard gives a vote to a standby.
    StandbyGetsVote,
    /// A node supports only the feature level of the previous release, as in the middle of an upgrade.
    StaysAtPreviousLevel,
    /// The same with the level of the release before the previous one.
    StaysBelowPreviousLevel,
    /// No new replica of a data shard gets a vote, so a new shard stays with the node that began it.
    LearnersGetNoVote,
    /// Nodes that are left after a recovery go on talking to the lost ones.
    NoFence,
    /// A recovery goes on from the replica with the oldest log.
    OldestLogWins,
    /// After a recovery, new records get the offsets of lost ones.
    LostOffsetsReused,
    /// The number of a rewind depends only on the surviving state.
    RewindIgnoresClock,
    /// A rewind does not raise the leader epochs.
    RewindKeepsEpochs,
    /// A replica that an operator has truncated votes when all other voters have responded.
    TruncatedReplicaVotes,
    /// A point of the archive has what each shard has applied, without a hold.
    PointWithoutHold,
    /// A leader sweeps the archive although it is deposed, and its page was refused.
    SweepByDeposed,
    /// Checksums are computed and not compared.
    CrcNotChecked,
    /// Headers report one more entry as synced than really is.
    WatermarkOffByOne,
    /// Damage below the watermark is cut like a torn tail.
    CorruptionCut,
    /// An unreadable file is set aside before the page that replaces it is synced.
    SetAsideFirst,
    /// A start quarantines a segment although it has copied all its entries.
    CopiedSegmentQuarantined,
    /// Entries that were perhaps never on disk are trusted without a copy.
    CopyNotMade,
    /// The header page of recovery's segment is written together with the entries that it declares synced.
    PageFirst,
    /// An existing sidecar is trusted without a comparison.
    SidecarNotCompared,
    /// A checkpoint covers an entry that is not synced yet.
    CheckpointAheadOfSync,
    /// A checkpoint omits the mark of a purge that is only queued, as in version 0.1.5.
    CheckpointOmitsQueuedPurge,
    /// A checkpoint takes the number, and the file name, of one whose commit failed.
    GenerationTriedTwice,
    /// A checkpoint has no windows of producers.
    CheckpointWithoutWindows,
    /// Batches are not compared with their checksums when they are read.
    ReadsNotChecked,
    /// Inspection does not search past the end of a log for higher watermarks.
    BehindNotRead,
    /// Expiry deletes keys that are not expired.
    SweptUnexpired,
    /// A sweep ignores pending writes.
    SweptUnseen,
    /// The end of a Kafka transaction also ends a later one of its producer.
    EndOfAnyNumber,
    /// Compaction removes a record whose successor is behind an open transaction.
    ReplacedNotHeld,
    /// A key with a record of an open transaction gets a tombstone when it expires.
    SweptPending,
    /// Expiry skips the keys of a partition that has a pending batch.
    SweepPassesOver,
    /// The tombstones that the node writes count towards a retention by size.
    OwnTombstonesCounted,
    /// Records get no append time until a 64th of their partition's age has passed since the last one.
    OldPartitionUnmarked,
    /// Cleaning removes only trimmed records.
    CleanKeepsReplaced,
    /// Cleaning removes recent tombstones.
    CleanForgetsTombstones,
    /// Compaction removes records that are younger than its lag.
    LagIgnored,
    /// Compaction removes a tombstone while a value that it deletes is still there.
    TombstoneBeforeValue,
    /// Cleaning removes an old tombstone of a key index while an earlier segment has a value that it deletes.
    TombstoneBeforeReplaced,
    /// A start forgets which segments have replaced values.
    StartForgetsReplaced,
    /// An old tombstone of a key index is removed as soon as the values that it deletes are.
    TombstoneRightAfterValue,
    /// A start forgets which tombstones wait for the readers of removed values.
    StartForgetsSpared,
    /// Cleaning does not update the positions in the key index.
    CleanForgetsKeys,
    /// Replaced segments are removed before a checkpoint commits the cleaning.
    RemovedBeforeCheckpoint,
    /// A history segment is not synced when it is finished.
    HistoryNotSynced,
    /// Installing a snapshot also adopts the vote of the replica that sent it.
    InstallTakesVote,
    /// Installing a snapshot removes the entries after it.
    InstallDropsOwn,
    /// Truncated entries return with a snapshot that contains their segments.
    InstallRevives,
    /// A checkpoint is taken while cleaning updates the positions in the key index.
    CheckpointInRelocation,
    /// The copy of a restored collection does not have the headers of users.
    CopyDropsHeaders,
    /// The copy of a restored collection gets neither the default time to live nor the retention by size.
    CopyLosesLimits,
    /// A direct write omits its last whole block.
    DirectWriteShort,
    /// A Kafka fetch with `read_committed` returns the records of open and aborted transactions.
    IsolationIgnored,
    /// Readers ignore the expiry of keys.
    ExpiryNotRead,
    /// A record that a split or a move has copied begins its time to live again.
    CopyRestartsTtl,
    /// Compaction does not wait for a transaction that has moved with its partition.
    MovedHoldsNothing,
    /// A move pauses after each of its steps, so that a test can kill a node there.
    MovePauses,
    /// A decoder trusts a length without checking that the bytes exist.
    LengthBelieved,
    /// A transaction may write a key that was written since its snapshot.
    WritesNotValidated,
    /// A serializable transaction may have read keys that were changed since its snapshot.
    ReadsNotValidated,
    /// A serializable transaction may have read ranges that were changed since its snapshot.
    RangesNotValidated,
    /// A transaction is validated against applied writes only, and not against pending ones.
    OverlayNotConsulted,
    /// A deleted key is treated as one that never had a value.
    RemovalsIgnored,
    /// The retry of a run of puts is applied again.
    RunAppliedTwice,
    /// After a split, the retry of a run is refused for its keys before it is recognised.
    RangeCheckedBeforeRetry,
    /// Conditions and deletes ignore the puts of a run until it is applied.
    RunHiddenFromConditions,
    /// A late attempt of a run of changes is decided again, although its retry was refused.
    RefusedRunDecidedAgain,
    /// Conditions ignore a run of changes until it is applied.
    ChangesHiddenFromConditions,
    /// A duplicate is accepted as a new write if its producer has written a later batch.
    OnlyLastBatchRecognised,
    /// A run of gets with the consistency `follower` does not wait for the leader's read index.
    FollowerReadIsStale,
    /// Gets that share a request do not wait for a read index.
    SharedGetsAreStale,
    /// A run of gets, like any other read, shares a confirmation of the leader that began before the run arrived.
    RunSharesEarlierConfirmation,
    /// A repeat of a transaction is not known.
    RepeatNotKnown,
    /// Version conditions are ignored.
    VersionsNotCompared,
    /// A replica votes although its start has cut entries that it may have acknowledged.
    VotesAfterCut,
    /// A replica forgets its vote in a crash.
    VoteForgotten,
    /// A replica's truncated entries return after a crash.
    TruncationForgotten,
    /// A replica applies committed entries before it has written them itself.
    AppliedUnwritten,
    /// A follower accepts entries however many it has not applied yet.
    BacklogUnlimited,
    /// An entry whose predecessor was lost is applied anyway.
    VoidApplied,
    /// An answer without a record leaves the sequence of its write unused.
    SequenceNotUsedUp,
    /// A leader answers without confirming its leadership.
    TermNotConfirmed,
    /// A partition of a consumer group is assigned to its next owner before the previous one has released it.
    PartitionGivenTwice,
    /// A commit is accepted although it does not continue from the group's offset.
    ContinuesIgnored,
    /// A member that retries its join is not recognised as the member that the first attempt has added.
    OwnJoinNotRecognised,
    /// A watch starts to follow the log only when its initial keys have ended.
    WatchFollowsAfterInitial,
    /// A move of a partition is committed without a seal.
    MoveWithoutSeal,
    /// A shard serves reads of a partition that has moved away.
    OldShardServes,
    /// A part of a read is answered by another version of the route.
    PartOfAnyRoute,
    /// A node deletes a replica although the shard's leader has not said that it is removed.
    DeletedUnasked,
    /// A new replica serves before it has caught up.
    NewReplicaServesEarly,
    /// A read that meets damage counts only the voters that answer as sound.
    SilentVoterUnsound,
    /// A coordinator takes a stored decision for complete, and does not send it to the shards.
    DecidedTakenForComplete,
    /// An attempt that arrives after its repeat is applied.
    LateAttemptApplied,
    /// A new shard that has lost a node does not begin again.
    NoNewBeginning,
    /// A node is ready before it has its data shards.
    ReadyWithoutData,
    /// A node is ready as soon as a new replica votes, before its repair has ended.
    ReadyWhileFilling,
    /// A leader keeps garbage in its log for a replica that its node has deleted.
    LogKeptForLostReplica,
    /// A removed node exits without answering its open requests.
    RemovedNodeDropsRequests,
    /// Only the metadata shard is asked whether it can spare a node.
    OnlyShardZeroAsked,
    /// The votes of the metadata shard are not spread over racks, and `status` does not warn of that.
    RacksOfVotesIgnored,
    /// An empty node begins a cluster although a member of another one calls it.
    CallersIgnored,
    /// An empty node forgets a member that has stopped contacting it, and bootstraps a cluster.
    CallersForgotten,
    /// A copy of a member's data directory is accepted while the original runs.
    TwinsAccepted,
    /// A switch to a standby does not check the remaining voters.
    SwitchWithoutQuorum,
    /// A vote is taken although the remaining voters have not acknowledged the last entry.
    DemotesUnconfirmed,
    /// A node with a full disk does not transfer a leadership to another such node.
    FullNodesKeepShards,
    /// A stale backup takes the node's own replicas however old they are, and a start waits for partitions that have left.
    BackupMixesTimes,
    /// A peer that is still opening its data directory counts as empty.
    OpeningTakenForEmpty,
    /// A follower confirms a read after it has voted in a newer term.
    ReadConfirmedAfterVote,
    /// A mirror accepts an append although the partition does not end where the append begins.
    MirrorAppendsAnywhere,
    /// A mirror copies the batches of aborted transactions.
    MirrorCopiesAborted,
    /// A mirror continues without comparing its last record with the source.
    MirrorSkipsComparison,
    /// The target writes tombstones for the expired keys of a mirror.
    MirrorExpiresKeys,
    /// A restore or a recovery leaves a gap in a mirror.
    MirrorGetsGap,
    /// A mirror keeps a key whose value its source has removed without a tombstone.
    MirrorKeepsPurgedKeys,
    /// A promotion keeps the offsets of a group that the source no longer has.
    MirrorKeepsDeletedGroup,
    /// A promotion starts a retention that removes unread records.
    MirrorIgnoresRetention,
    /// A comparison accepts any missing or additional record in a compacted topic.
    MirrorExcusesAnyRecord,
    /// A mirror judges the holes of its source by the present tombstone retention alone.
    MirrorForgetsCompaction,
    /// A promotion ignores every tombstone that has the header of the source's own tombstones.
    MirrorTrustsTombstones,
    /// A mirror does not compare both sides after a client has connected again.
    MirrorIgnoresConnections,
    /// A thread that logs waits until its line is written.
    LogBlocksCaller,
    /// An idle node does not measure its disk.
    IdleDiskNotProbed,
    /// A stalled node steps aside although the other voters are no better.
    AsideWithoutMajority,
    /// A leader keeps its shards although its entries do not reach a quorum.
    BadLinksIgnored,
}

#[cfg(debug_assertions)]
mod planted {
    use std::{cell::Cell, sync::LazyLock};

    use super::Bug;

    thread_local! {
        static PLANTED: Cell<Option<Bug>> = const { Cell::new(None) };
    }

    /// Removes the defect when it goes out of scope.
    #[derive(Debug)]
    #[must_use = "the defect is gone when this is dropped"]
    pub struct Planted(());

    impl Drop for Planted {
        fn drop(&mut self) {
            PLANTED.set(None);
        }
    }

    /// Plants a defect for this thread.
    pub fn plant(bug: Bug) -> Planted {
        PLANTED.set(Some(bug));
        Planted(())
    }

    /// Returns whether a defect is planted for this thread.
    pub fn is_planted(bug: Bug) -> bool {
        static IN_PROCESS: LazyLock<Option<String>> =
            LazyLock::new(|| std::env::var("PRKDB_PLANTED_BUG").ok());
        PLANTED.get() == Some(bug)
            || IN_PROCESS.as_ref().is_some_and(|name| *name == format!("{bug:?}"))
    }
}

#[cfg(debug_assertions)]
pub use planted::{Planted, is_planted, plant};

/// Whether a defect is planted here; never in a release.
#[cfg(debug_assertions)]
#[doc(hidden)]
#[macro_export]
macro_rules! bug {
    ($name:ident) => {
        $crate::bug::is_planted($crate::bug::Bug::$name)
    };
}

/// Whether a defect is planted here; never in a release.
#[cfg(not(debug_assertions))]
#[doc(hidden)]
#[macro_export]
macro_rules! bug {
    ($name:ident) => {
        false
    };
}

pub use bug;
