//! Single operations over one stream.

use std::collections::{BTreeMap, BTreeSet};

use prkdb_proto::v1::{
    ChangeRunRequest, ErrorDetail, ExchangeRequest, GetRequest, MultiGetRequest, Producer,
    PutRequest, PutRunRequest,
    change_run_request::{Change, change::Condition},
    exchange_reply::Result as Answer,
    exchange_request::Operation,
    put_run_request,
};
use tokio::sync::mpsc;
use tokio_stream::{StreamExt as _, iter, wrappers::ReceiverStream};

use crate::rig::{NOT_APPLIED, Rig, delete, get, keys_of, partition_of, put};

pub(crate) fn ask(id: u64, operation: Operation) -> ExchangeRequest {
    ExchangeRequest { id, timeout_ms: 0, operation: Some(operation) }
}

/// Sends all requests, ends the stream, and returns the answers by id.
pub(crate) async fn exchange(rig: &Rig, requests: Vec<ExchangeRequest>) -> BTreeMap<u64, Answer> {
    let count = requests.len();
    let mut replies = rig.kv().exchange(iter(requests)).await.unwrap().into_inner();
    let mut answers = BTreeMap::new();
    while let Some(reply) = replies.message().await.unwrap() {
        let twice = answers.insert(reply.id, reply.result.unwrap());
        assert_eq!(twice, None, "{} was answered twice", reply.id);
    }
    assert_eq!(answers.len(), count, "every request has an answer before the stream ends");
    answers
}

pub(crate) fn refusal(answer: &Answer) -> &ErrorDetail {
    match answer {
        Answer::Error(detail) => detail,
        other => panic!("{other:?} is no refusal"),
    }
}

#[tokio::test]
async fn every_operation_is_answered_once_under_its_id() {
    let rig = Rig::start().await;
    let puts = (0..1000_u64)
        .map(|id| ask(id, Operation::Put(put(&format!("key-{id:04}"), &id.to_string()))));
    let answers = exchange(&rig, puts.collect()).await;
    let mut places = BTreeSet::new();
    for (id, answer) in answers {
        let Answer::Write(written) = answer else { panic!("{id}: {answer:?}") };
        assert!(places.insert((written.partition, written.offset)), "{id}: a place of its own");
    }

    let gets = (0..1000_u64).map(|id| ask(id, Operation::Get(get(&format!("key-{id:04}")))));
    for (id, answer) in exchange(&rig, gets.collect()).await {
        let Answer::Get(reply) = answer else { panic!("{id}: {answer:?}") };
        assert_eq!(reply.found.unwrap().value, id.to_string());
    }
    rig.stop().await;
}

#[tokio::test]
async fn writes_of_one_stream_are_decided_in_order() {
    let rig = Rig::start().await;
    let puts = (0..200_u64).map(|id| ask(id, Operation::Put(put("k", &id.to_string()))));
    for (id, answer) in exchange(&rig, puts.collect()).await {
        let Answer::Write(written) = answer else { panic!("{id}: {answer:?}") };
        assert_eq!(written.offset, id);
        assert_eq!(written.existed, id > 0);
    }
    let found = rig.kv().get(get("k")).await.unwrap().into_inner().found.unwrap();
    assert_eq!(&found.value[..], b"199");
    rig.stop().await;
}

#[tokio::test]
async fn what_was_acknowledged_is_read_on_the_same_stream() {
    let rig = Rig::start().await;
    let (requests, queue) = mpsc::channel(1);
    let mut replies = rig.kv().exchange(ReceiverStream::new(queue)).await.unwrap().into_inner();
    for round in 0..50_u64 {
        let value = round.to_string();
        requests.send(ask(2 * round, Operation::Put(put("k", &value)))).await.unwrap();
        let reply = replies.next().await.unwrap().unwrap();
        assert!(matches!(reply.result, Some(Answer::Write(_))), "{reply:?}");
        requests.send(ask(2 * round + 1, Operation::Get(get("k")))).await.unwrap();
        let reply = replies.next().await.unwrap().unwrap();
        assert_eq!(reply.id, 2 * round + 1);
        let Some(Answer::Get(read)) = reply.result else { panic!("{reply:?}") };
        assert_eq!(read.found.unwrap().value, value);
    }
    drop(requests);
    assert!(replies.message().await.unwrap().is_none());
    rig.stop().await;
}

