//! Finds the restore point for a time of the operator's clock, and reports why it may not be the state of that moment.
//!
//! The times of restore points rise between two steps of the clock, so each such period is searched by itself.

use prkdb_types::ErrorCode;

use crate::{Error, Folder, Gap, Page, Point, Result, page::CLOCK_STEP_MS};

/// The restore point for a moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    pub point: Point,
    /// `None` for the newest point, and if damage hides the next one.
    pub next: Option<Point>,
    /// Empty if the archive shows no reason why the point would differ from the state at the moment.
    pub doubts: Vec<Doubt>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Doubt {
    /// The moment is in a gap: writes before it are missing.
    Gap(Gap),
    /// The moment is after the newest point, and the archive shows that writes followed that point.
    LaterWrites,
    /// The writer's clock was so far ahead of the time of the logs, and one of the two was wrong.
    ClockOffset(i64),
    /// The clock was set: it never showed the moment, or showed it more than once.
    ClockStep,
}

/// The restore points between two steps of the clock.
#[derive(Clone, Copy, Debug)]
struct Period {
    first: Point,
    last: Point,
    /// The first point of the next period.
    next: Option<Point>,
}

impl Period {
    /// Returns whether the clock may have shown a time during this period. The last period lasts until `now_ms`.
    fn contains(&self, clock_ms: i64, now_ms: i64) -> bool {
        let end_ms = match self.next {
            Some(next) => next.time_ms.saturating_add(self.last.clock_offset_ms),
            None => now_ms.max(self.last.clock_ms()),
        };
        (self.first.clock_ms()..=end_ms).contains(&clock_ms)
    }
}

/// Returns the periods from the oldest to the newest.
fn periods(newest: &Page, (oldest, last): (Point, Point)) -> Vec<Period> {
    let (mut periods, mut first) = (Vec::new(), oldest);
    for (before, after) in newest.clock_steps.iter().filter(|(_, after)| after.page > oldest.page) {
        periods.push(Period { first, last: *before, next: Some(*after) });
        first = *after;
    }
    periods.push(Period { first, last, next: None });
    periods
}

impl Page {
    /// Returns the latest time that the clock has shown at a kept point.
    pub fn latest_clock_ms(&self) -> Option<i64> {
        let ends = self.clock_steps.iter().map(|(before, _)| *before).chain(self.newest);
        ends.map(|point| point.clock_ms()).max()
    }
}

impl Folder {
    /// Returns the newest restore point.
    pub fn newest_point(&self, newest: &Page) -> Result<Found> {
        let (_, point) = self.span(newest)?;
        let has_later_writes = newest.rows().any(|(_, row)| row.first_write_ms.is_some());
        let doubts = has_later_writes.then_some(Doubt::LaterWrites).into_iter().collect();
        Ok(Found { point, next: None, doubts })
    }

    /// Returns the newest restore point at or before a time of the clock, which shows `now_ms` at present.
    ///
    /// # Errors
    /// [`ErrorCode::ArchiveNotFound`] if there is none. Damage, if it may hide that point.
    pub async fn point_at(&self, newest: &Page, clock_ms: i64, now_ms: i64) -> Result<Found> {
        let mut periods = periods(newest, self.span(newest)?);
        periods.retain(|period| period.first.clock_ms() <= clock_ms);
        let shown = |period: &&Period| period.contains(clock_ms, now_ms);
        let mut candidates: Vec<Period> = periods.iter().filter(shown).copied().collect();
        let mut is_unique = candidates.len() == 1;
        if candidates.is_empty() {
            candidates.extend(periods.iter().max_by_key(|period| period.last.clock_ms()));
            is_unique = candidates.iter().all(|period| period.next.is_none());
        }
        // A time that a command has printed means its own point. Any other means the last time that the clock showed it.
        let mut chosen: Option<(Point, Option<Point>)> = None;
        for period in candidates.into_iter().rev() {
            let found = self.search(period, clock_ms).await?;
            if found.0.clock_ms() == clock_ms {
                (chosen, is_unique) = (Some(found), true);
                break;
            }
            chosen = chosen.or(Some(found));
        }
        let Some((point, next)) = chosen else {
            let message =
                format!("the time is before the oldest restore point of cluster {}", self.cluster);
            return Err(Error::new(ErrorCode::ArchiveNotFound, message).with_hint(format!(
                "a time without a zone is UTC; for the oldest time, run: prkdb archive list {}",
                self.url()
            )));
        };
        let mut doubts = self.doubts(newest, (point, next), clock_ms).await?;
        doubts.extend((!is_unique).then_some(Doubt::ClockStep));
        Ok(Found { point, next, doubts })
    }

    /// Returns the last point of a period at or before a time, and the point after it.
    async fn search(&self, period: Period, clock_ms: i64) -> Result<(Point, Option<Point>)> {
        if clock_ms >= period.last.clock_ms() {
            return Ok((period.last, period.next));
        }
        let is_before = |point: Point| point.clock_ms() <= clock_ms;
        let found = self.bisect((period.first, period.last), &is_before).await?;
        match found.damage {
            None => Ok((found.before, Some(found.after))),
            Some(_) if found.before.clock_ms() == clock_ms => Ok((found.before, None)),
            Some(damage) => Err(damage),
        }
    }

    async fn doubts(
        &self,
        newest: &Page,
        (point, next): (Point, Option<Point>),
        clock_ms: i64,
    ) -> Result<Vec<Doubt>> {
        let is_later = clock_ms > point.clock_ms();
        let mut doubts = Vec::new();
        if is_later && newest.newest == Some(point) {
            doubts = self.newest_point(newest)?.doubts;
        }
        // The page of a point lists the gap before it, even if the newest page has left that gap out.
        let mut pages = Vec::new();
        for point in [Some(point), next.filter(|_| is_later)].into_iter().flatten() {
            match self.page(point.page).await {
                Err(error) if error.is_damage() => {}
                page => pages.push(page?),
            }
        }
        let pages = || pages.iter().chain([newest]);
        let is_in =
            |gap: &&Gap| next.is_some_and(|it| it.page == gap.end.page) && gap.from_ms < clock_ms;
        doubts.extend(pages().flat_map(|page| &page.gaps).find(is_in).copied().map(Doubt::Gap));
        // Version 0.1.5 records no steps, so the offset of the newest page may be the only sign of one.
        let has_steps = !newest.clock_steps.is_empty();
        let near = pages().filter(|page| {
            !has_steps || page.number == point.page || next.is_some_and(|it| it.page == page.number)
        });
        let offset_ms = near.map(|page| page.clock_offset_ms).max_by_key(|ms| ms.unsigned_abs());
        let offset_ms = offset_ms.filter(|ms| ms.saturating_abs() >= CLOCK_STEP_MS);
        doubts.extend(offset_ms.map(Doubt::ClockOffset));
        Ok(doubts)
    }
}
