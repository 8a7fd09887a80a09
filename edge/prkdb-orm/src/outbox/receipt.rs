//! The receipt that an embedded database commits together with the records of some rows.
//!
//! An id alone does not name a row: a promoted replica or a restored backup gives the ids of lost rows to new ones. So a
//! receipt has a checksum of each row, and SQL counts the receipts whose rows it has deleted.

use prkdb::{Collection, PrkDb};
use prkdb_types::crc32c;
use serde::{Deserialize, Serialize};

use super::target::OutboxState;
use crate::{OutboxTable, SqlDb, error::Result};

/// The rows that are delivered and may still be in SQL.
#[derive(Collection, Serialize, Deserialize)]
#[collection(name = "prkdb_outbox_receipts")]
pub(super) struct Receipt {
    /// The identity of the outbox.
    id: i64,
    rows: Vec<i64>,
    /// One for each row.
    #[serde(default)]
    checksums: Vec<u64>,
    /// Older versions wrote neither a number nor checksums.
    #[serde(default)]
    number: Option<i64>,
}

fn checksum(row: &OutboxTable) -> u64 {
    (row.changes.len() as u64) << 32 | u64::from(crc32c(row.changes.as_bytes()))
}

impl Receipt {
    /// Makes the empty receipt that follows the one with the number `settled`.
    pub(super) fn after(identity: i64, settled: i64) -> Self {
        Self { id: identity, rows: Vec::new(), checksums: Vec::new(), number: Some(settled + 1) }
    }

    pub(super) fn add(&mut self, row: &OutboxTable) {
        self.rows.push(row.id);
        self.checksums.push(checksum(row));
    }

    /// Returns whether the receipt would delete any row that has one of its ids.
    pub(super) fn is_unchecked(&self) -> bool {
        self.checksums.len() < self.rows.len()
    }

    /// Deletes the rows of the last receipt unless that is done. Returns the number of the last receipt that SQL knows.
    pub(super) async fn settle(last: Option<&Self>, db: &PrkDb, sql: &SqlDb) -> Result<i64> {
        let state = sql.get::<OutboxState>(&OutboxState::ONLY).await?;
        let settled = state.and_then(|state| state.settled).unwrap_or(0);
        let is_open = |it: &&Self| it.is_unchecked() || it.number > Some(settled);
        let Some(receipt) = last.filter(is_open) else { return Ok(settled) };
        // With relaxed durability, SQL has the only safe copy until the sync.
        db.sync().await?;
        let Some(number) = receipt.number else {
            return sql.delete_keys::<OutboxTable>(&receipt.rows).await.map(|_| settled);
        };
        let (transaction, state) = OutboxState::lock(sql).await?;
        let settled = state.settled.unwrap_or(0);
        if settled >= number {
            return transaction.rollback().await.map(|()| settled);
        }
        if settled + 1 == number {
            let stored = transaction.get_many::<OutboxTable>(&receipt.rows).await?;
            transaction.delete_keys::<OutboxTable>(&receipt.delivered(stored)).await?;
        } else {
            // Rows of earlier receipts may be back. The last rows must follow them again, or old values would win.
            tracing::warn!(
                "the SQL database has returned to an earlier state: the outbox may deliver rows again"
            );
        }
        transaction.put(&OutboxState { settled: Some(number), ..state }).await?;
        transaction.commit().await.map(|()| number)
    }

    /// Returns the ids of the stored rows that were delivered. After a row that is new, all higher ids are new too.
    fn delivered(&self, stored: Vec<Option<OutboxTable>>) -> Vec<i64> {
        let pairs = stored.into_iter().zip(&self.checksums);
        let present = pairs.filter_map(|(row, sum)| Some((row?, *sum)));
        present.take_while(|(row, sum)| checksum(row) == *sum).map(|(row, _)| row.id).collect()
    }
}
