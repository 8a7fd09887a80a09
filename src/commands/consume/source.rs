//! The consumer that `consume` reads from, and its outages.

use std::{collections::BTreeMap, time::Duration};

use prkdb_client::{
    Client, ClientError, ConsumedRecord, Consumer, ConsumerOptions, FetchedBatch, GroupConsumer,
    StartAt,
};
use prkdb_documents::failure::{Result, Stop};
use tokio::time::Instant;

use super::{
    args::Args, ends::ends, group, last, mistakes::check_positions, reachability::Reachability,
    stopping,
};
use crate::support::{
    session::{RECONNECT_TIMEOUT, Session},
    stderr::Stderr,
};

/// Pause between two attempts to reconnect.
pub(super) const PAUSE: Duration = Duration::from_millis(200);

/// Determines where partitions end, and opens the consumer. The deadline applies until then.
pub(super) async fn open(
    session: &Session,
    args: &Args,
) -> Result<(Source, Client, BTreeMap<u32, u64>)> {
    let from = args.from.at(session, "--from")?;
    let until = args.until.map(|until| until.at(session, "--until")).transpose()?;
    let client = session.client().await?;
    Box::pin(check_positions(session, &client, args, (from, until))).await?;
    let until = ends(session, &client, args, (from, until)).await?;
    let start = from.start();
    let mut partitions: BTreeMap<u32, StartAt> =
        args.partitions.iter().map(|partition| (*partition, start)).collect();
    if let Some(count) = args.last {
        partitions.extend(last::starts(&client, args, count).await?);
    }
    if let Some(name) = &args.group {
        if !args.no_commit {
            let member = group::join(&client, args, name, (from, until.clone())).await?;
            return Ok((Source::Group(Box::new(member)), client, until));
        }
        partitions = group::starts(&client, args, name, from).await?;
    }
    // With `--partition`, only those partitions are wanted.
    let reads_added_partitions = args.partitions.is_empty();
    let options =
        ConsumerOptions { start, partitions, reads_added_partitions, until: until.clone() };
    let unlimited = client.with_deadline(None);
    let opening = Consumer::open(&unlimited, &args.collection, options);
    let opened = match session.timeout {
        None => opening.await,
        Some(timeout) => tokio::time::timeout(timeout, opening)
            .await
            .map_err(|_| session.deadline_passed("consume"))?,
    };
    let mut consumer = opened?;
    if args.skip_trimmed {
        consumer = consumer.skip_trimmed();
    }
    Ok((Source::Alone(Box::new(consumer)), client, until))
}

/// Source of batches.
pub(super) enum Source {
    /// The requested partitions.
    Alone(Box<Consumer>),
    /// The partitions that the group assigns.
    Group(Box<GroupConsumer>),
}

impl Source {
    pub(super) async fn next_batch(
        &mut self,
    ) -> std::result::Result<Option<FetchedBatch>, ClientError> {
        match self {
            Self::Alone(consumer) => consumer.next_batch().await,
            Self::Group(member) => member.next_batch().await,
        }
    }

    pub(super) async fn next_record(
        &mut self,
    ) -> Option<std::result::Result<ConsumedRecord, ClientError>> {
        match self {
            Self::Alone(consumer) => consumer.next().await,
            Self::Group(member) => member.next().await,
        }
    }

    fn interrupted_since(&self) -> Option<Instant> {
        match self {
            Self::Alone(consumer) => consumer.interrupted_since(),
            Self::Group(member) => member.interrupted_since(),
        }
    }

    fn trimmed(&self) -> u64 {
        match self {
            Self::Alone(consumer) => consumer.trimmed(),
            Self::Group(member) => member.trimmed(),
        }
    }

    pub(super) fn is_connected(&self) -> bool {
        match self {
            Self::Alone(consumer) => consumer.is_connected(),
            Self::Group(member) => member.is_connected(),
        }
    }

    /// Commits and leaves the group. A lost commit causes a warning, because a signal or an earlier error hides the result.
    /// In an outage, this waits for the node at most for `--reconnect-timeout`.
    pub(super) async fn leave<T>(self, outages: &Outages, ended: &Result<T>) -> Result {
        let Self::Group(member) = self else { return Ok(()) };
        let has_lost_commit = member.has_lost_commit();
        let has_uncommitted = member.has_uncommitted();
        let is_outage = matches!(ended, Err(Stop::Failed(failure)) if failure.is_transient());
        let (left, is_lost) = tokio::select! {
            biased;
            left = Box::pin(member.leave()) => (left.clone(), left.is_err()),
            error = outages.reachability.clone().lost() => (if has_uncommitted { Err(error) } else { Ok(()) }, has_uncommitted),
            () = tokio::time::sleep(outages.patience), if is_outage => (Ok(()), has_uncommitted),
        };
        stopping::set_uncommitted(has_lost_commit || is_lost);
        stopping::warn_of_uncommitted(outages.stderr);
        Ok(left?)
    }
}

/// Reports interruptions and removed records, each once.
pub(super) struct Outages {
    /// Time to keep trying to reconnect.
    pub(super) patience: Duration,
    pub(super) reachability: Reachability,
    /// The interruption was reported.
    is_interrupted: bool,
    /// A read can skip removed records without returning, so a waiting reader must check for them.
    pub(super) skips_trimmed: bool,
    /// Number of removed records that was reported.
    trimmed: u64,
    stderr: Stderr,
}

impl Outages {
    pub(super) fn new(args: &Args, client: &Client, stderr: Stderr) -> Self {
        let patience = args.reconnect_timeout.unwrap_or(RECONNECT_TIMEOUT);
        Self {
            patience,
            reachability: Reachability::watch(
                client,
                &args.collection,
                args.reconnect_timeout.filter(|_| args.is_member()),
            ),
            is_interrupted: false,
            skips_trimmed: args.skip_trimmed,
            trimmed: 0,
            stderr,
        }
    }

    pub(super) fn is_interrupted(&self) -> bool {
        self.is_interrupted
    }

    /// Returns whether to wait for the server after an error; reports the first one.
    pub(super) fn is_patient(&mut self, source: &Source, error: &ClientError) -> bool {
        let is_over =
            source.interrupted_since().is_none_or(|since| since.elapsed() >= self.patience);
        if !error.is_retryable() || is_over || self.reachability.is_lost() {
            return false;
        }
        if !self.is_interrupted {
            self.is_interrupted = true;
            let patience = humantime::format_duration(self.patience);
            self.stderr.notice(&format!("{error}; trying to reconnect for up to {patience}"));
        }
        true
    }

    /// Reports that the node answers again after an interruption.
    pub(super) fn resume(&mut self) {
        if std::mem::take(&mut self.is_interrupted) {
            self.stderr.notice("the node is back: continuing after the last record");
        }
    }

    pub(super) fn report_trimmed(&mut self, source: &Source) {
        let trimmed = source.trimmed();
        if trimmed > self.trimmed {
            let lost = trimmed - std::mem::replace(&mut self.trimmed, trimmed);
            self.stderr.warning(&match lost {
                1 => "1 record was removed before it was read".to_owned(),
                // The number includes offsets without a record, such as the gap of a recovery.
                _ => format!("up to {lost} records were removed before they were read"),
            });
        }
    }
}
