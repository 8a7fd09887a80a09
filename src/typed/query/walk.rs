//! Reads the records of an access one after the other, until the caller stops.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use prkdb_types::{adapter::KeyRange, record::ValueKind, transaction::Order};

use super::{
    super::{
        Collection,
        lookup::{IndexReader, starting_with},
        planted::planted,
        port::{Space, View},
        schema::{Schema, Stored},
    },
    Query,
    plan::{Access, Delivery, Source},
};
use crate::db::DbError;

/// Where reading begins, and the callback for the records.
pub(super) struct Walk<'w, T> {
    pub(super) schema: &'w Schema<T>,
    pub(super) view: &'w dyn View,
    pub(super) access: &'w Access,
    /// Only keys after this one are read.
    pub(super) resume: Option<Bytes>,
}

/// Returns the part of a range after a key.
fn part_after((from, to): KeyRange, key: &Bytes) -> KeyRange {
    let is_before = match &from {
        Bound::Included(from) | Bound::Excluded(from) => from <= key,
        Bound::Unbounded => true,
    };
    // The clone counts a reference.
    (if is_before { Bound::Excluded(key.clone()) } else { from }, to)
}

/// Returns whether a range ends before a key.
fn ends_before((_, to): &KeyRange, key: &Bytes) -> bool {
    matches!(to, Bound::Included(to) | Bound::Excluded(to) if to < key)
}

/// Returns whether a range begins after a key.
fn begins_behind((from, _): &KeyRange, key: &Bytes) -> bool {
    matches!(from, Bound::Included(from) | Bound::Excluded(from) if from > key)
}

impl<T: Collection> Query<'_, T> {
    /// Returns the keys in which a source is read.
    pub(super) fn space(source: Source) -> Space {
        match source {
            Source::Keys => Schema::<T>::RECORDS,
            Source::Index(_) => Schema::<T>::INDEXES,
        }
    }

    /// Passes the records to a closure until it breaks.
    pub(super) fn walk(
        &self,
        walk: &Walk<'_, T>,
        visit: &mut impl FnMut(Stored<T>) -> ControlFlow<()>,
    ) -> Result<(), DbError> {
        let Walk { schema, view, access, resume } = walk;
        let ranges = Self::ranges(schema, *view, access)?;
        if self.delivery(access) == Delivery::Backward {
            return self.walk_backward(walk, ranges, visit);
        }
        for range in ranges {
            let range = match resume {
                Some(key) if ends_before(&range, key) => continue,
                Some(key) => part_after(range, key),
                None => range,
            };
            if Self::read(walk, range, visit)?.is_break() {
                break;
            }
        }
        Ok(())
    }

    /// Begins with the greatest values. Records with equal values are still ordered by key, so each such group is read
    /// forward.
    fn walk_backward(
        &self,
        walk: &Walk<'_, T>,
        ranges: Vec<KeyRange>,
        visit: &mut impl FnMut(Stored<T>) -> ControlFlow<()>,
    ) -> Result<(), DbError> {
        let (view, access) = (walk.view, walk.access);
        let fields = self.ordered_fields(access);
        let is_whole_key =
            access.known_fields + fields.len() == Self::fields_of(access.source).len();
        // An entry begins with two bytes for the number of its index.
        let (skipped, grouped) = match access.source {
            Source::Index(_) => (2 + access.known.len(), fields.as_slice()),
            // All fields of a key together are the key, whose end has other bytes than a value.
            Source::Keys if is_whole_key && !planted!(KeyEndParsed) => (usize::MAX, &[][..]),
            Source::Keys => (access.known.len(), fields.as_slice()),
        };
        let mut resume = walk.resume.clone();
        for (from, mut to) in ranges.into_iter().rev() {
            if let Some(key) = &resume {
                if begins_behind(&(from.clone(), to.clone()), key) {
                    continue;
                }
                let group = group_of(key, skipped, grouped);
                let rest = part_after(group.clone(), key);
                to = group.0.map(|first| first);
                if let Bound::Included(first) = to {
                    to = Bound::Excluded(first);
                }
                resume = None;
                if Self::read(walk, rest, visit)?.is_break() {
                    return Ok(());
                }
            }
            loop {
                // The clones count references.
                let range = (from.clone(), to);
                let last = view.keys_in(Self::space(access.source), range, Order::Reverse)?.next();
                let Some(last) = last.transpose()? else { break };
                let group = group_of(&last, skipped, grouped);
                to = match &group.0 {
                    Bound::Included(first) | Bound::Excluded(first) => {
                        Bound::Excluded(first.clone())
                    }
                    Bound::Unbounded => break,
                };
                if Self::read(walk, group, visit)?.is_break() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Reads the records of a range of keys.
    fn read(
        walk: &Walk<'_, T>,
        range: KeyRange,
        visit: &mut impl FnMut(Stored<T>) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, DbError> {
        let Walk { schema, view, access, .. } = walk;
        if is_empty(&range) {
            return Ok(ControlFlow::Continue(()));
        }
        let Source::Index(position) = access.source else {
            for row in view.scan(Schema::<T>::RECORDS, range)? {
                let (key, stored) = row?;
                if visit(schema.read(key, &stored)?).is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
            return Ok(ControlFlow::Continue(()));
        };
        let reader = IndexReader::declared(schema, *view, position)?;
        if let Some(reader) = reader {
            for entry in reader.entries_in(range)? {
                let (value, key) = entry?;
                if let Some(found) = reader.record(&value, key)?
                    && visit(found).is_break()
                {
                    return Ok(ControlFlow::Break(()));
                }
            }
        }
        Ok(ControlFlow::Continue(()))
    }
}

/// Returns whether no key can be in a range.
fn is_empty((from, to): &KeyRange) -> bool {
    match (from, to) {
        (Bound::Included(from), Bound::Included(to)) => from > to,
        (
            Bound::Included(from) | Bound::Excluded(from),
            Bound::Included(to) | Bound::Excluded(to),
        ) => from >= to,
        _ => false,
    }
}

/// Returns the range of the keys whose fields have the same values as those of this key.
fn group_of(key: &Bytes, skipped: usize, fields: &[(&'static str, ValueKind)]) -> KeyRange {
    let values = key.get(skipped..);
    let rest =
        values.and_then(|values| fields.iter().try_fold(values, |rest, (_, kind)| kind.skip(rest)));
    match rest {
        Some(rest) => starting_with(key.slice(..key.len() - rest.len()).to_vec()),
        // The clones count references.
        None => (Bound::Included(key.clone()), Bound::Included(key.clone())),
    }
}
