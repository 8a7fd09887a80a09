//! What the process reads from a node that is its source.

use std::time::Duration;

use prkdb_mirror::{
    NativeSource, Result, Source as _,
    source::{Bounds, FetchLimits, Fetched, Group, Piece, Place},
};

use super::client_options;
use crate::{
    gaps::{damaged_after_gap, with_gap},
    serve::Node,
    support::{Home, lines},
};

const LIMITS: FetchLimits = FetchLimits { bytes: 16 << 20, wait: Duration::ZERO };

fn source_at(node: &Node) -> NativeSource {
    NativeSource::new(client_options(node))
}

/// Reads the catalog, and returns the first partition of a collection.
async fn place(source: &NativeSource, name: &str) -> Place {
    let topics = source.catalog().await.unwrap().topics;
    Place { topic: topics.into_iter().find(|it| it.name == name).unwrap(), number: 0 }
}

async fn fetch(source: &NativeSource, place: &Place, from: u64) -> Result<Fetched> {
    source.fetch(&[(place.clone(), from)], LIMITS).await.remove(0)
}

/// Returns the pieces of a partition up to its end, or up to its first error.
async fn read(source: &NativeSource, place: &Place) -> (Vec<Piece>, Result<()>) {
    let mut pieces = Vec::<Piece>::new();
    while pieces.last().is_none_or(|it| it.end < it.stable_end) {
        match fetch(source, place, pieces.last().map_or(0, |it| it.end)).await {
            Ok(Fetched::Piece(piece)) => pieces.push(piece),
            Ok(other) => panic!("{other:?}"),
            Err(failure) => return (pieces, Err(failure)),
        }
    }
    (pieces, Ok(()))
}

fn code<T>(result: Result<T>) -> Option<String> {
    result.err().map(|failure| failure.code().to_owned())
}

#[tokio::test]
async fn fetch_serves_the_first_collections_within_its_limit_and_reports_missing_offsets() {
    let node = Node::start();
    let (source, mut cursors) = (source_at(&node), Vec::new());
    for name in ["e", "d", "c", "b", "a"] {
        node.done(&format!("collection create {name} --partitions 1"));
        node.done(&format!("put -c {name} key value"));
        cursors.push((place(&source, name).await, 0));
    }
    for (bytes, wanted) in
        [(1 << 20, [Some(1); 5]), (4, [Some(1), Some(1), Some(1), Some(1), None])]
    {
        let end = |fetched: Result<Fetched>| match fetched.unwrap() {
            Fetched::Piece(piece) => Some(piece.end),
            Fetched::Unread => None,
            Fetched::OutOfRange => panic!("the offset exists"),
        };
        let fetched = source.fetch(&cursors, FetchLimits { bytes, ..LIMITS }).await;
        assert_eq!(fetched.into_iter().map(end).collect::<Vec<_>>(), wanted);
    }

    node.done("collection create orders --partitions 1 --no-index");
    node.write("lines", lines(9, |it| format!("order-{it}")));
    node.done("produce orders lines");
    node.done("collection truncate orders --before 2 --drop-unread --yes");
    let orders = place(&source, "orders").await;
    for from in [1, 10] {
        assert_eq!(fetch(&source, &orders, from).await.unwrap(), Fetched::OutOfRange);
    }
    let bounds = source.bounds(&[orders, cursors.remove(0).0]).await;
    assert_eq!(
        bounds.into_iter().map(Result::unwrap).collect::<Vec<_>>(),
        [
            Bounds { log_start: 2, stable_end: 9, end: 9 },
            Bounds { log_start: 0, stable_end: 1, end: 1 }
        ]
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn damaged_batch_is_an_error_after_the_records_before_it() {
    let (node, _) = with_gap();
    // A node does not start if its last entry is damaged.
    node.done("put later v");
    let node = Node::start_in(damaged_after_gap(node));
    let source = source_at(&node);
    let (pieces, ended) = read(&source, &place(&source, "t").await).await;
    assert!(pieces.last().unwrap().end >= 100 && !pieces.iter().any(|it| it.is_thinned));
    assert_eq!(ended.unwrap_err().exit(), 12);
}

#[tokio::test]
async fn collection_counts_as_deleted_only_if_no_name_has_its_id() {
    let node = Node::start();
    let source = source_at(&node);
    node.done("collection create orders");
    let first = place(&source, "orders").await;
    let refusal =
        async |source: &NativeSource| code(source.confirm_deleted("orders", &first.topic.id).await);
    // The catalog of this source is older than the collection.
    assert_eq!(refusal(&source_at(&node)).await.as_deref(), Some("out_of_order"));
    node.done("collection rename orders sales");
    source.catalog().await.unwrap();
    assert_eq!(refusal(&source).await.as_deref(), Some("mirror_refused"));
    node.done("collection drop sales --confirm sales");
    source.catalog().await.unwrap();
    assert_eq!(refusal(&source).await, None);

    node.done("collection create orders");
    assert!(fetch(&source, &first, 0).await.is_err());
    assert_ne!(place(&source, "orders").await.topic.id, first.topic.id);
    assert_eq!(refusal(&source).await, None);
    assert!(fetch(&source, &first, 0).await.is_err());
}

#[tokio::test]
#[ignore = "slow"]
async fn expiries_are_those_of_the_current_values_however_many_and_large_they_are() {
    const KEYS: u32 = 5000;
    let node = Node::start_with(Home::new(), &["--max-message", "2MiB"]);
    let source = source_at(&node);
    node.done("collection create t --partitions 1");
    node.done("put -c t lock held --ttl 10h");
    node.write("small", lines(KEYS, |it| format!("k{it},v")));
    node.done("batch-put -c t small");
    let place = place(&source, "t").await;
    let (pieces, ended) = read(&source, &place).await;
    ended.unwrap();
    let batches: Vec<_> = pieces.into_iter().flat_map(|piece| piece.batches).collect();

    // The new values of the offsets 1 to 3 do not fit into one response.
    node.write("large", lines(3, |it| format!("k{it},{}", "x".repeat(900_000))));
    node.done("batch-put -c t large");
    node.done("delete -c t k3");
    let expiries = source.expiries(&place, &batches).await.unwrap().unwrap();
    let current = (0..=u64::from(KEYS)).filter(|offset| !(1..=4).contains(offset));
    assert!(expiries.iter().map(|it| it.offset).eq(current), "{} expiries", expiries.len());
    assert!((30_000_000..=36_000_000).contains(&expiries[0].ttl_ms.unwrap()));
    assert!(expiries[1..].iter().all(|it| it.ttl_ms.is_none()));

    node.done("collection drop t --confirm t");
    assert!(source.expiries(&place, &batches).await.is_err());
}

#[tokio::test]
async fn group_has_its_commits_and_a_deleted_one_has_none() {
    let node = Node::start();
    let source = source_at(&node);
    node.done("collection create orders --partitions 1 --no-index");
    node.write("lines", lines(9, |it| format!("order-{it}")));
    node.done("produce orders lines");
    node.done("consume orders --group billing --commit-on-write -n 3");
    let groups = source.groups().await.unwrap().groups;
    assert!(groups.len() == 1 && !groups[0].has_members, "{groups:?}");
    let wanted = [(("orders".to_owned(), 0), Some((3, String::new())))];
    assert_eq!(source.offsets(&groups[0]).await.unwrap(), wanted.into());
    let deleted = Group { name: "search".to_owned(), ..Group::default() };
    assert!(source.offsets(&deleted).await.unwrap().is_empty());
}
