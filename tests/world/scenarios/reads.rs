//! Reads of every kind, at a node that does not have the last acknowledged write.

use std::time::Duration;

use futures_util::future::join_all;
use prkdb_client::{
    Client, ClientError, ClientOptions, CollectionChanges, Consistency, Get, MultiGet, Put, Scan,
    Transport, wire,
};
use prkdb_proto::v1::{self, commit_events_request::Consumed, txn_client::TxnClient};
use tokio::time::timeout;

use super::{leader_of, reach, start_with_shards};
use crate::{
    hosts, network, operator,
    run::{Run, refuse_internal},
    scheduler,
};

#[derive(Clone, Copy, Debug)]
enum Read {
    Get(Transport),
    /// The last of several concurrent gets, after a stale one.
    SharedGet,
    MultiGet(Transport),
    Scan,
}

/// One kind of read at one node. Its client has never written, so it does not know the leader.
struct Reader {
    read: Read,
    consistency: Consistency,
    client: Client,
}

impl Reader {
    async fn connect(host: u8, read: Read, consistency: Consistency) -> Self {
        let mut options = ClientOptions::at(&hosts::address(host)).unwrap();
        options.retries = 0;
        if let Read::Get(transport) | Read::MultiGet(transport) = read {
            options.transport = transport;
        }
        Self { read, consistency, client: Client::connect(options).await.unwrap() }
    }

    async fn read(&self) -> Result<Option<u64>, ClientError> {
        let Self { read, consistency, ref client } = *self;
        Ok(match read {
            Read::Get(_) => {
                let get = Get::new("default", "key").consistency(consistency);
                client.get(get).await?.value.map(|value| value.version)
            }
            Read::SharedGet => {
                let get = |(key, level)| client.get(Get::new("default", key).consistency(level));
                let stale = ("key", Consistency::Stale);
                let gets = [
                    stale,
                    stale,
                    ("absent", consistency),
                    ("absent", consistency),
                    ("key", consistency),
                ];
                let mut reads = join_all(gets.map(get)).await;
                reads.pop().unwrap()?.value.map(|value| value.version)
            }
            Read::MultiGet(_) => {
                let get = MultiGet::new("default", vec!["absent".into(), "key".into()]);
                let mut reads = client.multi_get(get.consistency(consistency)).await?;
                assert!(reads[0].value.is_none(), "a multi-get returns the value of another key");
                reads.remove(1).value.map(|value| value.version)
            }
            Read::Scan => {
                let mut rows = client.scan(Scan::new("default").consistency(consistency)).await?;
                rows.next_row().await?.map(|row| row.version)
            }
        })
    }
}

/// Causes a fault, writes through another node, and then reads at `host` at once. Returns the numbers of consistent reads that
/// succeeded and that failed. Both are 0 unless a stale read shows that the node was behind.
async fn read_after_write(run: &Run, host: u8, fault: impl FnOnce()) -> (usize, usize) {
    let mut readers =
        vec![Reader::connect(host, Read::Get(Transport::Stream), Consistency::Stale).await];
    let gets = [Transport::Stream, Transport::Unary].map(|it| [Read::Get(it), Read::MultiGet(it)]);
    for read in gets.into_iter().flatten().chain([Read::SharedGet, Read::Scan]) {
        for consistency in [Consistency::Linearizable, Consistency::Follower] {
            readers.push(Reader::connect(host, read, consistency).await);
        }
    }
    let writer = run.hosts.client(None).await;
    fault();
    let version = writer.put(Put::new("default", "key", "value")).await.unwrap().offset;
    let mut results = join_all(readers.iter().map(Reader::read)).await;
    let is_behind = results.remove(0).unwrap() < Some(version);
    for (Reader { read, consistency, .. }, result) in readers[1..].iter().zip(&results) {
        match result {
            Ok(found) => assert_eq!(
                *found,
                Some(version),
                "a read misses an acknowledged write: {read:?}, {consistency:?}"
            ),
            Err(error) => refuse_internal(error),
        }
    }
    let succeeded = results.iter().flatten().count();
    if is_behind { (succeeded, results.len() - succeeded) } else { (0, 0) }
}

pub(super) async fn nodes_that_are_behind(run: &Run) {
    let client = &start_with_shards(run, 1).await;
    // The follower knows that the write is committed, but has not applied it.
    reach(run, &["reads_at_slow_follower"], async || {
        let follower = leader_of(client, 1).await % 3 + 1;
        let disk = run.hosts.disk(follower);
        let fault = || disk.before_each_sync(|| scheduler::pause(Duration::from_millis(400)));
        let (succeeded, _) = read_after_write(run, follower, fault).await;
        run.count_up("reads_at_slow_follower", succeeded);
        disk.before_each_sync(hosts::wait_for_sync);
    })
    .await;
    for (situation, is_leader) in
        [("reads_at_partitioned_follower", false), ("reads_at_deposed_leader", true)]
    {
        reach(run, &[situation], async || {
            operator::await_healthy(run).await;
            let leader = leader_of(client, 1).await;
            let host = if is_leader { leader } else { leader % 3 + 1 };
            let fault = || network::cut((1..=3).flat_map(|other| [(host, other), (other, host)]));
            let (succeeded, failed) = read_after_write(run, host, fault).await;
            run.count_up(situation, succeeded + failed);
            network::cut([]);
        })
        .await;
    }
}

/// A transaction commits an offset of a new partition, at a node whose catalogue does not have that partition yet.
pub(super) async fn commit_with_an_old_catalogue(run: &Run) {
    let client = &start_with_shards(run, 1).await;
    let key_index = wire::KeyIndex::Off.into();
    let settings = wire::CollectionSettings { partitions: 1, key_index, ..Default::default() };
    client.create_collection("input", settings).await.unwrap();
    let host = leader_of(client, 0).await % 3 + 1;
    // The follower applies the creation meanwhile.
    tokio::time::sleep(Duration::from_secs(2)).await;
    network::cut((1..=3).flat_map(|other| [(host, other), (other, host)]));
    let changes = CollectionChanges { partitions: Some(2), ..CollectionChanges::default() };
    client.alter_collection("input", changes).await.unwrap();
    let consumed =
        vec![Consumed { collection: "input".into(), partition: 1, ..Default::default() }];
    let request = v1::CommitEventsRequest { group: "g".into(), consumed, ..Default::default() };
    let mut stale = TxnClient::connect(format!("http://{}", hosts::address(host))).await.unwrap();
    if let Ok(reply) = timeout(Duration::from_secs(10), stale.commit_events(request)).await {
        assert_ne!(reply.unwrap_err().code(), tonic::Code::NotFound);
    }
    network::cut([]);
}
