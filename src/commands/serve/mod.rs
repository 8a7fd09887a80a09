//! `prkdb serve`: its options, and the functions through which the command line reaches the node's code.

mod archive;
mod args;
pub mod fuzz;
mod security;

use std::path::{Path, PathBuf};

pub use archive::{ArchiveArgs, ArchiveUrl};
pub use args::{Args, LogFormat};
use prkdb_documents::failure::Result;
pub use security::SecurityArgs;

use crate::support::{config, global::Global};

/// The functions that need the node's code, which this crate does not link.
#[derive(Clone, Copy, Debug)]
pub struct Server {
    /// Runs a node, with these options and this configuration file, until a signal ends it.
    pub serve: fn(&Global, &Args, Option<&Path>) -> Result,
    /// Checks a node's configuration file.
    pub check_file: fn(&Path) -> Result,
    /// Checks that a recovery has not declared the node of a data directory lost, and that its fence is intact.
    pub check_fence: fn(&Path) -> Result,
    /// Checks the logs in the directory of the stopped node with this id; returns a summary if there are any.
    pub read_logs: fn(&Path, u64) -> Result<Option<String>>,
}

/// The path of a node's configuration file in the package.
pub(crate) const DEFAULT_FILE: &str = "/etc/prkdb/server.toml";
/// Environment variable with the path of a node's configuration file.
const CONFIG_VARIABLE: &str = "PRKDB_SERVER_CONFIG";

/// Returns the path of the node's configuration file: `--config` on the command line, or the variable. `none` selects no file.
///
/// `--config` is a global option. Its variable and default paths are for the client's file, and are ignored here.
pub fn config_file(global: &Global) -> Option<PathBuf> {
    selected_file(global).filter(|path| !config::is_none(path))
}

fn selected_file(global: &Global) -> Option<PathBuf> {
    global.config.clone().or_else(named_config_file)
}

/// Returns a warning if the package's file exists, but no option or variable selects a file or `none`.
pub(crate) fn ignored_file(global: &Global) -> Option<String> {
    warning_of_ignored(selected_file(global).is_some(), DEFAULT_FILE.as_ref())
}

fn warning_of_ignored(is_selected: bool, file: &Path) -> Option<String> {
    let shown = file.display();
    (!is_selected && file.exists()).then(|| {
        format!("{shown} is ignored; pass --config {shown} to read it, or --config none if this is intended")
    })
}

/// Returns the path from the environment.
pub(crate) fn named_config_file() -> Option<PathBuf> {
    std::env::var_os(CONFIG_VARIABLE).filter(|path| !path.is_empty()).map(PathBuf::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn existing_default_file_causes_a_warning_unless_a_file_is_selected() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert!(warning_of_ignored(false, file.path()).unwrap().contains("is ignored"));
        assert_eq!(warning_of_ignored(true, file.path()), None);
        assert_eq!(warning_of_ignored(false, &file.path().with_extension("absent")), None);
    }
}
