//! Changes of a field in many rows.

use std::marker::PhantomData;

use crate::{
    Field, Number, Operand, Table, Value,
    error::{Result, SqlError},
    model::ColumnInfo,
    sql::{Dialect, Statement},
};

/// A change of a field, such as `Order::TOTAL.add(1.0)`.
#[derive(Debug)]
#[must_use = "a change does nothing until it is given to `update`"]
pub struct Assignment<T> {
    pub(super) position: usize,
    operation: Operation,
    value: Result<Value>,
    table: PhantomData<fn() -> T>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Set,
    Add,
    Subtract,
}

#[expect(clippy::needless_pass_by_value, reason = "callers pass literals")]
impl<T: Table, V> Field<T, V> {
    fn assign(self, operation: Operation, value: Option<V>) -> Assignment<T> {
        let value = self.encode_option(value.as_ref());
        Assignment { position: self.position, operation, value, table: PhantomData }
    }

    /// Sets the field to a value.
    pub fn to(self, value: impl Operand<V>) -> Assignment<T> {
        self.assign(Operation::Set, Some(value.into_own()))
    }

    /// Removes the value of a field that is an `Option`.
    pub fn to_none(self) -> Assignment<T> {
        self.assign(Operation::Set, None)
    }
}

#[expect(clippy::should_implement_trait, reason = "these describe a change, and compute nothing")]
impl<T: Table, V: Number> Field<T, V> {
    /// Adds to the field. The update fails with `invalid_argument` if an integer overflows.
    pub fn add(self, value: V) -> Assignment<T> {
        self.assign(Operation::Add, Some(value))
    }

    /// Subtracts from the field. The update fails with `invalid_argument` if an integer overflows.
    pub fn sub(self, value: V) -> Assignment<T> {
        self.assign(Operation::Subtract, Some(value))
    }
}

impl<T: Table> Assignment<T> {
    pub(super) fn write(self, sql: &mut Statement) -> Result<()> {
        let (column, value) = (T::table_info().column(self.position), self.value?);
        sql.dialect.check(column, &value)?;
        if value.is_null() && !column.is_nullable {
            return Err(SqlError::invalid("the field is not an `Option`").about(column));
        }
        sql.name(column.name).push(" = ");
        if self.operation == Operation::Set {
            sql.bind(value);
            return Ok(());
        }
        let (sign, operator) =
            if self.operation == Operation::Add { (1, " + ") } else { (-1, " - ") };
        let is_guarded =
            matches!(value, Value::Int(step) if guard_overflow(sql, column, sign * step));
        sql.name(column.name).push(operator).bind(value).push_if(is_guarded, " END");
        Ok(())
    }
}

/// Opens a `CASE` that overflows 64 bits where the result would not fit the field. Only MySQL has a column type for
/// each integer type. Returns whether it wrote the `CASE`.
fn guard_overflow(sql: &mut Statement, column: &ColumnInfo, step: i128) -> bool {
    let Some(range) = column.kind.range().filter(|_| sql.dialect != Dialect::MySql) else {
        return false;
    };
    sql.push("CASE WHEN ").name(column.name);
    if step < 0 {
        sql.push(" < ").bind(Value::Int(range.start() - step));
    } else {
        sql.push(" > ").bind(Value::Int((*range.end()).min(i64::MAX.into()) - step));
    }
    // The column keeps the planner from evaluating the expression in advance.
    sql.push(" THEN abs(").name(column.name).push(" * 0 - 9223372036854775807 - 1) ELSE ");
    true
}
