//! A target that stores its records in a real shard on a simulated disk. Its catalogue, groups and reports are plain maps.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    ops::Range,
    path::Path,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use prkdb_client::wire::{self, define_mirror_request::Original};
use prkdb_documents::failure::Failure;
use prkdb_mirror::{
    Call, Calls, Result, Target,
    source::Piece,
    target::{Current, MirrorId},
};
use prkdb_storage::{
    TOMBSTONE_GRACE_MS, TrimPoint,
    disk::{Disk as _, sim::SimDisk},
    kv::{
        catalog::CollectionEntry,
        layout::Layout,
        mirror::{Mirror, Promotion},
        tree::NEVER,
    },
    sequencer::{JUMP_OFFSET_MIN, MirrorAppend, MirrorStep, Refusal, Reshape, WriteRequest},
};
use prkdb_testkit::Rng;
use prkdb_types::{
    Cleanup, CollectionName, CollectionSettings, ErrorCode, KeyIndex,
    batch::{Batches, KeyRules, Keyless},
    command::{PartitionPlace, PartitionPut},
    headers::{Operation, Ttl},
    topic,
};
use tokio::time::{Instant, sleep};

use crate::{
    broker::{Records, add_records},
    engine::{DIR, Engine},
};

/// The offset at which a partition continues after a gap.
pub(crate) const AFTER_GAP: u64 = 3 * JUMP_OFFSET_MIN;

/// A mirror's row, and its last report.
#[derive(Clone)]
pub(crate) struct Row {
    pub(crate) entry: CollectionEntry,
    pub(crate) listed: wire::Mirror,
}

impl Row {
    /// Returns the tombstone retention, if the mirror is compacted.
    pub(crate) fn compaction(&self) -> Option<u64> {
        let present = self.listed.compactions.iter().find(|it| it.until_ms.is_none());
        present.map(|it| it.tombstone_retention_ms)
    }

    fn set_compaction(&mut self, present: Option<u64>, now_ms: i64) {
        let before = self.compaction();
        let mirror = self.entry.layout.mirror.as_mut().unwrap();
        mirror.note_compaction(before, present, now_ms);
        let former = mirror.former_compactions.iter();
        let all = former.map(|it| (it.tombstone_retention_ms, Some(it.until_ms)));
        self.listed.compactions = (all.chain(present.map(|ms| (ms, None))))
            .map(|(tombstone_retention_ms, until_ms)| wire::mirror::Compaction {
                tombstone_retention_ms,
                until_ms,
            })
            .collect();
    }
}

/// The offsets of a group by collection ID and partition, and whether it has members.
pub(crate) type GroupRow = (BTreeMap<(u32, u32), wire::MirrorOffset>, bool);

pub(crate) struct ShardTarget {
    pub(crate) engine: RefCell<Engine>,
    pub(crate) rows: RefCell<BTreeMap<String, Row>>,
    pub(crate) groups: RefCell<BTreeMap<String, GroupRow>>,
    /// One in so many calls fails, before or after it takes effect; 0 is none.
    pub(crate) failure_odds: Cell<usize>,
    /// The calls that fail until further notice, by their name in [`Target`], or by that name and their object.
    pub(crate) failing: RefCell<BTreeMap<String, Failure>>,
    /// How often each call was made.
    pub(crate) calls: RefCell<BTreeMap<&'static str, usize>>,
    /// Appends that have failed, and may still arrive.
    late: RefCell<Vec<(MirrorId, wire::MirrorAppend)>>,
    rng: RefCell<Rng>,
    began: Instant,
    last_id: Cell<u32>,
    last_recovery: Cell<u64>,
    connections: Cell<u64>,
    tombstone_grace_ms: u64,
}

fn failure(Refusal { code, message, .. }: Refusal) -> Failure {
    Failure::of(
        if code == ErrorCode::MirrorRefused { ErrorCode::OutOfOrder } else { code },
        message,
    )
}

impl ShardTarget {
    pub(crate) fn new(seed: u64) -> Self {
        Self::with_tombstone_grace(seed, 2000)
    }

