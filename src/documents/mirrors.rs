//! Mirrors as rows.

use prkdb_client::wire::Mirror;

use super::{
    Listing,
    cell::{Cell, Column, Kind},
};

pub const MIRRORS: Listing = Listing {
    schema: "prkdb.mirror-list/1",
    columns: &[
        Column::new("COLLECTION", "collection", Kind::Text),
        Column::new("STATE", "state", Kind::Text),
        Column::new("LAG", "lag", Kind::Number),
        Column::new("SYNCED", "synced", Kind::Time),
        Column::new("SOURCE", "source", Kind::Text).minor(),
        Column::new("ERROR", "error", Kind::Text),
    ],
    empty: "(no mirrors)",
};

pub fn row(mirror: &Mirror) -> Vec<Cell> {
    vec![
        Cell::from(mirror.collection.as_str()),
        Cell::from(mirror.state.as_str()),
        mirror.lag.map_or(Cell::Absent, Cell::Number),
        if mirror.state == "promoted" { Cell::Absent } else { Cell::Time(mirror.synced_ms) },
        mirror
            .source
            .as_ref()
            .map_or(Cell::Absent, |source| Cell::from(source.cluster_id.as_str())),
        error(mirror),
    ]
}

fn error(mirror: &Mirror) -> Cell {
    let groups = mirror.uncopied_groups.join(", ");
    match (mirror.error.as_str(), groups.is_empty()) {
        ("", true) => Cell::Absent,
        ("", false) => Cell::Text(format!("groups that are not copied: {groups}")),
        (error, _) => Cell::from(error),
    }
}
