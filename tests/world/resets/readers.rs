//! The programs that read and commit while their groups are reset.

use std::time::Duration;

use prkdb_client::{Client, ClientError, Consumer, ErrorCode, FetchedBatch, GroupConsumer};
use prkdb_proto::v1::{self, commit_events_request::Consumed, txn_client::TxnClient};
use tokio::time::{sleep, timeout};

use super::{CALL_TIMEOUT, COLLECTION, Group, PARTITIONS, RECORDS, Step, lose_responses, plan};
use crate::{
    chance, groups, hosts,
    run::{Run, refuse_internal},
    scheduler::now,
};

/// The session timeout and the processing timeout.
const SESSION: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub(super) enum Commits {
    Plain,
    InTransaction,
}

/// Runs one member after the other, each with a unique instance ID or without one. Never returns.
pub(super) async fn member(run: &Run, group: &Group, commits: Commits) {
    let client = run.hosts.client(CALL_TIMEOUT).await;
    loop {
        run.count("members");
        let instance = if chance::one_in(3) {
            String::new()
        } else {
            format!("pod-{}", run.counted("members"))
        };
        let builder = Consumer::builder()
            .group(group.name)
            .topics([COLLECTION])
            .instance_id(instance)
            .batch_records(3)
            // A failed read drops the earlier batches of `process`.
            .expect_drops()
            .commit_interval(Duration::from_millis(100))
            .session_timeout(SESSION)
            .processing_timeout(SESSION);
        if let Ok(mut member) = builder.join(&client).await.inspect_err(refuse_internal) {
            let work = async {
                loop {
                    match process(run, &client, group, &mut member, commits).await {
                        Ok(()) => {}
                        Err(error) if error.code() == ErrorCode::NotOwner => {
                            run.count("fenced_members");
                        }
                        Err(error) => assert!(error.is_retryable(), "a member has failed: {error}"),
                    }
                }
            };
            let _crashed = timeout(chance::millis(2000..9000), Box::pin(work)).await;
        }
        sleep(chance::millis(50..1500)).await;
    }
}

/// Reads a few batches, perhaps with a seek after each, and commits them.
async fn process(
    run: &Run,
    client: &Client,
    group: &Group,
    member: &mut GroupConsumer,
    commits: Commits,
) -> Result<(), ClientError> {
    let mut batches = Vec::new();
    for _ in 0..=chance::below(2) {
        let batch = member.next_batch().await?.unwrap();
        group.note(batch.partition, Step::Read(batch.base_offset()..batch.next_offset()), now());
        let position =
            if chance::one_in(5) { seek(run, group, member, &batch) } else { batch.next_offset() };
        if matches!(commits, Commits::Plain) {
            // The member's next commit covers this position.
            group.note(batch.partition, Step::Commit(batch.next_offset()), now());
            group.note(batch.partition, Step::Commit(position), now());
            batch.done();
        }
        batches.push(batch);
        sleep(chance::millis(50..300)).await;
    }
    if chance::one_in(15) {
        run.count("suspensions");
        sleep(SESSION * 3).await;
    }
    match commits {
        Commits::Plain => member.commit().await,
        Commits::InTransaction => {
            let mut transaction = client.begin();
            batches.iter().try_for_each(|batch| transaction.consumed(batch))?;
            if chance::one_in(8) {
                return transaction.rollback().await;
            }
            for batch in &batches {
                group.note(batch.partition, Step::Commit(batch.next_offset()), now());
            }
            transaction.commit().await.map(drop)
        }
    }
}

fn seek(run: &Run, group: &Group, member: &mut GroupConsumer, last: &FetchedBatch) -> u64 {
    let position = last.next_offset();
    let offset = (position + chance::below(16)).saturating_sub(8).min(RECORDS);
    let (situation, step) = if offset < position {
        ("seeks_back", Step::SeekBack(offset))
    } else {
        ("seeks_forward", Step::Read(position..offset))
    };
    run.count(situation);
    group.note(last.partition, step, now());
    member.seek(COLLECTION, last.partition, offset).unwrap();
    offset
}

