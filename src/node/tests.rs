//! Shards behind real consensus on one machine, without services.

use std::sync::Arc;

use bytes::Bytes;
use prkdb_storage::{
    kv::catalog::CollectionEntry,
    log::entry::Write,
    sequencer::{Condition, WriteRequest},
};
use prkdb_types::{
    CollectionName, CollectionSettings, ErrorCode, ProducerStamp, ShardCommand,
    command::{PartitionPlace, PartitionPut, ShardChange},
};

use super::{
    core::Submission, outcome::Reply, proposer::queue::Flow, raft::ProposalEnd, testing::Running, *,
};

impl Running {
    fn write(&self, request: WriteRequest) -> Result<outcome::Written, outcome::Failure> {
        self.runtime.block_on(self.node.write(1, request, None))
    }
}

fn host_partition() -> WriteRequest {
    let put = PartitionPut {
        partition: 1,
        collection: 1,
        number: 0,
        key_index: true,
        ..PartitionPut::default()
    };
    let change = Some(ShardChange::PartitionPut(put));
    let commands = vec![ShardCommand { id: 1, version: 1, change }];
    WriteRequest::Control { commands, timestamp_ms: 0 }
}

fn put(key: &'static [u8], value: &'static [u8], sequence: i32) -> WriteRequest {
    WriteRequest::Put {
        partition: 1,
        collection: 1,
        key: Bytes::from_static(key),
        value: Bytes::from_static(value),
        timestamp_ms: 7,
        producer: Some(ProducerStamp { id: 5, epoch: 0, base_sequence: sequence }),
        condition: Condition::None,
        ttl: None,
        headers: Vec::new(),
    }
}

#[test]
fn what_is_acknowledged_is_there_after_a_restart_and_a_repeat_gets_the_first_answer() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path());
    running.write(host_partition()).unwrap();
    let first = running.write(put(b"k", b"v", 0)).unwrap();
    assert_eq!((first.base_offset, first.kind), (0, outcome::WrittenKind::Appended));
    let second = running.write(put(b"k", b"w", 1)).unwrap();
    assert_eq!(second.base_offset, 1);
    assert_eq!(second.replaced.map(|leaf| leaf.version), Some(0));
    running.stop();

    let running = Running::start(dir.path());
    let shard = &running.node.shard(1).unwrap().shard;
    assert_eq!(shard.get(1, b"k").unwrap().unwrap().value, &b"w"[..]);
    let again = running.write(put(b"k", b"v", 0)).unwrap();
    assert_eq!((again.base_offset, again.kind), (0, outcome::WrittenKind::Duplicate));
    assert_eq!(again.revision, first.revision);
    let gap = running.write(put(b"k", b"x", 9)).unwrap_err();
    assert_eq!(gap.code, ErrorCode::OutOfOrder);
    running.stop();
}

#[test]
fn a_write_that_comes_before_its_partition_is_one_to_repeat() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path());
    let row = |version, is_dropped| CollectionEntry {
        id: 1,
        version,
        name: CollectionName::parse("orders").unwrap(),
        settings: CollectionSettings::with_partitions(1),
        created_ms: 0,
        partitions: vec![PartitionPlace { partition: 1, number: 0, shard: 1 }],
        is_dropped,
        layout: prkdb_storage::kv::layout::Layout::default(),
    };
    let write_row = |version, is_dropped| {
        let commands = vec![row(version, is_dropped).command()];
        let request = WriteRequest::Control { commands, timestamp_ms: 0 };
        running.runtime.block_on(running.node.write(0, request, None)).unwrap();
    };
    let refused = || {
        let failure = running.write(put(b"k", b"v", 0)).unwrap_err();
        assert_eq!(failure.outcome, outcome::Outcome::NotApplied);
        (failure.code, failure.message.into_owned())
    };
    assert_eq!(refused().0, ErrorCode::PartitionNotFound, "nobody knows of it");

    // The catalogue has the partition, but the shard gets no command.
    write_row(1, false);
    let message = "partition 0 of collection 'orders' is being created".to_owned();
    assert_eq!(refused(), (ErrorCode::NoLeader, message));
    write_row(2, true);
    assert_eq!(refused().0, ErrorCode::PartitionNotFound, "it was dropped");

    running.write(host_partition()).unwrap();
    running.write(put(b"k", b"v", 0)).unwrap();
    running.stop();
}

#[test]
fn concurrent_writers_are_gathered_and_all_answered() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path());
    running.write(host_partition()).unwrap();
    let node = Arc::clone(&running.node);
    let offsets = running.runtime.block_on(async move {
        let mut tasks = tokio::task::JoinSet::new();
        for writer in 0..200u64 {
            let node = Arc::clone(&node);
            tasks.spawn(async move {
                let request = WriteRequest::Put {
                    partition: 1,
                    collection: 1,
                    key: Bytes::from(format!("key-{writer}")),
                    value: Bytes::from(vec![1; 100]),
                    timestamp_ms: 7,
                    producer: None,
                    condition: Condition::IfAbsent,
                    ttl: None,
                    headers: Vec::new(),
                };
                node.write(1, request, None).await.unwrap().base_offset
            });
        }
        let mut offsets = tasks.join_all().await;
        offsets.sort_unstable();
        offsets
    });
    assert_eq!(offsets, (0..200).collect::<Vec<u64>>());
    assert_eq!(running.node.shard(1).unwrap().shard.keys(1), 200);
    running.stop();
}

