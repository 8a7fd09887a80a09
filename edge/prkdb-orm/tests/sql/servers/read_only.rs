//! A primary takes no writes while it is switched with its standby.

use std::time::Duration;

use prkdb_orm::{ErrorCode, prelude::*};

use crate::shop::{Customer, Order, Place, collections, fresh, six, until};

/// On PostgreSQL, sessions that began meanwhile stay read-only, like those of a former primary.
/// On MySQL, the other tests go on: their user is an admin.
async fn set_read_only(place: &Place, is_on: bool) -> anyhow::Result<()> {
    if !place.is_postgres() {
        return place.run(&format!("SET GLOBAL read_only = {is_on}")).await;
    }
    let name = place.name();
    let alter = format!("ALTER DATABASE {name} SET default_transaction_read_only = {is_on}");
    place.run(&format!("BEGIN READ WRITE; {alter}; COMMIT")).await
}

#[tokio::test]
async fn sink_and_outbox_wait_for_a_server_that_is_read_only() -> anyhow::Result<()> {
    let (place, (_dir, db)) = (fresh().await?, collections()?);
    if place.is_sqlite() {
        return Ok(());
    }
    let (mut url, name) = (place.direct_url.clone(), place.name());
    if !place.is_postgres() {
        let user = format!("'{name}'@'127.0.0.1'");
        place.run(&format!("CREATE USER {user}; GRANT ALL ON {name}.* TO {user}")).await?;
        url = url.replace("prk:prk", name);
    }
    let admin = SqlDb::connect(&place.url).await?;
    admin.migrate::<(Order, OutboxTable)>().await?;
    admin.publish(&six()[0]).await?;
    db.put(&Order { id: 1, customer: 1, total: 0.0 }).await?;

    set_read_only(&place, true).await?;
    let sql = SqlDb::connect(&url).await?;
    let sink = || Sink::new("reports", &db, &sql).table::<Order>();
    let outbox = || Outbox::new(&sql, &db).collection::<Customer>();
    let limit = Duration::from_millis(1);
    for error in [
        sink().reconnect_timeout(limit).run().await.unwrap_err(),
        outbox().reconnect_timeout(limit).run().await.unwrap_err(),
    ] {
        assert_eq!(error.code(), ErrorCode::PermissionDenied, "{error}");
        assert!(error.to_string().contains("reconnect_timeout"), "{error}");
    }

    let (mut sink, mut outbox) = (sink(), outbox());
    let switch = async {
        set_read_only(&place, false).await?;
        until("both have written", async || {
            Ok(admin.exists::<Order>(&1).await? && db.exists::<Customer>(&1).await?)
        })
        .await
    };
    tokio::select! {
        ended = sink.run() => anyhow::bail!("the sink has ended: {ended:?}"),
        ended = outbox.run() => anyhow::bail!("the outbox has ended: {ended:?}"),
        done = switch => done,
    }
}
