//! Options of a consumer group member.

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use prkdb_proto::v1::join_request::Begin;
use prkdb_types::ErrorCode;

use super::{
    CollectionPartition, Consumer, GroupConsumer, StartAt,
    member::{Activity, Member},
};
use crate::{client::Client, error::ClientError};

/// Default interval of commits.
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);
/// Default session timeout.
const SESSION: Duration = Duration::from_secs(45);
/// Default processing timeout.
const PROCESSING: Duration = Duration::from_mins(5);

/// Called with partitions that are assigned or revoked.
pub(super) type OnPartitions = Box<dyn FnMut(&[CollectionPartition]) + Send>;

/// Sets up a [`GroupConsumer`]: see [`Consumer::builder`].
#[must_use = "a builder does nothing until it joins"]
pub struct ConsumerBuilder {
    group: String,
    topics: Vec<String>,
    instance_id: String,
    session: Duration,
    processing: Duration,
    pub(super) start: StartAt,
    pub(super) until: BTreeMap<CollectionPartition, u64>,
    /// Number of partitions of each collection when the member joined; empty without `until`.
    pub(super) partitions_at_join: BTreeMap<String, u32>,
    pub(super) commit_interval: Duration,
    pub(super) batch_records: Option<usize>,
    /// A read fails after the program has dropped a record that it has not confirmed.
    pub(super) reports_drops: bool,
    pub(super) skips_trimmed: bool,
    pub(super) on_assigned: Option<OnPartitions>,
    pub(super) on_revoked: Option<OnPartitions>,
}

impl fmt::Debug for ConsumerBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConsumerBuilder")
            .field("group", &self.group)
            .field("topics", &self.topics)
            .finish_non_exhaustive()
    }
}

impl Consumer {
    /// Configures a member of a consumer group. Members share the partitions, and continue after the committed
    /// offsets of the group.
    ///
    /// ```no_run
    /// use prkdb_client::{Client, ClientOptions, Consumer};
    ///
    /// # async fn example() -> Result<(), prkdb_client::ClientError> {
    /// let client = Client::connect(ClientOptions::default()).await?;
    /// let mut consumer = Consumer::builder().group("billing").topics(["orders"]).join(&client).await?;
    /// while let Some(record) = consumer.next().await {
    ///     let record = record?;
    ///     println!("{}/{}: {:?}", record.partition, record.offset, record.value);
    ///     record.done();
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn builder() -> ConsumerBuilder {
        ConsumerBuilder {
            group: String::new(),
            topics: Vec::new(),
            instance_id: String::new(),
            session: SESSION,
            processing: PROCESSING,
            start: StartAt::Earliest,
            until: BTreeMap::new(),
            partitions_at_join: BTreeMap::new(),
            commit_interval: COMMIT_INTERVAL,
            batch_records: None,
            reports_drops: true,
            skips_trimmed: false,
            on_assigned: None,
            on_revoked: None,
        }
    }
}

impl ConsumerBuilder {
    /// Name of the group. Its first member creates it.
    pub fn group(mut self, group: impl Into<String>) -> Self {
        self.group = group.into();
        self
    }

    /// Collections to read.
    pub fn topics<T: Into<String>>(mut self, topics: impl IntoIterator<Item = T>) -> Self {
        self.topics = topics.into_iter().map(Into::into).collect();
        self
    }

    /// Where to start in partitions without a committed offset. Default: at the first record.
    pub fn start(mut self, start: StartAt) -> Self {
        self.start = start;
        self
    }

    /// Offsets before which to stop. Once all assigned partitions have reached them, and no more are about to be
    /// assigned, the consumer returns `None`. Default: follow all partitions. If you set an end, partitions that are
    /// added after the member joined are left to later members.
    pub fn until(mut self, until: impl IntoIterator<Item = (CollectionPartition, u64)>) -> Self {
        self.until = until.into_iter().collect();
        self
    }

    /// Interval of commits. Default: 1 s.
    pub fn commit_interval(mut self, interval: Duration) -> Self {
        self.commit_interval = interval.clamp(Duration::from_millis(1), crate::client::WAIT_MAX);
        self
    }

    /// Repeats dropped records without an error, for a program that stops within a batch. It is not part of the stable API.
    #[doc(hidden)]
    pub fn expect_drops(mut self) -> Self {
        self.reports_drops = false;
        self
    }

