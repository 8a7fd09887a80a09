//! Sets up the log of a client command on stderr.

use prkdb_documents::failure::{Failure, Result};
use tracing_subscriber::{EnvFilter, fmt};

/// Environment variable with a log filter, such as `info` or `prkdb_client=debug`.
pub(crate) const VARIABLE: &str = "PRKDB_LOG";

/// Installs the logger of a client command: warnings, and more with each `-v`.
///
/// # Errors
/// Exit 2 for an invalid filter in the environment.
pub(crate) fn client(verbose: u8) -> Result {
    let level = match verbose {
        0 => "warn",
        1 => "info",
        2 => "debug",
        _ => "trace",
    };
    let filter = match std::env::var(VARIABLE) {
        Ok(text) if verbose == 0 && !text.is_empty() => EnvFilter::try_new(&text)
            .map_err(|error| Failure::usage(format!("{VARIABLE}: '{text}': {error}")))?,
        _ => EnvFilter::new(level),
    };
    let subscriber = fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_ansi(false)
        .with_target(false)
        .log_internal_errors(false)
        .finish();
    // Tests install it repeatedly in one process: the first one stays.
    let _installed = tracing::subscriber::set_global_default(subscriber);
    Ok(())
}
