//! Deletes what neither the oldest point nor a later one needs.
//!
//! No later page can name such an object, so the deletions are safe however late they arrive.

use crate::{Folder, Page, Result, folder::LISTED_AT_ONCE, names};

/// The length of the name of a page. A file that was never finished has a longer one.
const PAGE_NAME_BYTES: usize = names::JOURNAL.len() + 21;

fn is_needed(oldest: &Page, name: &str) -> bool {
    if name.starts_with(names::JOURNAL) {
        let number = name.get(..PAGE_NAME_BYTES).and_then(names::number_of_page);
        return number.is_none_or(|number| number >= oldest.first_needed());
    }
    let Some((shard, page)) = names::shard_and_page(name) else { return true };
    let Some(Some(row)) = oldest.shards.get(shard) else { return true };
    page >= if name.starts_with(names::BASE) { row.base_page_min } else { row.log_page }
}

impl Folder {
    /// Deletes the objects before the point `oldest`, and returns their number. `newest` is the newest page.
    ///
    /// It deletes while it lists, and skips the ranges of names that kept points need, which are most of a large archive.
    pub async fn sweep_before(&self, oldest: &Page, newest: &Page) -> Result<usize> {
        assert!(oldest.is_point(), "a sweep ends at a point");
        let mut count = self.sweep_range(oldest, names::BASE, None, None).await?;
        for (shard, row) in oldest.rows() {
            let log = format!("{}/{shard}", names::LOG);
            let end = names::after_log(shard, row.base.as_ref().map_or(0, |base| base.index));
            count += self.sweep_range(oldest, &log, None, Some(&end)).await?;
            // A recovery may have shortened the log, so old objects may also follow the newest one.
            let mark = newest.shards.get(shard as usize).and_then(|row| row.as_ref()?.mark);
            let after = mark.map_or(end, |mark| names::after_log(shard, mark.index));
            count += self.sweep_range(oldest, &log, Some(after), None).await?;
        }
        let after = names::page(oldest.first_needed());
        Ok(count + self.sweep_range(oldest, names::JOURNAL, Some(after), None).await?)
    }

    /// Deletes the objects of a subfolder that are not needed, from the name `after` on until the listing passes `end`.
    async fn sweep_range(
        &self,
        oldest: &Page,
        subfolder: &str,
        mut after: Option<String>,
        end: Option<&String>,
    ) -> Result<usize> {
        let mut count = 0;
        loop {
            let mut names = self.list(subfolder, after.as_deref(), LISTED_AT_ONCE).await?;
            after = names.last().cloned();
            let is_last = names.len() < LISTED_AT_ONCE || (end.is_some() && after.as_ref() > end);
            names.retain(|name| !is_needed(oldest, name));
            self.delete(&names).await?;
            count += names.len();
            if is_last {
                return Ok(count);
            }
        }
    }
}
