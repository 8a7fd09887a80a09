//! What a node keeps for consumer groups: closed to clients, never short of memory, and seen in the metrics.

use prkdb_proto::v1::{
    CommitOffsetsRequest, CommitTxnRequest, CommittedOffset, DescribeGroupsRequest,
    DropCollectionRequest, ExpireRequest, FetchOffsetsRequest, JoinReply, JoinRequest,
    MetricsRequest, PartitionSet, TruncateCollectionRequest,
    commit_txn_request::{Change, Part},
    join_request::Begin,
};
use prkdb_testkit::wait_until_async;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use crate::{
    rig::{Rig, delete, put, refused},
    streams::{EVENTS, Producer, create},
};

const INTERNAL: &str = "__consumer_offsets";

/// A commit in the first partition.
fn committing(group: &str, offset: u64) -> CommitOffsetsRequest {
    CommitOffsetsRequest {
        group: group.to_owned(),
        collection: EVENTS.to_owned(),
        offsets: vec![CommittedOffset { partition: 0, offset, continues: None }],
        ..CommitOffsetsRequest::default()
    }
}

/// Notes how far a group without members is.
async fn commit(rig: &Rig, group: &str, offset: u64) -> Result<(), Status> {
    let asked = FetchOffsetsRequest { group: group.to_owned(), collection: EVENTS.to_owned() };
    let stored = rig.groups().fetch_offsets(asked).await.map(|reply| reply.into_inner().offsets);
    let mut request = committing(group, offset);
    request.offsets[0].continues = stored.unwrap_or_default().first().map(|it| it.offset);
    rig.groups().commit_offsets(request).await.map(drop)
}

/// What a member of a group begins with.
fn reading(group: &str) -> Begin {
    let collections = vec![EVENTS.to_owned()];
    Begin { group: group.to_owned(), collections, ..Begin::default() }
}

/// A node with ten records in one partition.
async fn with_records(index_memory: u64) -> Rig {
    let rig = Rig::with(|settings| settings.index_memory = index_memory).await;
    create(&rig, 1).await;
    Producer::open(&rig, EVENTS).await.unwrap().produce(0, 1, 10, 8).await;
    rig
}

#[tokio::test]
async fn a_group_that_is_named_often_is_described_once() {
    let rig = with_records(16 << 20).await;
    commit(&rig, "g", 3).await.unwrap();
    let request = DescribeGroupsRequest { groups: vec!["g".to_owned(); 1000] };
    assert_eq!(rig.groups().describe_groups(request).await.unwrap().into_inner().groups.len(), 1);
    rig.stop().await;
}

#[tokio::test]
async fn clients_write_nothing_into_what_the_node_keeps() {
    let rig = with_records(16 << 20).await;
    commit(&rig, "g", 3).await.unwrap();
    let collection = || INTERNAL.to_owned();
    let key = || b"gg".to_vec().into();
    let (mut kv, mut collections) = (rig.kv(), rig.collections());
    let mut put = put("gg", "x");
    put.collection = collection();
    let mut delete = delete("gg");
    delete.collection = collection();
    let expire = ExpireRequest {
        collection: collection(),
        key: key(),
        ttl_ms: Some(0),
        ..Default::default()
    };
    let changes = vec![Change { key: key(), value: None }];
    let part = Part { collection: collection(), changes, ..Part::default() };
    let transaction = CommitTxnRequest { parts: vec![part], ..CommitTxnRequest::default() };
    let truncate = TruncateCollectionRequest { name: collection(), ..Default::default() };
    for refusal in [
        kv.put(put).await.map(drop),
        kv.delete(delete).await.map(drop),
        kv.expire(expire).await.map(drop),
        rig.transactions().commit(transaction).await.map(drop),
        Producer::open(&rig, INTERNAL).await.map(drop),
        collections.truncate(truncate).await.map(drop),
        collections
            .drop(DropCollectionRequest { name: collection(), ..Default::default() })
            .await
            .map(drop),
    ] {
        refused(&refusal.unwrap_err(), Code::InvalidArgument, "invalid_argument");
    }
    let asked = FetchOffsetsRequest { group: "g".to_owned(), collection: EVENTS.to_owned() };
    let kept = rig.groups().fetch_offsets(asked).await.unwrap().into_inner();
    assert_eq!(kept.offsets, [CommittedOffset { partition: 0, offset: 3, continues: None }]);
    rig.stop().await;
}

