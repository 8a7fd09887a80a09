//! `prkdb watch`: prints the changes of keys.

use std::{ffi::OsString, time::Duration};

use clap::builder::NonEmptyStringValueParser;
use futures_util::FutureExt as _;
use prkdb_client::{ErrorCode, EventType, Watch, WatchEvent, WatchStream};
use prkdb_documents::{
    exit,
    failure::{Failure, Result, Stop},
    keys::{CHANGES, CHANGES_SHOWN, change_row, event_name},
    values,
};
use tokio::time::sleep;

use crate::support::{
    collection_arg::CollectionArg,
    input::{self, Encoding},
    output::{Output, Rows},
    runtime::{Signals, end_a_stuck_process, reader_gone, threaded_runtime},
    session::{self, RECONNECT_TIMEOUT, Session},
    template::{Fields, Template, TemplatePrinter},
};

const EXAMPLES: &str = "\
Examples:
  prkdb watch user:
  prkdb watch user: --initial -o ndjson
  prkdb watch -c sessions --events delete,expired --prev-value
  prkdb watch user: -f '%e %k\\n'

FORMAT can contain C escapes such as \\0, and these codes: %k key, %v value, %V version, %e type of the event, %c collection, %p partition, %T timestamp \
in milliseconds since 1970, %% a percent sign. Keys and values are printed unchanged, but escaped on a terminal.";

/// Pause between two attempts to reconnect.
const PAUSE: Duration = Duration::from_millis(200);

/// Type of an output row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum RowType {
    Put,
    Delete,
    Expired,
    Progress,
}

/// Arguments of `watch`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Watch only keys with this prefix
    prefix: Option<OsString>,
    #[command(flatten)]
    collection: CollectionArg,
    /// Encoding of PREFIX [default: raw bytes]
    #[arg(long, visible_alias = "encoding", value_name = "ENC", value_enum)]
    key_encoding: Option<Encoding>,
    /// Print the current keys first, as puts
    #[arg(long, conflicts_with = "from")]
    initial: bool,
    /// Resume after the event with this token
    #[arg(long, value_name = "TOKEN", value_parser = NonEmptyStringValueParser::new())]
    from: Option<String>,
    /// Print the value that each change replaced
    #[arg(long)]
    prev_value: bool,
    /// Event types to print; a progress event provides a new token after each idle second
    #[arg(long, value_name = "TYPES", value_delimiter = ',', default_value = "put,delete,expired")]
    events: Vec<RowType>,
    /// Format of each event
    #[arg(short, long, value_name = "FORMAT", value_parser = Template::of_changes, conflicts_with = "prev_value")]
    format: Option<Template>,
    /// Stop after N events
    #[arg(short = 'n', long, value_name = "N", value_parser = values::limit)]
    count: Option<u64>,
    /// Stop after this time
    #[arg(long = "for", value_name = "DUR", value_parser = values::duration)]
    duration: Option<Duration>,
    /// Stop after the changes that were written before the command started
    #[arg(long)]
    exit_at_end: bool,
    /// How long to keep trying to reconnect. If given, it also applies to the first connection [default: 5m]
    #[arg(long, value_name = "DUR", value_parser = values::duration)]
    reconnect_timeout: Option<Duration>,
}

/// Runs `watch`.
///
/// # Errors
/// 3 if the collection does not exist or the token is too old, 130 or 143 after a signal.
pub fn run(session: &mut Session, args: &Args) -> Result {
    if session.output.options.sort.is_some() {
        return Err(Failure::usage("watch --sort: changes are printed as they happen").into());
    }
    session.output.stop_when_closed();
    let printer = TemplatePrinter::of_option(args.format.as_ref(), session)?;
    if printer.is_some() && args.events.contains(&RowType::Progress) {
        let failure = Failure::usage(
            "watch --format: a progress event has only a token, which no code prints",
        );
        return Err(failure.hint("pass -o ndjson instead").into());
    }
    let collection = args.collection.name(session)?;
    let watch = request(session, args, &collection)?;
    session.wait_for_nodes(args.reconnect_timeout);
    let columns = if session.output.options.format.is_json() {
        CHANGES.columns.len()
    } else if args.events.contains(&RowType::Progress) {
        7
    } else {
        CHANGES_SHOWN + usize::from(args.prev_value)
    };
    let mut form = match printer {
        Some(printer) => Form::Template(printer, collection),
        None => Form::Rows(session.output.begin_first(CHANGES, columns)?),
    };
    let runtime = threaded_runtime()?;
    runtime.spawn(end_a_stuck_process());
    runtime.block_on(async {
        let mut signals = Signals::new()?;
        let opening = async {
            let opened = session.client().await?.watch(watch).await;
            opened.map_err(|error| Stop::from(session::failure(&error)))
        };
        let mut stream = tokio::select! {
            opened = opening => opened?,
            code = signals.next() => return Err(Stop::Quiet(code)),
        };
        let ended = tokio::select! {
            ended = print(session, args, &mut form, &mut stream) => ended,
            code = signals.next() => Err(Stop::Quiet(code)),
            () = sleep(args.duration.unwrap_or(Duration::MAX)) => Ok(()),
            () = reader_gone() => return Err(Stop::Quiet(exit::OK)),
        };
        match form {
            Form::Rows(rows) => rows.end(&mut session.output, &session.stderr)?,
            Form::Template(..) => session.output.flush()?,
        }
        let ended = ended.and_then(|()| match stream.interrupted_since() {
            None => Ok(()),
            Some(_) => {
                let message = "the watch was disconnected when it ended, so changes may be missing";
                let failure = Failure::of(ErrorCode::Unreachable, message).asking_nodes(false);
                Err(failure.hint("run it again with --from and the last token").into())
            }
        });
        if !matches!(&ended, Err(Stop::Failed(failure)) if !failure.is_transient()) {
            session.stderr.notice(&format!("continue with --from {}", stream.token()));
        }
        ended
    })
}

