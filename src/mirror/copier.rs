//! Copies collections in rounds of five seconds.
//!
//! A round finds the topics and their settings (`discovery`), reads the source's bounds, and compares both sides where
//! either may have changed (`comparison`). It then reports, and copies records (`lanes`) and groups until its time is over.
//! After any error, a collection waits for a later round, and is compared again.

mod comparison;
pub(crate) mod discovery;
mod fetch_sizes;
mod keys;
mod lanes;
pub(crate) mod state;

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::{StreamExt as _, future::join, stream};
use prkdb_client::wire;
use prkdb_documents::failure::Failure;
use prkdb_storage::bug::bug;
use tokio::time::{Instant, sleep_until};

use self::state::{Clock, Copy, Trouble};
use crate::{
    Observer, Options, Result, Source, Target,
    errors::{Severity, is_passing, outdated, severity, timed_out},
    groups::{self, GroupCopier, GroupPass},
    source::{Catalog, Place, Topic},
};

/// The time between two reports, and between two checks for new topics, settings and offsets of groups.
const ROUND_TIME: Duration = Duration::from_secs(5);
/// The first pause after an error. Each further error doubles it, up to [`ROUND_TIME`].
const PAUSE_MIN: Duration = Duration::from_millis(100);

/// What a copier may change at the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// It creates the missing mirrors.
    AllTopics,
    /// A topic without a mirror is an error.
    ExistingMirrors,
}

/// The result of a copy that has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The collections that have reached their ends.
    pub collections: Vec<String>,
    /// The records that this process has appended.
    pub records: u64,
    /// The groups that have offsets in these collections.
    pub groups: usize,
}

/// How many connections the clients had opened at the last discovery.
#[derive(Clone, Copy, Debug, Default)]
struct Connections {
    source: u64,
    target: u64,
}

impl Connections {
    /// Fails the results of a call if they may have come over a connection that no comparison has followed.
    fn check<T>(self, source: &dyn Source, mut results: Vec<Result<T>>) -> Vec<Result<T>> {
        if source.connections() != self.source && !bug!(MirrorIgnoresConnections) {
            for result in results.iter_mut().filter(|result| result.is_ok()) {
                *result = Err(outdated("the connection to the source has changed"));
            }
        }
        results
    }
}

/// The state of the process.
pub struct Copier<'a> {
    pub(crate) source: &'a dyn Source,
    pub(crate) target: &'a dyn Target,
    observer: &'a dyn Observer,
    pub(crate) options: Options,
    pub(crate) scope: Scope,
    clock: Clock,
    /// The selected topics and unpromoted mirrors, by name.
    pub(crate) copies: BTreeMap<String, Copy>,
    /// What both sides had at the last discovery.
    pub(crate) found: Option<(Catalog, wire::ListMirrorsReply)>,
    connections: Connections,
    /// An error that concerns all collections.
    trouble: Option<Trouble>,
    pub(crate) groups: GroupCopier,
    /// When the reports were written, and the groups copied.
    reported: Option<Instant>,
    /// The errors that the operator knows of.
    announced: BTreeSet<String>,
    has_warned_of_reports: bool,
    progress: lanes::Progress,
    sizes: fetch_sizes::FetchSizes,
}

impl std::fmt::Debug for Copier<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Copier").field("copies", &self.copies).finish_non_exhaustive()
    }
}

impl<'a> Copier<'a> {
    pub fn new(
        source: &'a dyn Source,
        target: &'a dyn Target,
        observer: &'a dyn Observer,
        options: Options,
    ) -> Self {
        Self {
            source,
            target,
            observer,
            options,
            scope: Scope::AllTopics,
            clock: Clock::start(),
            copies: BTreeMap::new(),
            found: None,
            connections: Connections::default(),
            trouble: None,
            groups: GroupCopier::default(),
            reported: None,
            announced: BTreeSet::new(),
            has_warned_of_reports: false,
            progress: lanes::Progress::default(),
            sizes: fetch_sizes::FetchSizes::default(),
        }
    }

