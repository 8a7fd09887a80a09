//! What a process must check again, and what it must remember, after one side has changed.

use std::sync::Arc;

use prkdb_storage::{
    TrimPoint,
    kv::layout::Move,
    sequencer::{MirrorStep, WriteRequest},
};
use prkdb_testkit::Rng;
use prkdb_types::ErrorCode;
use tokio::time::sleep;

use super::{Sites, TABLE, assert_fails, seconds};
use crate::{
    broker::{Kind, down},
    paused,
    shard::{AFTER_GAP, ShardTarget},
};

#[test]
fn comparison_reaches_each_partition_of_a_source_with_a_quota() {
    paused(async {
        let sites = Sites::new();
        sites.broker.create("orders", Kind::default(), 2);
        sites.add("orders", 1);
        // The comparison of this hole takes several fetches, all of which leave out the second partition.
        for _ in 0..10 {
            sites.broker.log("orders", 0, |log| {
                log.append(vec![("k".to_owned(), None)], Some(1));
                log.end_transaction(1, true);
            });
        }
        sites.broker.log("orders", 1, |log| log.append(sites.broker.records(1, 3), None));
        sites.copy().await.unwrap();
        sites.broker.served_max.set(0);
        assert_fails(sites.copy().await, 4, "orders");
        sites.broker.served_max.set(1);
        sites.copy().await.unwrap();
        sites.broker.log("orders", 1, |log| {
            log.lose(1);
            log.append(sites.broker.records(1, 3), None);
        });
        assert_fails(sites.copy().await, 8, "1 of 2");
        assert!(sites.listed("orders").is_broken);
    });
}

#[test]
fn divergence_is_found_if_it_happens_between_two_rounds() {
    paused(async {
        let sites = Sites::new();
        let mut copier = sites.copier(true);
        Box::pin(copier.run()).await.unwrap();
        // No fetch is in flight, so only the new leader epoch shows the election.
        sites.broker.log("orders", 0, |log| log.lose(1));
        sites.add("orders", 12);
        assert_fails(Box::pin(copier.run()).await, 8, "1 of 2");
        assert!(sites.listed("orders").is_broken);
    });
}

#[test]
fn divergence_is_remembered_if_it_cannot_be_reported_and_a_trim_hides_it() {
    paused(async {
        let sites = Sites::new();
        sites.fail("report", down());
        sites
            .serve(async {
                sleep(seconds(2)).await;
                sites.broker.log("orders", 0, |log| log.lose(1));
                sites.add("orders", 20);
                sleep(seconds(12)).await;
                sites.broker.log("orders", 0, |log| log.trim(15, false));
                sleep(seconds(20)).await;
                sites.target.failing.take();
                sleep(seconds(12)).await;
            })
            .await;
        assert_eq!((sites.end("orders"), sites.listed("orders").is_broken), (10, true));
    });
}

#[test]
fn settings_are_copied_again_if_a_recovery_of_the_target_has_lost_them() {
    paused(async {
        let sites = Sites::new();
        let cleanup = || sites.target.row("orders").unwrap().entry.settings.cleanup;
        sites
            .serve(async {
                sleep(seconds(2)).await;
                let (rows, image) = (sites.target.rows.borrow().clone(), sites.target.image());
                let before = cleanup();
                sites.broker.topics.borrow_mut().get_mut("orders").unwrap().kind =
                    Kind { has_retention: true, ..TABLE };
                sleep(seconds(12)).await;
                let changed = cleanup();
                assert_ne!(changed, before);
                sites.target.rows.replace(rows);
                sites.target.rewind(image);
                sleep(seconds(12)).await;
                assert_eq!(cleanup(), changed);
            })
            .await;
    });
}

#[test]
fn copy_ends_with_the_offsets_of_its_groups_if_the_target_loses_records_during_an_outage() {
    paused(async {
        let sites = Sites::new();
        sites.broker.commit("billing", ("orders", 0), 7);
        let mut copier = sites.copier(true);
        Box::pin(copier.run()).await.unwrap();
        // The process has reached its ends, so the outage meets its last round.
        sites.broker.failing.borrow_mut().insert("catalog", down());
        let story = async {
            sleep(seconds(2)).await;
            sites.target.rewind(ShardTarget::new(1).image());
            sites.broker.failing.take();
        };
        tokio::join!(Box::pin(copier.run()), story).0.unwrap();
        assert_eq!((sites.end("orders"), sites.offset("billing")), (10, Some(7)));
    });
}

