//! Shows the applied state to readers, which take no lock.

use std::sync::Arc;

use arc_swap::ArcSwap;

use super::{Roots, State};
use crate::{
    kv::{catalog::Catalog, tree::Root},
    log::entry::Frame,
};

impl State {
    /// Publishes the changes since the last call: the roots that changed, and after a change of the catalogue also the
    /// catalogue and the map of roots.
    ///
    /// Without readers a root is withdrawn instead: while it is held, the tree copies every page
    /// that changes. A reader requests it with [`State::show`].
    pub fn publish(
        &mut self,
        roots: &ArcSwap<Roots>,
        catalog: &ArcSwap<Catalog>,
        has_readers: bool,
    ) {
        for collection in self.changed_indexes.drain(..) {
            // The collection may have been dropped, or `show` may have published its root.
            if let Some(index) = self.indexes.get_mut(&collection).filter(|it| it.is_changed) {
                if has_readers {
                    index.publish_root();
                } else {
                    index.withdraw_root();
                }
                index.is_changed = false;
            }
        }
        if self.catalog_is_changed {
            self.catalog_is_changed = false;
            roots.store(Arc::new(self.roots.clone()));
            catalog.store(Arc::new(self.catalog.clone()));
        }
    }

    /// Withdraws the published roots of the key indexes that these frames are going to change.
    pub(crate) fn withdraw_roots(&self, frames: &[Frame]) {
        for frame in frames {
            if let Some(partition) = self.partitions.get(&frame.partition)
                && let Some(index) = self.indexes.get(&partition.collection)
            {
                index.withdraw_root();
            }
        }
    }

    /// Publishes the root of a collection and returns it.
    pub fn show(&mut self, collection: u32) -> Option<Arc<Root>> {
        let index = self.indexes.get_mut(&collection)?;
        index.is_changed = false;
        Some(index.publish_root())
    }
}
