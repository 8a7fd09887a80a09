//! Open transactions of Kafka clients as rows.

use prkdb_client::wire::OpenTransaction;

use super::{
    Listing,
    cell::{Cell, Column, Kind},
};

pub const TRANSACTIONS: Listing = Listing {
    schema: "prkdb.transaction-list/1",
    columns: &[
        Column::new("ID", "id", Kind::Text),
        Column::new("STATE", "state", Kind::Text),
        Column::new("AGE", "age", Kind::Duration),
        Column::new("TIMEOUT", "timeout", Kind::Duration),
        Column::new("OWNER", "owner", Kind::Text),
        Column::new("PARTITIONS", "partitions", Kind::Text),
    ],
    empty: "(no open transactions)",
};

pub fn row(transaction: &OpenTransaction) -> Vec<Cell> {
    let partitions =
        transaction.partitions.iter().map(|it| format!("{}/{}", it.collection, it.number));
    vec![
        Cell::from(transaction.id.as_str()),
        Cell::from(transaction.state.as_str()),
        Cell::Duration(transaction.age_ms),
        Cell::Duration(transaction.timeout_ms.into()),
        if transaction.owner.is_empty() {
            Cell::Absent
        } else {
            Cell::from(transaction.owner.as_str())
        },
        Cell::from(partitions.collect::<Vec<_>>().join(", ").as_str()),
    ]
}
