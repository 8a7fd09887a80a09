//! `prkdb top`: shows the load of nodes, collections and groups on one screen.

mod figures;
mod poll;
mod reading;
mod screen;
mod terminal;

use std::{io::IsTerminal as _, pin::pin, time::Duration};

use prkdb_documents::{
    failure::{Failure, Result},
    values,
};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::{Notify, mpsc},
};

use self::{
    figures::Figures,
    poll::Poller,
    screen::View,
    terminal::{Key, Terminal},
};
use crate::support::{output::Format, session::Session};

const EXAMPLES: &str = "\
Keys: q quits, s sorts by the next column, p pauses, space refreshes now.

Rates and latencies include only successful requests. PUTS/S and GETS/S count operations on single keys, and \
RECORDS/S also counts batches. IN/S counts a batch at the leader of its shard, and again when a split or a move \
copies it. LAG is in log entries for a node, and in records for a group. A narrow terminal omits the less important \
columns.

Examples:
  prkdb top
  prkdb top --interval 5s";

/// Shorter intervals would load the nodes, and give no useful rates.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Arguments of `top`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Refresh interval, over which rates are computed; at least 100ms
    #[arg(long, value_name = "DUR", default_value = "1s", value_parser = values::duration)]
    interval: Duration,
}

/// Runs `top`.
///
/// # Errors
/// 2 without a terminal, 4 if no node answers at the start.
pub async fn run(session: &mut Session, args: Args) -> Result {
    check(session, &args)?;
    let first = session.client().await?.status().await?;
    let poller = Poller::new(session.options.clone(), &first);
    let (refresh, (sender, mut updates)) = (Notify::new(), mpsc::channel(1));
    let mut polling = pin!(poller.run(args.interval, &refresh, sender));

    let failed = |error| Failure::io("set up the terminal", &error);
    let mut resizes = signal(SignalKind::window_change()).map_err(failed)?;
    let mut hangups = signal(SignalKind::hangup()).map_err(failed)?;
    // SIGINT and SIGTERM drop this future, and with it the terminal.
    let mut terminal = Terminal::enter().map_err(failed)?;
    let (mut view, mut figures, mut wants_update) = (View::default(), None::<Figures>, true);
    loop {
        tokio::select! {
            () = &mut polling => return Ok(()),
            _ = hangups.recv() => return Ok(()),
            _ = resizes.recv() => {}
            update = updates.recv() => {
                if view.is_paused && !wants_update {
                    continue;
                }
                (figures, wants_update) = (update, false);
            }
            key = terminal.key() => match key {
                Key::Quit => return Ok(()),
                Key::Sort => view.sort += 1,
                Key::Pause => view.is_paused = !view.is_paused,
                Key::Refresh => {
                    wants_update = true;
                    refresh.notify_one();
                }
            },
        }
        if let Some(figures) = &figures {
            let lines = view.lines(figures, terminal::size(), &session.output.options);
            session.output.bytes(terminal::frame(&lines).as_bytes())?;
            session.output.flush()?;
        }
    }
}

fn check(session: &Session, args: &Args) -> Result {
    if args.interval < INTERVAL_MIN {
        return Err(Failure::usage("--interval must be at least 100ms").into());
    }
    let is_dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
    let message = if !session.output.is_terminal || !std::io::stdin().is_terminal() || is_dumb {
        "top needs a terminal"
    } else if session.output.options.format != Format::Table {
        "top prints only tables"
    } else {
        return Ok(());
    };
    Err(Failure::usage(message).hint("prkdb metrics --watch -o ndjson").into())
}
