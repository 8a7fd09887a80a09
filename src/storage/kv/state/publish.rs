//! Shows the applied state to readers, which take no lock.

use std::sync::Arc;

use arc_swap::ArcSwap;

use super::{Roots, State};
use crate::kv::{catalog::Catalog, tree::Root};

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
                index.published.store(has_readers.then(|| Arc::new(index.tree.root().numbered())));
                index.is_changed = false;
            }
        }
        if self.catalog_is_changed {
            self.catalog_is_changed = false;
            roots.store(Arc::new(self.roots.clone()));
            catalog.store(Arc::new(self.catalog.clone()));
        }
    }

    /// Publishes the root of a collection and returns it.
    pub fn show(&mut self, collection: u32) -> Option<Arc<Root>> {
        let index = self.indexes.get_mut(&collection)?;
        let root = Arc::new(index.tree.root().numbered());
        index.published.store(Some(Arc::clone(&root)));
        index.is_changed = false;
        Some(root)
    }
}
