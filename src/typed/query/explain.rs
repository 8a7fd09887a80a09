//! Explains the plan of a query.

use std::fmt;

use super::{
    super::Collection,
    Query,
    plan::{Delivery, Source},
};

impl<T: Collection> Query<'_, T> {
    /// Returns the plan of the query.
    pub(super) fn plan(&self) -> QueryPlan {
        let access = self.store.schema::<T>().and_then(|schema| {
            let view = self.store.view()?;
            self.access(&schema, view.as_ref())
        });
        let access = access.ok().flatten();
        let index = match access.as_ref().map(|access| access.source) {
            Some(Source::Index(position)) => T::DESCRIPTOR.indexes.get(position),
            _ => None,
        };
        let is_in_order = match &access {
            Some(access) => self.delivery(access) != Delivery::Unordered,
            None => self.order.is_empty(),
        };
        QueryPlan {
            collection: T::DESCRIPTOR.name,
            filters: self.filters.len(),
            index: index.map(|index| index.name),
            is_by_key: access.is_some_and(|access| access.source == Source::Keys),
            is_ordered: !self.order.is_empty(),
            is_sorted: !is_in_order,
            limit: self.limit,
        }
    }
}

/// The plan of a query.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueryPlan {
    /// The collection.
    pub collection: &'static str,
    /// How many filters each record has to pass.
    pub filters: usize,
    /// The index that is read, if one is.
    pub index: Option<&'static str>,
    /// Whether the records are found by their keys. Without this and an index, every record is read.
    pub is_by_key: bool,
    /// Whether the query orders its results.
    pub is_ordered: bool,
    /// Whether the results are sorted after reading. Otherwise they are read in order, and reading stops at the limit.
    pub is_sorted: bool,
    /// The maximum number of results.
    pub limit: Option<usize>,
}

impl fmt::Display for QueryPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "Query Plan for {}", self.collection)?;
        writeln!(f, "├─ Filters: {}", self.filters)?;
        match self.index {
            Some(index) => writeln!(f, "├─ Uses Index: Yes ({index})")?,
            None if self.is_by_key => writeln!(f, "├─ Uses Index: No (found by key)")?,
            None => writeln!(f, "├─ Uses Index: No (full scan)")?,
        }
        writeln!(f, "├─ Ordering: {}", if self.is_ordered { "Yes" } else { "No" })?;
        match self.limit {
            Some(limit) => writeln!(f, "├─ Limit: {limit}")?,
            None => writeln!(f, "├─ Limit: None")?,
        }
        match self.index {
            Some(index) => write!(f, "└─ Read index {index}")?,
            None if self.is_by_key => write!(f, "└─ Read keys")?,
            None => write!(f, "└─ Full scan")?,
        }
        if self.filters > 0 {
            write!(f, " → Apply {} filters", self.filters)?;
        }
        match self.limit {
            _ if self.is_sorted => write!(f, " → Sort")?,
            Some(limit) => write!(f, " → Stop after {limit} results")?,
            None => {}
        }
        write!(f, " → Return results")
    }
}
