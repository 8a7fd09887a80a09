//! The option `-c` of commands that work on keys.

use prkdb_documents::failure::Result;

use crate::support::{complete, session::Session};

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
    /// Returns the collection of the option, or else that of the settings.
    ///
    /// # Errors
    /// 2 under a `lock` or `--exec` whose profile selects another collection.
    pub fn name(&self, session: &Session) -> Result<String> {
        if let (None, Some(conflict)) = (&self.collection, &session.settings.collection_conflict) {
            return Err(conflict.clone().into());
        }
        Ok(self.collection.as_ref().unwrap_or(&session.settings.collection.value).clone())
    }
}