    /// Copies until every mirror is promoted or has an error, or with `exits_at_end` until each has reached its end.
    ///
    /// Cancel safety: the target has a prefix of the source at any time.
    pub async fn run(&mut self) -> Result<Summary> {
        loop {
            // The last round copies the groups, and follows the log starts that had to wait for later records.
            let is_last = self.options.exits_at_end
                && self.found.is_some()
                && self.copies.values().all(Copy::has_ended);
            let ended = self.round(is_last).await;
            let groups = ended.as_ref().map_or(0, |groups| *groups);
            self.trouble =
                ended.err().map(|failure| Trouble::after(self.trouble.as_ref(), failure));
            let has_ended = self.give_up_or_wait()?
                && (self.copies.values().all(Copy::has_failed)
                    || (is_last && self.copies.values().all(Copy::has_ended)));
            if has_ended {
                return self.finish(groups).await;
            }
            self.announce();
            let is_waiting =
                self.copies.values().all(|copy| copy.has_ended() || copy.trouble.is_some())
                    && self.copies.values().any(|copy| !copy.has_ended());
            if self.trouble.is_some() || (is_waiting && self.options.exits_at_end) {
                sleep_until(self.next_round()).await;
            }
        }
    }

    /// Ends the waits that have lasted too long. Returns whether both clusters have responded in the last round.
    fn give_up_or_wait(&mut self) -> Result<bool> {
        let limit = self.options.timeout.filter(|_| self.options.exits_at_end);
        let is_overdue =
            |trouble: &Trouble| limit.is_some_and(|limit| trouble.since.elapsed() >= limit);
        for copy in self.copies.values_mut() {
            let Some(trouble) = &mut copy.trouble else { continue };
            if is_passing(&trouble.failure) && is_overdue(trouble) {
                (trouble.failure, copy.is_given_up) = (timed_out(&trouble.failure), true);
            }
            copy.is_given_up |= self.options.exits_at_end && !is_passing(&trouble.failure);
        }
        match &self.trouble {
            Some(trouble) if !is_passing(&trouble.failure) => Err(trouble.failure.clone()),
            Some(trouble) if is_overdue(trouble) => Err(timed_out(&trouble.failure)),
            trouble => Ok(trouble.is_none()),
        }
    }

    /// Returns when a waiting collection is tried again, or the next report is due.
    fn next_round(&self) -> Instant {
        if let Some(trouble) = &self.trouble {
            return trouble.retry_at;
        }
        let waiting = self
            .copies
            .values()
            .filter(|copy| copy.may_retry())
            .filter_map(|copy| copy.trouble.as_ref());
        let report_at = self.reported.map_or_else(Instant::now, |reported| reported + ROUND_TIME);
        waiting.map(|trouble| trouble.retry_at).fold(report_at, Instant::min)
    }

    /// Returns the number of groups with offsets in the mirrors, if the round has copied the groups.
    async fn round(&mut self, is_last: bool) -> Result<usize> {
        let is_due =
            is_last || self.reported.is_none_or(|reported| reported.elapsed() >= ROUND_TIME);
        let looked = self.look(false).await;
        let failure = looked.as_ref().err();
        if failure.is_some() {
            self.copies.values_mut().for_each(Copy::forget_comparison);
        }
        if is_due {
            self.report(failure).await;
        }
        looked?;
        if self.copies.values().all(Copy::has_failed) {
            return Ok(0);
        }
        let round = lanes::Round {
            source: self.source,
            target: self.target,
            observer: self.observer,
            clock: self.clock,
            connections: self.connections,
            progress: &self.progress,
            sizes: &self.sizes,
            ends_at: Cell::new(self.next_round()),
            is_extended: Cell::new(is_due),
            stops_at_goals: self.options.exits_at_end,
        };
        let mirrors = groups::mirrors(&self.copies);
        // A copy that ends needs the groups only once, unless it takes long.
        let copies_groups =
            is_due && (is_last || !self.options.exits_at_end || self.progress.has_begun());
        let groups = async {
            let pass = GroupPass {
                source: self.source,
                target: self.target,
                mirrors: &mirrors,
                options: &self.options,
            };
            let copied =
                if copies_groups { self.groups.copy(&pass, self.observer).await } else { Ok(0) };
            round.is_extended.set(false);
            copied
        };
        let ((), groups) = join(round.copy(&mut self.copies), groups).await;
        match groups {
            Err(failure) if is_last => Err(failure),
            groups => Ok(groups.unwrap_or_default()),
        }
    }

    /// Finds the selected topics, reads their bounds, and compares those that may have changed.
    pub(crate) async fn look(&mut self, is_dry_run: bool) -> Result<()> {
        self.discover(is_dry_run).await?;
        let (source, target, clock) = (self.source, self.target, self.clock);
        let places: Vec<Place> =
            self.copies.values().filter_map(Copy::ready_topic).flat_map(Topic::places).collect();
        let asked_ms = clock.now_ms();
        let mut bounds = self.connections.check(source, source.bounds(&places).await).into_iter();
        let ready = self.copies.values_mut().filter_map(|copy| {
            let own: Vec<_> = bounds.by_ref().take(copy.ready_topic()?.leaders.len()).collect();
            Some((copy, own))
        });
        let inspect = async |(copy, bounds): (&mut Copy, Vec<Result<_>>)| {
            let inspected = async {
                copy.set_bounds(bounds.into_iter().collect::<Result<_>>()?);
                comparison::compare(source, target, copy).await?;
                copy.note_synced(asked_ms);
                Ok(())
            };
            if let Err(failure) = inspected.await {
                copy.fail(failure);
            }
        };
        stream::iter(ready).for_each_concurrent(comparison::COLLECTIONS_AT_ONCE, inspect).await;
        Ok(())
    }

