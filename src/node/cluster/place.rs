//! Which nodes store each data shard.
//!
//! An operator stores a layout (`placing`, by `plan`), and nodes start and delete their replicas (`moving`). The leader of
//! shard 0 replaces dead nodes (`layout_upkeep`), restarts a new shard that has lost a node (`founding`), and spreads its
//! own votes over the racks (`voting`).

pub(super) mod founding;
pub(super) mod layout_upkeep;
pub(super) mod moving;
pub(super) mod placing;
pub(super) mod plan;
pub(super) mod voting;
