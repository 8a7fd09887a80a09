//! The documents and errors that the command line and the HTTP API share, and the values that both read.
//!
//! Does not know: terminals, requests, the inside of a node.

pub(crate) mod access;
pub mod cell;
pub(crate) mod client_error;
pub(crate) mod collections;
pub(crate) mod envelope;
pub mod escape;
pub mod exit;
pub mod failure;
pub(crate) mod groups;
pub(crate) mod json;
pub(crate) mod json_value;
pub(crate) mod keys;
pub(crate) mod lenient;
pub(crate) mod moment;
pub(crate) mod nearest;
pub mod object;
pub(crate) mod records;
pub(crate) mod reset;
pub(crate) mod status;
pub mod timestamp;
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
    pub(crate) fn item(&self, row: &[Cell], time: TimeStyle) -> Object {
        self.add(Object::default(), row, time)
    }

    /// Returns a row as a document of its own.
    pub(crate) fn line(&self, row: &[Cell], time: TimeStyle) -> Object {
        self.add(Object::document(self.schema), row, time)
    }

    /// Returns the document of a list, with times in UTC.
    pub(crate) fn document(&self, rows: impl IntoIterator<Item = Vec<Cell>>) -> Object {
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
