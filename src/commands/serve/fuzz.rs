//! Entry point for fuzzing the parser of a node's configuration file.

use super::Args;

/// Parses a node's configuration file.
pub fn config(text: &str) -> Option<Args> {
    Args::parse_file(text, "server.toml").ok()
}
