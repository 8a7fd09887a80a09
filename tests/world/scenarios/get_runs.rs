//! Runs of gets in a cluster, and the confirmations of the leader that they wait for.

use std::{cell::Cell, collections::BTreeMap, ops::Range, time::Duration};

use prkdb_client::Put;
use prkdb_proto::v1::{
    self, ExchangeReply, ExchangeRequest, exchange_reply::Result as Answer,
    exchange_request::Operation, kv_client::KvClient,
};
use prkdb_types::limits::STREAM_CREDIT_BYTES;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep},
};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Streaming;

use super::{leader_of, reach, start_with_shards};
use crate::{
    history::{Did, History},
    hosts, network,
    run::Run,
    scheduler,
};

/// The delay of a slow link between nodes. It is longer than any delay between a client and a node.
const DELAY: Duration = Duration::from_millis(100);
/// Long enough for a request to reach a node, and much shorter than [`DELAY`].
const MOMENT: Duration = Duration::from_millis(20);
const KEYS: u64 = 3;

/// An exchange stream without the client, so that a scenario decides which requests are sent together.
struct Stream {
    requests: mpsc::UnboundedSender<ExchangeRequest>,
    replies: Streaming<ExchangeReply>,
}

/// The number in a key's value, or the code of an error.
type Outcome = Result<Option<u64>, String>;

impl Stream {
    async fn open(host: u8) -> Self {
        let mut kv = KvClient::connect(format!("http://{}", hosts::address(host))).await.unwrap();
        let (requests, queue) = mpsc::unbounded_channel();
        let replies = kv.exchange(UnboundedReceiverStream::new(queue)).await.unwrap().into_inner();
        Self { requests, replies }
    }

    fn send(&self, requests: impl IntoIterator<Item = ExchangeRequest>) {
        requests.into_iter().for_each(|request| self.requests.send(request).unwrap());
    }

    /// Returns the results in the next response, by ID.
    async fn next(&mut self) -> BTreeMap<u64, Outcome> {
        let number = |found: Option<v1::Value>| {
            Ok(found.map(|found| str::from_utf8(&found.value).unwrap().parse().unwrap()))
        };
        let reply = self.replies.message().await.unwrap().unwrap();
        match reply.result.unwrap() {
            Answer::GetRun(run) => {
                run.gets.into_iter().map(|it| (it.id, number(it.found))).collect()
            }
            Answer::Get(get) => [(reply.id, number(get.found))].into(),
            Answer::Error(error) => [(reply.id, Err(error.code))].into(),
            other => panic!("{other:?} is not the response to a get"),
        }
    }

    /// Waits for successful responses, and returns how many confirmations they have needed. The confirmations of a shard follow
    /// each other, and each takes at least [`DELAY`] of simulated time. So each pause of that length is one confirmation.
    async fn count_confirmations(&mut self, responses: usize) -> usize {
        let mut confirmations = 0;
        for _ in 0..responses {
            let began = Instant::now();
            for (id, outcome) in self.next().await {
                assert_eq!(outcome, Ok(Some(id % KEYS)));
            }
            confirmations += usize::from(began.elapsed() >= DELAY);
        }
        confirmations
    }
}

fn key(id: u64) -> String {
    (id % KEYS).to_string()
}

fn get(id: u64) -> ExchangeRequest {
    let get = v1::GetRequest { collection: "default".into(), key: key(id).into(), consistency: 0 };
    ExchangeRequest { id, timeout_ms: 0, operation: Some(Operation::Get(get)) }
}

fn get_run(ids: Range<u64>) -> ExchangeRequest {
    changed_run(ids, |_| {})
}

fn changed_run(ids: Range<u64>, change: impl FnOnce(&mut v1::GetRunRequest)) -> ExchangeRequest {
    let id = ids.start;
    let gets = ids.map(|id| v1::get_run_request::Get { id, key: key(id).into() }).collect();
    let mut run = v1::GetRunRequest { collection: "default".into(), consistency: 0, gets };
    change(&mut run);
    ExchangeRequest { id, timeout_ms: 0, operation: Some(Operation::GetRun(run)) }
}

/// Starts a cluster in which the value of each key is the key itself. Returns the leader of the first data shard.
async fn start_with_keys(run: &Run, shards: u32) -> u8 {
    // The time limit of a confirmation is derived from the election timeout, and must allow for the slow links.
    let election_timeout = (Duration::from_secs(8), Duration::from_secs(10));
    run.hosts.configure(|_, config| config.election_timeout = election_timeout);
    let client = start_with_shards(run, shards).await;
    for id in 0..KEYS {
        client.put(Put::new("default", key(id), key(id))).await.unwrap();
    }
    leader_of(&client, 1).await
}

/// Delays everything that the leader sends to other nodes.
fn slow_down(leader: u8) {
    network::slow_down((1..=3).map(|other| ((leader, other), DELAY)));
}

/// Each run used to have its own read barrier, so the second run waited for a second confirmation.
pub(super) async fn shared_confirmation(run: &Run) {
    let leader = start_with_keys(run, 1).await;
    for host in [leader, leader % 3 + 1] {
        let mut stream = Stream::open(host).await;
        stream.send([get(0)]);
        stream.next().await;
        slow_down(leader);
        stream.send([get_run(0..20), get_run(20..22), get(22), get_run(23..279)]);
        assert_eq!(stream.count_confirmations(4).await, 1, "runs that arrive together at {host}");
        stream.send([get(0), get_run(1..3)]);
        assert_eq!(stream.count_confirmations(2).await, 1, "a get and a run at {host}");
        let sender = stream.requests.clone();
        stream.send([get_run(0..2)]);
        let later = async {
            sleep(MOMENT).await;
            sender.send(get_run(2..4)).unwrap();
        };
        let (confirmations, ()) = tokio::join!(stream.count_confirmations(2), later);
        assert_eq!(confirmations, 2, "a run that arrives later at {host}");
        network::slow_down([]);
    }
}

