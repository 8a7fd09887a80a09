//! Watches of a real node, compared with the list of its writes.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use prkdb_storage::sequencer::{Condition, WriteRequest};
use prkdb_types::{Cleanup, CollectionName, CollectionSettings, ErrorCode};

use super::{Event, EventKind, Start, WatchOptions, Watcher, parse_token};
use crate::{Node, catalog, outcome::Failure, testing::Running};

/// Runs a test with a collection `c` of three partitions.
fn with_node<T>(cleanup: Cleanup, test: impl AsyncFnOnce(&Arc<Node>) -> T) -> T {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path());
    let result = running.runtime.block_on(async {
        let settings = CollectionSettings { cleanup, ..CollectionSettings::with_partitions(3) };
        catalog::create(&running.node, CollectionName::parse("c").unwrap(), settings)
            .await
            .unwrap();
        tokio::time::timeout(Duration::from_secs(300), test(&running.node)).await.unwrap()
    });
    running.stop();
    result
}

async fn write(node: &Node, key: &str, value: Option<&str>) {
    let route = node.route("c").unwrap();
    let key = Bytes::from(key.to_owned());
    let (partition, collection) = (route.of(&key).unwrap().partition, route.collection.id);
    let (timestamp_ms, producer, condition) = (0, None, Condition::None);
    let request = match value.map(|value| Bytes::from(value.to_owned())) {
        Some(value) => {
            let (ttl, headers) = (None, Vec::new());
            WriteRequest::Put {
                partition,
                collection,
                key,
                value,
                timestamp_ms,
                producer,
                condition,
                ttl,
                headers,
            }
        }
        None => {
            WriteRequest::Delete { partition, collection, key, timestamp_ms, producer, condition }
        }
    };
    node.write(1, request, None).await.unwrap();
}

async fn open(node: &Node, prefix: &'static str, start: Start) -> Watcher {
    let options =
        WatchOptions { prefix: prefix.into(), start, previous: true, ..WatchOptions::default() };
    Watcher::open(node, node.route("c").unwrap(), options).await.unwrap()
}

/// Reads up to the current end of the log.
async fn drain(node: &Node, watcher: &mut Watcher) -> Result<Vec<Event>, Failure> {
    let end = parse_token(&open(node, "-", Start::Now).await.next().await?.token)?;
    let mut events = Vec::new();
    loop {
        let page = watcher.next().await?;
        events.extend(page.events);
        if page.is_synced && parse_token(&page.token)?.has_reached(&end.offsets) {
            return Ok(events);
        }
    }
}

/// Applies events to a map, and checks their order and previous values.
fn replay(events: &[Event]) -> BTreeMap<Bytes, Bytes> {
    let (mut map, mut versions) = (BTreeMap::new(), BTreeMap::new());
    for event in events {
        let last = versions.insert(&event.key, event.version);
        assert!(last < Some(event.version), "repeated or out of order: {event:?}");
        let before = match event.kind {
            EventKind::Put => map.insert(event.key.clone(), event.value.clone()),
            _ => map.remove(&event.key),
        };
        assert!(last.is_none() || event.previous == before, "{event:?} after {before:?}");
    }
    map
}

fn sees_a_write_during_the_initial_keys() -> bool {
    with_node(Cleanup::Keep, async |node| {
        write(node, "k", Some("old")).await;
        let mut watcher = open(node, "", Start::Initial).await;
        write(node, "k", Some("new")).await;
        let events = drain(node, &mut watcher).await.unwrap();
        events.iter().map(|event| &event.value).eq(["old", "new"])
    })
}

#[test]
fn no_change_is_lost_between_the_initial_keys_and_the_log() {
    assert!(sees_a_write_during_the_initial_keys());
}

#[test]
#[cfg(debug_assertions)]
fn a_planted_gap_after_the_initial_keys_is_caught() {
    use prkdb_storage::bug::{Bug, plant};
    let _planted = plant(Bug::WatchFollowsAfterInitial);
    assert!(!sees_a_write_during_the_initial_keys());
}

#[test]
fn the_token_of_every_event_continues_to_the_same_state() {
    with_node(Cleanup::Keep, async |node| {
        let mut model = BTreeMap::new();
        let mut change = async |step: u32| {
            let (key, value) = (format!("u:{}", step * step % 23), step.to_string());
            let value = (step % 5 != 4).then_some(value);
            write(node, &key, value.as_deref()).await;
            write(node, "v:other", Some("x")).await;
            match value {
                Some(value) => model.insert(Bytes::from(key), Bytes::from(value)),
                None => model.remove(key.as_bytes()),
            }
        };
        for step in 0..30 {
            change(step).await;
        }
        let mut watcher = open(node, "u:", Start::Initial).await;
        for step in 30..42 {
            change(step).await;
        }
        let all = drain(node, &mut watcher).await.unwrap();
        assert_eq!(replay(&all), model);
        let changes = |events: &[Event]| events.iter().filter(|event| !event.is_initial).count();
        for (index, event) in all.iter().enumerate() {
            let mut resumed = open(node, "u:", Start::Token(event.token.clone())).await;
            let events = [&all[..=index], &drain(node, &mut resumed).await.unwrap()].concat();
            assert_eq!((&replay(&events), changes(&events)), (&model, changes(&all)), "{index}");
        }
    });
}

#[test]
fn a_watcher_whose_inbox_overflows_catches_up_from_the_log() {
    with_node(Cleanup::Keep, async |node| {
        let mut slow = open(node, "u", Start::Now).await;
        let mut fast = open(node, "u:", Start::Now).await;
        for _ in 0..2 {
            for step in 0..30 {
                write(node, &format!("u:{}", step % 7), Some(&format!("{step:>60000}"))).await;
                assert_eq!(drain(node, &mut fast).await.unwrap().len(), 1);
            }
            let events = drain(node, &mut slow).await.unwrap();
            assert_eq!((events.len(), replay(&events).len()), (30, 7));
        }
    });
}

#[test]
fn after_compaction_an_old_token_is_refused_and_a_young_one_reports_the_gap() {
    with_node(Cleanup::Compact, async |node| {
        let young = open(node, "", Start::Now).await.next().await.unwrap().token;
        let mut old = parse_token(&young).unwrap();
        old.time_s -= 24 * 3600;
        write(node, "k", Some("first")).await;
        let mut before = open(node, "", Start::Token(old.text())).await;
        assert_eq!(drain(node, &mut before).await.unwrap().len(), 1, "nothing is removed yet");
        for _ in 0..40 {
            write(node, "k", Some(&"v".repeat(200_000))).await;
        }
        write(node, "k", Some("last")).await;
        let refusal = loop {
            node.shard(1).unwrap().checkpoint().await.unwrap();
            if let Err(refusal) =
                drain(node, &mut open(node, "", Start::Token(old.text())).await).await
            {
                break refusal;
            }
        };
        assert_eq!(refusal.code, ErrorCode::TokenTooOld);
        let mut watcher = open(node, "", Start::Token(young)).await;
        assert_eq!(drain(node, &mut watcher).await.unwrap().last().unwrap().value, "last");
        assert!(watcher.next().await.unwrap().is_compacted);
    });
}
