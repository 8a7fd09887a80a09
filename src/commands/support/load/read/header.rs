//! The header row of a table, whose names turn other rows into JSON objects.

use std::ops::Range;

use prkdb_documents::json_text;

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
}

impl Header {
    /// Parses the fields of the header row.
    pub(super) fn new(fields: &Fields, row: &[u8]) -> Result<Self, String> {
        let mut header =
            Self { names: Vec::new(), members: Vec::new(), ends: Vec::new(), row: row.to_vec() };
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

    /// Returns the row as a JSON object of strings, in the order of the header row.
    pub(super) fn object(&self, fields: &Fields) -> Result<Vec<u8>, String> {
        let row = fields.joined();
        let mut object = Vec::with_capacity(self.members.len() + row.len() + BLOCK_BYTES);
        let is_plain = json_text::is_plain(row);
        let mut starts = (0, 0);
        for (index, ends) in self.ends.iter().zip(fields.ends()).enumerate() {
            let (member, field) = (starts.0..*ends.0, starts.1..*ends.1);
            starts = (member.end, field.end + 1);
            if member.is_empty() && !field.is_empty() {
                return Err(format!("column {} has a value and no name", index + 1));
            }
            append(&mut object, &self.members, member);
            if is_plain {
                append(&mut object, row, field);
                continue;
            }
            let text = str::from_utf8(fields.get(index)).map_err(|_| {
                let name = self.names.get(index).map_or("", String::as_str);
                format!("column '{name}' is not UTF-8, which JSON needs{FROM_WINDOWS}")
            })?;
            json_text::escape(&mut object, text);
        }
        object.extend_from_slice(if self.members.is_empty() { b"{}" } else { b"\"}" });
        Ok(object)
    }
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
