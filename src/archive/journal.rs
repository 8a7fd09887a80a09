//! Reads and continues the journal of a folder. Every search begins at the newest page: an older one may be left over.

use std::pin::Pin;

use futures_util::{Stream, StreamExt as _, stream};
use prkdb_types::ErrorCode;

use crate::{
    Error, Folder, Page, Point, Result,
    folder::{LISTED_AT_ONCE, json},
    names,
};

/// Names that are listed to find the newest page. Files that are being written may come first.
const FIRST_NAMES: usize = 16;
/// Damaged pages in a row that a search passes.
const DAMAGED_PAGES_MAX: usize = 16;
/// Requests for pages in flight.
const PAGES_AT_ONCE: usize = 32;

impl Folder {
    /// Returns the number of the newest page; 0 if there is none.
    pub async fn newest_number(&self) -> Result<u64> {
        let (mut after, mut count_max) = (None, FIRST_NAMES);
        loop {
            let mut names = self.list(names::JOURNAL, after.as_deref(), count_max).await?;
            let number = names.iter().find_map(|name| names::number_of_page(name));
            if number.is_some() || names.len() < count_max {
                return Ok(number.unwrap_or(0));
            }
            (after, count_max) = (names.pop(), LISTED_AT_ONCE);
        }
    }

    pub async fn newest_page(&self) -> Result<Page> {
        self.page(self.newest_number().await?).await
    }

    /// Reads a page. Number 0 is the empty journal.
    pub async fn page(&self, number: u64) -> Result<Page> {
        if number == 0 {
            return Ok(Page::default());
        }
        let name = names::page(number);
        let page: Page = self.read_json(&name).await?;
        let is_ordered = page.oldest.map(|it| it.page) <= page.newest.map(|it| it.page)
            && page.newest.is_none_or(|it| it.page <= number);
        if page.number == number && is_ordered {
            return Ok(page);
        }
        Err(Error::damaged(&self.path(&name), "contains a different page number"))
    }

    /// Returns the newest page before a damaged one that can be read, or else the empty journal.
    pub async fn page_before_damage(&self, damaged: u64) -> Result<Page> {
        // A listing passes any number of missing pages at once.
        let names =
            self.list(names::JOURNAL, Some(&names::page(damaged)), DAMAGED_PAGES_MAX).await?;
        for number in names.iter().filter_map(|name| names::number_of_page(name)) {
            match self.page(number).await {
                Err(error) if error.is_damage() => {}
                read => return read,
            }
        }
        Ok(Page::default())
    }

    /// Adds a page.
    ///
    /// # Errors
    /// After any error the page may or may not be there: read the newest one.
    pub async fn add_page(&self, page: &Page) -> Result<()> {
        if self.create(&names::page(page.number), json(page)).await? {
            return Ok(());
        }
        Err(Error::unavailable(format!("page {} of the journal exists already", page.number)))
    }

    /// Checks that the store has the base backups of a page, and the last new log object of each shard.
    pub async fn check_uploads(&self, page: &Page) -> Result<()> {
        for row in page.shards.iter().flatten() {
            if let Some(base) = &row.base {
                self.check_base(base).await?;
            }
            if let Some(object) = row.logs.last() {
                self.read(&object.name).await?;
            }
        }
        Ok(())
    }

    /// Returns pages in the order of some numbers.
    pub(crate) fn pages<'a>(
        &'a self,
        numbers: impl Iterator<Item = u64> + Send + 'a,
    ) -> Pin<Box<dyn Stream<Item = Result<Page>> + Send + 'a>> {
        Box::pin(stream::iter(numbers).map(|number| self.page(number)).buffered(PAGES_AT_ONCE))
    }

    /// Returns the newest kept point whose page has a time at or before `time_ms`, or else the oldest point. If damage may hide
    /// that point, returns an older one and the damage.
    pub async fn search_point(
        &self,
        newest: &Page,
        time_ms: i64,
    ) -> Result<(Point, Option<Error>)> {
        let (oldest, last) = self.span(newest)?;
        if time_ms < oldest.time_ms {
            return Ok((oldest, None));
        }
        if time_ms >= last.time_ms {
            return Ok((last, None));
        }
        let found = self.bisect((oldest, last), &|point| point.time_ms <= time_ms).await?;
        Ok((found.before, found.damage))
    }

    /// Returns the oldest and the newest point.
    ///
    /// # Errors
    /// [`ErrorCode::ArchiveNotFound`] if there is none.
    pub fn span(&self, newest: &Page) -> Result<(Point, Point)> {
        newest.oldest.zip(newest.newest).ok_or_else(|| {
            let message =
                format!("cluster {} has no restore point in {} yet", self.cluster, self.url());
            Error::new(ErrorCode::ArchiveNotFound, message).with_hint("prkdb archive sync")
        })
    }

    /// Finds the two neighbouring points between which `is_before` changes.
    pub(crate) async fn bisect(
        &self,
        (before, after): (Point, Point),
        is_before: &(dyn Fn(Point) -> bool + Sync),
    ) -> Result<Neighbours> {
        let mut found = Neighbours { before, after, damage: None };
        // No readable point lies between `before` and the page `passed`, and no point at all up to the page `known`.
        let (mut passed, mut known) = (before.page, before.page);
        while passed + 1 < found.after.page {
            let middle = passed + (found.after.page - passed) / 2;
            let (page, damage) = match self.page(middle).await {
                Err(error) if error.is_damage() => {
                    (self.page_before_damage(middle).await?, Some(error))
                }
                page => (page?, None),
            };
            match page.newest.filter(|point| point.page > found.before.page) {
                Some(point) if !is_before(point) => found.after = point,
                point => {
                    found.before = point.unwrap_or(found.before);
                    (passed, known) = (middle, known.max(page.number));
                    found.damage = damage.or(found.damage);
                }
            }
        }
        found.damage = found.damage.filter(|_| known + 1 < found.after.page);
        Ok(found)
    }
}

pub(crate) struct Neighbours {
    pub(crate) before: Point,
    pub(crate) after: Point,
    /// Set if pages between the two cannot be read.
    pub(crate) damage: Option<Error>,
}