    /// Limits the records of a batch that [`GroupConsumer::next_batch`] returns, like Kafka's `max.poll.records`. The next calls
    /// return the rest. 0 counts as 1. Default: whole batches, as their producer wrote them.
    pub fn batch_records(mut self, records: usize) -> Self {
        self.batch_records = Some(records.max(1));
        self
    }

    /// If records are removed before the group reads them, continues with the first one that is left. Default: the
    /// member ends with `offset_out_of_range`.
    pub fn skip_trimmed(mut self) -> Self {
        self.skips_trimmed = true;
        self
    }

    /// Session timeout: without a heartbeat for this long, the member loses its partitions. 1 s to 30 min; default: 45
    /// s. A member whose process ends loses them within 3 s.
    pub fn session_timeout(mut self, timeout: Duration) -> Self {
        self.session = timeout;
        self
    }

    /// Processing timeout: if the caller does not ask for more records for this long, the member loses its partitions.
    /// Default: 5 min.
    pub fn processing_timeout(mut self, timeout: Duration) -> Self {
        self.processing = timeout;
        self
    }

    /// Instance id: after a restart within the session timeout the member gets the same partitions, and no other
    /// member's partitions move. Only one member at a time can use an id.
    pub fn instance_id(mut self, id: impl Into<String>) -> Self {
        self.instance_id = id.into();
        self
    }

    /// Calls `callback` with newly assigned partitions, before their first record is returned. It is also called for
    /// partitions that are read again after a failed transaction.
    pub fn on_assigned(
        mut self,
        callback: impl FnMut(&[CollectionPartition]) + Send + 'static,
    ) -> Self {
        self.on_assigned = Some(Box::new(callback));
        self
    }

    /// Calls `callback` with partitions that the member loses, after their last record was returned.
    pub fn on_revoked(
        mut self,
        callback: impl FnMut(&[CollectionPartition]) + Send + 'static,
    ) -> Self {
        self.on_revoked = Some(Box::new(callback));
        self
    }

    /// Joins the group. Needs a tokio runtime.
    ///
    /// # Errors
    /// `Invalid` without a group or a collection; `NotFound` if a collection does not exist; else see
    /// [`ClientError`].
    pub async fn join(mut self, client: &Client) -> Result<GroupConsumer, ClientError> {
        if self.group.is_empty() || self.topics.is_empty() {
            return Err(ClientError::Request {
                code: ErrorCode::InvalidArgument,
                message: "a member needs a group and topics to read".to_owned(),
            });
        }
        self.name_as_created(client).await?;
        let begin = Begin {
            // The clones are of short names.
            group: self.group.clone(),
            collections: self.topics.clone(),
            session_ms: u32::try_from(self.session.as_millis()).unwrap_or(u32::MAX),
            member: String::new(),
            instance_id: self.instance_id.clone(),
            client: own_name(),
        };
        let activity = Arc::new(Activity::new(self.session));
        let member = Member::join(client, begin, self.processing, Arc::clone(&activity)).await?;
        let topics = self.topics.iter().map(|topic| Arc::from(topic.as_str())).collect();
        let group = self.group.clone();
        Ok(GroupConsumer::new(client, (group, topics), self, member, activity))
    }
}

impl ConsumerBuilder {
    /// Replaces each name by the spelling that the collection was created with, which is how the server calls it.
    async fn name_as_created(&mut self, client: &Client) -> Result<(), ClientError> {
        for topic in &mut self.topics {
            let known = client.partitions(topic).await?;
            // The clones are of short names.
            topic.clone_from(&known.collection().name);
            self.partitions_at_join.insert(topic.clone(), known.count());
        }
        if self.until.is_empty() {
            self.partitions_at_join.clear();
        }
        let as_created = |(of, end): (CollectionPartition, u64)| {
            let topic = self.topics.iter().find(|topic| topic.eq_ignore_ascii_case(&of.collection));
            let collection = topic.map_or(of.collection, |topic| Arc::from(topic.as_str()));
            (CollectionPartition { collection, ..of }, end)
        };
        self.until = std::mem::take(&mut self.until).into_iter().map(as_created).collect();
        Ok(())
    }
}

/// Returns host name and process id, by which operators can find this process.
fn own_name() -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    format!("{}/{}", host.trim_end(), std::process::id())
}
