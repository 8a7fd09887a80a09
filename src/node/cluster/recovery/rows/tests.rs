//! Tests of the rows that a recovery writes to the catalogue.

use bytes::Bytes;

use super::*;

/// A row of version 5, whose partitions have the numbers 1, 2, ... in frames, in these shards.
fn row(shards: &[u32]) -> CollectionEntry {
    let places = (0..).zip(shards).map(|(number, shard)| PartitionPlace {
        partition: number + 1,
        number,
        shard: *shard,
    });
    let settings = CollectionSettings::with_partitions(shards.len().try_into().unwrap());
    CollectionEntry {
        version: 5,
        settings,
        partitions: places.collect(),
        ..new_row(1, "c", 0, false)
    }
}

/// As [`row`] of two partitions, of which the second was split from the first at "m".
fn split_row(shards: [u32; 2]) -> CollectionEntry {
    let mut row = row(&shards[..1]);
    row.layout = Layout::with_split_keys(&[]);
    row.begin_split(row.partitions[0], "m".into(), 2, 0);
    row.end_split(1, 40);
    row.partitions[1].shard = shards[1];
    row
}

fn hosted(
    (shard, partition, number): (u32, u32, u32),
    phase: Phase,
    version: u64,
    log_end: u64,
) -> Hosted {
    let put = PartitionPut {
        partition,
        collection: 1,
        number,
        key_index: true,
        ..PartitionPut::default()
    };
    let role = Role { phase: phase.into(), ..Role::default() };
    Hosted { shard, put, role, version, log_end, has_offsets: false }
}

fn agreed(row: &CollectionEntry, hosted: &[Hosted], forced: &[u32]) -> Agreement {
    let mut catalog = Catalog::default();
    catalog.collections.insert(row.id, row.clone());
    agree(&catalog, hosted, &forced.iter().copied().collect(), (20, 0))
}

fn places(places: &[PartitionPlace]) -> Vec<(u32, u32)> {
    places.iter().map(|place| (place.shard, place.partition)).collect()
}

#[test]
fn a_row_that_agrees_or_has_no_forced_shard_stays() {
    let serving = hosted((1, 1, 0), Phase::Serving, 4, 10);
    assert!(agreed(&row(&[1]), &[serving], &[1]).rows.is_empty());
    assert!(agreed(&row(&[1]), &[], &[2]).rows.is_empty());
}

#[test]
fn a_partition_is_served_from_its_longest_copy_unless_clients_write_to_another() {
    let (source, target) =
        (hosted((2, 9, 0), Phase::Serving, 2, 30), hosted((1, 1, 0), Phase::Arriving, 3, 20));
    let back = agreed(&row(&[1]), &[source.clone(), target], &[1, 2]).rows.remove(0);
    assert_eq!(
        (places(&back.partitions), places(&back.layout.leftovers), back.version),
        (vec![(2, 9)], vec![(1, 1)], 6)
    );

    let truncated = hosted((1, 1, 0), Phase::Serving, 5, 20);
    let kept = agreed(&row(&[1]), &[source, truncated], &[2]).rows.remove(0);
    assert_eq!(
        (places(&kept.partitions), places(&kept.layout.leftovers)),
        (vec![(1, 1)], vec![(2, 9)])
    );
}

#[test]
fn a_partition_without_a_copy_gets_a_number_that_no_shard_has_had() {
    let agreement = agreed(&row(&[1]), &[hosted((1, 1, 0), Phase::Gone, 8, 10)], &[1]);
    assert_eq!(
        (places(&agreement.rows[0].partitions), agreement.rows[0].version),
        (vec![(1, 21)], 9)
    );
    assert_eq!(agreement.changes, ["partition c:0 begins empty: no shard has it"]);
}

#[test]
fn a_parent_from_before_its_split_gives_its_keys_to_the_child_or_forgets_them() {
    let parent = hosted((1, 1, 0), Phase::Serving, 1, 30);
    let again = agreed(&split_row([1, 2]), std::slice::from_ref(&parent), &[1, 2]);
    assert!(again.rows[0].layout.ranges[1].is_inheriting && again.strays.is_empty());
    assert_eq!(places(&again.rows[0].partitions), [(1, 1), (1, 21)]);

    let moved =
        agreed(&split_row([1, 2]), &[parent, hosted((2, 2, 1), Phase::Serving, 5, 50)], &[1]);
    assert!(moved.rows.is_empty());
    assert_eq!(moved.strays[0], (1, Disown { partition: 1, from: "m".into(), to: Bytes::new() }));
}

#[test]
fn an_old_catalogue_takes_the_retention_of_the_shards_and_skips_ids() {
    let mut old = row(&[1]);
    (old.settings.cleanup, old.settings.retention.ms) = (Cleanup::Expire, Some(1000));
    let mut longer = hosted((1, 1, 0), Phase::Serving, 6, 10);
    longer.put.retention_ms = 9000;
    let [row, skipped] = agreed(&old, &[longer], &[0]).rows.try_into().unwrap();
    assert_eq!((row.settings.retention.ms, row.version), (Some(9000), 7));
    assert!(skipped.is_dropped && skipped.id > IDS_SKIPPED && skipped.layout.last_target == 20);
}

#[test]
fn a_dropped_collection_does_not_come_back_with_an_old_shard() {
    let dropped = CollectionEntry { is_dropped: true, ..row(&[1]) };
    let row = agreed(&dropped, &[hosted((2, 9, 0), Phase::Serving, 2, 30)], &[2]).rows.remove(0);
    assert_eq!((row.is_dropped, places(&row.layout.leftovers)), (true, vec![(2, 9)]));
}

#[test]
fn a_partition_is_incomplete_if_only_the_unfinished_copy_of_a_move_is_left() {
    let arriving = hosted((2, 1, 0), Phase::Arriving, 3, 20);
    let alone = agreed(&row(&[2]), std::slice::from_ref(&arriving), &[2]);
    assert_eq!(alone.incomplete, [("c:0".to_owned(), 2)]);
    assert_eq!(places(&alone.outdated), [(2, 1)]);
    assert!(
        alone.changes[0].contains("partition c:0 may be missing records"),
        "{:?}",
        alone.changes
    );

    let source = hosted((1, 9, 0), Phase::Sealed, 4, 30);
    let with_source = agreed(&row(&[2]), &[source, arriving], &[2]);
    assert!(with_source.incomplete.is_empty());
    assert_eq!(places(&with_source.outdated), [(1, 9)]);
}

#[test]
fn the_offsets_of_groups_keep_their_name_if_the_catalogue_has_lost_it() {
    let partitions = (0..groups::settings().partitions).map(|number| {
        let mut one = hosted((1, number + 1, number), Phase::Serving, 1, 10);
        (one.put.compact, one.has_offsets) = (true, number == 3);
        one
    });
    let partitions: Vec<_> = partitions.collect();
    let agreement = agree(&Catalog::default(), &partitions, &[0].into(), (20, 0));
    let row = &agreement.rows[0];
    assert_eq!((row.name.as_str(), row.settings), (groups::COLLECTION, groups::settings()));
    assert_eq!(agreement.changes, [""; 0]);
}
