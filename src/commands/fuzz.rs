//! Entry points for fuzzing parsers of the command line that are not public.

use crate::{apply, metrics, support::config::Config};

pub use crate::{
    backup::fuzz::{archive, write_archive},
    consume::fuzz::{place, template},
    load::fuzz::checkpoint,
    serve::fuzz::config as serve_config,
};

/// Parses a configuration file of the client.
pub fn client_config(text: &str) -> Option<Config> {
    Config::parse(text, "config.toml").ok()
}

/// Parses a file of `apply`.
///
/// # Errors
/// The message for a wrong file, which is named `f`.
pub fn settings_file(bytes: &[u8]) -> Result<(), String> {
    let file = apply::File::new("f".to_owned(), bytes);
    apply::read::parse(&file).map(drop).map_err(|failure| failure.message())
}

/// Parses the metrics of a node, in every form.
pub fn metrics(exposition: &str) -> usize {
    metrics::described(exposition).len() + metrics::samples(exposition, None).len()
}
