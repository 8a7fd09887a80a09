//! The header row of a table, whose names turn other rows into JSON objects.

use prkdb_documents::json_text;

use super::{json::FROM_WINDOWS, row::Fields};

/// The header row.
#[derive(Clone, Debug)]
pub(super) struct Header {
    pub(super) names: Vec<String>,
    /// The JSON between the value before a column and its own: `","name":"`. Empty for a column without a name.
    members: Vec<Vec<u8>>,
    members_bytes: usize,
    row: Vec<u8>,
}

impl Header {
    /// Parses the fields of the header row.
    pub(super) fn new(fields: &Fields, row: &[u8]) -> Result<Self, String> {
        let mut header =
            Self { names: Vec::new(), members: Vec::new(), members_bytes: 0, row: row.to_vec() };
        for name in fields.iter().map(str::from_utf8) {
            let name = name.map_err(|_| format!("a column's name is not UTF-8{FROM_WINDOWS}"))?;
            let mut member = Vec::new();
            if !name.is_empty() {
                member.extend_from_slice(if header.members_bytes == 0 { b"{\"" } else { b"\",\"" });
                json_text::escape(&mut member, name);
                member.extend_from_slice(b"\":\"");
            }
            header.names.push(name.to_owned());
            header.members_bytes += member.len();
            header.members.push(member);
        }
        Ok(header)
    }

    /// Returns whether a row is the header again. In a single column, a value may well equal the name.
    pub(super) fn is_repeated_by(&self, row: &[u8]) -> bool {
        self.names.len() > 1 && self.row == row
    }

    /// Returns the row as a JSON object of strings, in the order of the header row.
    pub(super) fn object(&self, fields: &Fields) -> Result<Vec<u8>, String> {
        let mut object = Vec::with_capacity(self.members_bytes + fields.joined().len() + 1);
        let is_plain = json_text::is_plain(fields.joined());
        for (index, member) in self.members.iter().enumerate() {
            let field = fields.get(index);
            if member.is_empty() && !field.is_empty() {
                return Err(format!("column {} has a value and no name", index + 1));
            }
            object.extend_from_slice(member);
            if is_plain {
                object.extend_from_slice(field);
                continue;
            }
            let text = str::from_utf8(field).map_err(|_| {
                let name = self.names.get(index).map_or("", String::as_str);
                format!("column '{name}' is not UTF-8, which JSON needs{FROM_WINDOWS}")
            })?;
            json_text::escape(&mut object, text);
        }
        object.extend_from_slice(if self.members_bytes == 0 { b"{}" } else { b"\"}" });
        Ok(object)
    }
}
