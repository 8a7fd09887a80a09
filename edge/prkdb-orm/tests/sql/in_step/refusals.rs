//! A sink or an outbox refuses a table in which it would lose values.

use prkdb_client::{Client, ClientOptions, Producer, ProducerOptions, Record, wire};
use prkdb_orm::{ErrorCode, prelude::*};

use crate::shop::{Customer, Order, collections, fresh};

fn order(id: u64) -> Order {
    Order { id, customer: 1, total: 2.5 }
}

#[track_caller]
fn assert_mismatch<T>(result: Result<T, SqlError>, words: &str) {
    let error = result.err().unwrap();
    assert!(
        error.code() == ErrorCode::TableMismatch && error.to_string().contains(words),
        "{error}"
    );
}

#[tokio::test]
async fn sink_refuses_rows_and_columns_of_another_origin() -> anyhow::Result<()> {
    let (place, (_dir, db)) = (fresh().await?, collections()?);
    let sql = SqlDb::connect(&place.url).await?;
    let catch_up = async || Sink::new("reports", &db, &sql).table::<Order>().catch_up().await;
    db.put(&order(1)).await?;
    sql.migrate::<Order>().await?;
    sql.insert(&order(7)).await?;
    for _ in 0..2 {
        assert_mismatch(catch_up().await, "empty the table");
    }
    assert!(sql.delete::<Order>(&7).await?);
    let kind = if place.is_postgres() { "STORED" } else { "VIRTUAL" };
    place
        .run(&format!(
            "ALTER TABLE orders ADD COLUMN twice FLOAT GENERATED ALWAYS AS (total * 2) {kind}"
        ))
        .await?;
    assert_eq!(catch_up().await?.rows, 1);
    place.run("DELETE FROM prkdb_sinks WHERE name = 'reports'").await?;
    assert_eq!(catch_up().await?.rows, 1);
    place.run("ALTER TABLE orders ADD COLUMN note TEXT").await?;
    assert_mismatch(catch_up().await, "column 'note'");
    Ok(())
}

// A new sink took over every table that had ever had a sink, and deleted the rows of the program.
#[tokio::test]
async fn sink_refuses_rows_in_the_table_of_an_earlier_sink() -> anyhow::Result<()> {
    for (retirement, remedy) in [
        ("DELETE FROM orders", "or stop sink 'old', save"),
        ("DROP TABLE orders", "or stop sink 'old', save"),
        ("DELETE FROM prkdb_sinks WHERE name = 'old'", "or save the rows"),
    ] {
        let (place, (_dir, db)) = (fresh().await?, collections()?);
        let sql = SqlDb::connect(&place.url).await?;
        let catch_up = async |name| Sink::new(name, &db, &sql).table::<Order>().catch_up().await;
        db.put(&order(1)).await?;
        catch_up("old").await?;
        place.run(retirement).await?;
        sql.migrate::<Order>().await?;
        sql.insert(&order(7)).await?;
        for _ in 0..2 {
            assert_mismatch(catch_up("new").await, remedy);
        }
        assert_eq!(sql.get::<Order>(&7).await?, Some(order(7)), "{retirement}");
        place.run("DELETE FROM orders").await?;
        catch_up("new").await?;
        assert_eq!(sql.snapshot::<Order>().await?, [order(1)], "{retirement}");
    }
    Ok(())
}

#[tokio::test]
async fn sink_refuses_rows_that_were_inserted_after_its_first_step_failed() -> anyhow::Result<()> {
    let (place, client) = (fresh().await?, Client::connect(ClientOptions::from_env()?).await?);
    let sql = SqlDb::connect(&place.url).await?;
    let name = format!("late-{}", std::process::id());
    let mut sink = Sink::new("late", &client, &sql).rows(&name, |_| Ok(RowChange::Put(order(1))));
    assert_eq!(sink.catch_up().await.unwrap_err().code(), ErrorCode::CollectionNotFound);
    sql.insert(&order(7)).await?;
    client.ensure_collection(&name, 1).await?;
    assert_mismatch(sink.catch_up().await, "empty the table");
    assert_eq!(sql.snapshot::<Order>().await?, [order(7)]);
    Ok(())
}

