//! A query without its row type, and the statements that it ends in.

use prkdb_types::ErrorCode;

use super::{
    Assignment, Condition,
    condition::{Node, Test},
};
use crate::{
    Column as _, Kind, Session, Table, Value,
    driver::Mode,
    error::{Result, SqlError},
    model::{ColumnInfo, Row, TableInfo},
    sql::{Dialect, Statement, rows},
};

#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct Select {
    session: Session,
    pub(super) table: &'static TableInfo,
    /// An error in a condition is reported at the end of the query.
    pub(super) condition: Result<Node>,
    /// Positions of columns, and whether each is descending.
    order: Vec<(usize, bool)>,
    pub(super) skip: usize,
    pub(super) limit: Option<usize>,
}

impl Select {
    pub(crate) fn new(session: Session, table: &'static TableInfo) -> Self {
        Self {
            session,
            table,
            condition: Ok(Node::All(Vec::new())),
            order: Vec::new(),
            skip: 0,
            limit: None,
        }
    }

    pub(crate) fn filter<T>(self, condition: Condition<T>) -> Self {
        self.and(condition.0)
    }

    pub(super) fn and(mut self, node: Result<Node>) -> Self {
        self.condition = self.condition.and_then(|all| Ok(all.and(node?)));
        self
    }

    pub(crate) fn order(mut self, position: usize, is_descending: bool) -> Self {
        self.order.push((position, is_descending));
        self
    }

    /// Returns the order with the key at its end, so that no two rows are equal in it.
    pub(super) fn total_order(&self) -> Vec<(usize, bool)> {
        let rest =
            self.table.key.iter().filter(|at| self.order.iter().all(|(known, _)| known != *at));
        self.order.iter().copied().chain(rest.map(|at| (*at, false))).collect()
    }

    fn is_cut(&self) -> bool {
        self.skip > 0 || self.limit.is_some()
    }

    fn write_where(&self, sql: &mut Statement) -> Result<()> {
        self.condition.clone()?.write(sql.push(" WHERE "));
        Ok(())
    }

    fn write_order(&self, sql: &mut Statement) {
        sql.push(" ORDER BY ").join(", ", self.total_order(), |sql, (position, is_descending)| {
            let column = self.table.column(position);
            // `None` is the least value, as on records and on the other servers.
            let nulls = if is_descending { " NULLS LAST" } else { " NULLS FIRST" };
            let names_nulls = column.is_nullable && sql.dialect == Dialect::Postgres;
            sql.name(column.name).push_if(is_descending, " DESC").push_if(names_nulls, nulls)
        });
        if self.is_cut() {
            let number = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
            sql.push(" LIMIT ").number(self.limit.map_or(i64::MAX, number));
            sql.push(" OFFSET ").number(number(self.skip));
        }
    }

    /// Appends `FROM` with some columns of the query's rows, in no particular order.
    fn write_from(&self, sql: &mut Statement, columns: &[usize]) -> Result<()> {
        sql.push(" FROM (SELECT ")
            .names(self.table.names(columns))
            .push(" FROM ")
            .name(self.table.name);
        self.write_where(sql)?;
        if self.is_cut() {
            self.write_order(sql);
        }
        sql.push(") AS chosen").table.get_or_insert(self.table);
        Ok(())
    }

    fn select(&self) -> Statement {
        rows::select(self.session.dialect(), self.table, self.table.all_names())
    }

    pub(super) async fn rows(&self) -> Result<Vec<Row>> {
        let mut sql = self.select();
        self.write_where(&mut sql)?;
        self.write_order(&mut sql);
        Ok(self.session.run(sql, Mode::Read).await?.rows)
    }

    pub(super) async fn last(mut self) -> Result<Option<Row>> {
        if !self.is_cut() {
            self.order = self
                .total_order()
                .into_iter()
                .map(|(at, is_descending)| (at, !is_descending))
                .collect();
            self.limit = Some(1);
        }
        Ok(self.rows().await?.pop())
    }

