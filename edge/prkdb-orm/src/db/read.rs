//! Calls that read rows.

use std::collections::HashMap;

use prkdb_types::ErrorCode;

use super::{Session, transaction::Level};
use crate::{
    Column as _, Condition, Kind, Like, SqlQuery, Table, ToValue, Value,
    driver::Mode,
    error::{Result, SqlError},
    model::{IndexInfo, Row, TableInfo},
    query::Select,
    sql::{Statement, rows},
};

/// A value to find in an index: that of its first field, or a tuple for several fields.
pub trait IndexValue {
    #[doc(hidden)]
    fn index_row(&self) -> Row;
}

impl<V: ToValue + ?Sized> IndexValue for V {
    fn index_row(&self) -> Row {
        vec![self.to_value()]
    }
}

macro_rules! tuples {
    ($($($name:ident $position:tt),+;)+) => {$(
        impl<$($name: ToValue),+> IndexValue for ($($name),+) {
            fn index_row(&self) -> Row {
                vec![$(self.$position.to_value()),+]
            }
        }
    )+};
}

tuples! { A 0, B 1; A 0, B 1, C 2; A 0, B 1, C 2, D 3; A 0, B 1, C 2, D 3, E 4; A 0, B 1, C 2, D 3, E 4, F 5; }

impl Session {
    /// Returns the row with a key.
    pub async fn get<T: Table>(
        &self,
        key: &(impl Like<T::Key, T::KeyShape> + ?Sized),
    ) -> Result<Option<T>> {
        self.read_one(&key.to_own(), false).await
    }

    /// Returns the row with a key, and locks it until the end of the transaction.
    pub(crate) async fn lock<T: Table>(&self, key: &T::Key) -> Result<Option<T>> {
        self.read_one(key, true).await
    }

    async fn read_one<T: Table>(&self, key: &T::Key, locks: bool) -> Result<Option<T>> {
        let mut rows = self.read_keys(T::table_info(), vec![T::encode_key(key)?], locks).await?;
        rows.pop().map(T::decode_row).transpose()
    }

    /// Returns the rows with several keys, in the order of the given keys.
    pub async fn get_many<T: Table>(
        &self,
        keys: &[impl Like<T::Key, T::KeyShape>],
    ) -> Result<Vec<Option<T>>> {
        let keys =
            keys.iter().map(|key| T::encode_key(&key.to_own())).collect::<Result<Vec<_>>>()?;
        let found = self.rows_by_key::<T>(keys.clone(), false).await?;
        keys.iter().map(|key| found.get(key).cloned().map(T::decode_row).transpose()).collect()
    }

    pub(super) async fn rows_by_key<T: Table>(
        &self,
        keys: Vec<Row>,
        locks: bool,
    ) -> Result<HashMap<Row, Row>> {
        let table = T::table_info();
        // A server may return a key as another variant of `Value` than it was given.
        let keyed = |row: Row| Ok((T::encode_key(&T::decode_key(table.key_of(&row))?)?, row));
        self.read_keys(table, keys, locks).await?.into_iter().map(keyed).collect()
    }

    pub(super) async fn read_keys(
        &self,
        table: &'static TableInfo,
        keys: Vec<Row>,
        locks: bool,
    ) -> Result<Vec<Row>> {
        let select = rows::select(self.dialect(), table, table.all_names());
        let statements = rows::by_keys(&select, table, keys, locks);
        if statements.len() < 2 || self.transaction.is_some() {
            return self.read_all(statements).await;
        }
        let snapshot = self.begin_at(Level::ReadOnly).await?;
        let rows = snapshot.read_all(statements).await;
        snapshot.rollback().await.and(rows)
    }

    async fn read_all(&self, statements: Vec<Statement>) -> Result<Vec<Row>> {
        let mut rows = Vec::new();
        for statement in statements {
            rows.extend(self.run(statement, Mode::Read).await?.rows);
        }
        Ok(rows)
    }

    /// Returns whether a key has a row.
    pub async fn exists<T: Table>(
        &self,
        key: &(impl Like<T::Key, T::KeyShape> + ?Sized),
    ) -> Result<bool> {
        let (table, key) = (T::table_info(), T::encode_key(&key.to_own())?);
        let select = Statement::on(self.dialect(), "SELECT 1 FROM ", table);
        Ok(!self.read_all(rows::by_keys(&select, table, vec![key], false)).await?.is_empty())
    }

    /// Begins a query. Rows come in the order of their keys unless the query orders them.
    pub fn query<T: Table>(&self) -> T::SqlQuery {
        T::SqlQuery::from_select(Select::new(self.clone(), T::table_info()))
    }

    /// Returns the number of rows.
    pub async fn count<T: Table>(&self) -> Result<usize> {
        self.query::<T>().count().await
    }

    /// Returns all rows, in the order of their keys.
    pub async fn snapshot<T: Table>(&self) -> Result<Vec<T>> {
        self.query::<T>().collect().await
    }

    /// Returns the rows that have a value in an index, in the order of their keys. Fails with `no_such_index` or
    /// `index_type_mismatch`.
    pub async fn query_by<T: Table>(
        &self,
        index: &str,
        value: &(impl IndexValue + ?Sized),
    ) -> Result<Vec<T>> {
        self.by_index::<T>(find_index(T::table_info(), index)?, value.index_row())?.collect().await
    }

    /// Returns the row that has a value in a unique index.
    pub async fn query_unique_by<T: Table>(
        &self,
        index: &str,
        value: &(impl IndexValue + ?Sized),
    ) -> Result<Option<T>> {
        let index = find_index(T::table_info(), index)?;
        if !index.is_unique {
            let message =
                format!("{}: index '{}' is not unique: use query_by", T::table_info(), index.name);
            return Err(SqlError::new(ErrorCode::IndexTypeMismatch, message));
        }
        self.by_index::<T>(index, value.index_row())?.first().await
    }

    fn by_index<T: Table>(&self, index: &IndexInfo, values: Row) -> Result<T::SqlQuery> {
        let table = T::table_info();
        let mismatch = || {
            let message = format!("{table}: index '{}' has values of another type", index.name);
            SqlError::new(ErrorCode::IndexTypeMismatch, message)
        };
        let (mut select, mut positions) = (Select::new(self.clone(), table), index.columns.iter());
        for value in values {
            let column = table.column(*positions.next().ok_or_else(mismatch)?);
            let value = convert(value, column.kind).ok_or_else(mismatch)?;
            select = select.filter(Condition::<T>::equal(column, value));
        }
        Ok(T::SqlQuery::from_select(select))
    }
}

fn find_index(table: &TableInfo, name: &str) -> Result<&'static IndexInfo> {
    table.indexes.iter().find(|index| index.name == name).ok_or_else(|| {
        let known: Vec<_> = table.indexes.iter().map(|index| index.name).collect();
        SqlError::new(
            ErrorCode::NoSuchIndex,
            format!("{table} has no index '{name}'; it has {known:?}"),
        )
    })
}

/// Converts a literal to the type of a column; `None` if the column has no such values.
fn convert(value: Value, kind: Kind) -> Option<Value> {
    match (kind, &value) {
        (_, Value::Null(_)) | (Kind::Signed(_) | Kind::Unsigned(_), Value::Int(_)) => Some(value),
        (Kind::Float32, _) => Some(f32::from_value(value).ok()?.to_value()),
        (Kind::Float64, _) => Some(f64::from_value(value).ok()?.to_value()),
        _ => (value.kind() == kind).then_some(value),
    }
}
