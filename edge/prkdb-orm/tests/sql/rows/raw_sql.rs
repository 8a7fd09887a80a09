//! For what no method says there is SQL itself. Values stand beside the statement, never in it.

use prkdb_orm::prelude::*;

use crate::shop::{Customer, fresh, six};

#[tokio::test]
async fn raw_sql() -> anyhow::Result<()> {
    let place = fresh().await?;
    let db = SqlDb::connect(&place.url).await?;
    db.migrate::<Customer>().await?;
    db.insert_batch(&six()).await?;

    // A question mark stands for a value on every server, and is one in quotes.
    let counted: Vec<(String, i64)> = db
        .raw("SELECT country, COUNT(*) FROM customers WHERE age > ? AND name <> 'who?' GROUP BY country ORDER BY country")
        .bind(30)
        .fetch()
        .await?;
    assert_eq!(counted, [("BG".into(), 1), ("SE".into(), 2)]);

    let commented = "SELECT /* it's? */ 'a''?', -- what?\n COUNT(*) FROM customers WHERE age = ?";
    assert_eq!(db.raw(commented).bind(28).fetch::<(String, u8)>().await?, [("a'?".into(), 2)]);
    assert_eq!(db.raw(commented).execute().await.unwrap_err().code().name(), "invalid_argument");

    let evil = "x' OR 'a' = 'a";
    let changed =
        db.raw("UPDATE customers SET age = 0 WHERE name = ?").bind(evil).execute().await?;
    assert_eq!(changed, 0);
    let swedes: Vec<Customer> =
        db.raw("SELECT * FROM customers WHERE country = ? ORDER BY id").bind("SE").fetch().await?;
    assert_eq!(swedes, [six()[0].clone(), six()[4].clone()]);
    Ok(())
}

// A connection to SQLite prepared a statement with the schema that it had last seen. It then refused to drop a new column,
// and `SELECT *` panicked.
#[tokio::test]
async fn raw_statement_sees_the_columns_that_another_connection_has_changed() -> anyhow::Result<()>
{
    #[derive(Table, Debug, PartialEq)]
    #[table(name = "pairs")]
    struct Pair {
        id: i64,
        price: i64,
    }
    let (place, mut options) = (fresh().await?, SqlOptions::default());
    options.max_connections = 1;
    let db = SqlDb::connect_with(&place.url, options).await?;
    let all = async || db.raw("SELECT * FROM pairs").fetch::<Pair>().await;
    place.run("CREATE TABLE pairs (id BIGINT, old BIGINT, price BIGINT, tax BIGINT)").await?;
    place.run("INSERT INTO pairs VALUES (1, 2, 3, 4)").await?;
    assert_eq!(all().await?, [Pair { id: 1, price: 3 }]);
    for change in ["ALTER TABLE pairs DROP COLUMN old", "ALTER TABLE pairs ADD COLUMN old BIGINT"] {
        place.run(change).await?;
        assert_eq!(all().await?, [Pair { id: 1, price: 3 }], "{change}");
    }
    place.run("ALTER TABLE pairs ADD COLUMN note TEXT").await?;
    db.raw("ALTER TABLE pairs DROP COLUMN note").execute().await?;
    place.run("ALTER TABLE pairs DROP COLUMN tax").await?;
    db.raw("INSERT INTO pairs VALUES (2, 3, 4)").execute().await?;
    Ok(())
}

// The refresh of the schema must not turn a deferred transaction into a reader, whose first write cannot wait for a lock.
#[tokio::test]
async fn raw_write_after_a_raw_begin_succeeds_although_another_writer_commits() -> anyhow::Result<()>
{
    let (place, mut options) = (fresh().await?, SqlOptions::default());
    options.max_connections = 1;
    let db = SqlDb::connect_with(&place.url, options).await?;
    place.run("CREATE TABLE counts (n BIGINT)").await?;
    db.raw("BEGIN").execute().await?;
    db.raw("SELECT 2 * 2").execute().await?;
    place.run("INSERT INTO counts VALUES (1)").await?;
    db.raw("INSERT INTO counts VALUES (2 * 2)").execute().await?;
    db.raw("COMMIT").execute().await?;
    assert_eq!(place.number("SELECT COUNT(*) FROM counts").await?, 2);
    Ok(())
}

