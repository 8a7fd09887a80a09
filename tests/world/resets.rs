//! An operator resets groups while members, workers and readers without a member keep committing.
//!
//! After the last acknowledged reset to R, every record from R up to the committed offset must have been returned to, or skipped
//! with `seek` by, a read that continued from R.

mod commits;
mod readers;
mod reports;

use std::{cell::RefCell, ops::Range, time::Duration};

use futures_util::{FutureExt as _, future::join_all};
use prkdb_client::{
    Client, ClientError, ErrorCode, Outcome, Producer, ProducerOptions, Record,
    wire::{
        self,
        plan_offset_reset_request::{Destination, Scope},
    },
};
use tokio::time::{sleep, timeout};

use self::readers::Commits;
use crate::{
    chance, faults, hosts, log,
    network::{self, Direction},
    operator,
    run::{HEALING_TIME_MAX, Run, refuse_internal},
    scheduler,
};

/// The seeds of CI must reach each of these.
pub(crate) const SITUATIONS: [&str; 19] = [
    "forced_resets",
    "unforced_resets",
    "refused_resets",
    "progress_after_reset",
    "fenced_commits",
    "fenced_transactions",
    "fenced_members",
    "seeks_forward",
    "seeks_back",
    "suspensions",
    "lost_commit_responses",
    "lost_join_responses",
    "rejoins_during_reset",
    "reported_kafka_members",
    "in_range",
    "out_of_range",
    "added_out_of_range",
    "partly_changed_commits",
    "partly_outdated_commits",
];

const COLLECTION: &str = "input";
const PARTITIONS: u32 = 2;
/// The records of each partition. The readers are too slow to reach the end between two resets.
const RECORDS: u64 = 200;
const WORK_TIME: Duration = Duration::from_secs(6);
const CALL_TIMEOUT: Option<Duration> = Some(Duration::from_secs(3));

/// Something that a program has done in a partition.
#[derive(Debug)]
enum Step {
    /// It has received these records, or has skipped them with `seek`.
    Read(Range<u64>),
    SeekBack(u64),
    /// It has requested the commit of this offset.
    Commit(u64),
}

struct Group {
    name: &'static str,
    /// Each step with its partition, and the time until which it counts for a reset that begins.
    steps: RefCell<Vec<(Step, u32, Duration)>>,
}

/// An acknowledged reset of all partitions to one offset.
#[derive(Clone, Copy, Debug)]
struct Reset {
    offset: u64,
    began: Duration,
}

pub(crate) async fn live(run: &Run) {
    run.hosts.configure(|host, config| config.kafka.listen = vec![hosts::kafka_address(host)]);
    run.hosts.all().into_iter().for_each(|host| run.hosts.start(host, false));
    let lived = timeout(WORK_TIME + HEALING_TIME_MAX, Box::pin(work(run))).await;
    assert!(lived.is_ok(), "waited in vain until the groups are checked");
}

async fn work(run: &Run) {
    operator::await_healthy(run).await;
    let client = run.hosts.client(None).await;
    create(&client, COLLECTION, PARTITIONS).await;
    append(&client, COLLECTION, 0..PARTITIONS, RECORDS).await;
    let groups = ["members", "readers"].map(|name| Group { name, steps: RefCell::default() });
    for group in &groups {
        let plan = plan(&client, group.name, 0).await.unwrap();
        client.reset_consumer_offset(plan).await.unwrap();
    }
    let [members, readers] = &groups;
    let mixed = chance::one_of(&[members, readers]);
    let programs = join_all([
        readers::member(run, members, Commits::Plain).boxed_local(),
        readers::member(run, members, Commits::InTransaction).boxed_local(),
        readers::without_member(run, readers).boxed_local(),
        readers::without_member(run, mixed).boxed_local(),
    ]);
    let faults = async {
        let fault = async {
            sleep(chance::millis(0..3000)).await;
            faults::cause_some(run, chance::below(2)).await;
        };
        tokio::join!(fault, sleep(WORK_TIME));
        operator::await_healthy(run).await;
        run.end();
    };
    let operators = join_all([
        faults.boxed_local(),
        members.operate(run).boxed_local(),
        readers.operate(run).boxed_local(),
    ]);
    tokio::select! {
        _ = programs => {}
        _ = operators => {}
    }
    for group in &groups {
        Box::pin(readers::assert_can_continue(&client, group)).await;
    }
    Box::pin(reports::check_kafka_member(run)).await;
    Box::pin(reports::check_out_of_range(run, &client)).await;
    Box::pin(reports::check_moving_log_start(&client)).await;
    Box::pin(reports::check_expiring(&client)).await;
    Box::pin(commits::check_several_partitions(run, &client)).await;
    Box::pin(reports::check_removed_commit(run)).await;
}

async fn create(client: &Client, name: &str, partitions: u32) {
    let key_index = wire::KeyIndex::Off.into();
    let settings = wire::CollectionSettings { partitions, key_index, ..Default::default() };
    client.create_collection(name, settings).await.unwrap();
}

/// Appends a number of records to each of some partitions.
async fn append(client: &Client, name: &str, partitions: Range<u32>, count: u64) {
    let options = ProducerOptions { batch_records: 20, ..ProducerOptions::default() };
    let producer = Producer::open(client, name, options).await.unwrap();
    for partition in partitions {
        for _ in 0..count {
            let _delivery =
                producer.enqueue(Record::new(b"record").partition(partition)).await.unwrap();
        }
    }
    producer.close().await.unwrap();
}

