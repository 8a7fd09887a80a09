//! Reads a whole log by the rules of opening it, reports its content, and changes nothing.
//!
//! Opening stops at the first error. An operator with a damaged log needs more: what each file holds, how much can
//! still be read after the damage, and where the log could be cut. The files are surveyed, chained and decoded by the
//! code that opening uses; the rules of its scan are written down here once more, on purpose: a test that flips and
//! cuts every byte of a log keeps the two equal, and [`verify`] also runs the checks of opening before it calls a log
//! sound.
//!
//! - `report`: the results.
//! - `cleaned`: the segments before the checkpoint of a log that was cleaned.
//! - `chained`, `walk`, `tally`: every entry in order, up to where the log ends or breaks.
//! - `following`: the entries that are still readable after a break.
//! - `verdict`: whole, torn or damaged.
//! - `damaged`: every damaged place of a log that a start refuses.
//! - `hidden`: the stored records that readers do not see.
//! - `cut`: ends a log after an entry; it sets aside and copies, and removes nothing.

mod chained;
mod cleaned;
mod cut;
mod damaged;
mod following;
mod hidden;
mod report;
mod tally;
mod verdict;
mod walk;

pub use cut::{CutPlan, copy_log, cut_in_place};
pub use damaged::damaged;
pub use hidden::HiddenRecords;
pub use report::{
    Damage, Depth, Following, LogOwner, LogReport, Problem, SegmentReport, SegmentState, Torn,
    Visited,
};
pub use tally::{changed_collections, records};
pub use verdict::{inspect, verify};