/// Requests that cannot share a read barrier arrive between runs that can, and there are more gets than a stream may have in flight.
pub(super) async fn mixed_requests(run: &Run) {
    let leader = start_with_keys(run, 2).await;
    let mut stream = Stream::open(leader).await;
    // The IDs of each request begin at a multiple of 1,000.
    let full_runs = (10..16).map(|number| get_run(number * 1000..number * 1000 + 256));
    stream.send([
        get_run(0..5),
        changed_run(1000..1002, |run| run.collection = "nowhere".into()),
        get_run(2000..2005),
        changed_run(3000..3002, |run| run.consistency = 9),
        get_run(4000..4005),
        get_run(5000..5000),
        get_run(6000..6005),
        get_run(7000..7257),
        get_run(8000..8005),
        changed_run(9000..9003, |run| run.gets[1].key.clear()),
    ]);
    stream.send(full_runs.chain((16..20).map(|number| get(number * 1000))));
    let found = [0..5, 2000..2005, 4000..4005, 6000..6005, 8000..8005, 9000..9001, 9002..9003]
        .into_iter()
        .chain((10..16).map(|number| number * 1000..number * 1000 + 256))
        .flatten()
        .chain((16..20).map(|number| number * 1000));
    let mut expected: BTreeMap<u64, Outcome> = found.map(|id| (id, Ok(Some(id % KEYS)))).collect();
    expected.extend([1000, 1001].map(|id| (id, Err("collection_not_found".to_owned()))));
    expected.extend([3000, 3001, 5000, 7000].map(|id| (id, Err("invalid_argument".to_owned()))));
    expected.insert(9001, Err("key_empty".to_owned()));
    while !expected.is_empty() {
        let results = stream.next().await;
        let request = results.keys().next().unwrap() / 1000;
        for (id, outcome) in results {
            assert_eq!(id / 1000, request, "a response has the gets of two runs");
            assert_eq!(Some(outcome), expected.remove(&id), "get {id}");
        }
    }
}

/// A client does not take its responses. The values that the node reads meanwhile are in memory, so their size must be limited.
pub(super) async fn unread_responses(run: &Run) {
    const GETS: u64 = 64;
    const VALUE_BYTES: usize = 1_000_000;
    let client = start_with_shards(run, 1).await;
    client.put(Put::new("default", key(0), "0".repeat(VALUE_BYTES))).await.unwrap();
    let mut stream = Stream::open(1).await;
    stream.send((0..GETS).map(|number| get(number * KEYS)));
    sleep(Duration::from_secs(2)).await;
    // Only the gets that were read before this write return the large value.
    client.put(Put::new("default", key(0), "1")).await.unwrap();
    let mut bytes_ahead = 0;
    for _ in 0..GETS {
        let (_, outcome) = stream.next().await.pop_first().unwrap();
        bytes_ahead += if outcome.unwrap() == Some(0) { VALUE_BYTES } else { 0 };
    }
    // The transport's buffers hold some more.
    assert!((1..2 * STREAM_CREDIT_BYTES).contains(&bytes_ahead), "{bytes_ahead} bytes");
}

/// A follower waits for the read index of one run. Meanwhile a write is acknowledged, and then a second run arrives.
pub(super) async fn overlapping_runs(run: &Run) {
    let client = &start_with_shards(run, 1).await;
    let history = History::default();
    let writes = Cell::new(0);
    reach(run, &["runs_during_a_confirmation"], async || {
        let leader = leader_of(client, 1).await;
        let follower = leader % 3 + 1;
        let mut stream = Stream::open(follower).await;
        let write = async || {
            let value = writes.replace(writes.get() + 1);
            let begun = history.begin();
            client.put(Put::new("default", key(0), value.to_string())).await.unwrap();
            history.answered(&key(0), begun, Did::Put(value));
        };
        write().await;
        stream.send([get(0)]);
        stream.next().await.remove(&0).unwrap().unwrap();
        network::slow_down([((leader, follower), DELAY)]);
        // The follower gets the first read index before it applies the write.
        let disk = run.hosts.disk(follower);
        disk.before_each_sync(|| scheduler::pause(DELAY * 4));
        let sent = Instant::now();
        let mut begun = vec![history.begin()];
        stream.send([get_run(0..KEYS)]);
        sleep(MOMENT).await;
        write().await;
        begun.push(history.begin());
        stream.send([get_run(KEYS..2 * KEYS)]);
        run.count_up("runs_during_a_confirmation", (sent.elapsed() + MOMENT < DELAY).into());
        for _ in 0..begun.len() {
            for (id, outcome) in stream.next().await {
                let begun = begun[usize::from(id >= KEYS)];
                history.answered(&key(id), begun, Did::Got(outcome.unwrap()));
            }
        }
        disk.before_each_sync(hosts::wait_for_sync);
        network::slow_down([]);
    })
    .await;
    history.check().unwrap_or_else(|wrong| panic!("{wrong}"));
}