#[tokio::test]
async fn sink_keeps_its_table_after_the_documented_rename_and_after_an_upgrade()
-> anyhow::Result<()> {
    let (place, (_dir, db)) = (fresh().await?, collections()?);
    let sql = SqlDb::connect(&place.url).await?;
    let sink = |name| Sink::new(name, &db, &sql).table::<Order>();
    db.put(&order(1)).await?;
    sink("old").catch_up().await?;
    assert!(sink("new").catch_up().await.is_err());
    place.run("DELETE FROM prkdb_sinks WHERE name = 'new' AND position = ''").await?;
    place.run("UPDATE prkdb_sinks SET name = 'new' WHERE name = 'old'").await?;
    place.run("UPDATE prkdb_sinks SET source = 'new' WHERE source = 'old'").await?;
    assert_eq!(sink("new").catch_up().await?.rows, 0);
    // Version 0.1.6 stored no owners, and a further table resets the position.
    place.run("DELETE FROM prkdb_sinks WHERE name <> 'new'").await?;
    assert_eq!(sink("new").table::<Customer>().catch_up().await?.rows, 1);
    Ok(())
}

#[tokio::test]
async fn sink_only_inserts_if_keys_can_move() -> anyhow::Result<()> {
    let client = Client::connect(ClientOptions::from_env()?).await?;
    // The second record of a key is in the same step, in a later step, or a deletion.
    for (case, is_later, total) in [(0, false, Some(2.0)), (1, true, Some(2.0)), (2, true, None)] {
        let place = fresh().await?;
        let sql = SqlDb::connect(&place.url).await?;
        let name = format!("moving-{case}-{}", std::process::id());
        let key_index = wire::KeyIndex::Off.into();
        client
            .create_collection(
                &name,
                wire::CollectionSettings { partitions: 2, key_index, ..Default::default() },
            )
            .await?;
        let producer = Producer::open(&client, &name, ProducerOptions::default()).await?;
        let send = async |total: Option<f64>| {
            producer.send(Record::new(&serde_json::to_vec(&total).unwrap()).key(b"1")).await
        };
        let sink = || {
            Sink::new("reports", &client, &sql).rows(&name, |record| {
                let total: Option<f64> = serde_json::from_slice(record.value.as_deref().unwrap())?;
                Ok(total.map_or(RowChange::Delete(1), |total| {
                    RowChange::Put(Order { total, ..order(1) })
                }))
            })
        };
        send(Some(1.0)).await?;
        if is_later {
            assert_eq!(sink().catch_up().await?.rows, 1);
        }
        send(total).await?;
        assert_mismatch(sink().catch_up().await, "keys_stay_in_their_partitions");
        sink().keys_stay_in_their_partitions().catch_up().await?;
        assert_eq!(sql.get::<Order>(&1).await?.map(|it| it.total), total);
    }
    Ok(())
}

#[tokio::test]
async fn outbox_refuses_a_second_target_until_the_first_is_cleared() -> anyhow::Result<()> {
    let (place, (_dir, first), (_other_dir, second)) =
        (fresh().await?, collections()?, collections()?);
    let sql = SqlDb::connect(&place.url).await?;
    let drain =
        async |db| Outbox::<prkdb::PrkDb>::new(&sql, db).collection::<Order>().drain().await;
    assert_eq!(drain(&first).await?, 0);
    sql.publish(&order(1)).await?;
    assert_eq!(drain(&second).await.unwrap_err().code(), ErrorCode::IdentityMismatch);
    assert_eq!(drain(&first).await?, 1);
    sql.publish(&order(2)).await?;
    place.run("UPDATE prkdb_outbox_state SET target = NULL").await?;
    assert_eq!(drain(&second).await?, 1);
    Ok(())
}
