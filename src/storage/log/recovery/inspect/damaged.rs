//! Every damaged place of a log that a start refuses.
//!
//! A start stops at the first one. This reads each file separately, and also reports a torn tail:
//! the true end of a damaged log is unknown.

use std::{
    ops::ControlFlow,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    super::survey::{Found, Page, Survey, survey},
    report::LogOwner,
    verdict::options,
};
use crate::{
    StorageError,
    checkpoint::current,
    disk::Disk,
    log::{Damaged, EndsWith, header::Seed, read_for_damage, segments::Segment},
};

/// Returns the damaged places of the log in `dir`, each with its file.
///
/// # Errors
/// As [`inspect`](super::inspect).
pub fn damaged(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    owner: LogOwner,
) -> Result<Vec<(PathBuf, Damaged)>, StorageError> {
    let survey = survey(disk.as_ref(), dir, &options(owner))?;
    let manifest = match current(disk.as_ref(), dir, owner.shard, owner.cluster_id) {
        Ok(manifest) => manifest,
        Err(StorageError::Corrupt { .. }) => None,
        Err(other) => return Err(other),
    };
    let resume = manifest.map(|(manifest, _)| manifest.resume);
    let first = resume.as_ref().map_or(0, |resume| resume.segment);
    let sealed = resume.iter().flat_map(|resume| &resume.sealed);
    let sealed = sealed.filter_map(|(number, len)| {
        let end = (*len, EndsWith::Entry);
        Some((*number, survey.any(*number)?, end))
    });
    let own = survey.files.range(first..).filter(|(_, found)| found.page != Page::Zero);
    let own = own.map(|(number, found)| {
        let end = cut_by(&survey, *number).unwrap_or((found.len, EndsWith::Prepared));
        (*number, found, end)
    });
    let log_id = survey.log_id.unwrap_or_default();
    let mut all = Vec::new();
    for (number, found, end) in sealed.chain(own) {
        let Found { path, file, .. } = found;
        let seed = Seed::new(log_id, number);
        let segment = Segment::new(number, path.clone(), Arc::clone(file), seed);
        let mut on_damage = |damaged| all.push((path.clone(), damaged));
        let mut pace = |_| ControlFlow::Continue(());
        // This scan is never aborted.
        let _read = read_for_damage((log_id, &segment), end, &mut pace, &mut on_damage);
    }
    Ok(all)
}

/// Returns the position at which a later segment truncates this one.
fn cut_by(survey: &Survey, number: u64) -> Option<(u64, EndsWith)> {
    let mut later = survey.files.values().filter_map(Found::header);
    let next = later.find(|header| header.predecessor == number && header.cut_lsn > 0)?;
    Some((next.cut_position, EndsWith::Entry))
}