#[test]
fn after_a_void_entry_the_chain_goes_on_in_the_same_term() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path());
    running.write(host_partition()).unwrap();
    running.write(put(b"k", b"1", 0)).unwrap();
    let shard = &running.node.shard(1).unwrap();
    let term = shard.term();
    // Takes the number that the sequencer gives next: the sequencer's entry will be void.
    let write = Arc::new(Write {
        sequencer_term: term,
        sequence: shard.shard.last_sequence(term) + 1,
        append_time_ms: 0,
        frames: Vec::new(),
    });
    let (ended, end) = std::sync::mpsc::channel();
    let end_of_write = Box::new(move |end| ended.send(end).unwrap());
    running.runtime.block_on(shard.group.propose(term, write, end_of_write));
    assert!(matches!(end.recv().unwrap(), ProposalEnd::Applied(applied) if !applied.is_void));

    let refused = running.write(put(b"k", b"2", 1)).unwrap_err();
    assert_eq!(
        (refused.code, refused.outcome),
        (ErrorCode::NoLeader, outcome::Outcome::NotApplied)
    );
    let written = running.write(put(b"k", b"2", 1)).unwrap();
    assert_eq!((written.base_offset, shard.term()), (1, term));
    running.stop();
}

#[test]
fn a_small_write_does_not_wait_behind_the_backlog_of_another_flow() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path());
    running.write(host_partition()).unwrap();
    let node = Arc::clone(&running.node);
    // This is one task on the only thread, so nothing is decided until all writes are queued.
    let answers = running.runtime.spawn(async move {
        let (loader, caller) = (Flow::new(), Flow::new());
        let submit = |flow, key: String, bytes: usize| {
            let (answer, answered) = tokio::sync::oneshot::channel();
            let request = WriteRequest::Put {
                partition: 1,
                collection: 1,
                key: Bytes::from(key),
                value: Bytes::from(vec![1; bytes]),
                timestamp_ms: 7,
                producer: None,
                condition: Condition::None,
                ttl: None,
                headers: Vec::new(),
            };
            let reply: Reply = Box::new(move |result| answer.send(result).unwrap());
            let bytes = bytes as u64;
            node.submit(
                1,
                Submission {
                    routes: Vec::new(),
                    request,
                    from: flow,
                    bytes,
                    term: None,
                    deadline: None,
                    may_arrive_again: false,
                    refusal: None,
                    reply,
                },
            );
            answered
        };
        let mut answers: Vec<_> =
            (0..32).map(|number| submit(loader, format!("large-{number}"), 1 << 20)).collect();
        answers.push(submit(caller, "small".to_owned(), 100));
        answers
    });
    let offsets: Vec<u64> = running.runtime.block_on(async {
        let mut offsets = Vec::new();
        for answer in answers.await.unwrap() {
            offsets.push(answer.await.unwrap().unwrap().base_offset);
        }
        offsets
    });
    assert!(offsets[..32].is_sorted(), "a flow keeps its order: {offsets:?}");
    assert_eq!(offsets[32], 0, "before all of them");
    running.stop();
}

#[test]
fn a_shard_applies_on_the_thread_that_syncs_only_while_it_has_one_replica() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path());
    running.write(host_partition()).unwrap();
    let (handle, mut sequences) = (running.node.shard(1).unwrap(), 0..);
    let mut is_applied_by_flusher = || {
        let (answer, answered) = std::sync::mpsc::channel();
        let sequence = sequences.next().unwrap();
        let write = Submission {
            request: put(b"k", b"v", sequence),
            routes: Vec::new(),
            from: Flow::Node,
            bytes: 0,
            term: None,
            deadline: None,
            may_arrive_again: false,
            refusal: None,
            reply: Box::new(move |result| answer.send((result, std::thread::current())).unwrap()),
        };
        handle.group.run_here(|| running.node.submit(1, write));
        let (written, thread) = answered.recv().unwrap();
        let written = written.unwrap();
        assert_eq!(written.base_offset, u64::try_from(sequence).unwrap());
        assert_eq!(handle.shard.waits_for_sync_of(written.revision), None);
        assert_eq!(handle.shard.leaf(1, b"k").unwrap().version, written.base_offset);
        thread.name() == Some("flush-1")
    };
    prkdb_testkit::wait_until("the flusher applies a write", &mut is_applied_by_flusher);

    // The new replica does not vote, and never answers.
    let absent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = absent.local_addr().unwrap().to_string();
    let member = raft::Member { node_id: 2, address, ..raft::Member::default() };
    let change = raft::Change::AddLearners([(2, member)].into());
    // The guard keeps the reconciler from removing a replica whose node is not a member.
    let guard = running.runtime.block_on(handle.group.begin_change()).unwrap();
    running.runtime.block_on(guard.apply(change)).unwrap();
    assert!((0..10).all(|_| !is_applied_by_flusher()));
}
