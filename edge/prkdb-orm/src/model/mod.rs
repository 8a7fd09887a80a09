//! Structs as tables, and their fields as values. Nothing here knows a server.

mod column;
mod field;
mod table;
mod value;

pub(crate) use self::field::to_json;
pub use self::{
    column::{Column, Number, ToValue},
    field::{Field, json_field, native_field, text_field},
    table::{ColumnInfo, IndexInfo, Like, One, Operand, Several, Table, TableInfo, table_with_key},
    value::{Kind, Row, Value},
};