    /// Writes the reports. `failure` is the error of all collections. The copy continues if they cannot be written.
    async fn report(&mut self, failure: Option<&Failure>) {
        self.reported = Some(Instant::now());
        let now_ms = self.clock.now_ms();
        let report = |copy: &Copy| {
            let uncopied_groups = self.groups.uncopied_in(&copy.name).filter(|_| copy.is_ready);
            Some(wire::MirrorReport { uncopied_groups, ..copy.report(failure, now_ms)? })
        };
        let reports: Vec<_> = self.copies.values().filter_map(report).collect();
        if reports.is_empty() {
            return;
        }
        if let Err(failure) = self.target.report(reports).await
            && !is_passing(&failure)
            && !std::mem::replace(&mut self.has_warned_of_reports, true)
        {
            self.observer.warning(&format!(
                "cannot store the progress of the mirrors: {}",
                failure.message()
            ));
        }
    }

    /// Tells the operator of each new error once. A short outage needs no message.
    fn announce(&mut self) {
        let own =
            self.copies.values().filter_map(|copy| Some((copy.failure()?, copy.trouble.as_ref()?)));
        let all = own.chain(self.trouble.iter().map(|trouble| (trouble.failure.clone(), trouble)));
        let mut present = BTreeSet::new();
        for (failure, trouble) in all {
            let message = failure.message();
            if is_passing(&failure) && trouble.since.elapsed() < ROUND_TIME {
                continue;
            }
            match severity(&failure) {
                _ if self.announced.contains(&message) => {}
                Severity::Outdated | Severity::Transient => {
                    self.observer.warning(&format!("{message}; waiting"));
                }
                Severity::Lasting | Severity::Permanent => self.observer.failed(&failure),
            }
            present.insert(message);
        }
        if present.is_empty()
            && self.trouble.is_none()
            && self.copies.values().all(|copy| copy.trouble.is_none())
        {
            if !std::mem::take(&mut self.announced).is_empty() {
                self.observer.notice("all mirrors are copying again");
            }
        } else if !present.is_empty() {
            self.announced = present;
        }
    }

    async fn finish(&mut self, groups: usize) -> Result<Summary> {
        self.report(None).await;
        let mut failures: Vec<Failure> = self.copies.values().filter_map(Copy::failure).collect();
        let (failed, all) = (failures.len(), self.copies.len());
        let first = (failed == all && all > 0).then(|| failures.remove(0));
        for failure in
            failures.iter().filter(|failure| !self.announced.contains(&failure.message()))
        {
            self.observer.failed(failure);
        }
        match first {
            Some(failure) => Err(failure),
            None if failed > 0 => Err(Failure::partial(format!(
                "{failed} of {all} collections have failed; the others were copied"
            ))),
            None => Ok(Summary {
                collections: self.copies.keys().cloned().collect(),
                records: self.progress.records(),
                groups,
            }),
        }
    }

    /// Reads both sides, and changes nothing. It waits for an unavailable cluster until the timeout.
    pub(crate) async fn survey(&mut self) -> Result<Vec<groups::GroupState>> {
        let mut trouble = None;
        loop {
            self.copies.values_mut().for_each(Copy::try_again);
            let failure = match self.survey_once().await {
                Err(failure) if is_passing(&failure) => failure,
                surveyed => return surveyed,
            };
            let next = Trouble::after(trouble.as_ref(), failure);
            let waiting = trouble.insert(next);
            if self.options.timeout.is_some_and(|limit| waiting.since.elapsed() >= limit) {
                return Err(timed_out(&waiting.failure));
            }
            sleep_until(waiting.retry_at).await;
        }
    }

    async fn survey_once(&mut self) -> Result<Vec<groups::GroupState>> {
        self.look(true).await?;
        if let Some(failure) = self.copies.values().filter_map(Copy::failure).find(is_passing) {
            return Err(failure);
        }
        let mirrors = groups::mirrors(&self.copies);
        GroupPass {
            source: self.source,
            target: self.target,
            mirrors: &mirrors,
            options: &self.options,
        }
        .survey()
        .await
    }
}
