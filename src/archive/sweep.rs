//! Deletes what neither the oldest point nor a later one needs.
//!
//! No later page can name such an object, so the deletions are safe however late they arrive.

use crate::{Folder, Page, Result, names};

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
    /// Deletes the objects before a point, which the newest page must name as the oldest. Returns their number.
    pub async fn sweep_before(&self, oldest: &Page, _newest: &Page) -> Result<usize> {
        assert!(oldest.is_point(), "a sweep ends at a point");
        let mut count = 0;
        for kind in [names::BASE, names::LOG, names::JOURNAL] {
            let mut garbage = self.list(kind, usize::MAX).await?;
            garbage.retain(|name| !is_needed(oldest, name));
            self.delete(&garbage).await?;
            count += garbage.len();
        }
        Ok(count)
    }
}