#[tokio::test]
async fn a_commit_counts_from_the_owner_alone() {
    let rig = with_records(16 << 20).await;
    let begin =
        Begin { group: "g".to_owned(), collections: vec![EVENTS.to_owned()], ..Begin::default() };
    let (requests, queue) = mpsc::channel(1);
    requests.send(JoinRequest { begin: Some(begin), ..Default::default() }).await.unwrap();
    let mut replies = rig.groups().join(ReceiverStream::new(queue)).await.unwrap().into_inner();
    let joined = replies.message().await.unwrap().unwrap();
    assert_eq!(joined.owned, [PartitionSet { collection: EVENTS.to_owned(), partitions: vec![0] }]);
    let commit = async |member: &str, offset| {
        let request = CommitOffsetsRequest {
            member: member.to_owned(),
            sequence: offset,
            ..committing("g", offset)
        };
        rig.groups().commit_offsets(request).await.map(drop)
    };
    commit(&joined.member, 5).await.unwrap();
    refused(&commit("another", 6).await.unwrap_err(), Code::Aborted, "not_owner");
    refused(&commit("", 7).await.unwrap_err(), Code::FailedPrecondition, "group_active");
    // One that was late changes nothing.
    commit(&joined.member, 4).await.unwrap();
    let asked = FetchOffsetsRequest { group: "g".to_owned(), collection: EVENTS.to_owned() };
    let kept = rig.groups().fetch_offsets(asked).await.unwrap().into_inner();
    assert_eq!(kept.offsets, [CommittedOffset { partition: 0, offset: 5, continues: None }]);
    rig.stop().await;
}

/// The stream of a member, and the end by which it is kept open.
type Member = (mpsc::Sender<JoinRequest>, tonic::Streaming<JoinReply>);

async fn join(rig: &Rig, begin: Begin) -> Result<(Member, JoinReply), Status> {
    let (requests, queue) = mpsc::channel(1);
    requests.send(JoinRequest { begin: Some(begin), ..Default::default() }).await.unwrap();
    let mut replies = rig.groups().join(ReceiverStream::new(queue)).await?.into_inner();
    let joined = replies.message().await?.unwrap();
    Ok(((requests, replies), joined))
}

#[tokio::test]
async fn a_late_commit_changes_nothing_when_the_member_has_its_partition_again() {
    let rig = Rig::with(|_| {}).await;
    create(&rig, 2).await;
    Producer::open(&rig, EVENTS).await.unwrap().produce(1, 1, 10, 8).await;
    let commit = async |member: &JoinReply, sequence, offset| {
        let offsets = vec![CommittedOffset { partition: 1, offset, continues: None }];
        let member = member.member.clone();
        let request = CommitOffsetsRequest { member, sequence, offsets, ..committing("g", 0) };
        rig.groups().commit_offsets(request).await.unwrap();
        let asked = FetchOffsetsRequest { group: "g".to_owned(), collection: EVENTS.to_owned() };
        rig.groups().fetch_offsets(asked).await.unwrap().into_inner().offsets[0].offset
    };
    let next = async |(_, replies): &mut Member| replies.message().await.unwrap().unwrap();
    let (mut slow, first) = join(&rig, reading("g")).await.unwrap();
    assert_eq!(commit(&first, 7, 2).await, 2);
    let (mut other, second) = join(&rig, reading("g")).await.unwrap();
    let released = next(&mut slow).await.revoked;
    slow.0.send(JoinRequest { released: released.clone(), ..Default::default() }).await.unwrap();
    assert_eq!(next(&mut other).await.owned, released);
    assert_eq!(commit(&second, 1, 9).await, 9);
    other.0.send(JoinRequest { leave: true, ..Default::default() }).await.unwrap();
    while other.1.message().await.unwrap().is_some() {}
    // A new stream of the member does not forget its commits.
    let (_stay, back) =
        join(&rig, Begin { member: first.member.clone(), ..reading("g") }).await.unwrap();
    assert_eq!(back, first);
    assert_eq!(commit(&first, 7, 2).await, 9, "the first attempt arrives after its repeat");
    assert_eq!(commit(&first, 8, 5).await, 5, "the owner may go back");
    rig.stop().await;
}

