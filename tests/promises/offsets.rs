//! Resets and truncations, judged by the offsets that they lead to.

use std::collections::BTreeMap;

use prkdb_client::{
    ErrorCode,
    wire::{self, truncate_collection_request::Before},
};
use prkdb_proto::v1::plan_offset_reset_request::{Destination, Scope, Target, Targets};
use prkdb_testkit::wait_until_async;

use crate::{
    checks::ends,
    paths::Path,
    plan::{Kind, Reset, Seek, key},
    run::{Run, hold},
};

type Offsets = BTreeMap<u32, u64>;

impl Run {
    async fn committed(&self, kind: Kind) -> Offsets {
        let fetched = self.client.fetch_offsets(&format!("{kind:?}"), &self.expected.name).await;
        fetched.unwrap().offsets.iter().map(|it| (it.partition, it.offset)).collect()
    }

    /// Resets some partitions, or all if the list is empty. The group must then have the offsets of the returned plan,
    /// which is empty if no record has reached the requested time, or if an offset is after the end.
    async fn move_group(
        &self,
        kind: Kind,
        partitions: Vec<u32>,
        to: Destination,
    ) -> Vec<wire::PlannedOffset> {
        let request = wire::PlanOffsetResetRequest {
            group: format!("{kind:?}"),
            scopes: vec![Scope { collection: self.expected.name.clone(), partitions }],
            destination: Some(to),
            allow_new: true,
            strict: false,
        };
        let mut plan = Vec::new();
        // A plan is refused if retention has passed it meanwhile.
        wait_until_async("the group is reset", async || {
            let planned = self.client.plan_offset_reset(request.clone()).await;
            if let (Err(error), Some(Destination::TimestampMs(stamp))) =
                (&planned, &request.destination)
            {
                self.check_unreached(*stamp, &error.to_string()).await;
                plan.clear();
                return true;
            }
            if planned.as_ref().is_err_and(|it| it.to_string().contains("so it has no offset")) {
                plan.clear();
                return true;
            }
            plan = planned.unwrap().offsets;
            let reset = wire::ResetConsumerOffsetRequest {
                group: request.group.clone(),
                offsets: plan.clone(),
                force: true,
                ..Default::default()
            };
            let done = self.client.reset_consumer_offset(reset).await;
            done.inspect_err(|error| assert_eq!(error.code(), ErrorCode::OffsetsMoved, "{error}"))
                .is_ok()
        })
        .await;
        let committed = self.committed(kind).await;
        let bounds = self.client.list_offsets(&self.expected.name, Vec::new()).await.unwrap();
        for planned in &plan {
            // Only a reset to the log start follows it, if the retention has moved it since the plan.
            let start = bounds.iter().find(|it| it.partition == planned.partition);
            let follows = planned.new == Some(planned.log_start);
            let last = if follows { start.map(|it| it.log_start) } else { planned.new };
            let found = committed.get(&planned.partition).copied();
            assert!((planned.new..=last).contains(&found), "{found:?} after the reset {planned:?}");
        }
        plan
    }

    pub(crate) async fn reset(&mut self, kind: Kind, to: Reset) {
        self.disconnect(kind).await;
        let (destination, from) = match to {
            Reset::Earliest => (Destination::Earliest(true), Some(0)),
            Reset::Latest => (Destination::Latest(true), Some(self.stamp_at(100))),
            Reset::Current => (Destination::Current(true), None),
            Reset::Time(at) => {
                (Destination::TimestampMs(self.stamp_at(at)), Some(self.stamp_at(at)))
            }
        };
        let plan = self.move_group(kind, Vec::new(), destination).await;
        let Some(from) = from.filter(|_| !plan.is_empty()) else { return };
        let reading = if self.options.has_old_stamps && matches!(to, Reset::Time(_)) {
            let found = self.committed(kind).await;
            self.check_search(from, &found).await;
            self.expected.model.reading_at(&found)
        } else {
            self.expected.model.reading(from)
        };
        self.expected.readings.insert(kind, reading);
    }

    /// The timestamps of the model are in the future, so a reset to one is refused exactly if no record has reached it.
    pub(crate) async fn check_unreached(&self, stamp: i64, refusal: &str) {
        assert!(refusal.contains("no record has reached it"), "{refusal}");
        let position =
            Some(wire::Position { place: Some(wire::position::Place::TimestampMs(stamp)) });
        let partitions = ends(&self.client, &self.expected.name).await.into_keys();
        let items =
            partitions.map(|partition| wire::list_offsets_request::Item { partition, position });
        let found = self.client.list_offsets(&self.expected.name, items.collect()).await.unwrap();
        assert!(found.iter().all(|it| it.timestamp_ms.is_none()), "{stamp} is reached: {found:?}");
    }

