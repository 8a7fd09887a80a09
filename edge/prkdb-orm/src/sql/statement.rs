//! The one place that writes SQL text. It takes fixed text, names, which it quotes, numbers, and values, which it binds.

use std::fmt::Write as _;

use super::{Dialect, script::Script};
use crate::{
    error::{Result, SqlError},
    model::{Kind, TableInfo, Value},
};

#[derive(Clone, Debug)]
pub(crate) struct Statement {
    text: String,
    values: Vec<Value>,
    pub(crate) dialect: Dialect,
    /// The table that errors name.
    pub(crate) table: Option<&'static TableInfo>,
    /// The error if the statement affects fewer than so many rows.
    pub(crate) at_least: Option<(usize, SqlError)>,
    /// Whether the connection keeps the statement prepared.
    pub(crate) is_cached: bool,
    /// Whether the connection has an open transaction.
    pub(crate) is_in_transaction: bool,
    /// Its effects, if the user has written it.
    pub(crate) script: Script,
    /// Whether the statement timeout is off.
    pub(crate) may_take_long: bool,
    /// The input of PostgreSQL's `COPY`.
    pub(crate) copy_data: Option<String>,
}

impl Statement {
    pub(crate) fn new(dialect: Dialect, text: &'static str) -> Self {
        Self {
            text: text.to_owned(),
            values: Vec::new(),
            dialect,
            table: None,
            at_least: None,
            is_cached: true,
            is_in_transaction: false,
            script: Script::default(),
            may_take_long: false,
            copy_data: None,
        }
    }

    /// Begins a statement with some words and the name of its table.
    pub(crate) fn on(dialect: Dialect, text: &'static str, table: &'static TableInfo) -> Self {
        let mut statement = Self { table: Some(table), ..Self::new(dialect, text) };
        statement.name(table.name);
        statement
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    pub(crate) fn into_parts(self) -> (sqlx::AssertSqlSafe<String>, Vec<Value>) {
        (sqlx::AssertSqlSafe(self.text), self.values)
    }

    pub(crate) fn push(&mut self, text: &'static str) -> &mut Self {
        self.push_raw(text)
    }

    /// Appends text that the caller of `raw` has vouched for.
    pub(crate) fn push_raw(&mut self, text: &str) -> &mut Self {
        self.text.push_str(text);
        self
    }

    pub(crate) fn push_if(&mut self, condition: bool, text: &'static str) -> &mut Self {
        if condition { self.push(text) } else { self }
    }

    fn write(&mut self, text: std::fmt::Arguments<'_>) -> &mut Self {
        self.text.write_fmt(text).expect("a string takes any text");
        self
    }

    pub(crate) fn number(&mut self, number: impl Into<i128>) -> &mut Self {
        self.write(format_args!("{}", number.into()))
    }

    pub(crate) fn name(&mut self, name: &str) -> &mut Self {
        // SQLite reads a name in double quotes as a string if there is no such column.
        let (quote, doubled) =
            if self.dialect == Dialect::Postgres { ("\"", "\"\"") } else { ("`", "``") };
        self.push(quote).push_raw(&name.replace(quote, doubled)).push(quote)
    }

    /// Appends items with a separator between them.
    pub(crate) fn join<I>(
        &mut self,
        separator: &'static str,
        items: impl IntoIterator<Item = I>,
        mut append: impl FnMut(&mut Self, I) -> &mut Self,
    ) -> &mut Self {
        for (position, item) in items.into_iter().enumerate() {
            append(self.push_if(position > 0, separator), item);
        }
        self
    }

    pub(crate) fn names<'n>(&mut self, names: impl IntoIterator<Item = &'n str>) -> &mut Self {
        self.join(", ", names, Self::name)
    }

    pub(crate) fn bind(&mut self, value: Value) -> &mut Self {
        let (kind, number) = (value.kind(), self.values.len() + 1);
        self.values.push(value);
        match (self.dialect, kind) {
            (Dialect::Postgres, _) => {
                self.write(format_args!("${number}")).push(postgres_cast(kind))
            }
            (Dialect::MySql, Kind::Decimal) => self.push("CAST(? AS DECIMAL(38,10))"),
            _ => self.push("?"),
        }
    }

    /// Appends values in parentheses.
    pub(crate) fn tuple(&mut self, values: impl IntoIterator<Item = Value>) -> &mut Self {
        self.push("(").join(",", values, Self::bind).push(")")
    }

    /// Appends the default of a column, which no server lets a client bind. Any text that could need escaping is
    /// written in hexadecimal.
    pub(crate) fn literal(&mut self, value: &Value) -> &mut Self {
        let dialect = self.dialect;
        let text = match (value, dialect) {
            (Value::Null(_) | Value::Bool(_) | Value::Int(_), _) => {
                return self.write(format_args!("{value}"));
            }
            (_, Dialect::Postgres) => value.to_string(),
            // SQLite reads a number that is too large as infinity.
            (Value::Float(_), _) => {
                return self.push_raw(&value.to_string().replace("inf", "9e999"));
            }
            (Value::Bytes(bytes), _) => {
                return self.write(format_args!("x'{}'", hex::encode(bytes)));
            }
            (Value::Uuid(_), _) => return self.write(format_args!("x'{value}'")),
            (Value::Timestamp(at), Dialect::MySql) => at.naive_utc().to_string(),
            _ => value.to_string(),
        };
        if text.chars().all(|it| it.is_ascii_alphanumeric() || " +-_.,:[]{}".contains(it)) {
            return self.write(format_args!("'{text}'"));
        }
        let (hex, cast) = (hex::encode(text), postgres_cast(value.kind()));
        match dialect {
            Dialect::Sqlite => self.write(format_args!("CAST(x'{hex}' AS TEXT)")),
            Dialect::Postgres => {
                self.write(format_args!("convert_from(decode('{hex}', 'hex'), 'UTF8'){cast}"))
            }
            Dialect::MySql => self.write(format_args!("CONVERT(x'{hex}' USING utf8mb4)")),
        }
    }

    /// Refuses a statement that is too large, or has a value that the server would change.
    pub(crate) fn check(&self) -> Result<()> {
        let (count, limit) = (self.values.len(), self.dialect.values_max());
        if count > limit {
            return Err(SqlError::invalid(format!(
                "the statement has {count} values, limit {limit}"
            )));
        }
        self.dialect.check_size(&self.values)?;
        let objection = self.values.iter().find_map(|value| self.dialect.objection(value));
        objection.map_or(Ok(()), |reason| Err(SqlError::invalid(reason)))
    }
}

/// Prepared statements are cached by their text, so the text must name the types of the values.
fn postgres_cast(kind: Kind) -> &'static str {
    match kind {
        Kind::Bool => "::bool",
        Kind::Signed(_) | Kind::Unsigned(_) => "::int8",
        Kind::Float32 | Kind::Float64 => "::float8",
        Kind::Text => "::text",
        Kind::Bytes => "::bytea",
        Kind::Json => "::jsonb",
        Kind::Date => "::date",
        Kind::Timestamp => "::timestamptz",
        Kind::Uuid => "::uuid",
        Kind::Decimal => "::numeric",
    }
}
