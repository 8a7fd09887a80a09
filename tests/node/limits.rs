//! What is too large, too late or too much.

use std::time::Duration;

use prkdb_proto::v1::{
    GetReply, MultiGetReply, MultiGetRequest, Producer, PutRequest, kv_client::KvClient,
};
use prkdb_testkit::within_limit;
use tonic::{Code, Request, client::Grpc, codegen::http::uri::PathAndQuery};
use tonic_prost::ProstCodec;

use crate::rig::{Rig, detail, get, put, refused};

#[tokio::test]
async fn keys_are_taken_up_to_their_limit() {
    let rig = Rig::start().await;
    let mut kv = rig.kv();
    for (size, is_taken) in [(4095, true), (4096, true), (4097, false)] {
        let key = "k".repeat(size);
        match (kv.put(put(&key, "v")).await, is_taken) {
            (Ok(_), true) => {
                assert!(kv.get(get(&key)).await.unwrap().into_inner().found.is_some());
            }
            (Err(status), false) => {
                refused(&status, Code::InvalidArgument, "key_too_large");
                let message = detail(&status).message;
                assert!(message.contains("4097") && message.contains("4096"), "{message}");
            }
            (result, _) => panic!("{size}: {result:?}"),
        }
    }
    refused(&kv.put(put("", "v")).await.unwrap_err(), Code::InvalidArgument, "key_empty");
    refused(&kv.get(get("")).await.unwrap_err(), Code::InvalidArgument, "key_empty");
    rig.stop().await;
}

#[tokio::test]
async fn values_are_taken_up_to_their_limit() {
    let rig = Rig::start().await;
    let mut kv = rig.kv();
    let limit = 1 << 20;
    for (size, is_taken) in [(limit - 1, true), (limit, true), (limit + 1, false)] {
        let value = "v".repeat(size);
        match (kv.put(put("k", &value)).await, is_taken) {
            (Ok(_), true) => {
                let found = kv.get(get("k")).await.unwrap().into_inner().found.unwrap();
                assert_eq!(found.value.len(), size);
            }
            (Err(status), false) => {
                refused(&status, Code::ResourceExhausted, "value_too_large");
            }
            (result, _) => panic!("{size}: {result:?}"),
        }
    }
    rig.stop().await;
}

#[tokio::test]
async fn a_huge_message_is_refused_by_its_length_and_the_connection_lives() {
    let rig = Rig::start().await;
    let mut kv = rig.kv();
    kv.put(put("k", "v")).await.unwrap();
    let value = vec![b'x'; 100 << 20];
    let error = kv.put(PutRequest { value: value.into(), ..put("k", "") }).await.unwrap_err();
    refused(&error, Code::ResourceExhausted, "message_too_large");
    let found = kv.get(get("k")).await.unwrap().into_inner().found.unwrap();
    assert_eq!(&found.value[..], b"v");
    rig.stop().await;
}

#[tokio::test]
async fn a_deadline_that_has_passed_is_no_write() {
    let rig = Rig::start().await;
    let mut kv = rig.kv();
    let mut request = Request::new(put("k", "v"));
    request.set_timeout(Duration::from_nanos(1));
    let error = kv.put(request).await.unwrap_err();
    // Whoever noticed first, client or server, nothing was begun.
    assert!(matches!(error.code(), Code::DeadlineExceeded | Code::Cancelled), "{error:?}");
    rig.stop().await;
}

#[tokio::test]
#[ignore = "slow"]
async fn an_index_without_memory_takes_no_new_keys_and_all_else_goes_on() {
    let rig = Rig::with(|settings| settings.index_memory = 64 << 10).await;
    let mut kv = rig.kv();
    // Long keys fill the index with fewer puts.
    let key = |number: u32| format!("key-{number:0100}");
    let mut taken = 0;
    let error = loop {
        match kv.put(put(&key(taken), "v")).await {
            Ok(_) => taken += 1,
            Err(status) => break status,
        }
        assert!(taken < 100_000, "the limit is never met");
    };
    refused(&error, Code::ResourceExhausted, "index_memory");
    assert!(taken > 10);
    let known = kv.put(put(&key(0), "w")).await.unwrap().into_inner();
    assert!(known.existed, "a key that is there takes no memory");
    let found = kv.get(get(&key(0))).await.unwrap().into_inner().found.unwrap();
    assert_eq!(&found.value[..], b"w");
    rig.stop().await;
}