#[tokio::test]
async fn raw_statement_cannot_begin_or_end_a_transaction_unnoticed() -> anyhow::Result<()> {
    let place = fresh().await?;
    let db = SqlDb::connect(&place.url).await?;
    db.migrate::<Customer>().await?;
    let committed = async || place.number("SELECT COUNT(*) FROM customers").await;
    db.raw("BEGIN; DELETE FROM customers; COMMIT").execute().await?;
    let scripts = ["BEGIN; DELETE FROM missing; COMMIT", "/* open */ begin; DELETE FROM customers"];
    for (script, customer) in scripts.into_iter().cycle().zip(six()) {
        db.raw(script).execute().await.unwrap_err();
        db.insert(&customer).await?;
        assert_eq!(committed().await?, customer.id.cast_signed(), "{script}");
    }

    let tx = db.begin().await?;
    tx.raw("SAVEPOINT own; DELETE FROM customers; ROLLBACK TO SAVEPOINT own").execute().await?;
    assert_eq!(tx.count::<Customer>().await?, 6);
    tx.raw("COMMIT").execute().await.unwrap_err();
    tx.delete::<Customer>(&1).await.unwrap_err();
    tx.rollback().await?;
    let is_mysql = !place.is_sqlite() && !place.is_postgres();
    let commits = if is_mysql { ["BEGIN", "START TRANSACTION"] } else { ["END; BEGIN", "end"] };
    for script in ["ROLLBACK", "ROLLBACK; BEGIN"].into_iter().chain(commits) {
        let tx = db.begin().await?;
        tx.delete::<Customer>(&1).await?;
        tx.raw(script).execute().await.unwrap_err();
        tx.commit().await.unwrap_err();
        assert_eq!(committed().await?, 6, "{script}");
    }

    let mut options = SqlOptions::default();
    options.max_connections = 1;
    let single = SqlDb::connect_with(&place.direct_url, options).await?;
    single.raw("BEGIN").execute().await?;
    single.delete::<Customer>(&1).await?;
    assert_eq!(committed().await?, 6);
    single.raw("COMMIT").execute().await?;
    assert_eq!(committed().await?, 5);
    Ok(())
}

// On MySQL, the `END` of the body was taken for the end of the transaction.
#[tokio::test]
async fn run_once_can_create_a_trigger() -> anyhow::Result<()> {
    let place = fresh().await?;
    let db = SqlDb::connect(&place.url).await?;
    place.run("CREATE TABLE prices (id INT); CREATE TABLE cache (id INT)").await?;
    let script = if place.is_postgres() {
        "CREATE FUNCTION expire() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN DELETE FROM cache; RETURN NULL; END $$;
        CREATE TRIGGER expire AFTER DELETE ON prices EXECUTE FUNCTION expire()"
    } else {
        "CREATE TRIGGER expire AFTER DELETE ON prices FOR EACH ROW BEGIN DELETE FROM cache; END"
    };
    assert!(db.run_once("trigger", async |tx| tx.raw(script).execute().await.map(drop)).await?);
    if !place.is_sqlite() {
        let script = if place.is_postgres() {
            "CREATE PROCEDURE clean() BEGIN ATOMIC DELETE FROM cache; END"
        } else {
            "CREATE PROCEDURE clean() BEGIN DELETE FROM cache; COMMIT; END"
        };
        assert!(
            db.run_once("procedure", async |tx| tx.raw(script).execute().await.map(drop)).await?
        );
    }
    Ok(())
}

// SQLite ignored the pragma in a transaction, and a script left it set on one connection of the pool.
#[tokio::test]
async fn foreign_keys_are_off_exactly_for_the_script_that_turns_them_off() -> anyhow::Result<()> {
    const REBUILD: &str = "PRAGMA foreign_keys = OFF; CREATE TABLE next (id INTEGER PRIMARY KEY);
        INSERT INTO next SELECT * FROM parent; DROP TABLE parent; ALTER TABLE next RENAME TO parent";
    const CHILD: &str =
        "CREATE TABLE child (id REFERENCES parent ON DELETE CASCADE); INSERT INTO child VALUES (1)";
    const OFF: &str = "PRAGMA foreign_keys = 0; PRAGMA legacy_alter_table = OFF;";
    let place = fresh().await?;
    if !place.is_sqlite() {
        return Ok(());
    }
    let db = SqlDb::connect(&place.url).await?;
    place
        .run("CREATE TABLE parent (id INTEGER PRIMARY KEY); INSERT INTO parent VALUES (1)")
        .await?;
    let rebuild = async |tx: SqlTransaction| tx.raw(REBUILD).execute().await.map(drop);
    assert!(db.run_once("without a cascade", rebuild).await?);
    let tx = db.begin().await?;
    tx.raw(OFF).execute().await?;
    tx.raw(CHILD).execute().await?;
    tx.commit().await.unwrap_err();
    place.run(CHILD).await?;
    let refused = db.run_once("with a cascade", rebuild).await.unwrap_err();
    assert!(refused.to_string().contains("table 'child'"), "{refused}");

    let failing = "PRAGMA foreign_keys=OFF; BEGIN; wrong; COMMIT; PRAGMA foreign_keys=ON";
    for script in [REBUILD, failing, "pragma main.foreign_keys('no'); wrong", OFF] {
        assert_eq!(db.raw(script).execute().await.is_ok(), script == REBUILD, "{script}");
        for _ in 0..20 {
            db.raw("INSERT INTO child VALUES (7)").execute().await.expect_err(script);
        }
        assert_eq!(place.number("SELECT COUNT(*) FROM child").await?, 1);
    }
    let single = SqlDb::connect("sqlite::memory:").await?;
    for (script, is_on) in [(failing, true), (OFF, false)] {
        assert_eq!(single.raw(script).execute().await.is_err(), is_on);
        assert_eq!(single.raw("PRAGMA foreign_keys").fetch::<(bool,)>().await?, [(is_on,)]);
    }
    Ok(())
}
