//! The header row of a table, whose names turn other rows into JSON objects.

use std::ops::Range;

use prkdb_documents::{json_text, object::Object};

use super::{json::FROM_WINDOWS, row::Fields};

/// Most names and values are shorter than this.
const BLOCK_BYTES: usize = 24;

/// The header row.
#[derive(Clone, Debug)]
pub(super) struct Header {
    pub(super) names: Vec<String>,
    /// For each column with a name, the JSON between the value before it and its own: `","name":"`.
    members: Vec<u8>,
    /// Where that ends, for each column.
    ends: Vec<usize>,
    row: Vec<u8>,
    /// Length of [`Fields::joined`] of the header row.
    length: usize,
    /// The [`initial`] of each name.
    initials: u64,
}

/// How the header of a joined file compares with the first header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    Same,
    Other,
}

impl Header {
    /// Parses the fields of the header row.
    pub(super) fn new(fields: &Fields, row: &[u8]) -> Result<Self, String> {
        let mut header = Self {
            names: Vec::new(),
            members: Vec::new(),
            ends: Vec::new(),
            row: row.to_vec(),
            length: fields.joined().len(),
            initials: fields.iter().map(initial).fold(0, |all, one| all | one),
        };
        for name in fields.iter().map(str::from_utf8) {
            let name = name.map_err(|_| format!("a column's name is not UTF-8{FROM_WINDOWS}"))?;
            let members = &mut header.members;
            if !name.is_empty() {
                members.extend_from_slice(if members.is_empty() { b"{\"" } else { b"\",\"" });
                json_text::escape(members, name);
                members.extend_from_slice(b"\":\"");
            }
            header.names.push(name.to_owned());
            header.ends.push(members.len());
        }
        Ok(header)
    }

    /// Returns whether a row is the header again. In a single column, a value may well equal the name.
    pub(super) fn is_repeated_by(&self, row: &[u8]) -> bool {
        self.names.len() > 1 && self.row == row
    }

    /// Returns the order of the fields of a row if they are the names of the columns, in any case and quoting.
    pub(super) fn order_of(&self, fields: &Fields) -> Option<Order> {
        let count = self.names.len();
        if count < 2 || fields.joined().len() != self.length || fields.count() != count {
            return None;
        }
        let mut found: Vec<_> = fields.iter().map(<[u8]>::to_ascii_lowercase).collect();
        let mut names: Vec<_> =
            self.names.iter().map(|name| name.as_bytes().to_ascii_lowercase()).collect();
        if found == names {
            return Some(Order::Same);
        }
        found.sort_unstable();
        names.sort_unstable();
        (found == names).then_some(Order::Other)
    }

    /// Returns whether a row has most of the names of the columns, including the first, as the header of a joined file with changed
    /// columns does.
    pub(super) fn is_resembled_by(&self, fields: &Fields) -> bool {
        let is = |name: &String, field: &[u8]| name.as_bytes().eq_ignore_ascii_case(field);
        let is_name = |field: &[u8]| {
            initial(field) & self.initials != 0 && self.names.iter().any(|name| is(name, field))
        };
        // Every row passes through here, so look at the others only if one of the first two fields is a name.
        if !fields.iter().take(2).any(is_name) {
            return false;
        }
        let is_found = |name: &&String| fields.iter().any(|field| is(name, field));
        self.names.first().is_some_and(|name| is_found(&name))
            && self.names.iter().filter(is_found).count() > (self.names.len() / 2).max(1)
    }

    /// Returns the name for a value in a column without a name. pandas and R write their row labels into such a first column.
    fn implicit_name(&self, index: usize) -> Result<&'static str, String> {
        const FIRST: &str = "1";
        if index == 0 && !self.names.iter().any(|name| name == FIRST) {
            return Ok(FIRST);
        }
        Err(format!("column {} has a value and no name; add one to the header row", index + 1))
    }

    /// As [`Self::object`], for a row with null fields, or with a value in a column without a name.
    fn irregular_object(&self, fields: &Fields) -> Result<Vec<u8>, String> {
        let mut object = Object::default();
        for (index, name) in self.names.iter().enumerate() {
            let field = fields.non_null(index).map(str::from_utf8).transpose();
            let field = field.map_err(|_| not_utf_8(name))?;
            if !name.is_empty() {
                object.add(name.as_str(), field);
            } else if field.is_some_and(|text| !text.is_empty()) {
                object.add(self.implicit_name(index)?, field);
            }
        }
        serde_json::to_vec(&object).map_err(|error| error.to_string())
    }

    /// Returns the row as a JSON object of strings, in the order of the header row.
    pub(super) fn object(&self, fields: &Fields) -> Result<Vec<u8>, String> {
        if fields.has_nulls() {
            return self.irregular_object(fields);
        }
        let row = fields.joined();
        let mut object = Vec::with_capacity(self.members.len() + row.len() + BLOCK_BYTES);
        let is_plain = json_text::is_plain(row);
        let mut starts = (0, 0);
        for (index, ends) in self.ends.iter().zip(fields.ends()).enumerate() {
            let (member, field) = (starts.0..*ends.0, starts.1..*ends.1);
            starts = (member.end, field.end + 1);
            if member.is_empty() && !field.is_empty() {
                return self.irregular_object(fields);
            }
            append(&mut object, &self.members, member);
            if is_plain {
                append(&mut object, row, field);
                continue;
            }
            let text = str::from_utf8(fields.get(index))
                .map_err(|_| not_utf_8(self.names.get(index).map_or("", String::as_str)))?;
            json_text::escape(&mut object, text);
        }
        object.extend_from_slice(if self.members.is_empty() { b"{}" } else { b"\"}" });
        Ok(object)
    }
}

/// Returns a bit for the first byte of a name, in any case; none for an empty name.
fn initial(name: &[u8]) -> u64 {
    name.first().map_or(0, |first| 1 << (first.to_ascii_lowercase() % 64))
}

fn not_utf_8(name: &str) -> String {
    format!("column '{name}' is not UTF-8, which JSON needs{FROM_WINDOWS}")
}

/// Appends a part of `from`. Copying a block of fixed size and cutting it takes less time than a call of `memcpy`.
#[inline]
fn append(to: &mut Vec<u8>, from: &[u8], part: Range<usize>) {
    let end = to.len() + part.len();
    match from.get(part.start..).and_then(<[u8]>::first_chunk::<BLOCK_BYTES>) {
        Some(block) if part.len() <= BLOCK_BYTES => {
            to.extend_from_slice(block);
            to.truncate(end);
        }
        _ => to.extend_from_slice(from.get(part).unwrap_or_default()),
    }
}
