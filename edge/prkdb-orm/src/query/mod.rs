//! Queries: conditions, order, pages, sums, relations, and changes of many rows.

mod assignment;
mod condition;
mod page;
mod select;

use std::collections::{HashMap, HashSet};

use prkdb_types::adapter::BoxFuture;

pub use self::{assignment::Assignment, condition::Condition, page::PageCursor, select::Select};
use crate::{
    Field, Number, Table, Value,
    error::{Result, SqlError},
    model::Row,
};

type Reply<R> = BoxFuture<'static, Result<R>>;

/// The calls of a query, besides the `where_` and `order_by_` methods that are named after the fields.
pub trait SqlQuery: Sized + Send + 'static {
    /// The type of the rows.
    type Row: Table;

    #[doc(hidden)]
    fn from_select(select: Select) -> Self;
    #[doc(hidden)]
    fn into_select(self) -> Select;

    /// Keeps the rows for which a condition holds.
    #[must_use]
    fn filter(self, condition: Condition<Self::Row>) -> Self {
        Self::from_select(self.into_select().filter(condition))
    }

    /// Orders by a field. A second call orders the rows that are equal in the first field.
    #[must_use]
    fn order_by<V>(self, field: Field<Self::Row, V>) -> Self {
        Self::from_select(self.into_select().order(field.position, false))
    }

    /// Orders by a field, the greatest value first.
    #[must_use]
    fn order_by_desc<V>(self, field: Field<Self::Row, V>) -> Self {
        Self::from_select(self.into_select().order(field.position, true))
    }

    /// Keeps at most so many rows.
    #[must_use]
    fn take(self, count: usize) -> Self {
        let mut select = self.into_select();
        select.limit = Some(count);
        Self::from_select(select)
    }

    /// Leaves out the first rows.
    #[must_use]
    fn skip(self, count: usize) -> Self {
        let mut select = self.into_select();
        select.skip = count;
        Self::from_select(select)
    }

    /// Returns the rows.
    fn collect(self) -> Reply<Vec<Self::Row>> {
        Box::pin(async {
            self.into_select().rows().await?.into_iter().map(Table::decode_row).collect()
        })
    }

    /// Returns the first row.
    fn first(self) -> Reply<Option<Self::Row>> {
        let mut select = self.into_select();
        select.limit = Some(select.limit.unwrap_or(1).min(1));
        Self::from_select(select).last()
    }

    /// Returns the last row.
    fn last(self) -> Reply<Option<Self::Row>> {
        Box::pin(async { self.into_select().last().await?.map(Table::decode_row).transpose() })
    }

    /// Returns a page of at most `len` rows, and the cursor of the next page if there is one.
    fn paginate(
        self,
        len: usize,
        cursor: Option<PageCursor>,
    ) -> Reply<(Vec<Self::Row>, Option<PageCursor>)> {
        Box::pin(page::read(self.into_select(), len, cursor))
    }

    /// Returns the number of rows.
    fn count(self) -> Reply<usize> {
        Box::pin(self.into_select().count())
    }

    /// Returns the sum of a field; `None` if no row has a value. Fails if the field's type cannot hold the sum.
    fn sum<V: Number + 'static>(self, field: Field<Self::Row, V>) -> Reply<Option<V>> {
        Box::pin(async move { field.decode_option(self.into_select().sum(field.position).await?) })
    }

    /// Returns the least value of a field.
    fn min<V: 'static>(self, field: Field<Self::Row, V>) -> Reply<Option<V>> {
        Box::pin(async move {
            field.decode_option(self.into_select().extreme(field.position, false).await?)
        })
    }

    /// Returns the greatest value of a field.
    fn max<V: 'static>(self, field: Field<Self::Row, V>) -> Reply<Option<V>> {
        Box::pin(async move {
            field.decode_option(self.into_select().extreme(field.position, true).await?)
        })
    }

    /// Changes the rows in one statement. Returns how many there were.
    fn update(self, changes: impl IntoIterator<Item = Assignment<Self::Row>>) -> Reply<usize> {
        Box::pin(self.into_select().update(changes.into_iter().collect()))
    }

    /// Deletes the rows in one statement. Returns how many there were.
    fn delete(self) -> Reply<usize> {
        Box::pin(self.into_select().delete())
    }

    /// Returns each row with the rows of another table whose `field` has its key. Takes two statements.
    fn collect_with<R: Table>(
        self,
        field: Field<R, <Self::Row as Table>::Key>,
    ) -> Reply<Vec<(Self::Row, Vec<R>)>> {
        Box::pin(async move {
            let select = self.into_select();
            let rows = select.rows().await?.into_iter().map(Table::decode_row);
            let rows = rows.collect::<Result<Vec<Self::Row>>>()?;
            let keys =
                rows.iter().map(|row| field.encode(&row.row_key())).collect::<Result<Vec<_>>>()?;
            let mut related = HashMap::<Value, Vec<R>>::new();
            for row in select
                .related((select.table.key, keys.clone()), (R::table_info(), field.column()))
                .await?
            {
                let key = link(field, &row, field.position)?;
                related.entry(key).or_default().push(R::decode_row(row)?);
            }
            Ok(rows
                .into_iter()
                .zip(keys.iter().map(|key| related.remove(key).unwrap_or_default()))
                .collect())
        })
    }

    /// Returns each row with the row of another table whose key is in `field`. Takes two statements.
    fn collect_with_one<R: Table>(
        self,
        field: Field<Self::Row, R::Key>,
    ) -> Reply<Vec<(Self::Row, Option<R>)>> {
        Box::pin(async move {
            let (select, other) = (self.into_select(), R::table_info());
            let &[key_position] = other.key else {
                return Err(SqlError::invalid("a relation needs a key of one field").about(other));
            };
            let rows = select.rows().await?;
            let keys = rows
                .iter()
                .map(|row| link(field, row, field.position))
                .collect::<Result<Vec<_>>>()?;
            let wanted: HashSet<Value> =
                keys.iter().filter(|key| !key.is_null()).cloned().collect();
            let own = (&[field.position][..], Vec::from_iter(wanted));
            let mut related = HashMap::new();
            for row in select.related(own, (other, other.column(key_position))).await? {
                related.insert(link(field, &row, key_position)?, row);
            }
            let pair = |(row, key): (Row, Value)| {
                Ok((
                    Table::decode_row(row)?,
                    related.get(&key).cloned().map(R::decode_row).transpose()?,
                ))
            };
            rows.into_iter().zip(keys).map(pair).collect()
        })
    }
}

/// Returns the value that links a row to another table, as the field writes it.
fn link<T: Table, V>(field: Field<T, V>, row: &Row, position: usize) -> Result<Value> {
    field.encode_option(field.decode_option(row.get(position).cloned())?.as_ref())
}