/// Commits pages with `continues`, and looks up the group's offsets only after a failure. Never returns.
pub(super) async fn without_member(run: &Run, group: &Group) {
    let client = run.hosts.client(CALL_TIMEOUT).await;
    loop {
        sleep(chance::millis(50..500)).await;
        let Ok(fetched) = client.fetch_offsets(group.name, COLLECTION).await else { continue };
        let start = chance::one_of(&fetched.offsets);
        let mut page = v1::CommittedOffset {
            partition: start.partition,
            offset: start.offset,
            continues: None,
        };
        while page.offset < RECORDS {
            let from = page.offset;
            (page.continues, page.offset) = (Some(from), RECORDS.min(from + 1 + chance::below(4)));
            // A page that begins at the offset of a reset continues from that offset, even if it was read earlier.
            let steps = [Step::Read(from..page.offset), Step::Commit(page.offset)]
                .map(|step| group.note(page.partition, step, Duration::MAX));
            sleep(chance::millis(100..700)).await;
            let outcome = if chance::one_in(2) {
                Box::pin(commit(run, &client, group, page)).await
            } else {
                Box::pin(commit_in_transaction(run, group, page)).await
            };
            for index in steps.into_iter().filter(|_| outcome.is_some()) {
                group.steps.borrow_mut()[index].2 = now();
            }
            if outcome != Some(true) {
                break;
            }
        }
    }
}

/// Returns whether the commit was accepted; `None` if that is unknown.
async fn commit(
    run: &Run,
    client: &Client,
    group: &Group,
    page: v1::CommittedOffset,
) -> Option<bool> {
    let request = v1::CommitOffsetsRequest {
        group: group.name.to_owned(),
        collection: COLLECTION.to_owned(),
        offsets: vec![page],
        ..Default::default()
    };
    let loss =
        async { if chance::one_in(4) { lose_responses(run, group.name).await } else { None } };
    let (during_loss, result) = tokio::join!(loss, client.commit_offsets(request));
    match result.inspect_err(refuse_internal).map_err(|error| error.code()) {
        Ok(()) => {
            let stored =
                during_loss.and_then(|it| it.partitions[page.partition as usize].committed);
            run.count_up("lost_commit_responses", (stored == Some(page.offset)).into());
            Some(true)
        }
        Err(code @ (ErrorCode::OffsetsMoved | ErrorCode::GroupActive)) => {
            run.count_up("fenced_commits", (code == ErrorCode::OffsetsMoved).into());
            Some(false)
        }
        Err(_) => None,
    }
}

/// As [`commit`], with `Txn/CommitEvents` at any node.
async fn commit_in_transaction(
    run: &Run,
    group: &Group,
    page: v1::CommittedOffset,
) -> Option<bool> {
    let consumed = Consumed {
        collection: COLLECTION.to_owned(),
        collection_id: 0,
        partition: page.partition,
        from: page.continues.unwrap(),
        next: page.offset,
        continues: page.continues,
    };
    let request = v1::CommitEventsRequest {
        group: group.name.to_owned(),
        consumed: vec![consumed],
        ..Default::default()
    };
    let call = async {
        let address = format!("http://{}", hosts::address(run.hosts.any()));
        Some(TxnClient::connect(address).await.ok()?.commit_events(request).await)
    };
    match timeout(SESSION, call).await.ok()??.map_err(|status| status.code()) {
        Ok(_) => Some(true),
        Err(code @ (tonic::Code::Aborted | tonic::Code::FailedPrecondition)) => {
            run.count_up("fenced_transactions", (code == tonic::Code::Aborted).into());
            Some(false)
        }
        Err(_) => None,
    }
}

/// Checks that a new member reads every partition from the offset of a last reset.
pub(super) async fn assert_can_continue(client: &Client, group: &Group) {
    let mut request = plan(client, group.name, RECORDS - 1).await.unwrap();
    request.force = true;
    client.reset_consumer_offset(request).await.unwrap();
    let mut member = groups::join(client, group.name, COLLECTION).await;
    for _ in 0..PARTITIONS {
        let record = member.next().await.unwrap().unwrap();
        record.done();
        assert_eq!(record.offset, RECORDS - 1, "a commit has undone a reset");
    }
}
