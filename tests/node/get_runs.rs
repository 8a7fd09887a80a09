//! Gets that share a request have the results of single gets.

use std::{collections::BTreeMap, ops::Range};

use prkdb_proto::v1::{
    ExchangeRequest, GetReply, GetRequest, GetRunRequest, exchange_reply::Result as Answer,
    exchange_request::Operation, get_run_reply, get_run_request,
};
use prkdb_types::limits::RUN_BYTES_MAX;
use prost::Message as _;

use crate::{
    exchange::{ask, exchange, refusal},
    rig::{Rig, put},
};

const VALUE_BYTES_MAX: usize = 40_000;

/// Keys from `k20` on do not exist, and the empty key is invalid.
fn key(id: u64) -> String {
    if id % 300 == 299 { String::new() } else { format!("k{}", id % 30) }
}

fn run(ids: Range<u64>, collection: &str, consistency: i32) -> ExchangeRequest {
    let gets = ids.clone().map(|id| get_run_request::Get { id, key: key(id).into() }).collect();
    let run = GetRunRequest { collection: collection.to_owned(), consistency, gets };
    ask(ids.start, Operation::GetRun(run))
}

/// Returns the result of each get, and the number of responses.
async fn results(rig: &Rig, runs: Vec<ExchangeRequest>) -> (BTreeMap<u64, Answer>, usize) {
    let response = rig.kv().exchange(tokio_stream::iter(runs)).await.unwrap();
    assert!(response.metadata().contains_key(prkdb_proto::GET_RUNS_HEADER));
    let mut replies = response.into_inner();
    let (mut results, mut responses) = (BTreeMap::new(), 0);
    while let Some(reply) = replies.message().await.unwrap() {
        assert!(reply.encoded_len() < RUN_BYTES_MAX + 2 * VALUE_BYTES_MAX);
        let single = |get_run_reply::Get { id, found, revision }| {
            (id, Answer::Get(GetReply { found, revision }))
        };
        let each = match reply.result.unwrap() {
            Answer::GetRun(run) => run.gets.into_iter().map(single).collect(),
            other => vec![(reply.id, other)],
        };
        for (id, result) in each {
            assert_eq!(results.insert(id, result), None, "{id} has two results");
        }
        responses += 1;
    }
    (results, responses)
}

#[tokio::test]
async fn each_get_of_a_run_has_the_result_of_a_single_get() {
    let rig = Rig::start().await;
    for id in 0..20 {
        let value = key(id).repeat(if id == 7 { VALUE_BYTES_MAX / 2 } else { 1 });
        rig.kv().put(put(&key(id), &value)).await.unwrap();
    }
    // More gets than a stream may have in flight.
    let cases =
        [(1280, "default", 0), (256, "default", 1), (256, "nowhere", 0), (256, "default", 9)];
    for (count, collection, consistency) in cases {
        let runs =
            (0..count).step_by(256).map(|first| run(first..first + 256, collection, consistency));
        let (shared, responses) = results(&rig, runs.collect()).await;
        let singles = (0..count).map(|id| {
            let get =
                GetRequest { collection: collection.into(), key: key(id).into(), consistency };
            ask(id, Operation::Get(get))
        });
        // Background work may advance the revision in between.
        let outcome = |(id, answer)| match answer {
            Answer::Get(reply) => (id, Ok(reply.found)),
            other => (id, Err(refusal(&other).code.clone())),
        };
        let singles = exchange(&rig, singles.collect()).await;
        assert!(
            shared.into_iter().map(outcome).eq(singles.into_iter().map(outcome)),
            "{collection}"
        );
        assert_eq!(responses < 100, collection == "default" && consistency != 9, "{responses}");
    }
    for count in [0, 257] {
        let answers = exchange(&rig, vec![run(0..count, "default", 0)]).await;
        assert!(refusal(&answers[&0]).message.contains("run-gets"));
    }
    rig.stop().await;
}
