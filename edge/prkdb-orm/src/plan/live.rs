//! Reads the definition of an existing table.

use crate::{Session, error::Result, sql::Dialect};

#[derive(Default)]
pub(super) struct LiveTable {
    /// Empty if there is no such table.
    pub(super) columns: Vec<LiveColumn>,
    pub(super) indexes: Vec<LiveIndex>,
}

pub(super) struct LiveColumn {
    pub(super) name: String,
    /// The type in lower case, such as `varchar(200)`.
    pub(super) sql_type: String,
    pub(super) is_nullable: bool,
    /// The name of the foreign key that the column is in.
    pub(super) foreign_key: Option<String>,
    /// Whether the server computes it from other columns.
    pub(super) is_generated: bool,
}

pub(super) struct LiveIndex {
    pub(super) name: String,
    pub(super) is_unique: bool,
    pub(super) columns: Vec<String>,
}

fn columns_query(dialect: Dialect) -> &'static str {
    match dialect {
        Dialect::Sqlite => {
            "SELECT c.name, c.type, NOT c.`notnull`,
                (SELECT f.`table` FROM pragma_foreign_key_list(?) f WHERE f.`from` = c.name), c.hidden IN (2, 3)
            FROM pragma_table_xinfo(?) c"
        }
        Dialect::Postgres => {
            "SELECT attname, format_type(atttypid, atttypmod), NOT attnotnull,
                (SELECT min(conname::text) FROM pg_constraint
                WHERE conrelid = to_regclass(quote_ident(?)) AND contype = 'f' AND attnum = ANY(conkey)),
                attgenerated <> ''
            FROM pg_attribute WHERE attrelid = to_regclass(quote_ident(?)) AND attnum > 0 AND NOT attisdropped
            ORDER BY attnum"
        }
        Dialect::MySql => {
            "SELECT c.column_name, c.column_type, c.is_nullable = 'YES',
                (SELECT min(k.constraint_name) FROM information_schema.key_column_usage k
                WHERE k.table_schema = DATABASE() AND k.table_name = ? AND k.column_name = c.column_name
                    AND k.referenced_table_name IS NOT NULL),
                coalesce(c.generation_expression, '') <> ''
            FROM information_schema.columns c WHERE c.table_schema = DATABASE() AND c.table_name = ?
            ORDER BY c.ordinal_position"
        }
    }
}

/// Returns the query for the columns of all indexes over every row, the primary key included.
fn indexes_query(dialect: Dialect) -> &'static str {
    match dialect {
        // An integer primary key is not in the list of indexes.
        Dialect::Sqlite => {
            "WITH t(name) AS (VALUES (?))
            SELECT l.name, l.`unique`, i.name, i.seqno
            FROM t, pragma_index_list(t.name) l, pragma_index_info(l.name) i WHERE NOT l.partial
            UNION ALL SELECT '', 1, c.name, c.pk FROM t, pragma_table_info(t.name) c WHERE c.pk ORDER BY 1, 4"
        }
        Dialect::Postgres => {
            "SELECT relname, indisunique, attname, k.position
            FROM pg_index JOIN pg_class ON pg_class.oid = indexrelid
            CROSS JOIN unnest(indkey) WITH ORDINALITY k(number, position)
            LEFT JOIN pg_attribute ON attrelid = indrelid AND attnum = k.number
            WHERE indrelid = to_regclass(quote_ident(?)) AND indisvalid AND indpred IS NULL
                AND k.position <= indnkeyatts
            ORDER BY 1, 4"
        }
        Dialect::MySql => {
            "SELECT index_name, non_unique = 0, column_name, seq_in_index FROM information_schema.statistics
            WHERE table_schema = DATABASE() AND table_name = ? ORDER BY 1, 4"
        }
    }
}

impl LiveTable {
    pub(super) async fn read(session: &Session, table: &crate::model::TableInfo) -> Result<Self> {
        let (dialect, mut live) = (session.dialect(), Self::default());
        // Only PostgreSQL tells columns apart by case.
        let as_declared = |name: String| {
            let same = |it: &&str| dialect != Dialect::Postgres && it.eq_ignore_ascii_case(&name);
            table.all_names().find(same).map_or(name, str::to_owned)
        };
        let columns = session.raw(columns_query(dialect)).bind(table.name).bind(table.name);
        for (name, sql_type, is_nullable, foreign_key, is_generated) in
            columns.fetch::<(_, String, _, _, _)>().await?
        {
            let (name, sql_type) = (as_declared(name), sql_type.to_lowercase());
            live.columns.push(LiveColumn {
                name,
                sql_type,
                is_nullable,
                foreign_key,
                is_generated,
            });
        }
        let indexes = session.raw(indexes_query(dialect)).bind(table.name);
        for (name, is_unique, column, _) in
            indexes.fetch::<(String, _, Option<String>, i64)>().await?
        {
            // An expression has no name.
            let column = as_declared(column.unwrap_or_default());
            match live.indexes.last_mut() {
                Some(index) if index.name == name => index.columns.push(column),
                _ => live.indexes.push(LiveIndex { name, is_unique, columns: vec![column] }),
            }
        }
        Ok(live)
    }

    pub(super) fn column(&self, name: &str) -> Option<&LiveColumn> {
        self.columns.iter().find(|column| column.name == name)
    }
}
