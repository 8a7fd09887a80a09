//! Programs with other clients: what they send is readable once it is acknowledged, and errors fit what they take.

use prkdb_proto::v1::{
    BeginTxnRequest, CollectionSettings, CommitTxnRequest, CreateCollectionRequest, FetchRequest,
    KeyIndex, Position, ProduceRequest,
    commit_txn_request::{Change, Part},
    fetch_request::Start,
    position::Place,
    produce_reply::Message as Reply,
    produce_request::{Batch as Sent, Message as Ask, Open},
};
use prkdb_types::{Batch, DecompressLimit};
use tokio_stream::StreamExt as _;
use tonic::Code;

use crate::rig::{Rig, detail, put};

/// One record of 64 KiB of zeros, as another encoder compresses it: with gzip, to less than a hundredth.
const ZEROS: &str = "00000000000000000000009cffffffff024aca025c0001000000000000018bcfe568000000018bcfe568\
                     00000000000000004d000000000000000000011f8b0800000000000003edc5311100200c00b167437625\
                     543277e84896ecdceacc0f";

fn zeros() -> Vec<u8> {
    let digits = ZEROS.as_bytes().chunks(2).map(|pair| std::str::from_utf8(pair).unwrap());
    let mut bytes: Vec<u8> = digits.map(|pair| u8::from_str_radix(pair, 16).unwrap()).collect();
    bytes.resize(158, 0);
    bytes.extend([0xea, 0x01, 0xd2, 0x15, 0x44, 0x06, 0x0b, 0x00, 0x01, 0x00]);
    bytes
}

#[tokio::test]
async fn what_is_acknowledged_can_be_read() {
    let rig = Rig::start().await;
    let settings = CollectionSettings {
        partitions: 1,
        key_index: KeyIndex::Off.into(),
        ..CollectionSettings::default()
    };
    let create = CreateCollectionRequest {
        name: "events".to_owned(),
        settings: Some(settings),
        ..CreateCollectionRequest::default()
    };
    rig.collections().create(create).await.unwrap();
    let open = Open { collection: "events".to_owned(), collection_id: 0 };
    let sent = Sent { id: 1, partition: 0, batch: zeros().into(), ..Sent::default() };
    let requests = [Ask::Open(open), Ask::Batch(sent)]
        .map(|message| ProduceRequest { message: Some(message) });
    let replies = rig.streams().produce(tokio_stream::iter(requests)).await.unwrap().into_inner();
    let replies: Vec<_> = replies.map(|reply| reply.unwrap().message.unwrap()).collect().await;
    assert!(replies.iter().any(|reply| matches!(reply, Reply::Ack(_))), "{replies:?}");
    let start = Start { partition: 0, from: Some(Position { place: Some(Place::Offset(0)) }) };
    let fetch = FetchRequest {
        collection: "events".to_owned(),
        starts: vec![start],
        ..FetchRequest::default()
    };
    let mut replies = rig.streams().fetch(fetch).await.unwrap().into_inner();
    let reply = replies.message().await.unwrap().unwrap();
    let batch = Batch::parse(reply.batches.concat().into()).unwrap();
    // The limit of the consumer.
    let records = batch.records(DecompressLimit::new(64 << 20)).unwrap();
    assert_eq!(records.get(0).unwrap().unwrap().value, Some(vec![0; 64 << 10].as_slice()));
    rig.stop().await;
}

#[tokio::test]
async fn a_conflict_on_a_long_key_is_heard() {
    let rig = Rig::start().await;
    for (byte, len) in [(b'a', 4096), (b'"', 4096), (b'a', 900)] {
        let key = String::from_utf8(vec![byte; len]).unwrap();
        rig.kv().put(put(&key, "1")).await.unwrap();
        let begin = BeginTxnRequest {
            collection: "default".to_owned(),
            key: key.clone().into_bytes().into(),
        };
        let begun = rig.transactions().begin(begin).await.unwrap().into_inner();
        rig.kv().put(put(&key, "2")).await.unwrap();
        let change = Change { key: key.into_bytes().into(), value: Some("3".into()) };
        let part =
            Part { collection: "default".to_owned(), changes: vec![change], ..Part::default() };
        let commit = CommitTxnRequest {
            snapshot: begun.snapshot,
            parts: vec![part],
            timestamp_ms: 1,
            ..CommitTxnRequest::default()
        };
        let error = rig.transactions().commit(commit).await.unwrap_err();
        assert_eq!(error.code(), Code::Aborted, "{error}");
        let said = detail(&error).message;
        assert!(said.contains("conflicts"), "{said}");
        // What the strictest clients take for all headers is 8 KiB.
        assert!(error.message().len() + error.details().len() * 4 / 3 < 6 << 10);
    }
    rig.stop().await;
}