#[tokio::test]
async fn an_instance_that_was_cut_off_does_not_put_its_replacement_out() {
    let rig = with_records(16 << 20).await;
    let begin = |member: &str| Begin {
        instance_id: "pod-0".to_owned(),
        member: member.to_owned(),
        ..reading("g")
    };
    let ((_cut, mut replies), first) = join(&rig, begin("")).await.unwrap();
    let (_stay, second) = join(&rig, begin("")).await.unwrap();
    assert_eq!(second.owned, first.owned);
    let ended = replies.message().await.unwrap_err();
    refused(&ended, Code::Aborted, "instance_taken");
    // The first one was cut off, and has not heard of it.
    let back = join(&rig, begin(&first.member)).await.map(drop).unwrap_err();
    refused(&back, Code::Aborted, "instance_taken");
    // The second one comes back under its name.
    let (_stay, again) = join(&rig, begin(&second.member)).await.unwrap();
    assert_eq!((again.member, again.owned), (second.member, second.owned));
    rig.stop().await;
}

#[tokio::test]
async fn members_that_died_with_the_node_are_out_after_their_session() {
    let rig = with_records(16 << 20).await;
    let begin = Begin { session_ms: 1000, ..reading("g") };
    let (requests, queue) = mpsc::channel(1);
    requests.send(JoinRequest { begin: Some(begin), ..Default::default() }).await.unwrap();
    let mut replies = rig.groups().join(ReceiverStream::new(queue)).await.unwrap().into_inner();
    replies.message().await.unwrap().unwrap();
    let rig = rig.kill().await.start().await;
    // A commit from outside looks at nobody's time: it is refused until the node has put the member out by itself.
    wait_until_async("the session of the member ends", async || {
        let Err(refusal) = commit(&rig, "g", 5).await else { return true };
        refused(&refusal, Code::FailedPrecondition, "group_active");
        false
    })
    .await;
    rig.stop().await;
}

#[tokio::test]
#[ignore = "slow"]
async fn groups_commit_where_the_key_index_takes_no_more_keys() {
    let rig = with_records(64 << 10).await;
    let mut number = 0;
    let full = loop {
        match rig.kv().put(put(&format!("key-{number:0100}"), "v")).await {
            Ok(_) => number += 1,
            Err(status) => break status,
        }
        assert!(number < 100_000, "the limit is never met");
    };
    refused(&full, Code::ResourceExhausted, "index_memory");
    for group in 0..20 {
        commit(&rig, &format!("group-{group}"), 10).await.unwrap();
    }
    rig.stop().await;
}

#[tokio::test]
#[ignore = "slow"]
async fn the_lag_of_a_group_is_told_without_members_and_for_so_many_groups() {
    let rig = with_records(16 << 20).await;
    commit(&rig, "billing", 3).await.unwrap();
    let told = async || {
        let text = rig.admin().metrics(MetricsRequest {}).await.unwrap().into_inner().exposition;
        let lags = text.lines().filter(|line| line.starts_with("prkdb_group_lag{"));
        lags.map(str::to_owned).collect::<Vec<_>>()
    };
    assert_eq!(told().await, ["prkdb_group_lag{group=\"billing\"} 7"]);
    for group in 0..1010 {
        commit(&rig, &format!("many-{group:04}"), 9).await.unwrap();
    }
    // The group that committed last has a figure of its own, though it is the last of the alphabet.
    commit(&rig, "payments", 5).await.unwrap();
    let lags = told().await;
    assert_eq!(lags.len(), 1000);
    assert!(lags.contains(&"prkdb_group_lag{group=\"payments\"} 5".to_owned()));
    // The sum has billing, which has been idle longest, and twelve groups that are one behind each.
    assert!(lags.contains(&"prkdb_group_lag{group=\"\"} 19".to_owned()), "{:?}", lags.first());
    rig.stop().await;
}
