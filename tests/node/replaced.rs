//! Requests for a collection that was dropped, after another collection has received its name.

use prkdb_proto::v1::{
    self, CollectionSettings, CreateCollectionRequest, DeleteRequest, DropCollectionRequest,
    ExpireRequest, PutRequest, TruncateCollectionRequest, truncate_collection_request::Before,
};
use prkdb_types::Compression;
use tonic::{Code, Status};

use crate::{
    rig::{Rig, delete, get, put, refused},
    streams::{EVENTS, Producer, create, encode, records},
};

#[tokio::test]
async fn what_is_produced_does_not_go_into_another_collection_of_the_same_name() {
    let rig = Rig::start().await;
    create(&rig, 2).await;
    let mut producer = Producer::open(&rig, EVENTS).await.unwrap();
    producer.produce(0, 1, 5, 20).await;
    rig.collections()
        .drop(DropCollectionRequest { name: EVENTS.to_owned(), reuse_offsets: true })
        .await
        .unwrap();
    create(&rig, 2).await;
    // The first batch of this partition has a sequence that a new partition would take.
    let batch = encode(&records(0, 5, 20), 0, Compression::None);
    let answer = producer.send(1, batch.clone()).await;
    assert_eq!(answer, Err("collection_not_found".to_owned()));
    let before = producer.collection_id;
    let status = Producer::open_again(&rig, EVENTS, before).await.map(drop).unwrap_err();
    refused(&status, Code::NotFound, "collection_not_found");
    assert_eq!(rig.log_ends(EVENTS).await, [0, 0]);
    let producer = Producer::open(&rig, EVENTS).await.unwrap();
    let now = producer.collection_id;
    let mut producer = Producer::open_again(&rig, EVENTS, now).await.unwrap();
    assert_eq!(producer.send(1, batch).await, Ok(0));
    rig.stop().await;
}

/// Replaces the collection `default` with a new collection that has the key `k`, and returns its ID.
async fn replace_default(rig: &Rig) -> u32 {
    rig.collections()
        .drop(DropCollectionRequest { name: "default".into(), reuse_offsets: true })
        .await
        .unwrap();
    let settings = Some(CollectionSettings { partitions: 1, ..Default::default() });
    let request =
        CreateCollectionRequest { name: "default".into(), settings, ..Default::default() };
    let created = rig.collections().create(request).await.unwrap().into_inner();
    rig.kv().put(put("k", "v")).await.unwrap();
    created.collection.unwrap().id
}

/// A request that changes the key `k`.
#[derive(Clone, Copy, Debug)]
enum Change {
    Put,
    Delete,
    Expire,
    Truncate(Option<u32>, Before),
}

impl Change {
    async fn send(self, rig: &Rig, collection_id: u32) -> Result<(), Status> {
        let producer = Some(v1::Producer { id: 1, collection_id, ..Default::default() });
        match self {
            Self::Put => rig.kv().put(PutRequest { producer, ..put("k", "new") }).await.map(drop),
            Self::Delete => {
                rig.kv().delete(DeleteRequest { producer, ..delete("k") }).await.map(drop)
            }
            Self::Expire => {
                let request = ExpireRequest {
                    collection: "default".into(),
                    key: "k".into(),
                    ttl_ms: Some(3_600_000),
                    if_version: None,
                    collection_id,
                };
                rig.kv().expire(request).await.map(drop)
            }
            Self::Truncate(partition, before) => {
                let request = TruncateCollectionRequest {
                    drop_unread: true,
                    name: "default".into(),
                    partition,
                    collection_id,
                    before: Some(before),
                };
                rig.collections().truncate(request).await.map(drop)
            }
        }
    }
}

#[tokio::test]
async fn change_with_a_collection_id_is_applied_only_to_that_collection() {
    let rig = Rig::start().await;
    let found = async || rig.kv().get(get("k")).await.unwrap().into_inner().found;
    let mut id = replace_default(&rig).await;
    for change in [
        Change::Put,
        Change::Delete,
        Change::Expire,
        Change::Truncate(Some(0), Before::Offset(1)),
        Change::Truncate(None, Before::Offset(u64::MAX)),
    ] {
        let dropped = std::mem::replace(&mut id, replace_default(&rig).await);
        let before = found().await;
        let status = change.send(&rig, dropped).await.unwrap_err();
        refused(&status, Code::NotFound, "collection_not_found");
        assert_eq!(found().await, before, "{change:?}");
        change.send(&rig, id).await.unwrap();
        assert_ne!(found().await, before, "{change:?}");
    }
    rig.stop().await;
}
