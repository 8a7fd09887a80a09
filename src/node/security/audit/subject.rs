//! The subject of an audited request: its object and the details of the change, as the text of the field `object`.

use std::collections::{BTreeMap, BTreeSet};

use super::{TEXT_BYTES_MAX, shortened};
use crate::security::Resource;

/// New offsets, by collection and partition. `None` is an offset that is removed.
type Offsets = BTreeMap<(String, u32), Option<u64>>;

/// An object that a request changes, with the details of that change.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts about a request")]
pub(crate) struct Subject {
    /// The object first, and then its details. It is empty for a request about the whole cluster.
    pub(crate) parts: Vec<String>,
    pub(crate) offsets: Offsets,
    pub(crate) is_dry_run: bool,
    /// The request has succeeded, but the object already was in the requested state.
    pub(crate) is_unchanged: bool,
    /// The request is a commit without a member, which a reader may send many times a second.
    pub(crate) is_commit: bool,
    /// That commit is below a stored offset of the group, so it is not ordinary reading.
    pub(crate) is_rewind: bool,
}

impl Subject {
    pub(crate) fn of(object: String) -> Self {
        Self { parts: vec![object], ..Self::default() }
    }

    pub(super) fn object(&self) -> String {
        self.parts.first().map_or_else(|| Resource::Cluster.to_string(), |it| shortened(it))
    }

    /// Returns whether the request changes its object if it succeeds.
    pub(super) fn is_change(&self) -> bool {
        !self.parts.is_empty() && !self.is_dry_run && !self.is_unchanged
    }

    /// Returns the text of each line. Details that do not fit continue in further lines, which repeat the object.
    pub(super) fn lines(&self) -> Vec<String> {
        let (object, mut seen) = (self.object(), BTreeSet::new());
        let details = self.parts.iter().filter(|part| seen.insert(*part)).skip(1);
        let offsets = self.offsets.iter().map(|((collection, partition), offset)| {
            let offset = offset.map_or("none".to_owned(), |it| it.to_string());
            format!("{collection}/{partition} offset {offset}")
        });
        let (mut lines, mut line) = (Vec::new(), object.clone());
        for detail in details.cloned().chain(offsets).map(|it| shortened(&it)) {
            if line.len() > object.len() && line.len() + detail.len() > TEXT_BYTES_MAX {
                lines.push(std::mem::replace(&mut line, object.clone()));
            }
            line.extend([", ", &detail]);
        }
        lines.push(line);
        let mark = match (self.is_dry_run, self.is_unchanged) {
            (true, _) => ", dry run",
            (false, true) => ", unchanged",
            (false, false) => "",
        };
        lines.into_iter().map(|line| line + mark).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // The text used to end after 512 bytes, which omitted the remaining roles.
    #[test]
    fn details_continue_in_further_lines_with_the_object_and_the_mark() {
        let mut subject = Subject { is_dry_run: true, ..Subject::of("user 'ann'".to_owned()) };
        let grants: Vec<_> = (0..100).map(|it| format!("grant reader:topic-{it}")).collect();
        subject.parts.extend(grants.iter().chain(&grants).cloned());
        let lines = subject.lines();
        let details = lines.iter().flat_map(|line| {
            assert!(line.len() < TEXT_BYTES_MAX + 16, "{line}");
            line.strip_prefix("user 'ann', ")
                .unwrap()
                .strip_suffix(", dry run")
                .unwrap()
                .split(", ")
        });
        assert_eq!(details.collect::<Vec<_>>(), grants);
    }
}