#[tokio::test]
async fn one_refusal_leaves_the_others_alone() {
    let rig = Rig::start().await;
    let wrong = (partition_of(b"b", 3) + 1) % 3;
    let mut misplaced = put("b", "x");
    misplaced.partition = Some(wrong);
    let keys = vec!["a".into(), "".into()];
    let many = MultiGetRequest { collection: "default".into(), keys, consistency: 0 };
    let elsewhere = GetRequest { collection: "nowhere".into(), ..get("a") };
    let answers = exchange(
        &rig,
        vec![
            ask(1, Operation::Put(put("a", "x"))),
            ask(2, Operation::Put(put("", "x"))),
            ask(3, Operation::Put(misplaced)),
            ask(4, Operation::Get(elsewhere)),
            ExchangeRequest { id: 5, timeout_ms: 0, operation: None },
            ask(6, Operation::Delete(delete("a"))),
            ask(7, Operation::MultiGet(many)),
        ],
    )
    .await;
    assert!(matches!(answers[&1], Answer::Write(_)), "{:?}", answers[&1]);
    for (id, code) in [(2, "key_empty"), (3, "wrong_partition"), (5, "invalid_argument")] {
        let detail = refusal(&answers[&id]);
        assert_eq!((detail.code.as_str(), detail.outcome), (code, NOT_APPLIED), "{id}");
        assert!(!detail.message.is_empty());
    }
    assert_eq!(refusal(&answers[&4]).code, "collection_not_found");
    let Answer::Write(deleted) = &answers[&6] else { panic!("{:?}", answers[&6]) };
    assert!(deleted.existed);
    assert_eq!(refusal(&answers[&7]).code, "key_empty");
    rig.stop().await;
}

#[tokio::test]
async fn a_conditional_write_tells_the_version_there_is() {
    use prkdb_proto::v1::put_request::Condition;
    let rig = Rig::start().await;
    let mut only = put("k", "2");
    only.condition = Some(Condition::IfAbsent(true));
    let requests = vec![ask(1, Operation::Put(put("k", "1"))), ask(2, Operation::Put(only))];
    let answers = exchange(&rig, requests).await;
    let Answer::Write(first) = &answers[&1] else { panic!("{:?}", answers[&1]) };
    let detail = refusal(&answers[&2]);
    assert_eq!(detail.code, "version_mismatch");
    assert_eq!(detail.current_version, Some(first.offset));
    rig.stop().await;
}

#[tokio::test]
async fn a_stream_that_is_dropped_leaves_the_node_serving() {
    let rig = Rig::start().await;
    for _ in 0..20 {
        let puts = (0..50_u64).map(|id| ask(id, Operation::Put(put(&id.to_string(), "x"))));
        let requests: Vec<_> = puts.collect();
        let replies = rig.kv().exchange(iter(requests)).await.unwrap().into_inner();
        drop(replies);
    }
    let answers = exchange(&rig, vec![ask(9, Operation::Put(put("k", "v")))]).await;
    assert!(matches!(answers[&9], Answer::Write(_)));
    rig.stop().await;
}

#[tokio::test]
async fn puts_of_a_run_keep_their_own_timestamp_and_time_to_live() {
    let rig = Rig::start().await;
    let fields = [(i64::MAX, None), (i64::MIN, Some(3_600_000)), (-1, Some(0)), (7, None)];
    let keys = keys_of(0, 3, 0, fields.len());
    let puts = (0..).zip(keys.iter().zip(fields)).map(|(id, (key, (timestamp_ms, ttl_ms)))| {
        ask(id, Operation::Put(PutRequest { timestamp_ms, ttl_ms, ..put(key, key) }))
    });
    exchange(&rig, puts.collect()).await;
    for (key, (timestamp_ms, ttl_ms)) in keys.iter().zip(fields) {
        let found = rig.kv().get(get(key)).await.unwrap().into_inner().found;
        let expected = (ttl_ms != Some(0)).then_some((timestamp_ms, ttl_ms.is_some()));
        assert_eq!(found.map(|it| (it.timestamp_ms, it.ttl_ms.is_some())), expected, "{key}");
    }
    rig.stop().await;
}

#[tokio::test]
async fn a_full_index_refuses_only_the_new_keys_of_a_run_and_keeps_the_order() {
    let rig = Rig::with(|settings| settings.index_memory = 64 << 10).await;
    let key = |number: u64| format!("key-{number:0100}");
    let fill = (0..2000).map(|id| ask(id, Operation::Put(put(&key(id), "v"))));
    exchange(&rig, fill.collect()).await;
    let puts = (0..600).map(|id| {
        let key = if id % 2 == 0 { key(0) } else { key(10_000 + id) };
        ask(id, Operation::Put(put(&key, "w")))
    });
    let mut offsets = Vec::new();
    for (id, answer) in exchange(&rig, puts.collect()).await {
        match answer {
            Answer::Write(written) if id % 2 == 0 => offsets.push(written.offset),
            other => assert_eq!((id % 2, refusal(&other).code.as_str()), (1, "index_memory")),
        }
    }
    assert!(offsets.is_sorted(), "{offsets:?}");
    rig.stop().await;
}

