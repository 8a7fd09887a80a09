//! Moves money between two accounts, all or nothing.
//!
//! `cargo run --release --example transaction_example`

#![expect(clippy::print_stdout, reason = "it shows what it found")]

use anyhow::Context;
use prkdb::{Collection, PrkDb};
use serde::{Deserialize, Serialize};

#[derive(Collection, Serialize, Deserialize, Debug)]
struct Account {
    id: String,
    balance: u64,
}

/// Moves an amount. Another transfer of the same accounts may come between: the transfer is then worked out again.
async fn transfer(db: &PrkDb, from: &str, to: &str, amount: u64) -> anyhow::Result<()> {
    // Two copies of one account would each get only half of the change.
    anyhow::ensure!(from != to, "the payer and the payee are the same account");
    loop {
        let mut tx = db.transaction();
        let mut payer: Account = tx.get(from)?.context("the payer has no account")?;
        let mut payee: Account = tx.get(to)?.context("the payee has no account")?;
        payer.balance = payer.balance.checked_sub(amount).context("not enough money")?;
        payee.balance += amount;
        tx.put(&payer)?;
        tx.put(&payee)?;
        match tx.commit().await {
            Err(error) if error.is_conflict() => {}
            outcome => return Ok(outcome?),
        }
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let data =
        std::env::temp_dir().join(format!("prkdb-transaction-example-{}", std::process::id()));
    let db = PrkDb::builder().with_data_dir(&data).build()?;
    db.insert(&Account { id: "ada".into(), balance: 100 }).await?;
    db.insert(&Account { id: "bob".into(), balance: 0 }).await?;

    transfer(&db, "ada", "bob", 30).await?;
    for (payee, amount) in [("bob", 1000), ("ada", 30)] {
        if let Err(error) = transfer(&db, "ada", payee, amount).await {
            println!("refused: {error}");
        }
    }
    for account in db.snapshot::<Account>().await? {
        println!("{}: {}", account.id, account.balance);
    }
    drop(db);
    std::fs::remove_dir_all(&data)?;
    Ok(())
}
