//! Partitions that move while their transactions are open.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
};

use kafka_protocol::ResponseError;
use prkdb_testkit::wait_until;

use super::{HOUR_MS, Producer, Scene};
use crate::readers::say;

#[test]
fn open_transactions_move_with_their_partition_and_keep_their_keys_pending() {
    let mut scene = Scene::start(1, "--movable");
    scene.cluster.must(0, "put -c t key old");
    let partition = scene.cluster.must(0, "consume t --exit-at-end -f %p");
    let number = partition.parse().unwrap();
    let [mut kept, mut dropped] =
        ["kept", "dropped"].map(|id| Producer::start(&scene.kafka, id, HOUR_MS));
    for (producer, value) in [(&mut kept, "new"), (&mut dropped, "aborted")] {
        producer.begin();
        producer.write(number, Some("key"), value).unwrap();
    }
    for shard in [1, 2, 3] {
        scene.cluster.must(0, &format!("partition move t:{number} --to-shard {shard} --wait"));
        dropped.write(number, Some("key"), "aborted").unwrap();
    }
    scene.cluster.kill(&[0]);
    scene.start_again(&[0]);
    assert_eq!(scene.cluster.must(0, "get -c t key"), "old");
    assert_eq!(scene.cluster.must(0, "consume t -n 1 -f %v"), "old");
    // The reader waits for the open transactions.
    let waited =
        scene.cluster.line(0, "consume t --exit-at-end -f %v --timeout 2s").output().unwrap();
    assert!(waited.status.code() == Some(5) && b"old".starts_with(&waited.stdout), "{waited:?}");
    // These commands omitted the hidden records, with only a warning.
    for line in ["get -c t key --history", "revert -c t --list"] {
        // On a busy machine, an earlier request can use up the timeout.
        wait_until(line, || {
            let said = scene.cluster.line(0, &format!("{line} --timeout 1s")).output().unwrap();
            assert!(!said.status.success(), "{said:?}");
            said.status.code() == Some(5)
                && String::from_utf8_lossy(&said.stderr).contains("an open transaction hides")
        });
    }
    // The key `other` is in another partition.
    scene.cluster.says(0, 3, "get -c t other --history");
    kept.end(true).unwrap();
    dropped.end(false).unwrap();
    assert_eq!(
        scene.cluster.must(0, "get -c t key --history --columns value --no-headers"),
        "old\nnew"
    );
    assert_eq!(scene.cluster.must(0, "get -c t key"), "new");
    assert_eq!(scene.committed().into_keys().collect::<Vec<_>>(), ["new", "old"]);

    scene.cluster.must(0, "collection drop t --confirm t");
    scene.cluster.must(0, "collection create t --partitioner range");
    assert_eq!(kept.try_begin(), Err(ResponseError::InvalidTopicException));
}

#[test]
fn a_partition_moves_under_transactions_that_always_overlap() {
    let moves = std::env::var("PRKDB_KILLS").map_or(3, |text| text.parse().unwrap());
    let scene = Scene::start(3, "--no-index");
    let is_over = AtomicBool::new(false);
    // As in Flink, the next transaction has records before the last one is committed.
    let job = |ids: [&'static str; 2]| {
        let mut tasks = ids.map(|id| Producer::start(&scene.kafka, id, HOUR_MS));
        let value = |number: usize| format!("{ids:?} {number}");
        let (mut committed, mut longest) = (Vec::new(), Duration::ZERO);
        tasks[0].write_all(&value(0));
        for number in 0.. {
            let (began, is_last) = (Instant::now(), is_over.load(Ordering::SeqCst));
            if !is_last {
                tasks[1].write_all(&value(number + 1));
            }
            let is_commit = number % 3 != 1;
            tasks[0].end(is_commit).unwrap();
            longest = longest.max(began.elapsed());
            committed.extend(is_commit.then_some((value(number), 3)));
            if is_last {
                break;
            }
            tasks.swap(0, 1);
        }
        (committed, longest)
    };
    let results = std::thread::scope(|scope| {
        let jobs = [["a", "b"], ["c", "d"]].map(|ids| scope.spawn(move || job(ids)));
        let moving = scope.spawn(|| {
            for shard in [3, 2, 1].iter().cycle().take(moves) {
                scene.eventually(0, &format!("partition move t:0 --to-shard {shard} --wait"));
            }
        });
        let moved = moving.join();
        is_over.store(true, Ordering::SeqCst);
        moved.unwrap();
        jobs.map(|job| job.join().unwrap())
    });
    let longest = results.iter().map(|(_, longest)| *longest).max().unwrap();
    let expected: BTreeMap<String, usize> = results.into_iter().flat_map(|(all, _)| all).collect();
    let reader = Producer::start(&scene.kafka, "reader", HOUR_MS);
    assert!(scene.states(0).is_empty() && reader.is_all_stable());
    assert_eq!(scene.committed(), expected);
    say(&format!(
        "{moves} moves during {} commits: 0 transactions torn; the longest commit with its writes took {longest:.2?}",
        expected.len()
    ));
}