    pub(crate) fn with_tombstone_grace(seed: u64, tombstone_grace_ms: u64) -> Self {
        let disk = SimDisk::new();
        disk.create_dir(Path::new(DIR)).unwrap();
        disk.sync_dir(Path::new("/")).unwrap();
        Self {
            engine: RefCell::new(Engine::open(disk, tombstone_grace_ms)),
            rows: RefCell::default(),
            groups: RefCell::default(),
            failure_odds: Cell::new(0),
            failing: RefCell::default(),
            calls: RefCell::default(),
            late: RefCell::default(),
            rng: RefCell::new(Rng::new(!seed)),
            began: Instant::now(),
            last_id: Cell::new(0),
            last_recovery: Cell::new(0),
            connections: Cell::new(0),
            tombstone_grace_ms,
        }
    }

    pub(crate) fn now_ms(&self) -> i64 {
        1_000_000 + i64::try_from(self.began.elapsed().as_millis()).unwrap()
    }

    fn is_unlucky(&self) -> bool {
        self.failure_odds.get() > 0 && self.rng.borrow_mut().below(self.failure_odds.get()) == 0
    }

    /// Serves a call, whose request and response take time and may be lost.
    async fn serve<T>(
        &self,
        (call, object): (&'static str, &str),
        effect: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        let travel = async || {
            let time = Duration::from_millis(1 + self.rng.borrow_mut().below(20) as u64);
            sleep(time).await;
            if self.is_unlucky() {
                Err(Failure::of(ErrorCode::UnknownOutcome, "no response"))
            } else {
                Ok(())
            }
        };
        travel().await?;
        *self.calls.borrow_mut().entry(call).or_default() += 1;
        let failing = [call.to_owned(), format!("{call} {object}")]
            .iter()
            .find_map(|name| self.failing.borrow().get(name).cloned());
        let result = failing.map_or_else(effect, Err);
        travel().await.and(result)
    }

    pub(crate) fn write(&self, request: &WriteRequest) -> std::result::Result<u64, Refusal> {
        self.engine.borrow_mut().write(request, self.now_ms())
    }

    pub(crate) fn host(&self, entry: &CollectionEntry) {
        let records = entry.partitions.iter().map(|place| entry.partition_record(place)).collect();
        self.write(&WriteRequest::Reshape(Arc::new(Reshape::Host { records, first_offset: 0 })))
            .unwrap();
    }

    pub(crate) fn row(&self, name: &str) -> Option<Row> {
        self.rows.borrow().get(name).cloned()
    }

    fn mirror(&self, mirror: &MirrorId) -> Result<CollectionEntry> {
        let row = self.row(&mirror.name).filter(|row| row.entry.id == mirror.id);
        row.map(|row| row.entry)
            .ok_or_else(|| Failure::of(ErrorCode::CollectionNotFound, "it was dropped"))
    }

    /// Returns the records and the bounds of each partition.
    pub(crate) fn read(&self, name: &str) -> Vec<(Records, Range<u64>)> {
        let shard = &self.engine.borrow().shard;
        let read = |place: PartitionPlace| {
            let (bounds, mut records) = (shard.stream_bounds(place.partition), Records::new());
            let mut from = bounds.log_start;
            while from < bounds.high_watermark {
                let fetched = shard.fetch(place.partition, from, 1 << 20).unwrap();
                add_records(&mut records, fetched.parts, from);
                from = fetched.next_offset;
            }
            let lag = shard.vacant_from(place.partition, bounds.log_start, &mut { usize::MAX });
            assert_eq!(
                bounds.high_watermark - bounds.log_start - lag,
                records.len() as u64,
                "a hole counts as lag"
            );
            (records, bounds.log_start..bounds.high_watermark)
        };
        self.row(name).into_iter().flat_map(|row| row.entry.partitions).map(read).collect()
    }

    /// Does a leader's background work: expiry, retention and cleaning.
    pub(crate) fn tend(&self) {
        let expired = self.engine.borrow().shard.expired(self.now_ms(), 100, 1 << 20);
        for keys in expired {
            self.write(&keys.sweep(Operation::Expired)).unwrap();
        }
        self.retain();
        self.engine.borrow().clean();
    }

    /// Applies the retention of the collections without a key index.
    pub(crate) fn retain(&self) {
        let (now_ms, engine) = (self.now_ms(), self.engine.borrow());
        let trims = engine.shard.trim_together(&mut engine.shard.past_retention(now_ms), now_ms);
        drop(engine);
        for trim in &trims {
            self.write(trim).unwrap();
        }
    }

    pub(crate) fn image(&self) -> SimDisk {
        self.engine.borrow().disk.clone_image()
    }

    pub(crate) fn crash(&self) {
        self.engine.replace(Engine::open(self.image(), self.tombstone_grace_ms));
    }

    /// Returns the shard to a disk snapshot. Only a new connection shows that.
    pub(crate) fn return_to(&self, image: SimDisk) {
        self.engine.replace(Engine::open(image, self.tombstone_grace_ms));
        self.connections.update(|count| count + 1);
    }

    /// Recovers the shard from an earlier image. The catalogue and the reports are in another shard, and stay.
    pub(crate) fn rewind(&self, image: SimDisk) {
        self.engine.replace(Engine::open(image, self.tombstone_grace_ms));
        self.last_recovery.set(self.last_recovery.get() + 1);
        for Row { entry, .. } in self.rows.borrow().values() {
            self.host(entry);
            for place in &entry.partitions {
                if entry.gets_gaps() {
                    self.write(&WriteRequest::Reshape(Arc::new(Reshape::Skip {
                        partition: place.partition,
                        to: AFTER_GAP,
                    })))
                    .unwrap();
                }
                let end = self.engine.borrow().shard.log_end(place.partition);
                for (offsets, _) in self.groups.borrow_mut().values_mut() {
                    offsets
                        .entry((entry.id, place.number))
                        .and_modify(|it| it.offset = it.offset.min(end));
                }
            }
        }
    }

    /// Delivers an append whose caller has given up.
    pub(crate) fn deliver_late(&self) {
        let late = self.late.borrow_mut().pop();
        late.into_iter().for_each(|(mirror, append)| drop(self.append_one(&mirror, &append)));
    }

    /// Follows the steps of a node.
    fn append_one(
        &self,
        mirror: &MirrorId,
        append: &wire::MirrorAppend,
    ) -> Result<wire::MirrorEnd> {
        let (entry, &wire::MirrorAppend { from, end, log_start, .. }) =
            (self.mirror(mirror)?, append);
        let (partition, collection) =
            (entry.partitions[append.partition as usize].partition, entry.id);
        let write = |step| {
            self.write(&WriteRequest::Mirror { partition, collection, step: Arc::new(step) })
                .map_err(failure)
        };
        let has_key = |point| {
            self.engine
                .borrow()
                .shard
                .keys_before((partition, collection), point)
                .any(|is_found| is_found)
        };
        let (bytes_max, keyless, partition_of) = (1 << 20, Keyless::Allowed, &|_: &[u8]| 0);
        let rules = KeyRules {
            bytes_max,
            value_bytes_max: bytes_max,
            records_max: 1,
            decompressed_bytes_max: bytes_max,
            number: 0,
            partition_of,
            keyless,
        };
        let expiries = append
            .expiries
            .iter()
            .map(|it| (it.offset, it.ttl_ms.map_or(Ttl::Never, Ttl::Ms)))
            .collect();
        let (keys, expiries) = (
            (entry.settings.key_index == KeyIndex::On).then_some(&rules),
            append.keys_expire.then_some(&expiries),
        );
        let checked = MirrorAppend::new(from.max(log_start)..end, &append.batches, keys, expiries)
            .map_err(failure)?;
        if log_start > from {
            let is_at_end = self.engine.borrow().shard.log_end(partition) == from;
            if is_at_end && has_key(TrimPoint { log_start: from, bytes: u64::MAX }) {
                return Err(Failure::of(
                    ErrorCode::MirrorBroken,
                    "the source has removed offsets that may have deleted keys",
                ));
            }
            write(MirrorStep::Restart { from, log_start })?;
        }
        write(MirrorStep::Append(checked))?;
        let point = self.engine.borrow().shard.trim_point(partition, log_start);
        let is_held_by_key = point.is_some_and(has_key);
        if let Some(point) = point.filter(|_| !is_held_by_key) {
            write(MirrorStep::Trim(point))?;
        }
        let log_start = self.engine.borrow().shard.stream_bounds(partition).log_start;
        Ok(wire::MirrorEnd {
            partition: append.partition,
            log_start,
            end,
            is_held_by_key,
            ..Default::default()
        })
    }

    fn define_now(&self, request: wire::DefineMirrorRequest) -> Result<wire::Collection> {
        let (settings, tombstone_retention_ms) = match request.original.unwrap() {
            Original::Topic(asked) => {
                let configs = asked.settings.into_iter().collect();
                let settings =
                    topic::with_cleanup(&configs, topic::new_settings(&configs, asked.partitions));
                (settings, configs.get(topic::TOMBSTONE_RETENTION_MS).map(|ms| ms.parse().unwrap()))
            }
            Original::Collection(asked) => {
                let wire::CreateCollectionRequest { settings, compaction, .. } =
                    asked.collection.unwrap();
                let cleanup = if compaction.is_some() { Cleanup::Compact } else { Cleanup::Keep };
                let settings = CollectionSettings {
                    cleanup,
                    ..CollectionSettings::with_partitions(settings.unwrap().partitions)
                };
                (settings, compaction.and_then(|it| it.tombstone_retention_ms))
            }
        };
        let mut row = self
            .row(&request.name)
            .unwrap_or_else(|| self.new_row(&request.name, request.source.unwrap(), settings));
        if !row.entry.is_mirror() || settings.partitions < row.entry.settings.partitions {
            return Err(Failure::of(ErrorCode::OutOfOrder, "another process was faster"));
        }
        let id = row.entry.id;
        let settings = CollectionSettings { key_index: row.entry.settings.key_index, ..settings };
        let present = (settings.cleanup == Cleanup::Compact)
            .then_some(tombstone_retention_ms.unwrap_or(TOMBSTONE_GRACE_MS));
        row.set_compaction(present, self.now_ms());
        row.entry.partitions = (0..settings.partitions)
            .map(|number| PartitionPlace { partition: 10 * id + number, number, shard: 1 })
            .collect();
        (row.entry.settings, row.entry.version, row.listed.partitions) =
            (settings, row.entry.version + 1, settings.partitions);
        if !request.dry_run {
            self.host(&row.entry);
            self.rows.borrow_mut().insert(request.name.clone(), row);
        }
        let mut described = wire::CollectionSettings {
            partitions: settings.partitions,
            retention_bytes: settings.retention.bytes.unwrap_or(0),
            ..Default::default()
        };
        described.set_key_index(if settings.key_index == KeyIndex::On {
            wire::KeyIndex::On
        } else {
            wire::KeyIndex::Off
        });
        described.set_cleanup(if settings.cleanup == Cleanup::Compact {
            wire::Cleanup::Compact
        } else {
            wire::Cleanup::Keep
        });
        let compaction = Some(wire::Compaction { lag_ms: None, tombstone_retention_ms });
        Ok(wire::Collection {
            id,
            name: request.name,
            settings: Some(described),
            compaction,
            ..Default::default()
        })
    }

    fn new_row(&self, name: &str, source: wire::MirrorSource, settings: CollectionSettings) -> Row {
        let (id, created_ms) = (self.last_id.get() + 1, self.now_ms());
        self.last_id.set(id);
        let mirror = Mirror {
            cluster_id: source.cluster_id.clone(),
            topic_id: source.topic_id.clone(),
            ..Mirror::default()
        };
        let layout = Layout { mirror: Some(Box::new(mirror)), ..Layout::default() };
        let listed = wire::Mirror {
            collection: name.to_owned(),
            collection_id: id,
            source: Some(source),
            state: "running".to_owned(),
            synced_ms: created_ms,
            created_ms,
            ..Default::default()
        };
        let name = CollectionName::parse(name).unwrap();
        Row {
            entry: CollectionEntry {
                id,
                version: 0,
                name,
                settings,
                created_ms,
                partitions: Vec::new(),
                is_dropped: false,
                layout,
            },
            listed,
        }
    }

    fn commit_now(&self, request: wire::CommitMirrorGroupRequest) -> Result<()> {
        let mut groups = self.groups.borrow_mut();
        let (offsets, is_active) = groups.entry(request.group).or_default();
        for wanted in &request.offsets {
            let (entry, present) = (
                self.rows.borrow()[&wanted.collection].entry.clone(),
                offsets.get(&(wanted.collection_id, wanted.partition)),
            );
            let end = self
                .engine
                .borrow()
                .shard
                .log_end(entry.partitions[wanted.partition as usize].partition);
            let is_replaceable = present.is_none_or(|it| it.is_mirrored)
                && present.map(|it| it.offset) == wanted.continues;
            if *is_active || !is_replaceable || !entry.is_mirror() || wanted.offset > end {
                return Err(Failure::of(ErrorCode::OffsetsMoved, "the group has changed"));
            }
        }
        offsets
            .extend(request.offsets.into_iter().map(|it| ((it.collection_id, it.partition), it)));
        Ok(())
    }

    fn report_now(&self, report: wire::MirrorReport) {
        let mut rows = self.rows.borrow_mut();
        let Some(Row { listed, .. }) =
            rows.get_mut(&report.collection).filter(|row| !row.listed.is_broken)
        else {
            return;
        };
        if let Some(age_ms) = report.synced_age_ms {
            (listed.synced_ms, listed.synced_ends) =
                (self.now_ms() - age_ms.cast_signed(), report.synced_ends);
        }
        if let Some(groups) = report.uncopied_groups {
            listed.uncopied_groups = groups.names;
        }
        (listed.lag, listed.error, listed.is_broken) =
            (report.lag.or(listed.lag), report.error, report.is_broken);
    }

    fn promote_now(&self, request: wire::PromoteMirrorRequest) {
        let mut row = self.row(&request.collection).unwrap();
        if row.entry.is_mirror() {
            let resumes_at =
                if request.source_lost || self.last_recovery.get() > 0 { AFTER_GAP } else { 0 };
            row.entry.layout.mirror.as_mut().unwrap().promotion =
                Some(Promotion { final_ends: request.final_ends.clone(), resumes_at });
            (row.listed.state, row.listed.final_ends) = ("promoted".to_owned(), request.final_ends);
            row.entry.version += 1;
            self.host(&row.entry);
            self.rows.borrow_mut().insert(request.collection, row);
        }
    }
}

impl Target for ShardTarget {
    fn connections(&self) -> u64 {
        self.connections.get()
    }

