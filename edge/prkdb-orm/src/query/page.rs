//! Pages that continue after the last row of the page before.

use std::{fmt, str::FromStr};

use prkdb_types::crc32c;
use serde::{Deserialize, Serialize};

use super::{
    Select,
    condition::{Comparison, Node, Test},
};
use crate::{
    Table, Value,
    error::{Result, SqlError},
    model::{ColumnInfo, Row},
};

/// Where the next page begins. It converts to text that is safe in a URL, and back. The text is not encrypted: it
/// contains the last row's key and the values that order it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct PageCursor {
    /// A checksum of the query's table and order.
    query: u32,
    /// Rows of the pages before.
    taken: usize,
    after: Row,
}

impl fmt::Display for PageCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(
            rmp_serde::to_vec(&(self.query, self.taken, &self.after)).map_err(|_| fmt::Error)?,
        ))
    }
}

impl FromStr for PageCursor {
    type Err = SqlError;

    fn from_str(text: &str) -> Result<Self> {
        let parts = hex::decode(text).ok().and_then(|bytes| rmp_serde::from_slice(&bytes).ok());
        let (query, taken, after) =
            parts.ok_or_else(|| SqlError::invalid("the text is not the cursor of a page"))?;
        Ok(Self { query, taken, after })
    }
}

impl From<PageCursor> for String {
    fn from(cursor: PageCursor) -> Self {
        cursor.to_string()
    }
}

impl TryFrom<String> for PageCursor {
    type Error = SqlError;

    fn try_from(text: String) -> Result<Self> {
        text.parse()
    }
}

pub(super) async fn read<T: Table>(
    mut select: Select,
    len: usize,
    cursor: Option<PageCursor>,
) -> Result<(Vec<T>, Option<PageCursor>)> {
    if len == 0 {
        return Err(SqlError::invalid("the page size must be at least 1"));
    }
    let (table, order) = (select.table, select.total_order());
    let query = crc32c(format!("{}{order:?}", table.name).as_bytes());
    let taken = cursor.as_ref().map_or(0, |cursor| cursor.taken);
    if let Some(cursor) = cursor {
        if cursor.query != query || cursor.after.len() != order.len() {
            return Err(SqlError::invalid("the cursor belongs to another query").about(table));
        }
        // `a >= x AND (a > x OR ..)`, so that the server can start in an index.
        let columns = order.iter().zip(cursor.after).rev();
        let after =
            columns.fold(Node::Any(Vec::new()), |rest, (&(position, is_descending), value)| {
                let beyond =
                    |or_equal| beyond(table.column(position), &value, is_descending, or_equal);
                beyond(true).and(beyond(false).or(rest))
            });
        select = select.and(Ok(after));
        select.skip = 0;
    }
    let left = select.limit.unwrap_or(usize::MAX).saturating_sub(taken);
    select.limit = Some(len.saturating_add(1).min(left));
    let rows = select.rows().await?;
    let has_more = rows.len() > len;
    let page = rows.into_iter().take(len).map(T::decode_row).collect::<Result<Vec<_>>>()?;
    let last = page.last().filter(|_| has_more).map(T::encode_row).transpose()?;
    let after = last.map(|row| order.iter().filter_map(|(at, _)| row.get(*at).cloned()).collect());
    Ok((page, after.map(|after| PageCursor { query, taken: taken + len, after })))
}

/// Returns the condition that a column comes after a value. `None` is the least value.
fn beyond(column: &'static ColumnInfo, value: &Value, is_descending: bool, or_equal: bool) -> Node {
    let (comparison, beyond_null) = match (is_descending, or_equal) {
        (false, false) => (Comparison::Greater, Node::Not(Node::IsNull(column).into())),
        (false, true) => (Comparison::AtLeast, Node::All(Vec::new())),
        (true, false) => (Comparison::Less, Node::Any(Vec::new())),
        (true, true) => (Comparison::AtMost, Node::IsNull(column)),
    };
    if value.is_null() {
        return beyond_null;
    }
    let compared = Node::Test(column, Test::Compare(comparison, value.clone()));
    if is_descending && column.is_nullable { compared.or(Node::IsNull(column)) } else { compared }
}
