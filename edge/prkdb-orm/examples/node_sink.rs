//! Keeps the table `pairs` equal to a collection of the cluster at `PRKDB_SERVER`, whose keys and values are text.
//!
//! Usage: `node_sink COLLECTION URL`. It replaces the rows of that table, and runs until it fails.

use anyhow::{Result, anyhow, bail};
use prkdb_client::{Client, ClientOptions};
use prkdb_orm::prelude::*;
use serde::{Deserialize, Serialize};

#[derive(Table, Serialize, Deserialize)]
#[collection(name = "pairs")]
struct Pair {
    id: String,
    value: String,
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [collection, url] = arguments.as_slice() else { bail!("usage: node_sink COLLECTION URL") };
    let client = Client::connect(ClientOptions::from_env()?).await?;
    let sql = SqlDb::connect(url).await?;
    let mut sink = Sink::new("pairs", &client, &sql).rows(collection, |record| {
        let Some(key) = &record.key else { return Ok(RowChange::Skip) };
        let id = String::from_utf8(key.to_vec())?;
        Ok(match &record.value {
            Some(value) => RowChange::Put(Pair { id, value: String::from_utf8(value.to_vec())? }),
            None => RowChange::Delete(id),
        })
    });
    sink.run().await.map_err(|error| anyhow!("{}: {error}", error.code().name()))
}