#[tokio::test]
async fn a_run_of_a_producer_is_applied_once_and_an_invalid_run_not_at_all() {
    let rig = Rig::start().await;
    let one = |key: &str| put_run_request::Put { key: key.to_owned().into(), ..Default::default() };
    let run = PutRunRequest {
        collection: "default".into(),
        partition: partition_of(b"k", 3),
        producer: Some(Producer { id: 7, ..Producer::default() }),
        puts: vec![one("k"), one("k")],
    };
    let invalid = [
        (PutRunRequest { puts: Vec::new(), ..run.clone() }, "invalid_argument"),
        (PutRunRequest { puts: vec![one("k"); 257], ..run.clone() }, "invalid_argument"),
        (PutRunRequest { producer: None, ..run.clone() }, "invalid_argument"),
        (PutRunRequest { puts: vec![one("k"), one("")], ..run.clone() }, "key_empty"),
        (PutRunRequest { partition: (run.partition + 1) % 3, ..run.clone() }, "wrong_partition"),
    ];
    for (run, code) in invalid {
        let answers = exchange(&rig, vec![ask(0, Operation::PutRun(run))]).await;
        assert_eq!(refusal(&answers[&0]).code, code);
    }
    let attempts = (0..2).map(|id| ask(id, Operation::PutRun(run.clone())));
    for (id, answer) in exchange(&rig, attempts.collect()).await {
        let Answer::PutRun(reply) = answer else { panic!("{answer:?}") };
        assert_eq!(reply.first.map(|it| (it.offset, it.duplicate)), Some((0, id == 1)));
        assert!(id == 1 || reply.existed == [false, true], "{:?}", reply.existed);
    }
    assert_eq!(rig.log_ends("default").await.iter().sum::<u64>(), 2);
    rig.stop().await;
}

#[tokio::test]
async fn run_of_changes_is_refused_with_each_obstacle_and_applied_once_without_them() {
    let rig = Rig::start().await;
    let partition = partition_of(b"k", 3);
    let names = (0..).map(|number| format!("k{number}"));
    let mut keys = names.filter(|key| partition_of(key.as_bytes(), 3) == partition);
    let mut change = |value: Option<&'static str>, condition| Change {
        key: keys.next().unwrap().into(),
        value: value.map(Into::into),
        condition,
        ..Change::default()
    };
    let absent = Some(Condition::IfAbsent(true));
    let (first, second, missing) =
        (change(Some(""), absent), change(Some("v"), absent), change(None, None));
    let too_many: Vec<_> = (0..1001).map(|_| change(Some("v"), None)).collect();
    let run = |id, changes: &[Change]| ChangeRunRequest {
        collection: "default".into(),
        partition,
        producer: Some(Producer { id, ..Producer::default() }),
        changes: changes.to_vec(),
    };
    let send = async |run| {
        exchange(&rig, vec![ask(0, Operation::ChangeRun(run))]).await.remove(&0).unwrap()
    };
    let both = [first.clone(), second.clone()];
    for (run, code) in [
        (run(7, &[]), "invalid_argument"),
        (run(7, &too_many), "invalid_argument"),
        (run(7, &[first.clone(), first.clone()]), "invalid_argument"),
        (run(7, &[Change { value: None, ..first.clone() }]), "invalid_argument"),
        (run(7, &[Change { ttl_ms: Some(9), ..missing.clone() }]), "invalid_argument"),
        (run(7, &[first.clone(), Change::default()]), "key_empty"),
        (ChangeRunRequest { producer: None, ..run(7, &both) }, "invalid_argument"),
        (ChangeRunRequest { partition: (partition + 1) % 3, ..run(7, &both) }, "wrong_partition"),
    ] {
        assert_eq!(refusal(&send(run).await).code, code);
    }
    for is_retry in [false, true] {
        let Answer::Write(reply) = send(run(7, &both)).await else { panic!("refused") };
        assert_eq!((reply.offset, reply.duplicate), (0, is_retry));
    }
    let blocked = run(8, &[Change { condition: None, ..first }, second, missing]);
    let answer = send(blocked.clone()).await;
    let listed = refusal(&answer).refused_changes.iter();
    let listed =
        listed.map(|it| (it.position, it.error.as_ref().map(|error| error.current_version)));
    assert_eq!(listed.collect::<Vec<_>>(), [(1, Some(Some(1))), (2, None)]);
    let again = send(blocked).await;
    assert_eq!(
        (&*refusal(&again).code, refusal(&again).refused_changes.len()),
        ("version_mismatch", 0)
    );
    assert!(matches!(send(run(9, &too_many[1..])).await, Answer::Write(_)));
    assert_eq!(rig.log_ends("default").await.iter().sum::<u64>(), 1002);
    rig.stop().await;
}
