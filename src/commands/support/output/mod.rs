//! Prints the results of commands to stdout.
//!
//! All output of a command goes through [`Output`]: as a table, as tab-separated lines (`plain`), as a JSON document,
//! as JSON lines, as CSV, or as raw bytes. It enforces the rules that scripts rely on: stored bytes are never changed
//! without a sign, a terminal never gets control characters of stored data, a reader that ends is no error, and a
//! full disk is one.
//!
//! Commands describe their rows as [`Cell`]s of [`Column`]s.

pub(crate) mod formula;
mod line;
mod listing;
mod order;
pub(crate) mod table;
mod writer;

use prkdb_documents::{cell, escape, json, object};

pub use cell::{
    Cell, CellView, Column, Kind, TimeStyle, UnitStyle, readable_duration, readable_size,
};
pub use escape::{escape_bytes, escape_into, escape_to, one_line};
pub use line::Line;
pub use listing::Rows;
pub use object::Object;
pub use writer::{Format, Output, OutputOptions};

pub use prkdb_documents::Listing;
