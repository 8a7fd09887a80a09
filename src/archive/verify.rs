//! Reads every object that some restore points need, and finds out which of the points can be restored.
//!
//! It follows the journal from the oldest page to the newest, and keeps only the state of each shard in memory.

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, stream};

use crate::{Base, Error, Folder, LogObject, Page, Point, Result, base::Reader, names};

/// Log objects that are read at once.
const GETS_AT_ONCE: usize = 16;
/// Damaged objects that are reported by name.
const NAMED_MAX: usize = 100;

#[derive(Debug, Default)]
pub struct Verified {
    pub points: u64,
    pub objects: u64,
    /// Of bases and log, without compression.
    pub bytes: u64,
    /// One error for each of the first damaged pages, bases and log objects.
    pub damaged: Vec<Error>,
    /// The first and the last point of each run of points that can be restored. A gap ends a run.
    pub restorable: Vec<(Point, Point)>,
}

/// What is known about the objects of one shard.
#[derive(Debug, Default)]
struct Chain {
    /// The entries after the first index, up to the second, are intact.
    intact: (u64, u64),
    /// Damaged log objects that no point has needed yet, with their last entries.
    unreported: Vec<(u64, Error)>,
    /// The name of the last base that was read, and whether it is intact.
    base: Option<(String, bool)>,
}

impl Chain {
    fn extend(&mut self, object: &LogObject, damage: Option<Error>) {
        if object.first != self.intact.1 + 1 {
            // The log was begun again, or a page is missing.
            self.intact.0 = object.first.saturating_sub(1);
            self.unreported.clear();
        }
        self.intact.1 = object.last;
        if let Some(error) = damage {
            self.intact.0 = object.last;
            self.unreported.truncate(NAMED_MAX);
            self.unreported.push((object.last, error));
        }
    }
}

/// A log object with its shard, or the page that has named the objects before it.
enum Step {
    Log(u32, LogObject),
    Page(Result<Page>),
}

/// Returns the steps for a page. Up to the first point, a sweep may have deleted the log that this point does not need.
fn steps(read: Result<Page>, first: Option<&Page>) -> Vec<Step> {
    let mut steps = Vec::new();
    if let Ok(page) = &read {
        for (shard, row) in page.rows() {
            let first = first.filter(|first| page.number <= first.number);
            let is_needed = |object: &&LogObject| {
                let Some(first) = first else { return true };
                let Some(Some(kept)) = first.shards.get(shard as usize) else { return false };
                page.number >= kept.log_page
                    && kept.needed_log().is_some_and(|(base, _)| object.last > base)
            };
            steps.extend(row.logs.iter().filter(is_needed).map(|it| Step::Log(shard, it.clone())));
        }
    }
    steps.push(Step::Page(read));
    steps
}

/// Returns the damage of a read. Any other error ends the check.
fn damage_of(read: Result<()>) -> Result<Option<Error>> {
    match read {
        Err(error) if error.is_damage() => Ok(Some(error)),
        read => read.map(|()| None),
    }
}

impl Verified {
    fn note(&mut self, damage: impl IntoIterator<Item = Error>) {
        self.damaged.extend(damage);
        self.damaged.truncate(NAMED_MAX);
    }
}

impl Folder {
    /// Verifies the points from `first` to `last`. `progress` gets the bytes of each step.
    pub async fn verify(
        &self,
        (first, last): (Point, Point),
        progress: &(dyn Fn(u64) + Sync),
    ) -> Result<Verified> {
        let first_page = match self.page(first.page).await {
            Err(error) if error.is_damage() => None,
            page => Some(page?),
        };
        let pages =
            self.pages(first_page.as_ref().map_or(first.page, Page::first_needed)..=last.page);
        let read = |step: Step| async move {
            let result = match &step {
                Step::Log(_, object) => self.read_log(object.clone()).await.map(drop),
                Step::Page(_) => Ok(()),
            };
            (result, step)
        };
        let all = pages.flat_map(|page| stream::iter(steps(page, first_page.as_ref())));
        let mut reads = Box::pin(all.map(read).buffered(GETS_AT_ONCE));
        let (mut found, mut chains) = (Verified::default(), BTreeMap::<u32, Chain>::new());
        let mut continues_run = false;
        while let Some((result, step)) = reads.next().await {
            found.objects += 1;
            match step {
                Step::Log(shard, object) => {
                    chains.entry(shard).or_default().extend(&object, damage_of(result)?);
                    found.bytes += object.bytes;
                    progress(object.bytes);
                }
                Step::Page(Err(error)) => {
                    found.note(damage_of(Err(error))?);
                    continues_run = false;
                }
                Step::Page(Ok(page)) => {
                    let is_kept = page.is_point() && page.number >= first.page;
                    let Some(point) = page.newest.filter(|_| is_kept) else { continue };
                    found.points += 1;
                    let is_intact =
                        self.verify_point(&page, &mut chains, &mut found, progress).await?;
                    let follows_gap = page.gaps.iter().any(|gap| gap.end.page == page.number);
                    match found.restorable.last_mut() {
                        Some((_, end)) if is_intact && continues_run && !follows_gap => {
                            *end = point;
                        }
                        _ => found.restorable.extend(is_intact.then_some((point, point))),
                    }
                    continues_run = is_intact;
                }
            }
        }
        Ok(found)
    }

    /// Returns whether a point can be restored. Reads its bases unless an earlier point has them too.
    async fn verify_point(
        &self,
        page: &Page,
        chains: &mut BTreeMap<u32, Chain>,
        found: &mut Verified,
        progress: &(dyn Fn(u64) + Sync),
    ) -> Result<bool> {
        let mut is_intact = true;
        for (shard, row) in page.rows() {
            let chain = chains.entry(shard).or_default();
            let is_new =
                |base: &&Base| chain.base.as_ref().is_none_or(|(name, _)| *name != base.name);
            if let Some(base) = row.base.as_ref().filter(is_new) {
                let damage = damage_of(self.verify_base(base).await)?;
                chain.base = Some((base.name.clone(), damage.is_none()));
                found.note(damage);
                found.objects += u64::from(base.parts) + 1;
                found.bytes += base.bytes;
                progress(base.bytes);
            }
            is_intact &= chain.base.as_ref().is_some_and(|(_, is_intact)| *is_intact);
            let Some((base, last)) = row.needed_log() else { continue };
            if chain.intact.0 <= base && chain.intact.1 == last {
                continue;
            }
            is_intact = false;
            let needed = chain.unreported.drain(..).filter(|(end, _)| *end > base);
            found.note(needed.map(|(_, error)| error));
            if found.damaged.is_empty() {
                let problem =
                    format!("and the pages before it are missing entries of shard {shard}");
                found.note([Error::damaged(&self.path(&names::page(page.number)), problem)]);
            }
        }
        Ok(is_intact)
    }

    async fn verify_base(&self, base: &Base) -> Result<()> {
        let mut reader = Reader::open(self, base).await?;
        while reader.next().await?.is_some() {}
        Ok(())
    }
}
