//! The `continues` of a group's page: the group's offset in each partition when the page was read.

use std::{collections::BTreeMap, fmt};

use super::{Result, records::Position};

/// Stands for the offset of a partition in which the group has none.
const MISSING: &str = "-";

/// Offsets by partition, such as `0:120,1:-`.
pub(super) struct Continues(pub(super) BTreeMap<u32, Option<u64>>);

impl Continues {
    /// Parses the `continues` of a page, or the `next` of a commit.
    pub(super) fn parse(text: &str) -> Result<Self> {
        let is_missing =
            |pair: &str| pair.strip_suffix(MISSING)?.strip_suffix(':')?.parse::<u32>().ok();
        let missing: Vec<u32> = text.split(',').filter_map(is_missing).collect();
        let with_number =
            |pair: &str| is_missing(pair).map_or_else(|| pair.to_owned(), |it| format!("{it}:0"));
        let (position, _) =
            Position::parse(&text.split(',').map(with_number).collect::<Vec<_>>().join(","))?;
        let offsets = position
            .0
            .into_iter()
            .map(|(it, offset)| (it, (!missing.contains(&it)).then_some(offset)));
        Ok(Self(offsets.collect()))
    }
}

impl fmt::Display for Continues {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().enumerate().try_for_each(|(index, (partition, offset))| {
            let offset = offset.map_or_else(|| MISSING.to_owned(), |it| it.to_string());
            write!(f, "{}{partition}:{offset}", if index == 0 { "" } else { "," })
        })
    }
}
