//! Quotas and clients as rows.

use prkdb_client::wire;

use super::{
    Listing,
    cell::{Cell, Column, Kind},
};

pub const QUOTAS: Listing = Listing {
    schema: "prkdb.quota-list/1",
    columns: &[
        Column::new("USER", "user", Kind::Text),
        Column::new("WRITE-RATE", "write_rate", Kind::Size),
        Column::new("WRITING", "writing", Kind::Size),
        Column::new("READ-RATE", "read_rate", Kind::Size),
        Column::new("READING", "reading", Kind::Size),
        Column::new("COLLECTIONS", "collections", Kind::Text),
        Column::new("SPACE", "space", Kind::Size),
        Column::new("USED", "used", Kind::Size),
        Column::new("FULL", "full", Kind::Text),
    ],
    empty: "(no quotas)",
};

pub const CLIENTS: Listing = Listing {
    schema: "prkdb.client-list/1",
    columns: &[
        Column::new("NODE", "node", Kind::Number),
        Column::new("USER", "user", Kind::Text),
        Column::new("ADDRESS", "address", Kind::Text),
        Column::new("PROTOCOL", "protocol", Kind::Text),
        Column::new("NAME", "name", Kind::Text),
        Column::new("AGE", "age", Kind::Duration).minor(),
        Column::new("IN", "in", Kind::Size),
        Column::new("OUT", "out", Kind::Size),
        Column::new("THROTTLED", "throttled", Kind::Duration),
        Column::new("IN-TOTAL", "in_total", Kind::Size).minor(),
        Column::new("OUT-TOTAL", "out_total", Kind::Size).minor(),
        Column::new("ID", "id", Kind::Number).minor(),
        Column::new("STALLED", "stalled", Kind::Duration),
    ],
    empty: "(no clients)",
};

fn rate(bytes: Option<u64>) -> Cell {
    bytes.map_or(Cell::Absent, Cell::Rate)
}

pub fn rate_row(quota: wire::RateQuota) -> Vec<Cell> {
    let (writing, reading) = (Some(quota.write_use_bytes), Some(quota.read_use_bytes));
    let rates = [quota.write_rate_bytes, writing, quota.read_rate_bytes, reading].map(rate);
    let mut row = vec![Cell::Text(quota.user)];
    row.extend(rates);
    row.resize(QUOTAS.columns.len(), Cell::Absent);
    row
}

pub fn space_row(quota: wire::SpaceQuota) -> Vec<Cell> {
    let space = [
        Cell::Text(quota.collections),
        Cell::Size(quota.space_bytes),
        quota.used_bytes.map_or(Cell::Absent, Cell::Size),
        Cell::Flag(quota.is_exceeded),
    ];
    let mut row = vec![Cell::Absent; QUOTAS.columns.len() - space.len()];
    row.extend(space);
    row
}

pub fn client_row(client: wire::ConnectedClient) -> Vec<Cell> {
    vec![
        Cell::Number(client.node),
        Cell::Text(client.user),
        Cell::Text(client.address),
        Cell::Text(client.protocol),
        Cell::Text(client.name),
        Cell::Duration(client.age_ms),
        Cell::Rate(client.in_rate_bytes),
        Cell::Rate(client.out_rate_bytes),
        Cell::Duration(client.throttled_ms),
        Cell::Size(client.in_bytes),
        Cell::Size(client.out_bytes),
        Cell::Number(client.id),
        Cell::Duration(client.stalled_ms),
    ]
}
