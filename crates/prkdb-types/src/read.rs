//! How fresh a read must be.

/// How fresh a read must be, and which node may answer it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadMode {
    /// Sees every write acknowledged before the read began.
    #[default]
    Linearizable,
    /// As linearizable, but answered by the node that is asked: it waits until it has caught up with the leader.
    Follower,
    /// The current state of the node that is asked: it may lag behind, and needs no other node.
    Stale,
}
