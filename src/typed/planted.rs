//! Defects that a test can plant in the typed layer, to show that the model test detects them.
//!
//! A defect is planted for the calling thread, and only in builds with `debug_assertions`.

/// A defect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Defect {
    /// A sparse index is read for records that it leaves out.
    SparseIndexTrusted,
    /// The end of a range is not read.
    RangeEndMissing,
    /// The results of an index bypass the other filters.
    FiltersForgotten,
    /// The results stay in the order of the index.
    ResultsNotSorted,
    /// An entry is trusted whose record has another value.
    StaleEntryBelieved,
    /// An update leaves the entries of the old values.
    OldEntriesKept,
    /// A write does not wait for the queued writes of earlier calls.
    QueueOvertaken,
    /// A write that changes nothing does not wait for the pending commits of its keys.
    EmptyWriteUnchecked,
    /// Index entries are computed from the caller's value, and not from the stored one.
    CallersValueIndexed,
    /// The end of a compound key is parsed as if it were escaped.
    KeyEndParsed,
    /// An update erases the fields that its type does not know.
    UnknownFieldsErased,
    /// A raw write does not wait for the queued writes of earlier calls.
    RawWriteOvertakes,
    /// An update encodes the fields again that it does not change.
    NestedFieldsErased,
    /// An update changes a field whose stored value does not round-trip.
    LossyChangeAllowed,
}

#[cfg(debug_assertions)]
mod switch {
    use std::cell::Cell;

    use super::Defect;

    thread_local! {
        static PLANTED: Cell<Option<Defect>> = const { Cell::new(None) };
    }

    /// A defect that is planted until this is dropped.
    #[derive(Debug)]
    pub struct Planted(());

    /// Plants a defect for the calling thread.
    #[must_use]
    pub fn plant(defect: Defect) -> Planted {
        PLANTED.set(Some(defect));
        Planted(())
    }

    impl Drop for Planted {
        fn drop(&mut self) {
            PLANTED.set(None);
        }
    }

    /// Returns whether a defect is planted for the calling thread.
    pub fn is_planted(defect: Defect) -> bool {
        PLANTED.get() == Some(defect)
    }
}

#[cfg(debug_assertions)]
pub use switch::{Planted, is_planted, plant};

/// Returns whether a defect is planted here; never in a release.
#[cfg(debug_assertions)]
macro_rules! planted {
    ($name:ident) => {
        $crate::typed::planted::is_planted($crate::typed::planted::Defect::$name)
    };
}

/// Returns whether a defect is planted here; never in a release.
#[cfg(not(debug_assertions))]
macro_rules! planted {
    ($name:ident) => {
        false
    };
}

pub(super) use planted;
