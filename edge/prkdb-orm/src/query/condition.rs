//! Conditions on fields. Each is true or false for every row, as on records: SQL's third value never comes out.

use std::marker::PhantomData;

use crate::{
    Field, Kind, Operand, Table, Value,
    error::{Result, SqlError},
    model::ColumnInfo,
    sql::{Dialect, Statement},
};

/// A condition on the rows of a table, such as `Order::TOTAL.gt(5.0)`.
#[derive(Debug)]
#[must_use = "a condition does nothing until it is given to `filter`"]
pub struct Condition<T>(pub(super) Result<Node>, PhantomData<fn() -> T>);

#[derive(Clone, Debug)]
pub(super) enum Node {
    IsNull(&'static ColumnInfo),
    /// False for a row without a value.
    Test(&'static ColumnInfo, Test),
    All(Vec<Node>),
    Any(Vec<Node>),
    Not(Box<Node>),
}

#[derive(Clone, Debug)]
pub(super) enum Test {
    OneOf(Vec<Value>),
    Compare(Comparison, Value),
    Text(Place, String),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Comparison {
    Greater,
    AtLeast,
    Less,
    AtMost,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    Start,
    End,
    Anywhere,
}

impl<T> Clone for Condition<T> {
    fn clone(&self) -> Self {
        Self::new(self.0.clone())
    }
}

impl<T> Condition<T> {
    fn new(node: Result<Node>) -> Self {
        Self(node, PhantomData)
    }

    pub(crate) fn equal(column: &'static ColumnInfo, value: Value) -> Self {
        Self::new(Ok(Node::equal(column, value)))
    }

    /// Holds if both conditions hold.
    pub fn and(self, other: Self) -> Self {
        Self::new(self.0.and_then(|node| Ok(node.and(other.0?))))
    }

    /// Holds if at least one of the conditions holds.
    pub fn or(self, other: Self) -> Self {
        Self::new(self.0.and_then(|node| Ok(node.or(other.0?))))
    }

    /// Holds for exactly the rows for which this condition does not.
    #[expect(clippy::should_implement_trait, reason = "the method needs no import")]
    pub fn not(self) -> Self {
        Self::new(self.0.map(|node| Node::Not(node.into())))
    }
}

impl<T: Table, V> Field<T, V> {
    fn test(self, test: Result<Test>) -> Condition<T> {
        if self.kind() == Kind::Json {
            let error = SqlError::invalid("the servers compare JSON differently: use `raw`");
            return Condition::new(Err(error.about(self.column())));
        }
        Condition::new(test.map(|test| Node::Test(self.column(), test)))
    }

    fn compare(self, comparison: Comparison, value: impl Operand<V>) -> Condition<T> {
        self.test(self.encode(&value.into_own()).map(|value| Test::Compare(comparison, value)))
    }

    /// The field has this value.
    pub fn eq(self, value: impl Operand<V>) -> Condition<T> {
        self.is_in([value])
    }

    /// The field has another value, or none.
    pub fn ne(self, value: impl Operand<V>) -> Condition<T> {
        self.eq(value).not()
    }

    /// The field is greater than the value.
    pub fn gt(self, value: impl Operand<V>) -> Condition<T> {
        self.compare(Comparison::Greater, value)
    }

    /// The field is at least the value.
    pub fn gte(self, value: impl Operand<V>) -> Condition<T> {
        self.compare(Comparison::AtLeast, value)
    }

    /// The field is less than the value.
    pub fn lt(self, value: impl Operand<V>) -> Condition<T> {
        self.compare(Comparison::Less, value)
    }

    /// The field is at most the value.
    pub fn lte(self, value: impl Operand<V>) -> Condition<T> {
        self.compare(Comparison::AtMost, value)
    }

    /// The field is in a range, which includes both ends.
    pub fn between(self, from: impl Operand<V>, to: impl Operand<V>) -> Condition<T> {
        self.gte(from).and(self.lte(to))
    }

    /// The field has one of the values.
    pub fn is_in(self, values: impl IntoIterator<Item = impl Operand<V>>) -> Condition<T> {
        let values = values.into_iter().map(|value| self.encode(&value.into_own()));
        self.test(values.collect::<Result<_>>().map(Test::OneOf))
    }

    /// The field has no value.
    pub fn is_none(self) -> Condition<T> {
        Condition::new(Ok(Node::IsNull(self.column())))
    }

    /// The field has a value.
    pub fn is_some(self) -> Condition<T> {
        self.is_none().not()
    }
}

impl<T: Table> Field<T, String> {
    /// The field starts with the text. Case matters, and no character is a wildcard.
    pub fn starts_with(self, text: impl Into<String>) -> Condition<T> {
        self.test(Ok(Test::Text(Place::Start, text.into())))
    }

    /// The field ends with the text.
    pub fn ends_with(self, text: impl Into<String>) -> Condition<T> {
        self.test(Ok(Test::Text(Place::End, text.into())))
    }

    /// The field contains the text.
    pub fn contains(self, text: impl Into<String>) -> Condition<T> {
        self.test(Ok(Test::Text(Place::Anywhere, text.into())))
    }
}

impl Node {
    pub(super) fn equal(column: &'static ColumnInfo, value: Value) -> Self {
        if value.is_null() {
            Self::IsNull(column)
        } else {
            Self::Test(column, Test::OneOf(vec![value]))
        }
    }

    pub(super) fn and(self, other: Self) -> Self {
        let mut nodes = if let Self::All(nodes) = self { nodes } else { vec![self] };
        nodes.push(other);
        Self::All(nodes)
    }

    pub(super) fn or(self, other: Self) -> Self {
        let mut nodes = if let Self::Any(nodes) = self { nodes } else { vec![self] };
        nodes.push(other);
        Self::Any(nodes)
    }

    pub(super) fn write(self, sql: &mut Statement) -> &mut Statement {
        sql.push("(");
        match self {
            Self::IsNull(column) => sql.name(column.name).push(" IS NULL"),
            Self::Test(column, test) => {
                if column.is_nullable {
                    sql.name(column.name).push(" IS NOT NULL AND ");
                }
                test.write(sql, column.name)
            }
            Self::All(nodes) => {
                sql.push_if(nodes.is_empty(), "1 = 1").join(" AND ", nodes, |sql, it| it.write(sql))
            }
            Self::Any(nodes) => {
                sql.push_if(nodes.is_empty(), "1 = 0").join(" OR ", nodes, |sql, it| it.write(sql))
            }
            Self::Not(node) => node.write(sql.push("NOT ")),
        }
        .push(")")
    }
}

impl Test {
    fn write<'s>(self, sql: &'s mut Statement, column: &str) -> &'s mut Statement {
        let dialect = sql.dialect;
        match self {
            Self::OneOf(mut values) => {
                values.retain(|value| dialect.objection(value).is_none());
                sql.is_cached &= values.len() < 2;
                if values.is_empty() {
                    sql.push("1 = 0")
                } else {
                    sql.name(column).push(" IN ").tuple(values)
                }
            }
            Self::Compare(comparison, value) => {
                let floor = dialect.floor(&value);
                let operator = match (comparison, &floor) {
                    (Comparison::AtLeast, None) => " >= ",
                    (Comparison::Greater | Comparison::AtLeast, _) => " > ",
                    (Comparison::Less, None) => " < ",
                    (Comparison::Less | Comparison::AtMost, _) => " <= ",
                };
                sql.name(column).push(operator).bind(floor.unwrap_or(value))
            }
            Self::Text(_, text) if text.is_empty() => sql.push("1 = 1"),
            Self::Text(_, text) if dialect == Dialect::Postgres && text.contains('\0') => {
                sql.push("1 = 0")
            }
            // SQLite's LIKE ignores case.
            Self::Text(Place::End, text) if dialect == Dialect::Sqlite => {
                sql.push("substr(CAST(")
                    .name(column)
                    .push(" AS BLOB), -")
                    .number(text.len() as u64);
                sql.push(") IS ").bind(Value::Bytes(text.into()))
            }
            Self::Text(Place::Start, text) => {
                // The lower bound lets the server use an index.
                sql.name(column).push(" >= ").bind(Value::Text(text.clone())).push(" AND ");
                position(sql, column, text).push(" = 1")
            }
            Self::Text(Place::Anywhere, text) => position(sql, column, text).push(" > 0"),
            Self::Text(Place::End, text) => {
                sql.push("right(").name(column).push(", ").number(text.chars().count() as u64);
                sql.push(") = ").bind(Value::Text(text))
            }
        }
    }
}

/// Appends the position of a text in a column, which counts from 1.
fn position<'s>(sql: &'s mut Statement, column: &str, text: String) -> &'s mut Statement {
    let function = if sql.dialect == Dialect::Postgres { "strpos(" } else { "instr(" };
    sql.push(function).name(column).push(", ").bind(Value::Text(text)).push(")")
}
