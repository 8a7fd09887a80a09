//! The documents and errors that the command line and the HTTP API share, and the values that both read.
//!
//! Does not know: terminals, requests, the inside of a node.

#![allow(
    missing_docs,
    clippy::missing_errors_doc,
    clippy::missing_panics_doc,
    reason = "only other crates of PrkDB use this one"
)]

pub mod access;
pub mod cell;
pub mod client_error;
pub mod collections;
pub mod envelope;
pub mod escape;
pub mod exit;
pub mod failure;
pub mod groups;
pub mod json;
pub mod json_lines;
pub mod json_text;
pub mod json_value;
pub mod keys;
pub mod lenient;
pub mod mirrors;
pub mod moment;
pub mod nearest;
pub mod object;
pub mod placement;
pub mod quotas;
pub mod records;
pub mod reset;
pub mod shards;
pub mod status;
pub mod timestamp;
pub mod transactions;
pub mod values;

use self::{
    cell::{Cell, Column, TimeStyle},
    object::Object,
};

/// Columns and schema of a list.
#[derive(Clone, Copy, Debug)]
pub struct Listing {
    /// Schema of its JSON form.
    pub schema: &'static str,
    /// All columns.
    pub columns: &'static [Column],
    /// Message for an empty list, in brackets.
    pub empty: &'static str,
}

impl Listing {
    /// Returns a row as an item of a list.
    pub fn item(&self, row: &[Cell], time: TimeStyle) -> Object {
        self.add(Object::default(), row, time)
    }

    /// Returns a row as a document of its own.
    pub fn line(&self, row: &[Cell], time: TimeStyle) -> Object {
        self.add(Object::document(self.schema), row, time)
    }

    /// Returns the document of a list, with times in UTC.
    pub fn document(&self, rows: impl IntoIterator<Item = Vec<Cell>>) -> Object {
        let items: Vec<Object> =
            rows.into_iter().map(|row| self.item(&row, TimeStyle::Utc)).collect();
        let mut document = Object::document(self.schema);
        document.add("items", items);
        document
    }

    fn add(&self, mut object: Object, row: &[Cell], time: TimeStyle) -> Object {
        for (cell, column) in row.iter().zip(self.columns) {
            cell.add_to(&mut object, column, time);
        }
        object
    }
}