    pub(super) async fn count(self) -> Result<usize> {
        let mut sql = self.session.sql("SELECT COUNT(*)");
        self.write_from(&mut sql, self.table.key)?;
        let count = self.session.run(sql, Mode::Read).await?.scalar();
        usize::from_value(count.unwrap_or(Value::NULL)).map_err(SqlError::mismatch)
    }

    pub(super) async fn sum(self, position: usize) -> Result<Option<Value>> {
        let (column, mut sql) = (self.table.column(position), self.session.sql("SELECT SUM("));
        let widens = column.kind == Kind::Float32 && sql.dialect == Dialect::Postgres;
        self.write_from(sql.name(column.name).push_if(widens, "::float8").push(")"), &[position])?;
        Ok(self.session.run(sql, Mode::Read).await?.scalar())
    }

    /// Returns the least or greatest value. PostgreSQL has no `MIN` for booleans, bytes and UUIDs.
    pub(super) async fn extreme(self, position: usize, is_greatest: bool) -> Result<Option<Value>> {
        let (name, mut sql) = (self.table.column(position).name, self.session.sql("SELECT "));
        self.write_from(sql.name(name), &[position])?;
        sql.push(" WHERE ").name(name).push(" IS NOT NULL ORDER BY ").name(name);
        sql.push_if(is_greatest, " DESC").push(" LIMIT 1");
        Ok(self.session.run(sql, Mode::Read).await?.scalar())
    }

    /// Reads the rows of another table whose `column` has one of the `values` that this query found in its `own` column.
    pub(super) async fn related(
        &self,
        (own, values): (&[usize], Vec<Value>),
        (table, column): (&'static TableInfo, &'static ColumnInfo),
    ) -> Result<Vec<Row>> {
        let (other, dialect) = (Self::new(self.session.clone(), table), self.session.dialect());
        if values.len() <= dialect.values_max() && dialect.check_size(&values).is_ok() {
            return other.and(Ok(Node::Test(column, Test::OneOf(values)))).rows().await;
        }
        let mut sql = other.select();
        self.write_from(sql.push(" WHERE ").name(column.name).push(" IN (SELECT *"), own)?;
        other.write_order(sql.push(")"));
        Ok(self.session.run(sql, Mode::Read).await?.rows)
    }

    pub(super) async fn delete(self) -> Result<usize> {
        self.change(Statement::on(self.session.dialect(), "DELETE FROM ", self.table)).await
    }

    pub(super) async fn update<T: Table>(self, changes: Vec<Assignment<T>>) -> Result<usize> {
        let table = self.table;
        let (mut sql, mut changed) =
            (Statement::on(self.session.dialect(), "UPDATE ", table), Vec::new());
        for change in changes {
            let column = table.column(change.position);
            if table.key.contains(&change.position) {
                let message = format!("{table}: an update cannot change the key's {column}");
                return Err(SqlError::new(ErrorCode::KeyChanged, message));
            }
            if changed.contains(&change.position) {
                return Err(SqlError::invalid(format!(
                    "{table}: the update changes {column} twice"
                )));
            }
            sql.push(if changed.is_empty() { " SET " } else { ", " });
            changed.push(change.position);
            change.write(&mut sql)?;
        }
        if changed.is_empty() {
            return Err(SqlError::invalid(format!("{table}: the update has no changes")));
        }
        self.change(sql).await
    }

    /// Runs an `UPDATE` or `DELETE` on the rows of the query.
    async fn change(&self, mut sql: Statement) -> Result<usize> {
        self.write_where(&mut sql)?;
        if self.is_cut() {
            sql.push(" AND (").names(self.table.names(self.table.key)).push(") IN (SELECT *");
            self.write_from(&mut sql, self.table.key)?;
            sql.push(")");
        }
        self.session.write(1, vec![sql]).await
    }
}