/// How events are printed.
enum Form {
    Rows(Rows),
    /// With the name of the collection.
    Template(TemplatePrinter, String),
}

impl Form {
    fn print(
        &mut self,
        output: &mut Output,
        event: Option<&WatchEvent>,
        stream: &WatchStream,
    ) -> Result {
        match (self, event) {
            (Self::Rows(rows), _) => {
                // A token has the offsets of all partitions, so it is formatted only to be printed.
                let is_token =
                    |at: &usize| CHANGES.columns.get(*at).is_some_and(|it| it.json == "token");
                let token = if rows.shown().iter().any(is_token) { stream.token() } else { "" };
                let mut row = change_row(event, token);
                if !output.options.format.is_json() {
                    row.resize(CHANGES.columns.len(), prkdb_documents::cell::Cell::Absent);
                }
                rows.row(output, &row)
            }
            (Self::Template(printer, collection), Some(event)) => {
                let fields = Fields {
                    collection,
                    partition: event.partition,
                    offset: event.version,
                    timestamp_ms: event.timestamp_ms,
                    key: &event.key,
                    value: &event.value,
                    event: event_name(Some(event)),
                    record: None,
                };
                printer.print(output, &fields)
            }
            (Self::Template(..), None) => Ok(()),
        }
    }

    fn flush(&mut self, output: &mut Output) -> Result {
        match self {
            Self::Rows(rows) => rows.flush(output),
            Self::Template(..) => output.flush(),
        }
    }
}

fn request(session: &Session, args: &Args, collection: &str) -> Result<Watch> {
    let prefix = args.prefix.as_ref().filter(|prefix| !prefix.is_empty());
    let prefix = prefix.map(|prefix| input::key(prefix, args.key_encoding.unwrap_or_default()));
    let mut watch = Watch::new(collection, prefix.transpose()?.unwrap_or_default());
    watch = if args.initial { watch.initial() } else { watch };
    let columns = &session.output.options.columns;
    let has_column = columns.iter().any(|name| name.eq_ignore_ascii_case("prev-value"));
    watch = if args.prev_value || has_column { watch.prev_value() } else { watch };
    Ok(watch.without_event_tokens().after(args.from.clone().unwrap_or_default()))
}

async fn print(
    session: &mut Session,
    args: &Args,
    form: &mut Form,
    stream: &mut WatchStream,
) -> Result {
    let limit = args.count.into_iter().chain(session.output.take_limit()).min();
    let mut left = limit.unwrap_or(u64::MAX);
    let patience = args.reconnect_timeout.unwrap_or(RECONNECT_TIMEOUT);
    let (mut was_interrupted, mut was_compacted) = (false, false);
    while left > 0 && !(args.exit_at_end && stream.is_synced()) {
        // Lets signals through while events keep coming.
        tokio::task::coop::consume_budget().await;
        let next = match stream.next_or_progress().now_or_never() {
            Some(next) => next,
            None => {
                form.flush(&mut session.output)?;
                stream.next_or_progress().await
            }
        };
        let event = match (next, stream.interrupted_since()) {
            (Ok(event), _) => event,
            (Err(error), Some(since)) if since.elapsed() < patience => {
                if !std::mem::replace(&mut was_interrupted, true) {
                    session.stderr.warning(&format!("{error}; reconnecting"));
                }
                sleep(PAUSE).await;
                continue;
            }
            (Err(error), _) => return Err(session::failure(&error).into()),
        };
        was_interrupted = false;
        if stream.is_compacted() && !std::mem::replace(&mut was_compacted, true) {
            session.stderr.warning(
                "compaction has removed replaced values; the last change of each key is still printed",
            );
        }
        let row_type = match event.as_ref().map(WatchEvent::event_type) {
            Some(EventType::Put) => RowType::Put,
            Some(EventType::Delete) => RowType::Delete,
            Some(EventType::Expired) => RowType::Expired,
            None => RowType::Progress,
        };
        if args.events.contains(&row_type) {
            form.print(&mut session.output, event.as_ref(), stream)?;
            left -= 1;
        }
    }
    Ok(())
}
