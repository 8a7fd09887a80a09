//! Entry points for fuzzing parsers of the command line that are not public.

use crate::{metrics, support::config::Config};

pub use crate::{
    backup::fuzz::{archive, write_archive},
    consume::fuzz::{place, template},
    serve::fuzz::config as serve_config,
    support::load::fuzz::checkpoint,
};

/// Parses a configuration file of the client.
pub fn client_config(text: &str) -> Option<Config> {
    Config::parse(text, "config.toml").ok()
}

/// Parses the metrics of a node, in every form.
pub fn metrics(exposition: &str) -> usize {
    metrics::described(exposition).len() + metrics::samples(exposition, None).len()
}
