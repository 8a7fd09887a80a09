//! The option `--watch`, which repeats a command.

use std::time::Duration;

use prkdb_documents::{
    exit,
    failure::{Result, Stop},
    values,
};

use super::{output::Format, session::Session, stderr};

/// Moves to the top left corner of a terminal and clears it.
const CLEAR: &[u8] = b"\x1b[H\x1b[2J";

/// Interval of repetitions.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct WatchArgs {
    /// Repeat at this interval until interrupted: as a table on a terminal, as NDJSON elsewhere [default: 2s]
    #[arg(
        long,
        short = 'w',
        value_name = "DUR",
        num_args = 0..=1,
        default_missing_value = "2s",
        value_parser = values::duration
    )]
    watch: Option<Duration>,
}

impl WatchArgs {
    /// Returns whether the command is repeated.
    pub(crate) fn is_on(self) -> bool {
        self.watch.is_some()
    }
}

/// Runs `show` once, or repeatedly. While it is repeated, a server that does not answer is reported and asked again.
///
/// # Errors
/// The errors of `show`; of repeated runs only those that a retry cannot solve.
pub(crate) async fn repeat(
    session: &mut Session,
    args: WatchArgs,
    mut show: impl AsyncFnMut(&mut Session) -> Result,
) -> Result {
    let Some(every) = args.watch else { return show(session).await };
    session.output.stop_when_closed();
    let is_screen = session.output.is_terminal && session.output.options.format == Format::Table;
    if !is_screen {
        if session.is_format_named && !session.output.options.format.is_json() {
            session.stderr.warning("--watch prints ndjson, unless it shows a table on a terminal");
        }
        session.output.options.format = Format::Ndjson;
    }
    // Such a terminal has no escape sequences: print the tables one below the other.
    let is_dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
    // Warnings about the settings apply for as long as the command runs.
    let lasting = if stderr::stderr_is_terminal() { stderr::take_warnings() } else { Vec::new() };
    loop {
        if is_screen && !is_dumb {
            begin_screen(session, &lasting)?;
        }
        match show(session).await {
            Ok(()) | Err(Stop::Quiet(exit::UNHEALTHY | exit::DEGRADED)) => {}
            Err(Stop::Failed(failure)) if failure.is_transient() => {
                session.stderr.warning(&failure.message());
            }
            Err(stop) => return Err(stop),
        }
        session.output.flush()?;
        tokio::time::sleep(every).await;
    }
}

/// Clears the screen, and repeats the warnings that still apply. Anything that is printed afterwards stays visible.
fn begin_screen(session: &mut Session, warnings: &[String]) -> Result {
    session.output.bytes(CLEAR)?;
    session.output.flush()?;
    for warning in warnings {
        session.stderr.warning(warning);
    }
    Ok(())
}
