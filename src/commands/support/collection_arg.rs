//! The option `-c` of commands that work on keys.

use crate::support::{complete, session::Session};

/// Collection of these commands, unless an option or the configuration names one.
const DEFAULT_COLLECTION: &str = "default";

/// The option `-c`.
#[derive(Clone, Debug, clap::Args)]
pub struct CollectionArg {
    /// Collection to work on [default: default]
    #[arg(
        short,
        long,
        alias = "topic",
        value_name = "NAME",
        env = "PRKDB_COLLECTION",
        hide_env_values = true,
        add = complete::collections()
    )]
    pub collection: Option<String>,
}

impl CollectionArg {
    /// Returns the collection: the named one, else that of the configuration, else `default`.
    pub fn name(&self, session: &Session) -> String {
        let configured = || session.configured_collection.clone();
        self.collection.clone().or_else(configured).unwrap_or_else(|| DEFAULT_COLLECTION.into())
    }
}