#[tokio::test]
async fn connections_beyond_the_limit_are_turned_away_until_one_goes() {
    let rig = Rig::with(|settings| settings.max_connections = 2).await;
    let mut kv = rig.kv();
    kv.put(put("k", "v")).await.unwrap();
    // The first is the rig's own.
    let second = rig.channel().await;
    let mut other = KvClient::new(second);
    other.get(get("k")).await.unwrap();
    let mut third = KvClient::new(rig.channel().await);
    let error = third.get(get("k")).await.unwrap_err();
    refused(&error, Code::ResourceExhausted, "overloaded");
    assert!(error.message().contains("max-connections"), "{error:?}");
    kv.get(get("k")).await.unwrap();
    other.get(get("k")).await.unwrap();
    rig.stop().await;
}

#[tokio::test]
async fn a_request_with_huge_headers_is_refused_and_others_are_served() {
    let rig = Rig::start().await;
    let mut kv = rig.kv();
    kv.put(put("k", "v")).await.unwrap();
    let mut greedy = KvClient::new(rig.channel().await);
    let mut request = Request::new(get("k"));
    for number in 0..64 {
        let name = format!("x-{number}");
        let name: tonic::metadata::MetadataKey<_> = name.parse().unwrap();
        request.metadata_mut().insert(name, "x".repeat(1024).parse().unwrap());
    }
    assert!(greedy.get(request).await.is_err());
    let found = kv.get(get("k")).await.unwrap().into_inner().found.unwrap();
    assert_eq!(&found.value[..], b"v");
    rig.stop().await;
}

#[tokio::test]
async fn answers_that_nobody_reads_have_a_limit() {
    let rig = Rig::start().await;
    let value = "v".repeat(1 << 20);
    rig.kv().put(put("k", &value)).await.unwrap();
    let mut greedy = Grpc::new(rig.channel().await).max_decoding_message_size(usize::MAX);
    let path = PathAndQuery::from_static("/prkdb.v1.Kv/MultiGet");
    let collection = "default".to_owned();
    let asks = MultiGetRequest { collection, keys: vec!["k".into(); 7], consistency: 0 };
    let mut unread = Vec::new();
    let refusal = loop {
        greedy.ready().await.unwrap();
        let codec = ProstCodec::<MultiGetRequest, MultiGetReply>::default();
        // As a stream the answer is there before it is read.
        match greedy.server_streaming(Request::new(asks.clone()), path.clone(), codec).await {
            Ok(answer) => unread.push(answer),
            Err(status) => break status,
        }
        assert!(unread.len() < 20, "7 MiB each, and nobody reads them");
    };
    refused(&refusal, Code::ResourceExhausted, "overloaded");
    assert!(refusal.message().contains("connection-answer-bytes"), "{refusal:?}");
    // Whoever reads goes on, once the node has heard that the others are not wanted any more.
    drop(unread);
    let reading = async {
        loop {
            greedy.ready().await.unwrap();
            let codec = ProstCodec::<MultiGetRequest, MultiGetReply>::default();
            let asked = Request::new(asks.clone());
            if let Ok(answer) = greedy.server_streaming(asked, path.clone(), codec).await {
                break answer.into_inner();
            }
        }
    };
    let mut answer = within_limit("the node answers again", reading).await;
    assert_eq!(answer.message().await.unwrap().unwrap().replies.len(), 7);
    rig.stop().await;
}

#[tokio::test]
async fn bytes_that_are_no_message_are_an_invalid_argument() {
    let rig = Rig::start().await;
    let mut client = Grpc::new(rig.channel().await);
    client.ready().await.unwrap();
    let path = PathAndQuery::from_static("/prkdb.v1.Kv/Get");
    // A number where the name of the collection should be.
    let wrong = Producer { id: 5, ..Producer::default() };
    let codec = ProstCodec::<Producer, GetReply>::default();
    let error = client.unary(Request::new(wrong), path, codec).await.unwrap_err();
    refused(&error, Code::InvalidArgument, "invalid_argument");
    rig.stop().await;
}
