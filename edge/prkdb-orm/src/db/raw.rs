//! Statements that the user writes.

use sqlx::{SqlSafeStr, SqlStr};

use super::Session;
use crate::{
    Column, Table, ToValue, Value,
    driver::Mode,
    error::{Result, SqlError},
    model::Row,
    sql::{Dialect, Statement, script::Script},
};

/// A statement and its values.
#[derive(Debug)]
#[must_use = "a statement does nothing before `fetch` or `execute`"]
pub struct Raw {
    session: Session,
    text: SqlStr,
    values: Vec<Value>,
}

impl Session {
    /// Begins a statement in which each `?` stands for a value. For PostgreSQL's operator `?`, write `??`. Text that is
    /// made at run time needs sqlx's `AssertSqlSafe`.
    ///
    /// The text must end each transaction that it begins, unless the pool has only one connection. It must not end a
    /// [`SqlTransaction`](crate::SqlTransaction). Otherwise the call fails, and an open transaction is rolled back.
    pub fn raw(&self, text: impl SqlSafeStr) -> Raw {
        Raw { session: self.clone(), text: text.into_sql_str(), values: Vec::new() }
    }
}

impl Raw {
    /// Sets the value of the next `?`.
    pub fn bind(mut self, value: impl ToValue) -> Self {
        self.values.push(value.to_value());
        self
    }

    /// Runs the statement, and returns the number of affected rows.
    pub async fn execute(self) -> Result<usize> {
        Ok(self.session.run(self.statement()?, Mode::Write).await?.affected)
    }

    /// Runs the statement, and returns its rows: tuples by position, structs by the names of their columns.
    pub async fn fetch<R: FromRow>(self) -> Result<Vec<R>> {
        let output = self.session.run(self.statement()?, Mode::Returning).await?;
        output.rows.into_iter().map(|row| R::from_row(&output.columns, row)).collect()
    }

    fn statement(&self) -> Result<Statement> {
        let mut sql = self.session.sql("");
        // The columns of a prepared `SELECT *` would not follow a migration.
        sql.is_cached = false;
        let (mut rest, mut marks) = (self.text.as_str(), 0);
        let mut tokens = Vec::new();
        while !rest.is_empty() {
            let token;
            (token, rest) = rest.split_at(token_len(rest, sql.dialect).unwrap_or(rest.len()));
            tokens.push(token);
            match token {
                "?" => {
                    sql.bind(self.values.get(marks).cloned().unwrap_or(Value::NULL));
                    marks += 1;
                }
                token => _ = sql.push_raw(if token == "??" { "?" } else { token }),
            }
        }
        let values = self.values.len();
        if marks != values {
            return Err(SqlError::invalid(format!(
                "the statement has {marks} `?` and {values} bound values"
            )));
        }
        sql.script = Script::read(sql.dialect, &tokens, self.session.transaction.is_some());
        Ok(sql)
    }
}

/// Returns the length of the string, comment, word or character at the start; `None` if it runs to the end.
fn token_len(text: &str, dialect: Dialect) -> Option<usize> {
    let until = |from: usize, end: &str| Some(from + text.get(from..)?.find(end)? + end.len());
    let is_word = |it: char| it.is_alphanumeric() || it == '_';
    match (text.as_bytes(), dialect) {
        ([b'?', b'?', ..], Dialect::Postgres) => Some(2),
        ([b'-', b'-', next, ..], Dialect::MySql) if !next.is_ascii_whitespace() => Some(1),
        ([b'-', b'-', ..], _) | ([b'#', ..], Dialect::MySql) => until(1, "\n"),
        ([b'/', b'*', ..], _) => until(2, "*/"),
        ([quote @ (b'\'' | b'"'), rest @ ..], Dialect::MySql) => {
            Some(1 + escaped_len(rest, *quote)?)
        }
        ([b'E' | b'e', b'\'', rest @ ..], Dialect::Postgres) => Some(2 + escaped_len(rest, b'\'')?),
        ([b'\'' | b'"' | b'`', ..], _) => until(1, text.get(..1)?),
        ([b'[', ..], Dialect::Sqlite) => until(1, "]"),
        ([b'$', ..], Dialect::Postgres) => {
            match text.get(1..)?.trim_start_matches(is_word).strip_prefix('$') {
                Some(body) => until(text.len() - body.len(), text.strip_suffix(body)?),
                None => Some(1),
            }
        }
        _ if text.starts_with(is_word) => text.find(|it| !is_word(it) && it != '$'),
        _ => text.chars().next().map(char::len_utf8),
    }
}

/// Returns the length up to and with the closing quote, in a string with backslash escapes.
fn escaped_len(text: &[u8], quote: u8) -> Option<usize> {
    let mut at = 0;
    loop {
        match *text.get(at)? {
            b'\\' => at += 2,
            byte if byte != quote => at += 1,
            _ if text.get(at + 1) == Some(&quote) => at += 2,
            _ => return Some(at + 1),
        }
    }
}

/// A row that [`Raw::fetch`] can return: a table's struct, or a tuple of up to 12 column types.
pub trait FromRow: Sized {
    #[doc(hidden)]
    fn from_row(columns: &[String], row: Row) -> Result<Self>;
}

impl<T: Table> FromRow for T {
    fn from_row(columns: &[String], row: Row) -> Result<Self> {
        let value = |name: &str| {
            let found =
                columns.iter().zip(&row).find(|(column, _)| column.eq_ignore_ascii_case(name));
            let missing =
                || SqlError::mismatch(format!("the statement returns no column '{name}'"));
            found.map(|(_, value)| value.clone()).ok_or_else(missing)
        };
        T::decode_row(T::table_info().all_names().map(value).collect::<Result<_>>()?)
    }
}

macro_rules! tuples {
    () => {};
    ($first:ident $($rest:ident)*) => {
        tuples!(@one $first $($rest)*);
        tuples!($($rest)*);
    };
    (@one $($name:ident)+) => {
        impl<$($name: Column),+> FromRow for ($($name,)+) {
            fn from_row(columns: &[String], row: Row) -> Result<Self> {
                let count = || SqlError::mismatch(format!("the tuple does not fit the columns {columns:?}"));
                let mut values = columns.iter().zip(row);
                let tuple = ($({
                    let (name, value) = values.next().ok_or_else(count)?;
                    $name::from_value(value).map_err(|why| SqlError::mismatch(format!("column '{name}': {why}")))?
                },)+);
                values.next().map_or(Ok(tuple), |_| Err(count()))
            }
        }
    };
}

tuples!(A B C D E F G H I J K L);
