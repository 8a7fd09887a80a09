//! Which node leads each shard.
//!
//! One node leads all shards, until an operator spreads them (`balance`). A leader transfers its leadership (`leaders`) only
//! to a node that is fit for it (`eligibility`).

pub(super) mod aside;
pub(super) mod balance;
pub(super) mod eligibility;
pub(super) mod leaders;