async fn plan(
    client: &Client,
    group: &str,
    offset: u64,
) -> Result<wire::ResetConsumerOffsetRequest, ClientError> {
    let request = wire::PlanOffsetResetRequest {
        group: group.to_owned(),
        scopes: vec![Scope { collection: COLLECTION.to_owned(), partitions: Vec::new() }],
        destination: Some(Destination::Offset(offset)),
        allow_new: true,
        strict: false,
    };
    let offsets = client.plan_offset_reset(request).await?.offsets;
    Ok(wire::ResetConsumerOffsetRequest { group: group.to_owned(), offsets, ..Default::default() })
}

/// Loses the responses that all clients are about to get. Returns the state of a group just before the clients notice.
async fn lose_responses(run: &Run, group: &str) -> Option<wire::GroupDescription> {
    network::hold(Direction::Responses);
    sleep(Duration::from_millis(60)).await;
    let describe = async {
        let observer = run.hosts.client(CALL_TIMEOUT).await;
        observer.describe_groups(vec![group.to_owned()]).await.ok()?.pop()
    };
    let described = timeout(Duration::from_millis(200), Box::pin(describe)).await;
    network::disconnect_clients().await;
    described.ok().flatten()
}

impl Group {
    /// Records a step, and returns its index.
    fn note(&self, partition: u32, step: Step, until: Duration) -> usize {
        log::note(&format!("{}/{partition}: {step:?}", self.name));
        let mut steps = self.steps.borrow_mut();
        steps.push((step, partition, until));
        steps.len() - 1
    }

    /// Resets the group and checks its offsets, until the run ends.
    async fn operate(&self, run: &Run) {
        let client = run.hosts.client(CALL_TIMEOUT).await;
        let mut last = Some(Reset { offset: 0, began: Duration::ZERO });
        while !run.is_ending() {
            for _ in 0..2 + chance::below(6) {
                sleep(chance::millis(100..400)).await;
                let fetched =
                    client.fetch_offsets(self.name, COLLECTION).await.inspect_err(refuse_internal);
                let Some((reset, fetched)) = last.zip(fetched.ok()) else { continue };
                assert_eq!(fetched.offsets.len(), PARTITIONS as usize);
                for commit in fetched.offsets {
                    self.check(reset, commit.partition, commit.offset);
                    run.count_up("progress_after_reset", (commit.offset > reset.offset).into());
                }
            }
            match Box::pin(self.reset(run, &client)).await.inspect_err(refuse_internal) {
                Ok(reset) => last = Some(reset),
                Err(error)
                    if matches!(error.code(), ErrorCode::GroupActive | ErrorCode::OffsetsMoved) =>
                {
                    run.count("refused_resets");
                }
                Err(error) if error.outcome() == Some(Outcome::NotApplied) => {}
                Err(_) => last = None,
            }
        }
    }

    async fn reset(&self, run: &Run, client: &Client) -> Result<Reset, ClientError> {
        let reset = Reset { offset: chance::below(RECORDS / 2), began: scheduler::now() };
        let mut request = plan(client, self.name, reset.offset).await?;
        let has_members =
            !client.describe_groups(vec![self.name.to_owned()]).await?[0].members.is_empty();
        let force = chance::one_in(4) != has_members;
        request.force = force;
        let is_racing = force && has_members && chance::one_in(3);
        if is_racing {
            // The members reconnect under their old IDs while the reset is being written.
            network::reset(0);
            sleep(chance::millis(1..4)).await;
        }
        log::note(&format!("{}: {reset:?}, forced: {force}", self.name));
        let reply = client.reset_consumer_offset(request).await?;
        assert_eq!(reply.removed_kafka_members, Some(0));
        run.count(if force { "forced_resets" } else { "unforced_resets" });
        run.count_up("rejoins_during_reset", is_racing.into());
        if force && has_members && !is_racing && chance::one_in(2) {
            let members = lose_responses(run, self.name).await.unwrap_or_default().members;
            let rejoined =
                members.iter().filter(|it| !it.instance_id.is_empty() && it.id.contains('~'));
            run.count_up("lost_join_responses", rejoined.count());
        }
        Ok(reset)
    }

    fn check(&self, reset: Reset, partition: u32, committed: u64) {
        let steps = self.steps.borrow();
        let since = steps.iter().filter(|(_, of, until)| *of == partition && *until >= reset.began);
        let [mut lowest, mut read, mut requested] = [reset.offset; 3];
        let mut ranges = Vec::new();
        for (step, ..) in since {
            match step {
                Step::Read(range) => ranges.push(range),
                Step::SeekBack(offset) => lowest = lowest.min(*offset),
                Step::Commit(offset) => requested = requested.max(*offset),
            }
        }
        while let Some(range) = ranges.iter().find(|range| range.contains(&read)) {
            read = range.end;
        }
        let state = format!("{}/{partition} is at {committed} after {reset:?}", self.name);
        assert!(
            (lowest..=read).contains(&committed),
            "a commit has undone a reset: {state}, and was read up to {read}"
        );
        assert!(committed <= requested, "{state}, but programs have committed only {requested}");
    }
}
