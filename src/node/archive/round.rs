//! One round of the writer: ask every leader, hold them all, let them upload, and add the page.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use prkdb_archive::{Page, Row};
use prkdb_storage::bug::bug;
use tokio::time::Instant;
use tracing::warn;

use super::{
    clock::stamp,
    journal::Journal,
    millis,
    steps::{Ask, Asked, End, Leads, Step, Target, Upload, Uploaded, call_leader},
    unavailable,
};
use crate::{
    Leader, Node,
    outcome::Failure,
    raft::hold::{Cut, HOLD_TIME_MAX},
};

/// A hold ends by itself after this many times the slowest answer of the round, but not before its shortest time.
const HOLD_PER_ANSWER: u32 = 4;
const HOLD_TIME_MIN: Duration = Duration::from_millis(20);
/// A write that waits this much longer than the interval for its restore point begins a gap.
pub(super) const GAP_DELAY: Duration = Duration::from_secs(1);

/// What a round begins with.
pub(super) struct Round<'a> {
    pub(super) node: &'a Arc<Node>,
    pub(super) window: Duration,
    pub(super) bases_from_page: u64,
    /// Rounds without a point since the last one. Each doubles the shortest time of a hold.
    pub(super) misses: u32,
    /// Every write before this time is in the newest point; `None` before the first point of a term.
    pub(super) covered_at: Option<Instant>,
}

pub(super) enum Outcome {
    /// The newest point has every write that was acknowledged before a time. It is new, or nothing was written since.
    Point { covered_at: Instant, is_new: bool },
    /// An upload has reached the limit of a round.
    More,
    /// Why there is no point.
    Missed(Failure),
    /// The archive has entries that this cluster never had.
    Differs(String),
}

/// A leader that has answered.
struct Answered {
    leader: Option<Leader>,
    leads: Leads,
}

fn of_shard(shard: u32, failure: Failure) -> Failure {
    Failure { message: format!("shard {shard}: {failure}").into(), ..failure }
}

/// Returns for each shard whether it has begun. A new one has no partitions before, and may begin its log again.
fn begun_shards(node: &Node) -> Vec<bool> {
    let layout = node.shards().layout().unwrap_or_default();
    let has_begun = |shard| layout.rows.get(&shard).is_none_or(|row| row.founder.is_none());
    node.shards().numbers().map(has_begun).collect()
}

/// Returns the page after `newest`, with a row for each shard that has begun.
fn next_page(newest: &Page, shards: &[bool]) -> Page {
    let mut page = newest.next();
    page.shards.resize(shards.len(), None);
    for (row, has_begun) in page.shards.iter_mut().zip(shards) {
        *row = has_begun.then(|| row.take().unwrap_or_else(|| Row::new(page.number)));
    }
    page
}

fn without_base(shard: u32, leads: &Leads) -> Failure {
    let why = leads.base_failure.as_deref().unwrap_or("it is being uploaded");
    let hint = leads.base_failing.as_ref().map(|failing| failing.hint.clone());
    unavailable(format!("shard {shard} has no base backup: {why}"))
        .with_hint(hint.unwrap_or_default())
}

fn row_of(page: &mut Page, shard: u32) -> &mut Row {
    page.shards.get_mut(shard as usize).and_then(Option::as_mut).expect("an asked shard has a row")
}

/// Makes a leader take its base backup again if parts are missing, because the store was replaced during the upload.
async fn reject_incomplete_base(
    journal: &Journal,
    row: &mut Row,
    leads: &mut Leads,
) -> Result<(), Failure> {
    let Some(base) = &leads.base else { return Ok(()) };
    match journal.folder.check_base(base).await {
        Err(error) if error.is_damage() => {
            warn!(%error, "a new base backup is incomplete; will retry");
            row.base_page_min = row.base_page_min.max(base.page + 1);
            leads.base = None;
            Ok(())
        }
        checked => Ok(checked?),
    }
}

