//! Sets up the logs on stderr.

use std::{io::IsTerminal as _, sync::Arc};

use tracing_subscriber::{EnvFilter, fmt};

use crate::commands::{
    failure::{Failure, Result},
    serve::LogFormat,
};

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

/// Changes the log filter of a running node.
pub(super) type Refilter = Arc<dyn Fn(Option<&str>) -> Result + Send + Sync>;

/// Installs the logger of a node; returns a function that changes its filter.
///
/// # Errors
/// Exit 2 for an invalid filter.
pub(super) fn server(format: LogFormat, level: Option<&str>) -> Result<Refilter> {
    let builder = fmt()
        .with_env_filter(server_filter(level)?)
        .with_writer(std::io::stderr)
        .with_ansi(false)
        // Errors of the logger itself also go to stderr: if that is closed, they would end the node by a panic.
        .log_internal_errors(false);
    let is_journal = std::env::var_os("JOURNAL_STREAM").is_some();
    let is_text = match format {
        LogFormat::Auto => is_journal || std::io::stderr().is_terminal(),
        LogFormat::Text => true,
        LogFormat::Json => false,
    };
    // The builders for text and JSON have different types.
    macro_rules! install {
        ($builder:expr) => {{
            let builder = $builder.with_filter_reloading();
            let handle = builder.reload_handle();
            // Tests install it repeatedly in one process: the first one stays.
            let _installed = tracing::subscriber::set_global_default(builder.finish());
            Arc::new(move |level: Option<&str>| {
                // Fails only if another logger is installed.
                let _changed = handle.reload(server_filter(level)?);
                Ok(())
            })
        }};
    }
    Ok(match (is_text, is_journal) {
        (true, false) => install!(builder),
        // The journal adds its own timestamps.
        (true, true) => install!(builder.without_time()),
        (false, _) => install!(builder.json()),
    })
}

fn server_filter(level: Option<&str>) -> Result<EnvFilter> {
    EnvFilter::try_new(crate::node::log_filter(level)).map_err(|error| {
        let level = level.unwrap_or_default();
        Failure::usage(format!("--log-level: '{level}': {error}")).into()
    })
}
