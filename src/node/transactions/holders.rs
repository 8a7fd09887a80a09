//! Names the transaction that the readers of a partition wait for.

use super::{Partition, Row, owners::may_see, store};
use crate::context::Context;

/// The unfinished transactions, which are read when the first one is asked for.
#[derive(Default)]
pub(crate) struct Holders(Option<Vec<(String, Row)>>);

impl Holders {
    /// Returns the id of the oldest unfinished transaction of a partition. It is empty if the
    /// caller may not see it, or if this node's replica of the rows does not have it.
    pub(crate) fn name(&mut self, context: &Context, collection: u32, number: u32) -> String {
        let rows =
            self.0.get_or_insert_with(|| store::all(&context.node, true).unwrap_or_default());
        let partition = Partition { collection, number };
        let here = rows.iter().filter(|(_, row)| row.partitions.binary_search(&partition).is_ok());
        let oldest = here.min_by_key(|(_, row)| row.began_ms);
        oldest.filter(|(id, row)| may_see(context, id, row)).map_or_default(|(id, _)| id.clone())
    }
}