    fn list(&self) -> Call<'_, wire::ListMirrorsReply> {
        Box::pin(self.serve(("list", ""), || {
            let mirrors = self.rows.borrow().values().map(|row| row.listed.clone()).collect();
            Ok(wire::ListMirrorsReply {
                mirrors,
                now_ms: self.now_ms(),
                last_recovery: self.last_recovery.get(),
            })
        }))
    }

    fn define(&self, request: wire::DefineMirrorRequest) -> Call<'_, wire::Collection> {
        Box::pin(async move {
            self.serve(("define", &request.name.clone()), || self.define_now(request)).await
        })
    }

    fn ends<'a>(&'a self, mirror: &'a MirrorId, partitions: u32) -> Call<'a, Vec<wire::MirrorEnd>> {
        Box::pin(self.serve(("ends", &mirror.name), move || {
            let (entry, shard) = (self.mirror(mirror)?, &self.engine.borrow().shard);
            if !entry.is_mirror() {
                return Err(Failure::of(ErrorCode::OutOfOrder, "it was promoted"));
            }
            let end = |place: &PartitionPlace| {
                let bounds = shard.stream_bounds(place.partition);
                let last = shard.last_record(place.partition, bounds.high_watermark).unwrap();
                let last = last.map(|(offset, digest)| wire::mirror_end::Record { offset, digest });
                wire::MirrorEnd {
                    partition: place.number,
                    log_start: bounds.log_start,
                    end: bounds.high_watermark,
                    last,
                    keys_last: !shard.has_expiring_keys(entry.id),
                    ..Default::default()
                }
            };
            Ok(entry.partitions[..partitions as usize].iter().map(end).collect())
        }))
    }

    fn retained_from<'a>(
        &'a self,
        mirror: &'a MirrorId,
        partitions: u32,
        settings: Option<wire::CollectionSettings>,
    ) -> Call<'a, Vec<u64>> {
        Box::pin(self.serve(("retained_from", &mirror.name), move || {
            let (entry, shard) = (self.mirror(mirror)?, &self.engine.borrow().shard);
            let start = |place: &PartitionPlace| {
                let put = PartitionPut {
                    partition: place.partition,
                    retention_bytes: settings
                        .map_or(entry.settings.retention.bytes.unwrap_or(0), |it| {
                            it.retention_bytes
                        }),
                    ..PartitionPut::default()
                };
                shard.would_retain_from(&put, self.now_ms()).unwrap().unwrap()
            };
            Ok(entry.partitions[..partitions as usize].iter().map(start).collect())
        }))
    }

    fn fetch<'a>(&'a self, mirror: &'a MirrorId, partition: u32, from: u64) -> Call<'a, Piece> {
        Box::pin(self.serve(("fetch", &mirror.name), move || {
            let place = self.mirror(mirror)?.partitions[partition as usize];
            let fetched = self.engine.borrow().shard.fetch(place.partition, from, 200);
            let fetched =
                fetched.map_err(|it| Failure::of(ErrorCode::OffsetOutOfRange, it.to_string()))?;
            let batches = Batches::new(fetched.parts).map(|it| it.unwrap().to_bytes()).collect();
            Ok(Piece { batches, end: fetched.next_offset, ..Piece::default() })
        }))
    }

    fn current<'a>(&'a self, name: &'a str, keys: &'a [Bytes]) -> Call<'a, Vec<Option<Current>>> {
        Box::pin(self.serve(("current", name), move || {
            let (id, now_ms) = (self.row(name).unwrap().entry.id, self.now_ms());
            let current = |key: &Bytes| {
                let leaf = self.engine.borrow().shard.leaf_even_if_expired(id, key);
                let leaf = leaf.filter(|leaf| !leaf.is_expired(now_ms))?;
                let ttl_ms = (leaf.expires_ms != NEVER).then(|| leaf.expires_ms.abs_diff(now_ms));
                Some(Current { partition: leaf.partition - 10 * id, offset: leaf.version, ttl_ms })
            };
            Ok(keys.iter().map(current).collect())
        }))
    }

    fn groups(&self) -> Call<'_, Vec<wire::Group>> {
        let group = |(name, (offsets, _)): (&String, &GroupRow)| {
            let collections = offsets.values().map(|it| it.collection.clone()).collect();
            wire::Group { name: name.clone(), collections, ..Default::default() }
        };
        Box::pin(
            self.serve(("groups", ""), move || {
                Ok(self.groups.borrow().iter().map(group).collect())
            }),
        )
    }

    fn append<'a>(
        &'a self,
        mirror: &'a MirrorId,
        appends: Vec<wire::MirrorAppend>,
    ) -> Calls<'a, wire::MirrorEnd> {
        Box::pin(async move {
            let append_all =
                || Ok(appends.iter().map(|append| self.append_one(mirror, append)).collect());
            self.serve(("append", &mirror.name), append_all).await.unwrap_or_else(|failure| {
                self.late
                    .borrow_mut()
                    .extend(appends.iter().map(|append| (mirror.clone(), append.clone())));
                vec![Err(failure); appends.len()]
            })
        })
    }

    fn read_group(
        &self,
        request: wire::ReadMirrorGroupRequest,
    ) -> Call<'_, wire::ReadMirrorGroupReply> {
        Box::pin(async move {
            let group = &request.group;
            self.serve(("read_group", group), || {
                let (offsets, is_active) =
                    self.groups.borrow().get(group).cloned().unwrap_or_default();
                let offsets = offsets.into_values().collect();
                Ok(wire::ReadMirrorGroupReply { offsets, is_active, removals: Vec::new() })
            })
            .await
        })
    }

    fn commit(&self, request: wire::CommitMirrorGroupRequest) -> Call<'_, ()> {
        Box::pin(self.serve(("commit", ""), || self.commit_now(request)))
    }

    fn report(&self, reports: Vec<wire::MirrorReport>) -> Call<'_, ()> {
        Box::pin(self.serve(("report", ""), || {
            reports.into_iter().for_each(|report| self.report_now(report));
            Ok(())
        }))
    }

    fn promote(&self, request: wire::PromoteMirrorRequest) -> Call<'_, ()> {
        Box::pin(async move {
            let name = request.collection.clone();
            self.serve(("promote", &name), || {
                self.promote_now(request);
                Ok(())
            })
            .await
        })
    }
}