#[test]
fn refused_change_of_the_log_start_leaves_the_partition_unchanged() {
    paused(async {
        let sites = Sites::copied().await;
        let mut entry = sites.target.row("orders").unwrap().entry;
        let (partition, collection) = (entry.partitions[0].partition, entry.id);
        let refusal = |request: WriteRequest| sites.target.write(&request).unwrap_err().code;
        let point = TrimPoint { log_start: 4, bytes: u64::MAX };
        let truncation = WriteRequest::trim(partition, point, sites.target.now_ms());
        assert_eq!(refusal(truncation), ErrorCode::ReadOnly);

        // While a move copies the partition, the mirror's own steps must wait too.
        entry.layout.moves.insert(0, Move { partition: 99, shard: 2, ..Move::default() });
        entry.version += 1;
        sites.target.host(&entry);
        for step in [MirrorStep::Trim(point), MirrorStep::Restart { from: 10, log_start: 13 }] {
            let request = WriteRequest::Mirror { partition, collection, step: Arc::new(step) };
            assert_eq!(refusal(request), ErrorCode::NoLeader);
        }
        entry.layout.moves.clear();
        entry.version += 1;
        sites.target.host(&entry);
        assert_eq!(sites.target.read("orders")[0].1, 0..10);
    });
}

#[test]
fn mirror_stops_if_a_recovery_sets_it_back_by_more_than_the_tombstones_last() {
    for (lost, is_broken) in [(10, false), (100, true)] {
        paused(async {
            let sites = Sites::new();
            sites.broker.create("orders", TABLE, 1);
            sites.add("orders", 30);
            sites
                .serve(async {
                    sleep(seconds(2)).await;
                    let image = sites.target.image();
                    sites.add("orders", 30);
                    sleep(seconds(lost)).await;
                    sites.broker.log("orders", 0, |log| log.compact(seconds(60)));
                    sites.target.rewind(image);
                    sleep(seconds(20)).await;
                })
                .await;
            assert_eq!(
                (sites.listed("orders").is_broken, sites.end("orders")),
                (is_broken, if is_broken { 30 } else { 60 })
            );
        });
    }
}

#[test]
fn idle_service_writes_nothing_after_it_has_followed_the_log_start() {
    paused(async {
        let sites = Sites::copied().await;
        sites.broker.log("orders", 0, |log| log.trim(4, false));
        sites
            .serve(async {
                sleep(seconds(2)).await;
                assert_eq!(sites.target.read("orders")[0].1, 4..10);
                let writes = || ["append", "define", "commit"].map(|call| sites.calls(call));
                let before = writes();
                sleep(seconds(30)).await;
                assert_eq!(writes(), before);
            })
            .await;
    });
}

/// The comparison took a gap that the mirror had already copied for a new one, and stopped the mirror permanently.
#[test]
fn compaction_around_a_copied_gap_is_not_a_divergence() {
    // The seed decides how many batches a fetch returns.
    for (seed, added) in (0..4).flat_map(|seed| [(seed, 1), (seed, 2)]) {
        paused(async {
            let sites = Sites::new();
            let records = |count| vec![("k".to_owned(), Some("v".to_owned())); count];
            sites.broker.rng.replace(Rng::new(seed));
            sites.broker.create("orders", TABLE, 1);
            sites.broker.log("orders", 0, |log| {
                log.append(records(1), None);
                log.end = AFTER_GAP;
                log.append(records(1), Some(1));
                log.end_transaction(1, true);
            });
            sites.copy().await.unwrap();
            sites.broker.log("orders", 0, |log| {
                log.append(records(added), None);
                log.compact(seconds(60));
            });
            sites.copy().await.unwrap();
            assert_eq!(sites.listed("orders").synced_ends, [AFTER_GAP + 2 + added as u64]);
        });
    }
}

#[test]
fn last_record_of_a_mirror_is_not_before_its_log_start() {
    paused(async {
        let sites = Sites::copied().await;
        let partition = sites.target.row("orders").unwrap().entry.partitions[0].partition;
        for (log_start, wanted) in [(9, Some(9)), (10, None)] {
            sites.broker.log("orders", 0, |log| log.trim(log_start, false));
            sites.copy().await.unwrap();
            let last = sites.target.engine.borrow().shard.last_record(partition, 10).unwrap();
            assert_eq!(last.map(|(offset, _)| offset), wanted);
        }
    });
}
