//! The column types of each server: which one a field gets, and which existing ones hold its values.

use crate::{
    Kind,
    model::ColumnInfo,
    sql::{Dialect, Statement},
};

/// Appends the type of a new column. `collation` is the one of MySQL that compares bytes.
pub(super) fn write<'s>(
    sql: &'s mut Statement,
    column: &ColumnInfo,
    collation: &'static str,
) -> &'s mut Statement {
    let kind = column.kind;
    match (sql.dialect, kind) {
        (Dialect::Sqlite, _) => return sql.push(sqlite(kind)),
        (Dialect::Postgres, _) => return sql.push(postgres(kind)),
        (_, Kind::Text) if column.is_indexed => {
            sql.push("VARCHAR(").number(column.length).push(")")
        }
        (_, Kind::Bytes) if column.is_indexed => {
            sql.push("VARBINARY(").number(column.length).push(")")
        }
        _ => sql.push(mysql(kind)).push_if(matches!(kind, Kind::Unsigned(_)), " UNSIGNED"),
    };
    if matches!(kind, Kind::Text | Kind::Json) {
        sql.push(" CHARACTER SET utf8mb4 COLLATE ").push(collation);
    }
    sql
}

fn sqlite(kind: Kind) -> &'static str {
    match kind {
        Kind::Bool | Kind::Signed(_) | Kind::Unsigned(_) => "INTEGER",
        Kind::Float32 | Kind::Float64 => "REAL",
        Kind::Bytes | Kind::Uuid => "BLOB",
        Kind::Text | Kind::Json | Kind::Date | Kind::Timestamp | Kind::Decimal => "TEXT",
    }
}

fn postgres(kind: Kind) -> &'static str {
    match kind {
        Kind::Bool => "BOOLEAN",
        Kind::Signed(..=16) | Kind::Unsigned(..=8) => "SMALLINT",
        Kind::Signed(..=32) | Kind::Unsigned(..=16) => "INTEGER",
        Kind::Signed(_) | Kind::Unsigned(_) => "BIGINT",
        Kind::Float32 => "REAL",
        Kind::Float64 => "DOUBLE PRECISION",
        Kind::Text => "TEXT COLLATE \"C\"",
        Kind::Bytes => "BYTEA",
        Kind::Json => "JSONB",
        Kind::Date => "DATE",
        Kind::Timestamp => "TIMESTAMPTZ",
        Kind::Uuid => "UUID",
        Kind::Decimal => "NUMERIC",
    }
}

fn mysql(kind: Kind) -> &'static str {
    match kind {
        Kind::Bool => "BOOLEAN",
        Kind::Signed(bits) | Kind::Unsigned(bits) => match bits {
            ..=8 => "TINYINT",
            9..=16 => "SMALLINT",
            17..=32 => "INT",
            _ => "BIGINT",
        },
        Kind::Float32 => "FLOAT",
        Kind::Float64 => "DOUBLE",
        Kind::Text => "LONGTEXT",
        Kind::Bytes => "LONGBLOB",
        // MySQL's `JSON` changes the last digit of floats, and a sort needs room for its whole value.
        Kind::Json => "LONGTEXT",
        Kind::Date => "DATE",
        Kind::Timestamp => "DATETIME(6)",
        Kind::Uuid => "BINARY(16)",
        Kind::Decimal => "DECIMAL(38,10)",
    }
}

/// Returns the last number in the parentheses of a type: a length, a precision of time, or a scale.
pub(super) fn parameter(sql_type: &str) -> Option<u32> {
    sql_type.split_once(')')?.0.rsplit(['(', ',']).next()?.parse().ok()
}

/// Returns whether an existing column returns the values of a field unchanged. The server refuses text that is too long.
pub(super) fn fits(dialect: Dialect, kind: Kind, sql_type: &str) -> bool {
    if dialect == Dialect::Sqlite {
        return fits_affinity(kind, sql_type);
    }
    let (name, parameter) =
        (sql_type.split(['(', ' ']).next().unwrap_or_default(), parameter(sql_type));
    let is_text =
        name.ends_with("text") || name == "varchar" || sql_type.starts_with("character varying");
    match kind {
        Kind::Bool => matches!(name, "boolean" | "tinyint"),
        Kind::Signed(_) | Kind::Unsigned(_) => {
            let bits = match name {
                "tinyint" => 8,
                "smallint" => 16,
                "mediumint" => 24,
                "int" | "integer" => 32,
                "bigint" => 64,
                _ => return false,
            };
            match (kind, sql_type.contains("unsigned")) {
                (Kind::Signed(needed), false) | (Kind::Unsigned(needed), true) => needed <= bits,
                (Kind::Unsigned(needed), false) => needed < bits || bits == 64,
                _ => false,
            }
        }
        Kind::Float32 => matches!(name, "real" | "float" | "double") && parameter.is_none(),
        Kind::Float64 => name == "double" && parameter.is_none(),
        Kind::Text => is_text || name == "enum",
        Kind::Bytes => name.ends_with("blob") || matches!(name, "bytea" | "varbinary"),
        Kind::Json => is_text || name.starts_with("json"),
        Kind::Date => name == "date",
        Kind::Timestamp if dialect == Dialect::Postgres => {
            name == "timestamp" && parameter.is_none_or(|it| it == 6)
        }
        Kind::Timestamp => matches!(name, "datetime" | "timestamp") && parameter == Some(6),
        Kind::Uuid if dialect == Dialect::Postgres => name == "uuid",
        Kind::Uuid => sql_type == "binary(16)",
        Kind::Decimal => sql_type == "numeric" || (name == "decimal" && parameter >= Some(10)),
    }
}

/// SQLite converts values by words in the column's type: see "Determination Of Column Affinity" in its manual.
fn fits_affinity(kind: Kind, sql_type: &str) -> bool {
    let has = |words: &[&str]| words.iter().any(|word| sql_type.contains(word));
    let affinity = match () {
        () if sql_type.is_empty() => return true,
        () if has(&["int"]) => "INTEGER",
        () if has(&["char", "clob", "text"]) => "TEXT",
        () if has(&["blob"]) => "BLOB",
        () if has(&["real", "floa", "doub"]) => "REAL",
        // Any other type turns text that looks like a number into one.
        () => return kind != Kind::Text,
    };
    affinity == sqlite(kind)
}
