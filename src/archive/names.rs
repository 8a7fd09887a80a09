//! The names of the objects in a cluster's folder.
//!
//! The name of a base or a log object has the number of the first page that could name it. A sweep judges objects by
//! that number, since a recovery can use the index of an entry again.

use prkdb_types::ErrorCode;

use crate::{Error, Result};

pub(crate) const MARKER: &str = "ARCHIVE";
pub(crate) const CONFLICT: &str = "CONFLICT";
pub(crate) const JOURNAL: &str = "journal";
pub(crate) const LOG: &str = "log";
pub(crate) const BASE: &str = "base";

/// Returns 16 random digits.
pub(crate) fn random() -> Result<String> {
    let failed =
        |error| Error::new(ErrorCode::Io, format!("cannot generate a random number: {error}"));
    Ok(format!("{:016x}", getrandom::u64().map_err(failed)?))
}

/// Names count down, so a list begins with the newest page.
pub(crate) fn page(number: u64) -> String {
    format!("{JOURNAL}/{:020}", u64::MAX - number)
}

pub(crate) fn number_of_page(name: &str) -> Option<u64> {
    let digits = name.strip_prefix(JOURNAL)?.strip_prefix('/').filter(|it| it.len() == 20)?;
    Some(u64::MAX - digits.parse::<u64>().ok()?)
}

/// Returns a new name for a base or a log object, which ends with the entry `index`.
pub(crate) fn of_shard(kind: &str, shard: u32, index: u64, page: u64) -> Result<String> {
    Ok(format!("{kind}/{shard}/{index:020}-{page}-{}", random()?))
}

/// Returns a name that follows those of all log objects of a shard that end with the entry `index` or earlier.
pub(crate) fn after_log(shard: u32, index: u64) -> String {
    format!("{LOG}/{shard}/{:020}", index.saturating_add(1))
}

/// Returns the shard and the page in the name of a log object, or of a part of a base.
pub(crate) fn shard_and_page(name: &str) -> Option<(usize, u64)> {
    let mut steps = name.split('/').skip(1);
    Some((steps.next()?.parse().ok()?, steps.next()?.split('-').nth(1)?.parse().ok()?))
}

pub(crate) fn part(base: &str, number: u32) -> String {
    format!("{base}/{number:08}")
}

pub(crate) fn files(base: &str) -> String {
    format!("{base}/FILES")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_read_back_and_newer_pages_come_first() {
        assert!(page(10) < page(9));
        assert_eq!(number_of_page(&page(10)), Some(10));
        assert_eq!(number_of_page(&format!("{}.0123.tmp", page(10))), None);
        let base = of_shard(BASE, 3, 77, 12).unwrap();
        assert_eq!(shard_and_page(&files(&base)), Some((3, 12)));
        assert_eq!(shard_and_page("log/notes.txt"), None);
    }
}
