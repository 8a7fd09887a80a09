//! Turns a filter on a field into ranges of an index.

use std::{collections::BTreeSet, ops::Bound};

use prkdb_types::record::ValueKind;

use super::super::{
    Collection,
    lookup::{ValueRange, exactly, prefix_range},
};

/// Returns each field of an index, or of the key, with the kind of its values.
pub(super) fn kinds_of(
    fields: &'static [&'static str],
    kind: ValueKind,
) -> impl Iterator<Item = (&'static str, ValueKind)> {
    let of_one = std::iter::once(kind).take(usize::from(fields.len() == 1));
    let of_several = match kind {
        ValueKind::Tuple(kinds) if fields.len() > 1 => kinds,
        _ => &[],
    };
    fields.iter().copied().zip(of_one.chain(of_several.iter().copied()))
}

/// How a field compares with a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names say it")]
pub enum Comparison {
    Equal,
    Different,
    Greater,
    AtLeast,
    Less,
    AtMost,
}

/// The part of a field that must match a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names say it")]
pub enum TextMatch {
    Start,
    End,
    Anywhere,
}

/// The values that a field has in every record that passes a filter.
#[derive(Clone, Debug)]
pub(super) struct Condition {
    pub(super) field: &'static str,
    /// They do not overlap, and are in order.
    pub(super) ranges: Vec<ValueRange>,
    /// Whether each range is one value.
    pub(super) is_exact: bool,
    /// Whether a record without a value may pass.
    pub(super) may_be_missing: bool,
}

impl Condition {
    /// Returns the condition of a comparison; `None` if it leaves nearly all values.
    pub(super) fn comparing(
        field: &'static str,
        comparison: Comparison,
        wanted: &[u8],
        may_be_missing: bool,
    ) -> Option<Self> {
        let value = || wanted.to_vec();
        let range = match comparison {
            Comparison::Equal => exactly(value()),
            Comparison::Different => return None,
            Comparison::Greater => (Bound::Excluded(value()), Bound::Unbounded),
            Comparison::AtLeast => (Bound::Included(value()), Bound::Unbounded),
            Comparison::Less => (Bound::Unbounded, Bound::Excluded(value())),
            Comparison::AtMost => (Bound::Unbounded, Bound::Included(value())),
        };
        let is_exact = comparison == Comparison::Equal;
        Some(Self { field, ranges: vec![range], is_exact, may_be_missing })
    }

    /// Appends bytes that identify the condition.
    pub(super) fn describe(&self, out: &mut Vec<u8>) {
        out.push(0);
        out.extend(self.field.as_bytes());
        for (from, to) in &self.ranges {
            for bound in [from, to] {
                let (kind, value): (u8, &[u8]) = match bound {
                    Bound::Included(value) => (1, value),
                    Bound::Excluded(value) => (2, value),
                    Bound::Unbounded => (3, &[]),
                };
                out.push(kind);
                out.extend(value);
            }
        }
    }

    pub(super) fn one_of(
        field: &'static str,
        wanted: &BTreeSet<Vec<u8>>,
        may_be_missing: bool,
    ) -> Self {
        let ranges = wanted.iter().cloned().map(exactly).collect();
        Self { field, ranges, is_exact: true, may_be_missing }
    }

    /// Returns the condition of texts that start with a prefix; `None` if the field is neither in an index nor in the key.
    pub(super) fn starting_with<T: Collection>(field: &'static str, prefix: &str) -> Option<Self> {
        let key = (T::KEY_FIELDS, T::DESCRIPTOR.key_kind);
        let indexes = T::DESCRIPTOR.indexes.iter().map(|index| (index.fields, index.kind));
        let kind = |(fields, kind)| kinds_of(fields, kind).find(|(known, _)| *known == field);
        let (_, kind) = indexes.chain([key]).find_map(kind)?;
        let ranges = vec![prefix_range(kind, prefix)?];
        Some(Self { field, ranges, is_exact: false, may_be_missing: false })
    }
}
