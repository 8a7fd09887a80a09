//! Members of a consumer group that stall, leave and crash. Only an owner commits, and no commit is lost or goes back.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::join_all;
use prkdb_client::{Client, ClientError, Consumer, ErrorCode, GroupConsumer, wire};
use tokio::time::{sleep, timeout};

use crate::{
    chance,
    deadlines::bounded,
    run::{Run, refuse_internal},
    streams,
};

const GROUP: &str = "readers";
const MEMBERS: usize = 2;
/// The session timeout and the processing timeout of a member.
pub(crate) const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);

/// Offsets by partition.
pub(crate) type Offsets = BTreeMap<u32, u64>;

#[derive(Default)]
pub(crate) struct Groups {
    /// The highest offsets that were acknowledged to a member, or fetched.
    committed: RefCell<Offsets>,
    /// The ends of what members have got.
    delivered: RefCell<Offsets>,
    /// By partition, the member that got the last batch, as `Debug` shows it: nothing else has its id.
    readers: RefCell<BTreeMap<u32, String>>,
}

pub(crate) fn raise(offsets: &RefCell<Offsets>, partition: u32, offset: u64) {
    let mut offsets = offsets.borrow_mut();
    let known = offsets.entry(partition).or_default();
    *known = offset.max(*known);
}

/// Joins a group as a member.
pub(crate) async fn join(client: &Client, group: &str, collection: &str) -> GroupConsumer {
    loop {
        let member = Consumer::builder().group(group).topics([collection]);
        let member = member.session_timeout(MEMBER_TIMEOUT).processing_timeout(MEMBER_TIMEOUT);
        match member.join(client).await.inspect_err(refuse_internal) {
            Ok(member) => return member,
            Err(_) => sleep(Duration::from_millis(200)).await,
        }
    }
}

/// Fetches the offsets of a group. None may be below those that were committed before.
pub(crate) async fn fetch(
    client: &Client,
    (group, collection): (&str, &str),
    before: &Offsets,
) -> Result<Offsets, ClientError> {
    let reply = bounded("a fetch of offsets", client.fetch_offsets(group, collection)).await?;
    let found: Offsets = reply.offsets.iter().map(|it| (it.partition, it.offset)).collect();
    let is_kept =
        before.iter().all(|(partition, offset)| found.get(partition).unwrap_or(&0) >= offset);
    assert!(is_kept, "a commit of {group} is lost, or has gone back: {found:?} after {before:?}");
    Ok(found)
}

/// Checks that the group of a restored cluster has some commits, and skips no record.
pub(crate) async fn check_restored(client: &Client, wanted: &Offsets) {
    let found = fetch(client, (GROUP, streams::COLLECTION), wanted).await.unwrap();
    let ends = streams::ends(client, streams::COLLECTION).await;
    let is_inside = found.iter().all(|(partition, offset)| *offset <= ends[*partition as usize]);
    assert!(is_inside, "a restored group would skip records: {found:?}, {ends:?}");
}

impl Groups {
    pub(crate) fn committed(&self) -> Offsets {
        self.committed.borrow().clone()
    }

    /// Reads and commits. Never returns.
    pub(crate) async fn follow(&self, run: &Run) {
        let member = async |_| {
            let client = run.hosts.client(Some(Duration::from_secs(4))).await;
            loop {
                let mut member = join(&client, GROUP, streams::COLLECTION).await;
                let _crashed = timeout(
                    chance::millis(1000..15_000),
                    Box::pin(self.read(run, &client, &mut member)),
                )
                .await;
                if chance::one_in(2) {
                    let _refused = member.leave().await.inspect_err(refuse_internal);
                }
            }
        };
        tokio::join!(join_all((0..MEMBERS).map(member)), self.observe(run));
    }

    async fn read(&self, run: &Run, client: &Client, member: &mut GroupConsumer) {
        loop {
            let batch = match member.next_batch().await {
                Ok(batch) => batch.unwrap(),
                Err(error) => {
                    assert!(error.is_retryable(), "a member has ended: {error}");
                    sleep(Duration::from_millis(50)).await;
                    continue;
                }
            };
            let (partition, next) = (batch.partition, batch.next_offset());
            let end = self.delivered.borrow().get(&partition).copied().unwrap_or_default();
            assert!(batch.base_offset() <= end, "the group skips records of partition {partition}");
            raise(&self.delivered, partition, next);
            self.readers.borrow_mut().insert(partition, format!("{member:?}"));
            if chance::one_in(150) && !run.is_ending() {
                // Another member gets the partition, and commits later offsets.
                sleep(MEMBER_TIMEOUT * 2).await;
            } else if chance::one_in(10) && !run.is_ending() {
                self.process(client, partition).await;
            }
            batch.done();
            if bounded("a commit", member.commit()).await.inspect_err(refuse_internal).is_ok() {
                raise(&self.committed, partition, next);
                run.count("commits");
            }
        }
    }

    /// Takes some time over a batch. Another member may get its partition meanwhile only if one of the two is removed.
    async fn process(&self, client: &Client, partition: u32) {
        let own = self.readers.borrow()[&partition].clone();
        sleep(chance::millis(0..600)).await;
        let last = self.readers.borrow()[&partition].clone();
        if last != own
            && let Ok(described) = client.describe_groups(vec![GROUP.to_owned()]).await
        {
            let is_member = |shown: &str| {
                described[0].members.iter().any(|it| shown.contains(&format!("{:?}", it.id)))
            };
            let are_members = is_member(&own) && is_member(&last);
            assert!(!are_members, "two members have partition {partition} at once: {described:?}");
        }
    }

    /// Fetches the offsets, and commits in the name of members that have left.
    async fn observe(&self, run: &Run) {
        let client = run.hosts.client(Some(Duration::from_secs(2))).await;
        let mut members = BTreeSet::new();
        loop {
            sleep(chance::millis(100..700)).await;
            let _failed = self.fetch(&client).await.inspect_err(refuse_internal);
            let Ok(described) = client.describe_groups(vec![GROUP.to_owned()]).await else {
                continue;
            };
            let present: BTreeSet<String> =
                described[0].members.iter().map(|it| it.id.clone()).collect();
            for member in members.difference(&present) {
                let request = wire::CommitOffsetsRequest {
                    group: GROUP.to_owned(),
                    collection: streams::COLLECTION.to_owned(),
                    offsets: vec![wire::CommittedOffset {
                        continues: None,
                        partition: chance::one_of(&[0, 1, 2]),
                        offset: 0,
                    }],
                    member: member.clone(),
                    sequence: u32::MAX.into(),
                    ..Default::default()
                };
                let error = client
                    .commit_offsets(request)
                    .await
                    .expect_err("a former member has committed");
                refuse_internal(&error);
                run.count_up("refused_commits", (error.code() == ErrorCode::NotOwner).into());
            }
            members = present;
        }
    }

    async fn fetch(&self, client: &Client) -> Result<Offsets, ClientError> {
        let found = fetch(client, (GROUP, streams::COLLECTION), &self.committed()).await?;
        for (partition, offset) in &found {
            let end = self.delivered.borrow().get(partition).copied().unwrap_or_default();
            assert!(*offset <= end, "the group has committed records that no member got");
            raise(&self.committed, *partition, *offset);
        }
        Ok(found)
    }

    /// Waits until the group has committed every record.
    pub(crate) async fn check(&self, client: &Client) {
        let count: u64 = streams::ends(client, streams::COLLECTION).await.iter().sum();
        while self.fetch(client).await.unwrap().values().sum::<u64>() < count {
            sleep(Duration::from_millis(200)).await;
        }
    }
}