impl Round<'_> {
    /// # Errors
    /// The page may or may not be added.
    pub(super) async fn run(&self, journal: &mut Journal) -> Result<Outcome, Failure> {
        let (node, began, shards) = (self.node, Instant::now(), begun_shards(self.node));
        let mut page = next_page(&journal.newest, &shards);
        stamp(node, &mut page);
        let (url, folder_id) = (journal.folder.url().to_owned(), journal.id.clone());
        let target = Target { url, folder_id, page: page.number };
        let (mut answers, mut causes) = (BTreeMap::new(), Vec::new());
        for (shard, asked) in self.ask(&page, &target).await {
            match asked {
                Ok((leader, Asked::Leads(leads))) => {
                    answers.insert(shard, Answered { leader, leads });
                }
                Ok((_, Asked::Differs(how))) => {
                    return Ok(Outcome::Differs(format!("shard {shard} of the archive {how}")));
                }
                Err(failure) => causes.push(of_shard(shard, failure)),
            }
        }
        let ask_time = began.elapsed();
        self.note_failing_bases(&page, &answers);
        let mut has_news = false;
        for (shard, Answered { leads, .. }) in &mut answers {
            let row = row_of(&mut page, *shard);
            reject_incomplete_base(journal, row, leads).await?;
            if let Some(after) = leads.restart {
                row.restart(target.page, after);
            }
            has_news |= leads.base.is_some() || row.mark.is_some_and(|it| it.index < leads.applied);
            if row.base.is_none() && leads.base.is_none() {
                causes.push(without_base(*shard, leads));
            }
        }
        let unchanged = journal.newest.next().shards;
        if !has_news
            && causes.is_empty()
            && journal.newest.ends_at_point
            && page.shards == unchanged
        {
            return Ok(Outcome::Point { covered_at: began, is_new: false });
        }
        node.archive.view.send_modify(|view| view.is_behind = true);
        let held = Instant::now();
        let cuts = if causes.is_empty() { self.hold(&answers, ask_time).await } else { None };
        stamp(node, &mut page);
        let stamped = Instant::now();
        let ends = self.upload((&mut page, &target), answers, cuts.as_ref(), &mut causes).await;
        let is_whole = |(_, end): &(u32, End)| {
            *end == End::Cut || bug!(PointWithoutHold) && *end == End::Applied
        };
        let is_point = causes.is_empty()
            && ends.iter().all(is_whole)
            && page.rows().all(|(_, row)| row.base.is_some())
            && shards == begun_shards(node);
        if node.fencing().number() != page.recovery {
            return Err(crate::fence::recovering());
        }
        if is_point {
            let covered_ms =
                self.covered_at.map(|at| page.time_ms - millis(stamped.duration_since(at)));
            page.make_point(covered_ms, millis(node.config().archive.interval + GAP_DELAY));
        }
        if is_point || page.shards != unchanged {
            journal.add(page).await?;
        } else if ends.iter().any(|(_, end)| matches!(end, End::Failed(_))) {
            journal.check().await?;
        }
        let point = Outcome::Point { covered_at: held, is_new: true };
        Ok(if is_point { point } else { missed(causes, &ends) })
    }

    /// Updates the shards whose bases fail. A shard that has not answered keeps its state.
    fn note_failing_bases(&self, page: &Page, answers: &BTreeMap<u32, Answered>) {
        self.node.archive.view.send_modify(|view| {
            view.failing_bases.retain(|shard, _| {
                !answers.contains_key(shard) && page.rows().any(|(asked, _)| asked == *shard)
            });
            let failing =
                |(shard, it): (&u32, &Answered)| Some((*shard, it.leads.base_failing.clone()?));
            view.failing_bases.extend(answers.iter().filter_map(failing));
        });
    }

    async fn ask(
        &self,
        page: &Page,
        target: &Target,
    ) -> Vec<(u32, Result<(Option<Leader>, Asked), Failure>)> {
        let asks = page.rows().map(|(shard, row)| {
            let ask = Ask {
                shard,
                target: target.clone(),
                row: row.clone(),
                time_ms: page.time_ms,
                window: self.window,
                bases_from_page: self.bases_from_page,
            };
            async move {
                let leader = self.node.leader_elsewhere(shard);
                let asked =
                    call_leader(self.node, (shard, leader.as_ref()), Step::Ask(ask.into())).await;
                (shard, asked.map(|asked| (leader, asked)))
            }
        });
        join_all(asks.collect::<Vec<_>>()).await
    }

    /// Returns the cut of each shard, if all hold.
    async fn hold(
        &self,
        answers: &BTreeMap<u32, Answered>,
        ask_time: Duration,
    ) -> Option<BTreeMap<u32, Cut>> {
        if bug!(PointWithoutHold) {
            return None;
        }
        let shortest = HOLD_TIME_MIN * (1 << self.misses.min(4));
        let time = (ask_time * HOLD_PER_ANSWER).max(shortest).min(HOLD_TIME_MAX);
        let holds = answers.iter().map(|(&shard, answered)| async move {
            let at = (shard, answered.leader.as_ref());
            Some((shard, call_leader(self.node, at, Step::Hold { shard, time }).await.ok()?))
        });
        let began = Instant::now();
        let cuts = tokio::time::timeout(time, join_all(holds.collect::<Vec<_>>())).await;
        self.node.archive.view.send_modify(|view| view.hold_time = began.elapsed());
        cuts.ok()?.into_iter().collect()
    }

    /// Lets the leaders upload, and adds their objects and bases to the page, and their failures to `causes`.
    async fn upload(
        &self,
        (page, target): (&mut Page, &Target),
        answers: BTreeMap<u32, Answered>,
        cuts: Option<&BTreeMap<u32, Cut>>,
        causes: &mut Vec<Failure>,
    ) -> Vec<(u32, End)> {
        let mut uploads = Vec::new();
        for (shard, Answered { leader, leads }) in answers {
            let after = row_of(page, shard).mark.expect("a leader continues a log, or begins one");
            let cut = cuts.and_then(|cuts| cuts.get(&shard)).copied();
            let step = Step::Upload(Upload {
                shard,
                term: leads.term,
                target: target.clone(),
                after,
                cut,
            });
            uploads.push(async move {
                (shard, leads.base, call_leader(self.node, (shard, leader.as_ref()), step).await)
            });
        }
        let add = |(shard, base, uploaded): (u32, Option<_>, Result<Uploaded, Failure>)| {
            let Uploaded { logs, mark, end, first_write_ms, hint } = match uploaded {
                Ok(uploaded) => uploaded,
                Err(failure) => {
                    let end = End::Failed(failure.to_string());
                    causes.push(of_shard(
                        shard,
                        unavailable(failure.to_string()).with_hint(failure.hint),
                    ));
                    return (shard, end);
                }
            };
            if let End::Failed(why) = &end {
                causes.push(of_shard(shard, unavailable(why.clone()).with_hint(hint)));
            }
            let row = row_of(page, shard);
            if !logs.is_empty() {
                row.first_write_ms = row.first_write_ms.or(first_write_ms);
            }
            row.extend(logs, mark);
            base.into_iter().for_each(|base| row.adopt(base));
            (shard, end)
        };
        join_all(uploads).await.into_iter().map(add).collect()
    }
}

fn missed(causes: Vec<Failure>, ends: &[(u32, End)]) -> Outcome {
    if ends.iter().any(|(_, end)| *end == End::Limit) {
        return Outcome::More;
    }
    let late = || {
        unavailable(
            "the shard leaders could not all pause their writes at the same time".to_owned(),
        )
    };
    Outcome::Missed(causes.into_iter().next().unwrap_or_else(late))
}
