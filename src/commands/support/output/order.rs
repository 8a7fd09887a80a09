//! The order of cells for `--sort`.

use super::cell::Cell;

#[expect(clippy::cast_precision_loss, reason = "the other number is no more precise")]
pub(super) fn compare(a: Option<&Cell>, b: Option<&Cell>) -> std::cmp::Ordering {
    match (a, b) {
        (Some(Cell::Text(a)), Some(Cell::Text(b))) => a.cmp(b),
        (Some(Cell::Bytes(a)), Some(Cell::Bytes(b))) => a.cmp(b),
        (Some(Cell::Signed(a)), Some(Cell::Signed(b))) => a.cmp(b),
        (Some(Cell::Float(a)), Some(Cell::Float(b))) => a.total_cmp(b),
        (Some(Cell::Float(a)), Some(Cell::Number(b))) => a.total_cmp(&(*b as f64)),
        (Some(Cell::Number(a)), Some(Cell::Float(b))) => (*a as f64).total_cmp(b),
        (Some(Cell::Time(a)), Some(Cell::Time(b))) => a.cmp(b),
        (Some(a), Some(b)) => rank(a).cmp(&rank(b)),
        (a, b) => a.is_some().cmp(&b.is_some()),
    }
}

/// Sorts numbers by size, after missing values.
fn rank(cell: &Cell) -> (u8, u64) {
    match cell {
        Cell::Absent => (0, 0),
        Cell::Flag(is_set) => (1, u64::from(*is_set)),
        Cell::Number(n) | Cell::Size(n) | Cell::Rate(n) | Cell::Duration(n) => (2, *n),
        Cell::Numbers(ids) => (3, ids.len() as u64),
        Cell::List(texts) => (3, u64::try_from(texts.len()).unwrap_or(u64::MAX)),
        Cell::Text(_) | Cell::Bytes(_) | Cell::Signed(_) | Cell::Float(_) | Cell::Time(_) => (4, 0),
    }
}
