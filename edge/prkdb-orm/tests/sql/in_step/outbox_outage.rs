//! An outbox whose node does not respond.

use std::{pin::pin, time::Duration};

use prkdb_client::{Client, ClientOptions};
use prkdb_orm::prelude::*;
use tokio::{
    io::{AsyncReadExt as _, copy_bidirectional},
    net::{TcpListener, TcpStream},
    sync::oneshot,
};

use crate::shop::{Order, fresh};

// The outbox contacted the node while it held SQLite's write lock, so every write waited for the client's timeout.
#[tokio::test]
async fn sql_writes_continue_while_an_outbox_waits_for_its_node() -> anyhow::Result<()> {
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    sql.migrate::<(Order, OutboxTable)>().await?;
    sql.publish(&Order { id: 1, customer: 1, total: 1.0 }).await?;

    // The relay forwards until it is frozen. It then reports the first request, and never responds.
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let options = ClientOptions::at(&listener.local_addr()?.to_string())?;
    let (freeze, frozen) = oneshot::channel::<()>();
    let (report, requested) = oneshot::channel();
    let relay = tokio::spawn(async move {
        let mut client = listener.accept().await?.0;
        let mut node = TcpStream::connect(std::env::var("PRKDB_SERVER")?).await?;
        tokio::select! {
            biased;
            _ = frozen => {}
            _ = copy_bidirectional(&mut client, &mut node) => {}
        }
        // A frame of HTTP/2 begins with its length, type, flags and stream. Type 1 begins a request.
        let mut head = [0; 9];
        while head[3] != 1 {
            client.read_exact(&mut head).await?;
            client
                .read_exact(&mut vec![
                    0;
                    u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize
                ])
                .await?;
        }
        report.send(()).unwrap();
        std::future::pending::<anyhow::Result<()>>().await
    });
    let client =
        Client::connect(ClientOptions { timeout: Some(Duration::from_hours(1)), ..options })
            .await?;
    freeze.send(()).unwrap();

    let mut outbox = Outbox::new(&sql, &client);
    let mut draining = pin!(outbox.drain());
    tokio::select! {
        drained = &mut draining => panic!("the node has not responded: {drained:?}"),
        requested = requested => requested?,
    }
    // The outbox is not polled, so it would keep its lock until this write fails.
    sql.insert(&Order { id: 2, customer: 1, total: 1.0 }).await?;
    relay.abort();
    Ok(())
}