    /// A search by time must find the first record that is not older, which may be a tombstone of the node.
    async fn check_search(&self, stamp: i64, found: &Offsets) {
        for seen in self.check_log().await {
            let is_found = found.get(&seen.partition) == Some(&seen.offset);
            assert!(
                !is_found || seen.id.0 >= stamp,
                "a search for {stamp} has found {:?}",
                seen.id
            );
        }
        for (partition, offset) in found {
            hold("a search", self.expected.model.check_search(stamp, *partition, *offset));
        }
    }

    pub(crate) async fn seek(&mut self, to: Seek) {
        self.disconnect(Kind::Group).await;
        let ends = ends(&self.client, &self.expected.name).await;
        let mut wanted = match to {
            Seek::Offset(_) | Seek::Targets => ends.clone(),
            Seek::Shift(_) => self.committed(Kind::Group).await,
            Seek::OtherGroup => self.committed(Kind::Worker).await,
        };
        for offset in wanted.values_mut() {
            *offset = match to {
                Seek::Offset(offset) => offset,
                Seek::Shift(by) => offset.saturating_add_signed(by),
                Seek::Targets => self.rng.next_u64() % (*offset + 2),
                Seek::OtherGroup => *offset,
            };
        }
        let target = |(&partition, &offset)| Target {
            collection: self.expected.name.clone(),
            partition,
            offset: Some(offset),
        };
        let destination = match to {
            Seek::Offset(offset) => Destination::Offset(offset),
            Seek::Shift(by) => Destination::Shift(by),
            Seek::Targets => {
                Destination::Targets(Targets { targets: wanted.iter().map(target).collect() })
            }
            Seek::OtherGroup => Destination::GroupLike(format!("{:?}", Kind::Worker)),
        };
        let plan =
            self.move_group(Kind::Group, wanted.keys().copied().collect(), destination).await;
        let is_shift = matches!(to, Seek::Shift(_));
        if plan.is_empty() && !is_shift && wanted.iter().any(|(number, it)| *it > ends[number]) {
            return;
        }
        assert_eq!(plan.len(), wanted.len(), "{plan:?}");
        for planned in plan {
            let is_within = wanted[&planned.partition] <= planned.log_end;
            assert!(is_shift || is_within, "{to:?} is not refused: {planned:?}");
            let nearest = wanted[&planned.partition].clamp(planned.log_start, planned.log_end);
            assert_eq!(planned.new, Some(nearest), "{to:?} has the plan {planned:?}");
        }
        self.check_log().await;
        let reading = self.expected.model.reading_at(&self.committed(Kind::Group).await);
        self.expected.readings.insert(Kind::Group, reading);
        Path::ResetByOffset.enter();
    }

    async fn truncate_before(&self, partition: Option<u32>, before: Before) {
        let name = self.expected.name.clone();
        let request = wire::TruncateCollectionRequest {
            drop_unread: true,
            collection_id: 0,
            name,
            partition,
            before: Some(before),
        };
        self.client.truncate_collection(request).await.unwrap();
    }

    pub(crate) async fn truncate(&mut self, of_key: Option<usize>, percent: usize) {
        self.wait_for_layout().await;
        let partition = of_key.map(|number| self.partitions.of(key(number).as_bytes()));
        let stamp = self.stamp_at(percent);
        if !self.options.has_old_stamps {
            self.truncate_before(partition, Before::TimestampMs(stamp)).await;
            return self.expected.model.truncate(partition, stamp);
        }
        // A tombstone of the node is newer than any record, so it ends the truncation unless it is removed first.
        let log = self.check_log().await;
        self.truncate_before(partition, Before::TimestampMs(stamp)).await;
        let all = self.client.list_offsets(&self.expected.name, Vec::new()).await.unwrap();
        for bounds in all.iter().filter(|it| partition.is_none_or(|own| own == it.partition)) {
            let older = log
                .iter()
                .filter(|it| it.partition == bounds.partition)
                .take_while(|it| it.id.0 < stamp);
            let start = older.last().map_or(0, |it| it.offset + 1).max(bounds.log_start);
            self.expected.model.truncate_at(bounds.partition, start, stamp);
        }
    }

    /// Truncates a partition after one of its records, which may be in the middle of a batch.
    pub(crate) async fn truncate_at_offset(&mut self) {
        self.wait_for_layout().await;
        let mut log = self.check_log().await;
        log.retain(|seen| !seen.is_from_node);
        let Some(last) = log.get(self.rng.below(log.len().max(1))) else { return };
        self.truncate_before(Some(last.partition), Before::Offset(last.offset + 1)).await;
        let model = &mut self.expected.model;
        model.truncate_at(last.partition, last.offset + 1, model.stamp_of(last.id.0) + 1);
        Path::TruncationByOffset.enter();
    }
}
