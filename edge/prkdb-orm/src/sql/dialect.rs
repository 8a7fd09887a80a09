//! Which values each server stores unchanged.

use chrono::{Datelike as _, Timelike as _};

use crate::{
    error::{Result, SqlError},
    model::{ColumnInfo, TableInfo, Value},
};

/// MariaDB closes the connection at a packet of 16 MiB.
const MYSQL_ROW_BYTES_MAX: usize = (16 << 20) - 4096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dialect {
    Sqlite,
    Postgres,
    /// MySQL and MariaDB.
    MySql,
}

impl Dialect {
    /// Returns how many values one statement may have.
    pub(crate) fn values_max(self) -> usize {
        if self == Self::Sqlite { 32_766 } else { 65_535 }
    }

    /// Returns why the server cannot store a value, if it cannot.
    pub(crate) fn objection(self, value: &Value) -> Option<&'static str> {
        const YEARS: std::ops::RangeInclusive<i32> = 1..=9999;
        const YEAR: &str = "the year must be from 1 to 9999";
        Some(match (value, self) {
            (Value::Int(number), Self::MySql) if u64::try_from(*number).is_ok() => return None,
            (Value::Int(number), _) if i64::try_from(*number).is_err() => {
                "this server has no integers above i64::MAX"
            }
            (Value::Float(number), Self::Sqlite) if number.is_nan() => "SQLite has no NaN",
            (Value::Float(number), Self::MySql) if !number.is_finite() => {
                "MySQL has no NaN or infinity"
            }
            (Value::Text(text), Self::Postgres) if text.contains('\0') => {
                "PostgreSQL has no NUL character in text"
            }
            (Value::Date(date), _) if !YEARS.contains(&date.year()) => YEAR,
            (Value::Timestamp(at), _) if !YEARS.contains(&at.year()) => YEAR,
            (Value::Timestamp(at), _) if at.nanosecond() >= 1_000_000_000 => {
                "SQL has no leap seconds"
            }
            (Value::Timestamp(at), _) if at.nanosecond() % 1000 != 0 => {
                "SQL keeps whole microseconds: round the time with chrono's trunc_subsecs(6)"
            }
            (Value::Decimal(_), Self::Sqlite) => "SQLite has no exact decimals",
            (Value::Decimal(digits), Self::MySql) if !fits_mysql_decimal(digits) => {
                "a decimal on MySQL has at most 28 digits before the point and 10 after it"
            }
            _ => return None,
        })
    }

    /// Returns the greatest storable value below one that is too large or too precise.
    pub(crate) fn floor(self, value: &Value) -> Option<Value> {
        self.objection(value)?;
        match value {
            Value::Int(_) => Some(Value::Int(i64::MAX.into())),
            Value::Timestamp(at) => {
                at.with_nanosecond(at.nanosecond() / 1000 * 1000).map(Value::Timestamp)
            }
            _ => None,
        }
    }

    pub(crate) fn check(self, column: &ColumnInfo, value: &Value) -> Result<()> {
        if let Some(reason) = self.objection(value) {
            return Err(SqlError::invalid(reason).about(column));
        }
        // Even in strict mode, MySQL cuts trailing spaces without an error.
        if let (Self::MySql, true, Value::Text(text)) = (self, column.is_indexed, value)
            && text.chars().nth(column.length as usize).is_some()
        {
            let length = column.length;
            return Err(SqlError::invalid(format!(
                "{column}: the text has more than {length} characters; raise #[column(length = {length})]"
            )));
        }
        Ok(())
    }

    pub(crate) fn check_row(self, table: &TableInfo, row: &[Value]) -> Result<()> {
        let mut columns = table.columns.iter().zip(row);
        let checked = columns.try_for_each(|(column, value)| self.check(column, value));
        checked
            .and_then(|()| self.check_size(row))
            .map_err(|error| error.about(table.describe(row)))
    }

    pub(crate) fn check_size(self, values: &[Value]) -> Result<()> {
        if self == Self::MySql
            && values.iter().map(Value::size).sum::<usize>() > MYSQL_ROW_BYTES_MAX
        {
            return Err(SqlError::invalid("a statement for MySQL must be smaller than 16 MiB"));
        }
        Ok(())
    }
}

fn fits_mysql_decimal(digits: &str) -> bool {
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    whole.trim_start_matches('-').len() <= 28 && fraction.len() <= 10
}
