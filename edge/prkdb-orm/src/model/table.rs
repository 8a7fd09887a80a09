//! What a struct says of its table.

use std::fmt;

use super::{Kind, Row, Value};
use crate::{SqlQuery, error::Result};

/// A type whose values are the rows of a table. `#[derive(Table)]` implements it.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a table",
    note = "derive `prkdb_orm::Table`"
)]
pub trait Table: Sized + Send + Sync + 'static {
    /// The type of the key: that of its field, or a tuple.
    type Key: Send + Sync;
    /// A query with methods that are named after the fields.
    type SqlQuery: SqlQuery<Row = Self>;
    #[doc(hidden)]
    type KeyShape;

    /// Returns the key of the row.
    fn row_key(&self) -> Self::Key;
    #[doc(hidden)]
    fn set_row_key(&mut self, key: Self::Key);
    #[doc(hidden)]
    fn table_info() -> &'static TableInfo;
    #[doc(hidden)]
    fn encode_key(key: &Self::Key) -> Result<Row>;
    #[doc(hidden)]
    fn decode_key(values: Row) -> Result<Self::Key>;
    #[doc(hidden)]
    fn encode_row(&self) -> Result<Row>;
    #[doc(hidden)]
    fn decode_row(values: Row) -> Result<Self>;
}

#[doc(hidden)]
#[derive(Debug)]
pub struct TableInfo {
    pub name: &'static str,
    pub collection: &'static str,
    pub columns: &'static [ColumnInfo],
    /// Positions in `columns`.
    pub key: &'static [usize],
    pub indexes: &'static [IndexInfo],
    /// The fields that do not have a column only because serde skips them in one direction.
    pub undecided: &'static [&'static str],
    /// The fields that serde writes but never reads.
    pub computed: &'static [&'static str],
}

#[doc(hidden)]
#[derive(Debug)]
pub struct ColumnInfo {
    pub name: &'static str,
    /// The aliases of the field in serde.
    pub aliases: &'static [&'static str],
    pub kind: Kind,
    pub is_nullable: bool,
    pub is_auto: bool,
    /// Whether it is in the key, an index or a foreign key. MySQL then limits text and bytes to `length`.
    pub is_indexed: bool,
    pub length: u32,
    /// Whether the struct sets `length`.
    pub has_own_length: bool,
    pub default: Option<fn() -> Result<Value>>,
    pub references: Option<fn() -> &'static TableInfo>,
}

#[doc(hidden)]
#[derive(Debug)]
pub struct IndexInfo {
    pub name: &'static str,
    pub columns: &'static [usize],
    pub is_unique: bool,
}

/// Returns the table of a foreign key. The compiler compares the type of its key with that of the field.
pub fn table_with_key<T: Table<Key = K>, K>() -> &'static TableInfo {
    T::table_info()
}

impl TableInfo {
    pub(crate) fn column(&self, position: usize) -> &'static ColumnInfo {
        self.columns.get(position).expect("the derive numbers the columns")
    }

    pub(crate) fn names(&self, positions: &[usize]) -> Vec<&'static str> {
        positions.iter().map(|position| self.column(*position).name).collect()
    }

    pub(crate) fn all_names(&self) -> impl Iterator<Item = &'static str> {
        self.columns.iter().map(|column| column.name)
    }

    pub(crate) fn auto_key(&self) -> Option<&'static ColumnInfo> {
        self.columns.iter().find(|column| column.is_auto)
    }

    pub(crate) fn key_of(&self, row: &[Value]) -> Row {
        self.key.iter().filter_map(|position| row.get(*position).cloned()).collect()
    }

    /// Names a row in a message.
    pub(crate) fn describe(&self, row: &[Value]) -> String {
        let key: Vec<String> = self.key_of(row).iter().map(ToString::to_string).collect();
        format!("{self}: row '{:.100}'", key.join("/").escape_debug().to_string())
    }
}

impl fmt::Display for TableInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "table '{}'", self.name)
    }
}

impl fmt::Display for ColumnInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "column '{}'", self.name)
    }
}

/// The shape of a single value.
pub enum One {}

/// The shape of a key of several fields. Without shapes, the implementations of [`Like`] would overlap.
pub enum Several {}

/// A value that stands for one of type `V`: the value itself, `&str` for `String`, or a tuple of such values.
#[diagnostic::on_unimplemented(message = "expected a `{V}` for this key, found `{Self}`")]
pub trait Like<V, Shape = One> {
    /// Returns the value as a `V`.
    fn to_own(&self) -> V;
}

impl<V: Clone> Like<V> for V {
    fn to_own(&self) -> V {
        self.clone()
    }
}

/// A value that a field of type `V` is compared with or set to: a `V`, or `&str` for `String`.
#[diagnostic::on_unimplemented(message = "expected a `{V}` for this field, found `{Self}`")]
pub trait Operand<V> {
    /// Converts the value to a `V`.
    fn into_own(self) -> V;
}

impl<V> Operand<V> for V {
    fn into_own(self) -> V {
        self
    }
}

impl<S: AsRef<str> + ?Sized> Operand<String> for &S {
    fn into_own(self) -> String {
        self.as_ref().to_owned()
    }
}

macro_rules! borrowed {
    ($($borrowed:ty => $owned:ty),+) => {$(
        impl Like<$owned> for $borrowed {
            fn to_own(&self) -> $owned {
                self[..].into()
            }
        }
    )+};
}

borrowed! { str => String, &str => String, &String => String, [u8] => Vec<u8>, &[u8] => Vec<u8> }

macro_rules! tuples {
    ($($($given:ident $own:ident $position:tt),+;)+) => {$(
        impl<$($own, $given: Like<$own>),+> Like<($($own),+), Several> for ($($given),+) {
            fn to_own(&self) -> ($($own),+) {
                ($(self.$position.to_own()),+)
            }
        }
    )+};
}

tuples! {
    A U 0, B V 1;
    A U 0, B V 1, C W 2;
    A U 0, B V 1, C W 2, D X 3;
    A U 0, B V 1, C W 2, D X 3, E Y 4;
    A U 0, B V 1, C W 2, D X 3, E Y 4, F Z 5;
}
