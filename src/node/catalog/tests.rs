//! Requests whose route a change of the catalogue has overtaken.

use std::sync::Arc;

use bytes::Bytes;
use prkdb_storage::sequencer::{Condition, WriteRequest};
use prkdb_types::{CollectionChanges, CollectionName, CollectionSettings, ErrorCode};
use tokio::sync::oneshot;

use super::{Change, Definition, change, create, define};
use crate::{Node, core::Submission, proposer::queue::Flow, router::Route, testing::Running};

fn name(text: &str) -> CollectionName {
    CollectionName::parse(text).unwrap()
}

/// Puts a key by a route that was looked up earlier.
async fn put(node: &Node, route: &Arc<Route>) -> Result<(), ErrorCode> {
    let (place, (answer, answered)) = (route.place(0).unwrap(), oneshot::channel());
    let request = WriteRequest::Put {
        partition: place.partition,
        collection: route.collection.id,
        key: Bytes::from_static(b"k"),
        value: Bytes::from_static(b"v"),
        timestamp_ms: 0,
        producer: None,
        condition: Condition::None,
        ttl: None,
        headers: Vec::new(),
    };
    let (routes, reply) = (vec![Arc::clone(route)], Box::new(|result| drop(answer.send(result))));
    node.submit(
        place.shard,
        Submission {
            request,
            routes,
            from: Flow::Node,
            bytes: 0,
            term: None,
            deadline: None,
            may_arrive_again: false,
            refusal: None,
            reply,
        },
    );
    answered.await.unwrap().map(drop).map_err(|failure| failure.code)
}

#[test]
fn a_write_by_an_old_name_is_refused_and_one_with_old_settings_is_not() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path());
    let node = &running.node;
    running.runtime.block_on(async {
        create(node, name("a"), CollectionSettings::with_partitions(1)).await.unwrap();
        let old = node.route("a").unwrap();
        let changes =
            CollectionChanges { retention_ms: Some(3_600_000), ..CollectionChanges::default() };
        change(node, name("a"), Change::Alter { changes, properties: [].into() }).await.unwrap();
        assert_eq!(put(node, &old).await, Ok(()));
        change(node, name("a"), Change::Rename(name("b"))).await.unwrap();
        assert_eq!(put(node, &old).await, Err(ErrorCode::NoLeader));
        assert_eq!(put(node, &node.route("b").unwrap()).await, Ok(()));
    });
}

#[test]
fn the_number_of_renames_outlasts_other_changes_and_is_no_setting() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path());
    let node = &running.node;
    running.runtime.block_on(async {
        create(node, name("a"), CollectionSettings::with_partitions(1)).await.unwrap();
        change(node, name("a"), Change::Rename(name("b"))).await.unwrap();
        change(node, name("b"), Change::Rename(name("a"))).await.unwrap();
        define(node, Definition::of(&node.route("a").unwrap())).await.unwrap();
        let route = node.route("a").unwrap();
        assert_eq!((route.renames, route.properties.len()), (2, 0));
    });
}
